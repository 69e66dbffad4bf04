//! The elements of a list.

use bytes::Bytes;

use super::runs::{Form, Parts, Runs};

/// The elements of a list, which can be changed anywhere.
#[derive(Debug, Clone)]
pub struct Elements {
    runs: Runs,
}

impl Default for Elements {
    fn default() -> Self {
        Self {
            runs: Runs::new(Form::Names),
        }
    }
}

impl Elements {
    pub(super) fn find_entries(value: &Bytes) -> Option<Self> {
        let runs = Runs::decode(Form::Names, value)?;
        Some(Self { runs })
    }

    #[expect(clippy::unused_self, reason = "all collections have the same method")]
    pub(super) const fn with(&self, runs: Runs) -> Self {
        Self { runs }
    }

    pub(super) const fn runs(&self) -> &Runs {
        &self.runs
    }

    /// Inserts elements before the one with this number.
    pub fn insert<'a, E: Iterator<Item = &'a [u8]>>(&mut self, mut number: usize, elements: E) {
        for batch in batches(elements) {
            self.runs.splice(self.runs.place(number), 0, &batch);
            number += batch.len();
        }
    }

    /// Makes each element the first one, so that the last of them ends up in front.
    pub fn push_front<'a, E: Iterator<Item = &'a [u8]>>(&mut self, elements: E) {
        for mut batch in batches(elements) {
            batch.reverse();
            self.runs.splice(self.runs.place(0), 0, &batch);
        }
    }

    /// Replaces an element.
    pub fn set(&mut self, number: usize, element: &[u8]) {
        let place = self.runs.place(number);
        self.runs.splice(place, 1, &[(element, &[])]);
    }

    /// Removes so many elements from this number on.
    pub fn remove(&mut self, from: usize, count: usize) {
        self.runs.splice(self.runs.place(from), count, &[]);
    }

    /// Removes all elements for which this is false.
    pub fn retain(&mut self, mut is_kept: impl FnMut(&[u8]) -> bool + Clone) {
        let kept = self
            .runs
            .iter()
            .filter(move |(element, _)| is_kept(element));
        let kept = Form::Names.encode(kept);
        if let Some(runs) = Runs::decode(Form::Names, &kept) {
            // Each has its own memory, so that the others do not keep it when it is removed.
            self.runs = runs.owned();
        }
    }

    /// The element with this number.
    #[must_use]
    pub fn at(&self, number: usize) -> Option<Bytes> {
        let (element, _) = self.runs.share(self.runs.place(number))?;
        Some(element)
    }
}

/// The references to all elements of a long command would take many times as much memory as short elements do.
fn batches<'a>(elements: impl Iterator<Item = &'a [u8]>) -> impl Iterator<Item = Vec<Parts<'a>>> {
    let mut entries = elements.map(|element| (element, &[][..]));
    std::iter::from_fn(move || {
        let batch = Vec::from_iter(entries.by_ref().take(BATCH_MAX));
        (!batch.is_empty()).then_some(batch)
    })
}

const BATCH_MAX: usize = 4_096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_keep_their_order_across_batches() {
        let all = Vec::from_iter((0..2 * BATCH_MAX + 1).map(usize::to_be_bytes));
        let each = || all.iter().map(<[u8; 8]>::as_slice);
        let mut list = Elements::default();
        list.insert(0, [&b"first"[..], b"last"].into_iter());
        list.insert(1, each());
        list.push_front(each());
        let expected = each().rev().chain([&b"first"[..]]).chain(each());
        let found = list.runs.iter().map(|(element, _)| element);
        assert!(found.eq(expected.chain([&b"last"[..]])));
    }
}

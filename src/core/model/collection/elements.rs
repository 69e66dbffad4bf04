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
    pub fn insert<'a, E: Iterator<Item = &'a [u8]>>(&mut self, number: usize, elements: E) {
        let elements: Vec<Parts<'_>> = elements.map(|element| (element, &[][..])).collect();
        self.runs.splice(self.runs.place(number), 0, &elements);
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

//! Entries one after the other, in *runs* of about a kilobyte.
//!
//! A change copies only the run in which it takes place. All others are shared with the states before, so a copy of a
//! collection takes next to no time and memory.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::tree::{Run, Tree};
use crate::model::cache_line::fetch_bytes;
use crate::model::packed::{packed_bytes, put_part, split_part};

/// A name and a value. In collections without one of them, the value is empty.
pub type Parts<'a> = (&'a [u8], &'a [u8]);

/// How an entry is encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Form {
    /// A name and a value, each after its length in four bytes (little endian).
    #[serde(rename = "f")]
    Fields,
    /// A name and a value, each after its length in as few bytes as possible.
    #[serde(rename = "p")]
    Pairs,
    /// A name after its length, in as few bytes as possible.
    #[serde(rename = "n")]
    Names,
    /// A name after its length in four bytes, and a time in eight. No reply has this form.
    #[serde(skip)]
    Times,
}

impl Form {
    /// The first entry, and the rest; `None`: there is none, or it is damaged.
    #[inline(always)]
    fn split(self, bytes: &[u8]) -> Option<(Parts<'_>, &[u8])> {
        let (name, rest) = match self {
            Self::Fields | Self::Times => split_part(bytes)?,
            Self::Pairs | Self::Names => split_short(bytes)?,
        };
        let (value, rest) = match self {
            Self::Fields => split_part(rest)?,
            Self::Pairs => split_short(rest)?,
            Self::Names => (&[][..], rest),
            Self::Times => rest.split_at_checked(size_of::<u64>())?,
        };
        Some(((name, value), rest))
    }

    /// The encoded size of an entry.
    #[must_use]
    pub(crate) const fn bytes(self, entry: Parts<'_>) -> usize {
        let (name, value) = entry;
        match self {
            Self::Fields => packed_bytes(name) + packed_bytes(value),
            Self::Pairs => short_bytes(name) + short_bytes(value),
            Self::Names => short_bytes(name),
            Self::Times => packed_bytes(name) + value.len(),
        }
    }

    fn put(self, entry: Parts<'_>, out: &mut BytesMut) {
        let (name, value) = entry;
        match self {
            Self::Fields => {
                put_part(name, out);
                put_part(value, out);
            }
            Self::Pairs => {
                put_short(name, out);
                put_short(value, out);
            }
            Self::Names => put_short(name, out),
            Self::Times => {
                put_part(name, out);
                out.put_slice(value);
            }
        }
    }

    /// Encodes entries.
    #[must_use]
    pub fn encode<'a, P>(self, entries: P) -> Bytes
    where
        P: Iterator<Item = Parts<'a>> + Clone,
    {
        let bytes = entries.clone().map(|entry| self.bytes(entry)).sum();
        let mut out = BytesMut::with_capacity(bytes);
        entries.for_each(|entry| self.put(entry, &mut out));
        out.freeze()
    }

    /// Encoded entries in reverse order. It takes no more memory than they do.
    #[must_use]
    pub fn reversed(self, mut entries: &[u8]) -> Bytes {
        let mut out = vec![0; entries.len()];
        while let Some((_, rest)) = self.split(entries) {
            out[rest.len()..entries.len()].copy_from_slice(&entries[..entries.len() - rest.len()]);
            entries = rest;
        }
        Bytes::from(out).slice(entries.len()..)
    }
}

/// Splits off a part whose length has seven bits in each byte, the lowest first, and the top bit set in all but the last
/// byte (LEB128).
#[inline(always)]
fn split_short(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    if let [length @ ..0x80, rest @ ..] = bytes {
        return rest.split_at_checked((*length).into());
    }
    let mut length = 0_usize;
    for (place, &byte) in bytes.iter().enumerate().take(LENGTH_BYTES_MAX) {
        length |= usize::from(byte & 0x7f) << (7 * place);
        if byte & 0x80 == 0 {
            return bytes[place + 1..].split_at_checked(length);
        }
    }
    None
}

fn put_short(part: &[u8], out: &mut BytesMut) {
    let mut length = part.len();
    while length >= 0x80 {
        out.put_u8((length & 0x7f) as u8 | 0x80);
        length >>= 7;
    }
    out.put_u8(length as u8);
    out.put_slice(part);
}

const fn short_bytes(part: &[u8]) -> usize {
    let mut length = part.len() >> 7;
    let mut bytes = 1;
    while length > 0 {
        length >>= 7;
        bytes += 1;
    }
    bytes + part.len()
}

/// Iterates over encoded entries. It ends at a damaged one.
#[derive(Debug, Clone)]
pub struct Entries<'a> {
    form: Form,
    rest: &'a [u8],
}

impl<'a> Entries<'a> {
    /// The entries in these bytes.
    #[must_use]
    pub const fn of(form: Form, bytes: &'a [u8]) -> Self {
        Self { form, rest: bytes }
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = Parts<'a>;

    fn next(&mut self) -> Option<Self::Item> {
        let (entry, rest) = self.form.split(self.rest)?;
        self.rest = rest;
        Some(entry)
    }
}

/// Encoded entries that can be changed.
#[derive(Debug, Clone)]
pub(super) struct Runs {
    form: Form,
    tree: Tree,
    /// The long value that the runs were found in.
    source: Option<Arc<Bytes>>,
}

/// The position of an entry, or the end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct EntryPlace {
    run: usize,
    /// The number of the entry in the run.
    entry: usize,
    /// The offset of the entry in the run.
    at: usize,
}

/// Some encoded entries, before and after a change.
#[derive(Debug)]
pub(super) struct Replaced {
    before: Vec<u8>,
    after: Bytes,
    /// How many bytes are the same at the beginning, and at the end.
    same: (usize, usize),
}

impl Replaced {
    /// The entries that were removed, and those that were added. A few of them may be the same.
    pub(super) fn differing(&self, form: Form) -> (Vec<Parts<'_>>, Vec<Parts<'_>>) {
        let [mut before, mut after] = [&self.before[..], &self.after].map(|b| Entries::of(form, b));
        let (first, last) = self.same;
        while let Some((_, rest)) = form.split(before.rest)
            && self.before.len() - rest.len() <= first
        {
            before.next();
            after.next();
        }
        let mut removed = Vec::new();
        let mut added = Vec::new();
        loop {
            let left = (before.rest.len(), after.rest.len());
            if left.0 == left.1 && left.0 <= last {
                return (removed, added);
            }
            let (entries, out) = match left.0 >= left.1 {
                true => (&mut before, &mut removed),
                false => (&mut after, &mut added),
            };
            match entries.next() {
                Some(entry) => out.push(entry),
                // Both were checked when they were replaced.
                None => return (removed, added),
            }
        }
    }
}

impl Runs {
    pub(super) fn new(form: Form) -> Self {
        Self {
            form,
            tree: Tree::default(),
            source: None,
        }
    }

    /// Finds the entries of a value, which is not copied; `None`: it is damaged.
    pub(super) fn decode(form: Form, value: &Bytes) -> Option<Self> {
        if value.len() >= RUN_BYTES_MAX {
            return Some(Self {
                source: (value.len() >= SOURCE_BYTES_MIN).then(|| Arc::new(value.clone())),
                ..Self::of(form, cut(form, value, |part| part)?)
            });
        }
        let mut runs = Self::new(form);
        runs.replace(0..0, value.clone())?;
        Some(runs)
    }

    fn of(form: Form, runs: Vec<Run>) -> Self {
        Self {
            form,
            tree: Tree::of(runs),
            source: None,
        }
    }

    #[cfg(test)]
    pub(super) fn encode(&self) -> Bytes {
        self.slice(EntryPlace::default(), self.len())
    }

    pub(super) fn parts(&self) -> Vec<Bytes> {
        self.tree
            .iter_from(0)
            .map(|run| run.entries.clone())
            .collect()
    }

    /// Adds the changes since an earlier state, which begins at this offset.
    pub(super) fn put_difference(&self, before: &Self, offset: usize, out: &mut BytesMut) {
        self.tree.put_difference(&before.tree, offset, out);
    }

    pub(super) fn len(&self) -> usize {
        self.tree.extent().entries
    }

    /// The encoded size.
    pub(super) fn bytes(&self) -> usize {
        self.tree.extent().bytes
    }

    fn run_count(&self) -> usize {
        self.tree.extent().runs
    }

    /// The place of the entry with this number.
    pub(super) fn place(&self, number: usize) -> EntryPlace {
        match self.tree.seek(number, |extent| extent.entries) {
            Some((run, before)) if number < self.len() => {
                let entry = number - before.entries;
                EntryPlace {
                    run: before.runs,
                    entry,
                    at: self.skipped(&run.entries, entry),
                }
            }
            Some(_) | None => EntryPlace {
                run: self.run_count(),
                ..EntryPlace::default()
            },
        }
    }

    /// The size of so many entries at the beginning.
    fn skipped(&self, bytes: &[u8], count: usize) -> usize {
        let mut entries = Entries::of(self.form, bytes);
        entries.by_ref().take(count).for_each(drop);
        bytes.len() - entries.rest.len()
    }

    /// The number of the entry at this place.
    pub(super) fn number(&self, place: EntryPlace) -> usize {
        match self.tree.seek(place.run, |extent| extent.runs) {
            Some((_, before)) if before.runs == place.run => before.entries + place.entry,
            Some(_) | None => self.len(),
        }
    }

    /// The encoded size of the entries before this place.
    pub(super) fn offset(&self, place: EntryPlace) -> usize {
        match self.tree.seek(place.run, |extent| extent.runs) {
            Some((_, before)) if before.runs == place.run => before.bytes + place.at,
            Some(_) | None => self.bytes(),
        }
    }

    /// The place so many entries behind another one.
    fn advance(&self, place: EntryPlace, count: usize) -> EntryPlace {
        match self.tree.get(place.run) {
            Some(run) if place.entry + count < run.len => EntryPlace {
                run: place.run,
                entry: place.entry + count,
                at: place.at + self.skipped(&run.entries[place.at..], count),
            },
            _ => self.place(self.number(place).saturating_add(count)),
        }
    }

    /// The first entry that is not before something. Those before it must be at the beginning.
    pub(super) fn find(&self, mut is_before: impl FnMut(Parts<'_>) -> bool) -> EntryPlace {
        let begins_before = |run: &Run| {
            let first = Entries::of(self.form, &run.entries).next();
            first.is_some_and(&mut is_before)
        };
        let Some((Run { entries, .. }, run)) = self.tree.last_where(begins_before) else {
            return EntryPlace::default();
        };
        fetch_bytes(entries, entries.len().clamp(1, RUN_BYTES_MAX));
        let mut entry = 0;
        let mut rest = &entries[..];
        while let Some((parts, behind)) = self.form.split(rest)
            && is_before(parts)
        {
            entry += 1;
            rest = behind;
        }
        match rest.is_empty() {
            true => EntryPlace {
                run: run + 1,
                ..EntryPlace::default()
            },
            false => EntryPlace {
                run,
                entry,
                at: entries.len() - rest.len(),
            },
        }
    }

    /// The first entry whose name is not less than this one, if they are sorted by name.
    pub(super) fn find_name(&self, name: &[u8]) -> EntryPlace {
        self.find(|(other, _)| is_less(other, name))
    }

    pub(super) const fn form(&self) -> Form {
        self.form
    }

    /// The entry at this place.
    pub(super) fn get(&self, place: EntryPlace) -> Option<Parts<'_>> {
        let run = self.tree.get(place.run)?;
        Entries::of(self.form, &run.entries[place.at..]).next()
    }

    /// The entry at this place, shared.
    pub(super) fn share(&self, place: EntryPlace) -> Option<(Bytes, Bytes)> {
        let run = self.tree.get(place.run)?;
        let (name, value) = self.get(place)?;
        Some((run.entries.slice_ref(name), run.entries.slice_ref(value)))
    }

    /// All entries, in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = Parts<'_>> + Clone {
        self.iter_from(EntryPlace::default())
    }

    /// The entries from this place on.
    pub(super) fn iter_from(&self, place: EntryPlace) -> impl Iterator<Item = Parts<'_>> + Clone {
        let form = self.form;
        let mut runs = self.tree.iter_from(place.run);
        let first = runs.next();
        let first = first.map_or(&[][..], |run| &run.entries[place.at..]);
        let first = Entries::of(form, first);
        first.chain(runs.flat_map(move |run| Entries::of(form, &run.entries)))
    }

    /// Up to `count` entries from the place `from` on, encoded. They are not copied if they are in one run, or are
    /// an unchanged part of a long value.
    pub(super) fn slice(&self, from: EntryPlace, count: usize) -> Bytes {
        let end = self.advance(from, count);
        let runs = (from.run..=end.run).zip(self.tree.iter_from(from.run));
        let parts = runs.filter_map(|(number, run)| {
            let begin = if number == from.run { from.at } else { 0 };
            let end = if number == end.run {
                end.at
            } else {
                run.entries.len()
            };
            (begin < end).then(|| run.entries.slice(begin..end))
        });
        let mut parts: Vec<Bytes> = parts.collect();
        if parts.len() <= 1 {
            return parts.pop().unwrap_or_default();
        }
        if let Some(joined) = self
            .source
            .as_ref()
            .and_then(|source| joined(source, &parts))
        {
            return joined;
        }
        let mut out = BytesMut::with_capacity(parts.iter().map(Bytes::len).sum());
        parts.iter().for_each(|part| out.put_slice(part));
        out.freeze()
    }

    /// Removes so many entries from a place on, and adds others there.
    pub(super) fn splice(&mut self, from: EntryPlace, removed: usize, added: &[Parts<'_>]) {
        if self.splice_within_run(from, removed, added).is_some() {
            return;
        }
        let end = self.advance(from, removed);
        let mut first = from.run;
        let mut last = end.run + usize::from(end.at > 0);
        let run = |number| Some(&self.tree.get(number)?.entries);
        let head = run(from.run).map_or(&[][..], |run| &run[..from.at]);
        let tail = run(end.run).filter(|_| end.at > 0);
        let tail = tail.map_or(&[][..], |run| &run[end.at..]);
        let size = added
            .iter()
            .map(|entry| self.form.bytes(*entry))
            .sum::<usize>();
        let mut size = head.len() + size + tail.len();
        // Short neighbours are joined, so that there are never many short runs.
        let mut joins = |run: Option<&Bytes>| {
            let joined = run.filter(|run| size + run.len() <= RUN_BYTES);
            size += joined.map_or_default(Bytes::len);
            joined.cloned()
        };
        let before = first.checked_sub(1).and_then(|before| joins(run(before)));
        let behind = joins(run(last));
        let mut out = BytesMut::with_capacity(size);
        out.put_slice(before.as_deref().unwrap_or_default());
        out.put_slice(head);
        added
            .iter()
            .for_each(|entry| self.form.put(*entry, &mut out));
        out.put_slice(tail);
        out.put_slice(behind.as_deref().unwrap_or_default());
        first -= usize::from(before.is_some());
        last += usize::from(behind.is_some());
        let replaced = self.replace(first..last, out.freeze());
        debug_assert!(replaced.is_some(), "they were encoded here");
    }

    /// Makes many edits in one pass, and keeps sharing the runs that have none. The edits are different, and sorted like the
    /// entries: `order` compares an entry with one. `apply` gets each with the entry that equals it, and adds what takes the
    /// place of that.
    pub(super) fn edit_all<E>(
        &mut self,
        edits: impl Iterator<Item = E>,
        order: impl Fn(Parts<'_>, &E) -> Ordering,
        mut apply: impl FnMut(E, Option<Parts<'_>>, &mut RunWriter),
    ) {
        let mut out = RunWriter::new(self.form);
        let mut edits = edits.peekable();
        let mut runs = self.tree.iter_from(0).peekable();
        while let Some(run) = runs.next() {
            let next = runs
                .peek()
                .and_then(|next| Entries::of(self.form, &next.entries).next());
            let is_inside = |edit: &E| next.is_none_or(|next| order(next, edit).is_gt());
            if !edits.peek().is_some_and(is_inside) {
                out.share(run);
                continue;
            }
            let mut entries = Entries::of(self.form, &run.entries).peekable();
            while let Some(edit) = edits.next_if(is_inside) {
                while let Some(entry) = entries.next_if(|entry| order(*entry, &edit).is_lt()) {
                    out.push(entry);
                }
                let equal = entries.next_if(|entry| order(*entry, &edit).is_eq());
                apply(edit, equal, &mut out);
            }
            entries.for_each(|entry| out.push(entry));
        }
        drop(runs);
        edits.for_each(|edit| apply(edit, None, &mut out));
        self.tree = out.finish().tree;
    }

    /// The usual case of [`Self::splice`]. `None`: runs have to be split or joined.
    fn splice_within_run(
        &mut self,
        from: EntryPlace,
        removed: usize,
        added: &[Parts<'_>],
    ) -> Option<()> {
        let run = self
            .tree
            .get(from.run)
            .filter(|run| from.entry + removed <= run.len)?;
        let (head, rest) = run.entries.split_at(from.at);
        let tail = &rest[self.skipped(rest, removed)..];
        let size = head.len()
            + added
                .iter()
                .map(|entry| self.form.bytes(*entry))
                .sum::<usize>()
            + tail.len();
        if size >= RUN_BYTES_MAX || size < run.entries.len().min(RUN_BYTES) {
            return None;
        }
        let mut out = BytesMut::with_capacity(size);
        out.put_slice(head);
        added
            .iter()
            .for_each(|entry| self.form.put(*entry, &mut out));
        out.put_slice(tail);
        let run = Run {
            entries: out.freeze(),
            len: run.len - removed + added.len(),
        };
        self.tree.splice(from.run..from.run + 1, [run]);
        Some(())
    }

    /// Replaces so many bytes from an offset in the encoded value on. `None`: then these are no entries.
    pub(super) fn patch(
        &mut self,
        offset: usize,
        removed: usize,
        added: &[u8],
    ) -> Option<Replaced> {
        let found = self.tree.seek(offset, |extent| extent.bytes);
        let (first, begin) = found.map_or((0, 0), |(_, before)| (before.runs, before.bytes));
        let stop = offset.checked_add(removed)?;
        let mut last = first;
        let mut end = begin;
        let mut before = Vec::new();
        for run in self.tree.iter_from(first) {
            if last > first && end >= stop {
                break;
            }
            last += 1;
            end += run.entries.len();
            before.extend_from_slice(&run.entries);
        }
        let mut out = BytesMut::with_capacity(before.len() + added.len());
        let head = before.get(..offset.checked_sub(begin)?)?;
        let tail = before.get(stop - begin..)?;
        out.put_slice(head);
        out.put_slice(added);
        out.put_slice(tail);
        let after = out.freeze();
        let same = (head.len(), tail.len());
        self.replace(first..last, after.clone())?;
        Some(Replaced {
            before,
            after,
            same,
        })
    }

    /// A copy whose runs have memory of their own: they may be slices of a long value, which would stay in memory.
    pub(super) fn owned(&self) -> Self {
        let copied = self.tree.iter_from(0).map(|run| Run {
            entries: Bytes::copy_from_slice(&run.entries),
            len: run.len,
        });
        Self::of(self.form, copied.collect())
    }

    /// About how much memory they take.
    pub(super) fn memory(&self) -> usize {
        self.bytes() + self.run_count() * RUN_OVERHEAD_BYTES
    }

    /// Replaces whole runs. `None`: the bytes are no entries, and nothing is changed.
    fn replace(&mut self, range: Range<usize>, bytes: Bytes) -> Option<()> {
        if bytes.len() >= RUN_BYTES_MAX {
            // Runs of their own, and not parts of a larger one, which would stay in memory.
            let runs = cut(self.form, &bytes, |part| Bytes::copy_from_slice(&part))?;
            self.tree.splice(range, runs);
            return Some(());
        }
        let mut entries = Entries::of(self.form, &bytes);
        let len = entries.by_ref().count();
        if !entries.rest.is_empty() {
            return None;
        }
        self.tree.splice(
            range,
            (len > 0).then_some(Run {
                entries: bytes,
                len,
            }),
        );
        Some(())
    }
}

/// Makes runs of entries that come in their order.
pub(super) struct RunWriter {
    form: Form,
    runs: Vec<Run>,
    /// The entries of the next run, and their number.
    open: BytesMut,
    len: usize,
}

impl RunWriter {
    pub(super) fn new(form: Form) -> Self {
        Self {
            form,
            runs: Vec::new(),
            open: BytesMut::new(),
            len: 0,
        }
    }

    pub(super) fn push(&mut self, entry: Parts<'_>) {
        if self.open.len() >= RUN_BYTES {
            self.close();
        }
        self.form.put(entry, &mut self.open);
        self.len += 1;
    }

    /// Adds a whole run. It is copied only to join a short one.
    fn share(&mut self, run: &Run) {
        let is_short = (1..RUN_BYTES / 2).contains(&self.open.len());
        if is_short && self.open.len() + run.entries.len() < RUN_BYTES_MAX {
            self.open.put_slice(&run.entries);
            self.len += run.len;
        } else {
            self.close();
            self.runs.push(run.clone());
        }
    }

    fn close(&mut self) {
        if self.len > 0 {
            self.runs.push(Run {
                entries: Bytes::copy_from_slice(&self.open),
                len: std::mem::take(&mut self.len),
            });
            self.open.clear();
        }
    }

    pub(super) fn finish(mut self) -> Runs {
        self.close();
        Runs::of(self.form, self.runs)
    }
}

/// Compares two byte strings like `a < b`, but several times faster for short names, because the comparison is inlined.
#[inline]
pub(super) fn is_less(mut a: &[u8], mut b: &[u8]) -> bool {
    while let Some(((first_a, rest_a), (first_b, rest_b))) =
        a.split_first_chunk().zip(b.split_first_chunk())
    {
        if first_a != first_b {
            return u64::from_be_bytes(*first_a) < u64::from_be_bytes(*first_b);
        }
        a = rest_a;
        b = rest_b;
    }
    a.iter().lt(b)
}

/// Splits bytes into runs; `None`: they are no entries.
fn cut(form: Form, bytes: &Bytes, keep: impl Fn(Bytes) -> Bytes) -> Option<Vec<Run>> {
    let mut entries = Entries::of(form, bytes);
    let mut runs = Vec::new();
    let mut from = 0;
    let mut len = 0;
    while entries.next().is_some() {
        len += 1;
        let end = bytes.len() - entries.rest.len();
        if end - from >= RUN_BYTES || entries.rest.is_empty() {
            let entries = keep(bytes.slice(from..end));
            runs.push(Run { entries, len });
            from = end;
            len = 0;
        }
    }
    entries.rest.is_empty().then_some(runs)
}

/// The slice of `source` that these parts make up. `None`: they do not follow each other in its memory.
fn joined(source: &Bytes, parts: &[Bytes]) -> Option<Bytes> {
    let offset = |part: &Bytes| part.as_ptr().addr().checked_sub(source.as_ptr().addr());
    let begin = offset(parts.first()?)?;
    let end = parts.iter().try_fold(begin, |at, part| {
        (offset(part)? == at).then_some(at + part.len())
    })?;
    (end <= source.len()).then(|| source.slice(begin..end))
}

/// Entries of a shorter value are cheap to copy.
const SOURCE_BYTES_MIN: usize = 1024 * 1024;
/// From this size on, runs are not extended.
const RUN_BYTES: usize = 768;
/// Longer runs are split.
const RUN_BYTES_MAX: usize = 2 * RUN_BYTES;
/// What a run takes in memory in addition to its entries.
const RUN_OVERHEAD_BYTES: usize = 96;
/// Enough for parts of 32 GiB.
const LENGTH_BYTES_MAX: usize = 5;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn entries_of_a_long_value_are_copied_only_once_they_have_changed() {
        let entry = (&[7; 99][..], &[][..]);
        let value = Form::Names.encode(std::iter::repeat_n(entry, 20_000));
        let mut runs = Runs::decode(Form::Names, &value).unwrap();
        let shared = runs.slice(runs.place(5), 10_000);
        assert_eq!(shared.as_ptr_range(), value[500..1_000_500].as_ptr_range());

        runs.splice(runs.place(100), 1, &[(b"x", b"")]);
        let changed = runs.slice(runs.place(5), 10_000);
        let expected = [&value[500..10_000], b"\x01x", &value[10_100..1_000_500]].concat();
        assert!(changed == expected);
    }

    fn entry(owned: &(Vec<u8>, Vec<u8>)) -> Parts<'_> {
        (&owned.0, &owned.1)
    }

    proptest! {
        #[test]
        #[ignore = "slow without optimisation"]
        fn changes_are_those_of_a_list(
            form in prop::sample::select(vec![Form::Fields, Form::Pairs]),
            steps in prop::collection::vec(
                (any::<u16>(), 0..40_usize, prop::collection::vec(
                    (prop::collection::vec(any::<u8>(), 0..300), prop::collection::vec(any::<u8>(), 0..300)), 0..30),
                ), 1..30),
        ) {
            let mut runs = Runs::new(form);
            let mut list = Vec::<(Vec<u8>, Vec<u8>)>::new();
            for (from, removed, added) in &steps {
                let from = usize::from(*from) % (list.len() + 1);
                let removed = (*removed).min(list.len() - from);
                let place = runs.place(from);
                prop_assert_eq!(runs.number(place), from);
                prop_assert_eq!(runs.get(place), list.get(from).map(entry));
                let parts: Vec<Parts<'_>> = added.iter().map(entry).collect();
                runs.splice(place, removed, &parts);
                list.splice(from..from + removed, added.iter().cloned());
                prop_assert_eq!(runs.len(), list.len());
                prop_assert!(runs.iter().eq(list.iter().map(entry)));
                prop_assert_eq!(runs.encode().len(), runs.bytes());
                // There are never many short runs.
                prop_assert!(runs.run_count() <= 3 * runs.bytes() / RUN_BYTES + 2);
            }
            let from = runs.place(list.len() / 3);
            let slice = runs.slice(from, list.len() / 2);
            let expected = list.iter().skip(list.len() / 3).take(list.len() / 2).map(entry);
            prop_assert!(Entries::of(form, &slice).eq(expected));
            prop_assert!(runs.iter_from(from).eq(list.iter().skip(list.len() / 3).map(entry)));
            let mut patched = runs.clone();
            prop_assert!(patched.patch(runs.bytes() + 1, 0, b"").is_none());
            let added = form.encode([(&b"n"[..], &b"v"[..])].into_iter());
            let at = runs.bytes() - runs.slice(from, list.len()).len();
            patched.patch(at, 0, &added).unwrap();
            list.insert(list.len() / 3, (b"n".to_vec(), b"v".to_vec()));
            prop_assert!(patched.iter().eq(list.iter().map(entry)));
            prop_assert_eq!(patched.encode().len(), patched.bytes());
            let runs = patched;
            let back = Runs::decode(form, &runs.encode()).unwrap();
            prop_assert!(back.iter().eq(list.iter().map(entry)));
            prop_assert_eq!((back.len(), back.bytes()), (runs.len(), runs.bytes()));
        }

        #[test]
        fn other_bytes_are_an_error_and_no_panic(bytes: Vec<u8>) {
            for form in [Form::Fields, Form::Pairs, Form::Names] {
                let runs = Runs::decode(form, &Bytes::from(bytes.clone()));
                if let Some(runs) = runs {
                    prop_assert_eq!(runs.iter().count(), runs.len());
                    prop_assert_eq!(runs.encode(), &bytes[..]);
                }
            }
        }
    }

    #[test]
    fn entries_are_found_in_sorted_runs() {
        let mut runs = Runs::new(Form::Names);
        for number in 0..5_000_u32 {
            let name = (number * 2).to_be_bytes();
            let place = runs.find(|(other, _)| *other < name[..]);
            runs.splice(place, 0, &[(&name, &[])]);
        }
        for number in 0..10_001_u32 {
            let place = runs.find(|(other, _)| *other < number.to_be_bytes()[..]);
            assert_eq!(runs.number(place), number.div_ceil(2) as usize);
        }
    }
}

//! Entries one after the other, in *runs* of some kilobytes.
//!
//! A change copies only the run in which it takes place, and the list of its neighbours. All others are shared with the
//! states before, so a change costs about the same in a collection of any size, and a copy of a collection takes next to
//! no time and memory. These are the leaves of a B-tree. There are a few thousand of them at most, so that two levels are
//! enough.

use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::model::packed::{packed_bytes, put_part, split_part};
use crate::model::patch::{put_difference, unshared};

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
    pub const fn bytes(self, entry: Parts<'_>) -> usize {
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
}

/// Splits off a part whose length has seven bits in each byte, the lowest first, and the top bit set in all but the last
/// byte (LEB128).
fn split_short(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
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
        out.put_u8(u8::try_from(length & 0x7f).unwrap_or(0) | 0x80);
        length >>= 7;
    }
    out.put_u8(u8::try_from(length).unwrap_or(0));
    out.put_slice(part);
}

const fn short_bytes(part: &[u8]) -> usize {
    let (mut length, mut bytes) = (part.len() >> 7, 1);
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
    groups: Vec<Arc<Group>>,
    len: usize,
    bytes: usize,
}

/// Some dozens of runs. They are shared until one of them changes.
#[derive(Debug, Clone, Default)]
struct Group {
    runs: Vec<Run>,
    /// How many entries they have.
    len: usize,
    bytes: usize,
}

#[derive(Debug, Clone)]
struct Run {
    entries: Bytes,
    len: u32,
}

impl Group {
    fn of(runs: Vec<Run>) -> Self {
        let mut group = Self {
            runs,
            ..Self::default()
        };
        group.count();
        group
    }

    fn count(&mut self) {
        self.len = self.runs.iter().map(|run| run.len as usize).sum();
        self.bytes = self.runs.iter().map(|run| run.entries.len()).sum();
    }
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
        let (mut removed, mut added) = (Vec::new(), Vec::new());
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
    pub(super) const fn new(form: Form) -> Self {
        Self {
            form,
            groups: Vec::new(),
            len: 0,
            bytes: 0,
        }
    }

    /// Finds the entries of a value, which is not copied; `None`: it is damaged.
    pub(super) fn decode(form: Form, value: &Bytes) -> Option<Self> {
        Some(Self::of(form, cut(form, value, |part| part)?))
    }

    fn of(form: Form, runs: Vec<Run>) -> Self {
        let mut all = Self::new(form);
        all.groups = grouped(runs).collect();
        all.count();
        all
    }

    fn count(&mut self) {
        self.len = self.groups.iter().map(|group| group.len).sum();
        self.bytes = self.groups.iter().map(|group| group.bytes).sum();
    }

    pub(super) fn encode(&self) -> Bytes {
        self.slice(EntryPlace::default(), self.len)
    }

    pub(super) fn parts(&self) -> Vec<Bytes> {
        let runs = self.runs_from(0);
        runs.map(|run| run.entries.clone()).collect()
    }

    /// Adds the changes since an earlier state, which begins at this offset. Groups that both share are not looked into.
    pub(super) fn put_difference(&self, before: &Self, mut offset: usize, out: &mut BytesMut) {
        let parts = |groups: &[Arc<Group>]| -> Vec<Bytes> {
            let runs = groups.iter().flat_map(|group| &group.runs);
            runs.map(|run| run.entries.clone()).collect()
        };
        let (old, new, mut passed) = (&before.groups, &self.groups, 0);
        for (removed, added) in unshared(old, new, Arc::as_ptr) {
            let between = old[passed..removed.start].iter();
            offset += between.map(|group| group.bytes).sum::<usize>();
            passed = removed.start;
            put_difference(offset, &parts(&old[removed]), &parts(&new[added]), out);
        }
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// The encoded size.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The run with this number.
    fn run(&self, number: usize) -> Option<&Run> {
        self.runs_from(number).next()
    }

    fn runs_from(&self, number: usize) -> impl Iterator<Item = &Run> + Clone {
        let (group, run) = self.gap(number);
        let first = self.groups.get(group);
        let first = first.map_or(&[][..], |group| &group.runs[run..]);
        let rest = self.groups.iter().skip(group + 1);
        first.iter().chain(rest.flat_map(|group| &group.runs))
    }

    /// The group of the run with this number, and its number there; or the end of the last group.
    fn gap(&self, mut number: usize) -> (usize, usize) {
        for (place, group) in self.groups.iter().enumerate() {
            let is_last = place + 1 == self.groups.len();
            if number < group.runs.len() || is_last {
                return (place, number.min(group.runs.len()));
            }
            number -= group.runs.len();
        }
        (0, 0)
    }

    fn run_count(&self) -> usize {
        self.groups.iter().map(|group| group.runs.len()).sum()
    }

    /// The place of the entry with this number.
    pub(super) fn place(&self, number: usize) -> EntryPlace {
        let (mut left, mut run) = (number, 0);
        for group in &self.groups {
            if left >= group.len {
                (left, run) = (left - group.len, run + group.runs.len());
                continue;
            }
            for Run { entries, len } in &group.runs {
                if left < *len as usize {
                    return EntryPlace {
                        run,
                        entry: left,
                        at: self.skipped(entries, left),
                    };
                }
                (left, run) = (left - *len as usize, run + 1);
            }
        }
        EntryPlace {
            run,
            ..EntryPlace::default()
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
        let (mut number, mut runs) = (place.entry, place.run);
        for group in &self.groups {
            if runs < group.runs.len() {
                let before = group.runs[..runs].iter().map(|run| run.len as usize);
                return number + before.sum::<usize>();
            }
            (number, runs) = (number + group.len, runs - group.runs.len());
        }
        number
    }

    /// The place so many entries behind another one.
    fn advance(&self, place: EntryPlace, count: usize) -> EntryPlace {
        match self.run(place.run) {
            Some(run) if place.entry + count < run.len as usize => EntryPlace {
                run: place.run,
                entry: place.entry + count,
                at: place.at + self.skipped(&run.entries[place.at..], count),
            },
            _ => self.place(self.number(place).saturating_add(count)),
        }
    }

    /// The first entry that is not before something. Those before it must be at the beginning.
    pub(super) fn find(&self, mut is_before: impl FnMut(Parts<'_>) -> bool) -> EntryPlace {
        let mut begins_before = |run: &Run| {
            let first = Entries::of(self.form, &run.entries).next();
            first.is_some_and(&mut is_before)
        };
        let group = self
            .groups
            .partition_point(|group| group.runs.first().is_some_and(&mut begins_before));
        let Some(group) = group.checked_sub(1) else {
            return EntryPlace::default();
        };
        let runs = &self.groups[group].runs;
        let number = runs.partition_point(&mut begins_before).saturating_sub(1);
        let entries = &runs[number].entries;
        let (mut entry, mut rest) = (0, &entries[..]);
        while let Some((parts, behind)) = self.form.split(rest)
            && is_before(parts)
        {
            (entry, rest) = (entry + 1, behind);
        }
        let before = self.groups[..group].iter().map(|group| group.runs.len());
        let run = before.sum::<usize>() + number;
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

    /// The entry at this place.
    pub(super) fn get(&self, place: EntryPlace) -> Option<Parts<'_>> {
        let run = self.run(place.run)?;
        Entries::of(self.form, &run.entries[place.at..]).next()
    }

    /// The entry at this place, shared.
    pub(super) fn share(&self, place: EntryPlace) -> Option<(Bytes, Bytes)> {
        let run = self.run(place.run)?;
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
        let mut runs = self.runs_from(place.run);
        let first = runs.next();
        let first = first.map_or(&[][..], |run| &run.entries[place.at..]);
        let first = Entries::of(form, first);
        first.chain(runs.flat_map(move |run| Entries::of(form, &run.entries)))
    }

    /// So many entries from a place on, encoded. They are not copied if they are in one run.
    pub(super) fn slice(&self, from: EntryPlace, count: usize) -> Bytes {
        let end = self.advance(from, count);
        let runs = (from.run..=end.run).zip(self.runs_from(from.run));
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
        let mut out = BytesMut::with_capacity(parts.iter().map(Bytes::len).sum());
        parts.iter().for_each(|part| out.put_slice(part));
        out.freeze()
    }

    /// Removes so many entries from a place on, and adds others there.
    pub(super) fn splice(&mut self, from: EntryPlace, removed: usize, added: &[Parts<'_>]) {
        let end = self.advance(from, removed);
        let (mut first, mut last) = (from.run, end.run + usize::from(end.at > 0));
        let run = |number| Some(&self.run(number)?.entries);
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
            size += joined.map_or(0, Bytes::len);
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

    /// The run with the byte at this offset, or the last one; and the offset at which it begins.
    fn run_at(&self, offset: usize) -> (usize, usize) {
        let (mut number, mut begin) = (0, 0);
        for group in &self.groups[..self.groups.len().saturating_sub(1)] {
            if begin + group.bytes > offset {
                break;
            }
            (number, begin) = (number + group.runs.len(), begin + group.bytes);
        }
        let mut runs = self.runs_from(number).peekable();
        while let Some(run) = runs.next()
            && begin + run.entries.len() <= offset
            && runs.peek().is_some()
        {
            (number, begin) = (number + 1, begin + run.entries.len());
        }
        (number, begin)
    }

    /// Replaces so many bytes from an offset in the encoded value on. `None`: then these are no entries.
    pub(super) fn patch(
        &mut self,
        offset: usize,
        removed: usize,
        added: &[u8],
    ) -> Option<Replaced> {
        let (first, begin) = self.run_at(offset);
        let stop = offset.checked_add(removed)?;
        let (mut last, mut end, mut before) = (first, begin, Vec::new());
        for run in self.runs_from(first) {
            if last > first && end >= stop {
                break;
            }
            (last, end) = (last + 1, end + run.entries.len());
            before.extend_from_slice(&run.entries);
        }
        let mut out = BytesMut::with_capacity(before.len() + added.len());
        let (head, tail) = (
            before.get(..offset.checked_sub(begin)?)?,
            before.get(stop - begin..)?,
        );
        out.put_slice(head);
        out.put_slice(added);
        out.put_slice(tail);
        let (after, same) = (out.freeze(), (head.len(), tail.len()));
        self.replace(first..last, after.clone())?;
        Some(Replaced {
            before,
            after,
            same,
        })
    }

    /// A copy whose runs have memory of their own: they may be slices of a long value, which would stay in memory.
    pub(super) fn owned(&self) -> Self {
        let copied = self.runs_from(0).map(|run| Run {
            entries: Bytes::copy_from_slice(&run.entries),
            len: run.len,
        });
        Self::of(self.form, copied.collect())
    }

    /// About how much memory they take.
    pub(super) fn memory(&self) -> usize {
        self.bytes + self.run_count() * RUN_OVERHEAD_BYTES
    }

    /// Replaces whole runs. `None`: the bytes are no entries, and nothing is changed.
    fn replace(&mut self, range: Range<usize>, bytes: Bytes) -> Option<()> {
        let new = match bytes.len() {
            0 => Vec::new(),
            // Runs of their own, and not parts of a larger one, which would stay in memory.
            RUN_BYTES_MAX.. => cut(self.form, &bytes, |part| Bytes::copy_from_slice(&part))?,
            _ => {
                let mut entries = Entries::of(self.form, &bytes);
                let len = entries.by_ref().count();
                if !entries.rest.is_empty() {
                    return None;
                }
                vec![Run {
                    entries: bytes,
                    len: u32::try_from(len).unwrap_or(u32::MAX),
                }]
            }
        };
        if self.groups.is_empty() {
            self.groups.push(Arc::default());
        }
        let (first, from) = self.gap(range.start);
        let (last, to) = match self.gap(range.end) {
            (last, 0) if last > first => (last - 1, self.groups[last - 1].runs.len()),
            end => end,
        };
        let behind = (first < last).then(|| self.groups[last].runs[to..].to_vec());
        let group = Arc::make_mut(&mut self.groups[first]);
        let to = if first < last { group.runs.len() } else { to };
        let new = new.into_iter().chain(behind.into_iter().flatten());
        group.runs.splice(from..to, new);
        group.count();
        self.groups.drain(first + 1..=last);
        self.balance(first);
        self.count();
        Some(())
    }

    /// Splits a group that has grown, or joins it with a neighbour, so that there are never many short groups.
    fn balance(&mut self, place: usize) {
        let count = |place: usize| self.groups.get(place).map_or(0, |group| group.runs.len());
        let range = match count(place) {
            0 => place..place + 1,
            len if len > GROUP_RUNS_MAX => place..place + 1,
            len if place > 0 && len + count(place - 1) <= GROUP_RUNS => place - 1..place + 1,
            len if place + 1 < self.groups.len() && len + count(place + 1) <= GROUP_RUNS => {
                place..place + 2
            }
            _ => return,
        };
        let groups = &self.groups[range.clone()];
        let runs = groups.iter().flat_map(|group| group.runs.iter().cloned());
        let runs: Vec<Run> = runs.collect();
        self.groups.splice(range, grouped(runs));
    }
}

/// Splits bytes into runs; `None`: they are no entries.
fn cut(form: Form, bytes: &Bytes, keep: impl Fn(Bytes) -> Bytes) -> Option<Vec<Run>> {
    let mut entries = Entries::of(form, bytes);
    let (mut runs, mut from, mut len) = (Vec::new(), 0, 0_u32);
    while entries.next().is_some() {
        len += 1;
        let end = bytes.len() - entries.rest.len();
        if end - from >= RUN_BYTES || entries.rest.is_empty() {
            let entries = keep(bytes.slice(from..end));
            runs.push(Run { entries, len });
            (from, len) = (end, 0);
        }
    }
    entries.rest.is_empty().then_some(runs)
}

fn grouped(runs: Vec<Run>) -> impl Iterator<Item = Arc<Group>> {
    let mut runs = runs.into_iter().peekable();
    std::iter::from_fn(move || {
        runs.peek()?;
        let group = runs.by_ref().take(GROUP_RUNS).collect();
        Some(Arc::new(Group::of(group)))
    })
}

/// From this size on, runs are not extended.
const RUN_BYTES: usize = 2 * 1024;
/// Longer runs are split.
const RUN_BYTES_MAX: usize = 2 * RUN_BYTES;
/// What a run takes in memory in addition to its entries.
const RUN_OVERHEAD_BYTES: usize = 96;
/// From this length on, groups are not joined.
const GROUP_RUNS: usize = 24;
/// Longer groups are split.
const GROUP_RUNS_MAX: usize = 2 * GROUP_RUNS;
/// Enough for parts of 32 GiB.
const LENGTH_BYTES_MAX: usize = 5;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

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
            let (mut runs, mut list) = (Runs::new(form), Vec::<(Vec<u8>, Vec<u8>)>::new());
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
                prop_assert!(runs.groups.len() <= 3 * runs.run_count() / GROUP_RUNS + 2);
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

//! The names of a large collection in the order of their hashes, in which a scan visits them.

use std::collections::BTreeMap;
use std::sync::Arc;

use siphasher::sip::SipHasher13;
use smallvec::SmallVec;

use super::runs::{EntryPlace, Form, Parts, Replaced, RunWriter, Runs};

/// Each name follows its position. Only a sorted set has its values here too: it has no other way to find a member.
#[derive(Debug, Clone)]
pub(super) struct NameIndex {
    /// Behind a pointer, because most collections have no index, and all are moved often.
    runs: Arc<Runs>,
    of: Form,
}

impl NameIndex {
    /// The most changes of one [`Self::edit_all`].
    pub(super) const EDITS_MAX: usize = 1 << NUMBER_BITS;

    /// Takes O(n log n) time.
    pub(super) fn of(entries: &Runs) -> Self {
        let of = entries.form();
        let mut out = RunWriter::new(Form::Pairs);
        let mut sorted = Vec::new();
        // In several passes, because the list takes much more memory than short entries do.
        let passes = entries.len().div_ceil(SORTED_AT_ONCE).min(PASSES_MAX) as u64;
        for pass in 0..passes {
            let placed = entries.iter().map(|entry| (scan_position(entry.0), entry));
            sorted.clear();
            sorted.extend(
                placed.filter(|(position, _)| (position * passes) >> POSITION_BITS == pass),
            );
            sorted.sort_unstable();
            for &(position, (name, value)) in &sorted {
                out.push((&key_at(position, name), kept(of, value)));
            }
        }
        Self {
            runs: Arc::new(out.finish()),
            of,
        }
    }

    /// Makes many changes in one pass. For each name, `decide` gets its changes in their order and its value, and returns the
    /// new value; `None` removes it.
    pub(super) fn edit_all<'c, C, V: AsRef<[u8]>>(
        &mut self,
        changes: &'c [C],
        name: impl Fn(&C) -> &[u8],
        mut decide: impl FnMut(&mut dyn Iterator<Item = &'c C>, Option<&[u8]>) -> Option<V>,
    ) {
        assert!(changes.len() <= Self::EDITS_MAX);
        // Each is a position, followed by the number of its change.
        let placed = changes.iter().zip(0..);
        let placed =
            placed.map(|(change, number)| scan_position(name(change)) << NUMBER_BITS | number);
        let mut placed = Vec::from_iter(placed);
        let change = |placed: &u64| &changes[*placed as usize % Self::EDITS_MAX];
        let order = |a: &u64, b: &u64| {
            let by_name = || name(change(a)).cmp(name(change(b)));
            (a >> NUMBER_BITS)
                .cmp(&(b >> NUMBER_BITS))
                .then_with(by_name)
        };
        placed.sort_unstable_by(|a, b| order(a, b).then(a.cmp(b)));
        let edits = placed.chunk_by(|a, b| order(a, b).is_eq());
        let edits =
            edits.map(|same| (key_at(same[0] >> NUMBER_BITS, name(change(&same[0]))), same));
        Arc::make_mut(&mut self.runs).edit_all(
            edits,
            |entry, (key, _)| entry.0.cmp(key),
            |(key, same), held, out| {
                if let Some(value) = decide(&mut same.iter().map(change), held.map(|held| held.1)) {
                    out.push((&key, value.as_ref()));
                }
            },
        );
    }

    /// The index after some runs of a collection were replaced. `None`: it takes less time to make a new one.
    pub(super) fn patched(&self, replaced: &[Replaced]) -> Option<Self> {
        // An entry that moves to another run is removed from one and added to another, in any order.
        let mut changes = BTreeMap::<Parts<'_>, isize>::new();
        for runs in replaced {
            let (removed, added) = runs.differing(self.of);
            if self.are_many(changes.len() + removed.len() + added.len()) {
                return None;
            }
            for (entries, change) in [(removed, -1), (added, 1)] {
                for (name, value) in entries {
                    *changes.entry((name, kept(self.of, value))).or_default() += change;
                }
            }
        }
        let mut index = self.clone();
        for (entry, _) in changes.iter().filter(|(_, change)| **change < 0) {
            index.put(entry.0, None);
        }
        for (entry, _) in changes.iter().filter(|(_, change)| **change > 0) {
            index.put(entry.0, Some(entry.1));
        }
        Some(index)
    }

    /// Whether rebuilding the index is faster than changing `changed` names in it.
    pub(super) fn are_many(&self, changed: usize) -> bool {
        changed > (self.runs.len() / 8).max(FEW_CHANGES)
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.find(&key_at(scan_position(name), name)).1
    }

    /// Adds or replaces a name; `None` removes it.
    pub(super) fn put(&mut self, name: &[u8], value: Option<&[u8]>) {
        let key = key_at(scan_position(name), name);
        let value = value.map(|value| kept(self.of, value));
        let (place, held) = self.find(&key);
        if held != value {
            let removed = usize::from(held.is_some());
            Arc::make_mut(&mut self.runs).splice(
                place,
                removed,
                value.map(|value| (&key[..], value)).as_slice(),
            );
        }
    }

    /// The entries from a position on, each with its own.
    pub(super) fn iter_from(&self, position: u64) -> impl Iterator<Item = (u64, Parts<'_>)> {
        let (place, _) = self.find(&key_at(position, &[]));
        self.runs.iter_from(place).map(|(key, value)| {
            let (position, name) = key.split_at(POSITION_BYTES);
            (
                position
                    .iter()
                    .fold(0, |sum, byte| sum << 8 | u64::from(*byte)),
                (name, value),
            )
        })
    }

    pub(super) fn memory(&self) -> usize {
        self.runs.memory()
    }

    fn find(&self, key: &[u8]) -> (EntryPlace, Option<&[u8]>) {
        let place = self.runs.find_name(key);
        let found = self.runs.get(place).filter(|entry| entry.0 == key);
        (place, found.map(|entry| entry.1))
    }
}

/// What the index of entries in this form keeps of a value.
fn kept(of: Form, value: &[u8]) -> &[u8] {
    if of == Form::Pairs { value } else { &[] }
}

/// The position of a name in a scan. Cursors are such positions, so it is the same in all releases.
pub(super) fn scan_position(name: &[u8]) -> u64 {
    SipHasher13::new().hash(name) >> (64 - POSITION_BITS)
}

fn key_at(position: u64, name: &[u8]) -> SmallVec<u8, 64> {
    let mut key = SmallVec::from(&position.to_be_bytes()[8 - POSITION_BYTES..]);
    key.extend(name);
    key
}

const POSITION_BYTES: usize = 5;
pub(super) const POSITION_BITS: usize = 8 * POSITION_BYTES;
const NUMBER_BITS: usize = 64 - POSITION_BITS;
const SORTED_AT_ONCE: usize = 65_536;
const PASSES_MAX: usize = 4;
const FEW_CHANGES: usize = 8;

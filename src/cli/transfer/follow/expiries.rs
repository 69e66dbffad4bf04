//! When keys and the fields of hashes expire in the cluster.
//!
//! A replica of Redis keeps a key until its primary deletes it, but the cluster goes by the clock. So a command that the source
//! ran just before an expiry may find the key gone here, and the key must then be copied again.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::cli::transfer::scope::Key;

/// The earliest expiries, each under a hash of what it is about. Times are Unix times in milliseconds.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    times: BTreeMap<u64, u64>,
    forgotten: Option<Forgotten>,
}

/// The expiries that did not fit.
#[derive(Debug)]
struct Forgotten {
    first: u64,
    last: u64,
    /// A Bloom filter of their hashes.
    bits: Vec<u64>,
}

/// What a command does to the expiry of its keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ExpiryChange {
    Kept,
    /// The command replaces its keys whatever they held, and gives them this expiry.
    Replaced(Option<u64>),
    OfKey(Option<u64>),
    OfFields(FieldChange),
    /// The second key gets the expiries of the first.
    Inherited,
}

/// What a command does to some fields of a hash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FieldChange {
    /// The hashes of their names.
    fields: Vec<u64>,
    expiry: FieldExpiry,
    /// Whether the command's effect depends on the existence of the fields.
    builds_on_them: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldExpiry {
    Kept,
    Set(Option<u64>),
    /// An expiry that is set only for the fields that meet a condition.
    Perhaps(u64),
}

/// The hashes under which one key is tracked.
struct Entries {
    key: u64,
    /// For the first expiry that any field has had since the key was copied.
    first_field: u64,
    /// For the first expiry of the fields that came from another key, and have no entries of their own.
    inherited_field: u64,
}

impl FieldChange {
    pub(super) fn new(
        names: impl IntoIterator<Item = impl AsRef<[u8]>>,
        expiry: FieldExpiry,
        builds_on_them: bool,
    ) -> Self {
        Self {
            fields: names
                .into_iter()
                .map(|name| xxh3_64(name.as_ref()))
                .collect(),
            expiry,
            builds_on_them,
        }
    }
}

impl Entries {
    fn of(key: &Key) -> Self {
        let hash = key.hash() & !3;
        Self {
            key: hash,
            first_field: hash | 1,
            inherited_field: hash | 2,
        }
    }

    fn field(&self, field: u64) -> u64 {
        xxh3_64_with_seed(&field.to_le_bytes(), self.key) | 3
    }
}

impl Expiries {
    /// A key was replaced.
    pub(super) fn set(&mut self, key: &Key, at: Option<u64>) {
        self.replace(&Entries::of(key), at, None);
    }

    pub(super) fn set_of_key(&mut self, key: &Key, at: u64) {
        self.put(Entries::of(key).key, Some(at));
    }

    pub(super) fn set_of_field(&mut self, key: &Key, name: &[u8], at: u64) {
        let change = FieldChange::new([name], FieldExpiry::Set(Some(at)), false);
        self.on_fields(&Entries::of(key), &change);
    }

    /// A command is sent. Returns the time from which its effect may be wrong.
    pub(super) fn on_command(&mut self, keys: &[Key], change: &ExpiryChange) -> Option<u64> {
        let entries = Vec::from_iter(keys.iter().map(Entries::of));
        let earliest = entries
            .iter()
            .filter_map(|entries| self.get(entries.key))
            .min();
        let of_fields = match (change, &entries[..]) {
            (ExpiryChange::Replaced(at), _) => {
                entries
                    .iter()
                    .for_each(|entries| self.replace(entries, *at, None));
                return None;
            }
            (ExpiryChange::OfKey(at), [only]) => {
                self.put(only.key, *at);
                None
            }
            (ExpiryChange::OfFields(change), [only]) => self.on_fields(only, change),
            (ExpiryChange::Inherited, [from, to]) => {
                let first_field = self.get(from.first_field);
                self.replace(to, self.get(from.key), first_field);
                first_field
            }
            _ => None,
        };
        earliest.into_iter().chain(of_fields).min()
    }

    /// Whether a hash may have lost its own expiry by this time, because all its fields were gone for a moment.
    pub(super) fn may_have_run_empty(&self, key: &Key, time: u64) -> bool {
        let entries = Entries::of(key);
        self.get(entries.first_field).is_some_and(|at| at <= time)
            && self.get(entries.key).is_some()
    }

    /// All commands that the source ran before this time are applied.
    pub(super) fn on_caught_up(&mut self, time: u64) {
        self.forgotten.take_if(|forgotten| forgotten.last < time);
    }

    /// Returns when the first of the fields expires that the command builds on.
    fn on_fields(&mut self, entries: &Entries, change: &FieldChange) -> Option<u64> {
        let first = self.get(entries.first_field);
        let mut earliest = self.get(entries.inherited_field);
        for field in change.fields.iter().map(|field| entries.field(*field)) {
            // The entry may be left from before the key was replaced.
            let before = first.and_then(|first| Some(self.get(field)?.max(first)));
            earliest = earliest.into_iter().chain(before).min();
            match change.expiry {
                FieldExpiry::Kept => {}
                FieldExpiry::Set(at) => self.put(field, at),
                FieldExpiry::Perhaps(at) => self.put(field, Some(at.min(before.unwrap_or(at)))),
            }
        }
        if let FieldExpiry::Set(Some(at)) | FieldExpiry::Perhaps(at) = change.expiry {
            self.put(entries.first_field, Some(at.min(first.unwrap_or(at))));
        }
        earliest.filter(|_| change.builds_on_them)
    }

    fn replace(&mut self, entries: &Entries, at: Option<u64>, first_field: Option<u64>) {
        self.put(entries.key, at);
        self.put(entries.first_field, first_field);
        self.put(entries.inherited_field, first_field);
    }

    fn get(&self, entry: u64) -> Option<u64> {
        let known = self.times.get(&entry).copied();
        known
            .or_else(|| self.forgotten_from(entry))
            .filter(|at| *at != NEVER)
    }

    fn put(&mut self, entry: u64, at: Option<u64>) {
        match at.or_else(|| self.forgotten_from(entry).map(|_| NEVER)) {
            Some(at) => self.times.insert(entry, at),
            None => self.times.remove(&entry),
        };
        if self.times.len() > ENTRIES_MAX {
            self.forget_later_half();
        }
    }

    /// The earliest time at which an entry may expire, if it may have been forgotten.
    fn forgotten_from(&self, entry: u64) -> Option<u64> {
        let forgotten = self.forgotten.as_ref()?;
        let has_bit = |(word, bit): (usize, u64)| forgotten.bits[word] & bit != 0;
        filter_bits(entry).all(has_bit).then_some(forgotten.first)
    }

    fn forget_later_half(&mut self) {
        let mut times = Vec::from_iter(self.times.values().copied());
        let middle = *times.select_nth_unstable(self.times.len() / 2).1;
        let forgotten = self.forgotten.get_or_insert_with(|| Forgotten {
            first: NEVER,
            last: 0,
            bits: vec![0; FILTER_WORDS],
        });
        self.times.retain(|entry, at| {
            if (middle..NEVER).contains(at) {
                forgotten.first = forgotten.first.min(*at);
                forgotten.last = forgotten.last.max(*at);
                filter_bits(*entry).for_each(|(word, bit)| forgotten.bits[word] |= bit);
            }
            *at < middle
        });
    }
}

/// An entry's bits in the filter, each with the place of its word.
fn filter_bits(entry: u64) -> impl Iterator<Item = (usize, u64)> {
    (0..3).map(move |seed| {
        let hash = xxh3_64_with_seed(&entry.to_le_bytes(), seed);
        let word = ((hash >> 6) % FILTER_WORDS as u64) as usize;
        (word, 1 << (hash % 64))
    })
}

/// Overrides the filter.
const NEVER: u64 = u64::MAX;
/// The most expiries that are tracked: about 30 MB of memory.
const ENTRIES_MAX: usize = 1 << 20;
/// 16 MiB. With ten million forgotten expiries, one other key in a hundred passes for one of them.
const FILTER_WORDS: usize = 1 << 21;

#[cfg(test)]
mod tests {
    use super::*;
    use ExpiryChange::{Inherited, Kept, OfKey, Replaced};

    fn field(name: &str, expiry: FieldExpiry, builds_on_it: bool) -> ExpiryChange {
        ExpiryChange::OfFields(FieldChange::new([name.as_bytes()], expiry, builds_on_it))
    }

    #[test]
    fn a_command_depends_on_the_expiry_of_what_it_builds_on() {
        let both = [Key::new(0, b"a"), Key::new(0, b"b")];
        let (a, b) = both.split_at(1);
        let at = |time| FieldExpiry::Set(Some(time));
        let mut expiries = Expiries::default();
        for (step, (keys, change, doubtful_from)) in [
            (a, Replaced(Some(50)), None),
            (a, OfKey(Some(90)), Some(50)),
            (a, field("f", at(70), true), Some(90)),
            (a, field("g", FieldExpiry::Kept, true), Some(90)),
            (a, field("f", FieldExpiry::Perhaps(80), true), Some(70)),
            (a, field("f", FieldExpiry::Kept, true), Some(70)),
            (a, field("f", at(75), false), Some(90)),
            (a, field("f", FieldExpiry::Kept, true), Some(75)),
            (&both, Inherited, Some(70)),
            (b, OfKey(None), Some(90)),
            (b, field("g", FieldExpiry::Kept, true), Some(70)),
            (a, Replaced(None), None),
            (a, field("f", FieldExpiry::Kept, true), None),
        ]
        .into_iter()
        .enumerate()
        {
            assert_eq!(expiries.on_command(keys, &change), doubtful_from, "{step}");
        }
    }

    #[test]
    fn only_a_key_whose_expiry_was_forgotten_is_in_doubt() {
        let mut expiries = Expiries::default();
        let key = |number| [Key::new(number, b"key")];
        for number in 0..10 {
            expiries.set(&key(number)[0], Some(100 + u64::from(number)));
        }
        expiries.forget_later_half();
        expiries.set(&key(8)[0], None);
        let doubts = [2, 7, 8, 10].map(|number| expiries.on_command(&key(number), &Kept));
        assert_eq!(doubts, [Some(102), Some(105), None, None]);
        expiries.on_caught_up(110);
        assert_eq!(expiries.on_command(&key(7), &Kept), None);
    }
}

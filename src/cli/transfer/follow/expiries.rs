//! When keys expire in the cluster.
//!
//! A replica of Redis keeps a key until its primary deletes it, but the cluster goes by the clock. So a command that the source
//! ran just before an expiry may find the key gone here, and the key must then be copied again.

use std::collections::BTreeMap;

use super::Key;
use super::effect::ExpiryChange;

/// The earliest expiries, by the hashes of their keys. Times are Unix times in milliseconds.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    /// The entry for a key's fields has the lowest bit of the hash set.
    times: BTreeMap<u64, u64>,
    /// The first and the last of the expiries that did not fit. In between, any key may expire.
    forgotten: Option<(u64, u64)>,
}

impl Expiries {
    /// A key was replaced.
    pub(super) fn set(&mut self, key: &Key, of_key: Option<u64>, of_fields: Option<u64>) {
        let [key, fields] = entries(key);
        self.put(key, of_key);
        self.put(fields, of_fields);
    }

    /// A command is sent. Returns the time from which its effect may be wrong.
    pub(super) fn on_command(&mut self, keys: &[Key], change: ExpiryChange) -> Option<u64> {
        let known = keys
            .iter()
            .flat_map(entries)
            .filter_map(|entry| self.times.get(&entry).copied());
        let earliest = known.chain(self.forgotten.map(|(first, _)| first)).min();
        match (change, keys) {
            (ExpiryChange::Replaced(at), _) => {
                keys.iter().for_each(|key| self.set(key, at, None));
                return None;
            }
            (ExpiryChange::OfKey(at), [key]) => self.put(entries(key)[0], at),
            (ExpiryChange::OfFields(at), [key]) => {
                let entry = entries(key)[1];
                self.put(
                    entry,
                    Some(self.times.get(&entry).map_or(at, |first| at.min(*first))),
                );
            }
            (ExpiryChange::Inherited, [from, to]) => {
                let [of_key, of_fields] =
                    entries(from).map(|entry| self.times.get(&entry).copied());
                self.set(to, of_key, of_fields);
            }
            _ => {}
        }
        earliest
    }

    /// All commands that the source ran before this time are applied.
    pub(super) fn on_caught_up(&mut self, time: u64) {
        self.forgotten.take_if(|(_, last)| *last < time);
    }

    fn put(&mut self, entry: u64, at: Option<u64>) {
        match at {
            Some(at) => self.times.insert(entry, at),
            None => self.times.remove(&entry),
        };
        if self.times.len() > ENTRIES_MAX {
            self.forget_later_half();
        }
    }

    fn forget_later_half(&mut self) {
        let mut times = Vec::from_iter(self.times.values().copied());
        let last = times.iter().max().copied().unwrap_or(0);
        let first = *times.select_nth_unstable(self.times.len() / 2).1;
        self.times.retain(|_, at| *at < first);
        self.forgotten = Some(self.forgotten.map_or((first, last), |(before, after)| {
            (before.min(first), after.max(last))
        }));
    }
}

fn entries(key: &Key) -> [u64; 2] {
    let hash = key.hash();
    [hash & !1, hash | 1]
}

/// The most expiries that are tracked: about 30 MB of memory.
const ENTRIES_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_depends_on_the_expiry_before_it_unless_it_replaces_the_key() {
        let keys = [Key::new(0, b"a"), Key::new(0, b"b")];
        let mut expiries = Expiries::default();
        assert_eq!(
            expiries.on_command(&keys[..1], ExpiryChange::Replaced(Some(50))),
            None
        );
        assert_eq!(
            expiries.on_command(&keys[..1], ExpiryChange::OfKey(Some(90))),
            Some(50)
        );
        assert_eq!(
            expiries.on_command(&keys, ExpiryChange::Inherited),
            Some(90)
        );
        assert_eq!(
            expiries.on_command(&keys[1..], ExpiryChange::OfFields(70)),
            Some(90)
        );
        assert_eq!(
            expiries.on_command(&keys[1..], ExpiryChange::OfKey(None)),
            Some(70)
        );
        assert_eq!(
            expiries.on_command(&keys[1..], ExpiryChange::Replaced(None)),
            None
        );
        assert_eq!(expiries.on_command(&keys[1..], ExpiryChange::Kept), None);
    }

    #[test]
    fn any_key_may_have_an_expiry_that_was_forgotten() {
        let mut expiries = Expiries::default();
        for number in 0..10 {
            expiries.set(
                &Key::new(number, b"key"),
                Some(100 + u64::from(number)),
                None,
            );
        }
        expiries.forget_later_half();
        let other = [Key::new(0, b"other")];
        assert_eq!(expiries.on_command(&other, ExpiryChange::Kept), Some(105));
        expiries.on_caught_up(110);
        assert_eq!(expiries.on_command(&other, ExpiryChange::Kept), None);
    }
}

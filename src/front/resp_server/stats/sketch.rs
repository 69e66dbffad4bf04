//! Finds the hottest keys in a table of fixed size. Knows nothing of clocks, locks or sampling rates.
//!
//! A key can be in one set of a few entries. A key that is not in its set weakens the weakest entry, and replaces it when
//! nothing is left of it. So rare keys only displace each other. All counts decay exponentially.

use std::time::Duration;

use quorate_core::model::{Database, HotKey, KeyLabel};

/// Recent requests of the most frequent keys.
#[derive(Debug, Default)]
pub(crate) struct KeySketch {
    /// Empty until the first request.
    entries: Vec<Entry>,
}

#[derive(Debug, Clone, Default)]
struct Entry {
    key: HotKey,
    /// The key's recent requests, minus the requests for other keys that competed for its entry.
    strength: f64,
    /// The key's request count, which decays more slowly than its rates.
    requests: f64,
}

/// A use of a key by a command.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyAccess<'a> {
    pub(crate) database: Database,
    pub(crate) key: &'a [u8],
    pub(crate) is_read: bool,
}

impl KeySketch {
    /// Counts a sample that stands for `weight` requests.
    pub(crate) fn add(&mut self, access: KeyAccess<'_>, mut weight: f64) {
        self.entries.resize_with(ENTRIES, Entry::default);
        let hash = KeyLabel::hash_of(access.database, access.key);
        let set = &mut self.entries[set_of(hash)..][..WAYS];
        let known = set.iter().position(|entry| entry.key.label.hash == hash);
        let weakest = || (0..WAYS).min_by(|a, b| set[*a].strength.total_cmp(&set[*b].strength));
        let entry = &mut set[known.or_else(weakest).unwrap_or(0)];
        if known.is_some() {
            entry.strength += weight;
        } else if entry.strength > weight {
            entry.strength -= weight;
            return;
        } else {
            entry.key.label.set(access.database, access.key);
            entry.key.reads = 0.0;
            entry.key.writes = 0.0;
            entry.requests = 0.0;
            // A first sample proves only one request: rare keys must not look hot by chance.
            entry.strength = std::mem::replace(&mut weight, 1.0);
        }
        entry.requests += weight;
        if access.is_read {
            entry.key.reads += weight / RATE_SECONDS;
        } else {
            entry.key.writes += weight / RATE_SECONDS;
        }
    }

    /// Lets time pass.
    pub(crate) fn decay(&mut self, elapsed: Duration) {
        let fast = (-elapsed.as_secs_f64() / RATE_SECONDS).exp();
        let slow = (-elapsed.as_secs_f64() / HALF_LIFE_SECONDS).exp2();
        // Arithmetic on the tiniest numbers is slow.
        let scale = |count: &mut f64, by| *count = if *count < 1e-6 { 0.0 } else { *count * by };
        for entry in &mut self.entries {
            scale(&mut entry.key.reads, fast);
            scale(&mut entry.key.writes, fast);
            scale(&mut entry.strength, fast);
            scale(&mut entry.requests, slow);
        }
    }

    /// At most `count` keys, the hottest first.
    pub(crate) fn hottest(&self, count: usize) -> Vec<HotKey> {
        let keys = self.entries.iter().map(|entry| &entry.key);
        let mut keys: Vec<_> = keys.filter(|key| key.rate() >= RATE_MIN).collect();
        keys.sort_by(|a, b| b.rate().total_cmp(&a.rate()));
        keys.into_iter().take(count).cloned().collect()
    }

    /// The recent requests of the key with this hash.
    pub(crate) fn requests(&self, hash: u64) -> f64 {
        let mut set = self.entries.iter().skip(set_of(hash)).take(WAYS);
        set.find(|entry| entry.key.label.hash == hash)
            .map_or_default(|entry| entry.requests)
    }

    /// The hashes and recent requests of the keys that have more than one.
    pub(crate) fn frequencies(&self) -> Vec<(u64, f64)> {
        let used = self.entries.iter().filter(|entry| entry.requests > 1.0);
        used.map(|entry| (entry.key.label.hash, entry.requests))
            .collect()
    }
}

/// The position of the first entry of a key's set.
fn set_of(hash: u64) -> usize {
    usize::from(hash.to_le_bytes()[0]) * WAYS
}

const WAYS: usize = 4;
const ENTRIES: usize = 256 * WAYS;
/// Rates are averages over about this time.
const RATE_SECONDS: f64 = 5.0;
/// The half-life of request counts: long enough for `redis-cli --hotkeys` to go through many keys.
const HALF_LIFE_SECONDS: f64 = 60.0;
/// The lowest rate of a key that is listed as hot. A lower one would be shown as 0.0.
const RATE_MIN: f64 = 0.05;

#[cfg(test)]
mod tests {
    use super::*;

    fn read(sketch: &mut KeySketch, key: &str) {
        let database = Database::default();
        let key = key.as_bytes();
        sketch.add(
            KeyAccess {
                database,
                key,
                is_read: true,
            },
            1.0,
        );
    }

    #[test]
    fn a_hot_key_among_many_has_its_rate_and_is_forgotten() {
        let mut sketch = KeySketch::default();
        for hot in ["first", "second"] {
            for tick in 0..300 {
                sketch.decay(Duration::from_millis(100));
                for number in 0..500 {
                    read(&mut sketch, &format!("{hot}:{tick}:{number}"));
                    if number % 100 == 0 {
                        read(&mut sketch, hot);
                    }
                }
            }
            let hottest = sketch.hottest(2);
            assert_eq!(hottest[0].label.start, hot.as_bytes());
            assert!(
                (48.0..52.0).contains(&hottest[0].reads) && hottest[1].reads < 1.0,
                "{hottest:?}"
            );
        }
        sketch.decay(Duration::from_secs(900));
        assert!(sketch.hottest(1).is_empty() && sketch.frequencies().is_empty());
    }

    #[test]
    fn long_keys_with_the_same_start_are_counted_apart() {
        let mut sketch = KeySketch::default();
        ["a", "b"]
            .iter()
            .for_each(|end| read(&mut sketch, &("k".repeat(1_000) + end)));
        let lengths = sketch
            .hottest(9)
            .into_iter()
            .map(|key| key.label.start.len());
        assert_eq!(Vec::from_iter(lengths), [KeyLabel::BYTES_MAX; 2]);
    }
}

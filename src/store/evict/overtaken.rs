//! Evictions that have arrived before the writes of their records.
//!
//! A home that was silent for a moment has many writes to catch up with, and few evictions. If it then took those writes,
//! it would keep what the other homes have evicted.

use std::time::Duration;

use super::Store;
use quorate_core::model::Version;

/// The keys that other homes have evicted from a group lately, and that this store did not hold.
#[derive(Debug, Default)]
pub(super) struct Overtaken(Vec<Missing>);

/// The keys that one turn of another home has evicted, and that this store did not hold.
#[derive(Debug)]
struct Missing {
    /// Records of these keys that are newer than this version were not evicted.
    up_to: Version,
    keys: Vec<u32>,
}

impl Overtaken {
    /// Adds the missing keys of a turn.
    pub(super) fn add(&mut self, up_to: Version, keys: impl Iterator<Item = u32>) {
        let keys: Vec<u32> = keys.take(KEYS_MAX).collect();
        if !keys.is_empty() {
            self.0.insert(0, Missing { up_to, keys });
            self.0.truncate(TURNS_MAX);
        }
    }

    /// Whether this version of the key with this hash is among them. Then the key is removed.
    #[inline]
    pub(super) fn take(&mut self, key_hash: u64, version: Version) -> bool {
        let key = Store::key_in_group(key_hash);
        self.0
            .iter_mut()
            .filter(|turn| version <= turn.up_to)
            .any(|turn| {
                let place = turn.keys.iter().position(|known| *known == key);
                place.map(|place| turn.keys.swap_remove(place)).is_some()
            })
    }

    /// Records up to this version were evicted. Much older writes are no longer on their way.
    pub(super) fn on_evicted(&mut self, up_to: Version) {
        let is_recent =
            |turn: &Missing| turn.up_to.hlc.millis().saturating_add(LATE_MAX) > up_to.hlc.millis();
        self.0.retain(is_recent);
    }

    /// Versions later than this come from a wrong clock.
    pub(super) fn forget_after(&mut self, last: Version) {
        self.0.retain(|turn| turn.up_to <= last);
    }

    /// The memory that this takes.
    pub(super) fn bytes(&self) -> usize {
        let keys: usize = self.0.iter().map(|turn| turn.keys.capacity()).sum();
        size_of::<Missing>() * self.0.capacity() + size_of::<u32>() * keys
    }
}

/// Writes to one group within half a second, at full speed.
const KEYS_MAX: usize = 256;
const TURNS_MAX: usize = 4;
/// Twice the usual `request_timeout`.
const LATE_MAX: Duration = Duration::from_secs(2);

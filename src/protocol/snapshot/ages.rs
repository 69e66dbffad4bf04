//! For how long a home's state of each key has been the one that every client gets.
//!
//! Versions cannot tell that: a write may arrive long after its stamp.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::lease::{SESSION_AT_HOME, Uptime};

/// A time in one byte, rounded down by at most an eighth.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Age(pub u8);

impl Age {
    /// The greatest age that is no longer than this time.
    #[must_use]
    pub fn of(time: Duration) -> Self {
        let micros = time.as_micros().min(15 << 30);
        let shift = (micros | 8).ilog2() - 3;
        Self((8 * u128::from(shift) + (micros >> shift)) as u8)
    }

    /// How much time has passed at least on another node, whose clock may be 20 % slower.
    #[must_use]
    pub fn at_least(self) -> Duration {
        let shift = (self.0 / 8).saturating_sub(1);
        Duration::from_micros(u64::from(self.0 - 8 * shift) << shift) * 4 / 5
    }
}

/// The ages that replicas have reported for one read.
#[derive(Debug, Default)]
pub struct ReadAges {
    /// A bit for each replica whose last reply has an age.
    reported: u64,
    quiet_since: Duration,
}

impl ReadAges {
    /// A replica has replied. Its age, if any, comes next.
    pub const fn on_reply(&mut self, replica: usize) {
        self.reported &= !bit(replica);
    }

    /// The age of a replica's last reply has arrived at this time.
    pub fn on_age(&mut self, replica: usize, age: Age, now: Duration) {
        self.reported |= bit(replica);
        self.quiet_since = self.quiet_since.max(now.saturating_sub(age.at_least()));
    }

    /// Since when the replies of these replicas have been visible. `None`: one of them has no age.
    pub fn quiet_since(&self, mut replied: impl Iterator<Item = usize>) -> Option<Duration> {
        replied
            .all(|replica| self.reported & bit(replica) != 0)
            .then_some(self.quiet_since)
    }
}

/// 0 for a replica beyond the bits, which then never counts as reported.
const fn bit(replica: usize) -> u64 {
    1_u64.unbounded_shl(replica as u32)
}

/// When each key has last changed on a home, or had an open recall there. Keys share stripes, which makes some look younger.
#[derive(Debug, Default)]
pub struct Ages {
    /// In microseconds. A node that nobody calls has none, and its writes pay for one load.
    stripes: OnceLock<Box<[AtomicU64]>>,
    of_all: AtomicU64,
}

impl Ages {
    /// Notes changes from now on. An earlier one may still have an open recall.
    #[inline]
    pub fn begin(&self, now: impl FnOnce() -> Uptime) {
        self.stripes.get_or_init(|| {
            let stripes = (0..STRIPES).map(|_| AtomicU64::new(0)).collect();
            self.touch_all(now() + SESSION_AT_HOME);
            stripes
        });
    }

    /// Clients may get another state of a key until this time.
    #[inline]
    pub fn touch(&self, key_hash: u64, until: impl FnOnce() -> Uptime) {
        if let Some(stripe) = self.stripe(key_hash) {
            stripe.fetch_max(until().as_micros() as u64, Ordering::SeqCst);
        }
    }

    /// Clients may get another state of any key until this time.
    pub fn touch_all(&self, until: Uptime) {
        self.of_all
            .fetch_max(until.as_micros() as u64, Ordering::SeqCst);
    }

    /// The latest time that a key was touched with.
    #[must_use]
    pub fn touched(&self, key_hash: u64) -> Uptime {
        self.stripe(key_hash).map_or(Uptime::MAX, |stripe| {
            let [own, all] = [stripe, &self.of_all].map(|time| time.load(Ordering::SeqCst));
            Uptime::from_micros(own.max(all) + 1)
        })
    }

    fn stripe(&self, key_hash: u64) -> Option<&AtomicU64> {
        // Partitions take their bits from the upper end of the hash, and a home has only some of them.
        Some(&self.stripes.get()?[key_hash as usize % STRIPES])
    }
}

/// At 50,000 writes a second and a round trip of 1 ms, one key in a thousand looks young although it is not.
const STRIPES: usize = 65_536;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_is_never_overstated() {
        for micros in (0..5_000).chain((13..50).map(|bits| (1 << bits) - 1)) {
            let time = Duration::from_micros(micros);
            let stated = Age::of(time).at_least();
            assert!(stated <= time * 4 / 5, "{time:?}");
            assert!(
                stated >= time.min(Duration::from_hours(4)) * 7 / 10,
                "{time:?}"
            );
        }
    }

    #[test]
    fn a_key_is_young_until_changes_have_been_noted_for_a_session() {
        let [early, start, late] = [1, 5, 9].map(Uptime::from_secs);
        let ages = Ages::default();
        ages.touch(0, || early);
        assert_eq!(ages.touched(0), Uptime::MAX);
        ages.begin(|| start);
        ages.touch(0, || late);
        ages.touch(0, || early);
        assert!(ages.touched(0) >= late);
        assert!((start + SESSION_AT_HOME..late).contains(&ages.touched(1)));
    }
}

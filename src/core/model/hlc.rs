//! Hybrid logical clock.
//!
//! Kulkarni, Demirbas, Madappa, Avva, Leone, *Logical Physical Clocks and Consistent Snapshots in
//! Globally Distributed Databases* (OPODIS 2014), in 64 bits: 48 bits of milliseconds since 1970,
//! then a 16 bit counter that overflows into the milliseconds.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// A time of the wall clock, in milliseconds since 1970-01-01 UTC.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Millis(pub u64);

impl Millis {
    /// Adds `duration` to this time, saturating at the latest possible time.
    #[must_use]
    pub fn saturating_add(self, duration: Duration) -> Self {
        let ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(ms))
    }

    /// How many milliseconds this time is later than another; negative if it is earlier.
    #[must_use]
    pub fn ahead_of(self, other: Self) -> i64 {
        i64::try_from(i128::from(self.0) - i128::from(other.0)).unwrap_or(i64::MAX)
    }
}

/// How far the ring's time is ahead of *civil time*, which the machines' clocks show and clients mean.
///
/// The ring's time cannot go back. If the machines' clocks do, it stays ahead of them, and each point in time that a client
/// sends or gets is converted. Usually there is no lead.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lead(u64);

impl Lead {
    /// The ring's time is civil time.
    pub const NONE: Self = Self(0);

    /// A lead of so many milliseconds.
    #[must_use]
    pub const fn from_ms(ms: u64) -> Self {
        Self(ms)
    }

    /// The lead in milliseconds.
    #[must_use]
    pub const fn ms(self) -> u64 {
        self.0
    }

    /// The ring's time at a civil time.
    #[must_use]
    pub fn to_ring(self, civil: Millis) -> Millis {
        // Clients get times as signed numbers.
        Millis(civil.0.saturating_add(self.0).min(i64::MAX.unsigned_abs()))
    }

    /// The civil time at a time of the ring.
    #[must_use]
    pub const fn to_civil(self, ring: Millis) -> Millis {
        Millis(ring.0.saturating_sub(self.0))
    }

    /// Like [`Self::to_civil`], in microseconds.
    #[must_use]
    pub const fn to_civil_micros(self, ring: u64) -> u64 {
        ring.saturating_sub(self.0.saturating_mul(1_000))
    }
}

/// An interval of 4.096 s of the hybrid logical clock. Anti-entropy compares the digests of an epoch:
/// what replicas hold of the writes up to its end. Later writes are left out, because under load they
/// always reach some replicas before others.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Epoch(pub u64);

impl Epoch {
    /// The length of an epoch.
    pub const DURATION: Duration = Duration::from_millis(1 << EPOCH_BITS);

    /// The epoch that contains this time.
    #[must_use]
    pub const fn of(moment: Millis) -> Self {
        Self(moment.0 >> EPOCH_BITS)
    }

    /// The time at which the epoch begins.
    #[must_use]
    pub const fn begin(self) -> Millis {
        Millis(self.0 << EPOCH_BITS)
    }

    /// The start of the next epoch.
    #[must_use]
    pub const fn end(self) -> Millis {
        Millis((self.0 + 1) << EPOCH_BITS)
    }

    /// The previous epoch.
    #[must_use]
    pub const fn before(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

/// A reading of a hybrid logical clock. Later readings of one clock are always greater.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct HlcTime(pub u64);

impl HlcTime {
    /// The first reading of a millisecond.
    #[must_use]
    pub const fn from_millis(now: Millis) -> Self {
        Self(now.0 << COUNTER_BITS)
    }

    /// The milliseconds of this reading.
    #[must_use]
    pub const fn millis(self) -> Millis {
        Millis(self.0 >> COUNTER_BITS)
    }
}

impl fmt::Display for HlcTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0 >> COUNTER_BITS, self.0 & COUNTER_MASK)
    }
}

/// A reading that is further ahead of the wall clock than is allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("clock reading is {ahead_ms} ms ahead of this node's clock, the limit is {limit_ms} ms")]
pub struct ClockDrift {
    /// How far ahead, in milliseconds.
    pub ahead_ms: u64,
    /// The limit that it exceeds, in milliseconds.
    pub limit_ms: u64,
}

/// The hybrid logical clock of a node. It does not read the wall clock itself: the caller passes in
/// `now`.
///
/// Lock-free, shared by all tasks of a node.
#[derive(Debug)]
pub struct Hlc {
    last: AtomicU64,
    /// The newest reading that was within the limit of the wall clock when it was adopted. It can be
    /// ahead of the wall clock by more than that only if the wall clock was set back.
    trusted: AtomicU64,
    drift_max: Duration,
}

impl Hlc {
    /// A clock that refuses readings more than `drift_max` ahead of the wall clock.
    #[must_use]
    pub const fn new(drift_max: Duration) -> Self {
        Self {
            last: AtomicU64::new(0),
            trusted: AtomicU64::new(0),
            drift_max,
        }
    }

    /// The maximum distance of a reading from the wall clock.
    #[must_use]
    pub const fn drift_max(&self) -> Duration {
        self.drift_max
    }

    /// The next reading: greater than all earlier readings and all observed ones.
    pub fn tick(&self, now: Millis) -> HlcTime {
        let wall = HlcTime::from_millis(now).0;
        if wall > self.trusted.load(Ordering::Acquire) {
            self.trusted.fetch_max(wall, Ordering::AcqRel);
        }
        let step = |last: u64| Some(wall.max(last.saturating_add(1)));
        // `step` always returns `Some`, so both arms hold the value before the change.
        let (Ok(last) | Err(last)) =
            self.last
                .try_update(Ordering::AcqRel, Ordering::Acquire, step);
        HlcTime(wall.max(last.saturating_add(1)))
    }

    /// The current reading, without creating a new one: at least the wall clock, and at least every
    /// reading that was created or observed.
    #[must_use]
    pub fn read(&self, now: Millis) -> HlcTime {
        HlcTime(
            HlcTime::from_millis(now)
                .0
                .max(self.last.load(Ordering::Acquire)),
        )
    }

    /// Whether this clock has reached a reading already.
    pub fn has_passed(&self, seen: HlcTime) -> bool {
        seen.0 <= self.last.load(Ordering::Acquire)
    }

    /// Advances this clock past a reading of another one, so that the next [`Hlc::tick`] is greater.
    ///
    /// A reading that is too far ahead is refused and never adopted: one wrong clock must not move the
    /// whole cluster into the future. If the wall clock was set back, readings that were within the
    /// limit before are still accepted, but none beyond. So nodes whose clocks were wrong together can
    /// continue together, until the wall clock has caught up.
    pub fn observe(&self, seen: HlcTime, now: Millis) -> Result<(), ClockDrift> {
        // The common case first: this clock has passed the reading already.
        if self.has_passed(seen) {
            return Ok(());
        }
        match self.check(seen, now) {
            Ok(()) => _ = self.trusted.fetch_max(seen.0, Ordering::AcqRel),
            // Not trusted from now on: otherwise each such reading would allow a later one.
            Err(_) if self.was_trusted(seen, now) => {}
            Err(drift) => return Err(drift),
        }
        self.last.fetch_max(seen.0, Ordering::AcqRel);
        Ok(())
    }

    /// Sets this clock back to the wall clock. Then readings can repeat. So its owner must use another
    /// writer tag for versions from now on, and must remove records with versions that other nodes have
    /// refused.
    pub fn drop_to(&self, now: Millis) {
        let wall = HlcTime::from_millis(now).0;
        self.last.store(wall, Ordering::Release);
        self.trusted.store(wall, Ordering::Release);
    }

    /// Whether the wall clock was set back, and a reading was within the limit before that.
    fn was_trusted(&self, seen: HlcTime, now: Millis) -> bool {
        let trusted = HlcTime(self.trusted.load(Ordering::Acquire));
        self.check(trusted, now).is_err() && self.check(seen, trusted.millis()).is_ok()
    }

    /// Whether a reading is close enough to the wall clock to be adopted.
    pub fn check(&self, seen: HlcTime, now: Millis) -> Result<(), ClockDrift> {
        let ahead_ms = seen.millis().0.saturating_sub(now.0);
        let limit_ms = u64::try_from(self.drift_max.as_millis()).unwrap_or(u64::MAX);
        if ahead_ms > limit_ms {
            return Err(ClockDrift { ahead_ms, limit_ms });
        }
        Ok(())
    }
}

/// A write log is cut only at a multiple of this.
pub const CUT_GRID_MS: u64 = 100;
/// A power of two, because the epoch of every write is computed.
const EPOCH_BITS: u32 = 12;
const COUNTER_BITS: u32 = 16;
const COUNTER_MASK: u64 = (1 << COUNTER_BITS) - 1;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DRIFT: Duration = Duration::from_secs(10);

    proptest! {
        #[test]
        fn ticks_grow_whatever_the_wall_clock_does(walls in prop::collection::vec(0u64..1 << 40, 1..50)) {
            let clock = Hlc::new(DRIFT);
            let readings: Vec<_> = walls.iter().map(|&ms| clock.tick(Millis(ms))).collect();
            prop_assert!(readings.windows(2).all(|pair| pair[0] < pair[1]));
            prop_assert!(readings.iter().zip(&walls).all(|(reading, &ms)| reading.millis().0 >= ms));
        }

        #[test]
        fn a_tick_after_an_observed_reading_is_greater(now in 0u64..1 << 40, ahead in 0u64..10_000) {
            let clock = Hlc::new(DRIFT);
            let seen = HlcTime::from_millis(Millis(now + ahead));
            clock.observe(seen, Millis(now)).unwrap();
            prop_assert!(clock.tick(Millis(now)) > seen);
        }
    }

    #[test]
    fn drift_over_the_limit_is_refused_and_not_adopted() {
        let clock = Hlc::new(DRIFT);
        let now = Millis(1_000_000);
        let seen = HlcTime::from_millis(Millis(now.0 + 10_001));
        let refused = clock.observe(seen, now);
        assert_eq!(
            refused,
            Err(ClockDrift {
                ahead_ms: 10_001,
                limit_ms: 10_000
            })
        );
        assert!(clock.tick(now) < seen);
    }

    #[test]
    fn a_clock_that_ran_ahead_is_dropped_to_the_wall_clock() {
        let clock = Hlc::new(DRIFT);
        let future = clock.tick(Millis(3_600_000));
        assert!(clock.tick(Millis(1_000)) > future);
        clock.drop_to(Millis(1_000));
        assert_eq!(clock.tick(Millis(1_000)).millis(), Millis(1_000));
    }

    #[test]
    fn clocks_that_were_wrong_together_continue_together() {
        let future = Millis(3_600_000);
        let now = Millis(1_000_000);
        let one = Hlc::new(DRIFT);
        let other = Hlc::new(DRIFT);
        one.tick(future);
        other.observe(one.tick(future), future).unwrap();
        for _ in 0..3 {
            one.observe(other.tick(now), now).unwrap();
            other.observe(one.tick(now), now).unwrap();
        }
        // They do not get further ahead, however small the steps.
        let limit = future.saturating_add(DRIFT);
        for ahead in 0..20_000 {
            let seen = HlcTime::from_millis(Millis(future.0 + ahead));
            assert_eq!(
                one.observe(seen, now).is_ok(),
                seen.millis() <= limit,
                "{ahead}"
            );
        }
        other.drop_to(now);
        assert!(other.observe(one.tick(now), now).is_err());
    }

    #[test]
    fn a_full_counter_runs_into_the_next_millisecond() {
        let clock = Hlc::new(DRIFT);
        let now = Millis(5);
        let mut last = clock.tick(now);
        for _ in 0..=COUNTER_MASK {
            let next = clock.tick(now);
            assert!(next > last);
            last = next;
        }
        assert_eq!(last.millis(), Millis(6));
    }
}

//! Reads of several keys that keep their order, or show one moment. `docs/design/order.md` has the argument.
//!
//! Each read reports an [`Observation`]: a span of time in which its key had the state that it has found. Reads fit one order if
//! a moment can be chosen in each span, and show one moment if their spans meet.

mod ages;

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::num::NonZeroU64;
use std::time::Duration;

pub use ages::{Age, Ages, ReadAges};
use quorate_core::model::Summary;

/// A point in time on one node. No two that it takes are equal, however coarse its clock is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    nanos: u64,
    number: u64,
}

impl Moment {
    const FIRST: Self = Self::new(Duration::ZERO, 0);
    const MAX: Self = Self::after(Duration::from_nanos(u64::MAX));

    /// `time` is a reading of the node's monotonic clock, and `number` orders the moments with one reading.
    #[must_use]
    pub const fn new(time: Duration, number: u64) -> Self {
        let nanos = time.as_nanos() as u64;
        Self { nanos, number }
    }

    /// The moment after all that have this reading of the clock.
    #[must_use]
    pub const fn after(time: Duration) -> Self {
        Self::new(time, u64::MAX)
    }
}

/// Eight bytes that stand for the state of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint(NonZeroU64);

impl Fingerprint {
    /// The fingerprint of a record, or of a key that has none. It changes when the record expires.
    #[must_use]
    pub fn of(held: Option<Summary>, has_expired: bool) -> Self {
        let stamp = held.map(|held| (held.stamp, has_expired));
        Self(NonZeroU64::MIN | BuildHasherDefault::<DefaultHasher>::new().hash_one(stamp))
    }
}

/// What a read shows about the time at which its key had the state that it has found.
///
/// The key had it from `from` to `until`. If `from` is the later one, the read is *young*: the key had that state at some time between the two.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Observation {
    /// `None`: the read has not reported which state it has found.
    pub state: Option<Fingerprint>,
    /// The state was visible to every client by then.
    pub from: Moment,
    /// The read began after this moment, so no later state was visible before it.
    pub until: Moment,
}

impl Observation {
    /// A read of which nothing is known.
    pub const UNKNOWN: Self = Self {
        state: None,
        from: Moment::MAX,
        until: Moment::after(Duration::ZERO),
    };
    /// A read that promises no order, such as one at level `one`.
    pub const UNORDERED: Self = Self {
        state: None,
        from: Moment::FIRST,
        until: Moment::MAX,
    };

    /// Completes a read that has ended by `now`. `floor`: a flush or another epoch may have changed any key up to then.
    /// `earlier`: a read of the same key that had ended before this one began.
    pub fn complete(&mut self, floor: Moment, now: Moment, earlier: Self) {
        if *self != Self::UNORDERED {
            self.from = self.from.max(floor).min(now);
            if self.state.is_some() && self.state == earlier.state {
                self.from = self.from.min(earlier.from);
            }
        }
    }

    fn is_young(self) -> bool {
        self.from > self.until
    }
}

/// Checks that the reads of a pipeline can have taken effect in their order.
#[derive(Debug, Default)]
pub struct ReadOrder {
    /// The earliest moment by which all commands before the present one can have taken effect.
    before: Moment,
    /// The same with the reads of the present command.
    after: Moment,
}

impl ReadOrder {
    /// Whether the next read fits. If not, it has to be repeated, and so have all later ones.
    /// `continues`: it belongs to the same command as the last one, so the two need no order.
    pub fn admits(&mut self, read: Observation, continues: bool) -> bool {
        if !continues {
            self.before = self.after;
        }
        self.after = self.after.max(read.from);
        self.before <= read.until
    }
}

/// Checks that the reads of one command show one moment. It takes eight bytes for each.
#[derive(Debug)]
pub struct Snapshot {
    /// `None`: the state is not known, or does not matter.
    fingerprints: Vec<Option<Fingerprint>>,
    /// The time that the spans of all reads have in common, apart from those of young ones.
    from: Moment,
    until: Moment,
    ordered: usize,
    young: usize,
    last_young: usize,
    /// Reads that have not reported their state.
    unnamed: usize,
}

impl Default for Snapshot {
    fn default() -> Self {
        Self {
            fingerprints: Vec::new(),
            from: Moment::default(),
            until: Moment::MAX,
            ordered: 0,
            young: 0,
            last_young: 0,
            unnamed: 0,
        }
    }
}

impl Snapshot {
    /// Adds the read of the next key.
    pub fn push(&mut self, read: Observation) {
        if read != Observation::UNORDERED {
            self.ordered += 1;
            self.unnamed += usize::from(read.state.is_none());
            self.until = self.until.min(read.until);
            if read.is_young() {
                self.young += 1;
                self.last_young = self.fingerprints.len();
            } else {
                self.from = self.from.max(read.from);
            }
        }
        self.fingerprints.push(read.state);
    }

    /// Notes a read that was made in another way, at an unknown moment. The caller confirms that one itself.
    pub const fn add_unobserved(&mut self) {
        self.ordered += 1;
        self.from = Moment::MAX;
    }

    /// Whether the reads show one moment as they are.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.ordered <= 1 || (self.young == 0 && self.from <= self.until)
    }

    /// The places of the keys that have to be read again. If none of them has changed, the reads show one moment.
    /// `None`: no further read can show that.
    ///
    /// A single young key is left out, so one busy counter does no harm: all others had their states when it was read.
    pub fn to_confirm(&self) -> Option<impl Iterator<Item = usize> + Clone> {
        let exempt = (self.young == 1 && self.from <= self.until).then_some(self.last_young);
        let is_exempt_unnamed = exempt.is_some_and(|place| self.fingerprints[place].is_none());
        let places = 0..self.fingerprints.len();
        let is_due =
            move |place: &usize| self.fingerprints[*place].is_some() && exempt != Some(*place);
        (self.unnamed == usize::from(is_exempt_unnamed)).then(|| places.filter(is_due))
    }

    /// Whether a later read has found the same state as the one at this place.
    #[must_use]
    pub fn is_unchanged(&self, place: usize, again: Observation) -> bool {
        again.state == self.fingerprints[place]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(number: u64) -> Moment {
        Moment::new(Duration::from_millis(1), number)
    }

    fn read(state: u64, from: u64, until: u64) -> Observation {
        Observation {
            state: NonZeroU64::new(state).map(Fingerprint),
            from: at(from),
            until: at(until),
        }
    }

    fn snapshot(reads: &[Observation]) -> Snapshot {
        let mut snapshot = Snapshot::default();
        reads.iter().for_each(|read| snapshot.push(*read));
        snapshot
    }

    #[test]
    fn a_pipeline_keeps_its_reads_up_to_the_first_young_one() {
        let [old, young] = [read(1, 2, 5), read(2, 7, 5)];
        let mut order = ReadOrder::default();
        let fit = [(old, false), (young, false), (old, true), (old, false)];
        let fit = fit.map(|(read, continues)| order.admits(read, continues));
        assert_eq!(fit, [true, true, true, false]);
    }

    #[test]
    fn an_unchanged_key_is_no_longer_young_and_a_flush_makes_all_young() {
        let completed = |mut read: Observation, floor, earlier| {
            read.complete(at(floor), at(12), earlier);
            read.is_young()
        };
        assert!(!completed(read(2, 11, 9), 0, read(2, 7, 5)));
        assert!(completed(read(3, 11, 9), 0, read(2, 7, 5)));
        assert!(completed(read(2, 1, 9), 10, Observation::UNKNOWN));
        assert!(!completed(Observation::UNORDERED, 10, Observation::UNKNOWN));
    }

    #[test]
    fn only_a_single_young_key_needs_no_confirmation() {
        let [old, young, later] = [read(1, 2, 5), read(2, 7, 5), read(3, 8, 8)];
        let unnamed = Observation {
            state: None,
            ..young
        };
        assert!(snapshot(&[old, old, Observation::UNORDERED]).is_whole());
        assert!(snapshot(&[young, Observation::UNORDERED]).is_whole());
        for (reads, due) in [
            (&[old, young, Observation::UNORDERED][..], Some(vec![0])),
            (&[unnamed, old], Some(vec![1])),
            (&[young, young], Some(vec![0, 1])),
            (&[old, later], Some(vec![0, 1])),
            (&[old, young, later], Some(vec![0, 1, 2])),
            (&[young, unnamed], None),
        ] {
            let snapshot = snapshot(reads);
            assert!(!snapshot.is_whole());
            assert_eq!(snapshot.to_confirm().map(Vec::from_iter), due);
        }
        let mut mixed = snapshot(&[old, young]);
        mixed.add_unobserved();
        assert_eq!(mixed.to_confirm().map(Vec::from_iter), Some(vec![0, 1]));
        let both = snapshot(&[old, later]);
        assert!(both.is_unchanged(0, read(1, 9, 9)) && !both.is_unchanged(1, read(4, 9, 9)));
    }
}

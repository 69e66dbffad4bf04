//! Reads of several keys that keep their order, or show one moment. `docs/design/order.md` has the argument.
//!
//! Each read reports an [`Observation`]: a span of time in which its key had the state that it has found. Reads fit one order if
//! a moment can be chosen in each span, and show one moment if their spans meet.

mod ages;

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

pub use ages::{Age, Ages};
use quorate_core::model::Stamp;

/// A point in time on one node. No two that it takes are equal, however coarse its clock is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    /// A reading of the node's monotonic clock.
    pub time: Duration,
    /// Orders the moments with one reading.
    pub number: u64,
}

impl Moment {
    const MAX: Self = Self::after(Duration::MAX);

    /// The moment after all that have this reading of the clock.
    #[must_use]
    pub const fn after(time: Duration) -> Self {
        Self {
            time,
            number: u64::MAX,
        }
    }
}

/// What a read shows about the time at which its key had the state that it has found.
///
/// The key had it from `from` to `until`. If `from` is the later one, the read is *young*: the key had that state at some time between the two.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Observation {
    /// Names the state, also that of a missing key. `None`: the read has not reported it.
    pub stamp: Option<Stamp>,
    /// The state was visible to every client by then.
    pub from: Moment,
    /// The read began after this moment, so no later state was visible before it.
    pub until: Moment,
}

impl Observation {
    /// A read of which nothing is known.
    pub const UNKNOWN: Self = Self {
        stamp: None,
        from: Moment::MAX,
        until: Moment::after(Duration::ZERO),
    };
    /// A read that promises no order, such as one at level `one`.
    pub const UNORDERED: Self = Self {
        stamp: None,
        from: Moment {
            time: Duration::ZERO,
            number: 0,
        },
        until: Moment::MAX,
    };

    /// Completes a read that has ended by `now`. `floor`: a flush or another epoch may have changed any key up to then.
    /// `earlier`: a read of the same key that had ended before this one began.
    pub fn complete(&mut self, floor: Moment, now: Moment, earlier: Self) {
        if *self != Self::UNORDERED {
            self.from = self.from.max(floor).min(now);
            if self.stamp.is_some() && self.stamp == earlier.stamp {
                self.from = self.from.min(earlier.from);
            }
        }
    }

    fn is_young(self) -> bool {
        self.from > self.until
    }

    /// Eight bytes that stand for the state.
    fn fingerprint(self) -> Option<u64> {
        Some(BuildHasherDefault::<DefaultHasher>::new().hash_one(self.stamp?))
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
    /// 0: the state is not known, or does not matter.
    fingerprints: Vec<u64>,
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
            self.unnamed += usize::from(read.stamp.is_none());
            self.until = self.until.min(read.until);
            if read.is_young() {
                self.young += 1;
                self.last_young = self.fingerprints.len();
            } else {
                self.from = self.from.max(read.from);
            }
        }
        self.fingerprints.push(read.fingerprint().unwrap_or(0));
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
        let is_exempt_unnamed = exempt.is_some_and(|place| self.fingerprints[place] == 0);
        let places = 0..self.fingerprints.len();
        let is_due = move |place: &usize| self.fingerprints[*place] != 0 && exempt != Some(*place);
        (self.unnamed == usize::from(is_exempt_unnamed)).then(|| places.filter(is_due))
    }

    /// Whether a later read has found the same state as the one at this place.
    #[must_use]
    pub fn is_unchanged(&self, place: usize, again: Observation) -> bool {
        again.fingerprint() == Some(self.fingerprints[place])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use quorate_core::model::{HlcTime, NodeTag, Version};

    fn at(number: u64) -> Moment {
        Moment {
            time: Duration::from_millis(1),
            number,
        }
    }

    fn read(version: u64, from: u64, until: u64) -> Observation {
        let version = Version {
            hlc: HlcTime(version),
            node: NodeTag(1),
        };
        Observation {
            stamp: Some(Stamp::fresh(version)),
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
            stamp: None,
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
        let both = snapshot(&[old, later]);
        assert!(both.is_unchanged(0, read(1, 9, 9)) && !both.is_unchanged(1, read(4, 9, 9)));
    }
}

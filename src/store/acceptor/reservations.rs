//! Ballots that this home has promised in advance, and that may still be used.
//!
//! An update under such a ballot can begin after a plain write has completed, and reach only a home that has missed the
//! write. A later proposer would find it in that home's lineage and take its stale reply. So no plain write may complete
//! while a majority has reserved a ballot. Unlike other promises, a reservation therefore does not end when a newer result
//! is accepted, but only when that result is known to be decided.

use std::hash::BuildHasherDefault;

use hashbrown::HashMap;

use crate::model::Version;
use crate::store::spread::Spread;

/// The open reservations of a group of partitions, by the hashes of their keys.
#[derive(Debug, Default)]
pub(crate) struct Reservations(HashMap<u64, Reservation, BuildHasherDefault<Spread>>);

#[derive(Debug, Default)]
struct Reservation {
    latest: Option<Version>,
    /// The newest of the earlier ones.
    overtaken: Option<Version>,
}

impl Reservations {
    /// Whether another ballot can be reserved.
    pub(super) fn has_room(&self) -> bool {
        self.0.len() < RESERVATIONS_MAX
    }

    pub(crate) fn add(&mut self, key_hash: u64, ballot: Version) {
        let open = self.0.entry(key_hash).or_default();
        let earlier = open.latest.replace(ballot);
        open.overtaken = open
            .overtaken
            .max(earlier.filter(|earlier| *earlier != ballot));
    }

    /// A ballot was used, or never will be.
    pub(super) fn close(&mut self, key_hash: u64, ballot: Version) {
        self.change(key_hash, |open| {
            _ = open.latest.take_if(|latest| *latest == ballot);
        });
    }

    /// The result of this ballot is decided, so that of an older one never can be.
    pub(super) fn on_decided(&mut self, key_hash: u64, ballot: Version) {
        self.change(key_hash, |open| open.close_up_to(ballot));
    }

    /// No home accepts ballots up to this one any more.
    pub(crate) fn expire(&mut self, oldest: Version) {
        self.0.retain(|_, open| {
            open.close_up_to(oldest);
            open.newest().is_some()
        });
        self.0.shrink_to(2 * self.0.len());
    }

    /// No other node has promised a later ballot than this.
    pub(crate) fn forget_after(&mut self, last: Version) {
        self.0.retain(|_, open| {
            open.latest.take_if(|latest| *latest > last);
            open.overtaken = open.overtaken.min(Some(last));
            open.newest().is_some()
        });
    }

    /// The newest open reservation of a key.
    #[inline]
    pub(crate) fn of(&self, key_hash: u64) -> Option<Version> {
        self.0.get(&key_hash)?.newest()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.allocation_size()
    }

    fn change(&mut self, key_hash: u64, change: impl FnOnce(&mut Reservation)) {
        if let Some(open) = self.0.get_mut(&key_hash) {
            change(open);
            if open.newest().is_none() {
                self.0.remove(&key_hash);
            }
        }
    }
}

impl Reservation {
    fn close_up_to(&mut self, last: Version) {
        self.latest.take_if(|ballot| *ballot <= last);
        self.overtaken.take_if(|ballot| *ballot <= last);
    }

    fn newest(&self) -> Option<Version> {
        self.latest.max(self.overtaken)
    }
}

/// Only busy keys have one. Updates of further keys take two round trips.
const RESERVATIONS_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{HlcTime, NodeTag};

    fn ballot(time: u64) -> Version {
        Version {
            hlc: HlcTime(time),
            node: NodeTag(1),
        }
    }

    #[test]
    fn an_overtaken_reservation_ends_only_with_a_decision_or_with_age() {
        let mut open = Reservations::default();
        for key in [1, 2] {
            open.add(key, ballot(10));
            open.add(key, ballot(20));
            open.close(key, ballot(20));
            open.on_decided(key, ballot(9));
            assert_eq!(open.of(key), Some(ballot(10)));
        }
        open.on_decided(1, ballot(15));
        assert_eq!((open.of(1), open.of(2)), (None, Some(ballot(10))));
        open.expire(ballot(10));
        assert_eq!(open.of(2), None);
    }
}

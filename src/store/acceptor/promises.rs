//! The promises of this replica for `CASPaxos` updates.
//!
//! `CASPaxos` (Rystsov, 2018): to update a key, a proposer first lets a majority promise to accept
//! nothing older than a ballot, then lets a majority accept the new state under it. A promise is stored
//! beside the record until a newer record is applied. From then on, the version of that record keeps
//! out older ones.
//!
//! The number of promises is limited. If promises are dropped or records are freed,
//! their newest ballot becomes the *floor*: about ballots up to the floor nothing is known any more, so
//! they are neither promised nor accepted. A promise is dropped only if its ballot is so old that it
//! would be refused anyway. A floor that followed the clock would stop updates that are in progress.
//!
//! An update that changes nothing leaves a promise but no record that replaces it. Its proposer reports
//! this, and the promise is released, so that many of them do not fill the table. There may be an older
//! promise to another proposer, which is then valid again.

use std::hash::BuildHasherDefault;

use hashbrown::HashMap;
use hashbrown::hash_map::Entry;

use super::lineages::Lineages;
use quorate_core::model::{HlcTime, Millis, NodeTag, RecordRef, Spread, Stamp, Version};

/// The promises of a group of partitions.
#[derive(Debug, Default)]
pub(crate) struct Promises {
    /// The promises for keys with an update in progress. The map is mostly empty, which matters because every write looks
    /// into it.
    of_keys: HashMap<u64, Promise, BuildHasherDefault<Spread>>,
    floor: Version,
    /// The lineages of the results that were accepted recently.
    pub(crate) lineages: Lineages,
}

/// What is promised for a key.
#[derive(Debug)]
struct Promise {
    /// Nothing older than this is accepted.
    ballot: Version,
    earlier: Earlier,
}

/// Earlier promises, which may still be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Earlier {
    Nothing,
    One(Version),
    Several,
}

impl Promises {
    /// About how many bytes they take, with the lineages.
    pub(crate) fn bytes(&self) -> usize {
        self.of_keys.allocation_size() + self.lineages.bytes()
    }

    /// The version that a record of this key must exceed. Most groups have no promises, which is
    /// checked first.
    #[inline]
    pub(crate) fn of(&self, key_hash: u64) -> Option<Version> {
        if self.of_keys.is_empty() {
            return None;
        }
        self.of_keys.get(&key_hash).map(|promise| promise.ballot)
    }

    /// The promise that keeps a record out, if this version is held. A newer expiry of the value that
    /// is held is not an older record.
    #[inline]
    pub(crate) fn keeps_out(
        &self,
        key_hash: u64,
        record: RecordRef<'_>,
        held: Option<Version>,
    ) -> Option<Version> {
        let ballot = self.of(key_hash)?;
        let is_end = held == Some(record.version) && record.expiry.version >= ballot;
        (record.version < ballot && !is_end).then_some(ballot)
    }

    /// Ballots up to this one are neither promised nor accepted.
    pub(crate) const fn floor(&self) -> Version {
        self.floor
    }

    /// Something with this version was forgotten.
    pub(crate) fn forget(&mut self, version: Version) {
        self.floor = self.floor.max(version);
    }

    /// Promises to accept nothing older than `ballot`; `false` if the table is full.
    pub(crate) fn promise(&mut self, key_hash: u64, ballot: Version, now: Millis) -> bool {
        if self.of_keys.len() >= PROMISES_MAX && !self.of_keys.contains_key(&key_hash) {
            self.drop_old(now);
            if self.of_keys.len() >= PROMISES_MAX {
                return false;
            }
        }
        let earlier = Earlier::Nothing;
        let promise = self
            .of_keys
            .entry(key_hash)
            .or_insert(Promise { ballot, earlier });
        if promise.ballot != ballot {
            promise.earlier = match promise.earlier {
                Earlier::Nothing => Earlier::One(promise.ballot),
                Earlier::One(_) | Earlier::Several => Earlier::Several,
            };
            promise.ballot = ballot;
        }
        true
    }

    /// A promise was not used, and will not be. The promise before it is valid again, as its proposer
    /// may still use it. If that one is not known any more, the released one stays.
    pub(super) fn release(&mut self, key_hash: u64, ballot: Version) {
        let Entry::Occupied(mut occupied) = self.of_keys.entry(key_hash) else {
            return;
        };
        let promise = occupied.get_mut();
        match promise.earlier {
            Earlier::Nothing if promise.ballot == ballot => _ = occupied.remove(),
            Earlier::One(earlier) if promise.ballot == ballot => {
                promise.ballot = earlier;
                promise.earlier = Earlier::Nothing;
            }
            Earlier::One(earlier) if earlier == ballot => promise.earlier = Earlier::Nothing,
            Earlier::Nothing | Earlier::One(_) | Earlier::Several => {}
        }
    }

    /// A record with this stamp was applied. It keeps out the same older records as a promise did.
    #[inline]
    pub(crate) fn on_taken(&mut self, key_hash: u64, stamp: Stamp) {
        if self
            .of(key_hash)
            .is_some_and(|ballot| ballot <= stamp.newest())
        {
            self.of_keys.remove(&key_hash);
        }
    }

    /// Drops everything with a later version than this, which no other node has promised or accepted.
    /// Earlier promises are valid again.
    pub(crate) fn forget_after(&mut self, last: Version) {
        self.floor = self.floor.min(last);
        self.lineages.forget_after(last);
        self.of_keys.retain(|_, promise| {
            if promise.ballot > last {
                promise.ballot = match std::mem::replace(&mut promise.earlier, Earlier::Nothing) {
                    Earlier::Nothing => return false,
                    Earlier::One(earlier) => earlier,
                    // It is not known which ones, but none of them is later than this.
                    Earlier::Several => last,
                };
            }
            promise.ballot <= last
        });
    }

    /// Drops what is no longer needed. A lineage is needed while an update may be retried, and a
    /// promise while its update is in progress.
    pub(crate) fn expire(&mut self, now: Millis) {
        self.drop_old(now);
        self.of_keys.shrink_to(2 * self.of_keys.len());
        self.lineages.expire(now);
    }

    fn drop_old(&mut self, now: Millis) {
        let floor = &mut self.floor;
        let oldest = oldest(now);
        self.of_keys.retain(|_, promise| {
            if promise.ballot <= oldest {
                // Ballots of this age are refused anyway: a higher floor does not affect other updates.
                *floor = (*floor).max(promise.ballot);
            }
            promise.ballot > oldest
        });
    }
}

/// All ballots up to this one are refused. So promises that are as old can be forgotten safely.
pub(crate) fn oldest(now: Millis) -> Version {
    let age_max = Millis(now.0.saturating_sub(BALLOT_AGE_MS_MAX));
    Version {
        hlc: HlcTime::from_millis(age_max),
        node: NodeTag(0),
    }
}

/// The maximum age of a ballot, by the clock of the acceptor. It is longer than updates of the largest
/// values take, which are fetched and sent back under one ballot.
pub(super) const BALLOT_AGE_MS_MAX: u64 = 15_000;
/// Two hundred thousand in all groups together.
const PROMISES_MAX: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::*;

    fn version(hlc: u64) -> Version {
        Version {
            hlc: HlcTime(hlc),
            node: NodeTag(1),
        }
    }

    #[test]
    fn earlier_promises_are_valid_again_after_a_wrong_clock() {
        let mut promises = Promises::default();
        let now = Millis(1);
        for (key, ballots) in [
            (1, &[5, 500][..]),
            (2, &[500]),
            (3, &[5, 6, 500]),
            (4, &[5]),
        ] {
            for ballot in ballots {
                assert!(promises.promise(key, version(*ballot), now));
            }
        }
        promises.lineages.insert(4, version(4), b"kept", now, now);
        promises
            .lineages
            .insert(5, version(500), b"dropped", now, now);
        promises
            .lineages
            .insert(1, version(400), b"dropped as well", now, now);
        promises.forget_after(version(9));
        let promised = [1, 2, 3, 4].map(|key| promises.of(key));
        let expected = [Some(5), None, Some(9), Some(5)];
        assert_eq!(promised, expected.map(|ballot| ballot.map(version)));
        assert_eq!(promises.lineages.get(5, version(500)), None);
        assert_eq!(promises.lineages.get(4, version(4)), Some(&b"kept"[..]));
    }
}

//! The promises of this replica for `CASPaxos` updates, and the lineages of records.
//!
//! `CASPaxos` (Rystsov, 2018): to update a key, a proposer first lets a majority promise to accept
//! nothing older than a ballot, then lets a majority accept the new state under it. A promise is stored
//! beside the record until a newer record is applied. From then on, the version of that record keeps
//! out older ones.
//!
//! The number of entries and their bytes are limited. If promises are dropped or records are freed,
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

use super::acceptor::oldest;
use super::spread::Spread;
use crate::model::{Millis, RecordRef, Stamp, Version};

/// The promises of a group of partitions.
#[derive(Debug, Default)]
pub(super) struct Promises {
    of_keys: HashMap<u64, Box<Kept>, BuildHasherDefault<Spread>>,
    floor: Version,
    /// Bytes of all lineages.
    lineage_bytes: usize,
}

/// What is stored for a key in addition to its record.
#[derive(Debug, Default)]
struct Kept {
    /// Nothing older than this ballot is accepted.
    promise: Option<Version>,
    under: Under,
    /// The version of the record that `lineage` belongs to.
    version: Version,
    lineage: Option<Box<[u8]>>,
    /// When it last changed, by the hybrid clock.
    changed: Millis,
}

/// Earlier promises, which may still be used.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Under {
    #[default]
    Nothing,
    One(Version),
    Several,
}

impl Promises {
    /// About how many bytes they take.
    pub(super) fn bytes(&self) -> usize {
        self.of_keys.allocation_size() + self.of_keys.len() * size_of::<Kept>() + self.lineage_bytes
    }

    /// The version that a record of this key must exceed. Most groups have no promises, which is
    /// checked first.
    #[inline]
    pub(super) fn of(&self, key_hash: u64) -> Option<Version> {
        if self.of_keys.is_empty() {
            return None;
        }
        self.of_keys.get(&key_hash).and_then(|kept| kept.promise)
    }

    /// The promise that keeps a record out, if this version is held. A newer expiry of the value that
    /// is held is not an older record.
    #[inline]
    pub(super) fn keeps_out(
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
    pub(super) const fn floor(&self) -> Version {
        self.floor
    }

    /// Something with this version was forgotten.
    pub(super) fn forget(&mut self, version: Version) {
        self.floor = self.floor.max(version);
    }

    /// Promises to accept nothing older than `ballot`; `false` if the table is full.
    pub(super) fn promise(&mut self, key_hash: u64, ballot: Version, now: Millis) -> bool {
        if self.of_keys.len() >= KEPT_MAX && !self.of_keys.contains_key(&key_hash) {
            self.make_room(now);
            if self.of_keys.len() >= KEPT_MAX {
                return false;
            }
        }
        let kept = self.of_keys.entry(key_hash).or_default();
        kept.under = match (kept.promise, kept.under) {
            (None, _) => Under::Nothing,
            (Some(promise), under) if promise == ballot => under,
            (Some(promise), Under::Nothing) => Under::One(promise),
            (Some(_), Under::One(_) | Under::Several) => Under::Several,
        };
        (kept.promise, kept.changed) = (Some(ballot), now);
        true
    }

    /// A promise was not used, and will not be. The promise before it is valid again, as its proposer
    /// may still use it. If that one is not known any more, the released one stays.
    pub(super) fn release(&mut self, key_hash: u64, ballot: Version) {
        let Entry::Occupied(mut occupied) = self.of_keys.entry(key_hash) else {
            return;
        };
        let kept = occupied.get_mut();
        match (kept.promise, kept.under) {
            (Some(promise), Under::Nothing) if promise == ballot => kept.promise = None,
            (Some(promise), Under::One(under)) if promise == ballot => {
                (kept.promise, kept.under) = (Some(under), Under::Nothing);
            }
            (Some(_), Under::One(under)) if under == ballot => kept.under = Under::Nothing,
            _ => {}
        }
        if kept.promise.is_none() && kept.lineage.is_none() {
            occupied.remove();
        }
    }

    /// A record with this stamp was applied. It keeps out the same older records as a promise did, and
    /// the lineage of an older record is no longer needed.
    #[inline]
    pub(super) fn on_taken(&mut self, key_hash: u64, stamp: Stamp) {
        if self.of_keys.is_empty() {
            return;
        }
        if let Entry::Occupied(mut occupied) = self.of_keys.entry(key_hash) {
            let kept = occupied.get_mut();
            kept.promise = kept.promise.filter(|promise| *promise > stamp.newest());
            if kept.version < stamp.value
                && let Some(lineage) = kept.lineage.take()
            {
                self.lineage_bytes -= lineage.len();
            }
            if kept.promise.is_none() && kept.lineage.is_none() {
                occupied.remove();
            }
        }
    }

    /// Stores the lineage of the record with this version.
    pub(super) fn note(&mut self, key_hash: u64, version: Version, lineage: &[u8], now: Millis) {
        if lineage.len() > LINEAGE_BYTES_MAX {
            // A proposer that needs it learns that it is not known.
            return;
        }
        if self.lineage_bytes + lineage.len() > LINEAGES_BYTES_MAX {
            self.drop_lineages();
        }
        if self.of_keys.len() >= KEPT_MAX && !self.of_keys.contains_key(&key_hash) {
            self.make_room(now);
            if self.of_keys.len() >= KEPT_MAX {
                // A proposer that needs it learns that it is not known.
                return;
            }
        }
        let kept = self.of_keys.entry(key_hash).or_default();
        (kept.version, kept.changed) = (version, now);
        let before = kept.lineage.replace(lineage.into());
        self.lineage_bytes += lineage.len();
        self.lineage_bytes -= before.map_or(0, |before| before.len());
    }

    /// The lineage of the record with this version, if it is known.
    pub(super) fn lineage(&self, key_hash: u64, version: Version) -> Option<&[u8]> {
        let kept = self.of_keys.get(&key_hash)?;
        kept.lineage.as_deref().filter(|_| kept.version == version)
    }

    /// Drops everything with a later version than this, which no other node has promised or accepted.
    /// Earlier promises are valid again.
    pub(super) fn forget_after(&mut self, last: Version) {
        self.floor = self.floor.min(last);
        let bytes = &mut self.lineage_bytes;
        self.of_keys.retain(|_, kept| {
            if kept.promise.is_some_and(|promise| promise > last) {
                kept.promise = match kept.under {
                    Under::Nothing => None,
                    Under::One(under) => Some(under).filter(|under| *under <= last),
                    // It is not known which ones, but none of them is later than this.
                    Under::Several => Some(last),
                };
                kept.under = Under::Nothing;
            }
            if kept.version > last
                && let Some(lineage) = kept.lineage.take()
            {
                *bytes -= lineage.len();
            }
            kept.promise.is_some() || kept.lineage.is_some()
        });
    }

    /// Drops what is no longer needed. A lineage is needed while an update may be retried, and a
    /// promise while its update is in progress.
    pub(super) fn expire(&mut self, now: Millis) {
        if !self.of_keys.is_empty() {
            self.drop_old(now);
        }
        self.of_keys.shrink_to(2 * self.of_keys.len());
    }

    fn make_room(&mut self, now: Millis) {
        self.drop_old(now);
        if self.of_keys.len() > KEPT_MAX / 2 {
            self.drop_lineages();
        }
    }

    fn drop_old(&mut self, now: Millis) {
        let (floor, bytes, oldest) = (&mut self.floor, &mut self.lineage_bytes, oldest(now));
        self.of_keys.retain(|_, kept| {
            if let Some(promise) = kept.promise.filter(|promise| *promise <= oldest) {
                // Ballots of this age are refused anyway: a higher floor does not affect other updates.
                *floor = (*floor).max(promise);
                (kept.promise, kept.under) = (None, Under::Nothing);
            }
            let age_ms = now.0.saturating_sub(kept.changed.0);
            if let Some(lineage) = &kept.lineage
                && age_ms > LINEAGE_MS
            {
                *bytes -= lineage.len();
                kept.lineage = None;
            }

            kept.promise.is_some() || kept.lineage.is_some()
        });
    }

    /// Drops the older half of the lineages. A proposer that needs one learns that it is not known.
    fn drop_lineages(&mut self) {
        let noted = self.of_keys.values().filter(|kept| kept.lineage.is_some());
        let mut changed: Vec<Millis> = noted.map(|kept| kept.changed).collect();
        let half = changed.len() / 2;
        if half >= changed.len() {
            return;
        }
        let (_, &mut median, _) = changed.select_nth_unstable(half);
        let mut left = half + 1;
        let bytes = &mut self.lineage_bytes;
        self.of_keys.retain(|_, kept| {
            if left > 0
                && kept.changed <= median
                && let Some(lineage) = kept.lineage.take()
            {
                left -= 1;
                *bytes -= lineage.len();
            }
            kept.promise.is_some() || kept.lineage.is_some()
        });
    }
}

/// Two hundred thousand in all groups together.
const KEPT_MAX: usize = 1_024;
/// For one key: its sender limits a lineage to less than this.
const LINEAGE_BYTES_MAX: usize = 4 * 1_024;
/// For all keys of a group: 32 MiB in all groups together.
const LINEAGES_BYTES_MAX: usize = 128 * 1_024;
/// Longer than any update is retried.
const LINEAGE_MS: u64 = 20_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{HlcTime, NodeTag};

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
        promises.note(4, version(4), b"kept", now);
        promises.note(5, version(500), b"dropped", now);
        promises.note(1, version(400), b"dropped as well", now);
        promises.forget_after(version(9));
        let promised = [1, 2, 3, 4].map(|key| promises.of(key));
        let expected = [Some(5), None, Some(9), Some(5)];
        assert_eq!(promised, expected.map(|ballot| ballot.map(version)));
        assert_eq!(promises.lineage_bytes, b"kept".len());
        assert_eq!(promises.lineage(4, version(4)), Some(&b"kept"[..]));
    }
}

//! The lineages of the results of recent updates: which updates a record contains.
//!
//! A proposer needs one only to retry an update whose outcome it does not know. So they are stored for a few seconds, and
//! dropped earlier if there are too many. That is safe: a proposer that needs one learns that it is not known.
//! A lineage keeps the ballot of its result, and stays when a plain write replaces that.
//!
//! They lie one after the other in one buffer. With an allocation each, every update waited for memory that had been freed
//! seconds ago, and so did all other allocations of that size.

use std::ops::Range;

use hashbrown::HashTable;

use crate::digests::GROUP;
use crate::{place_in_group, table_hash};
use quorate_core::model::cache_line::{fetch, fetch_bytes};
use quorate_core::model::{HlcTime, Millis, NodeTag, PartitionId, Version};

/// The lineages of a group of partitions, by the hashes of their keys.
#[derive(Debug, Default)]
pub(crate) struct Lineages {
    /// For each key, its place in `stored`.
    places: HashTable<u16>,
    /// In the order of their bytes in `encoded`.
    stored: Vec<Stored>,
    encoded: Vec<u8>,
    /// The newest ballot whose lineage was dropped, or may have been missed. Above it, no lineage means no update.
    horizon: Version,
    /// For each partition of the group, when it was last copied from other homes, which send no lineages.
    copied_at: [HlcTime; GROUP as usize],
}

#[derive(Debug)]
struct Stored {
    key_hash: u64,
    /// The version of the record that the lineage belongs to.
    version: Version,
    /// Until when the lineage is kept, by the hybrid clock; `None`: a longer lineage has replaced it.
    until: Option<Millis>,
    /// Where the lineage is in the buffer. It may grow into the bytes that follow, up to the next lineage.
    bytes: Range<u32>,
}

impl Stored {
    const fn range(&self) -> Range<usize> {
        self.bytes.start as usize..self.bytes.end as usize
    }
}

impl Lineages {
    /// Stores the lineage of the record with this version, until about then. An empty one is a lineage that is not known.
    pub(crate) fn insert(
        &mut self,
        key_hash: u64,
        version: Version,
        encoded: &[u8],
        now: Millis,
        until: Millis,
    ) {
        let encoded = if encoded.len() > LINEAGE_BYTES_MAX {
            &[]
        } else {
            encoded
        };
        let stored_at = |start: usize| Stored {
            key_hash,
            version,
            until: Some(until),
            bytes: narrow(start..start + encoded.len()),
        };
        let mut room = encoded.len();
        if let Some(place) = self.place_of(key_hash) {
            let start = self.stored[place].range().start;
            let next = self.stored.get(place + 1);
            let end = next.map_or(self.encoded.len(), |next| next.range().start);
            if start + encoded.len() <= end {
                self.encoded[start..start + encoded.len()].copy_from_slice(encoded);
                self.stored[place] = stored_at(start);
                return;
            }
            self.stored[place].until = None;
            // A busy key must not fill the buffer with its earlier lineages.
            room += room / 2;
        }
        self.make_room(room, now);
        let start = self.encoded.len();
        self.encoded.extend_from_slice(encoded);
        self.encoded.resize(start + room, 0);
        self.stored.push(stored_at(start));
        self.enter(self.stored.len() - 1);
    }

    /// Drops those whose time is over.
    pub(crate) fn expire(&mut self, now: Millis) {
        self.retain(|_, until| until > now);
        self.stored.shrink_to(2 * self.stored.len());
        self.encoded.shrink_to(2 * self.encoded.len());
        let hash_at = |place: &u16| table_hash(self.stored[usize::from(*place)].key_hash);
        self.places.shrink_to(2 * self.stored.len(), hash_at);
    }

    /// The record of this key is gone, and nothing has replaced it. Its lineage would report updates as applied that no
    /// state contains.
    pub(crate) fn on_lost(&mut self, key_hash: u64) {
        if let Some(place) = self.place_of(key_hash) {
            let bytes = &mut self.stored[place].bytes;
            bytes.end = bytes.start;
        }
    }

    /// Like [`Self::on_lost`], where the key is not known.
    pub(crate) fn on_any_lost(&mut self) {
        self.retain(|_, _| false);
    }

    /// Drops those of later versions than this.
    pub(crate) fn forget_after(&mut self, last: Version) {
        self.retain(|version, _| version <= last);
        self.horizon = self.horizon.min(last);
        self.copied_at = self.copied_at.map(|at| at.min(last.hlc));
    }

    /// Results up to this ballot may have been accepted without this home, or before it lost its memory.
    pub(super) fn on_missed(&mut self, up_to: Version) {
        self.horizon = self.horizon.max(up_to);
    }

    /// Like [`Self::on_missed`], but the other partitions of the group have missed nothing.
    pub(super) fn on_partition_copied(&mut self, partition: PartitionId, at: HlcTime) {
        let copied_at = &mut self.copied_at[place_in_group(partition)];
        *copied_at = at.max(*copied_at);
    }

    /// The newest ballot in a partition whose lineage may be missing.
    pub(super) fn horizon(&self, partition: PartitionId) -> Version {
        match self.copied_at[place_in_group(partition)] {
            HlcTime(0) => self.horizon,
            hlc => self.horizon.max(Version {
                hlc,
                node: NodeTag(u64::MAX),
            }),
        }
    }

    /// The ballot of the last result of a key, and its lineage.
    pub(super) fn latest(&self, key_hash: u64) -> Option<(Version, &[u8])> {
        let stored = &self.stored[self.place_of(key_hash)?];
        Some((stored.version, &self.encoded[stored.range()]))
    }

    /// The lineage of the record with this version, if it is known.
    pub(crate) fn get(&self, key_hash: u64, version: Version) -> Option<&[u8]> {
        let (ballot, encoded) = self.latest(key_hash)?;
        (ballot == version && !encoded.is_empty()).then_some(encoded)
    }

    /// Loads what a lookup or an insertion of this key needs into the processor's cache.
    pub(crate) fn fetch(&self, key_hash: u64) {
        if let Some(&place) = self.places.iter_hash(table_hash(key_hash)).next() {
            fetch(&self.stored[usize::from(place)]);
        }
        fetch(&self.stored[self.stored.len()..]);
        fetch_bytes(&self.encoded[self.encoded.len()..], USUAL_BYTES);
    }

    /// About how many bytes they take.
    pub(crate) fn bytes(&self) -> usize {
        let stored = self.stored.capacity() * size_of::<Stored>();
        self.places.allocation_size() + stored + self.encoded.capacity()
    }

    fn place_of(&self, key_hash: u64) -> Option<usize> {
        let is_key = |place: &u16| self.stored[usize::from(*place)].key_hash == key_hash;
        let place = self.places.find(table_hash(key_hash), is_key)?;
        Some(usize::from(*place))
    }

    /// Makes the lineage at this place the one of its key.
    fn enter(&mut self, place: usize) {
        let hash_at = |place: &u16| table_hash(self.stored[usize::from(*place)].key_hash);
        let place = u16::try_from(place).expect("there are at most `COUNT_MAX` lineages");
        let hash = hash_at(&place);
        self.places
            .entry(hash, |other| hash_at(other) == hash, hash_at)
            .insert(place);
    }

    /// Makes room for one more of this length.
    fn make_room(&mut self, bytes: usize, now: Millis) {
        let is_full = |lineages: &Self| {
            lineages.stored.len() >= COUNT_MAX || lineages.encoded.len() + bytes > BYTES_MAX
        };
        if is_full(self) && self.has_many_gaps() {
            self.retain(|_, until| until > now);
        }
        while is_full(self) {
            self.drop_half(now);
        }
        // Not doubled: this memory counts towards the limit of the node.
        if self.stored.len() == self.stored.capacity() {
            let more = self.stored.len() / 2 + 1;
            self.stored
                .reserve_exact(more.min(COUNT_MAX - self.stored.len()));
        }
        if self.encoded.len() + bytes > self.encoded.capacity() {
            let more = self.encoded.len() / 2 + bytes;
            self.encoded
                .reserve_exact(more.min(BYTES_MAX - self.encoded.len()));
        }
    }

    /// Whether a quarter of the room is free once the gaps are closed.
    fn has_many_gaps(&self) -> bool {
        let current = || self.stored.iter().filter(|stored| stored.until.is_some());
        let bytes = || current().map(|stored| stored.range().len()).sum::<usize>();
        current().count() <= COUNT_MAX / 4 * 3 && bytes() <= BYTES_MAX / 4 * 3
    }

    /// Drops the half whose time ends first, and all whose time is over.
    fn drop_half(&mut self, now: Millis) {
        let mut ends: Vec<Option<Millis>> = self.stored.iter().map(|stored| stored.until).collect();
        let half = ends.len() / 2;
        if half >= ends.len() {
            return;
        }
        let (before, &mut median, _) = ends.select_nth_unstable(half);
        // Many can end in the same millisecond.
        let mut of_median = 1 + before.iter().filter(|end| **end == median).count();
        self.retain(|_, until| {
            let is_dropped = Some(until) == median && of_median > 0;
            of_median -= usize::from(is_dropped);
            !is_dropped && Some(until) >= median && until > now
        });
    }

    /// Keeps those for whose version and end `stays` is true, and closes the gaps between them.
    fn retain(&mut self, mut stays: impl FnMut(Version, Millis) -> bool) {
        let encoded = &mut self.encoded;
        let mut end = 0;
        self.stored.retain_mut(|stored| {
            let stays = stored
                .until
                .is_some_and(|until| stays(stored.version, until));
            if stays {
                let start = end;
                end += stored.range().len();
                encoded.copy_within(stored.range(), start);
                stored.bytes = narrow(start..end);
            } else if stored.until.is_some() {
                self.horizon = self.horizon.max(stored.version);
            }
            stays
        });
        encoded.truncate(end);
        self.places.clear();
        (0..self.stored.len()).for_each(|place| self.enter(place));
    }
}

/// A range in the buffer, which has at most [`BYTES_MAX`].
fn narrow(range: Range<usize>) -> Range<u32> {
    let narrow = |at: usize| at as u32;
    narrow(range.start)..narrow(range.end)
}

/// With one coordinator and a short reply.
const USUAL_BYTES: usize = 48;
/// What a table with 1,024 slots can hold. Two hundred thousand in all groups together.
const COUNT_MAX: usize = 896;
/// For one key: its sender limits a lineage to less than this.
const LINEAGE_BYTES_MAX: usize = 20 * 1_024;
/// For all keys of a group: 32 MiB in all groups together.
const BYTES_MAX: usize = 128 * 1_024;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_newest_lineages_stay_and_none_after_their_time() {
        let mut lineages = Lineages::default();
        let version = Version::default();
        for key in 0..5_000 {
            lineages.insert(key, version, b"how", Millis(0), Millis(1 + key / 100));
        }
        assert!((4_700..5_000).all(|key| lineages.get(key, version).is_some()));
        assert!(lineages.stored.len() <= COUNT_MAX);
        assert_eq!(lineages.encoded.len(), 3 * lineages.stored.len());
        lineages.expire(Millis(50));
        assert_eq!(lineages.bytes(), 0);
    }

    #[test]
    fn a_busy_key_does_not_push_out_the_others() {
        let mut lineages = Lineages::default();
        let version = Version::default();
        lineages.insert(1, version, b"idle", Millis(0), Millis(1));
        for round in 0..10_000 {
            let encoded = vec![7; round % LINEAGE_BYTES_MAX];
            lineages.insert(2, version, &encoded, Millis(0), Millis(2));
            assert_eq!(lineages.latest(2), Some((version, &encoded[..])));
        }
        assert_eq!(lineages.get(1, version), Some(&b"idle"[..]));
    }

    #[test]
    fn gaps_are_closed_before_any_is_dropped() {
        let mut lineages = Lineages::default();
        let version = Version::default();
        for bytes in [400, 401] {
            for key in 0..200 {
                lineages.insert(key, version, &vec![7; bytes], Millis(0), Millis(1));
            }
        }
        assert!((0..200).all(|key| lineages.get(key, version).is_some()));
    }

    proptest! {
        #[test]
        fn a_key_has_its_last_lineage_or_none(
            steps in prop::collection::vec((0..200_u64, 0..3_000_usize, 0..50_u8), 1..400),
        ) {
            let mut lineages = Lineages::default();
            let version = Version::default();
            let mut last = BTreeMap::new();
            for (now, (key, bytes, fill)) in (0..).zip(steps) {
                let encoded = vec![fill; bytes];
                lineages.insert(key, version, &encoded, Millis(now), Millis(now + 100));
                prop_assert_eq!(lineages.latest(key), Some((version, &encoded[..])));
                prop_assert!(lineages.encoded.capacity() <= BYTES_MAX);
                last.insert(key, encoded);
                if fill == 0 {
                    lineages.expire(Millis(now));
                }
            }
            for (key, encoded) in last {
                prop_assert!(lineages.get(key, version).is_none_or(|held| held == encoded));
            }
        }
    }

    #[test]
    fn the_copy_of_a_partition_leaves_the_others_of_its_group_certain() {
        let mut lineages = Lineages::default();
        lineages.on_partition_copied(PartitionId(1), HlcTime(9));
        assert_eq!(lineages.horizon(PartitionId(1)).hlc, HlcTime(9));
        assert_eq!(lineages.horizon(PartitionId(2)), Version::default());
    }
}

//! The changes for one frame of the write log.
//!
//! A cut of the log falls only on a multiple of [`CUT_GRID_MS`]. So of the changes of a key between two such times only the last
//! one is needed, and a busy value is written a few times per second however often it changes.

use std::collections::{BTreeSet, HashMap};
use std::hash::BuildHasherDefault;

use bytes::Bytes;

use super::group_of;
use super::log_entry::{LogEntry, Pieces, base_name};
use quorate_core::model::{
    CUT_GRID_MS, Collection, HlcTime, PartitionId, Spread, Stamp, StoredCollection,
};

/// The changes for one frame of the log.
#[derive(Debug, Default)]
pub struct Batch {
    /// By the number of the group.
    groups: Vec<GroupChanges>,
    long: Vec<Long>,
    /// The place of the latest long entry of each key, by its hash.
    latest: HashMap<u64, usize, BuildHasherDefault<Spread>>,
    pub(super) entries: usize,
    bytes: usize,
    largest: usize,
    pub(super) oldest: Option<HlcTime>,
    /// No record of the batch is newer.
    pub newest: HlcTime,
    /// The partitions whose earlier records are void.
    pub cleared: BTreeSet<PartitionId>,
    /// The partitions that are complete with this batch.
    pub completed: BTreeSet<PartitionId>,
    /// Changes are missing, so the log cannot go on without a new image.
    pub has_gap: bool,
    /// The log holds records that it should not, or lacks keys that are logged from now on.
    pub wants_image: bool,
}

/// The changes of one group of partitions.
#[derive(Debug, Default)]
struct GroupChanges {
    /// Short entries. A block never grows, so they are copied only to the disk.
    open: Vec<u8>,
    full: Vec<Vec<u8>>,
    /// What comes between them: after so many full blocks and so many bytes of the next one.
    others: Vec<(usize, usize, Other)>,
}

#[derive(Debug)]
enum Other {
    /// The place of a long entry.
    Long(usize),
    Cleared(PartitionId),
}

/// An entry that a later change of its key may replace.
#[derive(Debug)]
struct Long {
    /// The encoded entry, without a value that is stored apart.
    encoded: Vec<u8>,
    stamp: Stamp,
    value: Option<StoredCollection>,
    before: Option<Replaced>,
    bytes: usize,
}

/// The record that a change has replaced.
#[derive(Debug)]
pub(super) struct Replaced {
    pub(super) stamp: Stamp,
    pub(super) value: Option<StoredCollection>,
}

impl Batch {
    /// The size without the largest entry.
    pub(super) const fn counted(&self) -> usize {
        self.bytes.saturating_sub(self.largest)
    }

    fn group(&mut self, partition: PartitionId) -> &mut GroupChanges {
        let number = usize::from(group_of(partition));
        if self.groups.len() <= number {
            self.groups.resize_with(number + 1, GroupChanges::default);
        }
        &mut self.groups[number]
    }

    pub(super) fn clear(&mut self, partition: PartitionId) {
        self.completed.remove(&partition);
        self.cleared.insert(partition);
        self.group(partition).add(Other::Cleared(partition));
    }

    #[inline]
    pub(super) fn add_short(&mut self, entry: LogEntry<'_>) {
        let GroupChanges { open, full, .. } = self.group(entry.partition);
        let bytes_max = entry.bytes_max();
        if open.capacity() - open.len() < bytes_max {
            let capacity = (2 * open.capacity())
                .min(BLOCK_BYTES_MAX)
                .max(2 * bytes_max);
            full.push(std::mem::replace(open, Vec::with_capacity(capacity)));
        }
        let start = open.len();
        entry.write(open);
        self.bytes += open.len() - start;
        self.entries += 1;
    }

    /// The place of the entry that a change at this time replaces, if the key has held that until now.
    fn replaceable(&self, hash: u64, held: Stamp, time: HlcTime) -> Option<usize> {
        let step = |time: HlcTime| time.millis().0 / CUT_GRID_MS;
        let place = *self.latest.get(&hash)?;
        (self.long[place].stamp == held && step(held.newest().hlc) == step(time)).then_some(place)
    }

    /// Takes the value out of the entry that a change at this time replaces. That change must follow. If its result is
    /// short, the entry stays without a value, but no cut falls between the two.
    pub(super) fn reopen(
        &mut self,
        hash: u64,
        held: Stamp,
        time: HlcTime,
    ) -> Option<StoredCollection> {
        let place = self.replaceable(hash, held, time)?;
        self.long[place].value.take()
    }

    /// Returns a value that is no longer needed.
    pub(super) fn add_long(
        &mut self,
        hash: u64,
        entry: LogEntry<'_>,
        value: Option<&StoredCollection>,
        before: Option<Replaced>,
    ) -> Option<StoredCollection> {
        let record = entry.saved.record;
        // Mergeable values may differ although their stamps do not.
        let last = before.as_ref().filter(|_| !record.kind.is_mergeable());
        let last = last
            .and_then(|before| self.replaceable(hash, before.stamp, record.stamp().newest().hlc));
        let place = last.unwrap_or_else(|| {
            let place = self.long.len();
            self.latest.insert(hash, place);
            self.group(entry.partition).add(Other::Long(place));
            self.entries += 1;
            // A `SET` has nothing in common with the value before.
            let is_set = record.version.is_plain()
                && record.version == record.expiry.version
                && value.is_none_or(|value| matches!(&value.collection, Collection::String(string) if !string.is_changed()));
            self.long.push(Long {
                encoded: Vec::new(),
                stamp: record.stamp(),
                value: None,
                before: before.filter(|_| !is_set),
                bytes: 0,
            });
            place
        });
        let long = &mut self.long[place];
        long.stamp = record.stamp();
        long.encoded.clear();
        long.encoded.reserve_exact(entry.bytes_max());
        entry.write(&mut long.encoded);
        let base = long
            .before
            .as_ref()
            .and_then(|before| before.value.as_ref());
        let changed = value.map_or_default(|value| {
            value
                .bytes()
                .abs_diff(base.map_or_default(StoredCollection::bytes))
        });
        let bytes = size_of::<Long>() + long.encoded.len() + changed;
        self.bytes = self.bytes - std::mem::replace(&mut long.bytes, bytes) + bytes;
        self.largest = self.largest.max(bytes);
        std::mem::replace(&mut long.value, value.cloned())
    }

    /// Whether there are entries.
    #[must_use]
    pub const fn has_entries(&self) -> bool {
        self.entries > 0
    }

    /// The encoded entries of each group of partitions.
    #[must_use]
    pub fn into_chunks(mut self) -> Vec<(u16, Vec<Bytes>)> {
        let chunks = self
            .groups
            .into_iter()
            .map(|group| group.into_parts(&mut self.long));
        Vec::from_iter((0..).zip(chunks).filter(|(_, parts)| !parts.is_empty()))
    }
}

impl GroupChanges {
    fn add(&mut self, other: Other) {
        self.others.push((self.full.len(), self.open.len(), other));
    }

    fn into_parts(self, long: &mut [Long]) -> Vec<Bytes> {
        let mut out = Pieces::default();
        let mut others = self.others.into_iter().peekable();
        for (number, block) in self.full.into_iter().chain([self.open]).enumerate() {
            let block = Bytes::from(block);
            let mut done = 0;
            while let Some((_, at, other)) = others.next_if(|(full, ..)| *full == number) {
                out.extend([block.slice(std::mem::replace(&mut done, at)..at)]);
                match other {
                    Other::Long(place) => out.extend(long[place].take_parts()),
                    Other::Cleared(partition) => out = without(&out.finish().concat(), partition),
                }
            }
            out.extend([block.slice(done..)]);
        }
        out.finish()
    }
}

/// The entries that belong to other partitions.
fn without(entries: &[u8], cleared: PartitionId) -> Pieces {
    let mut out = Pieces::default();
    let keep = |partition, entry: &[u8]| {
        if partition != cleared {
            out.open.extend_from_slice(entry);
        }
    };
    LogEntry::split(entries, keep).expect("they were encoded here");
    out
}

impl Long {
    fn take_parts(&mut self) -> Vec<Bytes> {
        let encoded = std::mem::take(&mut self.encoded);
        let Some(value) = &self.value else {
            return vec![encoded.into()];
        };
        let entry = LogEntry {
            base: self.before.as_ref().map(|before| base_name(before.stamp)),
            ..LogEntry::read(&mut &encoded[..]).expect("it was encoded here")
        };
        entry.parts(
            value,
            self.before
                .as_ref()
                .and_then(|before| before.value.as_ref()),
        )
    }
}

const BLOCK_BYTES_MAX: usize = 16 * 1024;

//! The memory for the records of a group of partitions.
//!
//! Short records are stored in segments, in the order of their arrival. They need no allocation and no
//! pointer each, and the data for a look-up is close together. A record whose length changes is moved
//! to the end and leaves a hole. A segment with too many holes is compacted: its records move, and the
//! owner of their places is notified. (This is the log-structured memory of Rumble, Kejriwal,
//! Ousterhout, FAST 2014, on a small scale.) Long records have an allocation each.

use std::sync::atomic::{AtomicU32, Ordering};

use hashbrown::HashTable;
use smallvec::SmallVec;

use super::catalog::{Catalog, Span};
use super::packed::{Layout, Long, Packed, ReadyRecord, kill};
use quorate_core::model::cache_line::{fetch, fetch_bytes};
use quorate_core::model::{Millis, RecordRef, StoredCollection, Version};

/// The position of a record in its slab.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SlabPlace(u32);

/// A decoded `SlabPlace`.
enum Kind {
    Short { segment: usize, offset: usize },
    Long(usize),
}

impl SlabPlace {
    /// `None` if the segment number is too high.
    fn in_segment(segment: usize, offset: usize) -> Option<Self> {
        let segment = u32::try_from(segment).ok().filter(|s| *s < SEGMENTS_MAX)?;
        let offset = u32::try_from(offset).ok()?;
        Some(Self((segment << OFFSET_BITS) | offset))
    }

    fn of_long(index: usize) -> Self {
        // So many of them would need 200 GB in one group.
        assert!(index < LONG as usize, "too many long records in a group");
        Self(LONG | index as u32)
    }

    #[inline]
    const fn kind(self) -> Kind {
        if self.0 & LONG == 0 {
            Kind::Short {
                segment: (self.0 >> OFFSET_BITS) as usize,
                offset: (self.0 & OFFSET_MASK) as usize,
            }
        } else {
            Kind::Long((self.0 & !LONG) as usize)
        }
    }
}

/// Why a record arrives whose key is not held.
#[derive(Debug, Clone, Copy)]
pub(super) enum Arrival {
    New,
    /// The other homes have kept it, or a client has missed it soon after its eviction.
    Useful,
}

/// An entry of the table: the place of a record, and what eviction needs to know of it.
#[derive(Debug)]
pub(super) struct Slot(AtomicU32);

impl Slot {
    /// The slot of a record whose key was not held.
    pub(super) const fn new(place: SlabPlace, arrival: Arrival) -> Self {
        let marks = match arrival {
            Arrival::New => 0,
            Arrival::Useful => IS_MAIN,
        };
        Self(AtomicU32::new(place.0 | marks))
    }

    /// The place of the record.
    #[inline]
    pub(super) fn place(&self) -> SlabPlace {
        SlabPlace(self.0.load(Ordering::Relaxed) & PLACE_MASK)
    }

    /// A duplicate of this entry, for another table.
    pub(super) fn copy(&self) -> Self {
        Self(AtomicU32::new(self.0.load(Ordering::Relaxed)))
    }

    /// The record has moved.
    pub(super) fn set_place(&mut self, place: SlabPlace) {
        let marks = *self.0.get_mut() & !PLACE_MASK;
        *self.0.get_mut() = marks | place.0;
    }

    /// The record has changed, and is there now.
    pub(super) fn set_changed(&mut self, place: SlabPlace) {
        self.set_place(place);
        self.set_settled(false);
    }

    /// The record was requested. All callers hold a lock of the group, and only readers hold it at the same time:
    /// at worst two of them count as one.
    #[inline]
    pub(super) fn add_use(&self) {
        let slot = self.0.load(Ordering::Relaxed);
        if let Some(slot) = slot.checked_add(ONE_USE) {
            self.0.store(slot, Ordering::Relaxed);
        }
    }

    /// How many requests count for the record, up to three.
    pub(super) fn uses(&self) -> u32 {
        self.0.load(Ordering::Relaxed) / ONE_USE
    }

    /// Counts one request less. Returns whether there was one.
    pub(super) fn take_use(&mut self) -> bool {
        let slot = self.0.get_mut();
        slot.checked_sub(ONE_USE)
            .inspect(|less| *slot = *less)
            .is_some()
    }

    /// Whether the record has proved useful: it was requested again after it was written.
    pub(super) fn is_main(&self) -> bool {
        self.0.load(Ordering::Relaxed) & IS_MAIN != 0
    }

    /// The record has proved useful. Its requests are counted from zero.
    pub(super) fn set_main(&mut self) {
        let slot = self.0.get_mut();
        *slot = (*slot % ONE_USE) | IS_MAIN;
    }

    /// See [`Store::settle`](super::Store::settle).
    pub(super) fn is_settled(&self) -> bool {
        self.0.load(Ordering::Relaxed) & IS_SETTLED != 0
    }

    pub(super) fn set_settled(&mut self, is_settled: bool) {
        let slot = self.0.get_mut();
        *slot = (*slot & !IS_SETTLED) | (u32::from(is_settled) * IS_SETTLED);
    }
}

/// The records of one group.
#[derive(Debug)]
pub(super) struct Slab {
    /// Boxed: no look-up needs it.
    pub(super) catalog: Box<Catalog>,
    segments: SmallVec<Segment, 1>,
    /// The segment to which new records are added.
    open: usize,
    /// Data that most look-ups do not need.
    rest: Option<Box<Rest>>,
}

#[derive(Debug, Default)]
struct Rest {
    long: Vec<Option<Long>>,
    free_long: Vec<u32>,
    /// Segments with too many holes.
    sparse: Vec<usize>,
    /// Segments that were compacted and have room.
    roomy: Vec<usize>,
}

#[derive(Debug, Default)]
struct Segment {
    bytes: Vec<u8>,
    /// Bytes of records that nothing points to any more.
    dead: usize,
}

impl Long {
    fn packed(&self) -> Packed<'_> {
        Packed::at(&self.bytes).with(self.entries.as_deref())
    }
}

impl Slab {
    pub(super) fn new(catalog: Catalog) -> Self {
        Self {
            catalog: Box::new(catalog),
            segments: SmallVec::new(),
            open: 0,
            rest: None,
        }
    }

    /// Bytes between records: those of removed ones, and room for new ones.
    pub(super) fn gaps(&self) -> usize {
        let gaps =
            |segment: &Segment| segment.bytes.capacity() - segment.bytes.len() + segment.dead;
        self.segments.iter().map(gaps).sum()
    }

    /// The record at `place`.
    #[inline(always)]
    pub(super) fn get(&self, place: SlabPlace) -> Packed<'_> {
        record_at(&self.segments, self.rest.as_deref(), place)
    }

    /// The record of each item, several times faster than with [`Slab::get`]: the next headers are loaded meanwhile.
    #[inline]
    pub(super) fn get_all<'a, T>(
        &'a self,
        items: &'a [T],
        place_of: impl Fn(&T) -> SlabPlace,
    ) -> impl Iterator<Item = (&'a T, Packed<'a>)> {
        items.iter().enumerate().map(move |(number, item)| {
            if let Some(later) = items.get(number + READ_AHEAD_RECORDS) {
                self.fetch(place_of(later), HEADER_BYTES_USUAL);
            }
            (item, self.get(place_of(item)))
        })
    }

    /// Begins to load the first bytes of a record into the processor's cache.
    #[inline]
    pub(super) fn fetch(&self, place: SlabPlace, bytes: usize) {
        let from = match place.kind() {
            Kind::Short { segment, offset } => self.segments[segment].from(offset),
            Kind::Long(index) => self.long(index).map_or(&[][..], |long| &long.bytes),
        };
        fetch_bytes(from, bytes);
    }

    /// Begins to load what [`Slab::fetch_end`] reads into the processor's cache.
    #[inline]
    pub(super) fn fetch_open(&self) {
        self.segments.get(self.open).map(fetch);
        self.rest.as_deref().map(fetch);
    }

    /// Begins to load the place of the next short record into the processor's cache.
    #[inline]
    pub(super) fn fetch_end(&self, bytes: usize) {
        if let Some(open) = self.segments.get(self.open) {
            fetch_bytes(open.from(open.bytes.len()), bytes);
        }
    }

    /// All records, in the order of their position in memory, which is many times faster than following
    /// their places. Records behind one with damaged lengths are missing: see [`Slab::rescue`].
    pub(super) fn iter(&self) -> impl Iterator<Item = Packed<'_>> {
        let short = self.segments.iter().flat_map(Segment::iter);
        let short = short.map(|(_, record)| record);
        let long = self.rest.iter().flat_map(|rest| rest.long.iter().flatten());
        short.chain(long.map(Long::packed))
    }

    /// The records that are not newer than `up_to`. Segments that begin with such a record come first: they usually contain
    /// all of them, so a caller that knows their number reads little else.
    pub(super) fn not_newer(
        &self,
        up_to: Version,
    ) -> impl Iterator<Item = (SlabPlace, Packed<'_>)> {
        let is_old = move |record: Packed<'_>| record.stamp().newest() <= up_to;
        let (old, young): (Vec<_>, Vec<_>) = (self.segments.iter().enumerate())
            .partition(|(_, segment)| Packed::read(&segment.bytes).is_some_and(is_old));
        let short = old.into_iter().chain(young).flat_map(|(index, segment)| {
            let place = move |offset| SlabPlace::in_segment(index, offset);
            (segment.iter()).filter_map(move |(offset, record)| Some((place(offset)?, record)))
        });
        let long = self
            .rest
            .iter()
            .flat_map(|rest| rest.long.iter().enumerate());
        let long = long
            .filter_map(|(index, long)| Some((SlabPlace::of_long(index), long.as_ref()?.packed())));
        let all = short.chain(long);
        all.filter(move |(_, record)| !record.is_unreadable() && is_old(*record))
    }

    /// Adds a record.
    pub(super) fn insert(&mut self, key: &[u8], record: RecordRef<'_>) -> SlabPlace {
        let place = self.store(key, record);
        self.on_added(place)
    }

    fn store(&mut self, key: &[u8], record: RecordRef<'_>) -> SlabPlace {
        let layout = Layout::of(key, record);
        let is_short = layout.tells_its_length() && layout.total() <= SHORT_RECORD_BYTES_MAX;
        if is_short && let Some((place, segment)) = self.place_for(layout.total()) {
            layout.write(key, record, &mut segment.bytes);
            return place;
        }
        let mut bytes = Vec::with_capacity(layout.total());
        layout.write(key, record, &mut bytes);
        self.store_long(Long {
            bytes: bytes.into_boxed_slice(),
            entries: None,
        })
    }

    /// Adds a record that is packed already and has its own allocation.
    pub(super) fn insert_long(&mut self, run: Long) -> SlabPlace {
        let place = self.store_long(run);
        self.on_added(place)
    }

    fn on_added(&mut self, place: SlabPlace) -> SlabPlace {
        self.catalog
            .add(record_at(&self.segments, self.rest.as_deref(), place));
        place
    }

    fn on_replaced(&mut self, before: Span, place: SlabPlace) -> SlabPlace {
        self.catalog.replace(
            before,
            record_at(&self.segments, self.rest.as_deref(), place),
        );
        place
    }

    fn store_long(&mut self, run: Long) -> SlabPlace {
        let rest = self.rest.get_or_insert_default();
        let index = rest.free_long.pop().map_or(rest.long.len(), |i| i as usize);
        if index == rest.long.len() {
            rest.long.push(None);
        }
        rest.long[index] = Some(run);
        SlabPlace::of_long(index)
    }

    /// Replaces the record at `place` by one of the same key that is packed already. Returns its place.
    pub(super) fn replace_by_long(&mut self, place: SlabPlace, run: Long) -> SlabPlace {
        let before = Span::of(self.get(place));
        let place = match place.kind() {
            Kind::Long(index) if let Some(long) = self.long_mut(index) => {
                *long = run;
                place
            }
            _ => {
                self.free(place);
                self.store_long(run)
            }
        };
        self.on_replaced(before, place)
    }

    /// Replaces the record at `place` by another of the same key. Returns its place.
    pub(super) fn replace(&mut self, place: SlabPlace, record: RecordRef<'_>) -> SlabPlace {
        let before = self.get(place);
        let layout = Layout::of(before.key(), record);
        let is_collection = before.entries().is_some();
        let span = Span::of(before);
        let run = match place.kind() {
            Kind::Short { segment, offset } => &mut self.segments[segment].bytes[offset..],
            Kind::Long(index) => self
                .long_mut(index)
                .map_or(&mut [][..], |long| &mut long.bytes[..]),
        };
        if !is_collection && layout.write_over(record, run) {
            // It has the same flags and the same kind.
            let is_same =
                record.expiry.at.is_none() && record.kind != quorate_core::model::Kind::Locked;
            return if is_same {
                place
            } else {
                self.on_replaced(span, place)
            };
        }
        let key: SmallVec<u8, 64> = self.get(place).key().into();
        self.free(place);
        let place = self.store(&key, record);
        self.on_replaced(span, place)
    }

    /// Changes everything but the value and the key of the record at `place`. Returns its place.
    pub(super) fn restamp(
        &mut self,
        place: SlabPlace,
        change: impl FnOnce(RecordRef<'_>) -> RecordRef<'_>,
    ) -> SlabPlace {
        let packed = self.get(place);
        if let Some(entries) = packed.entries() {
            let changed = ReadyRecord::new(packed.key(), change(packed.record()));
            let entries = Some(Box::new(entries.clone()));
            let changed = Long {
                entries,
                // Whether it covers others is in its flags already.
                ..changed.into_long(false)
            };
            return self.replace_by_long(place, changed);
        }
        // The record is its own source: the value is copied out before it is moved.
        let record = packed.record().to_record();
        self.replace(place, change((&record).into()))
    }

    /// Takes the collection out of a long record, or puts it back.
    pub(super) fn swap_entries(
        &mut self,
        place: SlabPlace,
        entries: Option<Box<StoredCollection>>,
    ) -> Option<Box<StoredCollection>> {
        let Kind::Long(index) = place.kind() else {
            return None;
        };
        std::mem::replace(&mut self.long_mut(index)?.entries, entries)
    }

    /// The records that have allocations of their own.
    pub(super) fn long_records(&self) -> impl Iterator<Item = Packed<'_>> {
        let all = self.rest.iter().flat_map(|rest| rest.long.iter().flatten());
        all.map(|long| Packed::at(&long.bytes).with(long.entries.as_deref()))
    }

    /// The bytes of the record at `place`.
    #[cfg(any(debug_assertions, feature = "testing"))]
    pub(super) fn bytes_mut(&mut self, place: SlabPlace) -> &mut [u8] {
        let length = self.get(place).len();
        match place.kind() {
            Kind::Short { segment, offset } => {
                &mut self.segments[segment].bytes[offset..][..length]
            }
            Kind::Long(index) => self
                .long_mut(index)
                .map_or(&mut [][..], |long| &mut long.bytes[..]),
        }
    }

    /// Whether each record of a segment leads to the next, including those that nothing points to.
    pub(super) fn is_whole(&self) -> bool {
        self.segments.iter().all(Segment::is_whole)
    }

    /// Whether all records in a part of this slab are intact, also those that nothing points to. `None`: there are no more
    /// parts.
    pub(super) fn is_part_intact(&self, part: usize) -> Option<bool> {
        if let Some(segment) = self.segments.get(part) {
            return Some(segment.is_whole());
        }
        let long = &self.rest.as_ref()?.long;
        let long = long.chunks(LONG_PART).nth(part - self.segments.len())?;
        let mut long = long.iter().flatten().map(Long::packed);
        Some(long.all(|record| record.is_intact()))
    }

    /// Moves the short records at these places, and no others, into new segments, and updates the
    /// places. This is for damaged segments, in which a record no longer leads to the next.
    pub(super) fn rescue(&mut self, slots: &mut HashTable<Slot>) {
        let segments = std::mem::take(&mut self.segments);
        self.open = 0;
        if let Some(rest) = &mut self.rest {
            rest.sparse.clear();
            rest.roomy.clear();
        }
        for slot in slots.iter_mut() {
            let Kind::Short { segment, offset } = slot.place().kind() else {
                continue;
            };
            let record = Packed::at(segments[segment].from(offset)).as_bytes();
            // Always `Some`: there was room for these records before.
            if let Some((new, segment)) = self.place_for(record.len()) {
                segment.bytes.extend_from_slice(record);
                slot.set_place(new);
            }
        }
        *self.catalog = self.catalog.of(self.iter(), Millis(0));
    }

    /// Removes the record at `place`.
    pub(super) fn remove(&mut self, place: SlabPlace) {
        self.catalog
            .remove(record_at(&self.segments, self.rest.as_deref(), place));
        self.free(place);
    }

    fn free(&mut self, place: SlabPlace) {
        match place.kind() {
            Kind::Short { segment, offset } => {
                let index = segment;
                let segment = &mut self.segments[index];
                let was_sparse = segment.is_sparse();
                let run = &mut segment.bytes[offset..];
                segment.dead += Packed::at(run).len();
                kill(run);
                if !was_sparse && segment.is_sparse() {
                    self.rest.get_or_insert_default().sparse.push(index);
                }
            }
            Kind::Long(index) => {
                let rest = self.rest.get_or_insert_default();
                rest.long[index] = None;
                rest.free_long.extend(u32::try_from(index));
                if rest.free_long.len() == rest.long.len() {
                    rest.long = Vec::new();
                    rest.free_long = Vec::new();
                }
            }
        }
    }

    /// Compacts the segments with too many holes. `moved` gets the key, the old place and the new place
    /// of each record. Call it after removals and replacements, while the old places are still in use.
    pub(super) fn compact(&mut self, mut moved: impl FnMut(&[u8], SlabPlace, SlabPlace)) {
        let Some(rest) = &mut self.rest else { return };
        for index in rest.sparse.drain(..) {
            let segment = &mut self.segments[index];
            segment.compact(|key, from, to| {
                let place = |offset| SlabPlace::in_segment(index, offset);
                // Always `Some`: the segment had these places before.
                if let (Some(from), Some(to)) = (place(from), place(to)) {
                    moved(key, from, to);
                }
            });
            if index != self.open && !rest.roomy.contains(&index) {
                rest.roomy.push(index);
            }
        }
    }

    /// A segment with room for this many more bytes, and the place where they start. `None`: this slab
    /// can have no more segments.
    fn place_for(&mut self, bytes: usize) -> Option<(SlabPlace, &mut Segment)> {
        let fits = |segment: &Segment| segment.bytes.len() + bytes <= SEGMENT_BYTES;
        while !self.segments.get(self.open).is_some_and(fits) {
            match self.rest.as_mut().and_then(|rest| rest.roomy.pop()) {
                Some(index) => self.open = index,
                None => {
                    SlabPlace::in_segment(self.segments.len(), 0)?;
                    self.open = self.segments.len();
                    self.segments.push(Segment::default());
                }
            }
        }
        let slab_bytes = self.segments.len() * SEGMENT_BYTES;
        let segment = &mut self.segments[self.open];
        let place = SlabPlace::in_segment(self.open, segment.bytes.len())?;
        segment.reserve(bytes, slab_bytes);
        Some((place, segment))
    }

    fn long(&self, index: usize) -> Option<&Long> {
        self.rest.as_ref()?.long[index].as_ref()
    }

    fn long_mut(&mut self, index: usize) -> Option<&mut Long> {
        self.rest.as_mut()?.long[index].as_mut()
    }
}

#[inline(always)]
fn record_at<'a>(segments: &'a [Segment], rest: Option<&'a Rest>, place: SlabPlace) -> Packed<'a> {
    match place.kind() {
        Kind::Short { segment, offset } => Packed::at(segments[segment].from(offset)),
        Kind::Long(index) => rest
            .and_then(|rest| rest.long[index].as_ref())
            .map_or_else(|| Packed::at(&[]), Long::packed),
    }
}

impl Segment {
    /// A quarter of it is holes, and they are large enough to be worth the work.
    const fn is_sparse(&self) -> bool {
        self.dead > SPARSE_BYTES_MIN && self.dead * 4 > self.bytes.len()
    }

    /// Grows by an eighth, so that many partitions together waste little memory. A large slab can afford longer steps.
    fn reserve(&mut self, bytes: usize, slab_bytes: usize) {
        let len = self.bytes.len();
        let capacity = self.bytes.capacity();
        if len + bytes > capacity {
            let wanted = (capacity
                + (capacity / 8).max(slab_bytes.saturating_sub(SEGMENT_BYTES) / 128))
            .max(len + bytes)
            .next_multiple_of(64);
            self.bytes.reserve_exact(wanted.min(SEGMENT_BYTES) - len);
        }
    }

    /// The records of the segment that are not dead, each with its offset.
    fn iter(&self) -> impl Iterator<Item = (usize, Packed<'_>)> {
        let mut next = 0;
        let all = std::iter::from_fn(move || {
            // The processor does not read ahead by itself across the end of a page.
            fetch_bytes(self.from(next + READ_AHEAD_BYTES), RECORD_BYTES_USUAL);
            let at = next;
            let record = Packed::read(self.from(next))?;
            next += record.len();
            Some((at, record))
        });
        all.filter(|(_, record)| !record.is_dead())
    }

    /// The bytes from `offset` on; empty beyond the end.
    #[inline]
    fn from(&self, offset: usize) -> &[u8] {
        self.bytes.get(offset..).unwrap_or_default()
    }

    /// Whether all records are intact, so that each leads to the next and the last to the end.
    fn is_whole(&self) -> bool {
        let mut at = 0;
        while let Some(record) = Packed::read(self.from(at)) {
            if !record.is_intact() {
                return false;
            }
            at += record.len();
        }
        at == self.bytes.len()
    }

    fn compact(&mut self, mut moved: impl FnMut(&[u8], usize, usize)) {
        if self.dead == self.bytes.len() {
            *self = Self::default();
            return;
        }
        // If there is damage, a place might not be found, or the remaining records be lost. The search
        // for damage repairs this; the holes stay until then.
        if !self.is_whole() {
            return;
        }
        let live = self.bytes.len().saturating_sub(self.dead);
        let mut packed = Vec::with_capacity((live + live / 8).next_multiple_of(64));
        let mut at = 0;
        while let Some(record) = Packed::read(self.from(at)) {
            if !record.is_dead() {
                // Records only move towards the beginning, so a new place is never one that is still in
                // use.
                moved(record.key(), at, packed.len());
                packed.extend_from_slice(record.as_bytes());
            }
            at += record.len();
        }
        *self = Self {
            bytes: packed,
            dead: 0,
        };
    }
}

const OFFSET_BITS: u32 = 15;
/// Compacting one takes about ten microseconds.
const SEGMENT_BYTES: usize = 1 << OFFSET_BITS;
const OFFSET_MASK: u32 = (1 << OFFSET_BITS) - 1;
/// The top two bits count requests.
const ONE_USE: u32 = 1 << 30;
const IS_MAIN: u32 = 1 << 29;
const IS_SETTLED: u32 = 1 << 28;
const PLACE_MASK: u32 = IS_SETTLED - 1;
const LONG: u32 = 1 << 27;
/// 128 MiB of short records in one group; further ones have an allocation each.
const SEGMENTS_MAX: u32 = LONG >> OFFSET_BITS;
/// If the next record does not fit, the end of a segment stays empty: at most 5 % of it.
const SHORT_RECORD_BYTES_MAX: usize = 1_536;
/// About so many records, or bytes of them, are read in the time that it takes to load one.
const READ_AHEAD_RECORDS: usize = 16;
const READ_AHEAD_BYTES: usize = 1_024;
/// So much of a record is loaded ahead. The processor loads the rest of a longer one by itself.
pub(super) const RECORD_BYTES_USUAL: usize = 128;
/// With a short key.
const HEADER_BYTES_USUAL: usize = 40;
const SPARSE_BYTES_MIN: usize = 1_024;
/// Long records that are checked at a time.
const LONG_PART: usize = 16;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use quorate_core::model::{HlcTime, NodeTag, Record, Version};

    fn record(hlc: u64, length: usize) -> Record {
        let version = Version {
            hlc: HlcTime(hlc),
            node: NodeTag(1),
        };
        Record::value(version, None, Bytes::from(vec![7; length]))
    }

    proptest! {
        #[test]
        #[ignore = "slow without optimisation"]
        fn a_slab_holds_what_a_map_does(
            steps in prop::collection::vec((0u16..400, prop_oneof![Just(None), (0usize..1_200).prop_map(Some)]), 1..1_500)
        ) {
            let mut slab = Slab::new(Catalog::new(quorate_core::model::KeyHasher::new("test"), 16));
            let mut held: BTreeMap<Vec<u8>, (SlabPlace, Record)> = BTreeMap::new();
            for (step, (key, length)) in steps.into_iter().enumerate() {
                let key = key.to_string().into_bytes();
                let before = held.remove(&key);
                if let Some(length) = length {
                    let record = record(step as u64, length);
                    let place = match before {
                        Some((place, _)) => slab.replace(place, (&record).into()),
                        None => slab.insert(&key, (&record).into()),
                    };
                    held.insert(key, (place, record));
                } else if let Some((place, _)) = before {
                    slab.remove(place);
                }
                slab.compact(|key, from, to| {
                    let (place, _) = held.get_mut(key).unwrap();
                    assert_eq!(*place, from);
                    *place = to;
                });
                prop_assert!(!slab.segments.iter().any(Segment::is_sparse));
            }
            prop_assert_eq!(slab.iter().count(), held.len());
            for packed in slab.iter() {
                prop_assert_eq!(&packed.record().to_record(), &held[packed.key()].1);
            }
            for (key, (place, record)) in &held {
                let packed = slab.get(*place);
                prop_assert_eq!(packed.key(), &key[..]);
                prop_assert_eq!(&packed.record().to_record(), record);
            }
            let live: usize = held.values().map(|(place, _)| slab.get(*place).len()).sum();
            let taken: usize = slab.segments.iter().map(|segment| segment.bytes.capacity()).sum();
            prop_assert!(taken <= live * 2 + SEGMENT_BYTES, "{taken} bytes for {live}");
        }
    }

    #[test]
    fn a_record_of_the_same_length_is_overwritten_in_place() {
        let mut slab = Slab::new(Catalog::new(
            quorate_core::model::KeyHasher::new("test"),
            16,
        ));
        for length in [0, 100, 5_000] {
            let place = slab.insert(b"k", (&record(1, length)).into());
            assert_eq!(slab.replace(place, (&record(2, length)).into()), place);
            assert_eq!(slab.get(place).stamp(), record(2, length).stamp());
        }
    }
}

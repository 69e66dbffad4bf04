//! The records as they were at a *moment*, for backups. `docs/design/backups.md` has the argument.
//!
//! A moment is a time of the hybrid clock, announced ahead. Before a later version replaces a record, that record is set aside.
//! Once a group has been read, so it is before any change: a second read then finds the same.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use super::packed::Packed;
use super::{SavedRecord, Store, group_of};
use quorate_core::model::{Body, Database, HashedKey, HlcTime, Record, RecordRef, lock};

/// The moments that are being read. Usually there are none.
#[derive(Debug, Default)]
pub struct Moments {
    has_any: AtomicBool,
    all: Mutex<BTreeMap<HlcTime, Moment>>,
}

#[derive(Debug, Default)]
struct Moment {
    /// By group and key. `None`: there was no record.
    earlier: BTreeMap<u16, HashMap<Vec<u8>, Option<Record>>>,
    frozen: BTreeSet<u16>,
    /// Of the groups before this one, only system keys are read any more.
    group: u16,
    /// How many more bytes may be set aside.
    room: usize,
}

impl Moments {
    /// Begins a moment, for which so many bytes may be set aside. `false`: there are too many.
    pub fn begin(&self, at: HlcTime, room: usize) -> bool {
        let mut all = lock(&self.all);
        let is_begun = all.len() < MOMENTS_MAX && !all.contains_key(&at);
        if is_begun {
            all.insert(
                at,
                Moment {
                    room,
                    ..Moment::default()
                },
            );
            self.has_any.store(true, Ordering::SeqCst);
        }
        is_begun
    }

    /// Frees a moment.
    pub fn end(&self, at: HlcTime) {
        self.retain(|other, _| other != at);
    }

    /// Whether a moment is being read. No tombstone is purged meanwhile: another home may have set the value aside.
    pub fn has_any(&self) -> bool {
        self.has_any.load(Ordering::SeqCst)
    }

    /// Records were dropped without a trace.
    pub(super) fn end_all(&self) {
        self.retain(|_, _| false);
    }

    fn retain(&self, mut stays: impl FnMut(HlcTime, &mut Moment) -> bool) {
        let mut all = lock(&self.all);
        all.retain(|at, moment| stays(*at, moment));
        self.has_any.store(!all.is_empty(), Ordering::SeqCst);
    }

    /// A record of this time may replace what a key holds. Call it under the lock of the key.
    #[inline]
    pub(super) fn before_change(
        &self,
        key: HashedKey<'_>,
        held: Option<Packed<'_>>,
        time: HlcTime,
    ) {
        if self.has_any() {
            self.retain(|at, moment| moment.set_aside(at, key, held, time).is_some());
        }
    }
}

impl Moment {
    /// `None`: there is no room.
    fn set_aside(
        &mut self,
        at: HlcTime,
        key: HashedKey<'_>,
        held: Option<Packed<'_>>,
        time: HlcTime,
    ) -> Option<()> {
        let group = group_of(key.partition);
        let is_later = held.map_or(time, |held| held.stamp().newest().hlc) > at;
        if is_later || (group < self.group && !is_system(key.bytes)) {
            return Some(());
        }
        let earlier = self.earlier.entry(group).or_default();
        if time <= at && !self.frozen.contains(&group) {
            // It was set aside for a record that was then refused.
            self.room += earlier
                .remove(key.bytes)
                .map_or_default(|record| cost(key.bytes, record.as_ref()));
        } else if !earlier.contains_key(key.bytes) {
            let record = held.map(owned);
            self.room = self.room.checked_sub(cost(key.bytes, record.as_ref()))?;
            earlier.insert(key.bytes.to_vec(), record);
        }
        Some(())
    }

    fn advance(&mut self, group: u16) {
        for earlier in self
            .earlier
            .range_mut(self.group.min(group)..group)
            .map(|(_, earlier)| earlier)
        {
            let freed = earlier.extract_if(|key, _| !is_system(key));
            self.room += freed
                .map(|(key, record)| cost(&key, record.as_ref()))
                .sum::<usize>();
        }
        self.group = self.group.max(group);
    }
}

/// Some records of a moment.
#[derive(Debug, Default)]
pub struct MomentPage {
    /// Each is a [`SavedRecord`].
    pub records: Vec<u8>,
    /// The hash to continue after; `None` at the end of the group.
    pub next: Option<u64>,
}

impl Store {
    /// The wanted records of a group at a moment, in the order of their hashes: about so many bytes of them. Earlier groups are
    /// freed. `None`: the moment has ended, or a record is damaged.
    pub fn page_at(
        &self,
        at: HlcTime,
        number: u16,
        after: Option<u64>,
        mut room: usize,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Option<MomentPage> {
        let group = self.groups.get(&number);
        let earlier = {
            let mut all = lock(&self.moments.all);
            let moment = all.get_mut(&at).filter(|moment| moment.group <= number)?;
            moment.advance(number);
            moment.frozen.insert(number);
            moment.earlier.get(&number).cloned().unwrap_or_default()
        };
        let held = group.iter().flat_map(|group| group.slab.iter());
        let mut found = Vec::new();
        for packed in held {
            (!packed.is_unreadable()).then_some(())?;
            if self.is_at(packed, at) && !earlier.contains_key(packed.key()) {
                found.push((self.hasher.hash(packed.key()), packed.key(), Ok(packed)));
            }
        }
        let set_aside = earlier
            .iter()
            .filter_map(|(key, record)| Some((&key[..], record.as_ref()?)));
        let set_aside = set_aside.filter(|(key, record)| !self.flushes.covers(key, record.stamp()));
        found.extend(set_aside.map(|(key, record)| (self.hasher.hash(key), key, Err(record))));
        found.retain(|(hash, key, _)| Some(*hash) > after && is_wanted(key));
        found.sort_unstable_by_key(|(hash, ..)| *hash);
        let mut page = MomentPage::default();
        let mut copies = Vec::new();
        let mut last = None;
        for (hash, key, source) in found {
            if room == 0 && last != Some(hash) {
                page.next = last;
                break;
            }
            let record = source.map_or_else(
                |record| Some(record.clone()),
                |packed| packed.is_intact().then(|| owned(packed)),
            )?;
            room = room.saturating_sub(key.len() + record.value_bytes() + RECORD_BYTES);
            copies.push((key.to_vec(), record));
            last = Some(hash);
        }
        drop(group);
        copies
            .iter()
            .for_each(|(key, record)| encode(key, record, &mut page.records));
        Some(page)
    }

    /// The group that a key belongs to.
    pub fn group_of_key(&self, key: &[u8]) -> u16 {
        group_of(self.partition_of(self.hasher.hash(key)))
    }

    /// Like [`Self::page_at`], with the record of one system key, if there was one.
    pub fn record_at(&self, at: HlcTime, bytes: &[u8]) -> Option<MomentPage> {
        let hash = self.hasher.hash(bytes);
        let key = HashedKey {
            bytes,
            hash,
            partition: self.partition_of(hash),
        };
        let number = group_of(key.partition);
        let group = self.groups.get(&number);
        let mut all = lock(&self.moments.all);
        let moment = all.get_mut(&at)?;
        moment.frozen.insert(number);
        let earlier = moment
            .earlier
            .get(&number)
            .and_then(|earlier| earlier.get(key.bytes))
            .cloned();
        drop(all);
        let record = earlier.unwrap_or_else(|| {
            let (_, packed) = group.as_ref()?.find(key)?;
            self.is_at(packed, at).then(|| owned(packed))
        });
        drop(group);
        let mut page = MomentPage::default();
        record.inspect(|record| encode(key.bytes, record, &mut page.records));
        Some(page)
    }

    fn is_at(&self, packed: Packed<'_>, at: HlcTime) -> bool {
        packed.stamp().newest().hlc <= at && !self.flushes.covers(packed.key(), packed.stamp())
    }
}

/// A large value is shared.
fn owned(packed: Packed<'_>) -> Record {
    let mut record = packed.record().to_record();
    if let Some(entries) = packed.entries() {
        record.body = Body::Large(Box::new(entries.clone().into()));
    }
    record
}

fn encode(key: &[u8], record: &Record, out: &mut Vec<u8>) {
    let parts = match &record.body {
        Body::Large(large) => large.entries().parts(),
        Body::Value(value) => vec![value.clone()],
        Body::Tombstone => Vec::new(),
    };
    let record = RecordRef {
        value: record.is_value().then_some(&[]),
        ..record.header()
    };
    SavedRecord {
        key,
        record,
        uses: 0,
    }
    .write_head(parts.iter().map(bytes::Bytes::len).sum(), out);
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

fn cost(key: &[u8], record: Option<&Record>) -> usize {
    key.len()
        + record.map_or_default(Record::value_bytes)
        + size_of::<(Vec<u8>, Record)>()
        + RECORD_BYTES
}

fn is_system(key: &[u8]) -> bool {
    Database::split(key).0 == Database::SYSTEM
}

const MOMENTS_MAX: usize = 4;
/// About what a record takes besides its key and value.
const RECORD_BYTES: usize = 48;

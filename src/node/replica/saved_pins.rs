//! Pins in the write log. A batch that lingers here may be stored on its other homes, so a crash of all must not lose this part.
//! Nor must those forget that they have stored it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_bytes::Bytes as ByteSlice;
use tokio::time::Instant;

use super::pins::{HeldKey, OpenBatch, PinTable, Pins};
use quorate_core::model::{HlcTime, OwnedKey, Record, RecordRef, TransactionId, Version};
use quorate_core::wire::{FrameReader, WireRecord, encode};
use quorate_store::Pin;

/// What a frame of the log has of batches.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedPins {
    /// All batches that linger.
    open: Vec<SavedBatch>,
    /// Batches that this home has stored, each the last one of its decision record, and the times of their records.
    committed: Vec<(TransactionId, HlcTime)>,
}

/// What the present segment of the log has of batches.
#[derive(Debug, Default)]
pub struct LoggedPins {
    open: Vec<SavedBatch>,
    ends: u64,
}

/// A batch that this home has voted for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SavedBatch {
    id: TransactionId,
    version: Version,
    sets: Bytes,
    /// The encoded list of the pinned keys, each with its optional record.
    keys: Bytes,
}

impl SavedPins {
    /// Adds what a later frame has.
    pub fn follow(&mut self, later: Self) {
        self.open = later.open;
        self.committed.extend(later.committed);
    }

    /// Drops the batches whose records a cut has voided, by their times.
    pub fn cut(&mut self, is_cut: impl Fn(HlcTime) -> bool) {
        self.open.retain(|batch| !is_cut(batch.version.hlc));
        self.committed.retain(|(_, time)| !is_cut(*time));
    }
}

impl Pins {
    /// What the log lacks, which then counts as `logged`. `all`: with the batches that do not linger yet.
    pub fn take_unsaved(&self, logged: &mut LoggedPins, all: bool) -> Option<SavedPins> {
        let table = self.table();
        let open = self.saved(&table, all);
        let from = std::mem::replace(&mut logged.ends, table.ends);
        let new = table
            .ended
            .iter()
            .rev()
            .take_while(|(_, ended)| ended.place >= from);
        let committed = new.filter(|(_, ended)| ended.is_committed);
        let committed = Vec::from_iter(committed.map(|(&(coordinator, slot), ended)| {
            let id = TransactionId {
                coordinator,
                slot,
                number: ended.number,
            };
            (id, ended.ballot)
        }));
        let is_same = std::mem::replace(&mut logged.open, open.clone()) == open;
        (!is_same || !committed.is_empty()).then_some(SavedPins { open, committed })
    }

    /// The log gets no value of a cache key.
    fn saved(&self, table: &PinTable, all: bool) -> Vec<SavedBatch> {
        let batches = table.open.values().filter(|batch| all || batch.is_saved);
        let save = |batch: &OpenBatch| {
            let tombstone = Record::tombstone(batch.ballot);
            let rules = self.store.unsaved.rules();
            let keys = Vec::from_iter(batch.pinned().map(|held| {
                let key = held.key.hashed();
                let is_kept = rules.keeps(key.bytes);
                let record = held.record.as_ref();
                let record = record.map(|record| if is_kept { record } else { &tombstone });
                let record = record.map(|record| WireRecord::from(RecordRef::from(record)));
                (ByteSlice::new(key.bytes), record)
            }));
            let mut encoded = Vec::new();
            encode(&keys, &mut encoded);
            Some(SavedBatch {
                id: batch.id,
                version: batch.ballot,
                sets: batch.sets.clone()?,
                keys: encoded.into(),
            })
        };
        batches.filter_map(save).collect()
    }

    /// Takes over the batches of an earlier run.
    pub fn restore(&self, saved: &SavedPins, now: Instant) {
        for &(id, time) in &saved.committed {
            self.table().remember(id, time, true);
        }
        saved
            .open
            .iter()
            .for_each(|batch| self.pin_again(batch, now));
    }

    /// The batch is overdue at once.
    fn pin_again(&self, saved: &SavedBatch, now: Instant) {
        let keys: Vec<(&ByteSlice, Option<WireRecord<'_>>)> =
            FrameReader::new(&saved.keys).read_own().unwrap_or_default();
        let mut table = self.table();
        if table.find(saved.id).is_some() {
            return;
        }
        let pin = Pin {
            holder: table.next_holder(),
            ballot: saved.version,
        };
        let mut batch = OpenBatch::new(saved.id, saved.version, now);
        batch.sets = Some(saved.sets.clone());
        batch.is_polled = true;
        batch.is_saved = true;
        batch.is_orphaned = true;
        let keep = |part: &[u8]| saved.keys.slice_ref(part);
        batch.keys.extend(keys.into_iter().map(|(key, record)| {
            let key = self.store.hashed(key);
            self.store.restore_pin(key, pin);
            HeldKey {
                key: OwnedKey::kept(key, keep),
                is_read: false,
                seen: None,
                record: record.map(|record| RecordRef::from(record).to_record_with(keep)),
            }
        }));
        self.add(&mut table, pin.holder, batch);
    }
}

//! Pins in the write log. A batch that lingers here may be stored on its other homes, so a crash of all must not lose this part.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_bytes::Bytes as ByteSlice;
use tokio::time::Instant;

use super::pins::{HeldKey, OpenBatch, Pins};
use quorate_core::model::{HlcTime, OwnedKey, Record, RecordRef, TransactionId, Version};
use quorate_core::wire::{FrameReader, WireRecord, encode};
use quorate_store::Pin;

/// A batch that this home has voted for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedBatch {
    id: TransactionId,
    version: Version,
    sets: Bytes,
    /// The encoded list of the pinned keys, each with its optional record.
    keys: Bytes,
}

impl SavedBatch {
    /// The time of the batch's records.
    #[must_use]
    pub const fn time(&self) -> HlcTime {
        self.version.hlc
    }
}

impl Pins {
    /// The batches that linger, or `all` that this home has voted for. The log gets no value of a cache key.
    #[must_use]
    pub fn saved(&self, all: bool) -> Vec<SavedBatch> {
        let table = self.table();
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

    /// Pins the keys of a batch of the last run again. It is overdue at once.
    pub fn restore(&self, saved: &SavedBatch, now: Instant) {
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

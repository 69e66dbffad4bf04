//! This home's part in batches: it pins their keys, votes on their offers, and stores their records.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde_bytes::Bytes as ByteSlice;

use super::{Caller, ReplicaService};
use crate::replica::pins::{HeldKey, OpenBatch};
use quorate_core::model::cache_line::PREFETCH_KEYS;
use quorate_core::model::{
    HashedKey, Kind, LARGE_COLLECTION_BYTES, Millis, OwnedKey, RecordRef, Stamp, Summary,
    TransactionId, Version, lock,
};
use quorate_core::ring::View;
use quorate_core::wire::call::{self, BatchEnd, BatchKey, BatchReply, ReadReply};
use quorate_core::wire::{
    Answer, FrameReader, Operation, OperationRole, Refusal, WireRecord, encode, unpack_hashes,
};
use quorate_env::Now;
use quorate_protocol::batch::{
    BATCH_BYTES_MAX, BATCH_KEYS_MAX, BatchMemory, HomeSet, Polled, Witness,
};
use quorate_protocol::times::PIN_PATIENCE_MAX;
use quorate_store::{Pin, PromisedRecord, Unpinnable};

impl ReplicaService {
    /// The batch that an operation has to wait for. A batch waits only for older ones, so that none waits for itself.
    #[must_use]
    pub fn holder_for(&self, operation: &Operation<'_>) -> Option<u64> {
        let store = &self.replica.store;
        if let Operation::Pin(call) = operation {
            let pins = unpack_hashes(call.hashes).filter_map(|hash| store.pin_of(hash));
            let youngest = pins.max_by_key(|pin| pin.ballot)?;
            return (youngest.ballot < call.ballot).then_some(youngest.holder);
        }
        let class = operation.class();
        let waits = matches!(
            class.role,
            OperationRole::Read | OperationRole::Write | OperationRole::Vote(_)
        ) || matches!(operation, Operation::Update(_) | Operation::Release(_));
        let key = class.key.filter(|_| waits)?;
        Some(store.pin_of(self.hasher.hash(key))?.holder)
    }

    /// Answers a [`call::Pin`], [`call::Offer`] or [`call::Unpin`]. What it has found is written to `found`.
    ///
    /// # Errors
    /// If the request is malformed, or this home takes no such write.
    pub fn serve_batch<'r>(
        &self,
        operation: &Operation<'_>,
        caller: Caller,
        found: &'r mut Vec<u8>,
    ) -> Result<BatchReply<'r>, Refusal> {
        let now = Now {
            wall: caller.wall,
            monotonic: self.clock.monotonic(),
        };
        let done = match *operation {
            Operation::Pin(call) => self.pin(call, caller, now, found)?,
            Operation::Offer(call) => self.vote(call, caller, now)?,
            Operation::Unpin(call) => self.unpin(call, now.wall),
            _ => return Err(Refusal::Busy),
        };
        Ok(match done {
            Ok(()) => BatchReply::Done {
                found: ByteSlice::new(found),
            },
            Err(Unpinnable::Busy) => BatchReply::Declined,
            Err(Unpinnable::Locked) => BatchReply::Locked,
        })
    }

    /// `found` gets the homes with standing grants, and then what each key holds unless the batch offers a version.
    fn pin(
        &self,
        call: call::Pin<'_>,
        caller: Caller,
        now: Now,
        found: &mut Vec<u8>,
    ) -> Result<Result<(), Unpinnable>, Refusal> {
        let replica = &*self.replica;
        let pins = &replica.pins;
        let mut batch = OpenBatch::new(call.id, call.ballot, now.monotonic);
        batch.ring = call.ring;
        batch.patience = Duration::from_millis(call.patience_ms.into()).min(PIN_PATIENCE_MAX);
        let bytes = call.keys.len() + call.hashes.len() / 8 * size_of::<HeldKey>();
        batch
            .memory
            .push(pins.memory.try_acquire(bytes).ok_or(Refusal::Busy)?);
        let wants_values = self.read_keys(call, &mut batch.keys)?;
        batch.sets = call.offers.map(|sets| Bytes::copy_from_slice(sets));
        self.admit_batch(&batch.keys, call.ballot, caller)?;
        let mut table = pins.table();
        // Under the lock: whoever copies or flushes changes a condition first, and then looks at the table.
        self.may_vote(&batch, call.ballot, now)?;
        let is_known =
            table.find(call.id).is_some() || table.memory_of(call.id, call.ballot).is_some();
        if is_known || table.is_backed_up(call.ballot) {
            return Ok(Err(Unpinnable::Busy));
        }
        let pin = Pin {
            holder: table.next_holder(),
            ballot: call.ballot,
        };
        let clock = replica.clock.read(now.wall).millis();
        let is_offered = batch.sets.is_some();
        let mut states = Vec::new();
        for (place, wants_value) in wants_values.into_iter().enumerate() {
            if place % PREFETCH_KEYS == 0 {
                let next = batch.keys[place..]
                    .iter()
                    .map(|held| held.key.hashed().hash);
                replica.store.prefetch_by_hash(next);
            }
            let held = &mut batch.keys[place];
            let show = |record: Option<PromisedRecord<'_>>| {
                if !is_offered {
                    let has_room = states.len() < BATCH_BYTES_MAX;
                    encode(&shown(record, wants_value, has_room), &mut states);
                }
            };
            let own = (!held.is_read).then_some(pin);
            let key = held.key.hashed();
            match replica.store.pin(key, own, is_offered, clock, show) {
                Ok(seen) => held.seen = seen,
                Err(why) => {
                    pins.unpin(pin.holder, &batch.keys[..place], false, clock);
                    return Ok(Err(why));
                }
            }
        }
        pins.add(&mut table, pin.holder, batch);
        drop(table);
        // After the pins: a session that begins later learns of their recalls.
        let grantor = lock(&self.leases.standing.grantor);
        encode(&Vec::from_iter(grantor.nodes(self.leases.now())), found);
        found.append(&mut states);
        Ok(Ok(()))
    }

    /// Decodes the keys of a request. Returns for each whether its value is wanted.
    fn read_keys(
        &self,
        call: call::Pin<'_>,
        keys: &mut Vec<HeldKey>,
    ) -> Result<Vec<bool>, Refusal> {
        let count = call.hashes.len() / 8;
        (count <= BATCH_KEYS_MAX)
            .then_some(())
            .ok_or(Refusal::TooBig)?;
        let encoded = Bytes::copy_from_slice(call.keys);
        let keep = |part: &[u8]| encoded.slice_ref(part);
        let mut reader = FrameReader::new(&encoded);
        let mut wants_values = Vec::with_capacity(count);
        keys.reserve_exact(count);
        for _ in 0..count {
            let wanted: BatchKey<'_> = reader.read_own().map_err(|_| Refusal::TooBig)?;
            let record = wanted.record.filter(|_| call.offers.is_some());
            wants_values.push(wanted.wants_value);
            keys.push(HeldKey {
                key: OwnedKey::kept(self.hashed(wanted.key)?, keep),
                is_read: wanted.is_read,
                seen: None,
                record: record.map(|record| RecordRef::from(record).to_record_with(keep)),
            });
        }
        Ok(wants_values)
    }

    fn vote(
        &self,
        call: call::Offer<'_>,
        caller: Caller,
        now: Now,
    ) -> Result<Result<(), Unpinnable>, Refusal> {
        let replica = &*self.replica;
        let memory = replica.pins.memory.try_acquire(call.records.len());
        let encoded = Bytes::copy_from_slice(call.records);
        let mut reader = FrameReader::new(&encoded);
        let mut table = replica.pins.table();
        let is_late = table.is_backed_up(call.version);
        let found = table.find(call.id);
        let Some((holder, batch)) = found.filter(|(_, open)| open.sets.is_none() && !is_late)
        else {
            return Ok(Err(Unpinnable::Busy));
        };
        batch.memory.push(memory.ok_or(Refusal::Busy)?);
        for held in &mut batch.keys {
            let record: Option<WireRecord<'_>> = reader.read_own().map_err(|_| Refusal::TooBig)?;
            let own =
                |record| RecordRef::from(record).to_record_with(|part| encoded.slice_ref(part));
            held.record = record.map(own);
        }
        self.admit_batch(&batch.keys, call.version, caller)?;
        self.may_vote(batch, call.version, now)?;
        let clock = replica.clock.read(now.wall).millis();
        let is_unchanged = |held: &HeldKey| {
            let holder = (!held.is_read).then_some(holder);
            let key = held.key.hashed();
            replica
                .store
                .is_as_pinned(key, holder, held.seen, call.version, clock)
        };
        if !batch.keys.iter().all(is_unchanged) {
            return Ok(Err(Unpinnable::Busy));
        }
        batch.ballot = call.version;
        batch.since = now.monotonic;
        batch.sets = Some(Bytes::copy_from_slice(call.sets));
        Ok(Ok(()))
    }

    /// Checks the version and the records of a batch, as those of a plain write.
    fn admit_batch(
        &self,
        keys: &[HeldKey],
        version: Version,
        caller: Caller,
    ) -> Result<(), Refusal> {
        let replica = &*self.replica;
        self.check(version, caller.is_own)?;
        replica.clock.admit(Stamp::fresh(version), caller.wall)?;
        self.check_permit(version, caller.wall)?;
        for held in keys {
            let Some(record) = held.record.as_ref().map(RecordRef::from) else {
                continue;
            };
            if held.is_read || record.version != version || !is_batched(record.kind) {
                return Err(Refusal::TooBig);
            }
            if record.expiry.at.is_some() && replica.clock.outdates(record, caller.wall).is_some() {
                return Err(Refusal::TooLate);
            }
            replica.admit(record, caller.wall)?;
            replica.check_room(held.key.hashed(), record, 0, caller.wall)?;
        }
        Ok(())
    }

    /// Checks that this node is a complete home of all keys of a batch, and stays one.
    fn may_vote(&self, batch: &OpenBatch, version: Version, now: Now) -> Result<(), Refusal> {
        let replica = &*self.replica;
        let view = Arc::clone(&self.view.borrow());
        if self.refuses_all() || batch.ring != view.version() {
            return Err(Refusal::OtherRing);
        }
        let is_stable = |key: HashedKey<'_>| {
            view.others(key.partition).is_none()
                && view.homes(key.partition).contains(&self.self_tag)
                && replica.has_whole(key.partition)
                && !replica.is_held(key, version, now.monotonic)
        };
        let waits = &self.leases.waits;
        let votes = view.members().len() > 1
            && replica.has_waited(now.monotonic)
            && !self.leases.is_stopping.load(Ordering::SeqCst)
            && waits.unknown_until(self.self_tag, now.monotonic).is_none()
            && batch.keys.iter().all(|held| is_stable(held.key.hashed()));
        votes.then_some(()).ok_or(Refusal::NoVote)
    }

    fn unpin(&self, call: call::Unpin<'_>, wall: Millis) -> Result<(), Unpinnable> {
        let pins = &self.replica.pins;
        let now = self.replica.clock.read(wall);
        let mut table = pins.table();
        let is_polled = table.find(call.id).is_some_and(|(_, open)| open.is_polled);
        if call.end == BatchEnd::Withdraw && is_polled {
            return Err(Unpinnable::Busy);
        }
        // A wrong clock must not become the time up to which batches are forgotten.
        let ballot = Version {
            hlc: call.ballot.hlc.min(now),
            ..call.ballot
        };
        let is_committed = call.end == BatchEnd::Commit;
        let memory = pins.end(table, call.id, ballot, is_committed, now.millis());
        let wanted = if is_committed {
            BatchMemory::Committed
        } else {
            BatchMemory::No
        };
        (memory == wanted).then_some(()).ok_or(Unpinnable::Busy)
    }

    /// Answers a [`call::Poll`]. A yes waits for the recalls that the pins have caused.
    pub fn poll_batch(
        &self,
        id: TransactionId,
        version: Version,
        sets: Vec<HomeSet>,
    ) -> BoxFuture<'_, Option<Polled>> {
        Box::pin(async move {
            let replica = &*self.replica;
            let wall = self.clock.wall();
            replica.clock.admit(Stamp::fresh(version), wall).ok()?;
            let view = Arc::clone(&self.view.borrow());
            // First: a home that is complete knows up to when it has forgotten its votes.
            let witnesses = sets.iter().map(|set| self.witness(&view, id, version, set));
            let witnesses = Vec::from_iter(witnesses);
            let is_syncing = witnesses.contains(&Witness::Syncing);
            let (memory, hashes) = self.seal_vote(id, version, is_syncing);
            if memory == BatchMemory::Yes {
                self.recalls_closed(hashes, true).await;
            }
            Some(Polled { memory, witnesses })
        })
    }

    /// The final vote on a batch, and the hashes of its keys.
    fn seal_vote(
        &self,
        id: TransactionId,
        version: Version,
        is_syncing: bool,
    ) -> (BatchMemory, Vec<u64>) {
        let pins = &self.replica.pins;
        let mut table = pins.table();
        if let Some((_, batch)) = table.find(id).filter(|(_, open)| open.sets.is_some()) {
            batch.is_polled = true;
            let hashes = batch.keys.iter().map(|held| held.key.hashed().hash);
            return (BatchMemory::Yes, hashes.collect());
        }
        if is_syncing && table.find(id).is_none() {
            let memory = table.memory_of(id, version);
            return (memory.unwrap_or(BatchMemory::Forgotten), Vec::new());
        }
        let now = self.replica.clock.read(self.clock.wall()).millis();
        (pins.end(table, id, version, false, now), Vec::new())
    }

    fn witness(&self, view: &View, id: TransactionId, version: Version, set: &HomeSet) -> Witness {
        let replica = &*self.replica;
        let partition = self.partitions.of(set.witness);
        let of_decision = self.partitions.of(self.hasher.hash(&id.decision_key()));
        let is_home = |partition| view.own_homes(partition).contains(&self.self_tag);
        let is_syncing = |partition| is_home(partition) && !replica.has_whole(partition);
        let is_stored = |held: Stamp| held.value == version;
        if !is_home(partition) {
            Witness::Elsewhere
        } else if is_syncing(partition) || is_syncing(of_decision) {
            Witness::Syncing
        } else if replica
            .store
            .stamp_by_hash(set.witness)
            .is_some_and(is_stored)
        {
            Witness::Stored
        } else {
            Witness::Lacking
        }
    }
}

/// What a batch learns of a key. A summary does not show all about some kinds of values, so those come whole.
fn shown(record: Option<PromisedRecord<'_>>, wants_value: bool, has_room: bool) -> Answer<'_> {
    let reply = match record {
        Some(PromisedRecord::Whole(record))
            if (wants_value || !is_summed_up(record.kind))
                && has_room
                && record.value_bytes() < LARGE_COLLECTION_BYTES =>
        {
            ReadReply::Record {
                record: Some(record.into()),
            }
        }
        Some(PromisedRecord::Whole(record)) => ReadReply::Summary {
            held: Some(Summary::of(record)),
        },
        Some(PromisedRecord::Large(held)) => ReadReply::Summary { held: Some(held) },
        None => ReadReply::Record { record: None },
    };
    reply.into()
}

/// Whether the summary of a value shows whether its key exists.
pub(crate) const fn is_summed_up(kind: Kind) -> bool {
    kind.is_clear(false) && !matches!(kind, Kind::Pending)
}

/// Whether a batch can read and write records of this kind.
pub(crate) const fn is_batched(kind: Kind) -> bool {
    !kind.is_mergeable() && !matches!(kind, Kind::Locked)
}

//! One attempt of a batch: pins its keys, offers their records, and finds out whether they are committed.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use serde_bytes::Bytes as ByteSlice;
use tokio::time::Instant;

use super::Setback;
use super::layout::{BatchAccess, BatchLayout};
use super::rounds::{Round, Votes};
use super::slots::BatchSlot;
use crate::trace::{self, Wait};
use crate::transactions::Transactions;
use quorate_command::{Reply, Step, StepReply};
use quorate_core::model::{NodeTag, Record, RecordRef, TransactionId, Version};
use quorate_core::wire::call::{self, BatchEnd, BatchKey};
use quorate_core::wire::{FrameReader, WireRecord, encode};
use quorate_net::{Lane, time_budget};
use quorate_protocol::batch::{BatchTally, BatchVote};
use quorate_protocol::times::{PIN_PATIENCE_MAX, batch_round_max};

/// A batch from its first request to its release.
pub(super) struct BatchAttempt {
    pub(super) transactions: Transactions,
    pub(super) layout: BatchLayout,
    pub(super) slot: BatchSlot,
    pub(super) begun: Instant,
    /// The version of the records, once they are known.
    pub(super) version: Version,
    /// What the batch writes, for each key.
    pub(super) records: Vec<Option<Record>>,
    /// The homes that may have pinned keys.
    pub(super) pinned: BTreeSet<NodeTag>,
    /// The homes that may serve their own records under standing grants.
    standing: BTreeSet<NodeTag>,
    /// For how long the homes wait for this node.
    patience: Duration,
}

impl BatchAttempt {
    pub(super) async fn begin(
        transactions: &Transactions,
        layout: BatchLayout,
    ) -> Result<Self, Setback> {
        let inner = &transactions.0;
        let slot = inner.batch_slots.take(&inner.node, &layout).await;
        let slot = slot.ok_or(Setback::Unfit)?;
        let patience = time_budget(inner.updater.patience_for(slot.id), layout.bytes);
        Ok(Self {
            transactions: transactions.clone(),
            layout,
            slot,
            begun: inner.node.env.clock.monotonic(),
            version: transactions.new_version(),
            records: Vec::new(),
            pinned: BTreeSet::new(),
            standing: BTreeSet::new(),
            patience: patience.min(PIN_PATIENCE_MAX),
        })
    }

    pub(super) fn round(&self) -> Round {
        Round::new(&self.transactions.0.node, &self.layout.view)
    }

    fn round_end(&self) -> Instant {
        self.transactions.0.node.env.clock.monotonic() + batch_round_max(self.patience)
    }

    /// Pins the keys on all their homes. `offers`: with the records.
    pub(super) async fn pin(&mut self, offers: bool) -> Votes {
        let layout = &self.layout;
        let sets = offers.then(|| self.encoded_sets());
        let encoded = EncodedKeys::of(layout.keys.len(), |place, out| {
            let key = &layout.keys[place];
            let key = BatchKey {
                key: ByteSlice::new(&key.key),
                is_read: key.access == BatchAccess::Read,
                wants_value: key.wants_value,
                record: offers.then(|| self.wire_record(place)).flatten(),
            };
            encode(&key, out);
        });
        let mut round = self.round();
        for (home, places) in &layout.homes {
            let keys = encoded.at(places);
            let hashes = layout.packed(places.iter().copied());
            let pin = call::Pin {
                id: self.slot.id,
                ballot: self.version,
                ring: layout.view.version(),
                patience_ms: self.patience.as_millis() as u32,
                hashes: ByteSlice::new(&hashes),
                keys: ByteSlice::new(&keys),
                offers: sets.as_deref().map(ByteSlice::new),
            };
            round.send(
                *home,
                &pin.into(),
                Lane::for_requests(places.len(), keys.len()),
            );
        }
        round.await_votes(&layout.sets, self.round_end()).await;
        let queues = &self.transactions.0.queues;
        queues.on_pinned(layout.keys.len(), round.votes.has_declined);
        let homes = layout.homes.keys().copied();
        self.pinned = homes
            .filter(|home| round.votes.tally.of(*home) != Some(BatchVote::No))
            .collect();
        for found in round.votes.found.values() {
            let standing = FrameReader::new(found).read_own::<Vec<NodeTag>>();
            self.standing.extend(standing.unwrap_or_default());
        }
        round.votes
    }

    /// Sets what the batch writes, for each key.
    pub(super) fn set_records(&mut self, records: impl Iterator<Item = Option<Record>>) {
        self.records = records.collect();
        for place in (0..self.records.len()).filter(|place| self.records[*place].is_some()) {
            self.layout.on_written(place);
        }
    }

    /// Offers the records to the homes whose reports they are built on.
    pub(super) async fn offer(&self, pins: &BatchTally) -> Votes {
        let layout = &self.layout;
        let sets = self.encoded_sets();
        let encoded = EncodedKeys::of(layout.keys.len(), |place, out| {
            encode(&self.wire_record(place), out);
        });
        let mut round = self.round();
        for (home, places) in &layout.homes {
            if !pins.is_yes(*home) {
                round.votes.tally.on_vote(*home, BatchVote::No);
                continue;
            }
            let records = encoded.at(places);
            let offer = call::Offer {
                id: self.slot.id,
                version: self.version,
                sets: ByteSlice::new(&sets),
                records: ByteSlice::new(&records),
            };
            round.send(
                *home,
                &offer.into(),
                Lane::for_requests(places.len(), records.len()),
            );
        }
        round.await_votes(&layout.sets, self.round_end()).await;
        round.votes
    }

    /// `Ok`: the batch is committed, and no node serves an older value of its keys.
    pub(super) async fn decide(&self, votes: &Votes) -> Result<(), Setback> {
        let sets = &self.layout.sets;
        let transactions = &self.transactions;
        let mut tally = votes.tally.clone();
        if tally.has_majority(sets) {
            self.await_recalls(&tally, |home| tally.is_yes(home)).await;
            if tally.is_unanimous(sets) {
                return Ok(());
            }
            transactions
                .0
                .stats
                .batches_decided
                .fetch_add(1, Ordering::Relaxed);
            match transactions.decide_batch(self.slot.id, true).await {
                Some(true) => return Ok(()),
                Some(false) => return Err(Setback::Conflict),
                None => {}
            }
        } else if self.withdraw(&mut tally).await {
            return Err(setback_of(votes));
        }
        // A home that has committed it has waited for the recalls.
        match transactions.decide_batch(self.slot.id, false).await {
            Some(true) => Ok(()),
            Some(false) => Err(setback_of(votes)),
            None => Err(Setback::Uncertain),
        }
    }

    /// Takes back votes. Returns whether so many are no that nobody can commit the batch.
    async fn withdraw(&self, tally: &mut BatchTally) -> bool {
        let sets = &self.layout.sets;
        if tally.is_blocked(sets) {
            return true;
        }
        let mut round = self.unpin(BatchEnd::Withdraw);
        let until = self.round_end();
        while !tally.is_blocked(sets) && round.await_one(until).await {
            for home in round.votes.found.keys() {
                tally.on_vote(*home, BatchVote::No);
            }
        }
        tally.is_blocked(sets)
    }

    /// Waits for the recalls that the homes which have replied yes have sent. A home that `is_aware` needs none.
    pub(super) async fn await_recalls(
        &self,
        tally: &BatchTally,
        is_aware: impl Fn(NodeTag) -> bool,
    ) {
        let layout = &self.layout;
        let node = &self.transactions.0.node;
        let is_unaware = |home: &NodeTag| self.standing.contains(home) && !is_aware(*home);
        let copies = node.copies_recalled(&layout.hashes());
        if copies.is_none() && !layout.homes.keys().any(is_unaware) {
            return;
        }
        let begun = node.env.clock.monotonic();
        let granting = layout.homes.iter().filter(|(home, _)| tally.is_yes(**home));
        let closed = granting.map(async |(home, places)| {
            let open = places
                .iter()
                .filter(|place| layout.set_of(**place).homes.iter().any(is_unaware));
            node.closed_at(
                *home,
                &Vec::from_iter(open.map(|place| layout.keys[*place].hash)),
            )
            .await;
        });
        join_all(Vec::from_iter(closed)).await;
        if let Some(copies) = copies {
            copies.await;
        }
        let waited = node.env.clock.monotonic() - begun;
        node.recalls.count(waited);
        trace::note_wait(Wait::Recall, waited);
    }

    fn wire_record(&self, place: usize) -> Option<WireRecord<'_>> {
        Some(RecordRef::from(self.records[place].as_ref()?).into())
    }

    fn encoded_sets(&self) -> Vec<u8> {
        let mut encoded = Vec::new();
        encode(&self.layout.sets, &mut encoded);
        encoded
    }
}

impl Transactions {
    /// Proposes to commit a batch, or to abort it. Returns whether it is committed; `None`: its decision record is out of reach.
    pub(super) async fn decide_batch(&self, id: TransactionId, commits: bool) -> Option<bool> {
        let step = if commits {
            Step::Commit(id.number, Vec::new())
        } else {
            Step::Abort(id.number, id.decision_key())
        };
        let decided = self
            .0
            .updater
            .step(id.decision_key(), step, self.step_deadline());
        match Box::pin(decided).await.ok()? {
            Reply::Step(StepReply::Committed(_)) => Some(true),
            Reply::Step(StepReply::Aborted | StepReply::Finished) => Some(false),
            _ => None,
        }
    }

    pub(super) fn new_version(&self) -> Version {
        let node = &self.0.node;
        Version {
            hlc: node.clock.tick(node.env.clock.wall()),
            node: node.clock.writer(node.writer),
        }
    }
}

/// Something about each key, which is encoded once for all its homes.
struct EncodedKeys {
    bytes: Vec<u8>,
    /// Where the part of each key begins, and where the last one ends.
    bounds: Vec<usize>,
}

impl EncodedKeys {
    fn of(keys: usize, encode: impl Fn(usize, &mut Vec<u8>)) -> Self {
        let mut bytes = Vec::with_capacity(keys * USUAL_BYTES);
        let ends = (0..keys).map(|place| {
            encode(place, &mut bytes);
            bytes.len()
        });
        let bounds = std::iter::once(0).chain(ends).collect();
        Self { bytes, bounds }
    }

    fn at(&self, places: &[usize]) -> Vec<u8> {
        let part = |place: &usize| &self.bytes[self.bounds[*place]..self.bounds[place + 1]];
        Vec::from_iter(places.iter().map(part)).concat()
    }
}

/// Why a round has no majority.
pub(super) const fn setback_of(votes: &Votes) -> Setback {
    if votes.has_met_lock {
        Setback::Locked
    } else if votes.has_declined {
        Setback::Conflict
    } else {
        Setback::Unfit
    }
}

/// About what is sent of a key with a short value.
const USUAL_BYTES: usize = 96;

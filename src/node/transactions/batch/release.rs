//! Ends the pins of a batch, and brings its records to the homes that have not stored them.

use std::sync::atomic::Ordering;

use serde_bytes::Bytes as ByteSlice;

use super::Setback;
use super::attempt::BatchAttempt;
use super::rounds::Round;
use quorate_core::wire::call::{self, BatchEnd};
use quorate_net::Lane;
use quorate_protocol::times::PIN_SAVED_AFTER;

impl BatchAttempt {
    /// Sends the end to the homes that may have pinned keys.
    pub(super) fn unpin(&self, end: BatchEnd) -> Round {
        let mut round = self.round();
        for home in &self.pinned {
            let places = self.layout.homes[home].iter().copied();
            let written =
                places.filter(|place| end == BatchEnd::Commit && self.records[*place].is_some());
            let hashes = self.layout.packed(written);
            let unpin = call::Unpin {
                id: self.slot.id,
                ballot: self.version,
                end,
                hashes: ByteSlice::new(&hashes),
            };
            round.send(*home, &unpin.into(), Lane::Foreground);
        }
        round
    }

    /// Ends the batch. A home that misses this finds it out, as all do if the outcome is uncertain.
    pub(super) async fn end(self, decided: Result<(), Setback>) {
        match decided {
            Ok(()) => self.release().await,
            Err(Setback::Uncertain) => {}
            Err(Setback::Conflict | Setback::Locked | Setback::Unfit) => {
                drop(self.unpin(BatchEnd::Abort));
                self.slot.free(&self.layout);
            }
        }
    }

    /// Has the homes store the records. Only a native client waits for that, because it may exit after its reply.
    async fn release(mut self) {
        self.slot.on_commit();
        let round = self.unpin(BatchEnd::Commit);
        let transactions = self.transactions.clone();
        let node = &transactions.0.node;
        transactions.0.stats.batches.fetch_add(1, Ordering::Relaxed);
        if node.service.is_some() {
            node.env.tasks.spawn(self.finish(round));
        } else {
            Box::pin(self.finish(round)).await;
        }
    }

    async fn finish(self, mut round: Round) {
        let inner = &self.transactions.0;
        let node = &inner.node;
        let layout = &self.layout;
        let until = node.env.clock.monotonic() + node.timeout;
        while !round.votes.tally.has_majority(&layout.sets) && round.await_one(until).await {}
        // A pin that a write log has may come back after a crash, and then needs the decision record.
        let is_over = round.votes.tally.has_majority(&layout.sets)
            && node.env.clock.monotonic() < self.begun + PIN_SAVED_AFTER;
        round.await_prompt(until).await;
        let liveness = node.liveness(&layout.view, node.env.clock.monotonic());
        let mut written = Vec::with_capacity(layout.keys.len());
        let mut missed = Vec::new();
        for (place, (key, record)) in layout.keys.iter().zip(self.records).enumerate() {
            let Some(record) = record else { continue };
            written.push(key.hash);
            let mut homes = layout.set_of(place).homes.iter();
            let can_get_it =
                |home| liveness.is_up(home) || node.presence(&key.key, true).takes_hints();
            if homes.any(|home| !round.votes.tally.is_yes(*home) && can_get_it(*home)) {
                missed.push((key.key.clone(), record));
            }
        }
        if !missed.is_empty()
            && let Some(writer) = inner.record_writer.upgrade()
        {
            writer.write_back(missed).await;
        }
        if is_over {
            self.slot.free(layout);
        } else {
            drop(self.slot);
        }
        // That settles the records, so that their homes may serve them alone.
        if let Some(closed) = node.recalls_closed(written) {
            closed.await;
        }
    }
}

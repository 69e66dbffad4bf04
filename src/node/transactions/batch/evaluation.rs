//! Batches that depend on what their keys hold: they pin them, evaluate their commands, and then offer their records.

use bytes::Bytes;
use smallvec::SmallVec;

use super::Setback;
use super::attempt::{BatchAttempt, setback_of};
use super::layout::{BatchAccess, BatchLayout, KeyUse};
use super::rounds::Votes;
use crate::service::batches::{is_batched, is_summed_up};
use crate::transactions::evaluation::{Basis, Effect};
use crate::transactions::group::CommitGroup;
use quorate_command::{Pace, Reply, State, States};
use quorate_core::model::{Database, Millis, NodeTag, RecordRef, Stamp, lock};
use quorate_core::wire::call::{self, ReadReply};
use quorate_core::wire::{Answer, FrameReader};
use quorate_net::LARGE_BYTES;
use quorate_protocol::batch::BATCH_BYTES_MAX;

impl CommitGroup<'_> {
    /// Makes one attempt, and replies if it is committed.
    pub(super) async fn attempt_pinned(&mut self, layout: BatchLayout) -> Result<(), Setback> {
        let mut attempt = BatchAttempt::begin(self.transactions, layout).await?;
        let replies = self.commit_pinned(&mut attempt).await;
        attempt
            .end(replies.as_ref().map(drop).map_err(|setback| *setback))
            .await;
        self.reply(replies?);
        Ok(())
    }

    async fn commit_pinned(&mut self, attempt: &mut BatchAttempt) -> Result<Vec<Reply>, Setback> {
        let pins = attempt.pin(false).await;
        let mut states = States::new(Database::default());
        for (key, state) in attempt.layout.keys.iter().zip(attempt.read(&pins).await?) {
            states.insert(key.key.clone(), state.keeping_content(true), Millis(0));
        }
        let replies = self.evaluate_pinned(&mut states).await?;
        attempt.write(&states)?;
        let votes = attempt.offer(&pins.tally).await;
        attempt.decide(&votes).await?;
        // While the keys are pinned, as for locks.
        self.after_commit(&replies).publish().await;
        self.count(&replies);
        for ticket in &self.tickets {
            lock(&ticket.work.notes).was_pinned = true;
        }
        Ok(replies)
    }

    /// Runs one transaction after the other.
    async fn evaluate_pinned(&mut self, states: &mut States) -> Result<Vec<Reply>, Setback> {
        let transactions = self.transactions;
        let now = transactions.0.updater.expiry_time();
        let mut replies = Vec::with_capacity(self.tickets.len());
        let mut grown = 0;
        while let Some(ticket) = self.tickets.get_mut(replies.len()) {
            ticket.work.grown_before = grown;
            let basis = Basis::Known(states, &[]);
            let trial = transactions.evaluate(&mut ticket.work, basis, now, ticket.until);
            match trial.await.map_err(|_| Setback::Unfit)?.effect {
                Effect::Applied(own, changed) => {
                    grown += changed.growth.bytes();
                    states.merge(*changed);
                    replies.push(Reply::Array(own));
                }
                Effect::Refused(reply) => replies.push(reply),
                Effect::Outgrown if ticket.work.pace != Pace::Long => {}
                Effect::Outgrown | Effect::NeedsKeys(_) | Effect::Lacking(_) => {
                    return Err(Setback::Unfit);
                }
            }
        }
        Ok(replies)
    }
}

impl BatchAttempt {
    /// The state of each key, by the replies to its pins.
    async fn read(&self, pins: &Votes) -> Result<Vec<State>, Setback> {
        if !pins.tally.has_majority(&self.layout.sets) {
            return Err(setback_of(pins));
        }
        let (states, is_agreed) = self.states_of(pins)?;
        // A key that is only read has its state at some time between the two rounds. By then, the pins must have hidden the others.
        if !is_agreed
            || self
                .layout
                .keys
                .iter()
                .any(|key| key.access == BatchAccess::Read)
        {
            let is_aware = |home| is_agreed && pins.tally.is_yes(home);
            self.await_recalls(&pins.tally, is_aware).await;
        }
        Ok(states)
    }

    /// Also returns whether no home has reported an older state.
    fn states_of(&self, pins: &Votes) -> Result<(Vec<State>, bool), Setback> {
        let layout = &self.layout;
        let inner = &self.transactions.0;
        let mut reports = Vec::from_iter(layout.keys.iter().map(|_| SmallVec::<_, 3>::new()));
        for (home, found) in &pins.found {
            let mut reader = FrameReader::new(found);
            reader
                .read_own::<Vec<NodeTag>>()
                .map_err(|_| Setback::Unfit)?;
            for place in &layout.homes[home] {
                let answer = reader.read::<Answer<'_>>().map_err(|_| Setback::Unfit)?;
                let report = answer
                    .reply_to::<call::Summary<'_>>()
                    .map_err(|_| Setback::Unfit)?;
                reports[*place].push((stamp_of(report), report, found));
            }
        }
        let newest = reports
            .iter()
            .flatten()
            .filter_map(|(stamp, ..)| *stamp)
            .map(Stamp::newest)
            .max();
        let wall = inner.node.env.clock.wall();
        let observed = inner
            .node
            .clock
            .hlc
            .observe(newest.unwrap_or_default().hlc, wall);
        observed.map_err(|_| Setback::Unfit)?;
        let mut is_agreed = true;
        let mut states = Vec::with_capacity(reports.len());
        for (place, (key, reports)) in layout.keys.iter().zip(&reports).enumerate() {
            if key.access == BatchAccess::Set {
                states.push(State::default());
                continue;
            }
            let stamps = reports.iter().map(|(stamp, ..)| *stamp);
            let base = layout
                .set_of(place)
                .base(stamps.clone())
                .ok_or(Setback::Conflict)?;
            let (stamp, report, found) = reports[base];
            is_agreed &= stamps.into_iter().all(|other| other == stamp);
            states.push(self.state_of(key, report, found)?);
        }
        Ok((states, is_agreed))
    }

    /// The state in a report, which is a part of `found`.
    fn state_of(
        &self,
        key: &KeyUse,
        report: ReadReply<'_>,
        found: &Bytes,
    ) -> Result<State, Setback> {
        Ok(match report {
            ReadReply::Record { record } => {
                let keep =
                    |record| RecordRef::from(record).to_record_with(|part| found.slice_ref(part));
                let record = record.map(keep);
                if record
                    .as_ref()
                    .is_some_and(|record| !is_batched(record.kind))
                {
                    return Err(Setback::Unfit);
                }
                State::of(record.as_ref(), Millis(0))
            }
            ReadReply::Summary { held: Some(held) }
                if !key.wants_value && is_summed_up(held.kind) =>
            {
                State::without_value(&held)
            }
            ReadReply::Summary { held } => {
                let bytes = held.and_then(|held| held.value_bytes).unwrap_or(0);
                self.transactions
                    .0
                    .updater
                    .proposer()
                    .note_large(&key.key, bytes as usize);
                return Err(Setback::Unfit);
            }
            ReadReply::Replies { .. } | ReadReply::Evicted { .. } => {
                return Err(Setback::Unfit);
            }
        })
    }

    /// Makes the records, under a version above all that the homes have reported.
    fn write(&mut self, states: &States) -> Result<(), Setback> {
        let is_written = |state: &&State| state.is_changed() || state.needs_tombstone();
        let keys = self.layout.keys.iter();
        let written = Vec::from_iter(keys.map(|key| states.of(&key.key).filter(is_written)));
        let mut sizes = written.iter().flatten().map(|state| state.held_bytes());
        if states.has_given()
            || sizes.clone().sum::<usize>() > 2 * BATCH_BYTES_MAX
            || sizes.any(|bytes| bytes >= LARGE_BYTES)
        {
            return Err(Setback::Unfit);
        }
        let mut version = self.transactions.new_version();
        let is_computed =
            |(key, state): (&KeyUse, &Option<_>)| state.is_some() && key.access != BatchAccess::Set;
        if self.layout.keys.iter().zip(&written).any(is_computed) {
            // Eviction spares fresh counters and locks.
            version.node = version.node.of_computing_batches();
        }
        self.version = version;
        self.set_records(
            written
                .into_iter()
                .map(|state| Some(state?.record(version))),
        );
        Ok(())
    }
}

fn stamp_of(report: ReadReply<'_>) -> Option<Stamp> {
    match report {
        ReadReply::Record { record } => Some(RecordRef::from(record?).stamp()),
        ReadReply::Summary { held } => Some(held?.stamp),
        ReadReply::Replies { .. } | ReadReply::Evicted { .. } => None,
    }
}

//! Runs a term: groups of one queue keep their locks from one commit to the next. [`quorate_protocol::runner`] says why that is safe.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::join;
use tokio::time::{Instant, sleep, sleep_until};

use super::commit::decision_bytes;
use super::group::CommitGroup;
use super::locks::{LockSet, OnLock};
use super::queues::{KeyClaim, NextInTerm, Ticket};
use super::slots::DecisionSlot;
use super::work::Location;
use super::{RetryReason, SHORT_BYTES, Transactions, not_applied};
use crate::consensus::{OpenTerm, Unlocked, UpdateError};
use quorate_command::{Reply, State, States, StepReply, TermWrites, Write};
use quorate_core::model::TransactionId;
use quorate_protocol::runner::Term;

impl CommitGroup<'_> {
    /// Commits this group, and further ones for as long as the term lasts. After a failed attempt, the group has the transactions that
    /// have met it.
    pub(super) async fn run_term(&mut self) -> Result<(), RetryReason> {
        let transactions = self.transactions;
        if !transactions.may_run_terms() {
            let tickets = self.tickets.drain(..);
            tickets.for_each(|ticket| ticket.redirect(Location::Here));
            return Ok(());
        }
        let (slot, heartbeat) = self.begin(true).await?;
        let id = heartbeat.lock.id;
        let open = transactions.0.updater.open_term(id);
        let mut term = Term::new(id.number, transactions.0.node.env.clock.monotonic());
        let mut locks = LockSet::new(transactions, &heartbeat, self.turn, OnLock::Defer);
        // They draw the next transactions on these keys to this queue.
        let mut claims = Vec::new();
        let run = Box::pin(async {
            let ended = loop {
                match self
                    .commit_group(id, &slot, &mut term, &mut locks, &mut claims)
                    .await
                {
                    // It may fit into a term of its own.
                    Err(RetryReason::TooLarge(_)) if term.commits() > 0 => {
                        break Err(RetryReason::TermOver);
                    }
                    Ok(true) if self.next_group(id, &term, &locks, &open).await => {}
                    ended => break ended.map(drop),
                }
                locks.on_lock = OnLock::EndTerm;
            };
            if ended.is_err() {
                // They may have changes that are not committed.
                locks.states = States::default();
            }
            transactions.end_term(id, term, locks, slot).await;
            ended
        });
        let ended = heartbeat.during(run).await;
        let gap = open.end();
        if !gap.is_zero() {
            sleep(gap).await;
        }
        ended
    }

    /// Evaluates, commits and replies. Returns whether the term is still open.
    async fn commit_group(
        &mut self,
        id: TransactionId,
        slot: &DecisionSlot,
        term: &mut Term<Instant>,
        locks: &mut LockSet<'_>,
        claims: &mut Vec<KeyClaim>,
    ) -> Result<bool, RetryReason> {
        let transactions = self.transactions;

        let replies = self.prepare(locks).await?;
        if replies.is_empty() {
            return Ok(term.commits() > 0);
        }
        let writes = transactions.writes_so_far(term, locks).await?;
        if transactions.may_have_lost_locks(slot) {
            return Err(RetryReason::Conflict);
        }
        let is_open = transactions.extend(id, term, writes, locks).await?;
        self.after_commit(&replies).publish().await;
        self.count(&replies);
        claims.extend(self.tickets.iter_mut().filter_map(Ticket::keep_claim));
        self.reply(replies);
        Ok(is_open)
    }

    /// Waits a moment for the next group. Returns whether there is one.
    async fn next_group(
        &mut self,
        id: TransactionId,
        term: &Term<Instant>,
        locks: &LockSet<'_>,
        open: &OpenTerm<'_>,
    ) -> bool {
        let inner = &self.transactions.0;
        let clock = &inner.node.env.clock;
        let to_end = &open.requests.to_end;
        if !self.transactions.may_run_terms() {
            return false;
        }
        let mut idle_until = None;
        while term.may_go_on(locks.held.len(), clock.monotonic()) && !to_end.is_cancelled() {
            let bell = match inner.queues.next_in_term(self.queue) {
                NextInTerm::Nothing(bell) => bell,
                NextInTerm::Other => break,
                NextInTerm::Ticket(first) => {
                    self.tickets.push(*first);
                    self.fill();
                    // Again, because this process may have been paused. Then they begin the next term.
                    return term.may_go_on(locks.held.len(), clock.monotonic());
                }
            };
            let until = *idle_until.get_or_insert_with(|| {
                let round_trip = inner.updater.round_trip(&id.decision_key());
                term.idle_until(round_trip, clock.monotonic())
            });
            tokio::select! {
                biased;
                () = bell.notified() => {}
                () = to_end.cancelled() => {}
                () = sleep_until(until) => break,
            }
        }
        false
    }
}

impl Transactions {
    /// The writes of a term, with those of its present group.
    async fn writes_so_far(
        &self,
        term: &Term<Instant>,
        locks: &mut LockSet<'_>,
    ) -> Result<TermWrites, RetryReason> {
        let mut writes = term.committed().clone();
        let states = locks.held.keys().filter_map(|key| locks.states.of(key));
        let changed = states.filter(|state| state.is_changed());
        let is_long = changed.map(State::copied_bytes).sum::<usize>() > SHORT_BYTES
            || locks.bytes > COMPARED_BYTES_MAX;
        if is_long {
            let mut states = std::mem::take(&mut locks.states);
            let added = self.0.node.env.tasks.offload(move || {
                writes.add(&mut states);
                (writes, states)
            });
            // The node is stopping.
            (writes, locks.states) = added.await.map_err(|_| UpdateError::Overloaded)?;
        } else {
            writes.add(&mut locks.states);
        }
        writes.0.extend(self.ledger_writes(locks));
        let bytes = decision_bytes(writes.0.iter());
        let bytes_max = self.written_bytes_max();
        if bytes > bytes_max {
            return Err(RetryReason::TooLarge(Ok(Reply::writes_too_much(
                bytes, bytes_max,
            ))));
        }
        Ok(writes)
    }

    /// Commits the next group. Returns whether the term is still open.
    async fn extend(
        &self,
        id: TransactionId,
        term: &mut Term<Instant>,
        writes: TermWrites,
        locks: &LockSet<'_>,
    ) -> Result<bool, RetryReason> {
        let step = |step| {
            self.0
                .updater
                .step(id.decision_key(), step, self.step_deadline())
        };
        let mut reply = step(term.propose(writes, locks.held.keys())).await;
        let error = reply.as_ref().err().copied();
        if error.is_some() {
            reply = step(term.close()).await;
        }
        let Ok(Reply::Step(StepReply::Commits(commits))) = reply else {
            return Err(RetryReason::Failed(UpdateError::Uncertain));
        };
        match (term.on_commits(commits), error) {
            (true, _) => Ok(error.is_none()),
            (false, None) => Err(RetryReason::Conflict),
            (false, Some(error)) => Err(RetryReason::Failed(not_applied(error))),
        }
    }

    /// Unlocks the keys of a term.
    async fn end_term(
        &self,
        id: TransactionId,
        term: Term<Instant>,
        locks: LockSet<'_>,
        slot: DecisionSlot,
    ) {
        let has_commits = term.commits() > 0;
        let keys = Vec::from_iter(locks.held.into_keys());
        let Some(writes) = term.unlocks(keys.iter().cloned()) else {
            // A node that finds a lock asks the decision record, so nobody may use it again.
            return slot.abandon(id);
        };
        let unlock = Box::pin(self.unlock_and_keep(id, &writes, &locks.states));
        let unlocked = self.0.unlocking.during(&keys, unlock).await;
        if has_commits {
            self.0.stats.terms.fetch_add(1, Ordering::Relaxed);
            let bytes = decision_bytes(writes.iter().map(|(key, write)| (key, write)));
            self.after_unlock(writes, bytes, id, slot, unlocked);
        }
    }

    /// Unlocks keys with these writes, and keeps those of their states that the next term would have to ask for.
    async fn unlock_and_keep(
        &self,
        id: TransactionId,
        writes: &[(Bytes, Write)],
        states: &States,
    ) -> Unlocked {
        let updater = &self.0.updater;
        let kept = &self.0.kept_values;
        let state_of = |key| states.of(key).filter(|state| kept.wants(key, state));
        let (shown, others): (Vec<_>, Vec<_>) = writes
            .iter()
            .partition(|write| state_of(&write.0).is_some());
        let [shown, others] =
            [shown, others].map(|writes| Vec::from_iter(writes.into_iter().cloned()));
        let mut written = BTreeMap::new();
        let showing = updater.unlock_noting(id, &shown, Some(&mut written));
        let (one, other) = join(Box::pin(showing), updater.unlock(id, &others)).await;
        let now = self.0.node.env.clock.monotonic();
        for (key, write) in &shown {
            let Some(state) = states.of(key) else {
                continue;
            };
            let unchanged = (*write == Write::Nothing).then(|| state.sighting());
            if let Some(seen) = unchanged.or_else(|| written.get(key).copied()) {
                kept.keep(key, state, seen, now);
            }
        }
        one.max(other)
    }
}

/// To find the changes of collections with so many bytes takes less than a millisecond.
const COMPARED_BYTES_MAX: usize = 16 * SHORT_BYTES;

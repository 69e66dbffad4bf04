//! Group commit: transactions of one queue share their locks and their decision, and are evaluated one after the other.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::sleep;

use super::allowance::LargeTurn;
use super::evaluation::{Basis, Effect};
use super::heartbeat::Heartbeat;
use super::locks::{LockSet, OnLock, SHARED_KEYS_MAX};
use super::messages::AfterCommit;
use super::placement::KEYS_CONSIDERED;
use super::queues::{QueueId, Ticket};
use super::remote::Needed;
use super::slots::DecisionSlot;
use super::work::{Location, Need, Work};
use super::{PAUSE, RetryReason, SHORT_BYTES, Transactions};
use crate::consensus::UpdateError;
use crate::trace;
use quorate_command::{Pace, ReceiverCounts, Reply, States};
use quorate_core::model::{HlcTime, KeyLock, Millis, TransactionId, lock};

/// Transactions that are committed together.
pub(super) struct CommitGroup<'a> {
    pub(super) transactions: &'a Transactions,
    pub(super) queue: QueueId,
    pub(super) tickets: Vec<Ticket>,
    /// How many attempts others have prevented.
    conflicts: u32,
    /// When the attempt began. One that has given way passes this on, so that the group becomes the oldest in the end.
    begun: Option<HlcTime>,
    /// The time for which homes have answered calls on remote values. It stands still until further keys are locked.
    asked_at: Option<Millis>,
    /// How often later transactions may still be run on guesses, to find their keys.
    rehearsals_left: u32,
    pub(super) turn: &'a LargeTurn,
}

impl Transactions {
    /// Runs the transactions of a queue until it is empty. Boxed, because it may start the task of another queue.
    pub(super) fn serve(self, queue: QueueId) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if self.0.queues.is_gathering(queue) {
                // Lets all connections that are ready add their transactions first.
                tokio::task::yield_now().await;
            }
            while let Some(mut first) = self.0.queues.pop(queue) {
                // Otherwise the locks of each group would keep the next transactions from running directly, for ever.
                if let Some(result) = self
                    .run_directly(&mut first.work, first.until)
                    .await
                    .transpose()
                {
                    first.reply(result);
                    tokio::task::consume_budget().await;
                    continue;
                }
                let mut group = CommitGroup {
                    transactions: &self,
                    queue,
                    tickets: vec![first],
                    conflicts: 0,
                    begun: None,
                    asked_at: None,
                    rehearsals_left: REHEARSALS_MAX,
                    turn: &LargeTurn::new(),
                };
                trace::scope(group.run()).await;
            }
        })
    }
}

impl<'a> CommitGroup<'a> {
    /// Ends when each transaction has its reply or is in a queue again.
    async fn run(&mut self) {
        self.fill();
        if self.tickets[0].suits_pins {
            Box::pin(self.run_pinned()).await;
        }
        loop {
            let now = self.transactions.0.node.env.clock.monotonic();
            self.fail(UpdateError::Overloaded, |ticket| now >= ticket.until);
            let attempted = match self.tickets.first() {
                None => return,
                Some(first) if first.work.is_of_term() => Box::pin(self.run_term()).await,
                Some(_) => self.attempt().await.map(|replies| self.reply(replies)),
            };
            if let Err(reason) = attempted {
                self.on_retry(reason).await;
            }
        }
    }

    /// Adds the transactions that wait behind the first one.
    pub(super) fn fill(&mut self) {
        let inner = &self.transactions.0;
        inner
            .queues
            .fill(self.queue, &mut self.tickets, GROUP_KEYS_MAX);
        let now = inner.node.env.clock.monotonic();
        self.tickets
            .iter_mut()
            .for_each(|ticket| ticket.on_turn(now));
        self.rehearsals_left = REHEARSALS_MAX;
    }

    pub(super) fn reply(&mut self, replies: Vec<Reply>) {
        for (ticket, reply) in self.tickets.drain(..).zip(replies) {
            ticket.reply(Ok(reply));
        }
    }

    async fn on_retry(&mut self, reason: RetryReason) {
        let inner = &self.transactions.0;
        let begun = self.begun.take();
        match reason {
            RetryReason::Conflict => {
                inner.stats.repeated.fetch_add(1, Ordering::Relaxed);
                self.conflicts += 1;
                let pause_max = PAUSE * self.conflicts.min(PAUSES_MAX);
                sleep(pause_max.mul_f64(inner.node.env.rng.fraction())).await;
            }
            RetryReason::Deadlock(key) => {
                inner.stats.repeated.fetch_add(1, Ordering::Relaxed);
                self.begun = begun;
                // A read waits for the end of the older transaction. If it fails, so will the next attempt.
                let _ended = self.transactions.sightings(&[key]).await;
            }
            RetryReason::Busy(key, runner) => {
                self.transactions
                    .on_busy(&[inner.node.hasher.hash(&key)], runner);
                let may_leave = |ticket: &mut Ticket| ticket.work.place != Location::Here;
                for ticket in self.tickets.extract_if(.., may_leave) {
                    self.transactions.redirect(&ticket.work, runner);
                    ticket.redirect(Location::Runner(runner));
                }
            }
            RetryReason::TermOver => {}
            RetryReason::Unavailable(keys, error) => {
                // It may be a key that none of them needs.
                self.rehearsals_left = 0;
                self.fail(error, |ticket| {
                    let ledger = ticket.work.forwarded.iter().map(|(key, _)| key);
                    let mut used = ticket.work.keys.keys().chain(ledger);
                    used.any(|key| keys.contains(key))
                });
            }
            RetryReason::TooLarge(result) if self.tickets.len() == 1 => {
                self.tickets.remove(0).reply(result);
            }
            RetryReason::TooLarge(_) => {
                for ticket in &mut self.tickets {
                    ticket.is_alone = true;
                }
                inner
                    .queues
                    .put_back(self.queue, std::mem::take(&mut self.tickets));
            }
            RetryReason::NoTurn => {
                self.transactions
                    .await_turn(self.turn, self.tickets[0].until)
                    .await;
            }
            RetryReason::Failed(error) => self.fail(error, |_| true),
        }
    }

    pub(super) fn fail(&mut self, error: UpdateError, is_affected: impl Fn(&Ticket) -> bool) {
        for ticket in self.tickets.extract_if(.., |ticket| is_affected(ticket)) {
            if error == UpdateError::Locked && ticket.work.is_of_term() {
                // It may wait for longer than a term does.
                ticket.redirect(Location::Here);
            } else {
                ticket.reply(Err(error));
            }
        }
    }

    /// Takes a decision record, and gives the attempt its ID.
    pub(super) async fn begin(
        &mut self,
        is_term: bool,
    ) -> Result<(DecisionSlot, Heartbeat<'a>), RetryReason> {
        let transactions = self.transactions;
        let node = &transactions.0.node;
        let slot = transactions.slot(&self.common_keys(), is_term).await?;
        let id = TransactionId {
            coordinator: transactions.coordinator_tag(is_term),
            slot: slot.number(),
            // Only now: it must be greater than that of the slot's last user.
            number: transactions.0.last.fetch_add(1, Ordering::Relaxed) + 1,
        };
        let is_aged = self.begun.is_some();
        let begun = *self
            .begun
            .get_or_insert_with(|| node.clock.tick(node.env.clock.wall()));
        let heartbeat = Heartbeat::new(transactions, KeyLock { id, begun }, self.conflicts);
        if is_aged || self.conflicts > 0 {
            heartbeat.renew();
        }
        Ok((slot, heartbeat))
    }

    /// Locks, evaluates, commits and unlocks. Returns the reply of each transaction that is still in the group.
    async fn attempt(&mut self) -> Result<Vec<Reply>, RetryReason> {
        let transactions = self.transactions;
        let (slot, heartbeat) = self.begin(false).await?;
        let id = heartbeat.lock.id;
        let may_leave = self
            .tickets
            .iter()
            .any(|ticket| ticket.work.place == Location::Any);
        let on_lock = if may_leave {
            OnLock::Leave
        } else {
            OnLock::Wait
        };
        let mut locks = LockSet::new(transactions, &heartbeat, self.turn, on_lock);
        let attempt = Box::pin(async {
            match self.prepare(&mut locks).await {
                Ok(mut replies) => {
                    let after = self.after_commit(&replies);
                    if (after.has_messages() || after.writer.is_some()) && !locks.held.is_empty() {
                        // Without a heartbeat, others would soon unlock the keys of a committed transaction.
                        heartbeat.renew();
                    }
                    let on_commit = |may_reply| {
                        self.count(&replies);
                        // Combined commands keep the visibility of single ones.
                        if may_reply
                            && self
                                .tickets
                                .iter()
                                .all(|ticket| ticket.work.replies_max.is_none())
                        {
                            self.reply(std::mem::take(&mut replies));
                        }
                    };
                    transactions
                        .commit(locks, id, slot, after, on_commit)
                        .await?;
                    Ok(replies)
                }
                Err(reason) => {
                    transactions
                        .release(locks.held.into_keys().collect(), id)
                        .await;
                    Err(reason)
                }
            }
        });
        heartbeat.during(attempt).await
    }

    /// What has to follow the commit of the transactions that have these replies.
    pub(super) fn after_commit(&self, replies: &[Reply]) -> AfterCommit {
        let both = self.tickets.iter().zip(replies);
        let applied = both.filter(|(_, reply)| matches!(reply, Reply::Array(_)));
        let mut after = AfterCommit::default();
        applied.for_each(|(ticket, _)| after.add(&ticket.work));
        after
    }

    /// Some keys of the first transaction: if possible, those that all others have too. A ledger is beside one of them.
    fn common_keys(&self) -> Vec<Bytes> {
        if let Some((ledger, _)) = &self.tickets[0].work.forwarded {
            return vec![ledger.clone()];
        }
        let keys = self.tickets[0].work.keys.keys();
        let is_common = |key: &&Bytes| {
            self.tickets
                .iter()
                .all(|ticket| ticket.work.keys.contains_key(*key))
        };
        let common = Vec::from_iter(
            keys.clone()
                .filter(is_common)
                .take(KEYS_CONSIDERED)
                .cloned(),
        );
        if common.is_empty() {
            keys.take(KEYS_CONSIDERED).cloned().collect()
        } else {
            common
        }
    }

    /// Locks the keys and evaluates the transactions.
    pub(super) async fn prepare(
        &mut self,
        locks: &mut LockSet<'_>,
    ) -> Result<Vec<Reply>, RetryReason> {
        let inner = &self.transactions.0;
        // Keys are in the locks, in the decision and in the unlocks.
        let sizes = self.tickets.iter().map(|ticket| 2 * ticket.work.bytes);
        self.transactions.make_room_ahead(sizes.sum()).await;
        let mut wanted = 0;
        self.asked_at = None;
        loop {
            for ticket in &self.tickets[wanted..] {
                locks.want(&mut ticket.work.needs());
            }
            if wanted == 0 && self.rehearsals_left > 0 {
                locks.want_next();
            }
            wanted = self.tickets.len();
            if locks.advance().await? {
                break;
            }
            if locks.on_lock == OnLock::Wait {
                inner
                    .queues
                    .fill(self.queue, &mut self.tickets, OPEN_KEYS_MAX);
            }
        }
        if self
            .tickets
            .iter()
            .any(|ticket| ticket.work.forwarded.is_some())
        {
            self.read_ledgers(locks);
        }
        let clock = &inner.node.env.clock;
        let end = clock.monotonic() + inner.node.timeout / EVALUATIONS_PER_TIMEOUT;
        let mut replies = Vec::with_capacity(self.tickets.len());
        let mut bytes = 0;
        // All transactions of the group have arrived, so one count holds for all.
        let mut receivers = ReceiverCounts::new();
        while replies.len() < self.tickets.len() {
            let notes = Arc::clone(&self.tickets[replies.len()].work.notes);
            lock(&notes).host.receivers = receivers;
            let reply = self.evaluate(replies.len(), locks).await?;
            receivers = if reply.is_some() {
                std::mem::take(&mut lock(&notes).host.receivers)
            } else {
                ReceiverCounts::new()
            };
            bytes += reply.as_ref().map_or_default(Reply::bytes);
            replies.extend(reply);
            if bytes > SHORT_BYTES || locks.states.has_given() || clock.monotonic() >= end {
                inner
                    .queues
                    .put_back(self.queue, self.tickets.split_off(replies.len()));
            }
            tokio::task::consume_budget().await;
        }
        if let [only] = &self.tickets[..] {
            locks.staged_bytes_max = self.transactions.staged_bytes_max(&only.work);
        }
        while locks.supply(Needed::Writes).await? {}
        locks.recalls.closed().await;
        if locks.was_flushed() {
            return Err(RetryReason::Conflict);
        }
        Ok(replies)
    }

    /// Evaluates one transaction, and locks the keys that it has not declared. `None`: it has left the group.
    async fn evaluate(
        &mut self,
        place: usize,
        locks: &mut LockSet<'_>,
    ) -> Result<Option<Reply>, RetryReason> {
        let transactions = self.transactions;
        let queues = &transactions.0.queues;
        loop {
            if self.sets_aside(place, locks) {
                return Ok(None);
            }
            let ticket = &mut self.tickets[place];
            let now = self
                .asked_at
                .unwrap_or_else(|| transactions.0.updater.expiry_time());
            let shared = if ticket.work.finds_keys {
                locks.shared()
            } else {
                Vec::new()
            };
            ticket.work.grown_before = locks.grown;
            let basis = Basis::Known(&locks.states, &shared);
            let trial = match transactions
                .evaluate(&mut ticket.work, basis, now, ticket.until)
                .await
            {
                Ok(trial) => trial,
                Err(error) => {
                    self.tickets.remove(place).reply(Err(error));
                    return Ok(None);
                }
            };
            // A term has no stages.
            let gives = matches!(&trial.effect, Effect::Applied(_, states) if states.has_given());
            if (gives && ticket.work.is_of_term())
                || !transactions.add_receipt(&ticket.work, &trial.effect, locks)
            {
                self.tickets.remove(place).redirect(Location::Here);
                return Ok(None);
            }
            if matches!(trial.effect, Effect::Applied(..) | Effect::Refused(_)) {
                trial.report();
            }
            let made_up = match trial.effect {
                Effect::Applied(replies, states) => {
                    transactions.0.key_usage.learn(&ticket.work, &states);
                    locks.grown += states.growth.bytes();
                    locks.states.merge(*states);
                    return Ok(Some(Reply::Array(replies)));
                }
                Effect::Refused(reply) => return Ok(Some(reply)),
                Effect::Outgrown => continue,
                Effect::Lacking(states) => {
                    if self.asked_at.replace(now).is_none() {
                        Box::pin(self.rehearse(place + 1, locks, *states, now)).await;
                    }
                    locks
                        .supply(Needed::Replies(self.tickets[place].work.lacking_runs))
                        .await?;
                    continue;
                }
                Effect::NeedsKeys(states) => states,
            };
            // It moves only once: without its locks, the values that lead it to other keys could keep changing. If it has
            // declared no key, it needs another decision record.
            if ticket.work.reruns == 1
                && (locks.held.is_empty() || !queues.claim_more(self.queue, ticket))
            {
                transactions.enqueue(self.tickets.remove(place));
                return Ok(None);
            }
            locks.want(&mut ticket.work.needs());
            Box::pin(self.lock_undeclared(place, locks, *made_up, now)).await?;
        }
    }

    /// Takes the transaction at this place out of the group, if it cannot run in it. Returns whether it did.
    fn sets_aside(&mut self, place: usize, locks: &LockSet<'_>) -> bool {
        let work = &self.tickets[place].work;
        if let Some(elsewhere) = locks.refuses(work) {
            self.tickets.remove(place).redirect(elsewhere);
        } else if work.pace == Pace::Long && self.tickets.len() > 1 {
            // The others, and their keys, must not wait for it.
            let mut ticket = self.tickets.remove(place);
            ticket.is_alone = true;
            self.transactions
                .0
                .queues
                .put_back(self.queue, vec![ticket]);
        } else {
            return false;
        }
        true
    }

    /// Locks the keys that the transaction at this place has found, and those that later ones will probably use.
    async fn lock_undeclared(
        &mut self,
        place: usize,
        locks: &mut LockSet<'_>,
        made_up: States,
        now: Millis,
    ) -> Result<(), RetryReason> {
        if let Some(left) = self.rehearsals_left.checked_sub(1) {
            self.rehearsals_left = left;
            let found = Box::pin(self.rehearse(place + 1, locks, made_up, now)).await;
            locks.want(&mut found.iter().map(|key| (key, Need::Value)));
            locks.want_next();
        }
        self.asked_at = None;
        locks
            .states
            .remote()
            .for_each(|(_, state)| state.forget_calls());
        while !locks.advance().await? {}
        Ok(())
    }

    /// Runs the transactions from this place on without any effect, so that one exchange answers the calls of all on remote
    /// values, and one round locks the keys that they have not declared. Returns these keys.
    async fn rehearse(
        &self,
        first: usize,
        locks: &LockSet<'_>,
        made_up: States,
        now: Millis,
    ) -> Vec<Bytes> {
        let mut found = Vec::new();
        if first == self.tickets.len() {
            return found;
        }
        let node = &self.transactions.0.node;
        let end = node.env.clock.monotonic() + node.timeout / EVALUATIONS_PER_TIMEOUT;
        let mut all = locks.states.clone();
        all.merge(made_up);
        let shared = locks.shared();
        for ticket in self.tickets[first..]
            .iter()
            .take_while(|ticket| ticket.work.pace != Pace::Long)
        {
            if node.env.clock.monotonic() >= end {
                break;
            }
            let mut work = Work {
                reruns: 0,
                ..ticket.work.clone()
            };
            let trial = self.transactions.evaluate_once(
                &mut work,
                Basis::Known(&all, &shared),
                now,
                ticket.until,
            );
            match trial.await.map(|trial| trial.effect) {
                Ok(Effect::Applied(_, states) | Effect::Lacking(states)) => all.merge(*states),
                Ok(Effect::NeedsKeys(states)) => {
                    all.merge(*states);
                    let new = work
                        .needs()
                        .filter(|(key, _)| !locks.held.contains_key(*key));
                    found.extend(new.map(|(key, _)| key.clone()));
                }
                Ok(Effect::Refused(_) | Effect::Outgrown) | Err(_) => {}
            }
            tokio::task::consume_budget().await;
        }
        // Beyond that, the scripts would not get to see them.
        found.truncate(SHARED_KEYS_MAX.saturating_sub(locks.held.len() + OPEN_KEYS_MAX));
        found
    }

    pub(super) fn count(&self, replies: &[Reply]) {
        let stats = &self.transactions.0.stats;
        let both = self.tickets.iter().zip(replies);
        let writers =
            both.filter(|(ticket, reply)| !ticket.work.is_read && matches!(reply, Reply::Array(_)));
        stats
            .committed
            .fetch_add(writers.count() as u64, Ordering::Relaxed);
        stats.groups.fetch_add(1, Ordering::Relaxed);
    }
}

/// How many keys the transactions of a group may name.
const GROUP_KEYS_MAX: usize = 1_024;
/// Up to this size, a group that waits for a lock takes in further transactions. With many keys, one of theirs would
/// probably be held by a group that waits for this one.
const OPEN_KEYS_MAX: usize = 64;
/// After this part of the timeout, the remaining transactions are left to the next group.
const EVALUATIONS_PER_TIMEOUT: u32 = 8;
const PAUSES_MAX: u32 = 8;
const REHEARSALS_MAX: u32 = 6;

//! Decides an attempt, and unlocks its keys.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::locks::LockSet;
use super::messages::AfterCommit;
use super::placement::FEW_SLOTS;
use super::slots::DecisionSlot;
use super::{RetryReason, SHORT_BYTES, Transactions, not_applied};
use crate::consensus::{Unlocked, UpdateError};
use quorate_command::{Reply, Step, StepReply, Write};
use quorate_core::model::{TransactionId, lock};

impl Transactions {
    /// Commits the changes of the states and unlocks all keys. If there are changes, `on_commit` runs in between.
    /// It learns whether clients may get their replies now.
    pub(super) async fn commit(
        &self,
        locks: LockSet<'_>,
        id: TransactionId,
        slot: DecisionSlot,
        after: AfterCommit,
        on_commit: impl FnOnce(bool),
    ) -> Result<(), RetryReason> {
        let node = &self.0.node;
        if locks.held.is_empty() {
            after.publish().await;
            return Ok(());
        }
        // A native client may exit after its reply, and a single node would save nothing.
        let may_reply = locks.held.len() <= super::KEYS_AT_ONCE
            && node.service.is_some()
            && node.alone_in(&node.view.borrow()).is_none()
            && after.writer.is_none()
            && locks.keeps_listings();
        let keys = Vec::from_iter(locks.held.into_keys());
        let mut states = locks.states;
        let mut staged = Vec::new();
        if states.has_given() {
            match Box::pin(self.stage(id, states.take_given())).await {
                Ok(writes) => staged = writes,
                Err(reason) => {
                    self.release(keys, id).await;
                    return Err(reason);
                }
            }
        }
        let changed = keys.iter().filter_map(|key| states.of(key));
        let bytes: usize = changed.map(|state| state.held_bytes() + WRITE_BYTES).sum();
        let mut writes = if bytes.max(locks.bytes) > SHORT_BYTES {
            let writes = node.env.tasks.offload(move || states.writes()).await;
            // The node is stopping, and others abort the attempt.
            writes.map_err(|_| RetryReason::Failed(UpdateError::Overloaded))?
        } else {
            states.writes()
        };
        writes.append(&mut staged);
        if writes.is_empty() && !after.has_messages() {
            // If all keys were locked until now, the replies are right.
            return match self.release(keys, id).await {
                Unlocked::All => Ok(()),
                Unlocked::Some | Unlocked::Unknown => Err(RetryReason::Conflict),
            };
        }
        let decided = self.decide(id, &slot, &mut writes, locks.staged_bytes_max);
        if let Err(reason) = decided.await {
            if matches!(reason, RetryReason::Failed(UpdateError::Uncertain)) {
                // A node that finds a lock asks the decision record, so nobody may use it again.
                slot.abandon(id);
            } else {
                self.release(keys, id).await;
                Box::pin(self.0.updater.drop_stages(&writes)).await;
            }
            return Err(reason);
        }
        let bytes = bytes_of(&writes);
        let in_order = self.turn_to_publish(&after).await;
        after.publish().await;
        drop(in_order);
        let mut all = BTreeMap::from_iter(keys.iter().map(|key| (key.clone(), Write::Nothing)));
        all.extend(writes);
        let all = Vec::from_iter(all);
        let unlock = Box::pin(async {
            on_commit(may_reply);
            if self.may_be_cut(&slot) {
                return Unlocked::Unknown;
            }
            self.unlock_committed(id, &all, &after).await
        });
        let unlocked = self
            .0
            .unlocking
            .during(if may_reply { &keys } else { &[] }, unlock)
            .await;
        self.after_unlock(all, bytes, id, slot, unlocked);
        Ok(())
    }

    /// Frees a decision record with so many bytes for the next transaction, as soon as all its keys are unlocked.
    pub(super) fn after_unlock(
        &self,
        writes: Vec<(Bytes, Write)>,
        bytes: usize,
        id: TransactionId,
        slot: DecisionSlot,
        unlocked: Unlocked,
    ) {
        if bytes > kept_bytes(&slot) || unlocked == Unlocked::Unknown {
            let finish = self.clone().finish(writes, id, slot, unlocked);
            self.0.node.env.tasks.spawn(finish);
        }
    }

    async fn unlock_committed(
        &self,
        id: TransactionId,
        writes: &[(Bytes, Write)],
        after: &AfterCommit,
    ) -> Unlocked {
        let Some(notes) = &after.writer else {
            return self.0.updater.unlock(id, writes).await;
        };
        let mut written = BTreeMap::new();
        let unlocked = self
            .0
            .updater
            .unlock_noting(id, writes, Some(&mut written))
            .await;
        lock(notes).written = written;
        unlocked
    }

    /// Unlocks keys without changing them.
    pub(super) async fn release(&self, keys: Vec<Bytes>, id: TransactionId) -> Unlocked {
        let writes = Vec::from_iter(keys.into_iter().map(|key| (key, Write::Nothing)));
        self.0.updater.unlock(id, &writes).await
    }

    /// Writes the decision record. Up to `staged_bytes_max` of the values go into stages if it has no room for them. `Ok`: the attempt is committed.
    async fn decide(
        &self,
        id: TransactionId,
        slot: &DecisionSlot,
        writes: &mut [(Bytes, Write)],
        staged_bytes_max: usize,
    ) -> Result<(), RetryReason> {
        let updater = &self.0.updater;
        let bytes_max = self.written_bytes_max();
        if let Some(excess @ 1..) = bytes_of(writes).checked_sub(bytes_max) {
            Box::pin(self.stage_excess(id, writes, excess, staged_bytes_max)).await?;
        }
        let bytes = bytes_of(writes);
        if bytes > bytes_max {
            return Err(RetryReason::TooLarge(Ok(Reply::writes_too_much(
                bytes, bytes_max,
            ))));
        }
        self.make_room_ahead(bytes).await;
        if self.may_have_lost_locks(slot) {
            return Err(RetryReason::Conflict);
        }
        let step = |step| updater.step(id.decision_key(), step, self.step_deadline());
        let mut decided = step(Step::Commit(id.number, writes.to_vec())).await;
        let error = decided.as_ref().err().copied();
        if error.is_some() {
            // It may be committed. Nothing can be said before that is known.
            decided = step(Step::Abort(id.number, id.decision_key())).await;
        }
        match (decided, error) {
            (Ok(Reply::Step(StepReply::Committed(_))), _) => Ok(()),
            (Ok(_), None) => Err(RetryReason::Conflict),
            (Ok(_), Some(error)) => Err(RetryReason::Failed(not_applied(error))),
            (Err(_), _) => Err(RetryReason::Failed(UpdateError::Uncertain)),
        }
    }

    /// Unlocks keys of a committed transaction that could not be unlocked, and frees the memory of the decision record.
    async fn finish(
        self,
        writes: Vec<(Bytes, Write)>,
        id: TransactionId,
        slot: DecisionSlot,
        unlocked: Unlocked,
    ) {
        let updater = &self.0.updater;
        let env = &self.0.node.env;
        if unlocked != Unlocked::Unknown {
            let finish = Step::Finish(id.number);
            let _kept_until_the_next = updater
                .step(id.decision_key(), finish, self.step_deadline())
                .await;
            return;
        }
        let end = env.clock.monotonic() + FINISH_MAX;
        sleep(self.0.node.timeout).await;
        // By what the record says now: a crash of all members may have undone the commit.
        while (self.may_be_cut(&slot) && !Box::pin(updater.conclude_earlier(id)).await)
            || !Box::pin(updater.conclude(id)).await
        {
            if env.clock.monotonic() >= end {
                // Others unlock them when they are used next.
                return slot.abandon(id);
            }
            sleep(self.0.node.timeout).await;
        }
        self.release(writes.into_iter().map(|(key, _)| key).collect(), id)
            .await;
    }
}

/// The most that a decision record with these writes takes.
pub(super) fn decision_bytes<'a>(writes: impl Iterator<Item = (&'a Bytes, &'a Write)>) -> usize {
    let sizes = writes.map(|(key, write)| key.len() + write.bytes() + WRITE_BYTES);
    WRITE_BYTES + sizes.sum::<usize>()
}

fn bytes_of(writes: &[(Bytes, Write)]) -> usize {
    decision_bytes(writes.iter().map(|(key, write)| (key, write)))
}

/// A large ring has thousands of decision records for each node.
const fn kept_bytes(slot: &DecisionSlot) -> usize {
    if slot.number() & !TransactionId::TERM_SLOT > FEW_SLOTS {
        KEPT_BYTES / 16
    } else {
        KEPT_BYTES
    }
}

/// Decision records with more are emptied after use.
const KEPT_BYTES: usize = 4 * 1024;
/// How long a node tries to unlock the keys of a committed transaction itself.
const FINISH_MAX: Duration = Duration::from_secs(60);
/// The encoding of a write is at most this much longer than its key and value.
const WRITE_BYTES: usize = 32;

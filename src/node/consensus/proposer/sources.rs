//! Brings the value of another key to a step that needs it: see `command/state/given.rs`.
//!
//! The proposer of the step does that before it queues it, so other updates of the key go on meanwhile.

use std::sync::Weak;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::oneshot;

use super::batch::KEYS_TOGETHER_MAX;
use super::large::LargeTurns;
use crate::consensus::{Inner, UpdateError, Updater};
use crate::context::NodeContext;
use quorate_command::{Change, Context, Limit, State, Step, Write};
use quorate_core::model::{Database, Headroom, HlcTime, Millis, NodeTag, TransactionId};
use quorate_core::wire::Refusal;
use quorate_env::ComputeError;
use quorate_protocol::{Updated, Updates};

/// How a proposer reads other keys.
pub(in crate::consensus) struct Sources {
    updater: Weak<Inner>,
    turns: LargeTurns,
}

impl Sources {
    pub(in crate::consensus) fn new(updater: &Weak<Inner>, node: &NodeContext) -> Self {
        Self {
            updater: Weak::clone(updater),
            turns: LargeTurns::new(&node.memory),
        }
    }

    /// Submits a step that has a source, as soon as it has the value of that.
    pub(in crate::consensus) fn submit(
        &self,
        key: Bytes,
        updates: Updates,
        until: HlcTime,
    ) -> Result<oneshot::Receiver<Updated>, Refusal> {
        let updater = Updater(self.updater.upgrade().ok_or(Refusal::Busy)?);
        let node = &updater.0.node;
        // Only a member is sure to have the memory.
        if node.service.is_none() || node.neighbours.is_proxy() {
            return Err(Refusal::Busy);
        }
        let (reply_to, reply) = oneshot::channel();
        let tasks = node.env.tasks.clone();
        tasks.spawn(Box::pin(async move {
            let updated = updater.propose_with_source(key, updates, until).await;
            let _gone = reply_to.send(updated.unwrap_or_else(Updated::refused));
        }));
        Ok(reply)
    }
}

impl Updater {
    async fn propose_with_source(
        &self,
        key: Bytes,
        mut updates: Updates,
        until: HlcTime,
    ) -> Result<Updated, Refusal> {
        let proposer = &self.0.proposer;
        let Some(Change::Step(step)) = updates.changes.pop() else {
            return Err(Refusal::Busy);
        };
        let (source, bytes) = step.source().ok_or(Refusal::Busy)?;
        let _turn = proposer.sources().turns.take(bytes).await;
        if proposer.now() >= until.millis() {
            return Err(Refusal::TooLate);
        }
        let found = self.read_source(source).await.map_err(|_| Refusal::Busy)?;
        let step = self.replay(move |context| step.with_source(found, context));
        let step = step.await.map_err(|_| Refusal::Busy)?;
        updates.changes.push(Change::Step(step));
        let reply = proposer.submit(key, updates, until)?;
        // Without a reply, the node is stopping.
        Ok(reply.await.unwrap_or(Updated::Unknown))
    }

    /// The state of a key, behind any lock. The value is taken from this node's copy if possible.
    async fn read_source(&self, key: &Bytes) -> Result<State, UpdateError> {
        let node = &self.0.node;
        let read = |change| {
            self.repeat(
                key.clone(),
                change,
                node.env.clock.monotonic() + node.timeout,
            )
        };
        let mut reply = Box::pin(read(Change::ReadUpTo(0, Some(NOBODY)))).await?;
        if let Some(summary) = reply.omitted() {
            let own = self.own_or_remote(key, &reply, summary).await;
            if !own.is_remote() {
                return Ok(own);
            }
            reply = Box::pin(read(Change::ReadAfter(NOBODY))).await?;
        }
        let state = State::of_reply(&reply, None).ok_or(UpdateError::Unanswered)?;
        Ok(state.keeping_content(true))
    }

    /// Runs work on the thread pool that repeats the calls of a transaction. Each of those has its own time and seed.
    pub(crate) async fn replay<T: Send + 'static>(
        &self,
        work: impl FnOnce(Context<'_>) -> T + Send + 'static,
    ) -> Result<T, ComputeError> {
        let node = &self.0.node;
        let value_bytes_max = node.result_bytes_max();
        let bounds = node.bounds(Headroom::UNLIMITED);
        let lead = node.lead();
        let replay = move |limit: &Limit| {
            work(Context {
                now: Millis(0),
                lead,
                database: Database::default(),
                value_bytes_max,
                bounds: &bounds,
                seed: 0,
                limit,
            })
        };
        Box::pin(node.env.compute_update(replay)).await
    }

    /// Deletes the stages of writes that are done, or will never be.
    pub(crate) async fn drop_stages(&self, writes: &[(Bytes, Write)]) {
        for round in writes.chunks(KEYS_TOGETHER_MAX) {
            let stages = round.iter().filter_map(|(_, write)| match write {
                Write::Staged(staged) => Some(self.drop_stage(staged.stage.clone())),
                _ => None,
            });
            join_all(stages).await;
        }
    }

    /// Deletes a stage. If that fails, its homes do it later.
    pub(crate) async fn drop_stage(&self, stage: Bytes) {
        let until = self.0.node.env.clock.monotonic() + self.0.node.timeout;
        let _left = Box::pin(self.repeat(stage, Change::Delete, until)).await;
    }
}

/// Whether updates are for [`Sources::submit`].
pub(in crate::consensus) fn have_source(updates: &Updates) -> bool {
    matches!(&updates.changes[..], [Change::Step(step)] if Step::source(step).is_some())
}

/// A read that waits only for this transaction waits for none.
pub(in crate::consensus) const NOBODY: TransactionId = TransactionId {
    coordinator: NodeTag(0),
    slot: 0,
    number: 0,
};

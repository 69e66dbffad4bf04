//! The steps of transactions, and updates that wait for a key that a transaction has locked.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use super::attempt::{Attempt, applied};
use super::routes::Route;
use super::together::Tried;
use super::{UpdateError, Updater};
use crate::command::{Change, Reply, Step, StepReply, Write};
use crate::model::{KeyLock, NodeTag};
use crate::protocol::Updated;
use crate::wire::Refusal;

/// The result of a step.
pub(in crate::node) type Stepped = Result<Reply, UpdateError>;

/// How long the updates of a key have waited for a lock.
#[derive(Debug, Default)]
pub(in crate::node) struct LockWait {
    tries: u32,
    since: Option<Instant>,
}

impl Updater {
    /// Waits a moment for a key that is locked. Returns `false` if that has lasted too long.
    pub(in crate::node) async fn wait_for_unlock(
        &self,
        key: &Bytes,
        lock: KeyLock,
        waited: &mut LockWait,
    ) -> bool {
        let parts = &self.0.parts;
        let now = parts.env.clock.monotonic();
        let since = *waited.since.get_or_insert(now);
        if now >= since + parts.timeout {
            return false;
        }
        waited.tries += 1;
        if waited.tries > UNASKED_TRIES {
            self.settle(key, lock, since + parts.timeout).await;
        }
        let pause = PAUSE_MIN * waited.tries.min(PAUSES_MAX);
        let pause = pause.mul_f64(0.5 + parts.env.rng.fraction());
        sleep_until(parts.env.clock.monotonic() + pause).await;
        true
    }

    /// Unlocks a key if the transaction that has locked it is decided. If it has lasted so long that its coordinator may be
    /// gone, it is aborted first.
    pub(in crate::node) async fn settle(&self, key: &Bytes, lock: KeyLock, until: Instant) {
        let parts = &self.0.parts;
        let now = parts.clock.read(parts.env.clock.wall()).millis();
        let age = Duration::from_millis(now.0.saturating_sub(lock.begun.millis().0));
        let number = lock.id.number;
        let ask = match age > parts.timeout / 2 {
            true => Step::Abort(number, key.clone()),
            false => Step::Inspect(number, key.clone()),
        };
        let write = match self.step(lock.id.decision_key(), ask, until).await {
            Ok(Reply::Step(StepReply::Committed(write))) => write,
            Ok(Reply::Step(StepReply::Aborted | StepReply::Finished)) => Write::Nothing,
            _ => return,
        };
        // If this fails, the next update that finds the lock tries again.
        let _unlocked = self
            .step(key.clone(), Step::Unlock(lock.id, write), until)
            .await;
    }

    /// Carries out steps, each on a key of its own, all at the same time. Returns the replies in the same order.
    pub(in crate::node) async fn steps(
        &self,
        steps: Vec<(Bytes, Step)>,
        until: Instant,
    ) -> Vec<Stepped> {
        let now = self.0.parts.env.clock.monotonic();
        let mut results: Vec<Option<Stepped>> = steps.iter().map(|_| None).collect();
        let (mut batch, mut places) = (Vec::new(), Vec::new());
        for (place, (key, step)) in steps.iter().enumerate() {
            let attempt = self.step_attempt(key, step.clone());
            if !attempt.is_alone() && self.0.proposer.route(key, now) != Route::FirstHome {
                batch.push((key.clone(), attempt.updates));
                places.push(place);
            }
        }
        let report = |number: usize, tried| {
            if let Tried::Applied(_, Updated::Applied(replies)) = tried {
                results[places[number]] = applied(replies).into_iter().next();
            }
        };
        // Boxed: its state is large.
        Box::pin(self.0.proposer.try_together(batch, report)).await;
        let left = steps.into_iter().zip(&results);
        let left = left.filter_map(|(step, result)| result.is_none().then_some(step));
        let mut left: Vec<_> = left
            .map(|(key, step)| self.step_aside(key, step, until))
            .collect();
        left.reverse();
        for result in &mut results {
            if result.is_none()
                && let Some(reply) = left.pop()
            {
                // Without a reply, the node is stopping.
                *result = reply.await.ok();
            }
        }
        let results = results.into_iter();
        results
            .map(|result| result.unwrap_or(Err(UpdateError::Uncertain)))
            .collect()
    }

    /// Carries out a step in a task of its own.
    fn step_aside(&self, key: Bytes, step: Step, until: Instant) -> oneshot::Receiver<Stepped> {
        let (reply_to, reply) = oneshot::channel();
        let this = self.clone();
        self.0.parts.env.tasks.spawn(Box::pin(async move {
            let _gone = reply_to.send(this.step(key, step, until).await);
        }));
        reply
    }

    /// Carries out a step. While its result is unknown, it is repeated, which does no harm.
    pub(in crate::node) async fn step(&self, key: Bytes, step: Step, until: Instant) -> Stepped {
        let env = &self.0.parts.env;
        let mut pause = PAUSE_MIN;
        loop {
            let attempt = self.step_attempt(&key, step.clone());
            let result = match Box::pin(self.carry_out(&key, attempt)).await {
                Ok(results) => results.into_iter().next(),
                Err(error) => Some(Err(error)),
            };
            let result = result.unwrap_or(Err(UpdateError::Uncertain));
            let is_final = match result {
                Ok(_) => true,
                Err(UpdateError::NotApplied(why)) => why.refusal.is_some_and(Refusal::is_final),
                Err(_) => false,
            };
            let now = env.clock.monotonic();
            if is_final || now + pause >= until {
                return result;
            }
            sleep_until(now + pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Steps have an identity of their own: they do not wait for the other updates of their key that this node sends.
    fn step_attempt(&self, key: &Bytes, step: Step) -> Attempt {
        let mut attempt = self.attempt(key, vec![Change::Step(step)]);
        let id = &mut attempt.updates.id;
        id.coordinator = NodeTag(id.coordinator.0.rotate_left(32));
        attempt
    }
}

/// Most transactions end within a few round trips. So often an update is tried again before it is asked what is decided.
const UNASKED_TRIES: u32 = 2;
const PAUSE_MIN: Duration = Duration::from_micros(500);
const PAUSE_MAX: Duration = Duration::from_millis(50);
const PAUSES_MAX: u32 = 8;

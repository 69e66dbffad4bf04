//! The steps of transactions.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join, join_all};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use super::attempt::Attempt;
use super::proposer::batch::{KEYS_TOGETHER_MAX, Tried};
use super::proposer::sources::NOBODY;
use super::{UpdateError, Updater};
use quorate_command::{Change, Reply, Sighting, Step, StepReply, Write};
use quorate_core::model::{Backoff, NodeTag, TransactionId, lock};
use quorate_core::wire::Refusal;
use quorate_protocol::{ProposerChoice, Updated};

/// The result of a step.
pub(crate) type Stepped = Result<Reply, UpdateError>;

/// What came of unlocking the keys of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Unlocked {
    All,
    /// Others have unlocked, overwritten or flushed some of them before.
    Some,
    /// Some may still be locked.
    Unknown,
}

/// The leases that steps have recalled. A transaction waits for them once, after all its rounds. So if a holder is lost, these
/// rounds and the time in which its leases run out overlap.
#[derive(Default)]
pub(crate) struct Recalls(Mutex<Vec<BoxFuture<'static, ()>>>);

impl Recalls {
    pub(crate) async fn closed(&self) {
        let open = std::mem::take(&mut *lock(&self.0));
        join_all(open).await;
    }
}

impl Updater {
    /// Unlocks the keys of a transaction that is decided, with what it has written to them.
    pub(crate) async fn unlock(&self, id: TransactionId, writes: &[(Bytes, Write)]) -> Unlocked {
        self.unlock_noting(id, writes, None).await
    }

    /// Like [`Self::unlock`], and `written` gets the keys that the unlock has changed, as they were right afterwards.
    pub(crate) async fn unlock_noting(
        &self,
        id: TransactionId,
        writes: &[(Bytes, Write)],
        mut written: Option<&mut BTreeMap<Bytes, Sighting>>,
    ) -> Unlocked {
        let step = if written.is_some() {
            Step::UnlockAndShow
        } else {
            Step::Unlock
        };
        let node = &self.0.node;
        let mut unlocked = Unlocked::All;
        let recalls = Recalls::default();
        for round in writes.chunks(KEYS_TOGETHER_MAX) {
            let steps = round
                .iter()
                .map(|(key, write)| (key.clone(), step(id, write.clone())));
            let until = node.env.clock.monotonic() + node.timeout;
            let replies = self.steps(steps.collect(), until, &recalls).await;
            if replies.iter().all(Result::is_err) {
                // This node is probably cut off, and each further round would take a timeout.
                return Unlocked::Unknown;
            }
            let is_done = |((_, write), reply): &(&(Bytes, Write), &Stepped)| {
                matches!(write, Write::Staged(_)) && reply.is_ok()
            };
            let done = round.iter().zip(&replies).filter(is_done);
            let done = Vec::from_iter(done.map(|(write, _)| write.clone()));
            if !done.is_empty() {
                Box::pin(self.drop_stages(&done)).await;
            }
            for ((key, _), reply) in round.iter().zip(replies) {
                if let (Some(written), Ok(Some(seen))) =
                    (&mut written, reply.as_ref().map(Reply::sighting))
                {
                    written.insert(key.clone(), seen);
                    continue;
                }
                unlocked = unlocked.max(match reply {
                    Ok(Reply::Step(StepReply::Unlocked(true))) => Unlocked::All,
                    Ok(_) => Unlocked::Some,
                    Err(_) => Unlocked::Unknown,
                });
            }
        }
        let has_recalls = !lock(&recalls.0).is_empty();
        if has_recalls && id.may_be_term() {
            // No client waits for this, and the locks have ended all leases before the commit. This lets new ones begin.
            node.env.tasks.spawn(async move { recalls.closed().await });
        } else {
            recalls.closed().await;
        }
        unlocked
    }

    /// Carries out steps, each on a key of its own, all at the same time. Returns the replies in the same order.
    ///
    /// Nothing that follows from them may be shown to a client, or committed, before the leases of these keys have ended too:
    /// see [`Recalls`].
    pub(crate) async fn steps(
        &self,
        steps: Vec<(Bytes, Step)>,
        until: Instant,
        recalls: &Recalls,
    ) -> Vec<Stepped> {
        let now = self.0.node.env.clock.monotonic();
        // Without a reply, the node is stopping.
        let mut results = vec![Err(UpdateError::Uncertain); steps.len()];
        let mut batch = Vec::new();
        let mut places = Vec::new();
        let mut aside = Vec::new();
        let mut forwarded = BTreeMap::<NodeTag, (Vec<usize>, Vec<_>)>::new();
        for (place, (key, step)) in steps.iter().enumerate() {
            let mut attempt = self.step_attempt(key, Change::Step(step.clone()));
            let is_short = !attempt.is_alone() && step.source().is_none();
            if is_short && self.choice_for_key(key, now) == ProposerChoice::Own {
                batch.push((key.clone(), attempt.updates));
                places.push(place);
            } else if is_short
                && let Some(home) = self.next_proposer(key, &mut attempt, &[])
                && home != self.0.node.self_tag
            {
                let (places, steps) = forwarded.entry(home).or_default();
                places.push(place);
                steps.push((key, attempt));
            } else {
                aside.push((place, self.step_aside(key.clone(), step.clone(), until)));
            }
        }
        let to_homes = forwarded
            .iter()
            .map(|(home, (_, steps))| Box::pin(self.forward_together(*home, steps)));
        let report = |number: usize, tried| {
            let place = places[number];
            let (key, step) = &steps[place];
            if matches!(
                tried,
                Tried::Left {
                    is_preempted: true,
                    ..
                }
            ) {
                self.0.proposer.on_preempted(key);
            }
            if let Tried::Applied(_, Updated::Applied(mut replies)) = tried
                && let Some(reply) = replies.pop()
            {
                results[place] = Ok(reply);
            } else {
                aside.push((place, self.step_aside(key.clone(), step.clone(), until)));
            }
        };
        // Boxed: its state is large.
        let own = Box::pin(self.0.proposer.try_together(batch, report));
        let ((), replies) = join(own, join_all(to_homes)).await;
        let places = forwarded.values().flat_map(|(places, _)| places);
        for (&place, reply) in places.zip(replies.into_iter().flatten()) {
            let (key, step) = &steps[place];
            match reply {
                Some(reply) => results[place] = Ok(reply),
                None => aside.push((place, self.step_aside(key.clone(), step.clone(), until))),
            }
        }
        for (place, reply) in aside {
            if let Ok(reply) = reply.await {
                results[place] = reply;
            }
        }
        lock(&recalls.0).extend(self.recalls_closed(steps.iter().map(|(key, _)| key)));
        results
    }

    /// Carries out a step in a task of its own.
    fn step_aside(&self, key: Bytes, step: Step, until: Instant) -> oneshot::Receiver<Stepped> {
        let (reply_to, reply) = oneshot::channel();
        let this = self.clone();
        self.0.node.env.tasks.spawn(Box::pin(async move {
            let _gone = reply_to.send(this.step(key, step, until).await);
        }));
        reply
    }

    /// Carries out a step. While its result is unknown, it is repeated, which does no harm.
    pub(crate) async fn step(&self, key: Bytes, step: Step, until: Instant) -> Stepped {
        self.repeat(key, Change::Step(step), until).await
    }

    /// Reads a key that this node's transaction has locked. To lock it again would be wrong for a term: others may have ended
    /// that, and then its writes would be applied twice.
    pub(crate) async fn read_locked(&self, key: Bytes, until: Instant) -> Stepped {
        self.repeat(key, Change::ReadAfter(NOBODY), until).await
    }

    pub(super) async fn repeat(&self, key: Bytes, change: Change, until: Instant) -> Stepped {
        let env = &self.0.node.env;
        let mut backoff = BACKOFF;
        loop {
            let attempt = self.step_attempt(&key, change.clone());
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
            let pause = backoff.take();
            if is_final || now + pause >= until {
                return result;
            }
            sleep_until(now + pause).await;
        }
    }

    /// Steps have an identity of their own: they do not wait for the other updates of their key that this node sends.
    fn step_attempt(&self, key: &Bytes, step: Change) -> Attempt {
        let mut attempt = self.attempt(key, vec![step]);
        let id = &mut attempt.updates.id;
        id.coordinator = NodeTag(id.coordinator.0.rotate_left(32));
        attempt
    }
}

const BACKOFF: Backoff = Backoff::new(Duration::from_micros(500), Duration::from_millis(50));

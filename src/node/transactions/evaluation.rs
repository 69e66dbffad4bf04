//! Runs the commands of a transaction on the states of its keys.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::Instant;

use super::work::Work;
use super::{SHORT_BYTES, Transactions};
use crate::consensus::UpdateError;
use quorate_command::{Context, Limit, Reply, State, States, apply_all_in};
use quorate_core::model::{Database, Millis, lock};

/// The result of running the commands once.
pub(super) enum Effect {
    /// The replies, and the new states of the transaction's keys.
    Applied(Vec<Reply>, Box<States>),
    /// Nothing is to be written, and this is the reply.
    Refused(Reply),
    /// Scripts have used further keys, which were added to the work.
    NeedsKeys,
    /// The evaluation lacks parts of remote values. The states are made up, but show what later transactions will
    /// probably ask.
    Lacking(Box<States>),
}

impl Transactions {
    /// Runs the commands on a clone of their keys' states.
    pub(super) async fn evaluate(
        &self,
        work: &mut Work,
        all: &States,
        now: Millis,
        until: Instant,
    ) -> Result<Effect, UpdateError> {
        for _ in 0..COUNTS_MAX {
            let effect = self.evaluate_once(work, all, now, until).await?;
            if matches!(effect, Effect::NeedsKeys | Effect::Lacking(_))
                || !work.count_receivers().await
            {
                return Ok(effect);
            }
        }
        Ok(Effect::Refused(Reply::error(
            "ERR the channels of the script depend on the replies to PUBLISH too often; nothing was changed",
        )))
    }

    async fn evaluate_once(
        &self,
        work: &mut Work,
        all: &States,
        now: Millis,
        until: Instant,
    ) -> Result<Effect, UpdateError> {
        let mut states = Box::new(all.part(work.keys.keys().cloned(), now));
        lock(&work.notes).host.begin();
        let replied;
        (states, replied) = if work.is_valid(&states) {
            if work.has_script {
                states.set_listings(&work.listings);
                states.set_guess(self.guess(work));
            }
            self.run_slices(work, states, now, until).await?
        } else {
            (states, Err(Reply::NoArray))
        };
        if work
            .keys
            .keys()
            .filter_map(|key| all.of(key))
            .any(State::is_lacking)
        {
            lock(&work.notes).host.replay_times();
            return Ok(Effect::Lacking(states));
        }
        let missing = states.missing();
        if !missing.is_empty() {
            self.0.stats.reruns.fetch_add(1, Ordering::Relaxed);
            work.add_undeclared(missing);
            return self.check(work).map(|()| Effect::NeedsKeys);
        }
        let mut notes = lock(&work.notes);
        notes.unlisted = states.unlisted();
        notes.messages = states.messages();
        Ok(replied.map_or_else(Effect::Refused, |replies| Effect::Applied(replies, states)))
    }

    /// Returns the states, and the replies or the reason why nothing may be written.
    async fn run_slices(
        &self,
        work: &Work,
        mut states: Box<States>,
        now: Millis,
        until: Instant,
    ) -> Result<(Box<States>, Result<Vec<Reply>, Reply>), UpdateError> {
        let env = &self.0.node.env;
        let seed = work.seed;
        let value_bytes_max = self.0.node.result_bytes_max();
        let held = work.keys.keys().filter_map(|key| states.of(key));
        let longest = held
            .filter(|state| !state.is_remote())
            .map(State::held_bytes)
            .max()
            .unwrap_or(0);
        let is_slow = work.is_slow || longest.saturating_mul(work.uses) > SHORT_BYTES;
        let mut replies = Vec::new();
        let mut bytes = 0;
        for slice in 0..work.slices.len() {
            if env.clock.monotonic() >= until {
                return Ok((states, Err(Reply::error(TOO_SLOW))));
            }
            let slices = Arc::clone(&work.slices);
            let notes = Arc::clone(&work.notes);
            let run = move |limit: &Limit| {
                let context = Context {
                    now,
                    database: Database::default(),
                    value_bytes_max,
                    seed,
                    limit,
                };
                let host = &mut lock(&notes).host;
                let replied = apply_all_in(&slices[slice], &mut states, host, context);
                (states, replied)
            };
            let replied;
            (states, replied) = if is_slow {
                let ran = env.compute_update(run).await;
                ran.map_err(|_no_thread| UpdateError::Overloaded)?
            } else {
                run(&Limit::at_once())
            };
            match replied {
                Ok(more) => {
                    bytes += more.iter().map(Reply::bytes).sum::<usize>();
                    self.check_read(bytes)?;
                    if work
                        .replies_max
                        .is_some_and(|most| bytes > most || states.has_refused_message())
                    {
                        return Ok((states, Err(Reply::NoArray)));
                    }
                    replies.extend(more);
                }
                Err(reply) => return Ok((states, Err(reply))),
            }
        }
        Ok((states, Ok(replies)))
    }
}

/// Each costs a round trip while keys are locked. Most scripts need one.
const COUNTS_MAX: usize = 256;
const TOO_SLOW: &str =
    "ERR the transaction took longer than 30 times request_timeout; nothing was changed";

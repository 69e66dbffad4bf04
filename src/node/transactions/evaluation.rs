//! Runs the commands of a transaction on the states of its keys.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::time::Instant;

use super::Transactions;
use super::work::Work;
use crate::consensus::UpdateError;
use quorate_command::PANICKED;
use quorate_command::{
    Context, Limit, OUT_OF_MEMORY, Pace, Reply, States, TOOK_LONG, apply_all_in,
};
use quorate_core::model::{Database, Millis, lock};
use quorate_env::Paced;

/// The result of running the commands once.
pub(super) enum Effect {
    /// The replies, and the new states of the transaction's keys.
    Applied(Vec<Reply>, Box<States>),
    /// Nothing is to be written, and this is the reply.
    Refused(Reply),
    /// Scripts have used further keys, which were added to the work. The states are made up, but show what later
    /// transactions will probably do.
    NeedsKeys(Box<States>),
    /// The evaluation lacks parts of remote values. The states are made up too.
    Lacking(Box<States>),
    /// The commands need the next pace, which the work now has.
    Outgrown,
}

/// The states on which a transaction runs.
#[derive(Clone, Copy)]
pub(super) enum Basis<'a> {
    /// The work's own keys among these states, and the listed ones if it finds keys. Any other key is guessed.
    Known(&'a States, &'a [Bytes]),
    /// The states in the store of a node that is alone.
    Stored(&'a States),
}

/// One run of the commands.
pub(super) struct Trial {
    pub(super) effect: Effect,
    /// The limits of each slice, which know the commands that scripts have called.
    slices: Vec<Paced>,
}

impl Trial {
    /// The run counts: `MONITOR` and the statistics learn of its commands.
    pub(super) fn report(&self) {
        self.slices.iter().for_each(Paced::report);
    }
}

impl Transactions {
    /// Runs the commands on a clone of their keys' states, until they know the replies to their `PUBLISH` commands.
    pub(super) async fn evaluate(
        &self,
        work: &mut Work,
        basis: Basis<'_>,
        now: Millis,
        until: Instant,
    ) -> Result<Trial, UpdateError> {
        for _ in 0..COUNTS_MAX {
            let trial = self.evaluate_once(work, basis, now, until).await?;
            let is_complete = matches!(trial.effect, Effect::Applied(..) | Effect::Refused(_));
            if !is_complete || !work.count_receivers().await {
                return Ok(trial);
            }
        }
        Ok(Trial {
            effect: Effect::Refused(Reply::error(
                "ERR the channels of the script depend on the replies to PUBLISH too often; nothing was changed",
            )),
            slices: Vec::new(),
        })
    }

    /// Like [`Self::evaluate`], but the receivers of `PUBLISH` may be guessed.
    pub(super) async fn evaluate_once(
        &self,
        work: &mut Work,
        basis: Basis<'_>,
        now: Millis,
        until: Instant,
    ) -> Result<Trial, UpdateError> {
        self.await_witnesses(&work.watched).await;
        let mut states = Box::new(match basis {
            Basis::Stored(states) => states.clone(),
            Basis::Known(all, _) if !work.finds_keys => all.part(work.keys.keys().cloned(), now),
            Basis::Known(all, shared) => {
                let mut states = all.part(work.keys.keys().chain(shared).cloned(), now);
                states.set_guess(self.guess(work));
                if work.awaits_answers() {
                    self.set_askers(&states);
                }
                states
            }
        });
        states.set_listings(&work.listings);
        lock(&work.notes).host.begin();
        let mut slices = Vec::new();
        let replied;
        (states, replied) = if work.is_valid(&states) {
            self.run_slices(work, states, now, until, &mut slices)
                .await?
        } else {
            (states, Err(Reply::NoArray))
        };
        let is_lacking = matches!(basis, Basis::Known(all, _) if all.remote().any(|(_, state)| state.is_lacking()));
        let missing = states.missing();
        let effect = if is_lacking {
            lock(&work.notes).host.replay_times();
            work.lacking_runs += 1;
            Effect::Lacking(states)
        } else if !missing.is_empty() {
            self.0.stats.reruns.fetch_add(1, Ordering::Relaxed);
            work.add_undeclared(missing);
            self.check(work)?;
            Effect::NeedsKeys(states)
        } else if slices.last().is_some_and(|paced| paced.limit.is_outgrown()) {
            work.pace = work.pace.next();
            Effect::Outgrown
        } else {
            let mut notes = lock(&work.notes);
            notes.unlisted = states.unlisted();
            notes.messages = states.messages();
            replied.map_or_else(Effect::Refused, |replies| Effect::Applied(replies, states))
        };
        Ok(Trial { effect, slices })
    }

    /// Returns the states, and the replies or the reason why nothing may be written.
    async fn run_slices(
        &self,
        work: &Work,
        mut states: Box<States>,
        now: Millis,
        until: Instant,
        limits: &mut Vec<Paced>,
    ) -> Result<(Box<States>, Result<Vec<Reply>, Reply>), UpdateError> {
        let env = &self.0.node.env;
        let seed = work.seed;
        let bounds = self.bounds(work);
        let value_bytes_max = self.0.node.result_bytes_max();
        // A script must not wait on the thread of its request.
        let pace = work
            .pace
            .max(if work.reads_remote() || work.awaits_answers() {
                Pace::Pooled
            } else {
                Pace::Brief
            });
        let mut replies = Vec::new();
        let mut bytes = 0;
        let mut memory = 0;
        for slice in 0..work.slices.len() {
            if env.clock.monotonic() >= until {
                return Ok((
                    states,
                    Err(Reply::Error(format!(
                        "{TOOK_LONG} 30 times request_timeout; nothing was changed"
                    ))),
                ));
            }
            let slices = Arc::clone(&work.slices);
            let notes = Arc::clone(&work.notes);
            let lead = self.0.node.lead();
            let tasks = env.tasks.clone();
            let run = move |limit: &Limit| {
                let context = Context {
                    now,
                    lead,
                    database: Database::default(),
                    value_bytes_max,
                    bounds: &bounds,
                    seed,
                    limit,
                };
                let host = &mut lock(&notes).host;
                let apply = || apply_all_in(&slices[slice], &mut states, host, context);
                let replied = tasks.panics().contain(apply);
                (
                    states,
                    replied.unwrap_or_else(|| Err(Reply::error(PANICKED))),
                )
            };
            let ran = env.run_at(pace, until, run).await;
            let (replied, paced);
            ((states, replied), paced) = ran.map_err(|_| UpdateError::Overloaded)?;
            limits.push(paced);
            match replied {
                Ok(more) => {
                    bytes += more.iter().map(Reply::bytes).sum::<usize>();
                    memory += more.iter().map(Reply::memory).sum::<usize>();
                    self.check_read(memory)?;
                    if work.replies_max.is_some_and(|most| bytes > most) {
                        return Ok((states, Err(Reply::NoArray)));
                    }
                    replies.extend(more);
                }
                Err(reply) => return Ok((states, Err(reply))),
            }
        }
        if !states.growth.fits(bounds.headroom) {
            return Ok((states, Err(Reply::error(OUT_OF_MEMORY))));
        }
        Ok((states, Ok(replies)))
    }
}

/// Each costs a round trip while keys are locked. Most scripts need one.
const COUNTS_MAX: usize = 256;

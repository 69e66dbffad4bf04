//! Gets what a transaction lacks of the large values that stay on their homes: see `command/state/remote.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::future::join_all;

use super::allowance::LargeTurn;
use super::{KEYS_AT_ONCE, RetryReason, Transactions, Work, not_applied};
use crate::consensus::{Recalls, UpdateError};
use quorate_command::{Asker, Change, Lack, RemoteCalls, State, States, Step};
use quorate_core::model::KeyLock;

/// What a transaction needs of its remote values.
#[derive(Clone, Copy)]
pub(super) enum Needed {
    /// What its last run has lacked, after so many runs that have lacked something.
    Replies(u32),
    /// What it writes.
    Writes,
}

/// What has to come from the homes.
#[derive(Default)]
struct Lacks {
    asked: Vec<(Bytes, State, RemoteCalls)>,
    fetched: Vec<(Bytes, State)>,
}

impl Lacks {
    /// `room`: how many more bytes the transaction may have in memory.
    fn of(states: &States, wanted: Needed, mut room: usize) -> Self {
        if matches!(wanted, Needed::Replies(2..)) {
            State::anticipate(states.remote().map(|(_, state)| state), room / 2);
        }
        let mut lacks = Self::default();
        for (key, state) in states.remote() {
            let all = match wanted {
                Needed::Replies(_) if !state.is_lacking() => continue,
                Needed::Replies(_) => state.with_copies(),
                Needed::Writes => vec![state.clone()],
            };
            let asked_before = lacks.asked.len();
            for copy in all {
                let lack = match wanted {
                    Needed::Replies(_) => copy.lack(room),
                    Needed::Writes => copy.lack_of_write(),
                };
                match lack {
                    Some(Lack::Answers(calls)) => lacks.asked.push((key.clone(), copy, calls)),
                    Some(Lack::Value) => {
                        room = room.saturating_sub(state.held_bytes());
                        lacks.asked.truncate(asked_before);
                        lacks.fetched.push((key.clone(), state.clone()));
                        break;
                    }
                    None => {}
                }
            }
        }
        // A script that needs one whole value after the other would run once for each.
        if let (Needed::Replies(RUNS_GUESSING..), Some((_, needed))) =
            (wanted, lacks.fetched.first())
        {
            let bytes_max = 2 * needed.held_bytes().max(1);
            let alike = states
                .remote()
                .filter(|(_, state)| !state.is_lacking() && state.held_bytes() <= bytes_max);
            lacks.fetched.extend(
                alike
                    .take(room / bytes_max)
                    .map(|(key, state)| (key.clone(), state.clone())),
            );
        }
        lacks
    }
}

impl Work {
    /// Whether the scripts wait for the answers of homes, because they do not get far with replies that are made up.
    pub(super) const fn awaits_answers(&self) -> bool {
        self.finds_keys && self.lacking_runs >= RUNS_GUESSING
    }
}

impl Transactions {
    /// Asks the homes for what is missing in any of these states. Returns whether anything was.
    ///
    /// # Errors
    /// [`RetryReason::Conflict`] if a key has changed since it was read, or since it got this lock.
    pub(super) async fn supply(
        &self,
        states: &mut States,
        lock: Option<KeyLock>,
        wanted: Needed,
        turn: &LargeTurn,
    ) -> Result<bool, RetryReason> {
        if states.remote().next().is_none() {
            return Ok(false);
        }
        let mut moved = states.moved_bytes();
        let Lacks {
            mut asked,
            mut fetched,
        } = Lacks::of(
            states,
            wanted,
            self.read_bytes_max(turn).saturating_sub(moved),
        );
        if lock.is_some_and(|lock| lock.id.may_be_term()) {
            let kept = &self.0.kept_values;
            let now = self.0.node.env.clock.monotonic();
            let dear = asked.extract_if(.., |(key, state, _)| {
                moved + state.held_bytes() <= self.read_bytes_max(turn) / 4
                    && kept.is_worth_fetching(key, state.held_bytes(), now)
            });
            fetched.extend(dear.map(|(key, state, _)| (key, state)));
        }
        if asked.is_empty() && fetched.is_empty() {
            return Ok(false);
        }
        moved += fetched
            .iter()
            .map(|(_, state)| state.held_bytes())
            .sum::<usize>();
        self.reserve(moved, 0, turn)?;
        Box::pin(self.ask_all(asked, moved, turn)).await?;
        for round in fetched.chunks(KEYS_AT_ONCE) {
            let values = round
                .iter()
                .map(|(key, state)| Box::pin(self.fetch(key, state, lock)));
            for ((key, _), value) in round.iter().zip(join_all(values).await) {
                let [first, present] = value?;
                states.bring(key.clone(), first, present);
            }
        }
        Ok(true)
    }

    /// Has homes answer calls, no more at a time than there is memory for beside the bytes that have `moved`.
    async fn ask_all(
        &self,
        asked: Vec<(Bytes, State, RemoteCalls)>,
        mut moved: usize,
        turn: &LargeTurn,
    ) -> Result<(), RetryReason> {
        let node = &self.0.node;
        let mut asked = asked.into_iter().peekable();
        while asked.peek().is_some() {
            let room = self.read_bytes_max(turn).saturating_sub(moved);
            let mut steps = Vec::new();
            let mut round = Vec::<(Bytes, State)>::new();
            let mut longest = 0;
            // The copies of a value follow each other, and a round has one step for each key.
            while let Some((key, state, mut calls)) = asked.next_if(|(key, ..)| {
                round.len() < KEYS_AT_ONCE
                    && longest <= room / 4
                    && round.last().is_none_or(|(last, _)| last != key)
            }) {
                longest += usize::from(calls.may_return_value()) * state.held_bytes();
                calls.room = (state.held_bytes() > room.min(node.value_bytes_max)).then_some(room);
                moved = moved.saturating_sub(state.received_bytes());
                steps.push((key.clone(), Step::Evaluate(Box::new(calls))));
                round.push((key, state));
            }
            // The answers are about a value that a read or a lock has found before, and that waits for the leases.
            let recalls = Recalls::default();
            let replies = self
                .0
                .updater
                .steps(steps, self.step_deadline(), &recalls)
                .await;
            for ((key, state), reply) in round.iter().zip(replies) {
                if !state.on_answers(&reply.map_err(|error| unavailable(key, error))?) {
                    return Err(RetryReason::Conflict);
                }
                moved += state.received_bytes();
            }
            self.reserve(moved, 0, turn)?;
        }
        Ok(())
    }

    /// Lets scripts wait for the answers about these states.
    pub(super) fn set_askers(&self, states: &States) {
        let received = Arc::new(AtomicUsize::new(states.moved_bytes()));
        for (key, state) in states.remote() {
            state.set_asker(|| self.asker(key, &received));
        }
    }

    /// What asks the homes of a key, until the transaction has `received` all that it may.
    pub(super) fn asker(&self, key: &Bytes, received: &Arc<AtomicUsize>) -> Asker {
        let this = self.clone();
        let key = key.clone();
        let received = Arc::clone(received);
        Asker(Arc::new(move |calls| {
            this.check_read(received.load(Ordering::Relaxed)).ok()?;
            let node = &this.0.node;
            let updater = this.0.updater.clone();
            let key = key.clone();
            let until = this.step_deadline();
            let step = Box::pin(async move {
                updater
                    .step(key, Step::Evaluate(Box::new(calls)), until)
                    .await
            });
            let reply = node.env.tasks.block_on(step, node.timeout / 4)?.ok()?;
            received.fetch_add(reply.bytes(), Ordering::Relaxed);
            Some(reply)
        }))
    }

    /// The state of a key with its value, at the beginning and now.
    async fn fetch(
        &self,
        key: &Bytes,
        remote: &State,
        lock: Option<KeyLock>,
    ) -> Result<[State; 2], RetryReason> {
        let updater = &self.0.updater;
        let reply = match lock {
            Some(_) => updater.read_locked(key.clone(), self.step_deadline()).await,
            None => {
                self.finish_read(
                    key,
                    Change::Read,
                    updater.submit(key, Change::Read),
                    self.step_deadline(),
                )
                .await
            }
        };
        let first = State::of_reply(&reply.map_err(|error| unavailable(key, error))?, None);
        let first = first
            .filter(|first| first.sighting() == remote.sighting())
            .ok_or(RetryReason::Conflict)?
            .keeping_content(true);
        if !remote.has_calls() {
            return Ok([first.clone(), first]);
        }
        let remote = remote.clone();
        updater
            .replay(move |context| [first.clone(), remote.with_value(first, context)])
            .await
            .map_err(|_| RetryReason::Failed(UpdateError::Overloaded))
    }
}

fn unavailable(key: &Bytes, error: UpdateError) -> RetryReason {
    RetryReason::Unavailable([key.clone()].into(), not_applied(error))
}

/// The scripts of job queues need fewer runs, and a group shares the round trips between these.
const RUNS_GUESSING: u32 = 8;

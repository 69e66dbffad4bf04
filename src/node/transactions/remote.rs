//! Gets what a transaction lacks of the large values that stay on their homes: see `command/state/remote.rs`.

use bytes::Bytes;
use futures_util::future::join_all;

use super::{Setback, Transactions, not_applied};
use crate::consensus::UpdateError;
use quorate_command::{Change, Context, Lack, Limit, State, States, Step};
use quorate_core::model::{Database, KeyLock, Millis};

impl Transactions {
    /// Asks the homes for what `lack` finds missing in any of these states. Returns whether anything was.
    ///
    /// # Errors
    /// [`Setback::Conflict`] if a key has changed since it was read, or since it got this lock.
    pub(super) async fn supply(
        &self,
        states: &mut States,
        lock: Option<KeyLock>,
        lack: fn(&State) -> Option<Lack>,
    ) -> Result<bool, Setback> {
        let mut steps = Vec::new();
        let mut asked = Vec::new();
        let mut fetched = Vec::new();
        for (key, state) in states.remote() {
            match lack(state) {
                Some(Lack::Answers(calls)) => {
                    steps.push((key.clone(), Step::Evaluate(Box::new(calls))));
                    asked.push((key.clone(), state.clone()));
                }
                Some(Lack::Value) => fetched.push((key.clone(), state.clone())),
                None => {}
            }
        }
        if asked.is_empty() && fetched.is_empty() {
            return Ok(false);
        }
        let replies = Box::pin(self.0.updater.steps(steps, self.step_deadline())).await;
        for ((key, state), reply) in asked.iter().zip(replies) {
            if !state.on_answers(&reply.map_err(|error| unavailable(key, error))?) {
                return Err(Setback::Conflict);
            }
        }
        let values = fetched
            .iter()
            .map(|(key, state)| Box::pin(self.fetch(key, state, lock)));
        for ((key, _), value) in fetched.iter().zip(join_all(values).await) {
            let [first, present] = value?;
            states.bring(key.clone(), first, present);
        }
        Ok(true)
    }

    /// The state of a key with its value, at the beginning and now.
    async fn fetch(
        &self,
        key: &Bytes,
        remote: &State,
        lock: Option<KeyLock>,
    ) -> Result<[State; 2], Setback> {
        let node = &self.0.node;
        let updater = &self.0.updater;
        let reply = match lock {
            Some(lock) => {
                updater
                    .step(key.clone(), Step::Lock(lock), self.step_deadline())
                    .await
            }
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
            .ok_or(Setback::Conflict)?
            .keeping_content(true);
        if !remote.has_calls() {
            return Ok([first.clone(), first]);
        }
        let remote = remote.clone();
        let value_bytes_max = node.result_bytes_max();
        let replay = move |limit: &Limit| {
            // Each call has its own time and seed.
            let context = Context {
                now: Millis(0),
                database: Database::default(),
                value_bytes_max,
                seed: 0,
                limit,
            };
            [first.clone(), remote.with_value(first, context)]
        };
        node.env
            .compute_update(replay)
            .await
            .map_err(|_no_thread| Setback::Failed(UpdateError::Overloaded))
    }
}

fn unavailable(key: &Bytes, error: UpdateError) -> Setback {
    Setback::Unavailable([key.clone()].into(), not_applied(error))
}

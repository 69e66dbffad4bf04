//! Transactions and messages in a plan.

use std::collections::BTreeSet;

use super::step::{KeyStep, Verb};
use super::{Plan, Planned, Run};
use crate::resp_server::clients::calls::CallStage;
use crate::resp_server::replies::retry::Retry;
use crate::resp_server::replies::{self, Shape};
use quorate_command::{CommandKind, Commands, MultiKeyCommand, Reply};
use quorate_core::model::Published;
use quorate_net::LARGE_BYTES;
use quorate_node::consensus::UpdateError;
use quorate_node::coordinator::{Barrier, CommandPart, Outcome, RequestError};

impl Plan {
    /// Adds a reply that is known already.
    pub(crate) fn push_simple(&mut self, text: &'static str) {
        self.replies.push(Planned::Simple(text));
    }

    pub(crate) fn push_message(&mut self, kind: CommandKind, message: Published) {
        self.apart_bytes += message.bytes();
        let step = self.barrier(Barrier::Publish(message));
        self.replies.push(Planned::Command {
            kind,
            shape: Shape::Update,
            steps: step..step + 1,
        });
    }

    /// Adds a command on several keys.
    pub(crate) fn push_multi_key(&mut self, kind: CommandKind, multi_key: MultiKeyCommand) {
        self.push_together(vec![(kind, multi_key)], false);
    }

    /// Adds commands that are executed together.
    pub(crate) fn push_together(
        &mut self,
        commands: Vec<(CommandKind, MultiKeyCommand)>,
        is_exec: bool,
    ) {
        for (_, multi_key) in &commands {
            self.has_writes |= !multi_key.is_read();
            self.apart_bytes += size_of::<MultiKeyCommand>()
                + multi_key.bytes()
                + multi_key.message().map_or_default(Published::bytes);
        }
        let (kinds, commands) = commands
            .into_iter()
            .map(|(kind, multi_key)| (kind, (self.database, multi_key)))
            .unzip();
        let step = self.barrier(Barrier::Commands(commands));
        self.replies.push(Planned::Together {
            step,
            kinds,
            is_exec,
        });
    }

    /// The next commands are those of an `EXEC`, of which at most one has a key.
    pub(crate) fn begin_exec(&mut self, commands: usize) {
        self.replies.push(Planned::BeginArray(commands));
    }

    pub(crate) fn end_exec(&mut self) {
        self.replies.push(Planned::EndArray);
    }

    fn barrier(&mut self, barrier: Barrier) -> usize {
        self.steps.push(KeyStep {
            key: 0..0,
            verb: Verb::Barrier(Box::new(barrier)),
            part: CommandPart::Only,
        });
        self.steps.len() - 1
    }
}

impl Run<'_, '_> {
    /// See [`Planned::Together`].
    pub(super) async fn together(&mut self, step: usize, kinds: &[CommandKind], is_exec: bool) {
        let Verb::Barrier(barrier) = &self.steps[step].verb else {
            return;
        };
        let Barrier::Commands(commands) = &**barrier else {
            return;
        };
        let replied = self.execute(commands).await;
        if !is_exec {
            self.counters.tally.add(kinds[0], None);
        }
        self.output
            .hold(replied.as_ref().map_or_default(Reply::memory));
        match replied {
            replied if !is_exec => {
                self.send_reply(kinds[0], &only_reply(replied, self.retry))
                    .await;
            }
            Ok(Reply::Array(replies)) => {
                self.reply().array(replies.len());
                for (kind, reply) in kinds.iter().zip(&replies) {
                    self.send_reply(*kind, reply).await;
                }
            }
            failed => {
                self.output.calls.current = Some(CallStage::Running(CommandKind::Exec.into()));
                replies::send(&only_reply(failed, self.retry), self.output, self.protocol).await;
            }
        }
        self.output.calls.current = None;
        self.output.release();
    }

    async fn execute(&mut self, commands: &Commands) -> Result<Reply, RequestError> {
        let mut outcome = self.stream.take_done();
        if outcome.is_none() {
            // The replies may contain the values.
            let read = commands
                .iter()
                .filter(|(_, multi_key)| !multi_key.is_blind());
            let keys = BTreeSet::from_iter(
                read.flat_map(|(database, multi_key)| multi_key.ring_keys(*database)),
            );
            let held: usize = keys
                .iter()
                .map(|key| self.coordinator.updater().proposer().held_bytes(key))
                .sum();
            if held >= LARGE_BYTES {
                self.output
                    .reserve(held.min(2 * self.coordinator.node().value_bytes_max))
                    .await;
            }
            self.output.await_room().await;
            outcome = self.stream.next().await;
        }
        match outcome {
            Some(Outcome::Updated(reply)) => Ok(reply),
            Some(Outcome::Failed(error)) => Err(error),
            _ => Err(UpdateError::AnswerLost.into()),
        }
    }

    async fn send_reply(&mut self, kind: CommandKind, reply: &Reply) {
        self.output.calls.current = Some(CallStage::Running(kind.into()));
        self.counters
            .stats
            .count(kind, !matches!(reply, Reply::Error(_)));
        replies::send(reply, self.output, self.protocol).await;
        self.output.relieve().await;
    }
}

/// The reply to the only command of a transaction, or the error of any transaction.
fn only_reply(replied: Result<Reply, RequestError>, retry: Retry) -> Reply {
    match replied {
        Ok(Reply::Array(mut replies)) => replies.pop().unwrap_or(Reply::Nil),
        Ok(error) => error,
        Err(error) => Reply::Error(retry.error(error)),
    }
}

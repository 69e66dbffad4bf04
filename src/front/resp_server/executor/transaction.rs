//! Runs commands on several keys together, as transactions.

use std::collections::HashSet;

use crate::resp_server::Shared;
use crate::resp_server::buffers::output::BYTES_PER_COMMAND;
use crate::resp_server::executor::Executor;
use crate::resp_server::replies;
use crate::resp_server::replies::retry::{Retry, has_no_effect};
use crate::resp_server::state::scripts::NotRun;
use quorate_command::{CommandKind, Commands, DataCommand, MultiKeyCommand, Reply};
use quorate_core::model::Level;
use quorate_net::LARGE_BYTES;
use quorate_node::consensus::UpdateError;
use quorate_node::coordinator::{RequestError, Together, error_text};
use quorate_node::transactions::WatchedKey;

/// Why commands have no replies.
pub(super) enum NotExecuted {
    /// A watched key has changed.
    Changed,
    /// The commands cannot run atomically. Holds the error reply.
    Unfit(String),
    /// One of the commands exceeds a limit, as it would by itself.
    Refused(Reply),
    Failed(RequestError),
}

impl Executor<'_> {
    /// Runs a command on several keys.
    pub(crate) async fn run_multi_key(&mut self, kind: CommandKind, multi_key: MultiKeyCommand) {
        let multi_key = match self.prepare(multi_key).await {
            Ok(multi_key) => multi_key,
            Err(error) => {
                self.shared.stats.count(kind, false);
                return self.refuse(error.to_string()).await;
            }
        };
        self.run_prepared(kind, multi_key).await;
    }

    /// Makes a command ready to run: a script needs its source, and `SORT` the rule of cluster mode.
    pub(super) async fn prepare(
        &self,
        mut multi_key: MultiKeyCommand,
    ) -> Result<MultiKeyCommand, NotRun> {
        if self.config.topology.is_cluster {
            multi_key.keep_to_slot();
        }
        let Shared { scripts, env, .. } = self.shared;
        scripts.prepare(multi_key, &env.tasks).await
    }

    /// Runs a command on several keys whose script, if it has one, is known by its source.
    pub(super) async fn run_prepared(&mut self, kind: CommandKind, multi_key: MultiKeyCommand) {
        if multi_key.seems_to_read() && Box::pin(self.run_leased(kind, &multi_key)).await {
            return;
        }
        if self.may_plan(&multi_key) {
            self.plan.push_multi_key(kind, multi_key);
            return self.flush_if_full().await;
        }
        let reply = self.transact_one(multi_key).await;
        self.send_result(kind, reply).await;
    }

    /// Runs a write as a transaction, which knows the version that it has made. Returns `false` if it has not run.
    pub(crate) async fn run_own_write(
        &mut self,
        kind: CommandKind,
        command: DataCommand<'_>,
    ) -> bool {
        let Some(multi_key) = command.multi_key() else {
            return false;
        };
        self.flush().await;
        let failed = self.plan.failed;
        match self.transact_one(multi_key).await {
            Err(NotExecuted::Failed(error)) if has_no_effect(error) => self.plan.failed = failed,
            Err(NotExecuted::Unfit(_)) => {}
            reply => {
                self.send_result(kind, reply).await;
                return true;
            }
        }
        self.output.release();
        false
    }

    pub(super) async fn transact_one(
        &mut self,
        multi_key: MultiKeyCommand,
    ) -> Result<Reply, NotExecuted> {
        self.flush().await;
        let commands = vec![(self.session.database(), multi_key)];
        let mut replies = self.transact(commands, Vec::new()).await?;
        Ok(replies.pop().unwrap_or(Reply::Nil))
    }

    pub(super) async fn send_result(
        &mut self,
        kind: CommandKind,
        reply: Result<Reply, NotExecuted>,
    ) {
        let reply = reply.unwrap_or_else(|why| why.into_reply(self.retry()));
        self.shared
            .stats
            .count(kind, !matches!(reply, Reply::Error(_)));
        self.tally.add(kind, None);
        replies::send(&reply, &mut self.output, self.session.protocol()).await;
        self.output.release();
    }

    /// The level for the reads of a transaction, which may use any key.
    pub(super) fn read_level(&self) -> Level {
        if self
            .session
            .levels()
            .may_read_at(Level::Linearizable, &self.config.levels)
        {
            Level::Linearizable
        } else {
            Level::Quorum
        }
    }

    /// Lets other connections run now and then, also if this one was killed.
    pub(super) async fn pause_after(&mut self, bytes: usize) {
        self.output.spend(bytes / BYTES_PER_COMMAND);
        self.output.relieve().await;
        if self.output.closed().is_some() {
            tokio::task::consume_budget().await;
        }
    }

    /// Executes commands together.
    pub(super) async fn transact(
        &mut self,
        commands: Commands,
        watched: Vec<WatchedKey>,
    ) -> Result<Vec<Reply>, NotExecuted> {
        if commands.is_empty() && watched.is_empty() {
            return Ok(Vec::new());
        }
        let may_write = commands.iter().any(|(_, multi_key)| !multi_key.is_read());
        if let Some(failed) = self.plan.failed.filter(|_| may_write) {
            return Err(NotExecuted::Failed(RequestError::AfterFailure(failed)));
        }
        let coordinator = &self.shared.coordinator;
        // The replies may contain the values.
        let mut held = 0;
        let mut seen = HashSet::new();
        for (database, multi_key) in &commands {
            if multi_key.is_blind() {
                continue;
            }
            for key in multi_key.ring_keys(*database) {
                let bytes = coordinator.updater().proposer().held_bytes(&key);
                held += if bytes > 0 && seen.insert(key) {
                    bytes
                } else {
                    0
                };
                self.pause_after(0).await;
            }
        }
        if held >= LARGE_BYTES {
            self.output
                .reserve(held.min(2 * self.config.value_bytes_max))
                .await;
        }
        self.output.await_room().await;
        if self.has_unfollowed() {
            Box::pin(self.follow_planned()).await;
        }
        let together = Together { commands, watched };
        let replied = if self.needs_footprint(&together.commands) {
            Box::pin(self.run_tracked(together)).await
        } else {
            match together.into_update() {
                Ok(request) => coordinator.run_update(request).await,
                Err(together) => coordinator.run_at(self.read_level(), together).await,
            }
        };
        match replied {
            Ok(Reply::Array(replies)) => {
                self.output.hold(replies.iter().map(Reply::memory).sum());
                Ok(replies)
            }
            Ok(error @ Reply::Error(_)) if !error.is_about_all() => {
                Err(NotExecuted::Refused(error))
            }
            Ok(Reply::Error(text)) => Err(NotExecuted::Unfit(text)),
            Ok(_) => Err(NotExecuted::Changed),
            Err(
                error @ RequestError::Update(
                    UpdateError::TooManyKeys(_)
                    | UpdateError::TooManyBytes(_)
                    | UpdateError::Mergeable,
                ),
            ) => Err(NotExecuted::Unfit(error_text(error))),
            Err(error) => {
                if may_write {
                    self.on_failed_write(error);
                }
                Err(NotExecuted::Failed(error))
            }
        }
    }
}

impl NotExecuted {
    pub(super) fn into_reply(self, retry: Retry) -> Reply {
        match self {
            Self::Changed => Reply::NoArray,
            Self::Refused(error) => error,
            Self::Unfit(text) => Reply::Error(text),
            Self::Failed(error) => Reply::Error(retry.error(error)),
        }
    }
}

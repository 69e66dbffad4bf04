//! `MSET`, and `DEL` of several keys: they take effect at one moment, as transactions do.

use crate::resp_server::executor::Executor;
use crate::resp_server::executor::local::RequestFacts;
use crate::resp_server::executor::transaction::NotExecuted;
use quorate_command::{CommandKind, DataCommand};
use quorate_core::model::Level;
use quorate_node::transactions::TransactionSize;

impl Executor<'_> {
    /// Whether a command of so many bytes writes several keys, and has to be whole. It need not be if its client has chosen other
    /// quorums than a majority of the homes, unless a full home might refuse half of it.
    pub(super) fn is_whole_write(&self, command: &DataCommand<'_>, bytes: usize) -> bool {
        let keys = match command {
            DataCommand::MSet { pairs } => pairs.len(),
            DataCommand::Del { keys } => keys.len(),
            _ => return false,
        };
        let coordinator = &self.shared.coordinator;
        let size = TransactionSize {
            commands: 1,
            keys,
            bytes,
        };
        if keys < 2 || coordinator.transactions().check_size(size).is_err() {
            return false;
        }
        let node = coordinator.node();
        let rules = &self.config.levels;
        let is_promised = |key| match self.session.levels().of(key, rules).write {
            Level::Linearizable => true,
            Level::Quorum => {
                node.quorum.w() == node.quorum.majority_of_n() && !rules.is_sloppy(key)
            }
            Level::One | Level::LocalQuorum | Level::All => false,
        };
        let may_lack_room = || matches!(command, DataCommand::MSet { .. }) && !node.all_take(bytes);
        (self.local.is_some() || command.keys().any(is_promised) || may_lack_room())
            && !command.keys().any(|key| self.is_mergeable(key))
    }

    /// Runs such a command. If it turns out to be too large for a transaction, its keys are written one by one.
    pub(super) async fn write_whole(
        &mut self,
        kind: CommandKind,
        command: DataCommand<'_>,
        bytes: usize,
    ) {
        if self.local.is_some() && !self.is_own_write(&command) {
            if !self.plan.is_empty() {
                self.flush().await;
                self.begin_again();
            }
            self.output.spend(command.keys().count());
            if self.run_here(kind, &command, RequestFacts { bytes, hash: None }) {
                return;
            }
        }
        let Some(multi_key) = command.clone().multi_key() else {
            return;
        };
        if self.may_plan(&multi_key) {
            self.plan.push_multi_key(kind, multi_key);
            return self.flush_if_full().await;
        }
        match self.transact_one(multi_key).await {
            Err(NotExecuted::Unfit(_)) => {
                self.output.release();
                self.run_data(kind, command, bytes).await;
            }
            reply => self.send_result(kind, reply).await,
        }
    }
}

//! Fills the stages of a transaction before its commit: see `command/state/given.rs`.

use bytes::Bytes;

use super::{RetryReason, Transactions, not_applied};
use crate::consensus::UpdateError;
use quorate_command::{Reply, Staged, State, Write};
use quorate_core::model::TransactionId;

impl Transactions {
    /// Puts the values of these keys into stages, one at a time. Returns the writes that refer to them.
    pub(super) async fn stage(
        &self,
        id: TransactionId,
        given: Vec<(Bytes, State)>,
    ) -> Result<Vec<(Bytes, Write)>, RetryReason> {
        let mut writes = Vec::new();
        for (key, state) in given {
            let stage = self.stage_key(id, writes.len(), &key);
            match self.fill_stage(stage.clone(), state).await {
                Ok(staged) => writes.push((key, Write::Staged(Box::new(staged)))),
                Err(reason) => {
                    // It may be filled.
                    self.0.updater.drop_stage(stage).await;
                    self.0.updater.drop_stages(&writes).await;
                    return Err(reason);
                }
            }
        }
        Ok(writes)
    }

    async fn fill_stage(&self, stage: Bytes, state: State) -> Result<Staged, RetryReason> {
        let bytes = state.held_bytes();
        let step = self.0.node.env.tasks.offload(move || state.to_stage());
        // The node is stopping.
        let step = step.await.map_err(|_| UpdateError::Overloaded)?;
        let filled = self
            .0
            .updater
            .step(stage.clone(), step, self.step_deadline());
        let Reply::Seen(Some((_, kind, expires_at)), _) = filled.await.map_err(not_applied)? else {
            return Err(RetryReason::Conflict);
        };
        Ok(Staged {
            stage,
            bytes,
            kind,
            expires_at,
        })
    }

    /// The key of the stage with this number. Nearly always it has the homes of its target, so that the value travels only once.
    fn stage_key(&self, id: TransactionId, number: usize, target: &[u8]) -> Bytes {
        let node = &self.0.node;
        let partitions = node.view.borrow().params().partitions;
        let partition_of = |key: &[u8]| partitions.of(node.hasher.hash(key));
        let wanted = partition_of(target);
        let mut key = id.stage_prefix();
        key.extend((number as u64).to_be_bytes());
        let fixed = key.len();
        for salt in 0..=u16::MAX {
            key.truncate(fixed);
            key.extend(salt.to_be_bytes());
            if partition_of(&key) == wanted {
                break;
            }
        }
        key.into()
    }
}

//! Fills the stages of a transaction before its commit: see `command/state/given.rs`. Besides the values that keys give to
//! each other, they take those for which the decision record has no room.

use std::cmp::Reverse;

use bytes::Bytes;

use super::{KEYS_AT_ONCE, RetryReason, Transactions, not_applied};
use crate::consensus::{Recalls, UpdateError};
use quorate_command::{Reply, Staged, State, Step, Write};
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

    /// Moves the longest values into stages, up to `bytes_max` of them, if that saves the decision record `excess` bytes. After an
    /// error, the caller drops the stages that the writes name.
    pub(super) async fn stage_excess(
        &self,
        id: TransactionId,
        writes: &mut [(Bytes, Write)],
        excess: usize,
        bytes_max: usize,
    ) -> Result<(), RetryReason> {
        let values = writes.iter().map(|(_, write)| write).enumerate();
        let values = values.filter(|(_, write)| matches!(write, Write::Set(_)));
        let values = values.map(|(place, write)| (place, write.bytes()));
        let places = longest(values.collect(), excess, bytes_max).unwrap_or_default();
        let mut places = places.into_iter().peekable();
        // Those of given values have lower numbers.
        let first = writes.len();
        while places.peek().is_some() {
            let mut steps = Vec::new();
            let mut bytes = 0;
            while let Some(place) =
                places.next_if(|_| steps.len() < KEYS_AT_ONCE && bytes < ROUND_BYTES)
                && let (key, write) = &mut writes[place]
                && let Write::Set(held) = write
            {
                let staged = Staged {
                    stage: self.stage_key(id, first + place, key),
                    bytes: held.value.len(),
                    kind: held.kind,
                    expires_at: held.expires_at,
                };
                bytes += staged.bytes;
                steps.push((staged.stage.clone(), Step::Stage(Some(held.clone()))));
                *write = Write::Staged(Box::new(staged));
            }
            // No node has a lease on a stage.
            let recalls = Recalls::default();
            for reply in self
                .0
                .updater
                .steps(steps, self.step_deadline(), &recalls)
                .await
            {
                if !matches!(reply.map_err(not_applied)?, Reply::Seen(Some(_), _)) {
                    return Err(RetryReason::Conflict);
                }
            }
        }
        Ok(())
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

/// The places of the fewest values whose stages save `excess` bytes. `None`: they have more than `bytes_max`, or cannot save that.
fn longest(mut values: Vec<(usize, usize)>, excess: usize, bytes_max: usize) -> Option<Vec<usize>> {
    values.sort_unstable_by_key(|(_, bytes)| Reverse(*bytes));
    let mut values = values.into_iter();
    let mut places = Vec::new();
    let mut saved = 0;
    let mut staged = 0;
    while saved < excess {
        let (place, bytes) = values.next()?;
        saved += bytes.checked_sub(REFERENCE_BYTES)?;
        staged += bytes;
        places.push(place);
    }
    (staged <= bytes_max).then_some(places)
}

/// What a write that names a stage takes at most.
const REFERENCE_BYTES: usize = size_of::<Staged>() + 48;
/// Values of this length are staged together.
const ROUND_BYTES: usize = 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_values_are_staged_if_that_is_enough() {
        let saving = |bytes| bytes + REFERENCE_BYTES;
        let values = [(0, saving(100)), (1, 10), (2, saving(1_000))];
        let staged = |excess, bytes_max| longest(values.to_vec(), excess, bytes_max);
        assert_eq!(staged(0, 0), Some(vec![]));
        assert_eq!(staged(1_000, saving(1_000)), Some(vec![2]));
        assert_eq!(staged(1_100, 2_000), Some(vec![2, 0]));
        assert_eq!(staged(1_100, 1_100), None);
        assert_eq!(staged(1_101, 2_000), None);
    }
}

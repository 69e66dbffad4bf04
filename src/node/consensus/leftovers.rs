//! Frees the decision records and stages of transactions that their coordinators have not finished.

use bytes::Bytes;

use super::Updater;
use super::steps::Unlocked;
use quorate_command::{Change, Reply, Step, StepReply, Write, committed_writes, decided_number};
use quorate_core::model::TransactionId;

impl Updater {
    /// Ends the transaction of a decision record or a stage, and frees that. If it fails, the record stays for the next try.
    pub(crate) async fn clear_leftover(&self, key: Bytes) -> Option<()> {
        let id = TransactionId::of_key(&key)?;
        if key == id.decision_key() {
            let number = self.read_decided(id, decided_number).await?;
            self.conclude(TransactionId { number, ..id }).await;
        } else if self.conclude(id).await {
            self.drop_stage(key).await;
        }
        Some(())
    }

    /// Concludes what the decision record of a transaction is about, if that is another one: a cut of the logs may have
    /// brought it back. Returns whether no key needs that any more.
    pub(crate) async fn conclude_earlier(&self, id: TransactionId) -> bool {
        let read = async {
            self.submit(&id.decision_key(), Change::Read)
                .ok()?
                .await
                .ok()?
                .ok()
        };
        let Some(Reply::Seen(found, _)) = read.await else {
            return false;
        };
        let number = found.and_then(|(decision, ..)| decided_number(&decision));
        match number.filter(|number| *number != id.number) {
            Some(number) => Box::pin(self.conclude(TransactionId { number, ..id })).await,
            None => true,
        }
    }

    /// Aborts a transaction unless it is committed, and unlocks what it has written. Returns whether no key needs its
    /// decision record any more.
    pub(crate) async fn conclude(&self, id: TransactionId) -> bool {
        let node = &self.0.node;
        let step = |step| {
            let until = node.env.clock.monotonic() + node.timeout;
            Box::pin(self.step(id.decision_key(), step, until))
        };
        match step(Step::Abort(id.number, id.decision_key())).await {
            Ok(Reply::Step(StepReply::Aborted | StepReply::Finished)) => true,
            Ok(Reply::Step(StepReply::Committed(_))) => {
                let Some(writes) = self.committed_writes(id).await else {
                    return false;
                };
                Box::pin(self.unlock(id, &writes)).await != Unlocked::Unknown
                    && step(Step::Finish(id.number)).await.is_ok()
            }
            Ok(_) | Err(_) => false,
        }
    }

    /// What a committed transaction has written.
    pub(super) async fn committed_writes(&self, id: TransactionId) -> Option<Vec<(Bytes, Write)>> {
        self.read_decided(id, move |decision| committed_writes(decision, id.number))
            .await
    }

    /// Reads a decision record, which may be long, and decodes it on another thread.
    async fn read_decided<T: Send + 'static>(
        &self,
        id: TransactionId,
        decode: impl FnOnce(&[u8]) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let read = self.submit(&id.decision_key(), Change::Read).ok()?;
        let Ok(Ok(Reply::Seen(Some((decision, ..)), _))) = read.await else {
            return None;
        };
        let tasks = &self.0.node.env.tasks;
        tasks.offload(move || decode(&decision)).await.ok()?
    }
}

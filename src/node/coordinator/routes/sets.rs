//! Commands that only set keys, and take effect together: `MSET`, and pipelines and transactions of `SET`s. They need no evaluation.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::admission::of_plain;
use crate::coordinator::Coordinator;
use crate::coordinator::producers::AdmittedWrite;
use crate::coordinator::request::{Action, Barrier, RequestError};
use crate::coordinator::slot::Slot;
use crate::transactions::KeyWrite;
use quorate_command::{Commands, Reply};
use quorate_protocol::batch::BATCH_KEYS_MAX;

/// The writes of some commands, in their order.
#[derive(Default)]
pub(super) struct Sets {
    writes: Vec<KeyWrite>,
    commands: usize,
}

impl Sets {
    /// `None`: one of the requests does something else.
    pub(super) fn of_slots(coordinator: &Coordinator, slots: &[&mut Slot]) -> Option<Self> {
        let mut sets = Self::default();
        sets.writes.reserve(slots.len());
        for slot in slots {
            match (&slot.request.action, slot.request.barrier()) {
                (Action::Set(set), _) => {
                    sets.commands += 1;
                    sets.writes.push(KeyWrite {
                        key: slot.request.key.clone(),
                        hash: slot.hash,
                        set: set.clone(),
                    });
                }
                (_, Some(Barrier::Commands(commands))) => {
                    sets = sets.with(coordinator, commands)?;
                }
                _ => return None,
            }
        }
        Some(sets)
    }

    /// Adds commands. `None`: one of them does something else.
    pub(super) fn with(mut self, coordinator: &Coordinator, commands: &Commands) -> Option<Self> {
        let hasher = coordinator.node().hasher;
        for (database, multi_key) in commands {
            (self.writes.len() + multi_key.uses() <= BATCH_KEYS_MAX).then_some(())?;
            self.commands += 1;
            self.writes
                .extend(multi_key.plain_sets()?.map(|(name, set)| {
                    let key = match database.key(name) {
                        key if key.len() == name.len() => name.clone(),
                        key => Bytes::from(key.into_owned()),
                    };
                    let hash = hasher.hash(&key);
                    KeyWrite { key, hash, set }
                }));
        }
        Some(self)
    }
}

impl Coordinator {
    /// Whether [`Self::run_sets`] is worth trying. Only a transaction finds out which keys are new.
    pub(super) fn may_set_together(&self) -> bool {
        self.0.transactions.has_pins() && !self.is_notifying()
    }

    /// Returns the array of the replies. `None`: nothing was changed, and the commands have to run as a transaction.
    pub(super) async fn run_sets(&self, sets: Sets) -> Option<Result<Reply, RequestError>> {
        let shared = &self.0;
        let Sets { writes, commands } = sets;
        (!writes.is_empty()).then_some(())?;
        shared.node.check_clock(|| false).await.ok()?;
        if let Some(unlocked) = shared
            .transactions
            .unlocking()
            .ended(writes.iter().map(|write| &write.key))
        {
            unlocked.await;
        }
        let bytes = writes.iter().map(KeyWrite::bytes).sum();
        shared.wait_for_memory(bytes).await;
        let Ok(_admitted) = shared
            .node
            .admission
            .admit(of_plain(writes.len(), bytes))
            .await
        else {
            return Some(Err(RequestError::Overloaded));
        };
        // Otherwise each command is judged by what it adds.
        shared.node.all_take(bytes).then_some(())?;
        let _on_the_way = AdmittedWrite::of(&shared.node, bytes);
        let is_set = shared.transactions.set_together(writes).await;
        shared.writes_ended.fetch_add(1, Ordering::Relaxed);
        match is_set {
            Ok(is_set) => is_set.then(|| Ok(Reply::Array(vec![Reply::Ok; commands]))),
            Err(error) => Some(Err(error.into())),
        }
    }
}

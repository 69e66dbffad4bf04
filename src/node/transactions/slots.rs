//! The decision records of a node. Each serves one transaction after the other.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quorate_core::model::{TransactionId, lock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The numbers of decision records that are not free.
#[derive(Debug)]
pub(super) struct Slots {
    turns: Arc<Semaphore>,
    /// The slots that are taken. An abandoned slot has the transaction that may still need it.
    taken: Mutex<BTreeMap<u16, Option<TransactionId>>>,
}

/// A decision record that a transaction uses.
#[derive(Debug)]
pub(super) struct DecisionSlot {
    number: u16,
    slots: Arc<Slots>,
    abandoned_by: Option<TransactionId>,
    _turn: Option<OwnedSemaphorePermit>,
}

impl Default for Slots {
    fn default() -> Self {
        Self {
            turns: Arc::new(Semaphore::new(SLOTS)),
            taken: Mutex::default(),
        }
    }
}

impl Slots {
    /// Waits for a turn, and takes the first free one of these numbers.
    pub(super) async fn take(
        self: Arc<Self>,
        mut numbers: impl Iterator<Item = u16>,
    ) -> Option<DecisionSlot> {
        // The semaphore is never closed.
        let turn = Arc::clone(&self.turns).acquire_owned().await.ok();
        let number = numbers.find(|number| {
            // std Mutex: never held across an await.
            let mut taken = lock(&self.taken);
            !taken.contains_key(number) && taken.insert(*number, None).is_none()
        })?;
        Some(DecisionSlot {
            number,
            slots: self,
            abandoned_by: None,
            _turn: turn,
        })
    }

    /// The transactions that have abandoned their slots.
    pub(super) fn abandoned(&self) -> Vec<TransactionId> {
        lock(&self.taken).values().flatten().copied().collect()
    }

    /// No key waits for one of these any more.
    pub(super) fn on_concluded(&self, id: TransactionId) {
        lock(&self.taken).remove(&id.slot);
    }
}

impl DecisionSlot {
    pub(super) const fn number(&self) -> u16 {
        self.number
    }

    /// Keys may still be locked by the transaction that has used it: it is not used again before they are unlocked.
    pub(super) fn abandon(mut self, id: TransactionId) {
        self.abandoned_by = Some(id);
    }
}

impl Drop for DecisionSlot {
    fn drop(&mut self) {
        let mut taken = lock(&self.slots.taken);
        match self.abandoned_by {
            None => taken.remove(&self.number),
            id => taken.insert(self.number, id),
        };
    }
}

/// Transactions of one node that are decided at the same time.
const SLOTS: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::model::NodeTag;

    #[tokio::test]
    async fn an_abandoned_slot_is_not_used_until_its_transaction_is_concluded() {
        let slots = Arc::<Slots>::default();
        let take = || Arc::clone(&slots).take([4, 7].into_iter());
        let first = take().await.unwrap();
        let second = take().await.unwrap();
        assert_eq!([first.number(), second.number()], [4, 7]);
        assert!(take().await.is_none());
        let id = TransactionId {
            coordinator: NodeTag(1),
            slot: 4,
            number: 9,
        };
        first.abandon(id);
        drop(second);
        assert_eq!(take().await.unwrap().number(), 7);
        assert_eq!(slots.abandoned(), [id]);
        slots.on_concluded(id);
        assert_eq!(take().await.unwrap().number(), 4);
    }
}

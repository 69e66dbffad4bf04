//! The decision records of a node. Each serves one transaction after the other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use quorate_core::model::{NodeTag, TransactionId, lock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The numbers of decision records that are not free.
#[derive(Debug)]
pub(super) struct Slots {
    turns: Arc<Semaphore>,
    numbers: Mutex<SlotNumbers>,
}

#[derive(Debug, Default)]
struct SlotNumbers {
    /// The slots that are taken. An abandoned slot has the transaction that may still need it.
    taken: BTreeMap<u16, Option<TransactionId>>,
    /// The slots that were taken since [`Slots::abandon_used`].
    used: BTreeSet<u16>,
    /// The slots that were in use at that call. Each is abandoned when it is released.
    outdated: BTreeMap<u16, TransactionId>,
}

/// A decision record that a transaction uses.
#[derive(Debug)]
pub(super) struct DecisionSlot {
    number: u16,
    /// [`View::last_loan`](quorate_core::ring::View::last_loan) when it was taken.
    pub(super) last_loan: u64,
    slots: Arc<Slots>,
    abandoned_by: Option<TransactionId>,
    _turn: Option<OwnedSemaphorePermit>,
}

impl Default for Slots {
    fn default() -> Self {
        Self {
            turns: Arc::new(Semaphore::new(SLOTS)),
            numbers: Mutex::default(),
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
            let SlotNumbers { taken, used, .. } = &mut *lock(&self.numbers);
            let is_free = !taken.contains_key(number) && taken.insert(*number, None).is_none();
            used.extend(is_free.then_some(*number));
            is_free
        })?;
        Some(DecisionSlot {
            number,
            last_loan: 0,
            slots: self,
            abandoned_by: None,
            _turn: turn,
        })
    }

    /// Abandons each slot that was used, for whichever transaction its record is about.
    pub(super) fn abandon_used(&self, coordinator: NodeTag) {
        let SlotNumbers {
            taken,
            used,
            outdated,
        } = &mut *lock(&self.numbers);
        for slot in std::mem::take(used) {
            let id = TransactionId {
                coordinator,
                slot,
                number: 0,
            };
            if taken.entry(slot).or_insert(Some(id)).is_none() {
                outdated.insert(slot, id);
            }
        }
    }

    /// The transactions that have abandoned their slots.
    pub(super) fn abandoned(&self) -> Vec<TransactionId> {
        lock(&self.numbers)
            .taken
            .values()
            .flatten()
            .copied()
            .collect()
    }

    /// No key waits for one of these any more.
    pub(super) fn on_concluded(&self, id: TransactionId) {
        let mut numbers = lock(&self.numbers);
        numbers.taken.remove(&id.slot);
        // A cut may still undo that.
        numbers.used.insert(id.slot);
    }
}

impl DecisionSlot {
    pub(super) const fn number(&self) -> u16 {
        self.number
    }

    /// Whether [`Slots::abandon_used`] was called since it was taken.
    pub(super) fn is_outdated(&self) -> bool {
        lock(&self.slots.numbers)
            .outdated
            .contains_key(&self.number)
    }

    /// Keys may still be locked by the transaction that has used it: it is not used again before they are unlocked.
    pub(super) fn abandon(mut self, id: TransactionId) {
        self.abandoned_by = Some(id);
    }
}

impl Drop for DecisionSlot {
    fn drop(&mut self) {
        let SlotNumbers {
            taken, outdated, ..
        } = &mut *lock(&self.slots.numbers);
        let outdated = outdated.remove(&self.number);
        match self.abandoned_by.or(outdated) {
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

    #[tokio::test]
    async fn used_slots_are_abandoned_together() {
        let slots = Arc::<Slots>::default();
        let take = || Arc::clone(&slots).take([4, 7, 9].into_iter());
        let held = take().await.unwrap();
        drop(take().await);
        slots.abandon_used(NodeTag(1));
        let fresh = take().await.unwrap();
        assert!(held.is_outdated() && !fresh.is_outdated() && fresh.number() == 9);
        drop([held, fresh]);
        assert!(slots.abandoned().iter().map(|id| id.slot).eq([4, 7]));
    }
}

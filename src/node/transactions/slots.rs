//! The decision records of a node. Each serves one transaction after the other.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::model::lock;

/// The numbers of decision records that are free.
#[derive(Debug)]
pub(super) struct Slots {
    turns: Arc<Semaphore>,
    free: Mutex<Free>,
}

#[derive(Debug, Default)]
struct Free {
    numbers: BTreeSet<u16>,
    /// The first number that was never used.
    next: u16,
}

/// A decision record that a transaction uses.
#[derive(Debug)]
pub(super) struct Slot {
    number: u16,
    slots: Arc<Slots>,
    is_abandoned: bool,
    _turn: Option<OwnedSemaphorePermit>,
}

impl Default for Slots {
    fn default() -> Self {
        Self {
            turns: Arc::new(Semaphore::new(SLOTS)),
            free: Mutex::default(),
        }
    }
}

impl Slots {
    /// Waits for a free one whose record can be written now, which `is_fit` tells. `None`: there is none. Those
    /// that `is_preferred` accepts come first.
    pub(super) async fn take(
        self: Arc<Self>,
        is_fit: impl Fn(u16) -> bool,
        is_preferred: impl Fn(u16) -> bool,
    ) -> Option<Slot> {
        // The semaphore is never closed.
        let turn = Arc::clone(&self.turns).acquire_owned().await.ok();
        // std Mutex: never held across an await.
        let number = {
            let mut free = lock(&self.free);
            free.take(|number| is_preferred(number) && is_fit(number))
                .or_else(|| free.take(is_fit))?
        };
        Some(Slot {
            number,
            slots: self,
            is_abandoned: false,
            _turn: turn,
        })
    }
}

impl Free {
    fn take(&mut self, is_fit: impl Fn(u16) -> bool) -> Option<u16> {
        let known = self.numbers.iter().copied().find(|number| is_fit(*number));
        if let Some(number) = known {
            self.numbers.remove(&number);
            return Some(number);
        }
        // Each has other homes. Those that are not fit now are kept for later.
        while self.numbers.len() < UNFIT_MAX {
            self.next = self.next.wrapping_add(1);
            if is_fit(self.next) {
                return Some(self.next);
            }
            self.numbers.insert(self.next);
        }
        None
    }
}

impl Slot {
    pub(super) const fn number(&self) -> u16 {
        self.number
    }

    /// Keys may still be locked by the transaction that has used it: it is never used again.
    pub(super) fn abandon(mut self) {
        self.is_abandoned = true;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if !self.is_abandoned {
            lock(&self.slots.free).numbers.insert(self.number);
        }
    }
}

/// Transactions of one node that are decided at the same time.
const SLOTS: usize = 64;
/// If none of so many can be written, hardly any node is reachable.
const UNFIT_MAX: usize = 2 * SLOTS;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_abandoned_slot_is_not_used_again() {
        let slots = Arc::<Slots>::default();
        let take = async || Arc::clone(&slots).take(|_| true, |_| false).await.unwrap();
        let (first, second) = (take().await, take().await);
        let numbers = (first.number(), second.number());
        assert_ne!(numbers.0, numbers.1);
        first.abandon();
        drop(second);
        let next = [take().await, take().await];
        assert_eq!(next[0].number(), numbers.1);
        assert!(![numbers.0, numbers.1].contains(&next[1].number()));
    }

    /// Regression test: if the record of a transaction could not be written, its keys stayed locked.
    #[tokio::test]
    async fn a_slot_whose_record_cannot_be_written_is_not_used() {
        let slots = Arc::<Slots>::default();
        let even = Arc::clone(&slots)
            .take(|number| number % 2 == 0, |_| false)
            .await;
        assert_eq!(even.unwrap().number() % 2, 0);
        assert!(
            Arc::clone(&slots)
                .take(|_| false, |_| false)
                .await
                .is_none()
        );
        assert!(slots.take(|number| number == 1, |_| false).await.is_some());
    }
}

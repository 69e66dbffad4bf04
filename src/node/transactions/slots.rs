//! The decision records of a node. Each serves one transaction after the other.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use quorate_core::model::lock;

/// The numbers of decision records that are not free.
#[derive(Debug)]
pub(super) struct Slots {
    turns: Arc<Semaphore>,
    /// The slots that are taken. An abandoned slot has the time at which it is free again.
    taken: Mutex<BTreeMap<u16, Option<Instant>>>,
}

/// A decision record that a transaction uses.
#[derive(Debug)]
pub(super) struct DecisionSlot {
    number: u16,
    slots: Arc<Slots>,
    abandoned_until: Option<Instant>,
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
        now: Instant,
    ) -> Option<DecisionSlot> {
        // The semaphore is never closed.
        let turn = Arc::clone(&self.turns).acquire_owned().await.ok();
        let number = numbers.find(|number| {
            // std Mutex: never held across an await.
            let mut taken = lock(&self.taken);
            let free_at = taken.entry(*number).or_insert(Some(now));
            free_at.take_if(|at| *at <= now).is_some()
        })?;
        Some(DecisionSlot {
            number,
            slots: self,
            abandoned_until: None,
            _turn: turn,
        })
    }
}

impl DecisionSlot {
    pub(super) const fn number(&self) -> u16 {
        self.number
    }

    /// Keys may still be locked by the transaction that has used it: it is not used again before its record has expired.
    pub(super) fn abandon(mut self, until: Instant) {
        self.abandoned_until = Some(until);
    }
}

impl Drop for DecisionSlot {
    fn drop(&mut self) {
        let mut taken = lock(&self.slots.taken);
        match self.abandoned_until {
            None => taken.remove(&self.number),
            until => taken.insert(self.number, until),
        };
    }
}

/// Transactions of one node that are decided at the same time.
const SLOTS: usize = 64;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use quorate_env::{Clock, SystemClock};

    #[tokio::test]
    async fn an_abandoned_slot_is_not_used_while_its_record_lasts() {
        let slots = Arc::<Slots>::default();
        let now = SystemClock.monotonic();
        let later = now + Duration::from_secs(1);
        let take = |now| Arc::clone(&slots).take([4, 7].into_iter(), now);
        let first = take(now).await.unwrap();
        let second = take(now).await.unwrap();
        assert_eq!([first.number(), second.number()], [4, 7]);
        assert!(take(later).await.is_none());
        first.abandon(later);
        drop(second);
        assert_eq!(take(now).await.unwrap().number(), 7);
        assert_eq!(take(later).await.unwrap().number(), 4);
    }
}

//! Wakes tasks that wait for a locked key when this replica accepts a record without a lock.

use std::sync::atomic::{AtomicU32, Ordering};

use tokio::sync::Notify;

/// Only a shortcut: a node that is no home of the key, or misses the record, is not woken. Keys share stripes, so a task
/// may also be woken for another key.
#[derive(Debug)]
pub(crate) struct Unlocks(Box<[Stripe]>);

#[derive(Debug, Default)]
struct Stripe {
    waiters: AtomicU32,
    unlocked: Notify,
}

/// Counts a task until it is dropped.
struct Waiter<'a>(&'a Stripe);

impl Default for Unlocks {
    fn default() -> Self {
        Self((0..STRIPES).map(|_| Stripe::default()).collect())
    }
}

impl Unlocks {
    /// Waits for the next record of this key that has no lock.
    pub(crate) async fn next(&self, key_hash: u64) {
        let stripe = self.stripe(key_hash);
        let unlocked = stripe.unlocked.notified();
        stripe.waiters.fetch_add(1, Ordering::Relaxed);
        let _waiter = Waiter(stripe);
        unlocked.await;
    }

    pub(super) fn on_unlocked(&self, key_hash: u64) {
        let stripe = self.stripe(key_hash);
        if stripe.waiters.load(Ordering::Relaxed) > 0 {
            stripe.unlocked.notify_waiters();
        }
    }

    fn stripe(&self, key_hash: u64) -> &Stripe {
        &self.0[(key_hash % STRIPES) as usize]
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.waiters.fetch_sub(1, Ordering::Relaxed);
    }
}

const STRIPES: u64 = 1_024;

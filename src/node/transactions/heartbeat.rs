//! The heartbeat of an attempt, which shows other nodes that the attempt is alive.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Transactions;
use quorate_core::model::KeyLock;
use quorate_protocol::times::{heartbeat_lasts, owner_patience};

pub(super) struct Heartbeat<'a> {
    transactions: &'a Transactions,
    pub(super) lock: KeyLock,
    started: Instant,
    /// How many earlier attempts were aborted.
    aborts: u32,
    /// True if the attempt waits for a younger transaction.
    is_blocked: AtomicBool,
}

impl<'a> Heartbeat<'a> {
    pub(super) fn new(transactions: &'a Transactions, lock: KeyLock, aborts: u32) -> Self {
        Self {
            transactions,
            lock,
            started: transactions.0.node.env.clock.monotonic(),
            aborts,
            is_blocked: AtomicBool::new(false),
        }
    }

    /// Runs the attempt, and renews the heartbeat meanwhile. Most attempts end before the first renewal.
    pub(super) async fn during<T>(&self, attempt: impl Future<Output = T>) -> T {
        let renewing = async {
            let least = owner_patience(Duration::ZERO, self.transactions.0.node.timeout);
            sleep(least / RENEWALS).await;
            let patience = self.transactions.0.updater.patience_for(self.lock.id);
            sleep(patience.saturating_sub(least) / RENEWALS).await;
            loop {
                sleep(self.renew().min(patience) / RENEWALS).await;
            }
        };
        tokio::select! {
            biased;
            result = attempt => result,
            never = renewing => never,
        }
    }

    /// Returns how long the renewal lasts.
    pub(super) fn renew(&self) -> Duration {
        let inner = &self.transactions.0;
        let age = inner.node.env.clock.monotonic() - self.started;
        let lasts = heartbeat_lasts(inner.updater.patience_for(self.lock.id), age, self.aborts);
        let is_blocked = self.is_blocked.load(Ordering::Relaxed);
        inner
            .updater
            .renew_heartbeat(self.lock.id, is_blocked, lasts);
        lasts
    }

    pub(super) fn set_blocked(&self, is_blocked: bool) {
        if self.is_blocked.swap(is_blocked, Ordering::Relaxed) != is_blocked {
            self.renew();
        }
    }
}

/// A heartbeat is renewed so often while it lasts.
const RENEWALS: u32 = 3;

//! Expires calls and dials peers. It sleeps while no call waits and no dial is due.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout, timeout_at};

use super::hub::Hub;
use super::peers::Link;
use quorate_core::model::lock;

impl Hub {
    /// Call it after a call was queued on this connection or on its second one.
    pub(super) fn on_call(&self, link: &Arc<Link>) {
        if !link.is_busy.load(Ordering::SeqCst) && !link.is_busy.swap(true, Ordering::SeqCst) {
            let mut busy = lock(&self.busy);
            busy.push(Arc::clone(link));
            if busy.len() == 1 {
                self.has_busy.notify_one();
            }
        }
    }

    /// Fails calls after their deadline, and probes the connections on which calls wait.
    pub(super) async fn expire_calls(self: Arc<Self>) {
        let mut now = self.env.clock.monotonic();
        loop {
            self.has_busy.notified().await;
            // Calls expire by this time, so that after a pause of this process their responses are read first.
            let before = self.env.clock.monotonic();
            let is_rare = before >= now + RARE_AFTER;
            self.frames.is_watched.store(is_rare, Ordering::Relaxed);
            // A timer that outlasts its calls would wake a quiet node once more for each. A busy one is awake anyway.
            let _elapsed = timeout(EXPIRE_INTERVAL, self.all_answered(is_rare)).await;
            now = self.env.clock.monotonic();
            let busy = std::mem::take(&mut *lock(&self.busy));
            for link in busy {
                // Cleared first: a concurrent call is either seen below, or adds the connection again.
                link.is_busy.store(false, Ordering::SeqCst);
                if !link.is_idle() {
                    link.probe();
                    link.look_after_calls(before);
                    self.on_call(&link);
                }
            }
        }
    }

    /// Resolves when no call waits any more, if that `is_watched`.
    async fn all_answered(&self, is_watched: bool) {
        while !is_watched || !lock(&self.busy).iter().rev().all(|link| link.is_idle()) {
            self.frames.answered.notified().await;
        }
    }

    /// Dials the peers that membership asks for.
    pub(super) async fn dial_wanted(self: Arc<Self>) {
        loop {
            let due = lock(&self.dials).take_due(self.env.clock.monotonic());
            for (addr, expected) in due {
                let is_met = expected
                    .as_ref()
                    .is_some_and(|id| self.peers.link(id.tag()).is_some());
                // The other side would close the connection that waits, and the wait would begin again.
                let waits = lock(&self.namesakes).contains(&addr);
                if is_met || waits || self.peers.link_at(addr).is_some() {
                    self.dialled(addr, true);
                } else {
                    self.env.tasks.spawn(Arc::clone(&self).dial(addr, expected));
                }
            }
            let next = lock(&self.dials).next_due();
            match next {
                Some(next) => drop(timeout_at(next, self.dials_changed.notified()).await),
                None => self.dials_changed.notified().await,
            }
        }
    }

    /// Replaces the connections that use an earlier certificate of this node, until there are none.
    pub(super) async fn renew_connections(self: Arc<Self>) {
        loop {
            self.has_outdated.notified().await;
            while self.replace_outdated() {
                sleep(OUTDATED_INTERVAL).await;
            }
        }
    }
}

/// A call fails at most twice as long after its deadline.
const EXPIRE_INTERVAL: Duration = Duration::from_millis(20);
/// The pause between attempts to replace a connection.
const OUTDATED_INTERVAL: Duration = Duration::from_secs(1);
/// Calls are rare if none was made for so long.
const RARE_AFTER: Duration = Duration::from_micros(250);

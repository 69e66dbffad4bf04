//! The task of the leases: it sends recalls, renews sessions, and frees what has run out. Without leases it sleeps.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;

use super::LocalReads;
use crate::state::leases::Leases;
use quorate_core::model::{Millis, lock};
use quorate_core::wire::{LeaseRequest, call};
use quorate_protocol::Holder;

impl Leases {
    /// A node that is about to stop ends its sessions in both roles, so that no request has to wait them out.
    pub fn set_stopping(&self, is_stopping: bool) {
        self.is_stopping.store(is_stopping, Ordering::SeqCst);
        self.watches
            .is_stopping
            .store(is_stopping, Ordering::SeqCst);
        self.watches.wake.notify_one();
        if is_stopping {
            self.revoke_all();
            self.wake.notify_one();
        }
    }

    fn sweep(&self, clock: Millis) {
        lock(&self.waits.tally).clear_if_idle(self.clock.monotonic());
        self.with_standing(|grantor, now| {
            grantor.sweep(now);
            self.standing
                .has_granted
                .store(!grantor.is_empty(), Ordering::SeqCst);
        });
        // Both sides share their memory, so both make room.
        let is_short = lock(&self.holder).take_lack_of_room();
        let is_short = lock(&self.grantor).take_lack_of_room() || is_short || self.is_overfull();
        self.with_holder(|holder| holder.sweep(self.now(), is_short));
        self.recall_with(|grantor, now| {
            grantor.sweep(clock, now, is_short);
            0
        });
        let grantor = lock(&self.grantor);
        self.grants_bytes.store(grantor.bytes(), Ordering::Relaxed);
        self.has_sessions
            .store(!grantor.is_empty(), Ordering::SeqCst);
    }

    /// How soon there is work even if nothing happens.
    fn next_work(&self) -> Option<Duration> {
        // First, so that a session that is granted meanwhile wakes the task.
        self.is_ticking.store(false, Ordering::SeqCst);
        let now = self.now();
        let standing = lock(&self.standing.holder).next_renewal(now);
        let holder = lock(&self.holder);
        if let Some(due) = standing.into_iter().chain(holder.next_renewal(now)).min() {
            self.is_ticking.store(true, Ordering::SeqCst);
            return Some(due.saturating_sub(now).max(WAIT_MIN));
        }
        (!holder.is_empty()
            || self.standing.has_granted.load(Ordering::SeqCst)
            || self.has_sessions.load(Ordering::SeqCst))
        .then_some(SWEEP_EVERY)
    }
}

impl LocalReads {
    pub(super) async fn keep_up(self: Arc<Self>) {
        let leases = self.leases();
        let mut swept = leases.now();
        loop {
            match leases.next_work() {
                Some(wait) => drop(timeout(wait, leases.wake.notified()).await),
                None => leases.wake.notified().await,
            }
            self.push_recalls();
            self.keep_standing();
            if leases.is_stopping.load(Ordering::SeqCst) {
                self.end_sessions();
            }
            let now = leases.now();
            for home in leases.with_holder(|holder| holder.keep_warm(now)) {
                self.renew(home);
            }
            if now >= swept + SWEEP_EVERY {
                swept = now;
                leases.sweep(self.clock());
            }
        }
    }

    fn keep_standing(&self) {
        let standing = &self.leases().standing;
        let now = self.leases().now();
        let pushes = lock(&standing.grantor).take_pushes(now);
        for push in pushes {
            let leases = Arc::clone(self.leases());
            let recall = LeaseRequest::RecallStanding(push.holder, push.recalls.clone());
            let _else_it_runs_out = self.node.lease_request(push.node, &recall, move |answer| {
                if answer == Some(call::LeaseReply::Acknowledged) {
                    leases.with_standing(|grantor, now| grantor.on_acknowledged(&push, now));
                    leases.acknowledged.notify_waiters();
                }
                Ok(())
            });
        }
        let given_up = std::mem::take(&mut *lock(&standing.given_up));
        for (home, session) in given_up {
            let _else_it_runs_out = self.node.lease_request(
                home,
                &LeaseRequest::EndStanding(self.node.writer, session),
                |_| Ok(()),
            );
        }
        let changes = standing.changes.load(Ordering::Relaxed);
        let warm = lock(&standing.holder).keep_warm(changes, now);
        for home in warm {
            self.renew_standing(home);
        }
    }

    fn push_recalls(&self) {
        let next = || lock(&self.leases().grantor).take_push(None);
        while let Some(push) = next() {
            let leases = Arc::clone(self.leases());
            let recall = LeaseRequest::Recall(push.holder, push.hashes.clone());
            let _else_it_runs_out = self.node.lease_request(push.node, &recall, move |answer| {
                if answer == Some(call::LeaseReply::Acknowledged) {
                    lock(&leases.grantor).on_acknowledged(&push, leases.now());
                    leases.acknowledged.notify_waiters();
                }
                Ok(())
            });
        }
    }

    fn end_sessions(&self) {
        for (home, session) in self.leases().with_holder(Holder::end_all) {
            if home != self.node.self_tag {
                let _else_it_runs_out = self.node.lease_request(
                    home,
                    &LeaseRequest::End(self.node.writer, session),
                    |_| Ok(()),
                );
            }
        }
    }
}

const WAIT_MIN: Duration = Duration::from_millis(5);
const SWEEP_EVERY: Duration = Duration::from_secs(10);

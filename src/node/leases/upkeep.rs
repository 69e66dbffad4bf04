//! The task of the leases: it sends recalls, renews sessions, and frees what has run out. Without leases it sleeps.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;

use super::Leases;
use super::reads::LocalReads;
use crate::model::lock;
use crate::protocol::Holder;
use crate::wire::{Answer, LeaseRequest};

impl Leases {
    /// A node that is about to stop ends its sessions in both roles, so that no request has to wait them out.
    pub fn set_stopping(&self, is_stopping: bool) {
        self.is_stopping.store(is_stopping, Ordering::SeqCst);
        if is_stopping {
            self.revoke_all();
            self.wake.notify_one();
        }
    }

    fn sweep(&self) {
        self.with_holder(|holder| holder.sweep(self.now()));
        let mut grantor = lock(&self.grantor);
        grantor.sweep(self.now());
        self.grants_bytes.store(grantor.bytes(), Ordering::Relaxed);
        self.has_sessions
            .store(!grantor.is_empty(), Ordering::SeqCst);
    }

    /// How soon there is work even if nothing happens.
    fn next_work(&self) -> Option<Duration> {
        let holder = lock(&self.holder);
        let ticks = holder.has_followers() || holder.is_warm(self.now());
        self.is_ticking.store(ticks, Ordering::SeqCst);
        if ticks {
            return Some(TICK);
        }
        (!holder.is_empty() || self.has_sessions.load(Ordering::SeqCst)).then_some(SWEEP_EVERY)
    }
}

impl LocalReads {
    pub(super) async fn keep_up(self: Arc<Self>) {
        let (leases, flushes) = (self.leases(), &self.node.flushes);
        let (mut swept, mut flushed) = (leases.now(), flushes.encoded());
        loop {
            match leases.next_work() {
                Some(wait) => drop(timeout(wait, leases.wake.notified()).await),
                None => leases.wake.notified().await,
            }
            self.push_recalls();
            if leases.is_stopping.load(Ordering::SeqCst) {
                self.end_sessions();
            }
            if std::mem::replace(&mut flushed, flushes.encoded()) != flushed {
                leases
                    .with_holder(|holder| holder.on_flush(|key, stamp| flushes.covers(key, stamp)));
            }
            let now = leases.now();
            for home in leases.with_holder(|holder| {
                [holder.tick(now), holder.keep_warm(self.node.self_tag, now)].concat()
            }) {
                self.renew(home);
            }
            if now >= swept + SWEEP_EVERY {
                swept = now;
                leases.sweep();
            }
        }
    }

    fn push_recalls(&self) {
        let next = || lock(&self.leases().grantor).take_push(None);
        while let Some(push) = next() {
            let (leases, recall) = (
                Arc::clone(self.leases()),
                LeaseRequest::Recall(push.holder, push.hashes.clone()),
            );
            let _else_it_runs_out = self.request(push.node, &recall, move |answer| {
                if answer == Some(Answer::Released) {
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
                let _else_it_runs_out =
                    self.request(home, &LeaseRequest::End(self.node.writer, session), |_| {
                        Ok(())
                    });
            }
        }
    }
}

/// Followers learn that a session has lapsed before its home stops honouring it.
const TICK: Duration = Duration::from_millis(40);
const SWEEP_EVERY: Duration = Duration::from_secs(10);

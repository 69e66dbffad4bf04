//! Holds a request back until all homes with standing grants know what it has found or done, and then sends the notices.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use smallvec::SmallVec;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::context::NodeContext;
use quorate_core::model::cache_line::PREFETCH_KEYS;
use quorate_core::model::{NodeTag, lock};
use quorate_core::wire::{HomeReports, LeaseRequest, call, encode};
use quorate_net::Lane;
use quorate_protocol::{SESSION_AT_HOME, Settlement, grants_needed};

/// Marks that a request waits for.
pub(crate) struct AwaitedMarks {
    closed: oneshot::Receiver<()>,
    begun: Instant,
    /// Until then, reports that are on their way may close them.
    ask_at: Instant,
}

impl NodeContext {
    pub(crate) fn note_reports(&self, reports: &HomeReports) {
        let mut tally = lock(&self.recalls.tally);
        self.recalls.has_tally.store(true, Ordering::SeqCst);
        let ended = tally.note(reports, self.env.clock.monotonic());
        drop(tally);
        self.settle(&ended);
    }

    /// Whether requests may have marks of standing grants.
    pub(crate) fn follows_standing(&self) -> bool {
        self.recalls.has_tally.load(Ordering::SeqCst)
            || self
                .leases()
                .is_some_and(|leases| leases.standing.is_active(|| leases.now()))
    }

    /// Requests of these keys have their outcomes. Adds this node's own reports, and returns the marks that are open.
    pub(crate) fn standing_marks(&self, hashes: &[u64]) -> Option<AwaitedMarks> {
        let now = self.env.clock.now();
        if let Some(replica) = self.replica() {
            hashes
                .chunks(PREFETCH_KEYS)
                .for_each(|some| replica.store.prefetch_by_hash(some.iter().copied()));
        }
        let own = self
            .service
            .as_ref()
            .map(|own| own.reports(None, hashes.iter().map(|hash| (*hash, false)), now));
        let now = now.monotonic;
        let mut tally = lock(&self.recalls.tally);
        // A home reads an unsettled key from all homes, and gets the notices of other writers.
        let mut are_coming = false;
        if let Some(mut own) = own {
            own.keys
                .retain(|key| key.unaware != 0 || tally.has(key.hash));
            are_coming = own.keys.iter().any(|key| key.counts);
            tally.note(&own, self.env.clock.monotonic());
        }
        let mut waiter = None;
        for &hash in hashes {
            let new = || {
                let (sender, closed) = oneshot::channel();
                (Arc::new(sender), closed, hash)
            };
            are_coming |= tally.wait(hash, now, || Arc::clone(&waiter.get_or_insert_with(new).0))
                == Some(true);
        }
        self.recalls
            .has_tally
            .store(!tally.clear_if_idle(now), Ordering::SeqCst);
        drop(tally);
        let (_, closed, hash) = waiter?;
        let begun = self.env.clock.monotonic();
        Some(AwaitedMarks {
            closed,
            begun,
            ask_at: if are_coming {
                begun + self.patience(hash)
            } else {
                begun
            },
        })
    }

    /// As long as the fastest home of a key takes at worst. A home that is often late must not be given more.
    fn patience(&self, key_hash: u64) -> Duration {
        let view = self.view.borrow().clone();
        let others = view
            .homes(view.params().partitions.of(key_hash))
            .iter()
            .filter(|home| **home != self.self_tag);
        others
            .map(|home| self.contacts.slow_after([*home].into_iter()))
            .min()
            .unwrap_or_default()
    }

    /// Resolves when the marks have closed. Returns whether their homes had to be asked.
    pub(crate) async fn await_marks(&self, mut marks: AwaitedMarks, hashes: &[u64]) -> bool {
        if marks.close_unasked().await {
            return false;
        }
        let mut open = BTreeMap::<NodeTag, BTreeSet<u64>>::new();
        let mut end = marks.begun;
        let ticket = {
            let tally = lock(&self.recalls.tally);
            let now = self.env.clock.monotonic();
            for &hash in hashes {
                for (home, until) in tally.open(hash, now) {
                    open.entry(home).or_default().insert(hash);
                    end = end.max(until).min(marks.begun + SESSION_AT_HOME);
                }
            }
            tally.ticket()
        };
        let questions = join_all(open.into_iter().map(|(home, hashes)| async move {
            let hashes = Vec::from_iter(hashes);
            self.closed_at(home, &hashes).await;
            let mut tally = lock(&self.recalls.tally);
            let now = self.env.clock.monotonic();
            for hash in hashes {
                tally.on_closed(hash, home, ticket, now);
            }
        }));
        tokio::select! {
            biased;
            _ = marks.closed => {}
            () = sleep_until(end) => {}
            _ = questions => {}
        }
        true
    }

    /// This node has decided updates of these keys for another one. Waits a moment for the last reports, so that its
    /// response needs no marks.
    pub fn await_reports<'f>(&'f self, hashes: &'f [u64]) -> BoxFuture<'f, ()> {
        Box::pin(async move {
            if self.follows_standing() {
                if let Some(mut marks) = self.standing_marks(hashes) {
                    marks.close_unasked().await;
                }
                self.settle(hashes);
                self.send_notices();
            }
        })
    }

    /// Requests of these keys have ended. Settles what the reports allow.
    pub(crate) fn settle(&self, hashes: &[u64]) {
        if hashes.is_empty() {
            return;
        }
        let now = self.env.clock.monotonic();
        let mut tally = lock(&self.recalls.tally);
        // Under the lock, because the marks of cached values are noted before the reports of the same response.
        let is_recalled = |hash| {
            self.recalls.has(hash)
                || self
                    .leases()
                    .is_some_and(|leases| leases.cached_mark(hash).is_some())
        };
        let mut settlements = SmallVec::<Settlement, 1>::new();
        for &hash in hashes {
            if tally.has(hash) && !is_recalled(hash) {
                settlements.extend(tally.settle(
                    hash,
                    grants_needed(self.quorum),
                    self.quorum.n().into(),
                    now,
                ));
            }
        }
        drop(tally);
        if settlements.is_empty() {
            return;
        }
        if let Some(service) = &self.service {
            service.settle(
                settlements
                    .iter()
                    .map(|settlement| (&settlement.notice, &settlement.reported[..])),
            );
        }
        let view = self.view.borrow().clone();
        let news = settlements.iter().filter(|settlement| settlement.is_news);
        self.recalls
            .notices
            .add(news.flat_map(|Settlement { notice, .. }| {
                let homes = view.homes(view.params().partitions.of(notice.hash)).iter();
                let others = homes.filter(|home| **home != self.self_tag);
                others.map(|home| (*home, notice.clone()))
            }));
    }

    /// Sends the notices that wait. Call it before other frames, which then share their packets and find no marks. If one is
    /// lost, a read settles its key.
    pub(crate) fn send_notices(&self) {
        let Some(unsent) = self.recalls.notices.take() else {
            return;
        };
        for (home, notices) in unsent {
            if self.service.is_some() {
                let _unsent = self.lease_request(home, &LeaseRequest::Settled(notices), |_| Ok(()));
            } else {
                let mut encoded = Vec::new();
                encode(&notices, &mut encoded);
                let deadline = self.env.clock.monotonic() + SESSION_AT_HOME;
                let notices = serde_bytes::Bytes::new(&encoded);
                let call = self.call(home, Lane::Foreground, deadline);
                call.notify(call::Settled { notices });
            }
        }
    }

    /// Sends the notices that no other frame has taken along.
    pub(crate) async fn send_late_notices(self: Arc<Self>) {
        loop {
            self.recalls.notices.first.notified().await;
            sleep(NOTICE_WAIT).await;
            self.send_notices();
        }
    }
}

impl AwaitedMarks {
    async fn close_unasked(&mut self) -> bool {
        self.ask_at > self.begun && timeout_at(self.ask_at, &mut self.closed).await.is_ok()
    }
}

const NOTICE_WAIT: Duration = Duration::from_millis(1);

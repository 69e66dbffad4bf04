//! Holds back what a request has found or done until no node can serve an older cached value of its key.

use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::timeout_at;

use crate::context::NodeContext;
use quorate_core::model::NodeTag;
use quorate_core::wire::{LeaseMarks, OPERATIONS_MAX, OwnMarks};
use quorate_net::Response;
use quorate_protocol::SESSION_AT_HOME;

impl NodeContext {
    /// Notes the marks of a response. Call it before its answers are used.
    pub(crate) fn note_lease_marks(&self, response: &Response<'_>) {
        if let Some(marks) = response.leases.and_then(LeaseMarks::decode) {
            self.note_marks(marks);
        }
    }

    pub(super) fn note_marks(&self, marks: LeaseMarks) {
        if let Some((home, ms)) = marks.restarted {
            let left = Duration::from_millis(ms).min(SESSION_AT_HOME);
            self.recalls
                .on_restarted(home, self.env.clock.monotonic() + left);
        }
        // Its own recalls are looked up when they matter.
        for of_home in marks
            .recalls
            .chunk_by(|a, b| a.0 == b.0)
            .filter(|recalls| recalls[0].0 != self.self_tag)
        {
            self.watch_recalls(
                of_home[0].0,
                &Vec::from_iter(of_home.iter().map(|(_, hash)| (*hash, None))),
            );
        }
        let Some(OwnMarks { cached, reports }) = marks.own else {
            return;
        };
        let mut unwatched = Vec::new();
        for mark in cached {
            match self
                .leases()
                .filter(|leases| mark.holder == Some(leases.writer))
            {
                Some(leases) => leases.on_recall(reports.home, Some(&[mark.hash])),
                None if self.recalls.is_watched(reports.home, &mark) => {}
                None => unwatched.push((mark.hash, Some(mark.number))),
            }
        }
        self.watch_recalls(reports.home, &unwatched);
        if !reports.keys.is_empty() {
            self.note_reports(&reports);
        }
    }

    /// Asks a home about the recalls of these key hashes. If the hashes have numbers, asks only about recalls of cached
    /// values.
    fn watch_recalls(&self, home: NodeTag, keys: &[(u64, Option<u64>)]) {
        for keys in keys.chunks(OPERATIONS_MAX as usize) {
            let waits = Arc::clone(&self.recalls);
            let recalls = self.recalls.add(home, keys);
            let hashes = Vec::from_iter(keys.iter().map(|(hash, _)| *hash));
            let closed = self.ask_when_closed(home, &hashes, keys[0].1.is_none());
            self.env.tasks.spawn(async move {
                closed.await;
                waits.close(&recalls, &hashes);
            });
        }
    }

    /// Resolves when the recalls of these keys that this node knows of now have closed. `None`: there are none.
    pub(crate) fn recalls_closed(
        self: &Arc<Self>,
        hashes: impl IntoIterator<Item = u64>,
    ) -> Option<BoxFuture<'static, ()>> {
        self.recalls_closed_for(hashes, true)
    }

    /// Like [`Self::recalls_closed`], but requests that need no majority do not wait for standing grants: that would
    /// always take them to all homes.
    pub(crate) fn recalls_closed_for(
        self: &Arc<Self>,
        hashes: impl IntoIterator<Item = u64>,
        needs_majority: bool,
    ) -> Option<BoxFuture<'static, ()>> {
        let clock = || self.clock.read(self.env.clock.wall()).millis();
        let follows_standing = self.follows_standing();
        if !follows_standing
            && self.recalls.is_empty()
            && self.leases().is_none_or(|leases| leases.is_calm(clock))
        {
            return None;
        }
        let hashes = SmallVec::<u64, 4>::from_iter(hashes);
        let marks = (follows_standing && !hashes.is_empty())
            .then(|| self.standing_marks(&hashes))
            .flatten()
            .filter(|_| needs_majority);
        let cached = self.copies_recalled(&hashes);
        let has_cached = cached.is_some();
        if !has_cached && marks.is_none() {
            self.settle(&hashes);
            return None;
        }
        let node = Arc::clone(self);
        let begun = self.env.clock.monotonic();
        Some(Box::pin(async move {
            let has_asked = match marks {
                Some(marks) => node.await_marks(marks, &hashes).await,
                None => false,
            };
            if let Some(cached) = cached {
                cached.await;
            }
            if has_cached || has_asked {
                node.recalls.count(node.env.clock.monotonic() - begun);
            }
            node.settle(&hashes);
        }))
    }

    /// Like [`Self::recalls_closed`], but only for cached values and watches.
    pub(crate) fn copies_recalled(
        self: &Arc<Self>,
        hashes: &[u64],
    ) -> Option<BoxFuture<'static, ()>> {
        let clock = || self.clock.read(self.env.clock.wall()).millis();
        let mut own = Vec::new();
        let mut of_others = Vec::new();
        if let Some(leases) = self.leases().filter(|leases| !leases.is_calm(clock)) {
            let clock = clock();
            own.extend(hashes.iter().filter(|hash| leases.is_open(**hash, clock)));
        }
        if !self.recalls.is_empty() {
            of_others.extend(hashes.iter().flat_map(|hash| self.recalls.of(*hash)));
        }
        if own.is_empty() && of_others.is_empty() {
            return None;
        }
        let node = Arc::clone(self);
        let begun = self.env.clock.monotonic();
        Some(Box::pin(async move {
            if let Some(leases) = node.leases().filter(|_| !own.is_empty()) {
                let _elapsed = timeout_at(begun + SESSION_AT_HOME, leases.closed(own, false)).await;
            }
            for recalls in of_others {
                let _elapsed =
                    timeout_at(begun + SESSION_AT_HOME, recalls.closed.cancelled()).await;
            }
        }))
    }
}

//! Ends the batches on this home whose coordinators are silent.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use serde_bytes::Bytes as ByteSlice;
use tokio::time::{sleep, sleep_until};

use crate::service::ReplicaService;
use crate::transactions::Transactions;
use quorate_core::model::{Backoff, NodeTag, TransactionId, Version};
use quorate_core::wire::FrameReader;
use quorate_core::wire::call::{self, BatchReply};
use quorate_net::Lane;
use quorate_protocol::SESSION_AT_HOME;
use quorate_protocol::batch::{BatchPoll, HomeSet, Polled, Recovery};

/// A batch that this home has voted for.
struct Voted {
    id: TransactionId,
    version: Version,
    encoded: Bytes,
    sets: Vec<HomeSet>,
}

impl Transactions {
    /// Looks for overdue batches, for as long as the tasks of the node run.
    pub(in crate::transactions) async fn recover_batches(self, service: Arc<ReplicaService>) {
        let node = &self.0.node;
        let pins = &service.replica.pins;
        loop {
            let (overdue, next) = pins.take_overdue(node.env.clock.monotonic());
            for id in overdue {
                let mut table = pins.table();
                let Some((_, batch)) = table.find(id) else {
                    continue;
                };
                self.0
                    .stats
                    .batches_recovered
                    .fetch_add(1, Ordering::Relaxed);
                let version = batch.ballot;
                // Without an offer, no decision can rest on this home.
                let Some(encoded) = batch.sets.clone() else {
                    pins.end(table, id, version, false, node.ring_time());
                    continue;
                };
                let voted = Voted {
                    id,
                    version,
                    sets: FrameReader::new(&encoded).read_own().unwrap_or_default(),
                    encoded,
                };
                node.env
                    .tasks
                    .spawn(self.clone().recover_batch(Arc::clone(&service), voted));
            }
            match next {
                Some(at) => sleep_until(at).await,
                None => pins.first.notified().await,
            }
        }
    }

    /// A pin never simply expires, so this goes on until the outcome is known.
    async fn recover_batch(self, service: Arc<ReplicaService>, voted: Voted) {
        let node = &self.0.node;
        let pins = &service.replica.pins;
        let mut backoff = BACKOFF;
        loop {
            let view = Arc::clone(&node.view.borrow());
            // For 0.4.0; goes in 0.6.0. A home that was rolled back has forgotten its vote.
            let is_older = |home| node.versions.is_older(Some(home));
            let homes = voted.sets.iter().flat_map(|set| set.homes.iter().copied());
            let (homes, gone): (BTreeSet<_>, _) =
                homes.partition(|home| view.member(*home).is_some() && !is_older(*home));
            let mut poll = BatchPoll::new(&voted.sets, gone);
            if let Some(is_committed) = self.find_outcome(&service, &voted, homes, &mut poll).await
            {
                pins.end(
                    pins.table(),
                    voted.id,
                    voted.version,
                    is_committed,
                    node.ring_time(),
                );
                return;
            }
            let is_orphaned = poll.is_orphaned(node.self_tag, |home| view.is_reachable(home));
            if !pins.on_stuck(voted.id, is_orphaned) {
                return;
            }
            sleep(backoff.take()).await;
        }
    }

    /// Polls these homes. Returns whether the batch is committed, if that can be found out now.
    async fn find_outcome(
        &self,
        service: &ReplicaService,
        voted: &Voted,
        homes: BTreeSet<NodeTag>,
        poll: &mut BatchPoll<'_>,
    ) -> Option<bool> {
        let ask = |home| self.poll_home(service, home, voted);
        let mut replies = FuturesUnordered::from_iter(homes.into_iter().map(ask));
        let mut has_proposed = false;
        while let Some(reply) = replies.next().await {
            let Some((home, polled)) = reply else {
                continue;
            };
            poll.on_reply(home, polled);
            match poll.recovery() {
                Recovery::Ended(is_committed) => return Some(is_committed),
                // If the record is out of reach, a further home may still know the outcome.
                Recovery::Propose(commits) if !std::mem::replace(&mut has_proposed, true) => {
                    if let Some(is_committed) = self.decide_batch(voted.id, commits).await {
                        return Some(is_committed);
                    }
                }
                Recovery::Propose(_) | Recovery::Wait => {}
            }
        }
        None
    }

    fn poll_home<'f>(
        &'f self,
        service: &'f ReplicaService,
        home: NodeTag,
        voted: &'f Voted,
    ) -> BoxFuture<'f, Option<(NodeTag, Polled)>> {
        let node = &self.0.node;
        let Voted { id, version, .. } = *voted;
        Box::pin(async move {
            if home == node.self_tag {
                return Some((
                    home,
                    service.poll_batch(id, version, voted.sets.clone()).await?,
                ));
            }
            let deadline = node.env.clock.monotonic() + node.timeout + SESSION_AT_HOME;
            let sets = ByteSlice::new(&voted.encoded);
            let call = node.call(home, Lane::Foreground, deadline);
            let polled = call.ask(call::Poll { id, version, sets }, |reply| match reply {
                BatchReply::Done { found } => FrameReader::new(found).read_own().ok(),
                BatchReply::Declined | BatchReply::Locked => None,
            });
            Some((home, polled.await?))
        })
    }
}

const BACKOFF: Backoff = Backoff::millis(20, 250);

//! Requests of a proposer to the home nodes of a key.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_bytes::Bytes as ByteSlice;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::answer::{HomeReply, home_reply};
use super::laggards::{Laggards, Outgoing, frame};
use super::offers::Offer;
use super::reply_queue::{ReplyQueue, Waiting};
use super::sender::{Call, RequestSender};
use crate::context::NodeContext;
use crate::peers::voters::voters;
use crate::service::own::{NO_VALUE, OwnReply, OwnRequest, SlowOperation};
use crate::service::{CallerRing, accept_answer};
use quorate_core::model::{
    Body, Database, HashedKey, NodeTag, OwnPromise, Record, RecordRef, Stamp, Version,
};
use quorate_core::ring::View;
use quorate_core::wire::{Operation, WireProposal, call, to_wire};
use quorate_env::Now;
use quorate_net::{LARGE_BYTES, Lane};
use quorate_protocol::{JointVoters, Lineage, Proposed, Voters};

/// The ways by which a proposer's requests leave.
pub(crate) struct Senders {
    pub(super) requests: Arc<RequestSender>,
    pub(super) laggards: Arc<Laggards>,
}

/// The home nodes of a key.
pub(crate) struct Homes<'a> {
    node: &'a Arc<NodeContext>,
    senders: &'a Senders,
    key: HashedKey<'a>,
    homes: SmallVec<NodeTag, 3>,
    voters: JointVoters,
    /// The ring in which these are the homes.
    ring: u64,
    /// The time of the present step. It is read once for all keys that are decided together.
    pub(crate) now: Now,
}

impl<'a> Homes<'a> {
    pub(crate) fn new(
        node: &'a Arc<NodeContext>,
        senders: &'a Senders,
        view: &View,
        key: HashedKey<'a>,
        now: Now,
    ) -> Self {
        Self {
            now,
            node,
            senders,
            homes: SmallVec::from(view.writers(key.partition)),
            voters: voters(view, key.partition),
            key,
            ring: view.version(),
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.homes.len()
    }

    /// The home with this number has not voted, and probably will not for a while.
    pub(super) fn on_no_vote(&self, home: usize) {
        if let Some(&tag) = self.homes.get(home).filter(|_| !self.is_own(home)) {
            self.node.contacts.on_no_vote(tag, self.now.monotonic);
        }
    }

    /// The home with this number has not synced yet.
    pub(super) fn on_syncing(&self, home: usize) {
        if let Some(&tag) = self.homes.get(home) {
            self.node.contacts.on_syncing(tag, self.now.monotonic);
        }
    }

    /// The database of the key.
    pub(crate) fn database(&self) -> Database {
        Database::split(self.key.bytes).0
    }

    pub(crate) const fn voters(&self) -> JointVoters {
        self.voters
    }

    /// A majority that is likely to reply soon, with this node if it is a home, and after how long it counts as slow.
    /// `None`: all homes have to be asked.
    pub(super) fn fastest(&self, view: &View, need: u8) -> Option<(Voters, Duration)> {
        if self.voters.others.is_some() || usize::from(need) >= self.homes.len() {
            return None;
        }
        let count = usize::from(need) - usize::from(self.own().is_some());
        let (peers, slow_after) = self
            .node
            .liveness(view, self.now.monotonic)
            .fastest(self.homes.iter().copied(), count)?;
        let is_asked = |home| self.is_own(home) || peers.contains(&self.homes[home]);
        Some((Voters::those(self.homes.len(), is_asked), slow_after))
    }

    /// Whether another home is likely to vote. If none answers, an offer leaves it unknown whether anything was changed.
    pub(super) fn may_offer(&self, view: &View) -> bool {
        self.node
            .liveness(view, self.now.monotonic)
            .fastest(self.homes.iter().copied(), 1)
            .is_some()
    }

    /// Whether an earlier result is on its way to this home. A promise of a later ballot would make it refuse that.
    pub(super) fn is_catching_up(&self, home: usize) -> bool {
        let laggards = &self.senders.laggards;
        !self.is_own(home) && laggards.is_catching_up(self.key.hash, self.homes[home])
    }

    /// Asks these homes to promise a ballot. Returns the reply of this node's own copy, if it is one of them.
    pub(super) fn send_prepare(
        &self,
        asked: Voters,
        ballot: Version,
        deadline: Instant,
        queue: &ReplyQueue,
    ) -> Option<HomeReply> {
        let key = ByteSlice::new(self.key.bytes);
        let request = Operation::Prepare(call::Prepare {
            key,
            ballot: to_wire(ballot),
            ring: self.ring,
        });
        let to = self.waiting_for(asked, ballot, queue);
        self.senders
            .requests
            .send(to, &request, &NO_VALUE, deadline);
        self.own().filter(|home| asked.contains(*home))?;
        self.serve(&request, &NO_VALUE, ballot, queue)
    }

    /// Has all homes recall the cached values of the key now, so that this overlaps with the two rounds of its deletion.
    pub(super) fn recall_cached(&self, deadline: Instant) {
        let to = self
            .peers(Voters::EVERYONE)
            .map(|(_, tag)| (tag, Waiting::default()));
        self.senders.requests.send(
            to,
            &Operation::RecallCopies(call::RecallCopies {
                key: ByteSlice::new(self.key.bytes),
            }),
            &NO_VALUE,
            deadline,
        );
    }

    /// Runs an operation, with the value in it, on this node's own copy if it is a home. Returns the reply, unless that
    /// comes later through `queue`.
    fn serve(
        &self,
        operation: &Operation<'_>,
        value: &Bytes,
        ballot: Version,
        queue: &ReplyQueue,
    ) -> Option<HomeReply> {
        let home = self.own()?;
        let request = OwnRequest {
            operation,
            value,
            // These operations carry their own ring version.
            ring: &CallerRing::default(),
            now: self.now,
        };
        let served = self.node.service.as_ref()?.serve_own(request, |answer, _| {
            home_reply(home, ballot, answer, |record| record.to_record())
        });
        match served {
            OwnReply::Now(reply) => Some(reply),
            OwnReply::Collection { record, .. } => Some(HomeReply::Fetched {
                home,
                ballot,
                record: Some(record),
            }),
            OwnReply::Later(operation) => {
                self.finish_own(operation, self.waiting(home, ballot, queue));
                None
            }
        }
    }

    fn finish_own(&self, operation: SlowOperation, waiting: Waiting) {
        let node = Arc::clone(self.node);
        let tasks = self.node.env.tasks.clone();
        let home = waiting.home;
        let ballot = waiting.ballot;
        // The number of these tasks is bounded: one per update of a large value in progress.
        self.node.env.tasks.spawn(async move {
            let Some(service) = &node.service else { return };
            let finished = operation.finish(service, &node.env.tasks, move |answer, _| {
                let keep = |value: &[u8]| tasks.free_aside(value.to_vec());
                home_reply(home, ballot, answer, |record| record.to_record_with(keep))
            });
            match finished.await {
                Some(reply) => waiting.queue.push(reply),
                None => waiting.fail(),
            }
        });
    }

    /// Fetches the large value that a home has promised with.
    pub(super) fn fetch(
        &self,
        home: usize,
        ballot: Version,
        bytes: usize,
        deadline: Instant,
        queue: &ReplyQueue,
    ) {
        let Some(&tag) = self.homes.get(home) else {
            return;
        };
        let read = Operation::ReadLarge(call::ReadLarge {
            key: ByteSlice::new(self.key.bytes),
        });
        if !self.is_own(home) {
            let waiting = self.waiting(home, ballot, queue);
            RequestSender::send_alone(
                self.node,
                Call {
                    to: tag,
                    lane: Lane::for_value(bytes),
                    deadline,
                },
                frame(&read, &NO_VALUE),
                waiting,
            );
        } else if let Some(reply) = self.serve(&read, &NO_VALUE, ballot, queue) {
            queue.push(reply);
        }
    }

    /// Sends a result to the other homes, to be accepted. If it is long, they get only what has changed.
    pub(super) fn send_accept(
        &self,
        proposed: &Proposed,
        lineage: &[u8],
        deadline: Instant,
        queue: &ReplyQueue,
    ) {
        let to = self.waiting_for(Voters::EVERYONE, proposed.record.version, queue);
        if proposed.change.is_some() {
            return self
                .outgoing(proposed, Bytes::copy_from_slice(lineage))
                .send(to, deadline);
        }
        let (accept, value) = self.accept(proposed, lineage);
        self.senders.requests.send(to, &accept, value, deadline);
    }

    /// Offers a result to the other homes.
    pub(super) fn offer(
        &self,
        proposed: &Proposed,
        lineage: Bytes,
        own: OwnPromise,
        deadline: Instant,
        queue: &ReplyQueue,
    ) {
        let to = self.waiting_for(Voters::EVERYONE, proposed.record.version, queue);
        Offer::new(
            self.outgoing(proposed, lineage),
            Arc::clone(&self.senders.requests),
        )
        .send(own, to, deadline);
    }

    fn outgoing(&self, proposed: &Proposed, lineage: Bytes) -> Outgoing {
        Outgoing {
            node: Arc::clone(self.node),
            laggards: Arc::clone(&self.senders.laggards),
            key: Bytes::copy_from_slice(self.key.bytes),
            key_hash: self.key.hash,
            proposed: Proposed {
                record: proposed.record.clone(),
                lineage: Lineage::default(),
                change: proposed.change.clone(),
            },
            lineage,
            ring: self.ring,
        }
    }

    fn waiting(&self, home: usize, ballot: Version, queue: &ReplyQueue) -> Waiting {
        Waiting {
            home,
            ballot,
            queue: queue.clone(),
            hook: None,
        }
    }

    /// Asks this node's own replica to accept a result. Returns its reply, unless that comes later.
    pub(super) fn accept_here(
        &self,
        proposed: &Proposed,
        lineage: &[u8],
        queue: &ReplyQueue,
    ) -> Option<HomeReply> {
        let home = self.own()?;
        let ballot = proposed.record.version;
        if let Body::Large(large) = &proposed.record.body {
            let service = self.node.service.as_ref()?;
            let wall = self.now.wall;
            let accepted = service.accept_collection(self.key, proposed, large, self.ring, wall);
            return Some(home_reply(
                home,
                ballot,
                accept_answer(accepted),
                |record| record.to_record(),
            ));
        }
        let (accept, value) = self.accept(proposed, lineage);
        self.serve(&accept, value, ballot, queue)
    }

    /// The operation that sends a result, and the value in it.
    fn accept<'b>(
        &'b self,
        proposed: &'b Proposed,
        lineage: &'b [u8],
    ) -> (Operation<'b>, &'b Bytes) {
        let record = RecordRef::from(&proposed.record);
        let proposal = WireProposal::new(record, lineage);
        let value = proposed.record.whole().unwrap_or(&NO_VALUE);
        let key = ByteSlice::new(self.key.bytes);
        (
            Operation::Accept(call::Accept {
                key,
                proposal,
                ring: self.ring,
            }),
            value,
        )
    }

    /// Informs the homes that were asked for a ballot that it will not be used.
    pub(crate) fn release(&self, asked: Voters, ballot: Version) {
        let key = ByteSlice::new(self.key.bytes);
        let release = Operation::Release(call::Release {
            key,
            ballot: to_wire(ballot),
        });
        let to = self.peers(asked).map(|(_, tag)| tag);
        self.senders.requests.send_along(to, &release, self.node);
        // For the others too the key was used. They would evict a lock that clients keep trying to get.
        let others = self.peers(asked.others()).map(|(_, tag)| tag);
        self.senders.requests.send_along(
            others,
            &Operation::Summary(call::Summary { key }),
            self.node,
        );
        if let Some(replica) = self.node.replica() {
            replica.release(self.key, ballot);
        }
    }

    pub(crate) const fn ring(&self) -> u64 {
        self.ring
    }

    /// This node's record, if it is large and has this stamp. It is not copied.
    pub(super) fn own_record(&self, stamp: Stamp) -> Option<Record> {
        self.node
            .replica()?
            .collection(self.key)
            .filter(|record| record.stamp() == stamp)
    }

    /// What this node's copy holds.
    pub(crate) fn held(&self) -> Option<Stamp> {
        self.node
            .replica()?
            .summary(self.key)
            .map(|held| held.stamp)
    }

    /// This node's number among the homes, if it is one. If the ring has changed since, it refuses like any other home:
    /// without a reply, the round would wait for it.
    pub(super) fn own(&self) -> Option<usize> {
        let own = self.node.self_tag;
        self.homes.iter().position(|&home| home == own)
    }

    /// Whether this home is this node itself.
    pub(crate) fn is_own(&self, home: usize) -> bool {
        self.homes.get(home) == Some(&self.node.self_tag)
    }

    /// The numbers and tags of these homes, without this node.
    pub(super) fn peers(&self, of: Voters) -> impl Iterator<Item = (usize, NodeTag)> {
        let homes = self.homes.iter().copied().enumerate();
        homes.filter(move |(home, tag)| of.contains(*home) && *tag != self.node.self_tag)
    }

    /// The tags of the given homes, without this node, each with where its reply goes.
    fn waiting_for(
        &self,
        of: Voters,
        ballot: Version,
        queue: &ReplyQueue,
    ) -> impl Iterator<Item = (NodeTag, Waiting)> {
        self.peers(of)
            .map(move |(home, tag)| (tag, self.waiting(home, ballot, queue)))
    }
}

/// Whether a result has a large value, which must be copied on a background thread.
pub(super) fn is_large(proposed: &Proposed) -> bool {
    let record = &proposed.record;
    !matches!(record.body, Body::Large(_)) && record.value_bytes() >= LARGE_BYTES
}

/// The length of the value that this node holds of a key; 0 if no value in the store is long enough to matter.
pub(crate) fn held_bytes(node: &NodeContext, key: &[u8]) -> usize {
    let Some(replica) = node
        .replica()
        .filter(|replica| replica.longest() >= SHORT_BYTES)
    else {
        return 0;
    };
    let key = node.hashed(&node.view.borrow(), key);
    let held = replica.summary(key);
    let bytes = held.and_then(|held| held.value_bytes).unwrap_or(0);
    bytes as usize
}

/// Below this length, updates need no turn among the large ones, even if many are applied together.
const SHORT_BYTES: u64 = (LARGE_BYTES / 128) as u64;

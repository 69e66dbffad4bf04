//! Sends the requests of a batch to its homes, and waits for as many replies as are worth waiting for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::{Instant, timeout_at};

use crate::context::NodeContext;
use crate::service::{Caller, ReplicaService};
use quorate_core::model::NodeTag;
use quorate_core::ring::View;
use quorate_core::wire::call::{self, BatchReply, NoReply};
use quorate_core::wire::{FrameReader, Operation, encode};
use quorate_net::{FrameContext, Lane};
use quorate_protocol::Contact;
use quorate_protocol::batch::{BatchTally, BatchVote, HomeSet};
use quorate_protocol::times::unanimity_grace;

/// What has come of a request to a home.
#[derive(Debug)]
enum HomeReply {
    Done(Bytes),
    Declined,
    Locked,
    /// The home has not carried out the request, or has not got it.
    Refused,
    Silent,
}

/// One request to each of some homes.
pub(super) struct Round {
    node: Arc<NodeContext>,
    view: Arc<View>,
    begun: Instant,
    replies: FuturesUnordered<BoxFuture<'static, (NodeTag, HomeReply)>>,
    /// The homes that are waited for although a majority has replied.
    prompt: BTreeSet<NodeTag>,
    pub(super) votes: Votes,
}

/// The replies of a round so far.
#[derive(Default)]
pub(super) struct Votes {
    pub(super) tally: BatchTally,
    /// What those have found that have replied yes.
    pub(super) found: BTreeMap<NodeTag, Bytes>,
    pub(super) has_declined: bool,
    pub(super) has_met_lock: bool,
}

impl Round {
    pub(super) fn new(node: &Arc<NodeContext>, view: &Arc<View>) -> Self {
        Self {
            node: Arc::clone(node),
            view: Arc::clone(view),
            begun: node.env.clock.monotonic(),
            replies: FuturesUnordered::new(),
            prompt: BTreeSet::new(),
            votes: Votes::default(),
        }
    }

    /// Sends a request in this lane, unless the home is down.
    pub(super) fn send(&mut self, home: NodeTag, operation: &Operation<'_>, lane: Lane) {
        let node = &self.node;
        let contact = node.liveness(&self.view, self.begun).contact(home);
        let reply = match &node.service {
            Some(service) if home == node.self_tag => serve_here(service, operation),
            // For 0.4.0; goes in 0.6.0. A home that was rolled back has no pins, and would close the connection.
            _ if contact == Contact::Down || node.versions.is_older(Some(home)) => {
                ready(HomeReply::Refused).boxed()
            }
            _ => self.call(home, operation, lane),
        };
        self.prompt
            .extend((contact == Contact::Prompt).then_some(home));
        self.replies
            .push(reply.map(move |reply| (home, reply)).boxed());
    }

    fn call(
        &self,
        home: NodeTag,
        operation: &Operation<'_>,
        lane: Lane,
    ) -> BoxFuture<'static, HomeReply> {
        let node = &self.node;
        let mut operations = node.frame(node.env.clock.wall());
        operations.set_context(FrameContext {
            ring: Some(self.view.version()),
            ..operations.context().clone()
        });
        operations.push(operation);
        let call = node.call_on_keys(home, lane, self.begun + node.timeout);
        let sent = call.timed().measured(true).send(&operations, |response| {
            Ok(match response.reply_to::<call::Pin<'_>>()? {
                Ok(reply) => HomeReply::of(reply, |found| response.frame.slice_ref(found)),
                Err(NoReply::Refused(_)) => HomeReply::Refused,
                Err(NoReply::Unexpected) => HomeReply::Silent,
            })
        });
        match sent {
            Ok(reply) => reply
                .map(|reply| reply.unwrap_or(HomeReply::Silent))
                .boxed(),
            Err(_) => ready(HomeReply::Refused).boxed(),
        }
    }

    /// Waits for a yes from a majority of each set, until that is impossible. Then it waits a moment for the other homes.
    pub(super) async fn await_votes(&mut self, sets: &[HomeSet], mut until: Instant) {
        while !self.votes.tally.has_majority(sets) {
            if !self.votes.tally.may_get_majority(sets) || !self.await_one(until).await {
                return;
            }
        }
        let now = self.node.env.clock.monotonic();
        until = until.min(now + unanimity_grace(now - self.begun));
        self.await_prompt(until).await;
    }

    /// Waits for the homes that usually answer in time.
    pub(super) async fn await_prompt(&mut self, until: Instant) {
        while !self.prompt.is_empty() && self.await_one(until).await {}
    }

    /// Waits for the next reply. `false`: there is none in time.
    pub(super) async fn await_one(&mut self, until: Instant) -> bool {
        let Ok(Some((home, reply))) = timeout_at(until, self.replies.next()).await else {
            return false;
        };
        self.prompt.remove(&home);
        self.votes.has_declined |= matches!(reply, HomeReply::Declined);
        self.votes.has_met_lock |= matches!(reply, HomeReply::Locked);
        let vote = match reply {
            HomeReply::Done(found) => {
                self.votes.found.insert(home, found);
                BatchVote::Yes
            }
            HomeReply::Declined | HomeReply::Locked | HomeReply::Refused => BatchVote::No,
            HomeReply::Silent => BatchVote::Unknown,
        };
        self.votes.tally.on_vote(home, vote);
        true
    }
}

impl HomeReply {
    fn of(reply: BatchReply<'_>, keep: impl FnOnce(&[u8]) -> Bytes) -> Self {
        match reply {
            BatchReply::Done { found } => Self::Done(keep(found)),
            BatchReply::Declined => Self::Declined,
            BatchReply::Locked => Self::Locked,
        }
    }
}

/// Serves a request on this node, as one of a peer would be.
fn serve_here(
    service: &Arc<ReplicaService>,
    operation: &Operation<'_>,
) -> BoxFuture<'static, HomeReply> {
    let serve = |service: &ReplicaService, operation: &Operation<'_>| {
        let mut found = Vec::new();
        let reply = service.serve_batch(operation, Caller::own(service.clock.wall()), &mut found);
        reply.map_or(HomeReply::Refused, |reply| {
            HomeReply::of(reply, Bytes::copy_from_slice)
        })
    };
    if !service.replica.has_pins() || service.holder_for(operation).is_none() {
        return ready(serve(service, operation)).boxed();
    }
    let mut encoded = Vec::new();
    encode(operation, &mut encoded);
    let request = Arc::new((Arc::clone(service), encoded));
    let waiting = Arc::clone(&request);
    let find_holder = move || {
        waiting
            .0
            .holder_for(&FrameReader::new(&waiting.1).read().ok()?)
    };
    let serve = move || {
        Some(serve(
            &request.0,
            &FrameReader::new(&request.1).read().ok()?,
        ))
    };
    let served = service
        .replica
        .after_pins(&service.clock, find_holder, serve);
    served
        .map(|reply| reply.flatten().unwrap_or(HomeReply::Refused))
        .boxed()
}

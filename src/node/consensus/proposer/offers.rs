//! Sends results whose ballots no other home has promised. `protocol::caspaxos::one_round` has the rules.

use std::sync::{Arc, Mutex};

use serde_bytes::Bytes as ByteSlice;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::answer::HomeReply;
use super::laggards::Outgoing;
use super::reply_queue::{ReplyHook, Waiting};
use super::sender::RequestSender;
use crate::service::own::NO_VALUE;
use quorate_core::model::{NodeTag, OwnPromise, RecordRef, Version, lock};
use quorate_core::wire::{Operation, WireProposal, call, encode};

/// A result that was offered to the other homes. It outlives its round, for a home that declines after another one has
/// accepted.
#[derive(Debug)]
pub(crate) struct Offer {
    result: Outgoing,
    requests: Arc<RequestSender>,
    /// The homes that get the result as soon as one has accepted it. `None`: one has.
    declined: Mutex<Option<SmallVec<NodeTag, 2>>>,
}

/// An offer to one home.
#[derive(Debug)]
struct OfferTo(Arc<Offer>, NodeTag);

impl ReplyHook for OfferTo {
    fn on_reply(&self, waiting: &Waiting, reply: HomeReply) {
        self.0.on_reply(self.1, &reply);
        waiting.queue.push(reply);
    }

    fn on_unsent(&self, waiting: &Waiting) {
        self.on_reply(
            waiting,
            HomeReply::Preempted {
                home: waiting.home,
                ballot: waiting.ballot,
                by: Version::default(),
            },
        );
    }
}

impl Offer {
    pub(super) fn new(result: Outgoing, requests: Arc<RequestSender>) -> Arc<Self> {
        Arc::new(Self {
            result,
            requests,
            declined: Mutex::new(Some(SmallVec::new())),
        })
    }

    pub(super) fn send(
        self: &Arc<Self>,
        own: OwnPromise,
        homes: impl Iterator<Item = (NodeTag, Waiting)>,
        deadline: Instant,
    ) {
        let result = &self.result;
        let mut encoded = Vec::with_capacity(size_of::<OwnPromise>());
        encode(&own, &mut encoded);
        let own = ByteSlice::new(&encoded);
        let mut asked = SmallVec::<_, 2>::new();
        for (to, mut waiting) in homes {
            waiting.hook = Some(Arc::new(OfferTo(Arc::clone(self), to)));
            // Of a home that was not asked, it is certain that it has not accepted.
            if !result.node.view.borrow().is_reachable(to) {
                waiting.on_unsent();
            } else {
                asked.push((to, waiting));
            }
        }
        self.send_whole(Some(own), asked.into_iter(), deadline);
    }

    fn on_reply(&self, from: NodeTag, reply: &HomeReply) {
        let due = match (reply, &mut *lock(&self.declined)) {
            (HomeReply::Accepted { .. }, declined) => declined.take(),
            (_, Some(declined)) => {
                declined.push(from);
                None
            }
            (_, None) => Some(SmallVec::from([from])),
        };
        if let Some(homes) = due.filter(|homes| !homes.is_empty()) {
            self.send_promised(&homes);
        }
    }

    /// Sends the result like any other, now that a majority has promised its ballot.
    fn send_promised(&self, homes: &[NodeTag]) {
        let result = &self.result;
        let ballot = result.proposed.record.version;
        let to = homes.iter().map(|home| {
            (
                *home,
                Waiting {
                    ballot,
                    ..Waiting::default()
                },
            )
        });
        self.send_whole(None, to, result.deadline(0));
    }

    fn send_whole(
        &self,
        own: Option<&ByteSlice>,
        to: impl Iterator<Item = (NodeTag, Waiting)>,
        deadline: Instant,
    ) {
        let result = &self.result;
        let record = &self.result.proposed.record;
        let mut proposal = WireProposal::new(RecordRef::from(record), &result.lineage);
        proposal.own = own;
        self.requests.send(
            to,
            &Operation::Accept(call::Accept {
                key: result.key(),
                proposal,
                ring: result.ring,
            }),
            record.whole().unwrap_or(&NO_VALUE),
            deadline,
        );
    }
}

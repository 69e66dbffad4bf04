//! Decides something once, by consensus of some nodes: the next epoch of the ring.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::answer::{HomeReply, failed, home_reply};
use super::reply_queue::{ReplyQueue, Waiting};
use crate::command::{Change, Copied, Limit, Reply};
use crate::env::Env;
use crate::model::{Database, Flushes, Hlc, Kind, NodeTag, Record, RecordRef, Version};
use crate::net::{CallError, Lane, Operations, Response, Transport};
use crate::node::replica::Replica;
use crate::node::ring_keeper::RingKeeper;
use crate::protocol::{
    JointVoters, UpdateAction, UpdateId, UpdateOp, UpdatePlan, Updated, Updates,
};
use crate::wire::{Operation, WireProposal, to_wire};

/// What a proposer of an epoch needs from its node.
#[derive(Debug, Clone)]
pub(in crate::node) struct Proposing {
    pub(in crate::node) self_tag: NodeTag,
    /// The writer ID in its ballots.
    pub(in crate::node) writer: NodeTag,
    pub(in crate::node) env: Env,
    pub(in crate::node) clock: Arc<Hlc>,
    pub(in crate::node) replica: Arc<Replica>,
    pub(in crate::node) transport: Arc<dyn Transport>,
    pub(in crate::node) keeper: Arc<RingKeeper>,
}

/// What voters are requested to do in one round.
struct VoteRequest {
    epoch: u64,
    ballot: Version,
    /// The record to accept, and its lineage; `None`: a promise.
    proposal: Option<(Record, Vec<u8>)>,
}

impl VoteRequest {
    fn operation(&self) -> Operation<'_> {
        match &self.proposal {
            None => Operation::RingPromise(self.epoch, to_wire(self.ballot)),
            Some((record, lineage)) => {
                let proposal = WireProposal::new(RecordRef::from(record), lineage, None);
                Operation::RingAccept(self.epoch, proposal)
            }
        }
    }
}

impl Proposing {
    /// Proposes a value for an epoch. Returns the one that is decided, which may be that of another proposer; `None` if it is
    /// not known within a few seconds.
    pub(in crate::node) async fn decide(
        &self,
        epoch: u64,
        voters: &[NodeTag],
        need: u8,
        value: Bytes,
    ) -> Option<Bytes> {
        let clock = &self.env.clock;
        let deadline = clock.monotonic() + DECIDE_MAX;
        let plan = UpdatePlan {
            homes: voters.len(),
            need,
            voters: JointVoters::EVERYONE,
            database: Database::SYSTEM,
            value_bytes_max: usize::MAX,
            ring: epoch,
        };
        let mut op = UpdateOp::new(plan, vec![self.updates(value)]);
        let mut action = UpdateAction::Retry {
            past: Version::default(),
            pause: Duration::ZERO,
        };
        let replies = ReplyQueue::default();
        loop {
            let now = || self.clock.read(clock.wall()).millis();
            action = match action {
                UpdateAction::Finished => break,
                UpdateAction::Retry { .. } if clock.monotonic() >= deadline => op.on_deadline(),
                UpdateAction::Retry { past, pause } => {
                    sleep(pause.mul_f64(1.0 + self.env.rng.fraction())).await;
                    self.clock.observe(past.hlc, clock.wall()).ok()?;
                    op.begin(self.ballot(), now())
                }
                UpdateAction::Evaluate => {
                    let evaluation = op.evaluation(now(), Flushes::default())?;
                    op.on_evaluated(evaluation.run(&Limit::at_once()), || None)?
                }
                UpdateAction::Promise => {
                    let request = VoteRequest {
                        epoch,
                        ballot: op.ballot(),
                        proposal: None,
                    };
                    self.request_votes(request, voters, &replies).await;
                    self.wait(&mut op, &replies).await
                }
                UpdateAction::Accept => {
                    let proposed = op.proposal()?;
                    let proposal = Some((proposed.record.clone(), proposed.lineage.encode()));
                    let request = VoteRequest {
                        epoch,
                        ballot: op.ballot(),
                        proposal,
                    };
                    self.request_votes(request, voters, &replies).await;
                    self.wait(&mut op, &replies).await
                }
            };
        }
        match op.outcomes().0.pop()?.1 {
            Updated::Made(made) => match made.into_iter().next_back()? {
                Reply::Seen(Some((value, ..)), _) => Some(value),
                _ => None,
            },
            _ => None,
        }
    }

    /// Writes the value unless there is one, and reads it.
    fn updates(&self, value: Bytes) -> Updates {
        let copied = Copied {
            value,
            kind: Kind::String,
            expires_at: None,
            if_absent: true,
            // No flush is as new.
            from: (0, self.ballot()),
        };
        Updates {
            id: UpdateId {
                coordinator: self.writer,
                sequence: self.env.rng.next_u64(),
            },
            begun: self.clock.tick(self.env.clock.wall()),
            is_open: false,
            changes: vec![Change::Put(copied), Change::Read],
        }
    }

    fn ballot(&self) -> Version {
        Version {
            hlc: self.clock.tick(self.env.clock.wall()),
            node: self.replica.writer(self.writer).of_updates(),
        }
    }

    async fn request_votes(&self, request: VoteRequest, voters: &[NodeTag], replies: &ReplyQueue) {
        let (ballot, wall) = (request.ballot, self.env.clock.wall());
        let deadline = self.env.clock.monotonic() + ROUND_MAX;
        for (home, &to) in voters
            .iter()
            .enumerate()
            .filter(|(_, to)| **to != self.self_tag)
        {
            let mut operations = Operations::new(self.replica.frame_context(wall));
            operations.push(&request.operation());
            let waiting = Waiting {
                home,
                ballot,
                queue: replies.clone(),
            };
            let unsent = waiting.clone();
            let on_response = move |response: Result<Response<'_>, CallError>| match response {
                Ok(mut response) => waiting.read(&mut response),
                Err(_) => {
                    waiting.fail();
                    Ok(())
                }
            };
            let sink = Box::new(on_response);
            if self
                .transport
                .call(to, Lane::Bulk, &operations, deadline, sink)
                .is_err()
            {
                unsent.fail();
            }
        }
        let Some(own) = voters.iter().position(|&to| to == self.self_tag) else {
            return;
        };
        // The vote waits for the disk.
        let keeper = Arc::clone(&self.keeper);
        let vote = move || {
            keeper.vote(&request.operation(), |answer| {
                home_reply(own, ballot, answer, |record| record.to_record())
            })
        };
        let voted = self.env.tasks.offload(vote).await;
        replies.push(voted.unwrap_or_else(|_ended| failed(own, ballot, None)));
    }

    async fn wait(&self, op: &mut UpdateOp, replies: &ReplyQueue) -> UpdateAction {
        let end: Instant = self.env.clock.monotonic() + ROUND_MAX;
        loop {
            let next = match replies.next(end).await {
                Some(HomeReply::Promised {
                    home,
                    ballot,
                    promise,
                }) => op.on_promise(home, ballot, promise),
                Some(HomeReply::Accepted { home, ballot, .. }) => {
                    op.on_accepted(home, ballot, false)
                }
                Some(HomeReply::Preempted { home, ballot, by }) => {
                    op.on_preempted(home, ballot, by)
                }
                Some(HomeReply::Failed {
                    home,
                    ballot,
                    refusal,
                }) => op.on_failed(home, ballot, refusal),
                Some(HomeReply::PromisedLarge { .. } | HomeReply::Fetched { .. }) => None,
                None => op.on_slow().or_else(|| Some(op.on_deadline())),
            };
            if let Some(next) = next {
                return next;
            }
        }
    }
}

/// A vote waits for a disk.
const ROUND_MAX: Duration = Duration::from_secs(1);
const DECIDE_MAX: Duration = Duration::from_secs(5);

//! Sends results as differences, and brings up to date the homes that lack their base.
//!
//! Such a *laggard* is asked what it holds, and gets the differences from there to the latest result, or else the whole
//! record once. Meanwhile it gets nothing else about the key: further differences would miss their base too, and a
//! promise of a later ballot would make it refuse what is on its way. To the protocol, these are lost and late
//! messages.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use serde_bytes::Bytes as ByteSlice;
use tokio::time::{Instant, sleep};

use super::answer::{HomeReply, failed};
use super::large::LargeTurns;
use super::reply_queue::{ReplyHook, ReplyQueue, Waiting};
use super::sender::{Call, RequestSender};
use crate::context::NodeContext;
use crate::service::is_short_change;
use quorate_core::model::{Body, NodeTag, RecordRef, Stamp, lock};
use quorate_core::wire::{Operation, Refusal, WireProposal, call, encode};
use quorate_net::{Lane, Operations, time_budget};
use quorate_protocol::{DifferenceLog, Proposed};

/// The laggards of one proposer. Its mutexes are never held across an await.
#[derive(Debug)]
pub(crate) struct Laggards {
    log: Arc<Mutex<DifferenceLog>>,
    /// The laggards, by the hash of the key and the home.
    homes: Mutex<HashMap<(u64, NodeTag), Laggard>>,
    copies: LargeTurns,
}

#[derive(Debug)]
enum Laggard {
    /// With the latest result that it still has to get.
    CatchingUp(Option<(Delivery, Waiting)>),
    /// The home has just refused a whole record, and would refuse the next one too.
    Refusing(Refusal),
}

/// A result, and all that it takes to send it after its round has ended.
#[derive(Debug, Clone)]
pub(super) struct Outgoing {
    pub(super) node: Arc<NodeContext>,
    pub(super) laggards: Arc<Laggards>,
    pub(super) key: Bytes,
    pub(super) key_hash: u64,
    pub(super) proposed: Proposed,
    pub(super) lineage: Bytes,
    pub(super) ring: u64,
}

/// A result on its way to one home.
#[derive(Debug, Clone)]
pub(crate) struct Delivery {
    result: Arc<Outgoing>,
    to: NodeTag,
    /// How often the home has lacked the base.
    misses: u8,
}

impl Laggards {
    pub(super) fn new(node: &NodeContext) -> Self {
        Self {
            log: node
                .replica()
                .map_or_default(|own| Arc::clone(&own.differences)),
            homes: Mutex::default(),
            copies: LargeTurns::new(&node.memory),
        }
    }

    pub(super) fn is_catching_up(&self, key_hash: u64, home: NodeTag) -> bool {
        matches!(
            lock(&self.homes).get(&(key_hash, home)),
            Some(Laggard::CatchingUp(_))
        )
    }
}

impl Outgoing {
    /// Sends the difference to these homes.
    pub(super) fn send(self, homes: impl Iterator<Item = (NodeTag, Waiting)>, deadline: Instant) {
        let result = Arc::new(self);
        let Some((base, change)) = &result.proposed.change else {
            return;
        };
        lock(&result.laggards.log).add(result.key_hash, &result.proposed);
        let is_short =
            matches!(result.proposed.record.body, Body::Large(_)) && is_short_change([change]);
        for (to, waiting) in homes {
            let delivery = Delivery {
                result: Arc::clone(&result),
                to,
                misses: 0,
            };
            if result.laggards.is_catching_up(result.key_hash, to) {
                delivery.on_other_base(waiting);
                continue;
            }
            let accept = Operation::AcceptChange(call::AcceptChange {
                key: result.key(),
                proposal: result.proposal(change),
                base: *base,
                ring: result.ring,
            });
            // On the lane of prepares, so that the next one does not overtake it.
            let lane = if is_short {
                Lane::Foreground
            } else {
                Lane::for_value(result.proposed.record.value_bytes())
            };
            let waiting = Waiting {
                hook: Some(Arc::new(delivery)),
                ..waiting
            };
            RequestSender::send_alone(
                &result.node,
                Call { to, lane, deadline },
                frame(&accept, change),
                waiting,
            );
        }
    }

    pub(super) fn key(&self) -> &ByteSlice {
        ByteSlice::new(&self.key)
    }

    pub(super) fn proposal<'a>(&'a self, value: &'a [u8]) -> WireProposal<'a> {
        let record = RecordRef {
            value: Some(value),
            ..self.proposed.record.header()
        };
        WireProposal::new(record, &self.lineage)
    }

    fn whole(&self) -> Operations {
        let value = self.proposed.record.whole().cloned().unwrap_or_default();
        frame(
            &Operation::Accept(call::Accept {
                key: self.key(),
                proposal: self.proposal(&value),
                ring: self.ring,
            }),
            &value,
        )
    }

    pub(super) fn deadline(&self, bytes: usize) -> Instant {
        self.node.env.clock.monotonic() + time_budget(self.node.timeout, bytes)
    }
}

impl ReplyHook for Delivery {
    fn on_reply(&self, waiting: &Waiting, reply: HomeReply) {
        if let HomeReply::Failed {
            refusal: Some(Refusal::OtherBase),
            ..
        } = reply
        {
            self.clone().on_other_base(waiting.clone());
        } else {
            waiting.queue.push(reply);
        }
    }
}

impl Delivery {
    /// The home lacks the base. Its round learns that at once, and gets the final reply later.
    pub(super) fn on_other_base(mut self, waiting: Waiting) {
        self.misses += 1;
        let waiting = Waiting {
            hook: None,
            ..waiting
        };
        let laggards = Arc::clone(&self.result.laggards);
        let mut homes = lock(&laggards.homes);
        let is_full = homes.len() >= LAGGARDS_MAX;
        let report = |refusal| {
            waiting
                .queue
                .push(failed(waiting.home, waiting.ballot, Some(refusal)));
        };
        match homes.get_mut(&self.id()) {
            Some(Laggard::Refusing(refusal)) => report(*refusal),
            Some(Laggard::CatchingUp(Some((_, later)))) if later.ballot > waiting.ballot => {
                waiting.fail();
            }
            Some(Laggard::CatchingUp(next)) => {
                report(Refusal::OtherBase);
                if let Some((_, earlier)) = next.replace((self, waiting)) {
                    earlier.fail();
                }
            }
            None if is_full => report(Refusal::Busy),
            None => {
                report(Refusal::OtherBase);
                homes.insert(
                    self.id(),
                    Laggard::CatchingUp(Some((self.clone(), waiting))),
                );
                self.result
                    .node
                    .env
                    .tasks
                    .clone()
                    .spawn(Box::pin(self.catch_up()));
            }
        }
    }

    fn id(&self) -> (u64, NodeTag) {
        (self.result.key_hash, self.to)
    }

    /// Runs for as long as the home is a laggard. Each turn uses up one result, or one of its tries.
    async fn catch_up(mut self) {
        let laggards = Arc::clone(&self.result.laggards);
        let id = self.id();
        loop {
            let held = self.ask_held().await;
            let next = lock(&laggards.homes).insert(id, Laggard::CatchingUp(None));
            let Some(Laggard::CatchingUp(Some((latest, waiting)))) = next else {
                lock(&laggards.homes).remove(&id);
                return;
            };
            self = latest;
            let reply = match held {
                Some(held) => self.deliver(held, &waiting).await,
                None => Some(failed(waiting.home, waiting.ballot, None)),
            };
            if let Some(HomeReply::Failed {
                refusal: Some(refusal),
                ..
            }) = reply
                && refusal.is_final()
            {
                if let Some(Laggard::CatchingUp(Some((_, later)))) =
                    lock(&laggards.homes).insert(id, Laggard::Refusing(refusal))
                {
                    later.fail();
                }
                waiting
                    .queue
                    .push(failed(waiting.home, waiting.ballot, Some(refusal)));
                sleep(self.result.node.timeout).await;
                lock(&laggards.homes).remove(&id);
                return;
            }
            // Before the reply, after which the next round may need this home.
            let is_done = {
                let mut homes = lock(&laggards.homes);
                matches!(homes.get(&id), Some(Laggard::CatchingUp(None)))
                    && homes.remove(&id).is_some()
            };
            if let Some(reply) = reply {
                Waiting {
                    hook: if self.may_retry() {
                        Some(Arc::new(self.clone()))
                    } else {
                        None
                    },
                    ..waiting
                }
                .report(reply);
            }
            if is_done {
                return;
            }
        }
    }

    /// The stamp of the home's record, which is the least one if there is none. `None`: it does not answer.
    async fn ask_held(&self) -> Option<Stamp> {
        let result = &self.result;
        let call = result
            .node
            .call(self.to, Lane::Foreground, result.deadline(0));
        let sent = call.send_one(
            call::Summary { key: result.key() },
            |reply, _| match reply {
                Ok(call::ReadReply::Summary { held: Some(held) }) => Ok(held.stamp),
                _ => Ok(Stamp::default()),
            },
        );
        sent.ok()?.await.ok()
    }

    const fn may_retry(&self) -> bool {
        self.misses < MISSES_MAX
    }

    /// Sends the result to a home that holds this state. `None`: the next difference may follow at once, and the reply goes
    /// straight to the round.
    async fn deliver(&self, held: Stamp, waiting: &Waiting) -> Option<HomeReply> {
        let result = &self.result;
        let node = &self.result.node;
        let Waiting { home, ballot, .. } = *waiting;
        let record = &result.proposed.record;
        if held.newest() > ballot {
            let by = held.newest();
            return Some(HomeReply::Preempted { home, ballot, by });
        }
        let chain = lock(&result.laggards.log).between(result.key_hash, held, record.stamp());
        let (operations, _turn) = if let Some(chain) = chain.filter(|_| self.may_retry()) {
            let mut changes = Vec::new();
            encode(&chain, &mut changes);
            let changes = Bytes::from(changes);
            let proposal = result.proposal(&changes);
            let accept = call::AcceptChanges {
                key: result.key(),
                proposal,
                base: held,
                ring: result.ring,
            };
            let accept = frame(&accept.into(), &changes);
            if is_short_change(chain.iter().map(|(_, change)| change)) {
                let waiting = Waiting {
                    hook: Some(Arc::new(self.clone())),
                    ..waiting.clone()
                };
                RequestSender::send_alone(
                    node,
                    Call {
                        to: self.to,
                        lane: Lane::Foreground,
                        deadline: result.deadline(0),
                    },
                    accept,
                    waiting,
                );
                return None;
            }
            (accept, None)
        } else {
            let turn = result.laggards.copies.take(record.value_bytes()).await;
            let result = Arc::clone(result);
            // Without a frame, the node is stopping.
            (
                node.env.tasks.offload(move || result.whole()).await.ok()?,
                turn,
            )
        };
        let queue = ReplyQueue::default();
        let deadline = result.deadline(operations.bytes());
        RequestSender::send_alone(
            node,
            Call {
                to: self.to,
                lane: Lane::for_value(record.value_bytes()),
                deadline,
            },
            operations,
            Waiting {
                queue: queue.clone(),
                ..waiting.clone()
            },
        );
        let reply = queue.next(deadline).await;
        Some(reply.unwrap_or_else(|| failed(home, ballot, None)))
    }
}

/// A frame with one operation, whose value is not copied if it is large.
pub(super) fn frame(operation: &Operation<'_>, value: &Bytes) -> Operations {
    let mut operations = Operations::default();
    operations.push_sharing(operation, value);
    operations
}

/// The most laggards that catch up at once. Further ones wait for the next update or for anti-entropy.
const LAGGARDS_MAX: usize = 1_024;
/// After this many differences have missed their base, a home gets the whole record.
const MISSES_MAX: u8 = 4;

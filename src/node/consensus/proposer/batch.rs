//! Updates of many keys that the client's node decides itself, all together: one frame to each peer requests the promises
//! for all keys, and one more has all results. For keys of which this node is a home, the second is usually enough.
//!
//! This is for keys that nobody else updates at the moment. Each key is decided for itself, so that none waits for another.
//! One round is tried: what it does not decide goes to the first home of its key, which puts the updates of all nodes in
//! one order.
//!
//! Only a majority is asked for its promises at first: this node and its fastest peers (a *thrifty* proposer: Moraru,
//! Andersen, Kaminsky, *There Is More Consensus in Egalitarian Parliaments*, 2013). The other homes are asked as soon as one
//! of these refuses or is slow, or if their promises leave a doubt. The result always goes to all homes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::Proposer;
use super::answer::HomeReply;
use super::driver::{Proposal, UpdateDriver};
use super::homes::Homes;
use super::reply_queue::ReplyQueue;
use super::round::Round;
use crate::consensus::budget::Budget;
use quorate_core::model::Version;
use quorate_core::model::cache_line::PREFETCH_KEYS;
use quorate_core::ring::View;
use quorate_env::Now;
use quorate_net::LARGE_BYTES;
use quorate_protocol::{UpdateAction, UpdateOp, Updated, Updates, Voters};

/// How the attempt to decide updates of a key has ended.
#[derive(Debug)]
pub(crate) enum Tried {
    /// The updates were applied, as far as there are replies for them.
    Applied(Updates, Updated),
    /// The updates are still to be decided.
    Left {
        updates: Updates,
        /// Another proposer is active. Otherwise homes did not vote in time, or this would have taken too long here.
        is_preempted: bool,
    },
}

/// The updates of one key, which get one round. It is driven with many others, so it never waits for anything but replies.
struct BriefProposal<'a> {
    proposer: &'a Proposer,
    view: &'a View,
    /// The place of the key in its batch.
    place: usize,
    op: UpdateOp,
    round: Round<'a>,
    has_begun: bool,
    /// The homes that were asked for their promises.
    asked: Voters,
    /// How many of the homes that were asked first have not replied.
    awaited: u8,
    /// When the homes that were asked first count as slow; `None`: all were asked.
    slow_at: Option<Instant>,
}

impl Proposer {
    /// Tries to decide updates of different keys in one round. Reports the result of each as soon as it is known, by its
    /// place in the batch.
    pub(crate) async fn try_together(
        &self,
        batch: Vec<(Bytes, Updates)>,
        mut report: impl FnMut(usize, Tried) + Send,
    ) {
        let (node, senders) = self.parts();
        let view = Arc::clone(&node.view.borrow());
        let now = node.env.clock.now();
        let replies = ReplyQueue::with_capacity(batch.len());
        let (keys, all_updates): (Vec<Bytes>, Vec<Updates>) = batch.into_iter().unzip();
        let on_end = |ended: Box<BriefProposal<'_>>| report(ended.place, ended.end());
        let mut driver = UpdateDriver::new(keys.len(), on_end);
        for (place, (key, updates)) in keys.iter().zip(all_updates).enumerate() {
            if place % PREFETCH_KEYS == 0
                && let Some(replica) = node.replica()
            {
                replica.prefetch_for_votes(keys[place..].iter());
            }
            let hashed = self.hashed(key, &view);
            let reach = node.liveness(&view, now.monotonic).reach(hashed.partition);
            let homes = Homes::new(node, senders, &view, hashed, now);
            let past = Version {
                hlc: updates.begun,
                ..Version::default()
            };
            let budget = Budget::new(now.monotonic, node.timeout.min(TIMEOUT_MAX));
            let proposal = Box::new(BriefProposal {
                proposer: self,
                view: &view,
                place,
                op: UpdateOp::new(self.plan(&homes, reach.need), vec![updates]),
                round: Round::new(key, homes, reach.need, budget, replies.clone()),
                // Without a majority there is no first round.
                has_begun: reach.got < reach.need,
                asked: Voters::EVERYONE,
                awaited: reach.need,
                slow_at: None,
            });
            driver.add(proposal, past).await;
        }
        driver.run(&*node.env.clock).await;
        self.flush();
    }
}

impl BriefProposal<'_> {
    /// Begins the first round, which asks only the fastest majority.
    fn begin(&mut self, ballot: Version) -> UpdateAction {
        let Self {
            op, round, view, ..
        } = self;
        let now = round.homes.now;
        let fastest = round.homes.fastest(view, round.need);
        let action = op.begin(ballot, now.wall);
        if let Some(own) = round.homes.own()
            && (fastest.is_some() || round.homes.may_offer(view))
        {
            op.try_one_round(own);
        }
        round.begin_request(0);
        if let Some((homes, slow_after)) = fastest {
            // The others get at least half of the round.
            let wait_max = round.end.saturating_duration_since(now.monotonic) / 2;
            self.asked = homes;
            self.slow_at = Some(now.monotonic + wait_max.min(SLOW_FACTOR * slow_after));
        }
        action
    }

    /// Requests the promises of the homes that were not asked yet, if they are still needed.
    fn ask_rest(&mut self) {
        if self.op.is_preparing() && self.asked != Voters::EVERYONE {
            let rest = std::mem::replace(&mut self.asked, Voters::EVERYONE).others();
            self.proposer
                .stats()
                .prepares
                .fetch_add(1, Ordering::Relaxed);
            let own = self.round.send_prepare(rest, self.op.ballot());
            debug_assert!(own.is_none(), "this node is among the first");
        }
    }

    fn end(self) -> Tried {
        let Self {
            proposer,
            mut op,
            round,
            asked,
            ..
        } = self;
        // This has no effect if it has finished.
        op.on_deadline();
        let is_preempted = op.is_preempted();
        if op.has_met_rival() {
            proposer.hand_over(round.key);
        }
        for ballot in op.unused() {
            round.homes.release(asked, ballot);
        }
        let Some((mut updates, updated)) = op.outcomes().pop() else {
            unreachable!("there is one outcome for the updates of one key");
        };
        match updated {
            Updated::Applied(_) | Updated::Lost(_) => {
                proposer.stats().count(&updates, &updated);
                Tried::Applied(updates, updated)
            }
            Updated::Unknown | Updated::NotApplied(_) | Updated::TooOld => {
                // A result that contains them may still be decided.
                updates.is_open |= matches!(updated, Updated::Unknown);
                Tried::Left {
                    updates,
                    is_preempted,
                }
            }
        }
    }
}

impl Proposal for BriefProposal<'_> {
    fn ballot(&self) -> Version {
        self.op.ballot()
    }

    fn wakes_at(&self) -> Instant {
        self.slow_at
            .map_or(self.round.end, |at| at.min(self.round.end))
    }

    /// There is a second round only after an offer that has failed without a rival. It has a prepare.
    async fn begin_round(&mut self, past: Version, _pause: Duration) -> UpdateAction {
        let now = self.round.homes.now;
        if !std::mem::replace(&mut self.has_begun, true) {
            let ballot = self.proposer.stamp_past(past, now);
            return ballot.map_or(UpdateAction::Finished, |ballot| self.begin(ballot));
        }
        if self.op.offered().is_some()
            && !self.op.may_pass_next_round()
            && let Ok(ballot) = self.proposer.stamp_past(self.op.ballot(), now)
        {
            self.asked = Voters::EVERYONE;
            return self.op.begin(ballot, now.wall);
        }
        UpdateAction::Finished
    }

    async fn evaluate(&mut self) -> Option<UpdateAction> {
        self.proposer.evaluate_at_once(&mut self.op, &self.round)
    }

    fn send_prepare(&mut self) -> Option<HomeReply> {
        if self.op.is_refused() {
            self.asked = Voters::EVERYONE;
        }
        self.proposer
            .send_prepare(&self.op, self.asked, &mut self.round)
    }

    fn send_accept(&mut self) -> Option<HomeReply> {
        self.proposer.send_accept(&self.op, &mut self.round)
    }

    async fn receive(&mut self, arrived: &mut VecDeque<HomeReply>, until: Instant) {
        self.proposer.flush();
        self.round.replies.take_all(arrived, until).await;
    }

    fn resume(&mut self, now: Now) {
        self.round.homes.now = now;
    }

    fn on_reply(&mut self, reply: HomeReply) -> Option<UpdateAction> {
        if reply.ballot() != self.op.ballot() {
            return None;
        }
        self.awaited = match reply {
            // Only a home knows how long the value is, and how much time it takes.
            HomeReply::PromisedLarge { promise, .. } => {
                self.proposer.note_large(self.round.key, promise.bytes);
                return Some(UpdateAction::Finished);
            }
            HomeReply::Promised { .. } => self.awaited.saturating_sub(1),
            HomeReply::Failed { home, .. } => {
                self.round.homes.on_no_vote(home);
                0
            }
            HomeReply::Preempted { .. }
            | HomeReply::Accepted { .. }
            | HomeReply::Fetched { .. } => 0,
        };
        let action = self.proposer.on_reply(&mut self.op, reply, &mut self.round);
        if action.is_none() && self.awaited == 0 {
            self.ask_rest();
        }
        action
    }

    fn on_wake(&mut self, wakes_at: Instant) -> Option<UpdateAction> {
        self.slow_at = None;
        if self.round.end <= wakes_at {
            return Some(self.op.on_slow().unwrap_or(UpdateAction::Finished));
        }
        self.ask_rest();
        None
    }

    /// After a promise, or a yes to an offer, this node's own replica accepts the result.
    fn prefetch<'a>(next: impl Iterator<Item = (&'a Self, &'a HomeReply)>)
    where
        Self: 'a,
    {
        let mut accepting = next
            .filter(|(proposal, reply)| {
                proposal.round.own_waits.is_some() || matches!(reply, HomeReply::Promised { .. })
            })
            .map(|(proposal, _)| proposal)
            .peekable();
        if let Some(replica) = accepting
            .peek()
            .and_then(|proposal| proposal.proposer.node().replica())
        {
            replica.prefetch_for_votes(accepting.map(|proposal| proposal.round.key));
        }
    }
}

/// Homes count as slow after this multiple of their 95th percentile, which one batch in twenty would exceed.
const SLOW_FACTOR: u32 = 2;
/// A round takes up to a third of the timeout. After a second, others have to be asked, however long the client waits.
const TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// Keys whose updates one task decides together: about a millisecond of work at a time.
pub(crate) const KEYS_TOGETHER_MAX: usize = 128;
/// Updates of longer values are decided alone.
pub(crate) const ALONE_BYTES: usize = LARGE_BYTES / 16;

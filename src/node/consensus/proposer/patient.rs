//! Updates of one key that are tried round after round, until they are decided or their time is up.
//!
//! A round that moves a large value may take seconds, so it must not depend on a home that has stopped.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::Instant;

use super::Proposer;
use super::answer::{HomeReply, failed};
use super::driver::Proposal;
use super::rivals::Rival;
use super::round::Round;
use quorate_core::model::Version;
use quorate_env::Now;
use quorate_protocol::times::{PROBE_CHECK, SILENCE_MIN};
use quorate_protocol::{UpdateAction, UpdateOp, Voters};

/// The updates of one key in progress. It is driven alone, so it may pause, and evaluate on another thread.
pub(super) struct PatientProposal<'a> {
    proposer: &'a Proposer,
    pub(super) op: UpdateOp,
    pub(super) round: Round<'a>,
    is_first_round: bool,
    rival: Rival,
}

impl<'a> PatientProposal<'a> {
    pub(super) fn new(proposer: &'a Proposer, op: UpdateOp, round: Round<'a>) -> Self {
        Self {
            proposer,
            op,
            round,
            is_first_round: true,
            rival: Rival::default(),
        }
    }

    /// The last step may have waited.
    fn read_clock(&mut self) {
        self.round.homes.now = self.proposer.node().env.clock.now();
    }

    /// The next reply. Meanwhile, homes that have caught up are asked for their promises.
    async fn reply_after_laggards(&mut self) -> Option<HomeReply> {
        let clock = &self.proposer.node().env.clock;
        let round = &mut self.round;
        while round.unasked != Voters::NOBODY && clock.monotonic() < round.end {
            let check = round.end.min(clock.monotonic() + PROBE_CHECK);
            if let Some(reply) = round.replies.next(check).await {
                return Some(reply);
            }
            let due = round.unasked;
            let own = round.send_prepare(due, self.op.ballot());
            debug_assert!(own.is_none(), "this node's own replica never lags");
        }
        self.reply_or_silence().await
    }

    /// The next reply. A home that falls silent counts as failed.
    async fn reply_or_silence(&self) -> Option<HomeReply> {
        let node = self.proposer.node();
        let patience = self.round.budget.patience();
        let mut silent = FuturesUnordered::new();
        for (home, tag) in self.round.homes.peers(self.op.unreplied()) {
            let failure = failed(home, self.op.ballot(), None);
            silent.push(
                node.silence_of(tag, SILENCE_MIN, patience)
                    .map(|()| failure),
            );
        }
        tokio::select! {
            biased;
            reply = self.round.replies.next(self.round.end) => reply,
            Some(failure) = silent.next() => Some(failure),
        }
    }
}

impl Proposal for PatientProposal<'_> {
    fn ballot(&self) -> Version {
        self.op.ballot()
    }

    fn wakes_at(&self) -> Instant {
        self.round.end
    }

    async fn begin_round(&mut self, past: Version, pause: Duration) -> UpdateAction {
        let Self {
            proposer,
            op,
            round,
            ..
        } = self;
        let node = proposer.node();
        round.budget.on_idle(round.homes.now.monotonic);
        if round.is_own && op.is_preempted() {
            proposer.on_preempted(round.key);
        }
        let leaves = proposer.leaves_to_others(op, round);
        if !std::mem::take(&mut self.is_first_round) && !leaves {
            proposer.stats().retries.fetch_add(1, Ordering::Relaxed);
            proposer.back_off(op, round, pause, &mut self.rival).await;
        }
        round.homes.now = node.env.clock.now();
        if leaves || round.homes.now.monotonic >= round.budget.deadline() {
            op.on_deadline();
            return UpdateAction::Finished;
        }
        proposer.follow_ring(op, round);
        let ballot = match proposer.stamp_past(past, round.homes.now) {
            Ok(ballot) => ballot,
            Err(refusal) => {
                op.on_refused(refusal);
                return UpdateAction::Finished;
            }
        };
        let action = op.begin(ballot, proposer.now());
        let view = Arc::clone(&node.view.borrow());
        if let Some(own) = round.homes.own()
            && round.homes.may_offer(&view)
        {
            op.try_one_round(own);
        }
        action
    }

    async fn evaluate(&mut self) -> Option<UpdateAction> {
        self.round.budget.on_evaluation(self.op.changes_bytes());
        let action = self.proposer.evaluate(&mut self.op, &mut self.round).await;
        self.read_clock();
        self.round.budget.on_idle(self.round.homes.now.monotonic);
        Some(action)
    }

    fn send_prepare(&mut self) -> Option<HomeReply> {
        self.proposer
            .send_prepare(&self.op, Voters::EVERYONE, &mut self.round)
    }

    fn send_accept(&mut self) -> Option<HomeReply> {
        self.proposer.send_accept(&self.op, &mut self.round)
    }

    async fn receive(&mut self, arrived: &mut VecDeque<HomeReply>, until: Instant) {
        // Boxed because they are rarely needed.
        let reply = if self.op.is_preparing() && self.round.unasked != Voters::NOBODY {
            Box::pin(self.reply_after_laggards()).await
        } else if self.round.budget.is_long() {
            Box::pin(self.reply_or_silence()).await
        } else {
            self.round.replies.next(until).await
        };
        arrived.extend(reply);
    }

    fn resume(&mut self, now: Now) {
        self.round.homes.now = now;
    }

    fn on_reply(&mut self, reply: HomeReply) -> Option<UpdateAction> {
        self.proposer.on_reply(&mut self.op, reply, &mut self.round)
    }

    fn on_wake(&mut self, _wakes_at: Instant) -> Option<UpdateAction> {
        if self.round.end >= self.round.budget.deadline() {
            Some(self.op.on_deadline())
        } else {
            self.op.on_slow()
        }
    }
}

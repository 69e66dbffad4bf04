//! How a proposer waits for the replies of homes. A round that moves a large value may take seconds, so it must not
//! depend on a home that has stopped.

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use super::Proposer;
use super::answer::{HomeReply, failed};
use super::round::Round;
use quorate_protocol::times::{PROBE_CHECK, SILENCE_MIN, transfer_patience};
use quorate_protocol::{UpdateAction, UpdateOp, Voters};

impl Proposer {
    /// Waits for replies of homes, until one of them requires an action.
    pub(super) async fn wait_for_reply(
        &self,
        op: &mut UpdateOp,
        round: &mut Round<'_>,
    ) -> UpdateAction {
        loop {
            // Boxed because they are rarely needed.
            let reply = if op.is_preparing() && round.unasked != Voters::NOBODY {
                Box::pin(self.reply_after_laggards(op, round)).await
            } else if round.budget.has_moved() {
                Box::pin(self.reply_or_silence(op, round)).await
            } else {
                round.replies.next(round.end).await
            };
            round.homes.now = self.0.node.env.clock.now();
            let action = match reply {
                Some(answer) => self.on_reply(op, answer, round),
                None if round.end >= round.budget.deadline() => Some(op.on_deadline()),
                None => op.on_slow(),
            };
            if let Some(action) = action {
                return action;
            }
        }
    }

    /// The next reply. Meanwhile, homes that have caught up are asked for their promises.
    async fn reply_after_laggards(
        &self,
        op: &UpdateOp,
        round: &mut Round<'_>,
    ) -> Option<HomeReply> {
        let clock = &self.0.node.env.clock;
        while round.unasked != Voters::NOBODY && clock.monotonic() < round.end {
            let check = round.end.min(clock.monotonic() + PROBE_CHECK);
            if let Some(reply) = round.replies.next(check).await {
                return Some(reply);
            }
            let due = round.unasked;
            let own = round.send_prepare(due, op.ballot());
            debug_assert!(own.is_none(), "this node's own copy never lags");
        }
        self.reply_or_silence(op, round).await
    }

    /// The next reply. A home that falls silent counts as failed.
    async fn reply_or_silence(&self, op: &UpdateOp, round: &Round<'_>) -> Option<HomeReply> {
        let node = &self.0.node;
        let patience = transfer_patience(node.timeout);
        let mut silent = FuturesUnordered::new();
        for (home, tag) in round.homes.peers(op.unreplied()) {
            let failure = failed(home, op.ballot(), None);
            silent.push(
                node.silence_of(tag, SILENCE_MIN, patience)
                    .map(|()| failure),
            );
        }
        tokio::select! {
            biased;
            reply = round.replies.next(round.end) => reply,
            Some(failure) = silent.next() => Some(failure),
        }
    }
}

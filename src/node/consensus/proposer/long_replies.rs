//! When a proposer sends and fetches the replies that [`KeptReplies`] keeps.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::Proposer;
use super::round::Round;
use crate::consensus::KeptReplies;
use crate::consensus::kept_replies::encode_outcomes;
use crate::service::is_short_change;
use quorate_net::LARGE_BYTES;
use quorate_protocol::{LongReplies, Proposed, UnrecordedReplies, UpdateId, Updated};

impl Proposer {
    /// The long replies that this node keeps for other proposers.
    #[must_use]
    pub fn kept_replies(&self) -> &Arc<KeptReplies> {
        &self.0.kept_replies
    }

    /// Sends the replies that the lineage of a result lacks, so that no home has the result without them.
    pub(super) async fn send_ahead(
        &self,
        LongReplies {
            mut unrecorded,
            lost,
        }: LongReplies,
        result: &Proposed,
        round: &mut Round<'_>,
    ) {
        round.lost_replies = lost;
        let bytes = self.kept_replies().select(&mut unrecorded);
        let is_result_short = match &result.change {
            Some((_, change)) => is_short_change([change]),
            None => result.record.value_bytes() < LARGE_BYTES / 2,
        };
        if bytes == 0 || (bytes < LARGE_BYTES / 2 && is_result_short) {
            return self.send_short_ahead(unrecorded, round);
        }
        // What is long takes another lane, and may overtake or be overtaken.
        round.extend(bytes);
        let env = &self.0.node.env;
        if let Ok(outcomes) = env.tasks.offload(|| encode_outcomes(unrecorded)).await {
            let end = round.budget.round_end(env.clock.monotonic(), bytes);
            self.kept_replies()
                .send(&round.other_homes(), &outcomes, end)
                .await;
        }
    }

    /// Like [`Self::send_ahead`], for short replies and a short result, which arrive in their order.
    pub(super) fn send_short_ahead(
        &self,
        mut unrecorded: Vec<UnrecordedReplies>,
        round: &Round<'_>,
    ) {
        if !unrecorded.is_empty() && self.kept_replies().select(&mut unrecorded) > 0 {
            let outcomes = encode_outcomes(unrecorded);
            let deadline = round.budget.deadline();
            drop(
                self.kept_replies()
                    .send(&round.other_homes(), &outcomes, deadline),
            );
        }
    }

    /// Sends the outcome of updates to their caller, with their replies if a home has kept these.
    pub(super) fn reply(
        &self,
        reply_to: oneshot::Sender<Updated>,
        id: UpdateId,
        updated: Updated,
        round: &Round<'_>,
    ) {
        let mut lost = round.lost_replies.iter().copied();
        let lost = lost.find(|replies| {
            replies.coordinator == id.coordinator && replies.sequence == id.sequence
        });
        let Some(lost) = lost.filter(|_| matches!(updated, Updated::Lost(_))) else {
            // The caller may have given up.
            let _gone = reply_to.send(updated);
            return;
        };
        let kept = Arc::clone(self.kept_replies());
        let homes = round.other_homes();
        // One task for each request that waits.
        self.0.node.env.tasks.spawn(Box::pin(async move {
            let _gone = reply_to.send(kept.fetch(homes, lost).await.unwrap_or(updated));
        }));
    }
}

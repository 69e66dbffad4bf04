//! Gathers the facts from which [`ProposerChoice`] picks the node that proposes an update.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::Updater;
use super::attempt::Attempt;
use quorate_command::Change;
use quorate_core::model::{LARGE_COLLECTION_BYTES, NodeTag};
use quorate_protocol::{ProposerChoice, ProposerFacts, ProposerSearch};

impl Updater {
    /// The choice for updates of a key that begin now, as far as the key alone decides it.
    pub(super) fn choice_for_key(&self, key: &[u8], now: Instant) -> ProposerChoice {
        ProposerChoice::choose(ProposerFacts {
            has_rival: self.0.proposer.has_rival(key, now),
            ..ProposerFacts::default()
        })
    }

    /// The node that is to propose an attempt's updates after those that were `tried`.
    pub(super) fn next_proposer(
        &self,
        key: &Bytes,
        attempt: &mut Attempt,
        tried: &[NodeTag],
    ) -> Option<NodeTag> {
        let choice = if std::mem::take(&mut attempt.is_first_try) {
            self.first_choice(key, attempt)
        } else {
            ProposerChoice::choose(self.facts(attempt, tried))
        };
        attempt.is_near = matches!(choice, ProposerChoice::NearHome(_));
        self.proposer_of(choice, key, attempt, tried)
    }

    /// The choice for the first try of an attempt. Only that may go to a home because it is near.
    pub(super) fn first_choice(&self, key: &Bytes, attempt: &Attempt) -> ProposerChoice {
        let node = &self.0.node;
        let view = node.view.borrow();
        let is_plain = |change: &Change| !change.is_step() && !change.only_reads();
        let may_go_near = view.has_zones()
            && !attempt.updates.is_open
            && attempt.updates.changes.iter().all(is_plain);
        let near_home = may_go_near.then(|| {
            let liveness = node.liveness(&view, attempt.started);
            liveness.near_proposer(node.hashed(&view, key).partition)
        });
        ProposerChoice::choose(ProposerFacts {
            near_home: near_home.flatten(),
            ..self.facts(attempt, &[])
        })
    }

    /// The node that a choice names after those that were `tried`.
    fn proposer_of(
        &self,
        choice: ProposerChoice,
        key: &Bytes,
        attempt: &Attempt,
        tried: &[NodeTag],
    ) -> Option<NodeTag> {
        let node = &self.0.node;
        let now = node.env.clock.monotonic();
        let view = Arc::clone(&node.view.borrow());
        let search = ProposerSearch {
            partition: node.hashed(&view, key).partition,
            tried,
            is_willing: self.0.proposer.is_willing(now),
            has_voters: node.presence(key, false).has_voters(),
            is_early: now < attempt.started + attempt.time(node.timeout) / 2,
        };
        choice.node(&node.liveness(&view, now), search)
    }

    fn facts(&self, attempt: &Attempt, tried: &[NodeTag]) -> ProposerFacts {
        ProposerFacts {
            is_bound: attempt.wire_version() > self.0.node.versions.oldest()
                || (tried.is_empty() && attempt.updates.has_unrecorded_replies()),
            has_rival: attempt.has_rival,
            is_large: attempt.value_bytes >= LARGE_COLLECTION_BYTES,
            ..ProposerFacts::default()
        }
    }
}

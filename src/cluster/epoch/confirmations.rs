//! The permits that this node has confirmed as a voter. Pure.

use std::collections::BTreeMap;

use tokio::time::Instant;

use quorate_core::model::NodeTag;
use quorate_protocol::PERMIT_AT_VOTER;

/// Who may be serving on the word of this voter.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    /// When each node was last confirmed. Those whose permits have ended go when a new one comes.
    nodes: BTreeMap<NodeTag, Instant>,
    /// The first confirmation since the voters have changed. Earlier permits may rest on other voters.
    since: Option<Instant>,
}

impl Confirmations {
    pub(super) fn add(&mut self, node: NodeTag, now: Instant) {
        self.since.get_or_insert(now);
        if self.nodes.insert(node, now).is_none() {
            self.nodes.retain(|_, at| now < *at + PERMIT_AT_VOTER);
        }
    }

    pub(super) const fn on_other_voters(&mut self) {
        self.since = None;
    }

    /// `None`: it cannot know.
    pub(super) fn holders(&self, now: Instant) -> Option<Vec<NodeTag>> {
        let recent = self
            .nodes
            .iter()
            .filter(|(_, at)| now < **at + PERMIT_AT_VOTER);
        (now >= self.since? + PERMIT_AT_VOTER).then(|| recent.map(|(node, _)| *node).collect())
    }
}

//! The permits that this node has confirmed as a voter. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use quorate_core::model::{HlcTime, NodeTag};

/// Who may be serving on the word of this voter.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    /// When the permit of each node ends, and the latest version that it allows. Those that have ended go when a new one comes.
    nodes: BTreeMap<NodeTag, (Instant, HlcTime)>,
    /// From then on, no permit is left from before the first confirmation among these voters.
    knows_from: Option<Instant>,
    /// The latest version that a permit which has gone allowed.
    ceiling: HlcTime,
}

impl Confirmations {
    pub(super) fn add(&mut self, node: NodeTag, now: Instant, time: Duration, ceiling: HlcTime) {
        let end = now + time;
        self.knows_from.get_or_insert(end);
        if let Some(known) = self.nodes.get_mut(&node) {
            *known = (known.0.max(end), ceiling);
        } else {
            self.ceiling = self.ended_ceiling(now);
            self.nodes.retain(|_, (end, _)| now < *end);
            self.nodes.insert(node, (end, ceiling));
        }
    }

    pub(super) const fn on_other_voters(&mut self) {
        self.knows_from = None;
    }

    /// `None`: it cannot know.
    pub(super) fn holders(&self, now: Instant) -> Option<Vec<NodeTag>> {
        let recent = self.nodes.iter().filter(|(_, (end, _))| now < *end);
        (now >= self.knows_from?).then(|| recent.map(|(node, _)| *node).collect())
    }

    /// The latest version that a permit which has ended allowed.
    pub(super) fn ended_ceiling(&self, now: Instant) -> HlcTime {
        let ended = self.nodes.values().filter(|(end, _)| *end <= now);
        ended
            .map(|(_, ceiling)| *ceiling)
            .fold(self.ceiling, HlcTime::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use quorate_env::{Clock, SystemClock};

    #[test]
    fn a_voter_that_has_started_waits_for_the_permits_of_its_last_run() {
        let time = Duration::from_secs(3);
        let start = SystemClock.monotonic();
        let mut given = Confirmations::default();
        given.add(NodeTag(1), start, time, HlcTime(5));
        given.add(NodeTag(2), start + time / 2, time, HlcTime(9));
        assert_eq!(given.holders(start + time / 2), None);
        assert_eq!(given.holders(start + time), Some(vec![NodeTag(2)]));
        given.add(NodeTag(3), start + time, time, HlcTime(12));
        assert_eq!(given.ended_ceiling(start + time), HlcTime(5));
    }
}

//! What a node knows of the other nodes that clients can reach, and whether it sends its own clients to them.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::model::NodeTag;
use quorate_core::wire::ClientAddresses;

/// Another node that clients can reach.
pub(super) type Fellow = (NodeTag, ClientAddresses);

/// The results of the surveys so far.
#[derive(Debug, Default)]
pub(super) struct Fellows {
    /// The nodes that served in the last survey, or have reported in the present one that they serve.
    serving: BTreeMap<NodeTag, ClientAddresses>,
    /// The nodes that have reported in the present survey that they serve.
    confirmed: BTreeSet<NodeTag>,
    /// The nodes that served when this one last heard of them.
    remembered: BTreeMap<NodeTag, ClientAddresses>,
    /// How many surveys in a row each remembered node has missed while this node served.
    missed: BTreeMap<NodeTag, u32>,
    /// In how many checks in a row this node was shut out.
    failed_checks: u32,
}

impl Fellows {
    /// A node has answered the present survey.
    pub(super) fn on_report(&mut self, node: NodeTag, addresses: ClientAddresses) {
        if addresses.serves {
            self.confirmed.insert(node);
            self.missed.insert(node, 0);
            self.remembered.insert(node, addresses.clone());
            self.serving.insert(node, addresses);
        } else {
            self.remembered.remove(&node);
            self.missed.remove(&node);
        }
    }

    /// The survey is over. Returns the nodes that served before, and no longer do.
    pub(super) fn on_survey_end(&mut self) -> Vec<Fellow> {
        let confirmed = std::mem::take(&mut self.confirmed);
        let lost = self
            .serving
            .extract_if(.., |node, _| !confirmed.contains(node))
            .collect();
        if !self.is_shut_out() {
            self.missed.retain(|node, missed| {
                *missed += u32::from(!confirmed.contains(node));
                *missed <= MISSED_MAX
            });
            self.remembered
                .retain(|node, _| self.missed.contains_key(node));
        }
        lost
    }

    /// This node has checked itself. Returns whether that has changed [`Self::is_shut_out`].
    pub(super) fn on_check(&mut self, is_shut_out: bool) -> bool {
        let before = self.is_shut_out();
        self.failed_checks = if is_shut_out {
            self.failed_checks.saturating_add(1)
        } else {
            0
        };
        if self.is_shut_out() && !before {
            self.serving.clear();
        }
        self.is_shut_out() != before
    }

    /// Whether this node sends its clients away.
    pub(super) const fn is_shut_out(&self) -> bool {
        self.failed_checks >= FAILED_CHECKS_MIN
    }

    /// Some of the nodes that are known to serve. Each node lists those that follow it, so that clients spread.
    pub(super) fn serving(
        &self,
        own: NodeTag,
        suits: impl Fn(&ClientAddresses) -> bool,
    ) -> Vec<Fellow> {
        following(&self.serving, own, |_, of| suits(of))
    }

    /// Where to send clients: to nodes that are known to serve, or else to those that did last.
    pub(super) fn refuges(
        &self,
        own: NodeTag,
        suits: impl Fn(&ClientAddresses) -> bool,
    ) -> Vec<Fellow> {
        let serving = self.serving(own, &suits);
        if serving.is_empty() {
            let suitable = self.remembered.iter().filter(|(_, of)| suits(of));
            let fewest = suitable.filter_map(|(node, _)| self.missed.get(node)).min();
            following(&self.remembered, own, |node, of| {
                suits(of) && self.missed.get(&node) == fewest
            })
        } else {
            serving
        }
    }
}

fn following(
    all: &BTreeMap<NodeTag, ClientAddresses>,
    own: NodeTag,
    suits: impl Fn(NodeTag, &ClientAddresses) -> bool,
) -> Vec<Fellow> {
    let suitable = all
        .range(own..)
        .chain(all.range(..own))
        .filter(|(node, addresses)| suits(**node, addresses));
    suitable
        .take(LISTED_MAX)
        .map(|(node, addresses)| (*node, addresses.clone()))
        .collect()
}

/// The most other nodes that are listed to a client. Some clients connect to every one of them.
pub(super) const LISTED_MAX: usize = 8;
/// How many surveys in a row a node may miss before it is forgotten. A node that is cut off misses the others in a few
/// surveys before it notices that.
const MISSED_MAX: u32 = 8;
/// How many checks in a row must fail before this node sends its clients away. A connection to a peer that is restored
/// at once must not cost the clients theirs.
const FAILED_CHECKS_MIN: u32 = 3;

#[cfg(test)]
mod tests {
    use super::*;

    fn survey(fellows: &mut Fellows, reports: &[(u64, bool)]) -> Vec<u64> {
        for &(node, serves) in reports {
            let resp = (format!("node-{node}"), 7379);
            fellows.on_report(
                NodeTag(node),
                ClientAddresses {
                    resp,
                    sentinel: None,
                    is_cluster: true,
                    has_tls: false,
                    serves,
                },
            );
        }
        numbers(&fellows.on_survey_end())
    }

    fn numbers(fellows: &[Fellow]) -> Vec<u64> {
        fellows.iter().map(|(node, _)| node.0).collect()
    }

    #[test]
    fn a_node_is_lost_once_when_it_is_silent_or_stops_serving() {
        let mut fellows = Fellows::default();
        assert!(survey(&mut fellows, &[(1, true), (2, true), (7, true)]).is_empty());
        assert_eq!(numbers(&fellows.serving(NodeTag(5), |_| true)), [7, 1, 2]);
        assert_eq!(survey(&mut fellows, &[(1, false), (7, true)]), [1, 2]);
        assert!(survey(&mut fellows, &[(1, false), (7, true)]).is_empty());
    }

    #[test]
    fn a_node_that_is_cut_off_remembers_where_to_send_clients() {
        let mut fellows = Fellows::default();
        survey(&mut fellows, &[(1, true), (2, true), (3, true)]);
        // The last one has died before. The first one is on the same side of the split, and notices it later.
        survey(&mut fellows, &[(1, true), (2, true)]);
        survey(&mut fellows, &[(1, true)]);
        survey(&mut fellows, &[(1, false)]);
        assert_eq!(
            [true; 4].map(|failed| fellows.on_check(failed)),
            [false, false, true, false]
        );
        assert!(fellows.serving(NodeTag(0), |_| true).is_empty());
        assert_eq!(numbers(&fellows.refuges(NodeTag(0), |_| true)), [2]);
        assert!(fellows.on_check(false) && !fellows.is_shut_out());
    }
}

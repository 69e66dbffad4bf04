//! What a node knows of the other nodes that clients can reach, and whether it sends its own clients to them. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use quorate_cluster::membership::ListedServer;
use quorate_cluster::status::ShutOut;
use quorate_core::model::NodeTag;

/// A node that clients can reach.
pub(super) type OfferedNode = (NodeTag, ListedServer);

/// The other nodes, and this node's own state.
#[derive(Debug, Default)]
pub(super) struct OtherNodes {
    /// The nodes that serve.
    serving: BTreeMap<NodeTag, ListedServer>,
    /// The nodes that served until they fell silent, and when that was. It may be this node that is cut off.
    silent: BTreeMap<NodeTag, (ListedServer, Instant)>,
    /// Until then the silent nodes count as serving: this node is shut out, or has not met them again yet.
    doubts_until: Option<Instant>,
    is_in_doubt: bool,
    /// Whether any other node was ever listed.
    has_known_any: bool,
    shut_out: Option<ShutOut>,
    /// In how many checks in a row this node was shut out.
    failed_checks: u32,
    /// What the ports of some nodes have answered since this node was shut out.
    probes: Option<BTreeMap<NodeTag, PortProbe>>,
}

/// The result of connecting to a node's port for clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PortProbe {
    Accepted,
    /// The machine runs, but the node does not.
    Refused,
    Unanswered,
}

impl OtherNodes {
    /// This node has checked itself, and has listed the other nodes.
    pub(super) fn on_check(
        &mut self,
        mut listed: BTreeMap<NodeTag, ListedServer>,
        shut_out: Option<ShutOut>,
        now: Instant,
    ) {
        self.shut_out = shut_out;
        if shut_out.is_some() {
            self.failed_checks = self.failed_checks.saturating_add(1);
            self.doubts_until = Some(now + DOUBT);
        } else {
            self.failed_checks = 0;
        }
        self.is_in_doubt = self.doubts_until.is_some_and(|until| now < until);
        self.has_known_any |= !listed.is_empty();
        for (node, server) in std::mem::take(&mut self.serving) {
            self.silent.insert(node, (server, now));
        }
        self.silent.retain(|node, (_, since)| {
            !listed.contains_key(node) && (self.is_in_doubt || now < *since + REMEMBERED_FOR)
        });
        if !self.is_in_doubt {
            self.probes = None;
        }
        listed.retain(|_, server| server.addresses.serves);
        self.serving = listed;
    }

    /// Whether this node has been shut out for long enough to act on it.
    pub(super) const fn is_shut_out(&self) -> bool {
        self.failed_checks >= FAILED_CHECKS_MIN
    }

    /// The nodes whose ports should be tried, to tell whether they are dead or this node is cut off.
    pub(super) fn to_probe(&self, own: NodeTag) -> Vec<OfferedNode> {
        let silent = self.silent.iter().map(|(node, (server, _))| (node, server));
        let all = self.serving.iter().chain(silent);
        let all = all.filter(|_| self.shut_out.is_some());
        following(
            all.map(|(node, server)| (*node, server.clone())).collect(),
            own,
        )
    }

    pub(super) fn on_probes(&mut self, probes: BTreeMap<NodeTag, PortProbe>) {
        self.probes = Some(probes);
    }

    /// The nodes to which clients may be sent.
    pub(super) fn others(&self) -> Vec<OfferedNode> {
        let silent = self.silent.iter().map(|(node, (server, _))| (node, server));
        let doubted = silent
            .filter(|(node, _)| self.is_in_doubt && self.probe(**node) != Some(PortProbe::Refused));
        let all = self.serving.iter().chain(doubted);
        all.map(|(node, server)| (*node, server.clone())).collect()
    }

    /// Whether clients are better off with another node. `has_level_one`: the settings ask for requests that need no quorum.
    pub(super) fn sends_away(&self, has_level_one: bool) -> bool {
        if !self.is_shut_out() {
            return false;
        }
        let others = self.others();
        if others
            .iter()
            .any(|(node, _)| self.probe(*node) == Some(PortProbe::Accepted))
        {
            return true;
        }
        if self.probes.is_none() && !others.is_empty() {
            return false;
        }
        let are_all_dead = self.has_known_any && others.is_empty();
        self.shut_out == Some(ShutOut::Wholly) || !(are_all_dead || has_level_one)
    }

    fn probe(&self, node: NodeTag) -> Option<PortProbe> {
        self.probes.as_ref()?.get(&node).copied()
    }
}

/// The few nodes that follow this one by their tags, so that the clients of different nodes spread.
pub(super) fn following(mut all: Vec<OfferedNode>, own: NodeTag) -> Vec<OfferedNode> {
    all.sort_by_key(|(node, _)| node.0.wrapping_sub(own.0));
    all.truncate(LISTED_MAX);
    all
}

/// The most other nodes that are listed to a client. Some clients connect to every one of them.
pub(super) const LISTED_MAX: usize = 8;
/// A node that is cut off misses one peer after the other, and knows within this time that the fault is its own.
const REMEMBERED_FOR: Duration = Duration::from_secs(5);
/// When a split ends, a node meets all its peers again within this time.
const DOUBT: Duration = Duration::from_secs(3);
/// How many checks in a row must fail before this node sends its clients away. A connection to a peer that is restored
/// at once must not cost the clients theirs.
const FAILED_CHECKS_MIN: u32 = 3;

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use quorate_core::wire::ClientAddresses;
    use quorate_env::{Clock, SystemClock};

    pub(crate) fn server(node: u64, host: &str, serves: bool) -> OfferedNode {
        let addresses = ClientAddresses {
            resp: (host.to_owned(), 7379),
            sentinel: None,
            is_cluster: true,
            has_tls: false,
            serves,
        };
        let server = ListedServer {
            addresses,
            machine: None,
            is_proxy: false,
        };
        (NodeTag(node), server)
    }

    /// Checks five times a second.
    struct Checks(OtherNodes, Instant);

    impl Checks {
        fn run(
            &mut self,
            seconds: u32,
            listed: &[(u64, bool)],
            shut_out: Option<ShutOut>,
        ) -> Vec<u64> {
            for _ in 0..5 * seconds {
                self.1 += Duration::from_millis(200);
                let listed = listed
                    .iter()
                    .map(|&(node, serves)| server(node, "host", serves));
                self.0.on_check(listed.collect(), shut_out, self.1);
            }
            self.0.others().iter().map(|(node, _)| node.0).collect()
        }

        fn of_three() -> Self {
            let mut checks = Self(OtherNodes::default(), SystemClock.monotonic());
            assert_eq!(
                checks.run(1, &[(1, true), (2, true), (3, true)], None),
                [1, 2, 3]
            );
            checks
        }
    }

    #[test]
    fn a_node_that_is_cut_off_remembers_where_to_send_clients() {
        let mut checks = Checks::of_three();
        // The last one has died before. The first one is on the same side of the split, and notices it later.
        assert_eq!(checks.run(6, &[(1, true), (2, true)], None), [1, 2]);
        assert_eq!(checks.run(1, &[(1, true)], None), [1]);
        assert_eq!(
            checks.run(60, &[(1, false)], Some(ShutOut::FromQuorums)),
            [2]
        );
        assert_eq!(
            checks.run(1, &[(1, true)], None),
            [1, 2],
            "it has not met all again yet"
        );
        assert!(!checks.0.is_shut_out());
        assert_eq!(checks.run(3, &[(1, true)], None), [1]);
    }

    #[test]
    fn a_node_keeps_its_clients_if_it_serves_some_and_knows_of_no_better_one() {
        use PortProbe::{Accepted, Refused, Unanswered};
        use ShutOut::{FromQuorums, Wholly};
        for (probe, shut_out, by_default, with_level_one) in [
            (Accepted, FromQuorums, true, true),
            (Unanswered, FromQuorums, true, false),
            (Refused, FromQuorums, false, false),
            (Unanswered, Wholly, true, true),
            (Refused, Wholly, true, true),
        ] {
            let mut checks = Checks::of_three();
            checks.run(1, &[], Some(shut_out));
            let other_nodes = &mut checks.0;
            assert!(!other_nodes.sends_away(false), "it has not probed yet");
            let nodes = other_nodes.to_probe(NodeTag(0));
            other_nodes.on_probes(nodes.iter().map(|(node, _)| (*node, probe)).collect());
            assert_eq!(
                [false, true].map(|has_level_one| other_nodes.sends_away(has_level_one)),
                [by_default, with_level_one],
                "{probe:?} {shut_out:?}"
            );
        }
    }
}

//! The checks of the cluster as this node sees it: other nodes, the ring, settings and clocks.

use std::time::Duration;

use super::{Doctor, Finding, Severity, quantity, seconds};
use quorate_cluster::epoch::keeper::TWO_RINGS_ADVICE;
use quorate_cluster::membership::{Absence, IncompatiblePeer};
use quorate_cluster::status::loan_report::LoanReport;
use quorate_cluster::status::{NotReady, OlderProtocol};
use quorate_core::model::{Lead, NodeId, PartitionId, Quorum};
use quorate_core::ring::{Member, MemberState, Role, View};
use quorate_net::RefusedConnection;
use quorate_protocol::{Presence, Standing};

impl Doctor {
    pub(super) fn members(&self) -> Vec<Finding> {
        const CHECK: &str = "nodes";
        let others = self.others();
        let absences = self.status.membership.absences();
        let lacks_quorums = self
            .quorums()
            .is_some_and(|found| found.severity == Severity::Problem);
        let effect = match lacks_quorums {
            true => "too few nodes are left, so requests may fail",
            false => "requests continue without it",
        };
        let mut findings = Vec::new();
        for member in others.iter().filter(|member| !member.reachable) {
            let absence = absences.get(&member.id);
            if let Some(absence) = absence.filter(|absence| absence.is_stopping) {
                findings.push(announced_stop(member, absence, effect));
                continue;
            }
            let found = format!("{} at {} cannot be reached", member.id, member.quic);
            if member.role == Role::Proxy {
                let advice = format!(
                    "it is a proxy that has gone without a goodbye, so its application has no cache: check whether it runs \
                     there. It is forgotten after some minutes, or with `quorate ring remove {}`",
                    member.id
                );
                findings.push(Finding::warning(CHECK, found, advice));
                continue;
            }
            let advice = format!(
                "check whether it runs there (`systemctl status quorate`; a process that is stopped \
                 by SIGSTOP or hangs looks the same), whether UDP to {} gets through, and whether \
                 its log says that it refuses this node; {effect}",
                member.quic
            );
            findings.push(Finding::problem(CHECK, found, advice));
        }
        let incompatible = self.status.membership.incompatible_peers();
        let view = self.status.coordinator.view().unlent();
        let nodes = view.members().len();
        let odd_one = match view.epoch() {
            Some(_) => "it",
            None => "the node that differs from the rest, probably this one,",
        };
        findings.extend(two_rings(&incompatible, nodes, self.status.store.keys()));
        for peer in incompatible.iter().filter(|peer| !peer.is_of_other_ring) {
            let found = format!(
                "{} has different parameters and is kept out of the ring: `{}` there, `{}` here",
                peer.id, peer.theirs, peer.ours
            );
            let advice = format!(
                "give {odd_one} the same n and partitions as the others, and the same release of \
                 quorate if `wire` differs, then restart it"
            );
            findings.push(Finding::problem("parameters", found, advice));
        }
        findings.extend(self.status.membership.unknown_addresses().into_iter().map(|address| Finding::warning("discovery",
format!("discovery lists {address}, which is no node of this ring"),
"run `quorate doctor` there, and check that UDP gets through; if that node is gone, take it off the list")));
        if findings.is_empty() {
            let found = match others.len() {
                0 => "this node knows no other one".to_owned(),
                1 => "the other node can be reached".to_owned(),
                count => format!("all {count} other nodes can be reached"),
            };
            findings.push(Finding::ok(CHECK, found));
        }
        findings
    }

    /// The partitions that stand-ins keep.
    pub(super) fn loan(&self) -> Option<Finding> {
        let loan = LoanReport::of(&self.status.coordinator.view())?;
        Some(Finding::problem("loan", loan.to_string(), loan.advice()))
    }

    /// Whether this node is in the ring, once there is one.
    pub(super) fn membership(&self) -> Option<Finding> {
        const CHECK: &str = "membership";
        let view = self.status.coordinator.view().unlent();
        let own = &self.status.self_id;
        if let Err(refused @ NotReady::Refused(_)) = self.status.readiness() {
            return Some(Finding::problem(CHECK, refused.to_string(), REFUSED_ADVICE));
        }
        view.epoch()?;
        if view.homes_held(own.tag()) > 0 && self.status.coordinator.node().is_cut_off() {
            let lost = view.members().iter().filter(|member| !member.reachable);
            let advice = format!(
                "bring back the other members. If they are lost for good, {}run `quorate ring remove --force {}`",
                if view.continues() {
                    "the ring carries on once discovery has dropped them; without discovery, "
                } else {
                    ""
                },
                Vec::from_iter(lost.map(|member| member.id.as_str())).join(" ")
            );
            return Some(Finding::problem(
                CHECK,
                NotReady::CutOff.to_string(),
                advice,
            ));
        }
        if self.status.membership.attachment().is_some() {
            return Some(Finding::ok(
                CHECK,
                "this node is a proxy, and follows the ring",
            ));
        }
        if view.member(own.tag()).is_some() {
            return Some(Finding::ok(CHECK, "this node is a member of the ring"));
        }
        let mut nodes = self.status.membership.candidates().into_iter();
        if nodes.any(|node| node.entry.id == *own && node.entry.state == MemberState::Left) {
            let found = "this node is not a member of the ring: it has left, it was removed, or its \
                         join was aborted";
            let advice = "run `quorate ring join` here, or stop it; until then it serves its clients, \
                          but holds no data";
            return Some(Finding::problem(CHECK, found, advice));
        }
        let advice = "it joins by itself when no other change is in progress: `quorate ring status`; after many \
                      restarts it waits 30 s first. If it does not join, run `quorate doctor` on a member";
        Some(Finding::warning(
            CHECK,
            "this node has not joined the ring yet",
            advice,
        ))
    }

    /// Connections that this node or its peers have refused lately.
    fn refused_lately(&self) -> Vec<RefusedConnection> {
        let since = self
            .status
            .env
            .clock
            .civil()
            .0
            .saturating_sub(REFUSED_LATELY_MS);
        let refusals = self.endpoint.refusals().into_iter();
        refusals.filter(|refused| refused.at.0 >= since).collect()
    }

    /// The nodes and native clients with an older protocol, including the nodes that were refused for it.
    pub(crate) fn older_protocols(&self) -> Vec<OlderProtocol> {
        let proxies = self.status.listed_proxies();
        OlderProtocol::all(&self.status, &proxies, &self.refused_lately())
    }

    pub(super) fn protocols(&self) -> Vec<Finding> {
        const CHECK: &str = "protocols";
        let all = self.older_protocols();
        if all.is_empty() {
            return vec![Finding::ok(
                CHECK,
                "no node or native client speaks an older one",
            )];
        }
        let finding = |older: &OlderProtocol| Finding {
            severity: if older.is_refused() {
                Severity::Problem
            } else {
                Severity::Warning
            },
            ..Finding::warning(CHECK, older.to_string(), older.advice())
        };
        all.iter().map(finding).collect()
    }

    pub(super) fn refusals(&self) -> Vec<Finding> {
        const CHECK: &str = "connections";
        let recent = self.refused_lately().into_iter();
        let is_alone = self.endpoint.peer_facts().is_empty();
        let findings: Vec<_> = recent
            .map(|refused| {
                let found = if refused.is_by_peer {
                    format!("{} refuses this node: {}", refused.with, refused.reason)
                } else {
                    format!("no connection with {}: {}", refused.with, refused.reason)
                };
                let advice = refusal_advice(&refused, &self.status.self_id, is_alone);
                // Anybody can connect. Only a peer with the certificate of some cluster is a problem of its operator.
                match refused.who {
                    Some(_) => Finding::problem(CHECK, found, advice),
                    None => Finding::warning(CHECK, found, advice),
                }
            })
            .collect();
        if findings.is_empty() {
            let silent = self.status.membership.silent_seeds();
            if is_alone && !silent.is_empty() {
                let found = format!("these seeds do not answer: {}", silent.join(", "));
                return vec![Finding::warning(CHECK, found, UDP_ADVICE)];
            }
            return vec![Finding::ok(CHECK, "none was refused in the last minute")];
        }
        findings
    }

    pub(super) fn quorums(&self) -> Option<Finding> {
        let view = self.status.coordinator.view().unlent();
        let quorum = self.status.coordinator.node().quorum;
        // Keys have no homes yet. The check of the ring says why.
        let copies = (!view.waits_for_ring()).then(|| copies(&view, quorum))?;
        match self.status.check_voters() {
            Err(why) if copies.severity != Severity::Problem => {
                let advice = format!(
                    "start the nodes that are down, or run `quorate ring remove {}`; until then, updates \
                     such as INCR fail, and waiting does not help",
                    lost_members(&view)
                );
                Some(Finding::problem("quorums", why.to_string(), advice))
            }
            Ok(()) | Err(_) => Some(copies),
        }
    }

    /// The other nodes that are still copying their data after a start.
    pub(super) fn syncing_peers(&self) -> Option<Finding> {
        let loads = self.status.membership.loads();
        let is_syncing = |member: &Member| {
            member.id != self.status.self_id
                && loads.get(&member.id).is_some_and(|load| load.is_syncing)
        };
        incomplete_copies(&self.status.coordinator.view().unlent(), is_syncing)
    }

    pub(super) async fn ring(&self) -> Vec<Finding> {
        const CHECK: &str = "ring";
        if let Some(why) = self.status.birth_wait() {
            return vec![Finding::problem(CHECK, "none yet", why.to_string())];
        }
        if self.status.coordinator.view().waits_for_ring() {
            let advice = "it is being formed, which takes some seconds; if it takes longer, start the \
                          nodes that are down";
            return vec![Finding::problem(CHECK, "none yet", advice)];
        }
        let mut differing = self.other_rings();
        if !differing.is_empty() {
            // A change needs a few rounds of gossip to reach all nodes.
            tokio::time::sleep(NEWS_MAX).await;
            let still = self.other_rings();
            differing.retain(|id| still.contains(id));
        }
        // It may compute a placement, which takes 20 ms in a large ring.
        let status = self.status.clone();
        let stuck = self
            .status
            .env
            .tasks
            .offload(move || status.ring_admin().stuck_change());
        if let Ok(Some(stuck)) = stuck.await {
            return vec![Finding::problem(CHECK, stuck.why, stuck.advice)];
        }
        if differing.is_empty() {
            return vec![Finding::ok(CHECK, "all reachable nodes have the same ring")];
        }
        let found = format!("not the same on this node and on {}", differing.join(", "));
        let advice = "compare `quorate ring status` of both: if one of them lacks a node, the two \
                      cannot reach each other, or one refuses the other";
        vec![Finding::problem(CHECK, found, advice)]
    }

    fn other_rings(&self) -> Vec<String> {
        let own = self.status.coordinator.view().version();
        let reachable = self
            .others()
            .into_iter()
            .filter(|member| member.reachable && member.role == Role::Member);
        let is_other = |member: &Member| self.load_of(member).is_some_and(|load| load.ring != own);
        let differing = reachable.filter(|member| is_other(member));
        differing.map(|member| member.id.to_string()).collect()
    }

    pub(super) fn settings(&self) -> Vec<Finding> {
        const CHECK: &str = "parameters";
        let mut findings = Vec::new();
        for mismatch in self.status.mismatches(&self.status.membership.loads()) {
            let finding = if mismatch.may_be_meant() {
                Finding::warning
            } else {
                Finding::problem
            };
            findings.push(finding(CHECK, mismatch.to_string(), mismatch.advice()));
        }
        for member in self.others().into_iter().filter(|member| member.reachable) {
            let Some(load) = self.load_of(&member) else {
                continue;
            };
            let id = &member.id;
            let own_version = env!("CARGO_PKG_VERSION");
            if load.version != own_version {
                let found = format!(
                    "{id} runs release {}, this node {own_version}",
                    load.version
                );
                let advice = "finish the upgrade: one node after the other";
                findings.push(Finding::warning(CHECK, found, advice));
            }
        }
        if findings.is_empty() {
            findings.push(Finding::ok(CHECK, "the same on all reachable nodes"));
        }
        findings
    }

    /// A remark on the ring's lead, if it has one.
    fn set_back(&self) -> String {
        match self.status.env.clock.lead() {
            Lead::NONE => String::new(),
            lead => format!("; they were once set back by {}", seconds(lead.ms())),
        }
    }

    pub(super) fn clocks(&self) -> Vec<Finding> {
        const CHECK: &str = "clocks";
        let view = self.status.coordinator.view().unlent();
        let drift_max = i64::try_from(self.status.settings.clock_drift_ms).unwrap_or(i64::MAX);
        let known = self.status.clocks.known();
        let mut worst = 0;
        let mut findings = Vec::new();
        let wall = self.status.env.clock.wall();
        if let Some(drift) = self.status.replica.clock.ahead(wall) {
            let found = format!("the hybrid clock of this node: {drift}");
            let advice = "its writes are refused until it can compare clocks with most other nodes: \
                          then it resets its own; check the system clock of each machine";
            findings.push(Finding::problem(CHECK, found, advice));
        }
        if let Some(ahead) = self.status.replica.clock.refused_ahead_ms() {
            let found = format!(
                "the clock of this node is {} ahead, and most nodes refuse its writes: it coordinates \
                 no requests",
                seconds(ahead)
            );
            let advice = "correct the clock of this machine (`timedatectl`, chrony)";
            findings.push(Finding::problem(CHECK, found, advice));
        }
        // If the clocks of all other nodes seem to be off, it is this node's clock that is wrong.
        let is_off = |ms: i64| ms.abs() > OFFSET_WARN_MS;
        let is_own = known.len() > 1 && known.values().all(|offset| is_off(offset.ahead_ms));
        for (tag, offset) in &known {
            let Some(member) = view.member(*tag) else {
                continue;
            };
            let ms = offset.ahead_ms;
            worst = worst.max(ms.abs());
            if ms.abs() - offset.error_ms <= OFFSET_WARN_MS {
                continue;
            }
            let side = if ms > 0 { "ahead of" } else { "behind" };
            let found = format!(
                "the clock of {} is {} {side} this node's{}",
                member.id,
                seconds(ms.unsigned_abs()),
                if is_own {
                    ", like that of every other node"
                } else {
                    ""
                }
            );
            let whose = if is_own {
                "this machine"
            } else {
                member.id.as_str()
            };
            let advice = format!(
                "correct the clock of {whose} (`timedatectl`, chrony); beyond max_clock_drift = {} \
                 its writes are refused",
                seconds(self.status.settings.clock_drift_ms)
            );
            findings.push(if ms.abs() > drift_max / 2 {
                Finding::problem(CHECK, found, advice)
            } else {
                Finding::warning(CHECK, found, advice)
            });
        }
        if findings.is_empty() {
            let worst = u64::try_from(worst).unwrap_or(u64::MAX);
            let found = format!(
                "{} checked, the clocks differ by at most {}",
                quantity(known.len(), "peer"),
                seconds(worst)
            );
            findings.push(Finding::ok(CHECK, found + &self.set_back()));
        }
        findings
    }
}

/// What to do about a refused connection. `is_alone`: no node is connected to this one.
fn refusal_advice(refused: &RefusedConnection, own: &NodeId, is_alone: bool) -> String {
    if refused.outdated.is_some() {
        return "roll the newer nodes back until that one is upgraded".to_owned();
    }
    if refused.is_by_peer && !refused.is_of_other_authority {
        return REFUSED_ADVICE.to_owned();
    }
    if !refused.is_of_other_authority {
        return "if that is a node of this cluster, give it a valid certificate \
                (`quorate certs show` and `quorate doctor` there), the right ca_file, \
                or another name; if it is not, block its access to this port"
            .to_owned();
    }
    let what = match refused.who.as_ref().is_some_and(|who| who.covers(own)) {
        true => "this node's certificate is signed by another authority than that node's ca_file",
        false => "its certificate is signed by another authority than this node's ca_file",
    };
    let remedy = match is_alone {
        true => {
            "no node is connected, so ca_file HERE is the likely cause: compare it with that of \
                 the other nodes, and get this node's certificate from their authority"
        }
        false => {
            "other nodes are connected, so the cause is likely there: give it this cluster's \
                  ca_file and a certificate from that authority, or block its access to this port"
        }
    };
    format!("{what}; {remedy}")
}

/// Names the peers of another ring, with the sizes that show which ring to keep. `nodes`: those of this ring; `keys`:
/// those of this node.
fn two_rings(peers: &[IncompatiblePeer], nodes: usize, keys: u64) -> Option<Finding> {
    let others = peers.iter().filter(|peer| peer.is_of_other_ring);
    let names: Vec<_> = others.map(|peer| peer.id.as_str()).collect();
    let belong = match names.len() {
        0 => return None,
        1 => "belongs",
        _ => "belong",
    };
    let found = format!(
        "{} {belong} to another ring of this cluster, and the two share no data: this ring has {} \
         (this node holds {}), the other has at least {}",
        names.join(", "),
        quantity(nodes, "node"),
        quantity(keys, "key"),
        quantity(names.len(), "node")
    );
    Some(Finding::problem("ring", found, TWO_RINGS_ADVICE))
}

/// A member that has announced its stop. It runs for as long as there is a connection to it. `effect`: what its absence
/// means for requests.
fn announced_stop(member: &Member, absence: &Absence, effect: &str) -> Finding {
    let (found, advice) = match absence.is_connected {
        true => (
            "is drained: it runs, but gets no requests from other nodes",
            "restart it, or run `quorate drain --undo` there",
        ),
        false => (
            "was shut down and is not back yet",
            "start it again, or take it out of the ring with `quorate ring remove`",
        ),
    };
    let advice = format!("{advice}; {effect}");
    Finding::problem("nodes", format!("{} {found}", member.id), advice)
}

/// Whether every key has enough home nodes that can be reached: for requests, and for all of its replicas.
fn copies(view: &View, quorum: Quorum) -> Finding {
    const CHECK: &str = "quorums";
    let need = usize::from(view.needed(quorum.r().max(quorum.w())));
    let standing = |home| Standing::of(view.is_reachable(home), || true);
    let partitions = view.params().partitions.all();
    let up = partitions.map(|partition| {
        usize::from(Presence::of(view.homes(partition), None, standing).answering())
    });
    let up: Vec<_> = up.collect();
    let below = |count: usize| up.iter().filter(|&&up| up < count).count();
    if below(need) > 0 {
        let found = format!(
            "{} of {} partitions have fewer than the {need} reachable home nodes that r = {} \
             and w = {} need",
            below(need),
            up.len(),
            quorum.r(),
            quorum.w()
        );
        let advice = match view.members().len() {
            1 => ALONE_ADVICE.to_owned(),
            _ if lost_members(view).is_empty() => {
                "add nodes that hold data; until then, requests fail with NOQUORUM".to_owned()
            }
            _ => format!(
                "start the nodes that are down or, if they are lost for good, run `quorate ring remove --force {}`; \
                 until then, requests for these keys fail with NOQUORUM, unless they are sloppy or stand-ins have them on loan",
                lost_members(view)
            ),
        };
        return Finding::problem(CHECK, found, advice);
    }
    let n = usize::from(view.params().n);
    let homes = view.homes(PartitionId(0)).len();
    let least = up.iter().min().copied().unwrap_or(0);
    let reached = format!(
        "at least {least} of the {homes} home nodes of every key can be reached, {need} are needed"
    );
    if below(n) == 0 {
        return Finding::ok(CHECK, reached);
    }
    let found = format!(
        "{} of {} partitions have fewer than n = {n} copies: {reached}",
        below(n),
        up.len()
    );
    let advice = match homes < n {
        true => format!(
            "add nodes until {n} hold data; until then, the ring survives the failure of fewer nodes"
        ),
        false => "bring back the nodes that cannot be reached, or take them out with `quorate ring remove`; \
                  until then, restart no other node"
            .to_owned(),
    };
    Finding::warning(CHECK, found, advice)
}

/// The names of the unreachable members that hold data, as arguments of a command.
fn lost_members(view: &View) -> String {
    let lost = view
        .members()
        .iter()
        .filter(|member| !member.reachable && view.homes_held(member.tag) > 0);
    Vec::from_iter(lost.map(|member| member.id.as_str())).join(" ")
}

/// Names the reachable members that are syncing. They do not publish which of their partitions are complete already.
fn incomplete_copies(view: &View, is_syncing: impl Fn(&Member) -> bool) -> Option<Finding> {
    let members = view.members().iter();
    let syncing = members.filter(|member| member.reachable && is_syncing(member));
    let (tags, names): (Vec<_>, Vec<_>) = syncing
        .map(|member| (member.tag, member.id.as_str()))
        .unzip();
    if tags.is_empty() {
        return None;
    }
    let is_hit = |partition: &PartitionId| {
        view.homes(*partition)
            .iter()
            .any(|home| tags.contains(home))
    };
    let partitions = view.params().partitions;
    let found = format!(
        "up to {} of {} partitions have an incomplete copy: still syncing on {}",
        partitions.all().filter(is_hit).count(),
        partitions.count(),
        names.join(", ")
    );
    let advice = "wait, and restart no other node until it is done; if it does not finish, run \
                  `quorate doctor` there";
    Some(Finding::warning("replicas", found, advice))
}

const REFUSED_ADVICE: &str = "the log of the other side says why. Check that this node's certificate is valid, is not \
    revoked and comes from the cluster's authority (`quorate certs show`), and that no other node has this name";
const UDP_ADVICE: &str =
    "if they run, check that firewalls let UDP to their ports through, in both directions";
const ALONE_ADVICE: &str = "this node is alone. If it is the first of its cluster, start more nodes with its \
    address in their `seeds`. If it should join a ring that exists, stop it, set `seeds` to nodes of that ring, empty \
    its data_dir (its keys are lost), and start it. If it should stay alone, stop it, set `n = 1`, empty its data_dir, and \
    start it. Until then, requests fail with NOQUORUM";
/// Synchronised clocks differ by milliseconds.
const OFFSET_WARN_MS: i64 = 500;
/// Enough for some rounds of gossip.
const NEWS_MAX: Duration = Duration::from_millis(1_500);
const REFUSED_LATELY_MS: u64 = 60 * 1_000;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::ring::{Partitions, RingParams};

    fn ring(names: &[&str]) -> View {
        let params = RingParams {
            cluster: "blue".to_owned(),
            partitions: Partitions::new(16).unwrap(),
            n: 3,
        };
        let members = names.iter().map(|name| Member::new(name.parse().unwrap()));
        View::new(params, members.collect())
    }

    #[test]
    fn partitions_with_fewer_than_n_copies_are_named() {
        let of = |view: &View| copies(view, Quorum::majority(3).unwrap());
        let three = ring(&["a", "b", "c"]);
        assert_eq!(of(&three).severity, Severity::Ok);
        for (view, advice) in [
            (ring(&["a", "b"]), "add nodes until 3 hold data"),
            (
                three.with_reachability(|id| id.as_str() != "c"),
                "bring back",
            ),
        ] {
            let finding = of(&view);
            assert_eq!(finding.severity, Severity::Warning);
            let found = "16 of 16 partitions have fewer than n = 3 copies";
            assert!(finding.found.starts_with(found), "{finding:?}");
            assert!(finding.advice.unwrap().starts_with(advice));
        }
        let alone = three.with_reachability(|id| id.as_str() == "a");
        assert_eq!(of(&alone).severity, Severity::Problem);
    }

    #[test]
    fn other_nodes_that_are_syncing_are_named() {
        let three = ring(&["a", "b", "c"]);
        let is_c = |member: &Member| member.id.as_str() == "c";
        assert_eq!(
            incomplete_copies(&three, is_c).unwrap().found,
            "up to 16 of 16 partitions have an incomplete copy: still syncing on c"
        );
        assert_eq!(incomplete_copies(&three, |_| false), None);
        let without_c = three.with_reachability(|id| id.as_str() != "c");
        assert_eq!(
            incomplete_copies(&without_c, is_c),
            None,
            "it is named as down"
        );
    }

    #[test]
    fn a_ring_without_a_majority_is_not_told_to_add_nodes() {
        let view = ring(&["a", "b", "c", "d"]).with_reachability(|id| id.as_str() < "c");
        let advice = copies(&view, Quorum::majority(3).unwrap()).advice.unwrap();
        assert!(
            advice.contains("`quorate ring remove --force c d`"),
            "{advice}"
        );
        assert!(!advice.contains("add nodes"), "{advice}");
    }

    #[test]
    fn a_node_that_is_alone_is_pointed_to_seeds() {
        let finding = copies(&ring(&["a"]), Quorum::majority(3).unwrap());
        assert!(finding.advice.unwrap().contains("set `seeds`"));
    }

    #[test]
    fn two_rings_are_one_finding_with_the_size_of_each() {
        let peer = |name: &str| IncompatiblePeer {
            id: name.parse().unwrap(),
            theirs: String::new(),
            ours: String::new(),
            is_of_other_ring: name != "d",
        };
        assert_eq!(two_rings(&[peer("d")], 1, 0), None);
        let finding = two_rings(&["a", "b", "c", "d"].map(peer), 1, 0).unwrap();
        assert_eq!(
            finding.found,
            "a, b, c belong to another ring of this cluster, and the two share no data: this ring \
             has 1 node (this node holds 0 keys), the other has at least 3 nodes"
        );
        let advice = finding.advice.unwrap();
        assert!(advice.contains("the ring that has the data"), "{advice}");
        assert!(!advice.contains("other ring"), "{advice}");
    }

    #[test]
    fn a_node_that_trusts_no_peer_suspects_its_own_ca_file() {
        let refused = RefusedConnection {
            is_name_in_use: false,
            outdated: None,
            is_by_peer: false,
            with: ([10, 0, 0, 1], 7479).into(),
            who: "quorate://blue/node/a".parse().ok(),
            reason: String::new(),
            is_of_other_authority: true,
            at: quorate_core::model::Millis(0),
        };
        let advice =
            |own: &str, is_alone| refusal_advice(&refused, &own.parse().unwrap(), is_alone);
        assert!(advice("d", true).contains("than this node's ca_file"));
        assert!(advice("d", true).contains("ca_file HERE"));
        assert!(advice("a", false).contains("than that node's ca_file"));
        assert!(advice("a", false).contains("likely there"));
    }
}

//! The checks of the cluster as this node sees it: other nodes, the ring, settings and clocks.

use std::time::Duration;

use super::{Doctor, Finding, seconds};
use crate::model::{NodeTag, PartitionId};
use crate::node::ring_keeper::TWO_RINGS_ADVICE;
use crate::ring::Member;

impl Doctor {
    pub(super) fn members(&self) -> Vec<Finding> {
        const CHECK: &str = "nodes";
        let others = self.others();
        let absences = self.status.membership.absences();
        let mut findings = Vec::new();
        for member in others.iter().filter(|member| !member.reachable) {
            let absence = absences.get(&member.id);
            if absence.is_some_and(|absence| absence.is_stopping) {
                let found = format!("{} was shut down and is not back yet", member.id);
                let advice = "start it again, or take it out of the ring with `quorate ring remove`; requests continue without it";
                findings.push(Finding::problem(CHECK, found, advice));
                continue;
            }
            let found = format!("{} at {} cannot be reached", member.id, member.quic);
            let advice = format!(
                "check whether it runs there (`systemctl status quorate`; a process that is stopped \
                 by SIGSTOP or hangs looks the same), whether UDP to {} gets through, and whether \
                 its log says that it refuses this node; requests continue without it",
                member.quic
            );
            findings.push(Finding::problem(CHECK, found, advice));
        }
        for peer in self.status.membership.incompatible_peers() {
            if peer.is_of_other_ring {
                let found = format!(
                    "{} belongs to another ring of this cluster, and the two share no data: `{}` there, `{}` here",
                    peer.id, peer.theirs, peer.ours
                );
                findings.push(Finding::problem("ring", found, TWO_RINGS_ADVICE));
                continue;
            }
            let found = format!(
                "{} has different parameters and is kept out of the ring: `{}` there, `{}` here",
                peer.id, peer.theirs, peer.ours
            );
            let advice = "give it the same n and partitions as the others, and the same release of \
                          quorate if `wire` differs, then restart it";
            findings.push(Finding::problem("parameters", found, advice));
        }
        if findings.is_empty() {
            let found = match others.len() {
                0 => "this node is the only one in its ring".to_owned(),
                count => format!("all {count} other nodes can be reached"),
            };
            findings.push(Finding::ok(CHECK, found));
        }
        findings
    }

    /// Connections that this node or its peers have refused lately.
    pub(super) fn refusals(&self) -> Vec<Finding> {
        const CHECK: &str = "connections";
        let since = self
            .status
            .env
            .clock
            .wall()
            .0
            .saturating_sub(REFUSED_LATELY_MS);
        let refusals = self.endpoint.refusals().into_iter();
        let recent = refusals.filter(|refused| refused.at.0 >= since);
        let findings: Vec<_> = recent
            .map(|refused| {
                let found = format!("no connection with {}: {}", refused.with, refused.reason);
                let advice = "if that is a node of this cluster, give it a valid certificate \
                              (`quorate certs show` and `quorate doctor` there), the right ca_file, \
                              or another name; if it is not, block its access to this port";
                // Anybody can connect. Only a peer with the certificate of some cluster is a problem of its operator.
                match refused.who {
                    Some(_) => Finding::problem(CHECK, found, advice),
                    None => Finding::warning(CHECK, found, advice),
                }
            })
            .collect();
        if findings.is_empty() {
            return vec![Finding::ok(CHECK, "none was refused in the last minute")];
        }
        findings
    }

    pub(super) fn quorums(&self) -> Vec<Finding> {
        const CHECK: &str = "quorums";
        let view = self.status.coordinator.view();
        let quorum = self.status.coordinator.config().quorum;
        let need = usize::from(quorum.r().max(quorum.w()));
        let is_up = |tag: &&NodeTag| view.member(**tag).is_some_and(|member| member.reachable);
        let partitions = view.params().partitions.all();
        let up = partitions.map(|partition| view.homes(partition).iter().filter(is_up).count());
        let up: Vec<_> = up.collect();
        let short = up.iter().filter(|&&up| up < need).count();
        if short == 0 {
            let least = up.iter().min().copied().unwrap_or(0);
            let homes = view.homes(PartitionId(0)).len();
            let found = format!(
                "at least {least} of the {homes} home nodes of every key can be reached, {need} are needed"
            );
            return vec![Finding::ok(CHECK, found)];
        }
        let found = format!(
            "{short} of {} partitions have fewer than the {need} reachable home nodes that r = {} \
             and w = {} need",
            view.params().partitions.count(),
            quorum.r(),
            quorum.w()
        );
        let advice = "start the nodes that are down, or add nodes; until then, stand-ins take writes \
                      where there are any, and other requests fail with NOQUORUM";
        vec![Finding::problem(CHECK, found, advice)]
    }

    pub(super) async fn ring(&self) -> Vec<Finding> {
        const CHECK: &str = "ring";
        if let Some(why) = self.status.birth_wait() {
            return vec![Finding::problem(CHECK, "none yet", why.to_string())];
        }
        let mut differing = self.other_rings();
        if !differing.is_empty() {
            // A change needs a few rounds of gossip to reach all nodes.
            tokio::time::sleep(NEWS_MAX).await;
            let still = self.other_rings();
            differing.retain(|id| still.contains(id));
        }
        if let Some(why) = self.status.stuck_change() {
            let advice = "start the nodes that are down, and run `quorate doctor` on those that copy; \
                          `quorate ring abort` ends the change, `quorate ring remove` removes a lost node";
            return vec![Finding::problem(CHECK, why, advice)];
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
        let reachable = self.others().into_iter().filter(|member| member.reachable);
        let is_other = |member: &Member| self.load_of(member).is_some_and(|load| load.ring != own);
        let differing = reachable.filter(|member| is_other(member));
        differing.map(|member| member.id.to_string()).collect()
    }

    pub(super) fn settings(&self) -> Vec<Finding> {
        const CHECK: &str = "parameters";
        let (own, mut findings) = (self.status.settings, Vec::new());
        for member in self.others().into_iter().filter(|member| member.reachable) {
            let Some(load) = self.load_of(&member) else {
                continue;
            };
            let (id, theirs) = (&member.id, load.settings);
            let pairs = [
                ("r", u64::from(theirs.r), u64::from(own.r)),
                ("w", u64::from(theirs.w), u64::from(own.w)),
                (
                    "hint_window (ms)",
                    theirs.hint_window_ms,
                    own.hint_window_ms,
                ),
                (
                    "max_clock_drift (ms)",
                    theirs.clock_drift_ms,
                    own.clock_drift_ms,
                ),
            ];
            for (key, theirs, ours) in pairs.into_iter().filter(|(_, a, b)| a != b) {
                let found = format!("{key} is {theirs} on {id} and {ours} here");
                let advice = format!(
                    "set {key} to the same value on all nodes, and restart those that you change"
                );
                findings.push(Finding::problem(CHECK, found, advice));
            }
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

    pub(super) fn clocks(&self) -> Vec<Finding> {
        const CHECK: &str = "clocks";
        let view = self.status.coordinator.view();
        let drift_max = i64::try_from(self.status.settings.clock_drift_ms).unwrap_or(i64::MAX);
        let known = self.status.clocks.known();
        let mut worst = 0;
        let mut findings = Vec::new();
        let wall = self.status.env.clock.wall();
        if let Some(drift) = self.status.replica.clock_ahead(wall) {
            let found = format!("the hybrid clock of this node: {drift}");
            let advice = "its writes are refused until it can compare clocks with most other nodes: \
                          then it resets its own; check the system clock of each machine";
            findings.push(Finding::problem(CHECK, found, advice));
        }
        if let Some(ahead) = self.status.replica.refused_ahead_ms() {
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
                "{} peers checked, their clocks differ by at most {}",
                known.len(),
                seconds(worst)
            );
            findings.push(Finding::ok(CHECK, found));
        }
        findings
    }
}

/// Synchronised clocks differ by milliseconds.
const OFFSET_WARN_MS: i64 = 500;
/// Enough for some rounds of gossip.
const NEWS_MAX: Duration = Duration::from_millis(1_500);
const REFUSED_LATELY_MS: u64 = 60 * 1_000;

//! Whether the cache works, in one line.

use serde::Serialize;

use crate::admin::doctor::{Finding, Severity};
use quorate_cluster::status::{FillingMember, NodeState, NotReady, RingStatus};

#[derive(Debug, Serialize)]
pub(super) struct RingVerdict {
    severity: Severity,
    pub(super) title: &'static str,
    pub(super) detail: String,
}

impl RingVerdict {
    pub(super) fn of(
        ring: &RingStatus,
        not_ready: Option<&NotReady>,
        filling: &[FillingMember],
        findings: &[Finding],
    ) -> Self {
        let count = |state| ring.nodes.iter().filter(|node| node.state == state).count();
        let all = ring.nodes.len();
        let up = count(NodeState::Up) + count(NodeState::Syncing);
        // Proxies are for machines that come and go, and the ring does not need them.
        let is_degraded = ring.nodes.iter().any(|node| {
            node.role != "proxy" && !matches!(node.state, NodeState::Up | NodeState::Syncing)
        });
        let is_full = filling.iter().any(|member| member.is_full);
        let (severity, title) = match not_ready {
            Some(
                NotReady::Alone { .. }
                | NotReady::CutOff
                | NotReady::Refused(_)
                | NotReady::Disk(_)
                | NotReady::ClockRefused { .. }
                | NotReady::ClockWrong(_),
            ) => (Severity::Problem, "Outage: requests fail"),
            Some(NotReady::NoQuorum { .. } | NotReady::NoVoters { .. }) => {
                (Severity::Problem, "Outage: requests for some keys fail")
            }
            Some(NotReady::Forming | NotReady::Unborn(_)) => {
                (Severity::Problem, "Waiting for the ring to form")
            }
            Some(NotReady::Stopping) => (Severity::Warning, "This node is stopping"),
            Some(NotReady::NoVoter | NotReady::Joining | NotReady::Syncing { .. }) => {
                (Severity::Warning, "This node is not ready yet")
            }
            None if is_full => (Severity::Problem, "Full: writes are refused"),
            None if is_degraded => (Severity::Warning, "Degraded, but serving all keys"),
            None if !filling.is_empty()
                || findings.iter().any(|finding| {
                    finding.severity == Severity::Problem || finding.check == "loss"
                }) =>
            {
                (Severity::Warning, "Serving all keys, but needs attention")
            }
            None if ring.change.is_some() => {
                (Severity::Ok, "Serving all keys while the ring changes")
            }
            None if count(NodeState::Syncing) > 0 => {
                (Severity::Warning, "Serving all keys while nodes sync")
            }
            None if up < all => (Severity::Ok, "Serving all keys; a proxy is away"),
            None => (Severity::Ok, "Healthy: serving all keys"),
        };
        let nodes = match (all - up, all) {
            (0, 1) => "One node is up".to_owned(),
            (0, _) => format!("All {all} nodes are up"),
            (1, 1) => "The only node is unavailable".to_owned(),
            (1, _) => format!("1 of {all} nodes is unavailable"),
            (down, _) => format!("{down} of {all} nodes are unavailable"),
        };
        let why = not_ready.map_or_default(|why| format!("; {why}"));
        let names = filling.iter().filter(|member| member.is_full == is_full);
        let memory = match Vec::from_iter(names.map(|member| member.id.as_str())).join(", ") {
            names if names.is_empty() => names,
            names if is_full => format!("; kept keys have filled {names}: {FULL_ADVICE}"),
            names => format!("; kept keys are filling {names}: {FULL_ADVICE}"),
        };
        Self {
            severity,
            title,
            detail: format!("{nodes}{why}{memory}."),
        }
    }
}

const FULL_ADVICE: &str = "declare a `cache`, or add memory";

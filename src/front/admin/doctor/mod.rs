//! The checks of `quorate doctor`: problems of a node and of its cluster as it sees it, with advice.

mod cluster;
mod kept;
mod load;
mod machine;
mod overrides;
mod saving;

mod reloads;
mod values;
mod zones;

use std::fmt::Display;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::reloads::ReloadWatch;
use super::certificates::{CertificateWatch, OPTIONAL_RENEWAL, ending, ignored};
use crate::resp_server::RespServer;
use quorate_cluster::membership::Load;
use quorate_cluster::status::NodeStatus;
use quorate_core::model::{Millis, NodeId, lock};
use quorate_core::ring::Member;
use quorate_core::text::format_size;
use quorate_env::SchedulerWatch;
use quorate_net::{Credentials, Endpoint, Identity};

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// What was checked is as it should be.
    Ok,
    /// What was checked works, but should be improved or may fail soon.
    Warning,
    /// Something is wrong.
    Problem,
}

/// The result of one check. Field names are part of the JSON output of `quorate doctor`: do not change them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// What was checked.
    pub check: String,
    /// How severe the finding is.
    pub severity: Severity,
    /// What was found.
    pub found: String,
    /// What the operator should do about the finding.
    pub advice: Option<String>,
}

/// All findings of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DoctorReport {
    /// The node that ran the checks.
    #[serde(rename = "self")]
    pub self_id: String,
    /// The worst first.
    pub findings: Vec<Finding>,
}

/// Settings of the node that the checks need.
#[derive(Debug, Clone)]
pub struct Config {
    /// The data directory of the node.
    pub data_dir: PathBuf,
    /// How much disk space the node's hints may take.
    pub hint_bytes_max: u64,
    /// Whether the node is configured as a whole cluster, and so starts with an expired certificate.
    pub is_solitary: bool,
    /// TCP addresses that the node listens on, with their configuration keys.
    pub listens: Vec<(&'static str, SocketAddr)>,
}

/// Runs the checks.
#[derive(Debug, Clone)]
pub struct Doctor {
    /// The node.
    pub status: NodeStatus,
    /// The node's connections to peers.
    pub endpoint: Endpoint,
    /// The node's certificates.
    pub certificates: Arc<CertificateWatch>,
    /// The node's server for Redis clients.
    pub resp: RespServer,
    /// The node's settings.
    pub config: Arc<Config>,
    /// What reloads of the node's configuration have not applied.
    pub reloads: Arc<ReloadWatch>,
    /// Scheduling delays of the node's threads.
    pub scheduler: Arc<SchedulerWatch>,
}

impl Finding {
    /// A check without problems.
    #[must_use]
    pub fn ok(check: &str, found: impl Into<String>) -> Self {
        Self {
            check: check.to_owned(),
            severity: Severity::Ok,
            found: found.into(),
            advice: None,
        }
    }

    /// See [`Severity::Warning`].
    #[must_use]
    pub fn warning(check: &str, found: impl Into<String>, advice: impl Into<String>) -> Self {
        Self {
            severity: Severity::Warning,
            advice: Some(advice.into()),
            ..Self::ok(check, found)
        }
    }

    /// See [`Severity::Problem`].
    #[must_use]
    pub fn problem(check: &str, found: impl Into<String>, advice: impl Into<String>) -> Self {
        Self {
            severity: Severity::Problem,
            ..Self::warning(check, found, advice)
        }
    }
}

impl Doctor {
    /// Runs all checks now.
    pub(crate) async fn examine(&self) -> DoctorReport {
        self.status.clocks.probe_all().await;
        let mut findings = self.members();
        findings.extend(self.loan());
        findings.extend(self.membership());
        findings.extend(self.refusals());
        findings.extend(self.quorums());
        findings.extend(self.ring().await);
        findings.extend(self.zones());
        findings.extend(self.settings());
        findings.extend(self.overrides());
        findings.extend(self.protocols());
        findings.extend(self.reloads.findings());
        findings.extend(self.clocks());
        findings.extend(self.certificates());
        findings.extend(self.disk(self.writable_disks().await));
        findings.extend(self.saving());
        findings.extend(self.limits());
        findings.extend(self.ports().await);
        findings.extend(self.memory());
        findings.extend(self.kept_keys());
        findings.extend(self.value_sizes());
        findings.extend(self.threads());
        findings.push(self.load().await);
        findings.extend(self.distance());
        findings.extend(self.replicas());
        findings.extend(self.requests());
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
        DoctorReport {
            self_id: self.status.self_id.to_string(),
            findings,
        }
    }

    fn others(&self) -> Vec<Member> {
        let view = self.status.coordinator.view().unlent();
        let members = view.members().iter();
        let others = members.filter(|member| member.id != self.status.self_id);
        let proxies = self
            .status
            .listed_proxies()
            .into_iter()
            .map(|proxy| proxy.node.clone());
        others.cloned().chain(proxies).collect()
    }

    fn load_of(&self, member: &Member) -> Option<Load> {
        let of_proxy = lock(&self.status.proxies)
            .get(&member.tag)
            .map(|proxy| proxy.load.0.clone());
        of_proxy.or_else(|| self.status.membership.loads().remove(&member.id))
    }

    fn certificates(&self) -> Vec<Finding> {
        const CHECK: &str = "certificates";
        let now = self.status.env.clock.civil();
        let credentials = self.endpoint.credentials();
        let mut findings = self.own_expiries(&credentials, now);
        for member in self.others() {
            let until = self
                .load_of(&member)
                .and_then(|load| load.certificate_end());
            let whose = format!("the certificate of {}", member.id);
            if let Some(found) = until.and_then(|until| ending(&whose, until, now)) {
                let advice = format!(
                    "`{}` where the authority is, and copy both \
                     files to its machine",
                    renewal(&member.id, self.endpoint.certified_as(&member.id).as_ref())
                );
                findings.push(Finding::problem(CHECK, found, advice));
            }
        }
        if let Some(error) = self.certificates.error() {
            let found = format!("the files have changed and cannot be used: {error}");
            let advice = "correct them; until then the node continues with the previous ones";
            findings.push(Finding::problem(CHECK, found, advice));
        }
        let revocations = credentials.revocations();
        for (found, advice) in ignored(&credentials, now) {
            findings.push(Finding::warning(CHECK, found, advice));
        }
        if revocations.next_update().is_some_and(|due| due < now) {
            let found = "the revocation list in crl_file is due for renewal; it is still in effect";
            let advice = "renew it: `quorate certs revoke --dir DIR` without a name does that";
            findings.push(Finding::warning(CHECK, found, advice));
        }
        if findings.is_empty() {
            let found = format!("none expires soon, {} revoked", revocations.len());
            findings.push(Finding::ok(CHECK, found));
        }
        findings
    }

    /// The certificates of this node that have expired or are due for renewal.
    fn own_expiries(&self, credentials: &Credentials, now: Millis) -> Vec<Finding> {
        const CHECK: &str = "certificates";
        let own = &self.status.self_id;
        let is_alone = self.config.is_solitary && self.others().is_empty();
        let mut findings = Vec::new();
        for (which, until) in self.certificates.ends(credentials, now) {
            let (whose, advice) = match which {
                "ca" => (
                    "an authority in ca_file".to_owned(),
                    "replace the authority in three steps: docs/security.md#replace-the-authority"
                        .to_owned(),
                ),
                "resp" => (
                    "the certificate for Redis clients (resp_tls_cert)".to_owned(),
                    "renew it: the node loads the new file automatically".to_owned(),
                ),
                _ => (
                    format!("the certificate of this node, {own}, or its chain (cert_file)"),
                    format!(
                        "`{}` where the authority is, and copy \
                         certificate and key here: the node loads them automatically",
                        renewal(own, Some(credentials.identity()))
                    ),
                ),
            };
            findings.extend(ending(&whose, until, now).map(|found| {
                if is_alone && which != "resp" {
                    Finding::warning(CHECK, found, OPTIONAL_RENEWAL)
                } else {
                    Finding::problem(CHECK, found, advice)
                }
            }));
        }
        findings
    }

    fn replicas(&self) -> Vec<Finding> {
        const CHECK: &str = "replicas";
        let mut findings = Vec::new();
        let syncing = self.status.syncing_partitions();
        if self.status.replica.is_waiting_for_room() {
            let found =
                "partitions cannot be copied from other home nodes: there is no memory for them";
            let advice = "raise the memory limit, delete keys, or add nodes; this node serves what it \
                          holds, and continues automatically when there is memory";
            findings.push(Finding::problem(CHECK, found, advice));
        } else if syncing > 0 {
            let partitions = quantity(syncing, "partition");
            let found = format!("this node is still syncing {partitions} after its start");
            let advice = "wait, and restart no other node until it is done; if it does not finish, \
                          other home nodes are down";
            findings.push(Finding::warning(CHECK, found, advice));
        }
        findings.extend(self.syncing_peers());
        let differing = self.status.anti_entropy.differing();
        if differing > 0 {
            let partitions = quantity(differing, "partition");
            let found = format!("other home nodes have different data in {partitions}");
            let advice = "they are being repaired: `quorate repair status --watch`";
            findings.push(Finding::warning(CHECK, found, advice));
        }
        let hints = self.status.hints();
        if hints.count > 0 {
            let homes: Vec<_> = hints.homes.iter().map(|home| home.node.as_str()).collect();
            let found = format!(
                "this node stores {} for {}, {} of {}",
                quantity(hints.count, "hint"),
                homes.join(", "),
                format_size(hints.bytes),
                format_size(hints.bytes_max)
            );
            let advice = "they are replayed as soon as that node can be reached: `quorate hints`";
            findings.push(Finding::warning(CHECK, found, advice));
        }
        if findings.is_empty() {
            findings.push(Finding::ok(CHECK, "in sync, no differences, no hints"));
        }
        findings
    }

    fn requests(&self) -> Vec<Finding> {
        const CHECK: &str = "requests";
        let since = self.status.env.clock.wall().0.saturating_sub(LATELY_MS);
        let entries = self.resp.slow_entries(usize::MAX).into_iter();
        let recent = entries.filter(|entry| entry.at_ms >= since && entry.error.is_some());
        match recent.count() {
            0 => vec![Finding::ok(
                CHECK,
                "none logged as failed in the last five minutes",
            )],
            failed => {
                let found = format!("{failed} logged as failed in the last five minutes");
                let advice = "`quorate slowlog` shows which and why";
                vec![Finding::warning(CHECK, found, advice)]
            }
        }
    }
}

/// The command that renews the certificate of a node. `certified`: the identity in it, if that is known.
fn renewal(node: &NodeId, certified: Option<&Identity>) -> String {
    match certified.filter(|identity| identity.is_prefix()) {
        Some(shared) => format!(
            "quorate certs issue --node-prefix {} --force",
            shared.name()
        ),
        None => format!("quorate certs issue --node {node} --force"),
    }
}

/// The number of files that this process has open.
pub(super) fn open_files() -> Option<u64> {
    Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64)
}

fn seconds(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms} ms"),
        _ => format!("{:.1} s", ms as f64 / 1_000.0),
    }
}

/// A number with its noun: "1 node", "2 nodes".
fn quantity(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    let ending = if number == "1" { "" } else { "s" };
    format!("{number} {noun}{ending}")
}

const LATELY_MS: u64 = 5 * 60 * 1_000;

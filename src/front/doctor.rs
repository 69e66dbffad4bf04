//! The checks of `quorate doctor`: problems of a node and of its cluster as it sees it, with advice.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::certificates::{CertificateWatch, ending};
use super::resp_server::RespServer;
use crate::env::{LONG_DELAY, LongDelay, SchedulerWatch, available_bytes, resident_bytes};
use crate::model::{NodeTag, PartitionId};
use crate::net::Endpoint;
use crate::node::membership::Load;
use crate::node::ring_keeper::TWO_RINGS_ADVICE;
use crate::node::status::NodeStatus;
use crate::ring::Member;

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// As it should be.
    Ok,
    /// It works, but should be improved or may fail soon.
    Warning,
    /// Something is wrong.
    Problem,
}

/// The result of one check. Field names are part of the JSON output of `quorate doctor`: do not change them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// What was checked.
    pub check: String,
    /// How bad it is.
    pub severity: Severity,
    /// What was found.
    pub found: String,
    /// What to do about it.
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
    /// How much disk space its hints may take.
    pub hint_bytes_max: u64,
    /// TCP addresses that it listens on, with their configuration keys.
    pub listens: Vec<(&'static str, SocketAddr)>,
}

/// Runs the checks.
#[derive(Debug, Clone)]
pub struct Doctor {
    /// The node.
    pub status: NodeStatus,
    /// Its connections to peers.
    pub endpoint: Endpoint,
    /// Its certificates.
    pub certificates: Arc<CertificateWatch>,
    /// Its Redis clients.
    pub resp: RespServer,
    /// Its settings.
    pub config: Arc<Config>,
    /// Scheduling delays of its threads.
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
    pub async fn examine(&self) -> DoctorReport {
        self.status.clocks.probe_all().await;
        let mut findings = self.members();
        findings.extend(self.refusals());
        findings.extend(self.quorums());
        findings.extend(self.ring().await);
        findings.extend(self.settings());
        findings.extend(self.clocks());
        findings.extend(self.certificates());
        findings.extend(self.disk());
        findings.extend(self.limits());
        findings.extend(self.ports().await);
        findings.extend(self.memory());
        findings.extend(self.threads());
        findings.extend(self.replicas());
        findings.extend(self.requests());
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
        DoctorReport {
            self_id: self.status.self_id.to_string(),
            findings,
        }
    }

    fn others(&self) -> Vec<Member> {
        let view = self.status.coordinator.view();
        let members = view.members().iter();
        let others = members.filter(|member| member.id != self.status.self_id);
        others.cloned().collect()
    }

    fn load_of(&self, member: &Member) -> Option<Load> {
        self.status.membership.loads().get(&member.id).cloned()
    }

    fn members(&self) -> Vec<Finding> {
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
    fn refusals(&self) -> Vec<Finding> {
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

    fn quorums(&self) -> Vec<Finding> {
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

    async fn ring(&self) -> Vec<Finding> {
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

    fn settings(&self) -> Vec<Finding> {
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

    fn clocks(&self) -> Vec<Finding> {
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

    fn certificates(&self) -> Vec<Finding> {
        const CHECK: &str = "certificates";
        let now = self.status.env.clock.wall();
        let credentials = self.endpoint.credentials();
        let own = &self.status.self_id;
        let mut findings = Vec::new();
        for (which, until) in self.certificates.ends(&credentials) {
            let (whose, advice) = match which {
                "ca" => (
                    "an authority in ca_file".to_owned(),
                    "replace the authority in three steps: certs/README.md".to_owned(),
                ),
                "resp" => (
                    "the certificate for Redis clients (resp_tls_cert)".to_owned(),
                    "renew it: the node loads the new file automatically".to_owned(),
                ),
                _ => (
                    format!("the certificate of this node, {own}, (cert_file)"),
                    format!(
                        "`quorate certs issue --node {own} --force` where the authority is, and copy \
                         certificate and key here: the node loads them automatically"
                    ),
                ),
            };
            if let Some(found) = ending(&whose, until, now) {
                findings.push(Finding::problem(CHECK, found, advice));
            }
        }
        for member in self.others() {
            let until = self
                .load_of(&member)
                .and_then(|load| load.certificate_until);
            let whose = format!("the certificate of {}", member.id);
            if let Some(found) = until.and_then(|until| ending(&whose, until, now)) {
                let advice = format!(
                    "`quorate certs issue --node {} --force` where the authority is, and copy both \
                     files to its machine",
                    member.id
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
        if revocations.foreign() > 0 {
            let found = "crl_file contains a list that no authority in ca_file has signed: it has no \
                         effect";
            let advice = "remove it, or replace it with the list of the right authority";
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

    fn disk(&self) -> Vec<Finding> {
        const CHECK: &str = "disk";
        let dir = self.config.data_dir.display();
        let mut findings = Vec::new();
        if let Some(error) = self.status.handoff.journal_health().error {
            let found = format!("cannot write hints to disk: {error}");
            let advice = format!(
                "make room on the disk of {dir}, or replace it; until then this node does not stand \
                 in for others; it tries again automatically"
            );
            findings.push(Finding::problem(CHECK, found, advice));
        }
        let free = match rustix::fs::statvfs(&self.config.data_dir) {
            Ok(stat) => stat.f_bavail.saturating_mul(stat.f_frsize),
            Err(error) => {
                let found = format!("cannot get the free space of {dir} (data_dir): {error}");
                let advice = "check its permissions, and whether its file system is mounted";
                findings.push(Finding::problem(CHECK, found, advice));
                return findings;
            }
        };
        let wanted = self.config.hint_bytes_max;
        let wanted = wanted.saturating_sub(self.status.handoff.bytes());
        let found = format!("{} free for {dir} (data_dir)", size(free));
        let advice = format!(
            "make room: the hints of this node may take {} more (hint_max_bytes), and a node that \
             cannot store them cannot stand in for others",
            size(wanted)
        );
        if free < FREE_BYTES_MIN.min(wanted) {
            findings.push(Finding::problem(CHECK, format!("only {found}"), advice));
        } else if free < wanted {
            findings.push(Finding::warning(CHECK, format!("only {found}"), advice));
        } else if findings.is_empty() {
            findings.push(Finding::ok(CHECK, found));
        }
        findings
    }

    fn limits(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        let files = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        let clients = self.resp.connections_max();
        let wanted = clients + FILES_BESIDE_CLIENTS;
        match files {
            Some(files) if files < wanted => {
                let found = format!("{files} files may be open at once");
                let advice = format!(
                    "raise it to {wanted} for {clients} clients (connections_max): LimitNOFILE= in \
                     the unit, `ulimit -n` in a shell"
                );
                findings.push(Finding::warning("file limits", found, advice));
            }
            files => {
                let files = files.map_or_else(|| "any number of".to_owned(), |n| n.to_string());
                let found = format!("{files} files may be open at once");
                findings.push(Finding::ok("file limits", found));
            }
        }
        let (receive, send, wanted) = self.endpoint.socket_buffers();
        let found = format!(
            "{} for receiving, {} for sending",
            size(receive as u64),
            size(send as u64)
        );
        if receive.min(send) < wanted {
            let advice = format!(
                "`sysctl -w net.core.rmem_max={wanted} net.core.wmem_max={wanted}`, and the same in \
                 /etc/sysctl.d, then restart: with smaller buffers, bursts of traffic between nodes lose \
                 packets, which delays requests"
            );
            findings.push(Finding::warning("UDP buffers", found, advice));
        } else {
            findings.push(Finding::ok("UDP buffers", found));
        }
        findings
    }

    async fn ports(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (key, addr) in &self.config.listens {
            let to = match addr.ip().is_unspecified() {
                true if addr.is_ipv6() => SocketAddr::from(([0, 0, 0, 0, 0, 0, 0, 1], addr.port())),
                true => SocketAddr::from(([127, 0, 0, 1], addr.port())),
                false => *addr,
            };
            let failed = match timeout(CONNECT_MAX, TcpStream::connect(to)).await {
                Ok(Ok(_)) => continue,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "no answer".to_owned(),
            };
            let found = format!("{addr} ({key}) does not accept connections: {failed}");
            let advice = "look for the reason in the log, and check whether a firewall blocks it";
            findings.push(Finding::problem("ports", found, advice));
        }
        if findings.is_empty() {
            let all = self.config.listens.iter();
            let all: Vec<_> = all.map(|(key, addr)| format!("{key} {addr}")).collect();
            findings.push(Finding::ok("ports", all.join(", ")));
        }
        if self.resp.has_plain_password() {
            let found = "resp_password_file holds the password itself, not its hash";
            let advice =
                "store the hash there: `quorate passwd > FILE`, then `systemctl reload quorate`";
            findings.push(Finding::warning("password", found, advice));
        }
        findings
    }

    fn memory(&self) -> Vec<Finding> {
        const CHECK: &str = "memory";
        let own = resident_bytes().unwrap_or(0);
        let records = size(self.status.store.bytes());
        let mut found = format!("{} in use, {records} of it by records", size(own));
        let replica = &self.status.replica;
        let Some(limit) = replica.memory().bytes() else {
            let advice =
                "set max_memory: otherwise the system ends this process when the memory is used up";
            return vec![Finding::warning(
                CHECK,
                found + "; there is no limit",
                advice,
            )];
        };
        found += &format!("; the limit is {}", size(limit));
        if let Some(available) = available_bytes().filter(|available| limit > *available) {
            found += &format!(", but this process can have only {}", size(available));
            let advice = "lower max_memory, or raise the memory limit of the service (MemoryMax=, resources in the \
                          manifest): otherwise the system ends this process before the limit is reached";
            return vec![Finding::problem(CHECK, found, advice)];
        }
        if replica.evicts_alone(self.status.env.clock.wall()) {
            found += "; it evicts alone: it holds fewer keys than the other home nodes";
            let advice = "give all nodes the same max_memory; if it has just synced, wait a minute";
            return vec![Finding::warning(CHECK, found, advice)];
        }
        if replica.can_evict() {
            let Some(age) = self.status.store.evicted_age() else {
                return vec![Finding::ok(CHECK, found)];
            };
            found += &format!(
                "; keys are evicted, the last ones {:.1} s after they were written",
                age.as_secs_f64()
            );
            if age >= SHORT_STAY || own < limit / 5 * 4 {
                return vec![Finding::ok(CHECK, found)];
            }
            let advice = "raise max_memory or add nodes: keys leave before they can be of use";
            return vec![Finding::warning(CHECK, found, advice)];
        }
        let advice = "set an expiry on keys (EX), add nodes, or raise max_memory: no key may be evicted (eviction, \
                      keyspace_evict), so writes that need more memory are refused at the limit";
        match own {
            own if own > limit / 20 * 19 => vec![Finding::problem(CHECK, found, advice)],
            own if own > limit / 5 * 4 => vec![Finding::warning(CHECK, found, advice)],
            _ => vec![Finding::ok(CHECK, found)],
        }
    }

    /// Whether threads that serve requests were blocked lately.
    fn threads(&self) -> Vec<Finding> {
        const CHECK: &str = "threads";
        let now = self.status.env.clock.monotonic();
        let lately = Duration::from_millis(LATELY_MS);
        let delays = self.scheduler.long_delays().into_iter();
        let (of_process, of_workers): (Vec<_>, Vec<_>) = delays
            .filter(|delay| now.saturating_duration_since(delay.at) < lately)
            .partition(|delay| delay.is_of_process);
        let longest = |delays: &[LongDelay]| {
            let lengths = delays.iter().map(|delay| delay.length);
            seconds(millis(lengths.max().unwrap_or_default()))
        };
        let mut findings = Vec::new();
        let stalled = self.scheduler.stalled();
        if stalled >= LONG_DELAY {
            let found = format!(
                "a thread that serves requests has been blocked for {}",
                seconds(millis(stalled))
            );
            findings.push(Finding::problem(CHECK, found, BLOCKED));
        } else if !of_workers.is_empty() {
            let found = format!(
                "threads that serve requests were blocked {} times in the last five minutes, for at \
                 most {}",
                of_workers.len(),
                longest(&of_workers)
            );
            findings.push(Finding::problem(CHECK, found, BLOCKED));
        }
        if !of_process.is_empty() {
            let found = format!(
                "this process got no CPU time {} times in the last five minutes, for at most {}",
                of_process.len(),
                longest(&of_process)
            );
            let advice = "give it more CPU (CPUWeight=, CPUQuota= in the unit, resources in the \
                          manifest), or move other programs to another machine";
            findings.push(Finding::warning(CHECK, found, advice));
        }
        if findings.is_empty() {
            let found = "none was blocked for 100 ms or more in the last five minutes";
            findings.push(Finding::ok(CHECK, found));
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
            let found =
                format!("{syncing} partitions are still syncing after the start of this node");
            let advice = "wait, and restart no other node until it is done; if it does not finish, \
                          other home nodes are down";
            findings.push(Finding::warning(CHECK, found, advice));
        }
        let differing = self.status.anti_entropy.differing();
        if differing > 0 {
            let found = format!("{differing} partitions differ from those of other home nodes");
            let advice = "they are being repaired: `quorate repair status --watch`";
            findings.push(Finding::warning(CHECK, found, advice));
        }
        let hints = self.status.hints();
        if hints.count > 0 {
            let homes: Vec<_> = hints.homes.iter().map(|home| home.node.as_str()).collect();
            let found = format!(
                "{} hints are stored here for {}, {} of {}",
                hints.count,
                homes.join(", "),
                size(hints.bytes),
                size(hints.bytes_max)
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

/// The number of files that this process has open.
pub(super) fn open_files() -> Option<u64> {
    Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[expect(clippy::cast_precision_loss, reason = "for people to read, two digits")]
fn seconds(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms} ms"),
        _ => format!("{:.1} s", ms as f64 / 1_000.0),
    }
}

#[expect(clippy::cast_precision_loss, reason = "for people to read, two digits")]
fn size(bytes: u64) -> String {
    match bytes {
        0..1_048_576 => format!("{:.1} KiB", bytes as f64 / 1_024.0),
        1_048_576..1_073_741_824 => format!("{:.1} MiB", bytes as f64 / 1_048_576.0),
        _ => format!("{:.1} GiB", bytes as f64 / 1_073_741_824.0),
    }
}

const BLOCKED: &str = "`quorate slowlog` shows which requests took long; check whether other programs of \
    the machine take its CPU time, or raise `threads`";
/// Synchronised clocks differ by milliseconds.
const OFFSET_WARN_MS: i64 = 500;
/// With less, hardly any hints can be stored.
const FREE_BYTES_MIN: u64 = 16 * 1024 * 1024;
/// For peers, tools, the log and the journal.
const FILES_BESIDE_CLIENTS: u64 = 200;
/// A cache that keeps keys for less time than this is hardly of use.
const SHORT_STAY: Duration = Duration::from_secs(10);
/// Enough for some rounds of gossip.
const NEWS_MAX: Duration = Duration::from_millis(1_500);
const CONNECT_MAX: Duration = Duration::from_secs(1);
const REFUSED_LATELY_MS: u64 = 60 * 1_000;
const LATELY_MS: u64 = 5 * 60 * 1_000;

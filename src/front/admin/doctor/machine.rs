//! The checks of what this node gets from its machine: disk, limits, ports, memory and CPU time.

use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{Doctor, Finding, LATELY_MS, quantity, seconds};
use quorate_core::text::format_size;
use quorate_env::{LONG_DELAY, LongDelay, available_bytes, on_this_machine, resident_bytes};

impl Doctor {
    /// Whether this node can write to its data directory, and which other members cannot.
    pub(super) async fn writable_disks(&self) -> Vec<Finding> {
        const CHECK: &str = "disk";
        const EFFECT: &str =
            "until then it cannot follow a change of the ring, and the change waits for it";
        let status = &self.status;
        let mut findings = Vec::new();
        if let Some(keeper) = status.membership.keeper() {
            let disk = Arc::clone(&status.env.disk);
            let tried = timeout(
                WRITE_MAX,
                status.env.tasks.offload(move || disk.try_write()),
            )
            .await;
            let error = match tried {
                Ok(written) => written
                    .ok()
                    .and_then(Result::err)
                    .map(|error| error.to_string()),
                Err(_) => Some(format!("no answer within {} s", WRITE_MAX.as_secs())),
            };
            if let Some(error) = keeper.storing_error().or(error) {
                let dir = self.config.data_dir.display();
                let found = format!("cannot write to {dir} (data_dir): {error}");
                let advice =
                    format!("make it writable for this node, or replace the disk; {EFFECT}");
                findings.push(Finding::problem(CHECK, found, advice));
            }
        }
        for member in self.others().iter().filter(|member| member.reachable) {
            if self
                .load_of(member)
                .is_some_and(|load| load.details.cannot_store)
            {
                let found = format!("{} cannot write to its disk (data_dir)", member.id);
                let advice =
                    format!("run `quorate doctor` there, or let it leave the ring; {EFFECT}");
                findings.push(Finding::problem(CHECK, found, advice));
            }
        }
        findings
    }

    /// Adds the checks of hints and of free space to what [`Self::writable_disks`] has found.
    pub(super) fn disk(&self, mut findings: Vec<Finding>) -> Vec<Finding> {
        const CHECK: &str = "disk";
        let dir = self.config.data_dir.display();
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
                findings.push(Finding::problem(CHECK, found, data_dir_advice(error)));
                return findings;
            }
        };
        let wanted = self.config.hint_bytes_max;
        let wanted = wanted.saturating_sub(self.status.handoff.bytes());
        let found = format!("{} free for {dir} (data_dir)", format_size(free));
        let advice = format!(
            "make room: the hints of this node may take {} more (hint_max_bytes), and a node that \
             cannot store them cannot stand in for others",
            format_size(wanted)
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

    pub(super) fn limits(&self) -> Vec<Finding> {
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
            format_size(receive as u64),
            format_size(send as u64)
        );
        let is_alone = self.status.coordinator.node().quorum.n() == 1 && self.others().is_empty();
        if receive.min(send) < wanted && !is_alone {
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

    pub(super) async fn ports(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (key, addr) in &self.config.listens {
            let to = on_this_machine(*addr);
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

    pub(super) fn memory(&self) -> Vec<Finding> {
        const CHECK: &str = "memory";
        const TOMBSTONES: &str = "tombstones are purged only while all members are up and upgraded, and hints are \
                                  replayed: see `quorate ring status` and `quorate hints`";
        let own = resident_bytes().unwrap_or(0);
        let records = format_size(self.status.store.bytes());
        let mut found = format!("{} in use, {records} of it by records", format_size(own));
        let store = &self.status.store;
        let tombstones = store.tombstones();
        let tombstone_bytes = store.tombstone_bytes();
        found += &format!(
            ", including {} by {tombstones} tombstones",
            format_size(tombstone_bytes)
        );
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
        found += &format!("; the limit is {}", format_size(limit));
        if let Some(available) = available_bytes().filter(|available| limit > *available) {
            found += &format!(
                ", but this process can have only {}",
                format_size(available)
            );
            let advice = "lower max_memory, or raise the memory limit of the service (MemoryMax=, resources in the \
                          manifest): otherwise the system ends this process before the limit is reached";
            return vec![Finding::problem(CHECK, found, advice)];
        }
        if tombstone_bytes > limit / 8
            && replica.memory().is_scarce(store.bytes())
            && replica.can_evict()
        {
            return vec![Finding::warning(CHECK, found, TOMBSTONES)];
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
        if tombstone_bytes > limit / 8 && own > limit / 5 * 4 {
            return vec![Finding::warning(CHECK, found, TOMBSTONES)];
        }
        // The check of kept keys warns of the rest.
        vec![Finding::ok(CHECK, found)]
    }

    /// Whether threads that serve requests were blocked lately, or too few.
    pub(super) fn threads(&self) -> Vec<Finding> {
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
                "threads that serve requests were blocked {} in the last five minutes, for at \
                 most {}",
                quantity(of_workers.len(), "time"),
                longest(&of_workers)
            );
            findings.push(Finding::warning(CHECK, found, BLOCKED));
        }
        if !of_process.is_empty() {
            let found = format!(
                "this process got no CPU time {} in the last five minutes, for at most {}",
                quantity(of_process.len(), "time"),
                longest(&of_process)
            );
            let advice = "give it more CPU (CPUWeight=, CPUQuota= in the unit, resources in the \
                          manifest), or move other programs to another machine";
            findings.push(Finding::warning(CHECK, found, advice));
        }
        let saturated_at = self.scheduler.saturated_at();
        if saturated_at.is_some_and(|at| now.saturating_duration_since(at) < lately) {
            let processors = std::thread::available_parallelism().map_or(1, usize::from);
            let threads = self.scheduler.threads();
            let found = format!(
                "the threads that serve requests ({threads}) were fully busy in the last five minutes"
            );
            let advice = if threads < processors {
                format!(
                    "set threads = {} and restart the node",
                    processors.min(2 * threads)
                )
            } else {
                "give this node more processors, or spread its clients over more nodes".to_owned()
            };
            findings.push(Finding::warning(CHECK, found, advice));
        }
        if findings.is_empty() {
            let found = "none was blocked for 100 ms or more in the last five minutes";
            findings.push(Finding::ok(CHECK, found));
        }
        findings
    }
}

/// What to do if the data directory cannot be examined.
fn data_dir_advice(error: Errno) -> &'static str {
    match error {
        Errno::NOENT => {
            "it is gone: if its file system is not mounted, mount it; then restart the \
                         node, which creates a missing directory"
        }
        _ => "check its permissions, and whether its file system is mounted",
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

const BLOCKED: &str = "`quorate slowlog` shows which requests took long; check whether other programs of \
    the machine take its CPU time, or raise `threads`";
/// With less, hardly any hints can be stored.
const FREE_BYTES_MIN: u64 = 16 * 1024 * 1024;
/// For peers, tools, the log and the journal.
const FILES_BESIDE_CLIENTS: u64 = 200;
/// A cache that keeps keys for less time than this is hardly of use.
const SHORT_STAY: Duration = Duration::from_secs(10);
const WRITE_MAX: Duration = Duration::from_secs(2);
const CONNECT_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_data_dir_needs_a_restart() {
        assert!(data_dir_advice(Errno::NOENT).contains("restart the node"));
        assert!(data_dir_advice(Errno::ACCESS).contains("permissions"));
    }
}

//! A ring that changes all the time: nodes join, leave, are killed, removed, replaced, restarted and upgraded, often
//! several at once. Meanwhile clients compare what they read with what they wrote. See tests/README.md.

mod clients;
mod host;
mod kills;
mod report;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::Duration;

use quorate::cluster::status::{NodeRow, NodeState, RingStatus};
use quorate::env::{Clock, SeededRng, SystemClock};
use quorate::front::admin::doctor::Severity;
use quorate::front::admin::{AdminReply, AdminRequest};
use support::changes::{Change, MEMBERS_MAX, Script};
use support::checker::check_linearizable;
use support::{Cluster, OTHER, PATIENCE, PREVIOUS, eventually, json};
use tokio::time::Instant;

use self::clients::Work;
use self::report::{Report, Step};
use crate::operation::takeover::take_over;

/// A change that is to be made.
#[derive(Debug, Clone, Copy)]
struct Planned {
    change: Change,
    /// The node that leaves or gets another process. `None`: a random one.
    node: Option<usize>,
}

impl Planned {
    /// The steps in `QUORATE_CHANGES_STEPS`, such as `Restart:2,Join`.
    fn listed() -> Option<Vec<Self>> {
        let list = std::env::var("QUORATE_CHANGES_STEPS").ok()?;
        Some(list.split_terminator(',').map(Self::parse).collect())
    }

    fn parse(step: &str) -> Self {
        let (name, node) = match step.split_once(':') {
            Some((name, node)) => (name, Some(node.parse().unwrap())),
            None => (step, None),
        };
        let change = Change::ALL.into_iter().find(|of| format!("{of:?}") == name);
        let change = change.unwrap_or_else(|| panic!("`{name}` is not in {:?}", Change::ALL));
        Self { change, node }
    }
}

/// The nodes, by their numbers in the cluster.
struct Ring {
    cluster: Cluster,
    rng: SeededRng,
    members: Vec<usize>,
    /// Nodes that have left. They may join again, with what is on their disks.
    left: Vec<usize>,
    /// The node that gets the request for the present change.
    asker: usize,
    request: Vec<String>,
    script: Script,
    /// The requests per second, by the number of nodes that run. Empty: the rate does not depend on it.
    rates: BTreeMap<usize, u64>,
    /// When nodes were killed.
    kills: Vec<Instant>,
}

impl Ring {
    /// Waits until the three nodes of a new cluster hold all of their data.
    fn start(cluster: Cluster, seed: u64) -> Self {
        let ring = Self {
            cluster,
            rng: SeededRng::from_seed(seed),
            members: (0..3).collect(),
            left: Vec::new(),
            asker: 0,
            request: Vec::new(),
            script: Script::default(),
            rates: BTreeMap::new(),
            kills: Vec::new(),
        };
        ring.settle();
        ring
    }

    /// Grows to the largest ring, and measures what each size can serve: all nodes share the processors of one machine,
    /// so more nodes serve less. From then on the clients send this percentage of it.
    fn set_load(&mut self, work: &Work, percent: u64) {
        loop {
            let (nodes, most) = (self.members.len(), work.saturation());
            println!("{nodes} nodes are saturated at {most} requests per second");
            self.rates.insert(nodes, most * percent / 100);
            if nodes == MEMBERS_MAX {
                return;
            }
            self.join(1);
            self.settle();
        }
    }

    fn below(&self, end: usize) -> usize {
        usize::try_from(self.rng.next_u64() % end as u64).unwrap()
    }

    /// One of the nodes that have no clients.
    fn any(&self, nodes: &[usize]) -> usize {
        let others: Vec<usize> = nodes
            .iter()
            .copied()
            .filter(|n| *n >= WITH_CLIENTS)
            .collect();
        others[self.below(others.len())]
    }

    /// The next change of the script, of the kinds in `QUORATE_CHANGES_ONLY`.
    fn next(&mut self) -> Planned {
        let mut members = self.members.iter().copied();
        if !self.cluster.is_mixed
            && let Some(node) = members.find(|node| self.cluster.runs_previous(*node))
            && let Some(&change) = self.script.made.last()
        {
            // The upgrade follows the downgrade.
            let node = Some(node);
            return Planned { change, node };
        }
        let only = std::env::var("QUORATE_CHANGES_ONLY").unwrap_or_default();
        let is_wanted = |change: Change| {
            only.is_empty() || only.split(',').any(|name| name == format!("{change:?}"))
        };
        let change = self.script.next(self.members.len(), &self.rng, is_wanted);
        Planned { change, node: None }
    }

    /// Makes a change after a quiet time.
    fn step(&mut self, work: &Work, planned: Planned) -> Step {
        let change = planned.change;
        if let Some(rate) = self.rates.get(&(self.members.len() + change.joining())) {
            work.set_rate(*rate);
        }
        let quiet = work.elapsed();
        std::thread::sleep(QUIET);
        let is_disturbed =
            change.moves() && self.rng.next_u64() % 100 < variable("KILLS").unwrap_or(50);
        let mut kind = format!(
            "{change:?}{}",
            if is_disturbed { " and a kill" } else { "" }
        );
        let (from, previous) = (work.elapsed(), self.with_previous_version());
        println!("{:7.1} s: {kind}, {:?}", from.as_secs_f64(), self.members);
        let taken_over = (change == Change::TakeOver)
            .then(|| planned.node.unwrap_or_else(|| self.below(WITH_CLIENTS)));
        let node = taken_over.or(planned.node);
        self.make(Planned { change, node }, is_disturbed);
        let during = from..work.elapsed();
        if is_disturbed {
            self.check_reports();
        }
        if matches!(change, Change::Restart | Change::TakeOver) && has_previous() {
            kind += match self.with_previous_version().cmp(&previous) {
                Ordering::Less => UPGRADE,
                Ordering::Equal => panic!("{kind}: the node has the same version as before"),
                Ordering::Greater => DOWNGRADE,
            };
        }
        Step {
            kind,
            before: quiet..from,
            after: during.end..during.end + QUIET,
            during,
            members: self.members.len(),
            taken_over,
        }
    }

    /// How many members run the program of the previous version.
    fn with_previous_version(&self) -> usize {
        let is_previous = |member: &&usize| self.cluster.runs_previous(**member);
        self.members.iter().filter(is_previous).count()
    }

    /// Makes a change, and waits until it is complete. With `is_disturbed`, a node that takes part is killed meanwhile.
    fn make(&mut self, Planned { change, node }: Planned, is_disturbed: bool) {
        let leaving = node.unwrap_or_else(|| self.any(&self.members));
        let name = format!("node-{leaving}");
        self.asker = match is_disturbed {
            // So that it may be the one that is killed.
            true => self.any(&self.members),
            false => self.below(WITH_CLIENTS),
        };
        match change {
            Change::Join | Change::TwoJoin | Change::JoinAndLeave => self.join(change.joining()),
            Change::Replace => {
                let new = format!("node-{}", self.cluster.nodes.len());
                self.ask(&["ring", "replace", &name, &new, "--no-wait"]);
                self.cluster.join(1);
                self.members.push(self.cluster.nodes.len() - 1);
            }
            Change::Remove => {
                self.kill(leaving);
                let is_down = |seen_by: usize| {
                    let mut nodes = self.status(seen_by).into_iter().flat_map(|ring| ring.nodes);
                    nodes.any(|node| node.id == name && !node.reachable)
                };
                eventually("it is seen as down", PATIENCE, || {
                    // As in `settle`: to ask more often would slow down the requests that are measured.
                    std::thread::sleep(POLL);
                    (0..WITH_CLIENTS).all(is_down)
                });
                self.ask(&["ring", "remove", &name, "--no-wait"]);
            }
            Change::Empty => {
                self.kill(leaving);
                self.cluster.empty(leaving);
                self.cluster.restart(leaving);
            }
            Change::Restart => {
                self.cluster.switch_version(leaving);
                self.cluster.end(leaving);
                self.cluster.restart(leaving);
            }
            Change::TakeOver => {
                self.cluster.switch_version(leaving);
                take_over(&mut self.cluster, leaving);
            }
            Change::Leave => {}
        }
        if matches!(change, Change::Leave | Change::JoinAndLeave) {
            self.ask(&["ring", "leave", &name, "--no-wait"]);
        }
        if is_disturbed {
            self.disturb((change.leaving() > 0).then_some(leaving));
        }
        if change.leaving() > 0 {
            self.members.retain(|member| *member != leaving);
        }
        self.settle();
        if change.leaving() > 0 {
            // It may have been killed before.
            self.cluster.end(leaving);
            self.left.push(leaving);
        }
    }

    fn join(&mut self, count: usize) {
        for _ in 0..count {
            let node = match self.left.pop() {
                Some(node) if self.rng.fraction() < 0.5 => {
                    self.cluster.restart(node);
                    node
                }
                _ => {
                    self.cluster.join(1);
                    self.cluster.nodes.len() - 1
                }
            };
            self.members.push(node);
        }
    }

    fn kill(&mut self, node: usize) {
        self.kills.push(SystemClock.monotonic());
        self.cluster.kill(node);
    }

    /// Kills a node at a random moment. It is restarted, except the one that is leaving: it would join again.
    fn disturb(&mut self, leaving: Option<usize>) {
        self.pause(DISTURBED_AFTER);
        let killed = self.any(&self.members);
        println!("  node-{killed} is killed");
        self.kill(killed);
        if killed == self.asker
            && let Some(leaving) = leaving
        {
            // The request may have died with it. If it has not, this one changes nothing.
            let request: Vec<&str> = self.request.iter().map(String::as_str).collect();
            if self.cluster.ask(0, &request).0.contains("is down: use") {
                self.cluster.ask(
                    0,
                    &["ring", "remove", &format!("node-{leaving}"), "--no-wait"],
                );
            }
        }
        if Some(killed) != leaving {
            self.pause(DISTURBED_FOR);
            self.cluster.restart(killed);
        }
    }

    fn pause(&self, max: Duration) {
        std::thread::sleep(max.mul_f64(self.rng.fraction()));
    }

    fn ask(&mut self, args: &[&str]) {
        self.request = args.iter().map(ToString::to_string).collect();
        let (text, is_done) = self.cluster.ask(self.asker, args);
        assert!(is_done, "{args:?}: {text}");
    }

    /// Waits until the ring has the members that it should have, and all of them hold all of their data.
    fn settle(&self) {
        let mut names: Vec<String> = self.members.iter().map(|n| format!("node-{n}")).collect();
        names.sort_unstable();
        let is_settled = |ring: RingStatus| {
            let is_complete =
                |node: &NodeRow| node.id != ring.self_id || node.state == NodeState::Up;
            let are_up = ring
                .nodes
                .iter()
                .all(|node| node.reachable && is_complete(node));
            ring.change.is_none() && are_up && ring.nodes.iter().map(|node| &node.id).eq(&names)
        };
        let begun = SystemClock.monotonic();
        let mut waiting = self.members.clone();
        // One at a time: to ask all of them all the time would slow down the requests that are measured.
        while let Some(&member) = waiting.last() {
            // As in a rolling restart: a node that is complete may not be a voter yet.
            let is_ready = || {
                let readiness = self.cluster.request(member, &AdminRequest::Ready);
                matches!(readiness, Some(AdminReply::Ready(None)))
            };
            if self.status(member).is_some_and(is_settled) && is_ready() {
                waiting.pop();
                continue;
            }
            if begun.elapsed() > SETTLED_MAX {
                let ring = self.cluster.ask(0, &["ring", "status"]).0;
                let doctor = self.cluster.ask(0, &["doctor"]).0;
                panic!("the members are not {names:?}:\n{ring}\n{doctor}");
            }
            std::thread::sleep(POLL);
        }
    }

    fn status(&self, seen_by: usize) -> Option<RingStatus> {
        let AdminReply::RingStatus(ring) =
            self.cluster.request(seen_by, &AdminRequest::RingStatus)?
        else {
            return None;
        };
        Some(ring)
    }

    /// Waits until all members report the same whole ring, with all copies of each partition, and `doctor` finds nothing
    /// wrong with it.
    fn check_reports(&self) {
        eventually("all report the same whole ring", SETTLED_MAX, || {
            let epoch = self.status(0).map(|ring| ring.ring_epoch);
            let is_whole = |ring: RingStatus| {
                let copies: usize = ring.nodes.iter().map(|node| node.partitions).sum();
                let is_idle = |node: &NodeRow| node.state == NodeState::Up && node.moving == 0;
                Some(ring.ring_epoch) == epoch
                    && ring.change.is_none()
                    && ring.nodes.iter().all(is_idle)
                    && copies == ring.partitions as usize * usize::from(ring.n)
            };
            self.members
                .iter()
                .all(|member| self.status(*member).is_some_and(is_whole))
        });
        eventually("doctor finds the ring in order", SETTLED_MAX, || {
            let Some(AdminReply::Doctor(report)) = self.cluster.request(0, &AdminRequest::Doctor)
            else {
                return false;
            };
            let mut findings = report.findings.iter();
            findings.all(|of| {
                of.severity == Severity::Ok || !["nodes", "quorums", "ring"].contains(&&*of.check)
            })
        });
    }

    /// Waits until all copies of everything are equal.
    fn agree(&self) {
        eventually("all copies are equal", SETTLED_MAX, || {
            self.members.iter().all(|member| {
                let socket = self.cluster.nodes[*member].socket.to_str().unwrap();
                let status = json(&["repair", "status", "--json", "--socket", socket]);
                status.is_some_and(|status| status["in_agreement"] == status["total"])
            })
        });
    }
}

fn has_previous() -> bool {
    std::env::var_os(PREVIOUS).is_some()
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(format!("QUORATE_CHANGES_{name}"))
        .ok()?
        .parse()
        .ok()
}

#[test]
#[ignore = "slow: real processes"]
fn a_ring_that_changes_all_the_time_fails_no_request_and_loses_nothing() {
    let duration = Duration::from_secs(variable("SECONDS").unwrap_or(15));
    let seed = variable("SEED").unwrap_or_else(|| SystemClock.wall().0);
    println!("QUORATE_CHANGES_SEED={seed}");
    // Other tests run at the same time, so that an unoptimised program may take seconds.
    let settings: &[&str] = match std::env::var_os(OTHER) {
        None => &["request_timeout=10s"],
        Some(_) => &[],
    };
    let listed = Planned::listed();
    let mut ring = Ring::start(Cluster::start_for_load(3, settings), seed);
    ring.cluster.is_mixed = variable("MIXED") != Some(0);
    let addresses = [0, 1].map(|node| ring.cluster.nodes[node].resp.clone());
    let work = Work::new(variable("RATE").unwrap_or(1_000), seed);
    let mut steps = Vec::new();
    let (clients, stolen) = std::thread::scope(|scope| {
        let clients = work.start(scope, &addresses);
        let host = scope.spawn(|| host::Stolen::watch(&work));
        let stop = work.stop_on_drop();
        if let Some(percent) = variable("LOAD") {
            ring.set_load(&work, percent);
        }
        let end = work.elapsed() + duration;
        if let Some(listed) = listed {
            steps.extend(listed.into_iter().map(|planned| ring.step(&work, planned)));
        } else {
            while work.elapsed() < end {
                let planned = ring.next();
                steps.push(ring.step(&work, planned));
            }
        }
        std::thread::sleep(QUIET);
        drop(stop);
        let clients = clients.into_iter().map(|client| client.join().unwrap());
        (clients.collect::<Vec<_>>(), host.join().unwrap())
    });
    Report::new(&clients, &stolen).print(&steps);
    ring.agree();
    for member in &ring.members {
        work.check_keys(&clients, &ring.cluster.nodes[*member].resp);
    }
    work.check_counters(&addresses[0]);
    work.history.check("linearizable", check_linearizable);
    let failures = work.failures(&ring.kills);
    assert!(
        failures.is_empty(),
        "{} failed: {failures:#?}",
        failures.len()
    );
    if has_previous() {
        let has = |end: &str| steps.iter().any(|step| step.kind.ends_with(end));
        assert!(
            has(UPGRADE) && has(DOWNGRADE),
            "the run needs more restarts or take-overs: it must have an upgrade and a downgrade"
        );
    }
}

const UPGRADE: &str = ", an upgrade";
const DOWNGRADE: &str = ", a downgrade";
/// The first nodes have clients, which would notice if they were killed. Their processes are only replaced.
const WITH_CLIENTS: usize = 2;

const QUIET: Duration = Duration::from_secs(2);
const DISTURBED_AFTER: Duration = Duration::from_secs(2);
const DISTURBED_FOR: Duration = Duration::from_secs(1);
/// A change may wait 30 s for a new home that is down, before the usual work.
const SETTLED_MAX: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(250);

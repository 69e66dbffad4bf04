//! Many short changes, during each of which a node that takes part is killed, often several times.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use quorate::cluster::change::requests::RingRequest;
use quorate::env::{Clock, SystemClock};
use quorate::front::admin::doctor::Severity;
use quorate::front::admin::{AdminReply, AdminRequest};
use support::changes::MEMBERS_MIN;
use support::{Cluster, LOAD_TIMEOUT, connect, eventually};

use super::{Ring, SETTLED_MAX, variable};

/// The part that the killed node has in a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Victim {
    Joiner,
    /// A member from which others copy. It may be the one that proposes the epochs.
    Source,
    /// The node that got the request for a leave.
    Asker,
    Leaver,
}

/// What happened with one kind of victim, in all clusters.
#[derive(Debug, Default)]
struct Counts {
    kills: u64,
    whole: u64,
    rolled_back: u64,
}

/// One change.
#[derive(Debug, Clone, Copy)]
struct Plan {
    victim: Victim,
    killed: usize,
    /// The node that joins or leaves.
    moving: usize,
    is_join: bool,
    /// A member that stays up. It gets the writes, and its reports count.
    witness: usize,
}

/// A cluster, and what was written to it.
struct Run {
    ring: Ring,
    /// The number of the last acknowledged write of each key. Writes that failed have greater ones.
    acknowledged: Vec<u64>,
    writes: u64,
    failed_writes: u64,
}

impl Run {
    fn start(seed: u64) -> Self {
        let mut run = Self {
            ring: Ring::start(Cluster::start(3, SETTINGS), seed),
            acknowledged: vec![0; KEYS],
            writes: 0,
            failed_writes: 0,
        };
        for first in (0..KEYS).step_by(KEYS_AT_ONCE) {
            run.write(0, first);
        }
        run
    }

    /// Starts a change.
    fn begin(&mut self) -> Plan {
        let ring = &mut self.ring;
        let mut others = ring.members.clone();
        let is_join =
            others.len() == MEMBERS_MIN || (others.len() < MEMBERS_MAX && ring.below(2) == 0);
        let moving = if is_join {
            ring.join(1);
            ring.members[others.len()]
        } else {
            // The first node is the seed of those that join.
            others.remove(1 + ring.below(others.len() - 1))
        };
        let victims: &[Victim] = match is_join {
            true => &[Victim::Joiner, Victim::Joiner, Victim::Source],
            // A leaver is killed only once in a change.
            false => &[
                Victim::Leaver,
                Victim::Leaver,
                Victim::Leaver,
                Victim::Asker,
                Victim::Source,
            ],
        };
        let victim = victims[ring.below(victims.len())];
        let killed = match victim {
            Victim::Joiner | Victim::Leaver => moving,
            Victim::Source | Victim::Asker => others.remove(ring.below(others.len())),
        };
        let witness = others[ring.below(others.len())];
        if !is_join {
            let asker = if victim == Victim::Asker {
                killed
            } else {
                witness
            };
            self.request(asker, RingRequest::Leave(Some(name(moving))), || false);
        }
        Plan {
            victim,
            killed,
            moving,
            is_join,
            witness,
        }
    }

    /// Makes a change, and checks how it ends. Returns the number of kills during it, and whether it was aborted.
    fn change(&mut self) -> (Victim, u64, bool) {
        let epoch =
            |ring: &Ring, node| ring.status(node).map_or_default(|status| status.ring_epoch);
        let before = epoch(&self.ring, 0);
        let plan = self.begin();
        println!("{plan:?} in {:?}", self.ring.members);
        // Sometimes the asker dies before the change has begun, perhaps with the request. That kill does not count.
        if plan.victim == Victim::Asker && self.ring.below(2) == 0 {
            self.kill(plan);
            let is_out = || !self.is_member(plan.witness, plan.moving);
            self.request(
                plan.witness,
                RingRequest::Leave(Some(name(plan.moving))),
                is_out,
            );
        }
        eventually("the change begins", SETTLED_MAX, || {
            epoch(&self.ring, plan.witness) > before
        });
        let is_on = |ring: &Ring| ring.status(plan.witness).unwrap().change.is_some();
        let (mut kills, mut is_up) = (0, true);
        // Always the same node: records are in memory only, and two nodes may have the only copies of a write.
        while kills < KILLS_MAX && is_up {
            // In a leave, all members copy at the same time. After a kill, the change waits for the restart.
            let is_short = kills == 0 && !plan.is_join;
            self.write_for(plan.witness, KILLED_AFTER / if is_short { 4 } else { 1 });
            if !is_on(&self.ring) {
                break;
            }
            kills += 1;
            is_up = self.kill(plan);
            if plan.victim == Victim::Leaver {
                // The change that it may cause by its restart is another one.
                break;
            }
        }
        let is_rolled_back = self.end(plan, kills > 0, is_up);
        self.ring.check_reports();
        self.check_keys(plan.witness, "quorum");
        (plan.victim, kills, is_rolled_back)
    }

    /// Kills the victim. Returns whether it was restarted.
    fn kill(&mut self, plan: Plan) -> bool {
        self.ring.cluster.kill(plan.killed);
        let stays_down = match plan.victim {
            Victim::Joiner => self.ring.below(5) == 0,
            Victim::Leaver => self.ring.below(2) == 0,
            Victim::Source | Victim::Asker => false,
        };
        if stays_down || self.ring.below(4) == 0 {
            self.check_doctor(plan);
        }
        self.write_for(plan.witness, DOWN_FOR);
        if !stays_down {
            self.ring.cluster.restart(plan.killed);
        }
        !stays_down
    }

    /// Waits until all members have the ring that must follow. Returns whether it has the members that it had before.
    fn end(&mut self, plan: Plan, was_killed: bool, is_up: bool) -> bool {
        let Plan {
            moving, witness, ..
        } = plan;
        let is_out = || !self.is_member(witness, moving);
        let stays = match plan.victim {
            Victim::Joiner if !is_up => {
                self.request(witness, RingRequest::Remove(name(moving)), is_out);
                false
            }
            // A node that starts wants to be a member.
            Victim::Leaver => was_killed && is_up,
            Victim::Joiner | Victim::Source | Victim::Asker => plan.is_join,
        };
        self.ring
            .members
            .retain(|member| stays || *member != moving);
        self.ring.settle();
        if !stays {
            if is_up {
                self.ring.cluster.kill(moving);
            }
            self.ring.left.push(moving);
        }
        stays != plan.is_join
    }

    /// Repeats a request until it is accepted, or not needed any more.
    fn request(&self, node: usize, request: RingRequest, is_needless: impl Fn() -> bool) {
        let request = AdminRequest::Ring(request);
        eventually(&format!("{request:?} is accepted"), SETTLED_MAX, || {
            self.ring.cluster.request(node, &request) == Some(AdminReply::RingRequested)
                || is_needless()
        });
    }

    fn is_member(&self, seen_by: usize, node: usize) -> bool {
        let nodes = self.ring.status(seen_by).unwrap().nodes;
        nodes.iter().any(|row| row.id == name(node))
    }

    /// Waits until `doctor` names the node whose copies are missing, unless the ring does not need them any more.
    fn check_doctor(&self, plan: Plan) {
        let killed = format!("{} ", name(plan.killed));
        eventually("doctor names the node that is down", SETTLED_MAX, || {
            std::thread::sleep(DOCTOR_PAUSE);
            let reply = self
                .ring
                .cluster
                .request(plan.witness, &AdminRequest::Doctor);
            let Some(AdminReply::Doctor(report)) = reply else {
                return false;
            };
            let mut problems = report
                .findings
                .iter()
                .filter(|of| of.severity == Severity::Problem);
            problems.any(|of| of.check == "nodes" && of.found.starts_with(&killed))
                || !self.is_member(plan.witness, plan.killed)
        });
    }

    /// Writes through a node for a random time.
    fn write_for(&mut self, node: usize, max: Duration) {
        let end = SystemClock.monotonic() + max.mul_f64(self.ring.rng.fraction());
        while SystemClock.monotonic() < end {
            self.write(node, self.ring.below(KEYS - KEYS_AT_ONCE));
            let left = end.saturating_duration_since(SystemClock.monotonic());
            std::thread::sleep(left.min(WRITE_PAUSE));
        }
    }

    /// Writes some keys, from this one on.
    fn write(&mut self, node: usize, first: usize) {
        self.writes += 1;
        let (keys, mut pipeline) = (first..first + KEYS_AT_ONCE, redis::pipe());
        for key in keys.clone() {
            // Random digits, so that a transfer has as many bytes whether it is compressed or not.
            let filler: Vec<String> = (0..10)
                .map(|_| self.ring.rng.next_u64().to_string())
                .collect();
            pipeline.set(
                format!("key:{key}"),
                format!("{}:{}", self.writes, filler.concat()),
            );
        }
        match pipeline.exec(&mut self.ring.cluster.connect(node)) {
            Ok(()) => self.acknowledged[keys].fill(self.writes),
            Err(error) => {
                println!("  a write has failed: {error}");
                self.failed_writes += 1;
            }
        }
    }

    /// Waits until each key has its last acknowledged write, or a later one. Hints may still be on their way.
    fn check_keys(&self, node: usize, level: &str) {
        let mut connection = connect(&self.ring.cluster.nodes[node].resp);
        let mut set_level = redis::cmd("QUORATE");
        set_level
            .arg(&["LEVEL", "READ", level])
            .exec(&mut connection)
            .unwrap();
        let mut pipeline = redis::pipe();
        (0..KEYS).for_each(|key| _ = pipeline.get(format!("key:{key}")));
        let number = |text: &String| text.split_once(':').unwrap().0.parse::<u64>().unwrap();
        eventually("no acknowledged write is lost", SETTLED_MAX, || {
            let found = pipeline.query::<Vec<Option<String>>>(&mut connection);
            let lost = found.map(|found| {
                let is_lost = |key: &usize| {
                    found[*key].as_ref().map_or_default(number) < self.acknowledged[*key]
                };
                (0..KEYS).filter(is_lost).count()
            });
            let is_whole = matches!(lost, Ok(0));
            if !is_whole {
                println!("  keys without their last write, through node-{node}: {lost:?}");
                std::thread::sleep(DOCTOR_PAUSE);
            }
            is_whole
        });
    }
}

fn name(node: usize) -> String {
    format!("node-{node}")
}

#[test]
#[ignore = "slow: real processes"]
fn a_change_ends_whole_or_is_rolled_back_whichever_node_is_killed() {
    let wanted = variable("VICTIMS").unwrap_or(1);
    let seed = variable("SEED").unwrap_or_else(|| SystemClock.wall().0);
    println!("QUORATE_CHANGES_SEED={seed}");
    let counts = Mutex::new(BTreeMap::<Victim, Counts>::new());
    let kills = || {
        counts
            .lock()
            .unwrap()
            .values()
            .map(|of| of.kills)
            .sum::<u64>()
    };
    let cluster = |number: u64| {
        let mut run = Run::start(seed + number);
        while kills() < wanted {
            let (victim, kills, is_rolled_back) = run.change();
            let mut counts = counts.lock().unwrap();
            let counts = counts.entry(victim).or_default();
            counts.kills += kills;
            counts.whole += u64::from(kills > 0 && !is_rolled_back);
            counts.rolled_back += u64::from(is_rolled_back);
        }
        run.ring.agree();
        for member in &run.ring.members {
            run.check_keys(*member, "one");
        }
        println!("{} pipelines of writes", run.writes);
        // Only one node is down at a time, and never the one that gets the writes.
        assert_eq!(run.failed_writes, 0, "pipelines of writes have failed");
    };
    std::thread::scope(|scope| {
        for number in 0..variable("CLUSTERS").unwrap_or(1) {
            scope.spawn(move || cluster(number));
        }
    });
    println!("{} kills during changes", kills());
    for (victim, of) in counts.lock().unwrap().iter() {
        println!(
            "{victim:?}: {} kills; {} changes ended whole, {} were aborted",
            of.kills, of.whole, of.rolled_back
        );
    }
}

/// Without large values, a node that restarts soon begins to copy. The copies of a change take about a second.
const SETTINGS: &[&str] = &[
    LOAD_TIMEOUT,
    "partitions=256",
    "max_value_bytes=64KiB",
    "transfer_bytes_per_s=1MiB",
];
const MEMBERS_MAX: usize = 5;
const KEYS: usize = 5_000;
const KEYS_AT_ONCE: usize = 20;
/// In one change.
const KILLS_MAX: u64 = 3;
const KILLED_AFTER: Duration = Duration::from_millis(1_200);
const DOWN_FOR: Duration = Duration::from_millis(500);
const WRITE_PAUSE: Duration = Duration::from_millis(50);
const DOCTOR_PAUSE: Duration = Duration::from_millis(250);

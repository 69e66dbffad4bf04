//! One short history for each rule. The seed chooses it, and its timing.

use quorate::cluster::change::requests::RingRequest;
use quorate::model::{Expiry, HlcTime, Kind, Millis, RecordRef};
use quorate::node::calls::collector::Collector;
use quorate::wire::call;
use serde_bytes::Bytes as ByteSlice;
use tokio::time::sleep;

use super::evict;
use crate::breakage::Breakage;
use crate::cluster::{Memory, now};
use crate::crashes::LOGGED;
use crate::decisions::split;
use crate::deployed::{Deployed, SECOND};
use crate::run::run_seed_with;
use crate::seeds::{Family, series};

/// Steps on the key `k`, whose homes are 0 to 2 and whose stand-ins are 3 and 4. The key `j` has the same ones.
///
/// - `sloppy`, as the first step: the ring has that setting.
/// - `kept`, `unsaved` or `cache`, as the first step: the ring can lend, and keeps its keys with a log, without one, or not at all.
/// - `A command = reply`, `B command = reply`: through one of the proxies, or with `0` through that home. Of an error, only the beginning is given.
/// - `split 034`: these nodes and A are on one side, the rest on the other.
/// - `cut 034`: the same, without a wait. `blind`: only the next node that would lead is cut off from the homes 0 and 1.
/// - `fail 01`, `ahead 01`, `deaf 2`: the disks of these nodes fail, their clocks jump ahead, or B does not reach them.
/// - `epoch 1`: that is the last one. `lent`: the key is on loan.
/// - `unread 01-234`: the first nodes cannot copy from the others, until `unread`.
/// - `forget`: the two present voters that do not lead restart. `outdated 3`: a write from before the loan reaches this keeper.
/// - `race`: one home accepts B's `SET` of `v` unnoticed, and another gets it only after A has read it and has set `u`.
/// - `crash 01`, `stop 01`, `start 01`, `force 01`: these nodes are killed, stopped, started, or removed by force.
/// - `hold`, `release`: stand-ins cannot call homes meanwhile, as behind a long backlog.
/// - `hints 2`: so many are stored.
/// - `end`: everything heals, hints are delivered, and the homes agree.
const CASES: [&str; 55] = [
    // The side without most voters gives no answer, and the other one knows no old key.
    "kept, A SET k ann, split 01, B DEL k = -UNCERTAIN, A GET k = -NOQUORUM, B GET k = nil, end, A GET k = nil",
    "kept, A SET k old, split 01, A SET k new = -NOQUORUM, B GET k = UNKNOWN, B EXISTS k = UNKNOWN, end, B GET k = old",
    "kept, A SET k a NX EX 60, split 01, B EXPIRE k 9 = UNKNOWN, B SET k b NX = UNKNOWN, end, B GET k = a",
    "kept, A SET k 10, split 01, A INCR k = -NOQUORUM, B INCR k = UNKNOWN, B SET k 0, B INCR k = 1, end, A GET k = 1",
    "kept, split 01, B SET k new, B KEYS * = -NOQUORUM, end, B KEYS k* = k",
    // A home that is away gets a hint, which counts beyond the majority.
    "split 0, B SET k v, wait 1, hints 1, end, A QUORATE LEVEL READ one;GET k = v",
    "A SET k v, split 0, B DEL k = 1, wait 1, hints 1, end, A GET k = nil",
    "A SET k v, split 0, B EXPIRE k 3600 = 1, wait 1, hints 1, end, A PERSIST k = 1",
    "split 0, B QUORATE LEVEL READ all WRITE all;SET k v;GET k = v, hints 1",
    "split 03, A QUORATE LEVEL READ all WRITE all;SET k v = -NOQUORUM, hints 0",
    // Homes that are owed hints still count.
    "hold, split 0, B SET k v, split 1, B GET k = v, B SET j w, end, A MGET k j = v w",
    // Level `one` needs no home.
    "split 34, A QUORATE LEVEL WRITE one;SET k v, end, B GET k = v",
    // Sloppy writes need none either, and the newest version wins.
    "sloppy, A SET k old, split 034, A DEL k = 1, end, A GET k = nil",
    "sloppy, A SET k old, split 34, A SET k LARGE, A STRLEN k = 300000, end, B STRLEN k = 300000",
    "sloppy, A SET k 100, split 034, A SET k 0, B INCR k = 101, end, A GET k = 101",
    "sloppy, hold, split 03, A SET k a, split 04, A SET k b, release, wait 5, end, A GET k = b",
    // Even if it is evicted, could be purged, or has expired.
    "sloppy, split 34, A SET k a, B SET k b, evict, end, A GET k = nil",
    "sloppy, hold, split 34, A SET k a, B DEL k = 0, heal, wait 110, end, A GET k = nil",
    "sloppy, split 034, A SET k a, B SET k b EX 2, wait 40, end, A GET k = nil",
    "sloppy, A SET k old, split 34, A SET k new EX 2, wait 25, end, A GET k = nil",
    // Hints outlast restarts, and a stand-in that is more than half full keeps deletes.
    "sloppy, A SET k 1, hold, split 34, A DEL k, heal, restart, end, A GET k = nil",
    "sloppy, A SET k old, split 34, A DEL k, A SET j LARGELARGE, wait 25, end, A GET k = nil",
    // A delete that finds nothing counts wherever it stands, but not for `WATCH`.
    "sloppy, split 034, A SET k new, B MULTI;DEL k;DEL j;EXEC = 0 0, end, A GET k = nil",
    "A WATCH k;EVAL redis.call('DEL',KEYS[1],KEYS[2]) 2 k j;MULTI;INCR k;EXEC = 1",
    // A change of expiry without a majority belongs to its value.
    "sloppy, A SET k old, split 034, B DEL k = 1, A EXPIRE k 3600 = 1, end, A GET k = nil",
    "sloppy, split 034, A SET k 5, A EXPIRE k 3600 = 1, end, B GET k = 5, B PERSIST k = 1",
    // Homes that have restarted have no purge floor, so the tombstone must outlast the hint.
    "sloppy, hold, split 34, A SET k a, B DEL k = 0, heal, wait 110, restart, end, A GET k = nil",
    // In a loan, a cache key is missing, and its old value never returns.
    "cache, A SET k old, A SET j old, split 01, B GET k = nil, B INCR j = 1, end, A MGET k j = nil 1",
    "cache, A SET k old, split 01, B SET k new, evict, B GET k = nil, end, A GET k = nil",
    // All commands work on a key that was set, and keepers forget nothing.
    "kept, split 01, B SET k 1;INCR k;SET j 5;GET k = 2, B MULTI;INCR k;INCR j;EXEC = 3 6, end, A MGET k j = 3 6",
    "kept, A SET k old, split 01, B SET k LARGE, B APPEND k x = 300001, end, A STRLEN k = 300001",
    "kept, A SET k old, split 01, B DEL k = -UNCERTAIN, B RPUSH k a = 1, B BLPOP k 1 = k a, B BLPOP k 1 = nil, end, A EXISTS k = 0",
    "kept, A SET k old, A SET j old, split 01, B SET k new EX 2, B SET j new;DEL j = 1, wait 150, end, A MGET k j = nil nil",
    // Keepers have logs, and so have homes.
    "kept, A SET k old, crash 01, B SET k new, wait 2, crash 3, start 3, B GET k = new, start 01, end, A GET k = new",
    "kept, A SET k old, split 01, B SET k new, wait 2, crash 234, start 234, end, A GET k = new",
    "kept, A SET k old, stop 01, B SET k new, stop 234, start 234, B GET k = new, start 01, end, A GET k = new",
    "kept, A SET k old, split 01, B SET k new, end, crash 01234, start 01234, end, A GET k = new",
    // One home is enough to end a loan, if it has all that it has acknowledged.
    "kept, A SET k old, stop 01, B SET j new, start 0, B MGET k j = old new",
    // Without logs, what most homes or keepers have lost is void.
    "unsaved, A SET k old, crash 01, B SET j new, start 01, end, A MGET k j = nil new",
    "unsaved, A SET k old, split 01, B SET k new, crash 34, start 34, wait 10, end, A GET k = nil",
    // A forced removal keeps the writes of the loan.
    "kept, A SET k old, crash 01, B SET k new, force 01, B GET k = new, B INCR j = 1",
    // Weaker levels go on without permits and loans.
    "kept, A SET k old, split 01, A QUORATE LEVEL READ one;GET k = old, B QUORATE LEVEL READ one;GET k = old",
    // Permits rest while there are no requests.
    "kept, A SET k v, wait 70, A GET k = v, wait 70, A INCR j = 1, wait 70, A KEYS k = k, wait 70, A DBSIZE = 2",
    "kept, A SET k old, wait 70, split 01, A GET k = -NOQUORUM, B SET k new, end, A GET k = new",
    // Homes that cannot store the epoch of a loan get no permit, and clocks beyond a split outrank nothing.
    "kept, A SET k old, split 01, B SET k new, fail 01, heal, 0 GET k = -NOQUORUM",
    "kept, A SET k old, cut 01, ahead 01, 0 SET k far = -, wait 4, B SET k new, end, A GET k = new",
    // No loan begins while the homes have permits.
    "kept, A SET k old, blind, epoch 1, B GET k = old",
    // What the remaining home has missed comes from the other keepers, even if it has expired.
    "kept, A SET k old, split 01, deaf 2, B SET k new, end, A GET k = new",
    "kept, A SET k old, split 01, deaf 2, B SET k new EX 2, wait 150, end, A GET k = nil",
    // A `SET` takes effect once.
    "kept, race, A GET k = u",
    // Voters that have restarted wait for the permits that they may have given.
    "kept, A SET k old, blind, cut 01, forget, epoch 1, wait 5, B SET k new, end, A GET k = new",
    // Keepers take no version from before the loan.
    "kept, split 01, outdated 3, B GET k = UNKNOWN",
    // A loan lasts until most homes have the old records, and have copied from most keepers.
    "kept, A SET k old, split 01, B SET k new, unread 01-234, heal, lent, unread, end, A GET k = new",
    "kept, A SET k old, split 01, deaf 2, B SET k new, unread 012-34, heal, lent, unread, end, A GET k = new",
    "unsaved, A SET k old, split 01, B SET j new, crash 2, start 2, split 1, lent, end, A MGET k j = old new",
];

#[test]
fn the_side_without_a_majority_gives_no_answer() {
    (0..4).for_each(|seed| Family::StandIns.check(seed));
}

#[test]
fn del_counts_a_key_whose_home_replies_after_the_stand_ins() {
    Family::StandIns.check(12);
}

#[test]
#[ignore = "slow: many seeds"]
fn each_case_ends_as_the_manual_says() {
    Family::StandIns.run_all(series(2 * CASES.len() as u64), |seed| run(seed, None));
}

struct Case {
    ring: Deployed,
    places: Vec<usize>,
    /// The name of the key `j`.
    twin: String,
    /// Otherwise gossip still passes, and only timeouts show the split.
    cuts_gossip: bool,
}

pub(crate) fn run(seed: u64, breakage: Option<Breakage>) -> Result<(), String> {
    run_seed_with(seed, async move || {
        let number = usize::try_from(seed).unwrap();
        let steps = CASES[number % CASES.len()];

        let settings = match steps.split(',').next() {
            Some("sloppy") => &["sloppy=true"][..],
            Some("kept") => LOGGED,
            Some("unsaved") => &["cache=none", "persist=off"],
            Some("cache") => &["cache=all"],
            _ => &[],
        };
        // A ring with a node of the previous release lends nothing.
        let lends = !settings.is_empty() && !steps.starts_with("sloppy");
        let mut seeds = (seed..).step_by(1_000);
        let seed = seeds
            .find(|seed| !(lends && crate::previous::is_in(*seed)))
            .unwrap();
        let ring = Box::pin(Deployed::start(seed, 5, breakage, settings))
            .await
            .with_sidecars(seed, breakage.is_none());
        let places = ring.places("k");
        let mut twins = (0..1_000).map(|number| format!("j{number}"));
        let case = Case {
            twin: twins.find(|key| ring.places(key) == places).unwrap(),
            places,
            ring,
            cuts_gossip: lends || (number / CASES.len()).is_multiple_of(2),
        };
        for step in steps.split(", ") {
            case.take(step)
                .await
                .map_err(|why| format!("`{step}`: {why}, in `{steps}`"))?;
            sleep(SECOND / 20).await;
        }
        Ok(())
    })
}

impl Case {
    async fn take(&self, step: &str) -> Result<(), String> {
        let ring = &self.ring;
        match step.split_once(' ').unwrap_or((step, "")) {
            ("A", command) => self.expect(ring.proxies[0], command).await?,
            ("B", command) => self.expect(ring.proxies[1], command).await?,
            ("0", command) => self.expect(self.places[0], command).await?,
            (event @ ("split" | "cut"), places) => {
                self.heal();
                self.split(&Vec::from_iter(self.nodes(places).chain([ring.proxies[0]])));
                self.wait(if event == "split" { 12 } else { 0 }).await;
            }
            ("heal", _) => {
                self.heal();
                self.wait(12).await;
            }
            ("hold" | "release", _) => self.hold(step == "hold"),
            ("wait", seconds) => self.wait(seconds.parse().unwrap()).await,
            ("evict", _) => ring
                .members
                .clone()
                .for_each(|node| evict(&ring.cluster(), node, "k")),
            ("sloppy" | "kept" | "unsaved" | "cache", _) => {}
            ("hints", count) => {
                let stored = ring.cluster().hints().to_string();
                (stored == count).ok_or_else(|| format!("there are {stored}"))?;
            }
            ("lent", _) => {
                let cluster = ring.cluster();
                let view = cluster.status(self.places[2]).unwrap().coordinator.view();
                view.loan(cluster.hashed(b"k").partition)
                    .ok_or("it is not")?;
            }
            ("unread", places) => {
                let (from, to) = places.split_once('-').unwrap_or_default();
                let cluster = ring.cluster();
                let tags = |places| self.nodes(places).map(|node| cluster.tag(node));
                let links = tags(from).flat_map(|from| tags(to).map(move |to| (from, to)));
                cluster.network.lock().lost_bulk = links.collect();
            }
            ("forget", _) => {
                let leader = self.nodes("234").min().unwrap();
                for node in self.nodes("234").filter(|node| *node != leader) {
                    ring.cluster_mut().crash(node);
                    ring.cluster_mut().start_node(node, &Memory::Kept);
                }
                sleep(SECOND * 5 / 2).await;
            }
            ("outdated", place) => self.send_outdated(self.nodes(place).sum()).await?,
            ("race", _) => self.race().await?,
            ("restart", _) => self.restart_each().await,
            ("end", _) => {
                self.heal();
                self.hold(false);
                ring.settle().await?;
                ring.until(|cluster| cluster.difference().is_none()).await?;
            }
            (event, places) => self.strike(event, places).await?,
        }
        Ok(())
    }

    /// Lets something happen to the nodes in these places.
    async fn strike(&self, event: &str, places: &str) -> Result<(), String> {
        let ring = &self.ring;
        match event {
            "force" => {
                let names = self.nodes(places).map(|node| format!("n{node}")).collect();
                let status = ring.cluster().status(self.places[2]).unwrap().clone();
                let removal = status
                    .ring_admin()
                    .change_ring(RingRequest::RemoveForced(names))
                    .await;
                removal.map_err(|error| error.to_string())?;
            }
            "blind" => {
                let next = self.nodes("234").min().unwrap();
                for home in self.nodes("01") {
                    ring.cluster().cut(next, home, true);
                    ring.cluster().cut(home, next, true);
                }
            }
            "epoch" => {
                ring.cluster_mut().note_epochs();
                let last = ring.cluster().view().version().to_string();
                return (last == places).ok_or_else(|| format!("it is {last}"));
            }
            _ => {
                for node in self.nodes(places) {
                    let mut cluster = ring.cluster_mut();
                    match event {
                        "crash" => cluster.crash(node),
                        "stop" => cluster.kill(node),
                        "start" => cluster.start_node(node, &Memory::Kept),
                        "deaf" => cluster.cut(ring.proxies[1], node, true),
                        "fail" => cluster.nodes[node].disk.set_failing(true),
                        "ahead" => {
                            let status = cluster.status(node).unwrap();
                            let wall = status.env.clock.wall();
                            status
                                .replica
                                .clock
                                .note(HlcTime::from_millis(wall.saturating_add(9 * SECOND)), wall);
                        }
                        _ => panic!("no such step"),
                    }
                }
            }
        }
        self.wait(if event == "ahead" { 0 } else { 12 }).await;
        Ok(())
    }

    /// Sends a keeper a `SET` of `k` with the last version before its loan, which it must not store.
    async fn send_outdated(&self, keeper: usize) -> Result<(), String> {
        let status = self.ring.cluster().status(keeper).unwrap().clone();
        let key = self.ring.cluster().hashed(b"k");
        let version = status.replica.lending.of(key.partition).unwrap().since;
        let record = RecordRef {
            version,
            expiry: Expiry { version, at: None },
            value: Some(b"outdated"),
            kind: Kind::String,
            covers: false,
        };
        let sender = self
            .ring
            .cluster()
            .status(self.ring.proxies[1])
            .unwrap()
            .clone();
        let node = sender.coordinator.node();
        let mut operations = node.frame(node.env.clock.wall());
        operations.push(call::WriteOnce {
            key: ByteSlice::new(b"k"),
            record: record.into(),
        });
        let (collector, mut replies) = Collector::new(1, |_| Ok(()));
        collector.call(node, status.self_id.tag(), &operations, now() + SECOND);
        drop(collector);
        replies.recv().await.ok_or("there is no reply")?;
        let held = status.replica.summary(key);
        held.is_none().ok_or_else(|| format!("it holds {held:?}"))
    }

    async fn race(&self) -> Result<(), String> {
        let [a, b] = self.ring.proxies;
        let network = self.ring.cluster().network.clone();
        let [from, late, silent] =
            [b, self.places[1], self.places[2]].map(|node| self.ring.cluster().tag(node));
        network.set_delay(from, late, SECOND / 25);
        network.cut(silent, from, true);
        let others = async {
            sleep(SECOND / 200).await;
            self.expect(a, "GET k = v").await?;
            self.expect(a, "SET k u;GET k = u").await
        };
        let (reply, read) = tokio::join!(biased; self.ring.send(b, "SET k v"), others);
        read?;
        reply
            .starts_with("-UNCERTAIN")
            .ok_or_else(|| format!("the reply is {reply}"))
    }

    fn nodes(&self, places: &str) -> impl Iterator<Item = usize> {
        places
            .bytes()
            .map(|place| self.places[usize::from(place - b'0')])
    }

    async fn expect(&self, node: usize, step: &str) -> Result<(), String> {
        let (command, expected) = step.split_once(" = ").unwrap_or((step, ""));
        let command = command
            .replace('j', &self.twin)
            .replace("LARGE", &"v".repeat(300_000));
        let reply = self.ring.send(node, &command).await;
        let fits = match expected.as_bytes() {
            [] => !reply.starts_with('-'),
            [b'-', ..] => reply.starts_with(expected),
            b"UNKNOWN" => reply.starts_with("-NOQUORUM the key is unknown"),
            _ => reply == expected,
        };
        if fits {
            Ok(())
        } else {
            Err(format!("the reply is {reply}"))
        }
    }

    fn split(&self, side: &[usize]) {
        let cluster = self.ring.cluster();
        if self.cuts_gossip {
            return split(&cluster, side, true);
        }
        for one in 0..self.ring.spare {
            for other in 0..self.ring.spare {
                cluster.network.cut(
                    cluster.tag(one),
                    cluster.tag(other),
                    side.contains(&one) != side.contains(&other),
                );
            }
        }
    }

    fn heal(&self) {
        (0..self.ring.spare).for_each(|node| split(&self.ring.cluster(), &[node], false));
    }

    fn hold(&self, is_held: bool) {
        let cluster = self.ring.cluster();
        for &stand_in in &self.places[3..] {
            for &home in &self.places[..3] {
                cluster
                    .network
                    .believe_away(cluster.tag(stand_in), cluster.tag(home), is_held);
            }
        }
    }

    async fn wait(&self, seconds: u32) {
        for _ in 0..seconds {
            sleep(SECOND).await;
            let cluster = self.ring.cluster();
            if cluster.is_broken(Breakage::ExpiryLeavesNothing) {
                for node in self.ring.members.clone() {
                    cluster
                        .status(node)
                        .unwrap()
                        .store
                        .leave_tombstones_until(Millis(0));
                }
            }
        }
    }

    async fn restart_each(&self) {
        for &node in &self.places {
            self.ring.cluster_mut().crash(node);
            self.ring.cluster_mut().start_node(node, &Memory::Kept);
            self.wait(10).await;
        }
    }
}

//! One short history for each rule. The seed chooses it, and its timing.

use quorate::model::Millis;
use tokio::time::sleep;

use super::evict;
use crate::breakage::Breakage;
use crate::cluster::Memory;
use crate::decisions::split;
use crate::deployed::{Deployed, SECOND};
use crate::run::run_seed_with;
use crate::seeds::{Family, series};

/// Steps on the key `k`, whose homes are 0 to 2 and whose stand-ins are 3 and 4. The key `j` has the same ones.
///
/// - `sloppy`, as the first step: the ring has that setting.
/// - `A command = reply`, `B command = reply`: through one of the proxies. Of an error, only the beginning is given.
/// - `split 034`: these nodes and A are on one side, the rest on the other.
/// - `hold`, `release`: stand-ins cannot call homes meanwhile, as behind a long backlog.
/// - `hints 2`: so many are stored.
/// - `end`: everything heals, hints are delivered, and the homes agree.
const CASES: [&str; 27] = [
    // The side without a majority of the homes gives no answer.
    "A SET k ann, split 01, B DEL k = -NOQUORUM, A GET k = ann, end, B GET k = ann",
    "A SET k old, split 01, A SET k new, B GET k = -NOQUORUM, B EXISTS k = -NOQUORUM, end, B GET k = new",
    "A SET k a NX EX 20, split 01, B EXPIRE k 60 = -NOQUORUM, wait 10, A SET k b NX = OK, end, B GET k = b",
    "A SET k 10, split 01, A INCR k = 11, B SET k 0 = -NOQUORUM, A INCR k = 12, end, B GET k = 12",
    "split 01, A SET k new, B KEYS * = -NOQUORUM, end, B KEYS k* = k",
    // A home that is away gets a hint, which counts beyond the majority.
    "split 0, B SET k v, wait 1, hints 1, end, A QUORATE LEVEL READ one;GET k = v",
    "A SET k v, split 0, B DEL k = 1, wait 1, hints 1, end, A GET k = nil",
    "A SET k v, split 0, B EXPIRE k 3600 = 1, wait 1, hints 1, end, A PERSIST k = 1",
    "split 0, B QUORATE LEVEL READ all WRITE all;SET k v;GET k = v, hints 1",
    "split 034, A QUORATE LEVEL READ all WRITE all;SET k v = -NOQUORUM, hints 0",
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
    /// Otherwise gossip still passes, and only timeouts show the split.
    cuts_gossip: bool,
}

pub(crate) fn run(seed: u64, breakage: Option<Breakage>) -> Result<(), String> {
    run_seed_with(seed, async move || {
        let number = usize::try_from(seed).unwrap();
        let steps = CASES[number % CASES.len()];

        let settings = Vec::from_iter(steps.starts_with("sloppy").then_some("sloppy=true"));
        let ring = Box::pin(Deployed::start(seed, 5, breakage, &settings))
            .await
            .with_sidecars(seed, breakage.is_none());
        let case = Case {
            places: ring.places("k"),
            ring,
            cuts_gossip: (number / CASES.len()).is_multiple_of(2),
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
            ("split", places) => {
                self.heal();
                let nodes = places
                    .bytes()
                    .map(|place| self.places[usize::from(place - b'0')]);
                self.split(&Vec::from_iter(nodes.chain([ring.proxies[0]])));
                self.wait(12).await;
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
            ("sloppy", _) => {}
            ("hints", count) => {
                let stored = ring.cluster().hints().to_string();
                (stored == count).ok_or_else(|| format!("there are {stored}"))?;
            }
            ("restart", _) => self.restart_each().await,
            ("end", _) => {
                self.heal();
                self.hold(false);
                ring.settle().await?;
                ring.until(|cluster| cluster.difference().is_none()).await?;
            }
            _ => panic!("no such step"),
        }
        Ok(())
    }

    async fn expect(&self, node: usize, step: &str) -> Result<(), String> {
        let (command, expected) = step.split_once(" = ").unwrap_or((step, ""));
        let twin = (0..1_000)
            .map(|number| format!("j{number}"))
            .find(|key| self.ring.places(key) == self.places)
            .unwrap();
        let command = command
            .replace('j', &twin)
            .replace("LARGE", &"v".repeat(300_000));
        let reply = self.ring.send(node, &command).await;
        let fits = match expected.as_bytes() {
            [] => !reply.starts_with('-'),
            [b'-', ..] => reply.starts_with(expected),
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

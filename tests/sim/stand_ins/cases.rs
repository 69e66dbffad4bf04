//! One short history for each rule. The seed chooses it, and its timing.

use quorate::model::{HlcTime, Millis, Record, RecordRef, Version};
use quorate::net::{CallError, Lane, Operations, Response, Transport};
use quorate::wire::call;
use tokio::time::sleep;

use super::evict;
use crate::breakage::Breakage;
use crate::cluster::{Memory, now};
use crate::decisions::split;
use crate::deployed::{Deployed, SECOND};
use crate::run::run_seed_with;
use crate::seeds::{Family, series};

/// Steps on the key `k`, whose homes are 0 to 2 and whose stand-ins are 3 and 4. The key `j` has the same ones.
///
/// - `A command = reply`, `B command = reply`: through one of the proxies.
/// - `split 034`: these nodes and A are on one side, the rest on the other.
/// - `hold`, `release`: stand-ins cannot call homes meanwhile, as behind a long backlog.
/// - `end`: everything heals, hints are delivered, and the homes agree.
const CASES: [&str; 32] = [
    // An update on the other side is discarded with the content that it has changed.
    "A SET k old, split 034, A DEL k = 1, B EXPIRE k 3600 = 1, end, A GET k = nil",
    "A SET k old, split 034, A SET k new, B EXPIRE k 3600 = 1, end, B GET k = new, B PERSIST k = 0",
    "A HSET k user ann = 1, split 034, A DEL k = 1, B HSET k seen 1 = 1, end, A HKEYS k = nil",
    "A SET k 100, split 034, A SET k 0, B INCR k = 101, end, A GET k = 0",
    "A SET k old, split 034, A DEL k = 1, B SETRANGE k 0 b;APPEND k y;GETEX k EX 3600 = bldy, end, A GET k = nil",
    "A SET k 1, split 034, A DEL k = 1, B MULTI;INCR k;INCR j;EXEC = 2 1, end, A MGET k j = nil 1",
    "A HSET k user LARGE = 1, split 034, A DEL k = 1, B HSET k seen 1 = 1, end, A HKEYS k = nil",
    "split 034, A SET k new, B MULTI;EXPIRE k 9;INCR j;EXEC = 0 1, end, A GET k = new",
    // An update after the split builds on the write.
    "A HSET k user ann = 1, hold, split 34, A DEL k, heal, B HSET k seen 1 = 1, end, A HKEYS k = seen",
    "A SET k 100, hold, split 03, A SET k 0, split 0, B INCR k = 1, end, A GET k = 1",
    "A SET k 100, hold, split 34, A SET k 0, heal, B MULTI;INCR k;INCR j;EXEC = 1 1, end, A GET k = 1",
    "A SET k old, hold, split 34, A SET k LARGE, heal, B APPEND k x = 300001, end, A STRLEN k = 300001",
    // A later write wins.
    "A SET k ann EX 20, split 034, A DEL k = 1, wait 20, B SET k bob NX = OK, end, A GET k = bob",
    "A SET k old, split 034, A DEL k = 1, B MULTI;SET k new;INCR j;EXEC = OK 1, end, A GET k = new",
    "split 034, A SET k new, B DEL k = 0, end, A GET k = nil",
    "hold, split 03, A SET k a, split 04, A SET k b, release, wait 5, end, A GET k = b",
    // Even if it is evicted, could be purged, or has expired.
    "split 34, A SET k a, B SET k b, evict, end, A GET k = nil",
    "hold, split 34, A SET k a, B DEL k = 0, heal, wait 110, end, A GET k = nil",
    "split 034, A SET k a, B SET k b EX 2, wait 40, end, A GET k = nil",
    "A SET k old, split 34, A SET k new EX 2, wait 25, end, A GET k = nil",
    // One home has accepted an update of the old value.
    "A SET k old, hold, split 034, A DEL k = 1, heal, stray, end, A GET k = nil",
    "A SET k old, split 34, A DEL k, stray, split 2, end, A GET k = nil",
    "A SET k old, split 034, A DEL k = 1, stray, split 2, wait 5, end, A GET k = nil",
    "A SET k old, hold, split 034, A DEL k = 1, B EXPIRE k 3600 = 1, hint, end, A GET k = nil",
    // A change of expiry without a majority belongs to its value.
    "A SET k old, split 034, B DEL k = 1, A EXPIRE k 3600 = 1, end, A GET k = nil",
    "A SET k 1, split 034, A SET k 5, A EXPIRE k 3600 = 1, B INCR k = 2, end, A GET k = 5, A PERSIST k = 1",
    // Marks and origins outlast restarts.
    "A SET k 1, hold, split 34, A DEL k, B INCR k = 2, heal, restart, end, A GET k = nil",
    // A delete that finds nothing counts wherever it stands, but not for `WATCH`.
    "split 034, A SET k new, B MULTI;DEL k;DEL j;EXEC = 0 0, end, A GET k = nil",
    "split 034, A SET k new, B EVAL return~redis.call('DEL',KEYS[1]) 1 k = 0, end, A GET k = nil",
    "A WATCH k;EVAL redis.call('DEL',KEYS[1],KEYS[2]) 2 k j;MULTI;INCR k;EXEC = 1",
    // A stand-in that is more than half full keeps deletes.
    "A SET k old, split 34, A DEL k, A SET j LARGELARGE, wait 25, end, A GET k = nil",
    // An overwrite that travels as a difference is still an overwrite.
    "A SET k LARGE, split 034, A DEL k = 1, B MULTI;APPEND k x;SET k LARGEy;INCR j;EXEC, end, A STRLEN k = 300001",
];

#[test]
fn a_deleted_session_stays_deleted() {
    Family::StandIns.check(0);
}

#[test]
fn del_counts_a_key_whose_home_replies_after_the_stand_ins() {
    Family::StandIns.check(670_244);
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
        let ring = Box::pin(Deployed::start(seed, 5, breakage, &[]))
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
            ("stray", _) => self.accept_alone(),
            ("hint", _) => self.hint_result(),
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
        if reply == expected || (expected.is_empty() && !reply.starts_with('-')) {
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

    /// The last home accepts an update of the first value of the case, whose proposer gets no further.
    fn accept_alone(&self) {
        let cluster = self.ring.cluster();
        let status = cluster.status(self.places[2]).unwrap();
        let wall = status.env.clock.wall();
        let version = Version {
            hlc: status.replica.clock.tick(wall),
            node: cluster.tag(0).of_updates(),
        };
        let result = Record {
            origin_age: HlcTime::from_millis(Millis(60_000)).0,
            ..Record::value(version, None, "old".into())
        };
        status
            .store
            .apply(cluster.hashed(b"k"), (&result).into(), wall);
    }

    /// The stand-ins get the record of the last home as hints, as from a coordinator that does not know of theirs.
    fn hint_result(&self) {
        let cluster = self.ring.cluster();
        let store = &cluster.status(self.places[2]).unwrap().store;
        let result = store.read(cluster.hashed(b"k"), Millis(0), |held| {
            held.unwrap().to_record()
        });
        let mut hints = Operations::default();
        for &home in &self.places[..3] {
            hints.push(call::Hint {
                home: cluster.tag(home),
                key: serde_bytes::Bytes::new(b"k"),
                record: RecordRef::from(&result).into(),
            });
        }
        let transport = cluster.network.transport(cluster.tag(self.places[0]), 1);
        for &stand_in in &self.places[3..] {
            let sink = Box::new(|_: Result<Response<'_>, CallError>| Ok(()));
            transport
                .call(
                    cluster.tag(stand_in),
                    Lane::Foreground,
                    &hints,
                    now() + SECOND,
                    sink,
                )
                .unwrap();
        }
    }
}

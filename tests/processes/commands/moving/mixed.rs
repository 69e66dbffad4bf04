//! Writes of every type and faults on both sides, all drawn from a seed.

use quorate::env::SeededRng;
use redis::{Connection, Value};
use support::redis_server::Redis;
use support::transfer::{run, succeeds};
use support::{Cluster, FEW_PARTITIONS, PATIENCE, QUICK_RESTART, eventually, skipped};

use super::{Follower, Monitored, NO_VALKEY, assert_equal, attempt, overfill, replicate, run_all};
use crate::commands::following::WRITES;

#[test]
#[ignore = "slow: real processes"]
fn success_means_equal_data_after_each_kind_of_fault() {
    play(1, 1);
}

#[test]
#[ignore = "slow: real processes"]
fn success_means_equal_data_after_many_faults() {
    let seed = std::env::var("QUORATE_MOVING_SEED").map_or(2, |seed| seed.parse().unwrap());
    play(seed, 5);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    SourceFailsOver,
    SourceRestarts,
    SourceEvicts,
    SourceDropsClients,
    NodeDropsClients,
    MemberDies,
    TwoMembersDie,
    RingIsFlushed,
    RingEvicts,
}

struct Scene {
    rng: SeededRng,
    source: Monitored,
    cluster: Cluster,
}

/// Each pass has every fault once, and an import for each three of them.
fn play(seed: u64, passes: usize) {
    let Some(source) = Monitored::start(Redis::valkey) else {
        return skipped("following under faults", NO_VALKEY);
    };
    let settings = [
        FEW_PARTITIONS,
        QUICK_RESTART,
        "max_memory=64MiB",
        "cache=all",
    ];
    let mut scene = Scene {
        rng: SeededRng::from_seed(seed),
        source,
        cluster: Cluster::start_for_load(4, &settings),
    };
    for _ in 0..passes {
        let mut faults = FAULTS;
        faults.sort_by_cached_key(|_| scene.rng.next_u64());
        for faults in faults.chunks(3) {
            scene.import(faults, &format!("seed {seed}, {faults:?}"));
        }
    }
    scene.cluster.assert_no_panic();
}

impl Scene {
    fn import(&mut self, faults: &[Fault], name: &str) {
        self.write();
        let follower =
            Follower::following(&self.source.sentinel, &self.cluster, &["--delete-extra"]);
        for fault in faults {
            self.write();
            self.cause(*fault);
            self.write();
        }
        let (text, is_complete) = follower.finish();
        let context = format!("{name}\n{text}");
        eventually("the ring is whole", PATIENCE, || self.cluster.settled());
        let source = &mut self.primary();
        eventually("short-lived keys have expired", PATIENCE, || {
            run::<Vec<String>>(source, "KEYS short*").is_empty()
        });
        // A copy after the evictions brings their keys back. The import may never learn of them, because the members
        // that had counted them are gone.
        let mut since_evictions = faults.iter().skip_while(|of| **of != Fault::RingEvicts);
        let is_made_up = is_complete
            && text.contains("copying everything again")
            && since_evictions.any(|of| matches!(of, Fault::MemberDies | Fault::TwoMembersDie));
        if faults.contains(&Fault::RingEvicts) && !is_made_up {
            assert!(!is_complete && text.contains("evicted"), "{context}");
            // The way out.
            let url = &self.source.sentinel.address;
            let line = format!("verify redis://{url} --repair --delete-extra");
            succeeds(&self.cluster, 1, &line);
        } else {
            assert!(is_complete, "{context}");
        }
        assert_equal(source, &mut self.cluster.connect(3), &context);
    }

    fn primary(&self) -> Connection {
        let mut primary = None;
        eventually("the primary takes writes", PATIENCE, || {
            let client = redis::Client::open(format!("redis://{}", self.source.primary().address));
            primary = client.unwrap().get_connection().ok();
            (primary.as_mut()).is_some_and(|server| attempt(server, "DEL nothing").is_ok())
        });
        primary.unwrap()
    }

    fn write(&self) {
        let choose = |count: usize| usize::try_from(self.rng.next_u64() % count as u64).unwrap();
        let all = [WRITES, MORE_WRITES].concat();
        let mut pipeline = redis::pipe();
        for line in (0..200).flat_map(|_| all[choose(all.len())].split(';')) {
            let words = line.split(' ');
            let words = words.map(|word| word.replace('@', &choose(3).to_string()));
            let command = pipeline.add_command(redis::Cmd::new());
            command.arg(Vec::from_iter(words));
        }
        let replies = pipeline.ignore_errors().query::<Value>(&mut self.primary());
        replies.unwrap();
    }

    fn cause(&mut self, fault: Fault) {
        let source = &mut self.primary();
        match fault {
            Fault::SourceFailsOver => {
                let former = self.source.primary();
                self.source.fail_over();
                // The new primary never gets this.
                drop(attempt(source, "INCR count0"));
                replicate(former, &self.source.primary().address);
            }
            Fault::SourceRestarts => {
                // The server refuses this while it sends a snapshot to a replica or to the import.
                eventually("the source has saved", PATIENCE, || {
                    attempt(source, "SAVE").is_ok()
                });
                run_all(source, "INCR count1;CONFIG REWRITE");
                drop(attempt(source, "DEBUG CRASH-AND-RECOVER"));
            }
            Fault::SourceEvicts => {
                run::<()>(
                    source,
                    "CONFIG SET maxmemory-policy volatile-random maxmemory 1",
                );
                eventually("it has evicted", PATIENCE, || {
                    super::number(source, "evicted_keys") > 0
                });
                run::<()>(source, "CONFIG SET maxmemory 0");
            }
            Fault::SourceDropsClients => {
                run_all(source, "CLIENT KILL TYPE replica;CLIENT KILL TYPE normal");
            }
            Fault::NodeDropsClients => {
                run::<()>(&mut self.cluster.connect(0), "CLIENT KILL TYPE normal");
            }
            Fault::MemberDies => self.restart(1),
            Fault::TwoMembersDie => self.restart(2),
            Fault::RingIsFlushed => run::<()>(&mut self.cluster.connect(2), "FLUSHALL"),
            Fault::RingEvicts => overfill(&mut self.cluster.connect(1)),
        }
    }

    fn restart(&mut self, count: u64) {
        let first = self.rng.next_u64() % 4;
        let members = (first..first + count).map(|member| usize::try_from(member % 4).unwrap());
        members.clone().for_each(|member| self.cluster.kill(member));
        self.write();
        members.for_each(|member| self.cluster.restart(member));
        eventually("the ring is whole", PATIENCE, || self.cluster.settled());
    }
}

const FAULTS: [Fault; 9] = [
    Fault::SourceFailsOver,
    Fault::SourceRestarts,
    Fault::SourceEvicts,
    Fault::SourceDropsClients,
    Fault::NodeDropsClients,
    Fault::MemberDies,
    Fault::TwoMembersDie,
    Fault::RingIsFlushed,
    Fault::RingEvicts,
];

const MORE_WRITES: &[&str] = &[
    "XADD stream@ MAXLEN ~ 50 * job @",
    "XADD stream@ MAXLEN 20 * job @",
    "XGROUP CREATE stream@ group@ 0 MKSTREAM",
    "XREADGROUP GROUP group@ worker@ COUNT 3 STREAMS stream@ >",
    "XREADGROUP GROUP group@ worker@ COUNT 2 STREAMS stream@ 0",
    "XAUTOCLAIM stream@ group@ worker@ 0 0 COUNT 2",
    "XGROUP DELCONSUMER stream@ group@ worker@",
    "RENAME stream@ stream@",
    "PFADD visitors@ @ x@",
    "HSETEX hash@ EX 8000 FIELDS 1 name@ @",
    "HSETEX short-hash PX 40 FIELDS 1 a 1;HINCRBY short-hash a 1",
    "HSETEX saved-hash PX 20 FIELDS 1 a 1;HINCRBY saved-hash a 1;HPERSIST saved-hash FIELDS 1 a",
    "COPY list@ list@ DB 5 REPLACE",
];

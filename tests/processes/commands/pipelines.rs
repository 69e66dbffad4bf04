//! The order in which the commands of a pipeline take effect.

use std::mem::DropGuard;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use redis::{Commands, Connection, Pipeline};
use support::{Cluster, PATIENCE, eventually, signal, suspend};

use crate::deployed::{Deployed, OTHER_PROXY, PROXY};

/// Sends a pipeline for each round through one node, while `check` runs in a loop through another.
fn race(
    cluster: &Cluster,
    fill: impl Fn(&mut Pipeline, u64) -> &mut Pipeline + Send,
    check: impl Fn(&mut Connection),
) {
    let (mut writing, mut reading) = (cluster.connect(0), cluster.connect(1));
    thread::scope(|scope| {
        let writer = scope.spawn(move || {
            for round in 1..=ROUNDS {
                fill(&mut redis::pipe(), round).exec(&mut writing).unwrap();
            }
        });
        while !writer.is_finished() {
            check(&mut reading);
        }
    });
    check(&mut reading);
}

#[test]
#[ignore = "slow: real processes"]
fn a_flag_a_queue_entry_or_an_unlock_is_never_seen_before_its_data() {
    let cluster = Deployed::shared();
    let has_data = |client: &mut Connection, name: &str, round: Option<u64>| {
        if let Some(round) = round {
            let key = format!("{name}:{round}");
            assert_eq!(client.hget(&key, "f"), Ok(Some(1)), "{key}");
        }
    };
    race(
        &cluster,
        |pipe, round| {
            pipe.hset(format!("data:{round}"), "f", 1)
                .set("flag", round)
        },
        |client| {
            let round = client.get("flag").unwrap();
            has_data(client, "data", round);
        },
    );
    race(
        &cluster,
        |pipe, round| {
            pipe.hset(format!("job:{round}"), "f", 1)
                .rpush("queue", round)
        },
        |client| {
            let round = client.lindex("queue", -1).unwrap();
            has_data(client, "job", round);
        },
    );
    let locks = Vec::from_iter((1..=ROUNDS).map(|round| (format!("lock:{round}"), 1)));
    let () = cluster.connect(0).mset(&locks).unwrap();
    let next = std::cell::Cell::new(1);
    race(
        &cluster,
        |pipe, round| {
            pipe.hset(format!("guarded:{round}"), "f", 1)
                .del(format!("lock:{round}"))
        },
        |client| {
            let round = next.get();
            if round <= ROUNDS && client.exists(format!("lock:{round}")) == Ok(false) {
                has_data(client, "guarded", Some(round));
                next.set(round + 1);
            }
        },
    );
}

#[test]
#[ignore = "slow: real processes"]
fn a_script_that_becomes_a_transaction_keeps_its_place() {
    let cluster = Deployed::shared();
    let mut client = cluster.connect(0);
    let publishes = "redis.call('rpush', KEYS[1], 1) redis.call('publish', 'c', 'm')";
    let doubles = "redis.call('set', 'other', 2 * redis.call('get', 'other'))";
    for round in 0..50 {
        let list = format!("list:{round}");
        let mut pipe = redis::pipe();
        pipe.cmd("EVAL").arg(publishes).arg(1).arg(&list).ignore();
        pipe.rpush(&list, 2).ignore().lrange(&list, 0, -1);
        pipe.set("other", round).ignore();
        pipe.cmd("EVAL").arg(doubles).arg(1).arg("named").ignore();
        let replies = pipe.get("other").query(&mut client);
        assert_eq!(replies, Ok((vec![1, 2], 2 * round)));
    }
}

#[test]
#[ignore = "slow: real processes"]
fn all_reads_and_writes_keep_their_place() {
    let cluster = Deployed::shared();
    race(
        &cluster,
        |pipe, round| {
            pipe.incr("a", 1)
                .set("b", round)
                .set("c", round)
                .incr("d", 1)
        },
        |client| {
            let mut pipe = redis::pipe();
            pipe.get("d").get("c").get("b").get("a");
            let rounds: Vec<Option<u64>> = pipe.query(client).unwrap();
            assert!(rounds.is_sorted(), "{rounds:?}");
        },
    );
}

#[test]
#[ignore = "slow: real processes"]
fn reads_of_several_keys_never_see_half_of_a_transaction() {
    let cluster = Deployed::shared();
    let keys = Vec::from_iter((0..8).map(|number| format!("part:{number}")));
    race(
        &cluster,
        |pipe, round| {
            keys.iter()
                .fold(pipe.atomic(), |pipe, key| pipe.set(key, round))
        },
        |client| {
            let together: Vec<Option<u64>> = client.mget(&keys).unwrap();
            assert!(
                together.iter().all(|one| *one == together[0]),
                "{together:?}"
            );
            let mut pipe = redis::pipe();
            let pipe = keys.iter().fold(&mut pipe, |pipe, key| pipe.get(key));
            let in_order: Vec<Option<u64>> = pipe.query(client).unwrap();
            assert!(in_order.is_sorted(), "{in_order:?}");
        },
    );
}

#[test]
#[ignore = "slow: real processes"]
fn reads_of_one_key_never_go_back_in_time() {
    let cluster = Deployed::shared();
    race(
        &cluster,
        |pipe, _| pipe.append("k", "x"),
        |client| {
            let mut pipe = redis::pipe();
            pipe.get("k").get("k").strlen("k").strlen("k").get("k");
            let (a, b, c, d, e): (Vec<u8>, Vec<u8>, usize, usize, Vec<u8>) =
                pipe.query(client).unwrap();
            let lengths = [a.len(), b.len(), c, d, e.len()];
            assert!(lengths.is_sorted(), "{lengths:?}");
        },
    );
}

#[test]
#[ignore = "slow: real processes"]
fn a_proxy_that_fails_within_its_batches_leaves_nothing_mixed_or_pinned() {
    let mut cluster = Deployed::own(&[]);
    interrupt_batches(&mut cluster, PROXY, OTHER_PROXY, 3);
}

/// Pauses a proxy so many times and then kills it, while its clients keep writing the same value to several keys.
pub(crate) fn interrupt_batches(cluster: &mut Cluster, proxy: usize, other: usize, pauses: usize) {
    const KEYS: [&str; 6] = ["m0", "m1", "m2", "m3", "m4", "m5"];
    let write = |client: &mut Connection, round: u64| {
        let mut pipe = redis::pipe();
        if round.is_multiple_of(2) {
            pipe.mset(&KEYS.map(|key| (key, round)));
        } else {
            KEYS.iter()
                .fold(pipe.atomic(), |pipe, key| pipe.incr(key, 1));
        }
        pipe.exec(client)
    };
    let mut reader = cluster.connect(other);
    let mut is_whole = || {
        let found: Vec<Option<u64>> = reader.mget(&KEYS).unwrap();
        assert_eq!(found, [found[0]; KEYS.len()]);
    };
    let written = AtomicU64::new(0);
    thread::scope(|scope| {
        for mut client in [(); 2].map(|()| cluster.connect(proxy)) {
            let written = &written;
            scope.spawn(move || {
                let mut next = || write(&mut client, written.fetch_add(1, Ordering::Relaxed));
                while !next().is_err_and(|error| error.is_io_error()) {}
            });
        }
        let pid = cluster.nodes[proxy].pid;
        // Also after a failure, so that the clients end.
        let _killed = DropGuard::new((), |()| cluster.kill(proxy));
        for is_last in (0..=pauses).map(|pause| pause == pauses) {
            let goal = written.load(Ordering::Relaxed) + 20;
            eventually("batches go on", PATIENCE, || {
                written.load(Ordering::Relaxed) >= goal
            });
            if !is_last {
                suspend(pid);
                is_whole();
                signal(pid, "-CONT");
            }
        }
    });
    is_whole();
    write(&mut cluster.connect(other), 0).unwrap();
    cluster.restart(proxy);
    eventually("the proxy is back", PATIENCE, || {
        cluster.ask(proxy, &["health", "--ready"]).1
    });
}

const ROUNDS: u64 = 300;

//! Common idioms of Redis, used by several clients through different nodes at once. Each has one right result, however the
//! clients are scheduled.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Barrier, Mutex};
use std::time::Duration;

use quorate::env::{Clock, SystemClock};
use redis::{Connection, FromRedisValue, RedisResult, Value};
use support::{Cluster, PATIENCE, signal, suspend};

use crate::deployed::Deployed;

#[test]
#[ignore = "slow: real processes"]
fn a_lock_that_is_released_with_del_has_one_holder() {
    let cluster = Deployed::shared();
    let holders = AtomicU64::new(0);
    let rounds = in_rounds(connections(&cluster, 6), 60, |client, _, connection| {
        let ttl = ["EX 300", "PX 300000"][client % 2];
        let mut held = Vec::new();
        for _attempt in 0..10 {
            if send::<Value>(connection, &format!("SET lock {client} NX {ttl}"))? == Value::Nil {
                continue;
            }
            let others = holders.fetch_add(1, Ordering::SeqCst);
            let owner: Option<usize> = send(connection, "GET lock")?;
            holders.fetch_sub(1, Ordering::SeqCst);
            let deleted: u8 = send(connection, "DEL lock")?;
            held.push((others, owner == Some(client), deleted));
        }
        Ok(held)
    });
    for held in rounds.iter().map(|round| round.concat()) {
        assert!(!held.is_empty(), "nobody got a free lock");
        assert_eq!(
            held,
            vec![(0, true, 1); held.len()],
            "other holders, still its own, deleted"
        );
    }
}

#[test]
#[ignore = "slow: real processes"]
fn the_last_set_of_a_pipeline_stays() {
    let cluster = Deployed::shared();
    let rounds = in_rounds(connections(&cluster, 3), ROUNDS, |client, _, connection| {
        let lines: &[&str] = match client {
            0 => &["SET k first", "SET k second"],
            1 => &["WATCH k", "UNWATCH"],
            _ => &["SET k other NX"],
        };
        pipeline::<()>(connection, lines)?;
        send::<Option<String>>(connection, "GET k")
    });
    for values in rounds {
        assert_eq!(values[0].as_deref(), Some("second"));
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_rate_limiter_counts_every_request_and_keeps_its_ttl() {
    let cluster = Deployed::shared();
    let rounds = in_rounds(
        connections(&cluster, 6),
        ROUNDS,
        |client, round, connection| {
            let (incr, expire) = (format!("INCR k{round}"), format!("EXPIRE k{round} 1000"));
            if round % 4 == 0 {
                return pipeline::<(usize, bool)>(connection, &[&incr, &expire]);
            }
            // Some increments are a little later, so that they meet the `EXPIRE`.
            for _ in 0..client / 2 {
                send::<()>(connection, &format!("INCR other{client}"))?;
            }
            let count = send(connection, &incr)?;
            Ok((count, count > 1 || send(connection, &expire)?))
        },
    );
    let mut reader = cluster.connect(0);
    for (round, mut replies) in rounds.into_iter().enumerate() {
        replies.sort_unstable();
        assert_eq!(replies, [1, 2, 3, 4, 5, 6].map(|count| (count, true)));
        let ttl: i64 = send(&mut reader, &format!("TTL k{round}")).unwrap();
        assert!((1..=1_000).contains(&ttl), "round {round}: TTL {ttl}");
    }
}

#[test]
#[ignore = "slow: real processes"]
fn exactly_one_del_claims_a_token() {
    let cluster = Deployed::shared();
    fill(&cluster, "SET k# 1");
    let rounds = in_rounds(connections(&cluster, 3), ROUNDS, |_, round, connection| {
        send::<u8>(connection, &format!("DEL k{round}"))
    });
    for mut counts in rounds {
        counts.sort_unstable();
        assert_eq!(counts, [0, 0, 1]);
    }
}

#[test]
#[ignore = "slow: real processes"]
fn increments_beside_a_reset_are_before_it_or_after_it() {
    let cluster = Deployed::shared();
    fill(&cluster, "SET k# 10");
    let rounds = in_rounds(
        connections(&cluster, 3),
        ROUNDS,
        |client, round, connection| {
            if client != round % 3 {
                return send::<Option<u8>>(connection, &format!("INCR k{round}"));
            }
            let reset = [format!("SET k{round} 0"), format!("DEL k{round}")];
            send::<()>(connection, &reset[round % 2]).map(|()| None)
        },
    );
    let mut reader = cluster.connect(0);
    for (round, replies) in rounds.into_iter().enumerate() {
        let mut counts: Vec<u8> = replies.into_iter().flatten().collect();
        counts.sort_unstable();
        let last: Option<u8> = send(&mut reader, &format!("GET k{round}")).unwrap();
        let result = (&counts[..], last.unwrap_or(0));
        std::assert_matches!(
            result,
            ([11, 12], 0) | ([1, 11], 1) | ([1, 2], 2),
            "round {round}: {result:?}"
        );
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_pop_and_a_del_do_not_both_get_the_last_element() {
    let cluster = Deployed::shared();
    fill(&cluster, "RPUSH k# 1");
    let rounds = in_rounds(
        connections(&cluster, 3),
        ROUNDS,
        |client, round, connection| {
            let name = if client == round % 3 { "DEL" } else { "LPOP" };
            send::<Option<u8>>(connection, &format!("{name} k{round}"))
        },
    );
    for replies in rounds {
        assert_eq!(replies.iter().flatten().sum::<u8>(), 1, "{replies:?}");
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_missing_key_that_a_transaction_uses_is_not_counted_by_del() {
    let cluster = Deployed::shared();
    let rounds = in_rounds(connections(&cluster, 2), ROUNDS, |client, _, connection| {
        if client == 0 {
            return send::<u8>(connection, "SUNIONSTORE target missing");
        }
        (0..4).map(|_| send::<u8>(connection, "DEL missing")).sum()
    });
    for counts in rounds {
        assert_eq!(counts, [0, 0]);
    }
}

#[test]
#[ignore = "slow: real processes"]
fn scripts_release_their_locks_when_another_node_is_killed() {
    let cluster = Deployed::own(&[]);
    release_locks_by_script(&cluster, || cluster.kill(2));
}

#[test]
#[ignore = "slow: real processes"]
fn scripts_release_their_locks_when_another_node_is_paused() {
    let cluster = Deployed::own(&[]);
    release_locks_by_script(&cluster, || suspend(cluster.nodes[2].pid));
    signal(cluster.nodes[2].pid, "-CONT");
}

/// Clients of the first two nodes take locks. The fault strikes, and they release them.
fn release_locks_by_script(cluster: &Cluster, fault: impl Fn()) {
    const RELEASE: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";
    let clients = || (0..24).map(|client| cluster.connect(client % 2)).collect();
    let releasing = clients();
    in_rounds(clients(), 3, |client, round, connection| {
        send::<String>(
            connection,
            &format!("SET lock{client}.{round} token NX EX 300"),
        )
    });
    fault();
    let rounds = in_rounds(releasing, 3, |client, round, connection| {
        let key = format!("lock{client}.{round}");
        let released: u8 = redis::cmd("EVAL")
            .arg((RELEASE, 1, &key, "token"))
            .query(connection)?;
        Ok((released, send::<u8>(connection, &format!("EXISTS {key}"))?))
    });
    for result in rounds.concat() {
        assert_eq!(result, (1, 0));
    }
}

/// A slow machine can only make a key seem to live longer.
#[test]
#[ignore = "slow: real processes"]
fn a_busy_counter_does_not_make_other_keys_expire_early() {
    let cluster = Deployed::shared();
    let are_over: [AtomicBool; 30] = Default::default();
    let rounds = in_rounds(
        connections(&cluster, 4),
        are_over.len(),
        |client, round, connection| {
            if client != round % 3 {
                while !are_over[round].load(Ordering::Relaxed) {
                    send::<()>(connection, "INCR busy")?;
                }
                return Ok(None);
            }
            // A read and an update each decide for themselves what has expired.
            let lived = lifetime(connection, ["GET k", "SET k v XX KEEPTTL"][round % 2]);
            are_over[round].store(true, Ordering::Relaxed);
            lived.map(Some)
        },
    );
    for lived in rounds.concat().into_iter().flatten() {
        // Deadlines are whole milliseconds.
        assert!(
            lived >= Duration::from_millis(98),
            "PX 100 lasted {lived:?}"
        );
    }
}

/// The time from before a key is set for 100 ms until `probe` has found it missing.
fn lifetime(connection: &mut Connection, probe: &str) -> RedisResult<Duration> {
    let before = SystemClock.monotonic();
    send::<()>(connection, "SET k v PX 100")?;
    while send::<Value>(connection, probe)? != Value::Nil {
        if before.elapsed() > PATIENCE {
            return Err(std::io::Error::other("the key does not expire").into());
        }
    }
    Ok(before.elapsed())
}

/// To all nodes in turn.
fn connections(cluster: &Cluster, count: usize) -> Vec<Connection> {
    (0..count)
        .map(|client| cluster.connect(client % cluster.nodes.len()))
        .collect()
}

/// Sends a command for each round, with its number for `#`.
fn fill(cluster: &Cluster, line: &str) {
    let lines = Vec::from_iter((0..ROUNDS).map(|round| line.replace('#', &round.to_string())));
    pipeline::<()>(&mut cluster.connect(0), &lines).unwrap();
}

/// Calls `work(client, round, connection)` for all clients at once, round after round. Returns the results by round and
/// client. No request may fail.
fn in_rounds<T: Send>(
    connections: Vec<Connection>,
    rounds: usize,
    work: impl Fn(usize, usize, &mut Connection) -> RedisResult<T> + Sync,
) -> Vec<Vec<T>> {
    let barrier = Barrier::new(connections.len());
    let results = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for (client, mut connection) in connections.into_iter().enumerate() {
            let (barrier, results, work) = (&barrier, &results, &work);
            scope.spawn(move || {
                for round in 0..rounds {
                    barrier.wait();
                    // To panic here would leave the others at the barrier.
                    let result = work(client, round, &mut connection);
                    results.lock().unwrap().push((round, client, result));
                }
            });
        }
    });
    let mut results = results.into_inner().unwrap();
    results.sort_by_key(|(round, client, _)| (*round, *client));
    let mut by_round = Vec::from_iter((0..rounds).map(|_| Vec::new()));
    for (round, client, result) in results {
        let result =
            result.unwrap_or_else(|error| panic!("round {round}, client {client}: {error}"));
        by_round[round].push(result);
    }
    by_round
}

fn send<T: FromRedisValue>(connection: &mut Connection, line: &str) -> RedisResult<T> {
    command(line).query(connection)
}

fn pipeline<T: FromRedisValue>(
    connection: &mut Connection,
    lines: &[impl AsRef<str>],
) -> RedisResult<T> {
    let mut pipeline = redis::pipe();
    for line in lines {
        pipeline.add_command(command(line.as_ref()));
    }
    pipeline.query(connection)
}

fn command(line: &str) -> redis::Cmd {
    let mut command = redis::Cmd::new();
    command.arg(Vec::from_iter(line.split(' ')));
    command
}

const ROUNDS: usize = 200;

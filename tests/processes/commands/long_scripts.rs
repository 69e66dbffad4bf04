//! Scripts that work through a backlog, with the default settings.

use std::time::Duration;

use quorate::env::{Clock, SystemClock};
use support::{Cluster, PATIENCE, call, eventually, expect};

use crate::deployed::{Deployed, MEMBER, PROXY};

#[test]
#[ignore = "slow: real processes"]
fn a_script_sets_a_hundred_thousand_fields() {
    let (ring, single) = (Deployed::shared(), Cluster::start(1, &[]));
    let source = "for i = 1, 100000 do redis.call('HSET', KEYS[1], 'f' .. i, ARGV[1]) end return redis.call('HLEN', KEYS[1])";
    // From the second run on, the hash is large and stays on its homes.
    for (run, mut client) in [
        ring.connect(PROXY),
        ring.connect(PROXY),
        ring.connect(MEMBER),
        single.connect(0),
    ]
    .into_iter()
    .enumerate()
    {
        let fields = redis::cmd("EVAL")
            .arg(source)
            .arg(1)
            .arg("big")
            .arg(run)
            .query(&mut client);
        assert_eq!(fields, Ok(100_000), "run {run}");
        expect(&mut client, "HGET big f100000", &run.to_string());
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_long_script_holds_up_only_its_key_until_it_is_killed() {
    let cluster = Deployed::own(&[]);
    let (mut looping, mut other) = (cluster.connect(PROXY), cluster.connect(PROXY));
    let endless = b"EVAL \"redis.call('SET', KEYS[1], 1) while true do end\" 1 busy\r\n";
    looping.send_packed_command(endless).unwrap();
    // Longer than a request may take, so the script has left the thread pool, and its locks need their heartbeat.
    let begun = SystemClock.monotonic();
    while begun.elapsed() < Duration::from_millis(1_500) {
        expect(
            &mut other,
            "EVAL redis.call('INCR',KEYS[1])return(redis.call('SET',KEYS[2],1)) 2 a b",
            "ok",
        );
    }
    eventually("it is killed", PATIENCE, || {
        call(&mut other, "SCRIPT KILL").contains("ok")
    });
    assert!(format!("{:?}", looping.recv_response()).contains("killed"));
    expect(&mut other, "EXISTS busy", "0");
}

/// No reader may see one key of a transaction changed, and then the other one unchanged.
#[test]
#[ignore = "slow: real processes"]
fn transactions_of_a_single_node_are_atomic_on_several_threads() {
    let cluster = &Cluster::start(1, &["threads=4"]);
    std::thread::scope(|scope| {
        for worker in 0..6 {
            scope.spawn(move || {
                let mut client = cluster.connect(0);
                for _ in 0..1_500 {
                    let mut get = |key| {
                        redis::cmd("INCRBY")
                            .arg(key)
                            .arg(0)
                            .query::<u64>(&mut client)
                            .unwrap()
                    };
                    let (first, second) = if worker % 2 == 0 {
                        (get("a"), get("b"))
                    } else {
                        (get("b"), get("a"))
                    };
                    assert!(first <= second, "{first}, then {second}");
                    expect(
                        &mut client,
                        "EVAL return(redis.call('INCR','a')-redis.call('INCR','b')) 0",
                        "int(0)",
                    );
                }
            });
        }
    });
    expect(&mut cluster.connect(0), "MGET a b", "9000");
}

//! `--follow` while its source fails over, falls behind or shuts down.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use support::redis_server::Redis;
use support::transfer::{NO_REDIS, run};
use support::{
    Cluster, FEW_PARTITIONS, LOAD_TIMEOUT, PATIENCE, connect, eventually, free_ports, skipped,
};

use super::{
    Follower, Monitored, SOURCE, attempt, await_link, number, replicate, run_all, set_keys,
};

#[test]
#[ignore = "slow: real processes"]
fn a_replica_is_followed_only_while_it_has_a_link() {
    let [Some(primary), Some(replica)] = [SOURCE; 2].map(Redis::start_with) else {
        return skipped("following a replica", NO_REDIS);
    };
    let cluster = node();
    let source = &mut connect(&primary.address);
    set_keys(source, 0..100, "old");
    replicate(&replica, &primary.address);
    let follower = Follower::following(&replica, &cluster, &[]);
    set_keys(source, 100..200, "old");
    follower.assert_complete(source, &cluster);

    let follower = Follower::following(&replica, &cluster, &[]);
    run_all(
        source,
        "CONFIG SET requirepass new;CLIENT KILL TYPE replica",
    );
    set_keys(source, 0..100, "new");
    follower.await_text("without a link to its primary");
    let (text, is_complete) = follower.finish();
    assert!(!is_complete && text.contains("incomplete"), "{text}");
}

#[test]
#[ignore = "slow: real processes"]
fn a_replica_whose_link_has_gone_silent_is_not_trusted() {
    let [Some(primary), Some(replica)] = [SOURCE; 2].map(Redis::start_with) else {
        return skipped("following a replica", NO_REDIS);
    };
    let cluster = node();
    let (address, is_silent) = forward(&primary.address);
    replicate(&replica, &address);
    let follower = Follower::following(&replica, &cluster, &[]);
    is_silent.store(true, Ordering::Relaxed);
    set_keys(&mut connect(&primary.address), 0..100, "new");
    let (text, is_complete) = follower.finish();
    assert!(!is_complete && text.contains("may lack writes"), "{text}");
    await_link(&mut connect(&replica.address), "up");
}

#[test]
#[ignore = "slow: real processes"]
fn it_follows_the_failovers_of_a_sentinel() {
    let Some(mut set) = Monitored::start(Redis::start_with) else {
        return skipped("following a Sentinel", NO_REDIS);
    };
    let cluster = node();
    // A Sentinel closes the connections of a server whose role it changes.
    let former = set.primary().address.clone();
    let former = || connect(&former);
    set_keys(&mut former(), 0..1000, "1");
    let follower = Follower::following(&set.sentinel, &cluster, &[]);
    set.fail_over();
    let source = &mut connect(&set.primary().address);
    set_keys(source, 1000..1500, "1");
    follower.assert_complete(source, &cluster);

    replicate(&set.servers[0], &set.servers[1].address);
    let follower = Follower::following(&set.sentinel, &cluster, &[]);
    let line = "SENTINEL SET cache down-after-milliseconds 1000";
    run::<()>(&mut connect(&set.sentinel.address), line);
    let snapshots = number(&mut former(), "sync_full");
    set.servers.pop();
    follower.await_text("has taken over");
    set_keys(&mut former(), 0..500, "2");
    follower.assert_complete(&mut former(), &cluster);
    // The new primary may have missed one of the Sentinel's messages, which the import has received.
    assert!(number(&mut former(), "sync_full") <= snapshots + 1);
}

#[test]
#[ignore = "slow: real processes"]
fn it_follows_a_failover_in_a_cluster_and_ends_when_slots_move() {
    let buses = [(); 3].map(|()| free_ports(1).to_string());
    let start = |bus: &String| {
        Redis::start_with(&[SOURCE, &["--cluster-enabled", "yes", "--cluster-port", bus]].concat())
    };
    let [Some(low), Some(high), Some(spare)] = buses.each_ref().map(start) else {
        return skipped("following a Redis Cluster", NO_REDIS);
    };
    let mut servers = [&low, &high, &spare].map(|redis| connect(&redis.address));
    let ids = (servers.each_mut()).map(|server| run::<String>(server, "CLUSTER MYID"));
    run::<()>(&mut servers[0], "CLUSTER ADDSLOTSRANGE 0 8191");
    run::<()>(&mut servers[1], "CLUSTER ADDSLOTSRANGE 8192 16383");
    let meet = format!(
        "CLUSTER MEET {} {}",
        low.address.replace(':', " "),
        buses[0]
    );
    (1..3).for_each(|server| run::<()>(&mut servers[server], &meet));
    let replicate = format!("CLUSTER REPLICATE {}", ids[1]);
    for (server, line) in [(2, &*replicate), (0, "SET bar 1"), (1, "SET foo 1")] {
        eventually(line, PATIENCE, || {
            attempt(&mut servers[server], line).is_ok()
        });
    }
    await_link(&mut servers[2], "up");
    let cluster = node();
    let follower = Follower::following(&low, &cluster, &[]);
    eventually("the replica has taken over", PATIENCE, || {
        drop(attempt(&mut servers[2], "CLUSTER FAILOVER"));
        attempt(&mut servers[2], "INCR foo").is_ok()
    });
    let (text, is_complete) = follower.finish();
    assert!(is_complete, "{text}");
    assert_eq!(number(&mut servers[2], "sync_full"), 0);
    let node = &mut cluster.connect(0);
    assert_eq!(run::<Vec<u8>>(node, "MGET bar foo"), [1, 2]);

    let follower = Follower::following(&low, &cluster, &[]);
    let line = format!("CLUSTER SETSLOT 0 NODE {}", ids[2]);
    for server in [2, 0] {
        run::<()>(&mut servers[server], &line);
    }
    follower.assert_fails("slots of the Redis Cluster have moved");
}

#[test]
#[ignore = "slow: real processes"]
fn no_failover_chooses_it_but_wait_counts_it_and_a_shutdown_is_not_held_up() {
    let [Some(first), Some(second)] = [SOURCE; 2].map(Redis::start_with) else {
        return skipped("a failover beside an import", NO_REDIS);
    };
    let cluster = node();
    let source = &mut connect(&first.address);
    let follower = Follower::following(&first, &cluster, &[]);
    run::<()>(source, "SET a 0");
    assert_eq!(run::<u8>(source, "WAIT 1 30000"), 1);
    assert_eq!(run::<u8>(&mut cluster.connect(0), "GET a"), 0);
    // Alone, it would be chosen each time.
    run_all(source, "INCR a;FAILOVER TIMEOUT 1500");
    eventually("the failover has timed out", PATIENCE, || {
        run::<String>(source, "INFO").contains("no-failover")
    });
    run::<()>(source, "INCR a");

    replicate(&second, &first.address);
    run_all(source, "INCR a;FAILOVER");
    await_link(source, "up");
    let source = &mut connect(&second.address);
    run::<()>(source, "INCR a");
    follower.assert_complete(source, &cluster);

    drop(first);
    let _follower = Follower::following(&second, &cluster, &[]);
    run_all(source, "CONFIG SET shutdown-timeout 3600;INCR a");
    source.set_read_timeout(Some(PATIENCE)).unwrap();
    let ended = attempt(source, "SHUTDOWN NOSAVE").unwrap_err();
    assert!(ended.is_connection_dropped(), "{ended}");
}

#[test]
#[ignore = "slow: real processes"]
fn a_user_without_info_is_refused_at_once() {
    let Some(redis) = Redis::start_with(SOURCE) else {
        return skipped("following without INFO", NO_REDIS);
    };
    run::<()>(&mut connect(&redis.address), "ACL SETUSER default -info");
    Follower::start(&redis, &node(), &[]).assert_fails("+info");
}

fn node() -> Cluster {
    Cluster::start(1, &[FEW_PARTITIONS, LOAD_TIMEOUT])
}

/// Another address for a server, and a switch that makes it drop all bytes.
fn forward(server: &str) -> (String, Arc<AtomicBool>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (server, is_silent) = (server.to_owned(), Arc::new(AtomicBool::new(false)));
    let switch = Arc::clone(&is_silent);
    std::thread::spawn(move || {
        for front in listener.incoming().map_while(Result::ok) {
            let back = TcpStream::connect(&server).unwrap();
            for ends in [[&front, &back], [&back, &front]] {
                let [mut from, mut to] = ends.map(|end| end.try_clone().unwrap());
                let is_silent = Arc::clone(&is_silent);
                std::thread::spawn(move || {
                    let mut buffer = [0; 4096];
                    while let Ok(length @ 1..) = from.read(&mut buffer) {
                        if !is_silent.load(Ordering::Relaxed) {
                            drop(to.write_all(&buffer[..length]));
                        }
                    }
                });
            }
        }
    });
    (address, switch)
}

//! Large values: many clients can write and read them at the same time without timeouts.

use std::thread;
use std::time::Duration;

use redis::Commands;
use support::{Cluster, LONG_TIMEOUT, eventually};

/// Regression test: all writes were started at once, so that each of them missed its deadline.
#[test]
#[ignore = "slow: real processes"]
fn large_values_of_many_clients_are_all_written() {
    let cluster = Cluster::start_for_all_load(3, &[]);
    thread::scope(|scope| {
        for client in 0..CLIENTS {
            let cluster = &cluster;
            scope.spawn(move || {
                // All through one node: together they exceed its limit for unfinished requests.
                let mut connection = cluster.connect(0);
                connection.set_read_timeout(Some(TURNS_MAX)).unwrap();
                let value = vec![b'a'; VALUE_BYTES];
                for write in 0..WRITES {
                    let key = format!("large:{client}:{write}");
                    let written: redis::RedisResult<()> = connection.set(&key, &value);
                    assert_eq!(written, Ok(()), "{key}");
                    let length: usize = connection.strlen(&key).unwrap();
                    assert_eq!(length, VALUE_BYTES);
                }
            });
        }
    });
}

/// Regression test: after a restart, the port of the node's last start could be used, where nobody replies.
#[test]
#[ignore = "slow: real processes"]
fn large_values_have_a_connection_of_their_own_also_after_a_restart() {
    let mut cluster = Cluster::start(3, &[LONG_TIMEOUT]);
    let value = vec![b'a'; VALUE_BYTES];
    let are_open = |cluster: &Cluster| {
        let _: () = cluster.connect(0).set("large", &value).unwrap();
        cluster.metric(0, "quorate_peer_background_connections") == Some(2)
    };
    eventually("connections to both", TURNS_MAX, || are_open(&cluster));
    cluster.kill(2);
    cluster.restart(2);
    eventually("connections to both again", TURNS_MAX, || {
        are_open(&cluster)
    });
}

/// Regression test: large values were copied on the thread that serves other requests, sent before the replies to
/// small requests, and had the same short deadline as those.
#[test]
#[ignore = "slow: real processes"]
fn large_values_of_many_clients_are_all_read() {
    let cluster = Cluster::start_for_all_load(3, &[]);
    let value = vec![b'a'; VALUE_BYTES];
    let mut connection = cluster.connect(0);
    connection.set_read_timeout(Some(TURNS_MAX)).unwrap();
    for key in 0..READ_KEYS {
        let _: () = connection.set(format!("large:{key}"), &value).unwrap();
    }
    let _: () = connection.set("small", "value").unwrap();
    thread::scope(|scope| {
        for client in 0..READERS {
            let (cluster, value) = (&cluster, &value);
            scope.spawn(move || {
                let mut connection = cluster.connect(client % 3);
                connection.set_read_timeout(Some(TURNS_MAX)).unwrap();
                let key = format!("large:{}", client % READ_KEYS);
                let read: redis::RedisResult<Vec<u8>> = connection.get(&key);
                assert!(
                    read.as_ref() == Ok(value),
                    "{:?}",
                    read.map(|read| read.len())
                );
                // Large and small values in one reply, in the right order.
                let keys = ["small", &key, "none", &key, "small"];
                let several: Vec<Option<Vec<u8>>> = connection.mget(&keys).unwrap();
                let lengths: Vec<_> = several
                    .iter()
                    .map(|one| one.as_ref().map(Vec::len))
                    .collect();
                let large = Some(VALUE_BYTES);
                assert_eq!(lengths, [Some(5), large, None, large, Some(5)]);
            });
        }
    });
}

#[test]
#[ignore = "slow: real processes"]
fn their_threads_have_the_configured_niceness() {
    let cluster = Cluster::start(1, &["background_nice=19"]);
    let has_it = |thread: std::fs::DirEntry| {
        let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        // Field 19 in proc_pid_stat(5).
        stat.contains("(background)") && stat.split(' ').nth(18) == Some("19")
    };
    eventually("a thread has it", TURNS_MAX, || {
        let threads = std::fs::read_dir(format!("/proc/{}/task", cluster.nodes[0].pid));
        threads.unwrap().flatten().any(has_it)
    });
}

/// Regression test: the text was copied on the thread that serves other requests.
#[test]
#[ignore = "slow: real processes"]
fn a_large_text_is_echoed_alone_and_in_a_transaction() {
    let cluster = Cluster::start(1, &[]);
    let mut connection = cluster.connect(0);
    let text = vec![b'a'; VALUE_BYTES];
    let (before, echoed, after): (String, Vec<u8>, String) = redis::pipe()
        .cmd("PING")
        .cmd("ECHO")
        .arg(&text)
        .cmd("PING")
        .query(&mut connection)
        .unwrap();
    assert_eq!((before.as_str(), after.as_str()), ("PONG", "PONG"));
    assert!(echoed == text, "{} bytes", echoed.len());
    let (echoed, pong): (Vec<u8>, String) = redis::pipe()
        .atomic()
        .cmd("ECHO")
        .arg(&text)
        .cmd("PING")
        .query(&mut connection)
        .unwrap();
    assert!(echoed == text && pong == "PONG", "{} bytes", echoed.len());
}

const CLIENTS: usize = 40;
const WRITES: usize = 1;
const READERS: usize = 12;
const READ_KEYS: usize = 4;
const VALUE_BYTES: usize = 8 * 1024 * 1024;
/// Much longer than all requests take together.
const TURNS_MAX: Duration = Duration::from_secs(120);

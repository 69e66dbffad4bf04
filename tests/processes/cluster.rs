//! A ring of real processes, used through a real Redis client.

use std::time::Duration;

use quorate::env::{Clock, SystemClock};
use redis::{Commands, RedisResult};
use support::{Cluster, PATIENCE, eventually, quorate};

#[test]
#[ignore = "slow: real processes"]
fn without_enough_replicas_writes_fail_with_the_reason_and_reads_go_on() {
    let cluster = Cluster::start(3, &["w=3", "request_timeout=2s"]);
    let mut connection = cluster.connect(0);
    let () = connection.set("before", "value").unwrap();
    cluster.kill(2);
    eventually("the node is seen as gone", PATIENCE, || {
        cluster.reachable(0) == [true, true, false]
    });
    let start = SystemClock.monotonic();
    let refused: RedisResult<()> = connection.set("after", "value");
    assert!(
        start.elapsed() < Duration::from_secs(4),
        "at most the timeout and some patience"
    );
    let text = refused.unwrap_err().to_string();
    assert!(text.contains("2 of 3 acknowledgements"), "{text}");
    assert!(text.contains("may still take effect"), "{text}");
    let read: String = connection.get("before").unwrap();
    assert_eq!(read, "value");
}

#[test]
#[ignore = "slow: real processes"]
fn any_node_serves_keys_of_which_it_is_not_a_home() {
    let cluster = Cluster::start(5, &[]);
    let mut connections: Vec<_> = (0..4).map(|node| cluster.connect(node)).collect();
    for number in 0..400usize {
        let () = connections[number % 4].set(number, number).unwrap();
    }
    cluster.kill(4);
    for number in 0..400usize {
        let value: Option<usize> = connections[(number + 1) % 4].get(number).unwrap();
        assert_eq!(value, Some(number));
        let () = connections[number % 4].set(number, number + 1).unwrap();
    }
    let socket = cluster.nodes[0].socket.to_str().unwrap();
    let output = quorate(&["ring", "owners", "7", "--json", "--socket", socket]);
    let owners: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(owners["homes"].as_array().unwrap().len(), 3);
    assert_eq!(owners["stand_ins"].as_array().unwrap().len(), 2);
}

/// A single node hashes the keys of a pipeline ahead of time, once it holds some megabytes.
#[test]
#[ignore = "slow: real processes"]
fn a_pipeline_that_changes_its_database_finds_its_own_keys() {
    let cluster = Cluster::start(1, &[]);
    let mut connection = cluster.connect(0);
    let () = connection.set("long", vec![b'v'; 3 << 20]).unwrap();
    let (mut pipeline, mut expected) = (redis::pipe(), Vec::new());
    for key in 0..500 {
        if key % 7 == 0 {
            pipeline.cmd("SELECT").arg(key / 7 % 3).ignore();
        }
        if key % 11 == 0 {
            pipeline.cmd("PING").ignore();
        }
        pipeline.set(key, key).ignore().get(key);
        expected.push(key);
    }
    assert_eq!(pipeline.query(&mut connection), Ok(expected));
    for key in 0..500 {
        let mut select = redis::cmd("SELECT");
        select.arg(key / 7 % 3).exec(&mut connection).unwrap();
        assert_eq!(connection.get(key), Ok(key));
    }
}

#[test]
#[ignore = "slow: real processes"]
fn pipelines_and_transactions_keep_the_order_of_each_key() {
    for nodes in [1, 3] {
        let cluster = Cluster::start(nodes, &[]);
        let mut connection = cluster.connect(0);
        let replies: (String, i64, String, i64, Option<String>, i64, i64) = redis::pipe()
            .set("k", "1")
            .ignore()
            .get("k")
            .expire("k", 100)
            .get("k")
            .del("k")
            .get("k")
            .exists("k")
            .del("k")
            .query(&mut connection)
            .unwrap();
        assert_eq!(
            replies,
            ("1".to_owned(), 1, "1".to_owned(), 1, None, 0, 0),
            "{nodes} nodes"
        );
        let replies: (String, String, i64) = redis::pipe()
            .atomic()
            .set("t", "x")
            .ignore()
            .get("t")
            .set("t", "y")
            .ignore()
            .get("t")
            .exists("t")
            .query(&mut connection)
            .unwrap();
        assert_eq!(replies, ("x".to_owned(), "y".to_owned(), 1));
        for value in 0..50 {
            let mut pipe = redis::pipe();
            (0..20).for_each(|i| _ = pipe.set("same", value * 20 + i).ignore());
            let (last,): (i64,) = pipe.get("same").query(&mut connection).unwrap();
            assert_eq!(last, value * 20 + 19);
        }
    }
}

#[test]
#[ignore = "slow: real processes"]
fn expiry_is_the_same_for_all_nodes() {
    let cluster = Cluster::start(3, &[]);
    let (mut a, mut b) = (cluster.connect(0), cluster.connect(1));
    let () = a.pset_ex("short", "value", 1_500).unwrap();
    let () = a.set("long", "value").unwrap();
    let left: i64 = b.pttl("short").unwrap();
    // The clock of a node may be some milliseconds ahead: it follows the others.
    assert!((1..=1_550).contains(&left), "{left}");
    eventually("it expires", PATIENCE, || {
        b.get::<_, Option<String>>("short").unwrap().is_none()
    });
    for node in 0..3 {
        let value: Option<String> = cluster.connect(node).get("short").unwrap();
        assert_eq!(value, None);
    }
    assert_eq!(b.ttl::<_, i64>("long").unwrap(), -1);
    assert_eq!(b.ttl::<_, i64>("absent").unwrap(), -2);
    assert!(b.expire::<_, bool>("long", 100).unwrap());
    assert!(!b.expire::<_, bool>("absent", 100).unwrap());
    assert!((99..=100).contains(&a.ttl::<_, i64>("long").unwrap()));
    assert!(a.persist::<_, bool>("long").unwrap());
    assert!(!a.persist::<_, bool>("long").unwrap());
    assert_eq!(b.ttl::<_, i64>("long").unwrap(), -1);
    // An expiry in the past deletes the key.
    assert!(a.expire_at::<_, bool>("long", 1).unwrap());
    assert!(!b.exists::<_, bool>("long").unwrap());
}

#[test]
#[ignore = "slow: real processes"]
fn dev_stops_its_nodes_and_exits_successfully() {
    let mut cluster = Cluster::start(3, &[]);
    let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.resp.clone()).collect();
    assert_eq!(cluster.stop(), Some(0));
    for address in addresses {
        assert!(
            std::net::TcpStream::connect(&address).is_err(),
            "{address} still listens"
        );
    }
}

#[test]
#[ignore = "slow: real processes"]
fn the_admin_commands_read_and_write_keys() {
    let cluster = Cluster::start(3, &[]);
    let socket = |node: usize| cluster.nodes[node].socket.to_str().unwrap();
    assert!(
        quorate(&["set", "greeting", "hello", "--socket", socket(0)])
            .status
            .success()
    );
    let got = quorate(&["get", "greeting", "--socket", socket(1)]);
    assert_eq!(got.stdout, b"hello");
    let value: String = cluster.connect(2).get("greeting").unwrap();
    assert_eq!(value, "hello");
    assert_eq!(
        quorate(&["del", "greeting", "--socket", socket(2)]).stdout,
        b"1\n"
    );
    let gone = quorate(&["get", "greeting", "--socket", socket(0)]);
    assert_eq!(gone.status.code(), Some(1));
    assert_eq!(
        quorate(&["ring", "status", "--what"]).status.code(),
        Some(2)
    );
}

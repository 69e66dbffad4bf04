//! The first requests after the restart of a single node, while its image is being restored.

use std::net::TcpListener;
use std::thread;

use quorate::{Certificates, Node};
use redis::{Commands, Connection, Value};
use support::{Cluster, LONG_TIMEOUT, PATIENCE, SCRIPT_TIMEOUT, certificates, free_ports};

use crate::operation::takeover::{activate, take_over};

#[test]
#[ignore = "slow: real processes"]
fn requests_that_wait_at_the_socket_see_the_saved_values() {
    let mut cluster = filled("persist=shutdown");
    cluster.end(0);
    let held = TcpListener::bind(&cluster.nodes[0].resp).unwrap();
    let cases = [
        ("GET 1", Value::BulkString(b"100".into())),
        ("INCR 2", Value::Int(101)),
        ("SET 3 other NX", Value::Nil),
        ("EXISTS 4 5 6", Value::Int(3)),
        ("EXPIRE 7 1000", Value::Int(1)),
        ("STRLEN 8", Value::Int(3)),
        ("MSETNX 9 a 10 b", Value::Int(0)),
        (
            "EVAL return(redis.call('incr',KEYS[1])) 1 11",
            Value::Int(101),
        ),
        (
            "KEYS 12",
            Value::Array(vec![Value::BulkString(b"12".into())]),
        ),
        ("SET 13 new", Value::Okay),
        ("DEL 14", Value::Int(1)),
    ];
    let address = &cluster.nodes[0].resp.clone();
    thread::scope(|scope| {
        for (line, expected) in cases {
            scope.spawn(move || {
                assert_eq!(
                    run(&mut support::connect(address), line),
                    expected,
                    "{line}"
                );
            });
        }
        activate(&mut cluster, 0, &held);
    });
    let client = &mut cluster.connect(0);
    assert_eq!(run(client, "DBSIZE"), Value::Int(KEYS - 1));
    let values = ["101", "100", "new"].map(str::to_owned);
    assert_eq!(client.mget(&[2, 3, 13]), Ok(values));
}

#[test]
#[ignore = "slow: real processes"]
fn a_counter_loses_nothing_across_take_overs() {
    let mut cluster = filled("persist=off");
    let mut client = cluster.connect(0);
    thread::scope(|scope| {
        let replacing = scope.spawn(|| (0..3).for_each(|_| take_over(&mut cluster, 0)));
        for expected in (101_u64..).take_while(|_| !replacing.is_finished()) {
            assert_eq!(client.incr(0, 1), Ok(expected));
        }
    });
    assert_eq!(run(&mut client, "DBSIZE"), Value::Int(KEYS));
}

#[tokio::test]
#[ignore = "slow: real time"]
async fn an_embedded_node_counts_on_as_soon_as_it_has_started() {
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path(), "shop", &["app"]);
    let builder = Node::builder(Certificates::read(dir.path(), "app").unwrap())
        .set("quic_listen", format!("127.0.0.1:{}", free_ports(1) + 100))
        .set("data_dir", dir.path().join("data").display())
        .set("request_timeout", "6s")
        .set("persist", "shutdown")
        .set("n", 1);
    for expected in 1..=3 {
        let node = builder.clone().start().await.unwrap();
        assert_eq!(node.increment("starts", 1).await, Ok(expected));
        node.stop(PATIENCE).await;
    }
}

/// A node whose keys all have the value 100.
fn filled(persist: &str) -> Cluster {
    let cluster = Cluster::start_for_load(1, &[persist, LONG_TIMEOUT, SCRIPT_TIMEOUT]);
    let mut client = cluster.connect(0);
    for pairs in Vec::from_iter((0..KEYS).map(|key| (key, 100))).chunks(100) {
        let () = client.mset(pairs).unwrap();
    }
    cluster
}

fn run(client: &mut Connection, line: &str) -> Value {
    redis::Cmd::new()
        .arg(Vec::from_iter(line.split(' ')))
        .query(client)
        .expect(line)
}

const KEYS: i64 = 100_000;

//! Read leases: repeated reads stay on the node, and are never stale, whatever happens to a holder or a home.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use redis::{Commands, Connection, Value};
use support::{
    Cluster, FEW_PARTITIONS, LOAD_TIMEOUT, PATIENCE, eventually, http_get, signal, suspend,
};

use crate::relay::Relay;

/// With three homes per key, one member holds a copy without being a home.
const MEMBERS: u16 = 4;
/// A home of most keys, and a holder of all.
const HOME: usize = 3;
const PROXY: usize = 4;
const KEYS: usize = 8;

fn with_proxy(settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::start_for_load(
        MEMBERS,
        &[&[LOAD_TIMEOUT, FEW_PARTITIONS], settings].concat(),
    );
    cluster.join_with(1, &[("QUORATE_ROLE", "proxy")]);
    cluster
}

fn until_ready(cluster: &Cluster) {
    for node in &cluster.nodes {
        eventually("it is ready", PATIENCE, || {
            http_get(&node.http, "/readyz").is_some_and(|page| page.contains("200 OK"))
        });
    }
}

fn local_reads(cluster: &Cluster, node: usize) -> u64 {
    cluster.metric(node, "quorate_local_reads_total").unwrap()
}

pub(crate) fn call(connection: &mut Connection, command: &str) -> Value {
    redis::Cmd::new()
        .arg(Vec::from_iter(command.split(' ')))
        .query(connection)
        .unwrap()
}

/// Repeats a read until the node answers it by itself. Each reply must be the expected one.
pub(crate) fn until_local(cluster: &Cluster, node: usize, read: &str, expected: &Value) {
    let (mut connection, before) = (cluster.connect(node), local_reads(cluster, node));
    eventually(&format!("{read} is local on node {node}"), PATIENCE, || {
        for _ in 0..8 {
            assert_eq!(
                call(&mut connection, read),
                *expected,
                "{read} on node {node}"
            );
        }
        local_reads(cluster, node) > before
    });
}

#[test]
#[ignore = "slow: real processes"]
fn repeated_reads_are_local_until_the_key_changes() {
    let cluster = with_proxy(&["keyspace_local=x:=off"]);
    until_ready(&cluster);
    let text = |text: &str| Value::BulkString(text.into());
    let pair = |one, other| Value::Array(vec![text(one), text(other)]);
    let mut writer = cluster.connect(0);
    for (write, read, expected) in [
        ("PING", "GET a", Value::Nil),
        ("SET a 1", "GET a", text("1")),
        ("INCR a", "GET a", text("2")),
        ("MSET a 3 b 4", "MGET a b", pair("3", "4")),
        ("RENAME b a", "GET a", text("4")),
        ("DEL a", "GET a", Value::Nil),
        ("HSET h f 1", "HGET h f", text("1")),
        ("HSET h f 2", "HGETALL h", pair("f", "2")),
        ("FLUSHALL", "HGET h f", Value::Nil),
        ("SET a 5 EX 1000", "GET a", text("5")),
    ] {
        call(&mut writer, write);
        (0..=PROXY)
            .rev()
            .for_each(|node| until_local(&cluster, node, read, &expected));
    }

    let mut readers = Vec::from_iter((0..=PROXY).map(|node| cluster.connect(node)));
    call(&mut writer, "PEXPIRE a 2000");
    call(&mut writer, "SET x:later 1 PX 2100");
    eventually("it has expired", PATIENCE, || {
        let has_expired = call(&mut writer, "GET x:later") == Value::Nil;
        for reader in &mut readers {
            assert!(call(reader, "GET a") == Value::Nil || !has_expired);
        }
        has_expired
    });

    call(&mut writer, "SET x:a 1");
    for (node, reader) in readers.iter_mut().enumerate() {
        let before = local_reads(&cluster, node);
        (0..30).for_each(|_| assert_eq!(call(reader, "GET x:a"), text("1")));
        assert_eq!(local_reads(&cluster, node), before, "node {node}");
    }
}

/// The keys are numbers, and their values only grow.
#[derive(Default)]
struct Progress {
    acknowledged: [AtomicU64; KEYS],
    is_over: AtomicBool,
}

/// One reader on each node, and writers on two.
struct Load {
    progress: Arc<Progress>,
    readers: Vec<JoinHandle<()>>,
    writers: [Connection; 2],
}

impl Load {
    /// Only requests through `victim` may fail.
    fn start(cluster: &Cluster, victim: usize) -> Self {
        let writers = [cluster.connect(0), cluster.connect(1)];
        let mut load = Self {
            progress: Arc::default(),
            readers: Vec::new(),
            writers,
        };
        (0..KEYS).for_each(|key| load.writers[0].set(key, 0).unwrap());
        for node in 0..=PROXY {
            let (progress, mut connection) = (Arc::clone(&load.progress), cluster.connect(node));
            load.readers.push(std::thread::spawn(move || {
                for key in (0..KEYS)
                    .cycle()
                    .take_while(|_| !progress.is_over.load(Ordering::SeqCst))
                {
                    let least = progress.acknowledged[key].load(Ordering::SeqCst);
                    match connection.get::<_, Option<u64>>(key) {
                        Ok(value) => assert!(
                            value >= Some(least),
                            "node {node}, key {key}: {value:?} after {least}"
                        ),
                        Err(error) => assert_eq!(node, victim, "{error}"),
                    }
                    std::thread::sleep(Duration::from_millis(2));
                }
            }));
        }
        load
    }

    /// Changes a key by a plain write or an update, and returns its value.
    fn write(&mut self, key: usize) -> u64 {
        let (acknowledged, writer) = (
            &self.progress.acknowledged[key],
            &mut self.writers[key / 2 % 2],
        );
        let next = acknowledged.load(Ordering::SeqCst) + 1;
        if key.is_multiple_of(2) {
            writer.set::<_, _, ()>(key, next).unwrap();
        } else {
            assert_eq!(writer.incr::<_, _, u64>(key, 1).unwrap(), next);
        }
        acknowledged.store(next, Ordering::SeqCst);
        next
    }

    /// Changes all keys, and waits until the nodes serve them by themselves again.
    fn round(&mut self, cluster: &Cluster, except: Option<usize>) {
        (0..KEYS).for_each(|key| _ = self.write(key));
        let nodes = (0..=PROXY).filter(|node| Some(*node) != except);
        for (node, before) in Vec::from_iter(nodes.map(|node| (node, local_reads(cluster, node)))) {
            eventually(&format!("node {node} reads locally"), PATIENCE, || {
                assert!(
                    !self.readers[node].is_finished(),
                    "the reader of node {node} has failed"
                );
                local_reads(cluster, node) >= before + 3 * KEYS as u64
            });
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.progress.is_over.store(true, Ordering::SeqCst);
        if !std::thread::panicking() {
            self.readers
                .drain(..)
                .for_each(|reader| reader.join().unwrap());
        }
    }
}

/// Interrupts a node while it holds leases. It gets a read right after the first write that it has missed.
fn survive(cluster: &Cluster, victim: usize, interrupt: impl Fn(), resume: impl Fn()) {
    let mut load = Load::start(cluster, victim);
    load.round(cluster, None);
    // Only the first write waits for the lease: once a plain one, once an update.
    for key in [0, 1] {
        let mut probe = cluster.connect(victim);
        interrupt();
        let written = load.write(key);
        probe
            .send_packed_command(&redis::cmd("GET").arg(key).get_packed_command())
            .unwrap();
        load.round(cluster, Some(victim));
        resume();
        if let Ok(reply) = probe.recv_response().unwrap().extract_error() {
            let fresh =
                [written, written + 1].map(|value| Value::BulkString(value.to_string().into()));
            assert!(
                fresh.contains(&reply),
                "node {victim}: {reply:?} after {written}"
            );
        }
        until_ready(cluster);
        load.round(cluster, None);
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_paused_holder_or_home_fails_nothing_and_resumes_without_old_values() {
    let cluster = with_proxy(&[]);
    until_ready(&cluster);
    for victim in [PROXY, HOME] {
        let pid = cluster.nodes[victim].pid;
        survive(&cluster, victim, || suspend(pid), || signal(pid, "-CONT"));
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_holder_or_home_that_is_cut_off_fails_nothing_and_serves_no_old_value() {
    let (mut cluster, relay) = (with_proxy(&[]), Relay::default());
    // The ring begins again, with nodes that know each other only through the relay.
    let addresses = Vec::from_iter(cluster.nodes.iter().map(|node| relay.add(&node.quic)));
    (0..=PROXY).for_each(|node| cluster.kill(node));
    for (node, address) in addresses.iter().enumerate() {
        let settings = [
            (
                "QUORATE_ROLE",
                if node == PROXY { "proxy" } else { "member" },
            ),
            ("QUORATE_QUIC_ADVERTISE", address),
            ("QUORATE_SEEDS", &addresses[..PROXY].join(",")),
        ];
        cluster.empty(node);
        cluster.restart_with(node, &settings);
    }
    until_ready(&cluster);
    for victim in [PROXY, HOME] {
        let resume = || {
            let read = cluster.connect(victim).get::<_, Value>(0);
            assert!(
                read.is_err(),
                "node {victim} is cut off, but has read {read:?}"
            );
            relay.cut_off(None);
        };
        survive(
            &cluster,
            victim,
            || relay.cut_off(Some(&cluster.nodes[victim].quic)),
            resume,
        );
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_killed_holder_or_home_fails_nothing() {
    let mut cluster = with_proxy(&[]);
    until_ready(&cluster);
    for (victim, role) in [(PROXY, "proxy"), (HOME, "member")] {
        let mut load = Load::start(&cluster, victim);
        load.round(&cluster, None);
        cluster.kill(victim);
        load.round(&cluster, Some(victim));
        cluster.restart_with(victim, &[("QUORATE_ROLE", role)]);
        (0..3).for_each(|_| load.round(&cluster, Some(victim)));
        until_ready(&cluster);
        let written = Value::BulkString(load.write(0).to_string().into());
        until_local(&cluster, victim, "GET 0", &written);
    }
}

//! Clients that send commands and do not read the replies.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use quorate::env::{Clock, SystemClock};
use quorate::resp::decode;
use redis::Commands;
use support::{Cluster, LONG_TIMEOUT, PATIENCE, eventually, signal};

const MIB: u64 = 1024 * 1024;
/// Enough for a busy machine, and far less than `unread_timeout`: a client that had to wait for those that do not read
/// would miss it. `tests/hostile` checks how short the waits are.
const SERVED_WITHIN: Duration = Duration::from_secs(10);

fn settled(nodes: u16, settings: &[&str]) -> Cluster {
    let cluster = Cluster::start(nodes, &[settings, &[LONG_TIMEOUT]].concat());
    eventually("the nodes are ready", PATIENCE, || cluster.settled());
    let value = vec![b'v'; 1024 * 1024];
    cluster.connect(0).set::<_, _, ()>("m", value).unwrap();
    cluster
}

/// The resident memory of a process in bytes.
fn resident(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status
        .lines()
        .find(|line| line.starts_with("VmRSS:"))
        .unwrap();
    let kib: u64 = line.split_whitespace().nth(1).unwrap().parse().unwrap();
    kib * 1024
}

/// Connects and sends a request without reading the reply.
fn send(address: &str, request: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(request).unwrap();
    stream
}

fn mget(count: usize) -> Vec<u8> {
    let mut request = format!("*{}\r\n$4\r\nMGET\r\n", count + 1).into_bytes();
    request.extend(b"$1\r\nm\r\n".repeat(count));
    request
}

const GET: &[u8] = b"*2\r\n$3\r\nGET\r\n$1\r\nm\r\n";

/// For three seconds, checks that memory does not grow and that other clients are served.
fn watch(cluster: &Cluster, before: u64, growth_max: u64) {
    let mut canary = cluster.connect(0);
    canary.set::<_, _, ()>("canary", 1).unwrap();
    canary.set_read_timeout(Some(SERVED_WITHIN)).unwrap();
    let start = SystemClock.monotonic();
    while start.elapsed() < Duration::from_secs(3) {
        let read = canary.get::<_, u64>("canary");
        assert_eq!(read, Ok(1), "another client is served");
        let grown = resident(cluster.nodes[0].pid).saturating_sub(before);
        assert!(grown < growth_max, "{} MiB more", grown / MIB);
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Regression test, for nodes that read from each other and for a single node.
#[test]
#[ignore = "slow: real processes"]
fn a_reply_of_many_long_values_is_not_held_in_memory() {
    for nodes in [3, 1] {
        let cluster = settled(nodes, &[]);
        let before = resident(cluster.nodes[0].pid);
        let mut stream = send(&cluster.nodes[0].resp, &mget(400));
        watch(&cluster, before, 100 * MIB);
        // A client that starts to read late gets the whole reply.
        let mut reply = Vec::new();
        let mut bytes = vec![0; 1024 * 1024];
        let whole = 400 * (1024 * 1024 + "$1048576\r\n\r\n".len()) + "*400\r\n".len();
        while reply.len() < whole {
            let count = stream.read(&mut bytes).unwrap();
            assert!(count > 0, "closed after {} bytes", reply.len());
            reply.extend(&bytes[..count]);
        }
        let (_, length) = decode(&reply).unwrap().unwrap();
        assert_eq!((length, reply.len()), (whole, whole));
        let grown = resident(cluster.nodes[0].pid).saturating_sub(before);
        assert!(grown < 100 * MIB, "{} MiB more", grown / MIB);
    }
}

/// Regression test: the node waited for the client to read, and the client for the node.
#[test]
#[ignore = "slow: real processes"]
fn a_long_pipeline_is_sent_before_its_first_reply_is_read() {
    let cluster = settled(1, &["max_memory=2GiB"]);
    let texts: Vec<String> = (0..50_000).map(|number| format!("{number:1000}")).collect();
    let mut pipeline = redis::pipe();
    texts
        .iter()
        .for_each(|text| _ = pipeline.cmd("ECHO").arg(text));
    let replies: Vec<String> = pipeline.query(&mut cluster.connect(0)).unwrap();
    assert!(replies == texts);
}

/// 20 clients that request 100 values each.
#[test]
#[ignore = "slow: real processes"]
fn pipelines_that_are_not_read_do_not_fill_the_memory() {
    for nodes in [3, 1] {
        let cluster = settled(nodes, &[]);
        let before = resident(cluster.nodes[0].pid);
        let clients: Vec<_> = (0..20)
            .map(|_| send(&cluster.nodes[0].resp, &GET.repeat(100)))
            .collect();
        watch(&cluster, before, 150 * MIB);
        drop(clients);
    }
}

/// Regression test: the client stayed in the list, and its replies stayed in memory.
#[test]
#[ignore = "slow: real processes"]
fn a_client_that_does_not_read_can_be_killed() {
    let cluster = settled(3, &[]);
    let victim = send(&cluster.nodes[0].resp, &GET.repeat(100));
    let address = victim.local_addr().unwrap().to_string();
    let mut admin = cluster.connect(0);
    let mut list = || -> String {
        let list = redis::cmd("CLIENT").arg("LIST").query(&mut admin);
        list.unwrap()
    };
    eventually("it is connected", PATIENCE, || list().contains(&address));
    std::thread::sleep(Duration::from_millis(500));
    let mut killer = cluster.connect(0);
    let killed: u64 = redis::cmd("CLIENT")
        .arg(&["KILL", "ADDR", &address])
        .query(&mut killer)
        .unwrap();
    assert_eq!(killed, 1);
    eventually("it is gone", Duration::from_secs(10), || {
        !list().contains(&address)
    });
}

/// Regression test: such a connection was kept forever.
#[test]
#[ignore = "slow: real processes"]
fn a_client_that_reads_nothing_for_too_long_is_closed() {
    let cluster = settled(1, &["unread_timeout=300ms"]);
    let victim = send(&cluster.nodes[0].resp, &GET.repeat(100));
    eventually("it is closed", PATIENCE, || {
        cluster.metric(0, "quorate_unread_closed_total") == Some(1)
    });
    drop(victim);
}

/// Regression test: the shutdown of the node waited for the client.
#[test]
#[ignore = "slow: real processes"]
fn a_node_does_not_wait_for_a_client_that_does_not_read_when_it_stops() {
    let cluster = settled(1, &["shutdown_timeout=50s"]);
    let _victim = send(&cluster.nodes[0].resp, &GET.repeat(100));
    std::thread::sleep(Duration::from_millis(500));
    signal(cluster.nodes[0].pid, "-TERM");
    eventually("it has stopped", Duration::from_secs(20), || {
        TcpStream::connect(&cluster.nodes[0].http).is_err()
    });
}

/// Regression test: the node processed new input before it checked whether the client had been killed.
#[test]
#[ignore = "slow: real processes"]
fn a_client_that_never_stops_sending_can_be_killed() {
    let cluster = settled(1, &[]);
    let mut victim = TcpStream::connect(&cluster.nodes[0].resp).unwrap();
    let address = victim.local_addr().unwrap().to_string();
    let mut reader = victim.try_clone().unwrap();
    let reading = std::thread::spawn(move || {
        let mut bytes = vec![0; 65_536];
        while reader.read(&mut bytes).is_ok_and(|count| count > 0) {}
    });
    let sending = std::thread::spawn(move || {
        let pings = b"PING\r\n".repeat(10_000);
        while victim.write_all(&pings).is_ok() {}
    });
    let mut admin = cluster.connect(0);
    eventually("it is killed", PATIENCE, || {
        let mut kill = redis::cmd("CLIENT");
        kill.arg(&["KILL", "ADDR", &address]);
        kill.query::<u64>(&mut admin).unwrap() == 1
    });
    eventually("it is closed", Duration::from_secs(20), || {
        sending.is_finished() && reading.is_finished()
    });
}

/// A request of some ten kilobytes has a reply of gigabytes. Regression test: the whole reply was built before any
/// of it was sent.
#[test]
#[ignore = "slow: real processes"]
fn a_reply_that_has_one_field_many_times_is_not_held_in_memory() {
    for nodes in [3, 1] {
        let cluster = settled(nodes, &[]);
        let mut client = cluster.connect(0);
        client
            .hset::<_, _, _, ()>("h", "f", vec![b'v'; 1024 * 1024])
            .unwrap();
        let before = resident(cluster.nodes[0].pid);
        let mut request = b"*4002\r\n$5\r\nHMGET\r\n$1\r\nh\r\n".to_vec();
        request.extend(b"$1\r\nf\r\n".repeat(4_000));
        let mut stream = send(&cluster.nodes[0].resp, &request);
        watch(&cluster, before, 100 * MIB);
        let mut start = [0; 17];
        stream.read_exact(&mut start).unwrap();
        assert_eq!(&start[..], b"*4000\r\n$1048576\r\n".get(..17).unwrap());
    }
}

/// 48 clients read one long value each over a slow connection. Together their replies exceed the limit for unread
/// data. Regression test: the client with the oldest read was closed, although all of them continued to read.
#[test]
#[ignore = "slow: real processes"]
fn clients_that_read_slowly_get_their_whole_replies() {
    const BYTES: usize = 16 * 1024 * 1024;
    let cluster = settled(1, &[]);
    let long = vec![b'l'; BYTES];
    cluster.connect(0).set::<_, _, ()>("long", long).unwrap();
    let before = resident(cluster.nodes[0].pid);
    let readers: Vec<_> = (0..48)
        .map(|_| {
            let mut stream = TcpStream::connect(&cluster.nodes[0].resp).unwrap();
            stream.set_read_timeout(Some(PATIENCE)).unwrap();
            // With a larger buffer, the kernel would accept the whole reply before it is read.
            let socket = socket2::SockRef::from(&stream);
            socket.set_recv_buffer_size(128 * 1024).unwrap();
            stream.write_all(b"GET long\r\n").unwrap();
            std::thread::spawn(move || {
                let (mut read, mut bytes) = (0, vec![0; 1024 * 1024]);
                while read < BYTES {
                    std::thread::sleep(Duration::from_millis(5));
                    match stream.read(&mut bytes) {
                        Ok(0) | Err(_) => break,
                        Ok(count) => read += count,
                    }
                }
                read
            })
        })
        .collect();
    watch(&cluster, before, 350 * MIB);
    for reader in readers {
        let read = reader.join().unwrap();
        assert!(read >= BYTES, "closed after {read} bytes");
    }
}

/// Regression test with a hash of short fields: for each client, the reply took ten times as much memory as the
/// stored hash.
#[test]
#[ignore = "slow: real processes"]
fn a_hash_that_is_not_read_is_held_in_its_stored_form() {
    let cluster = settled(1, &[]);
    let mut client = cluster.connect(0);
    let fields: Vec<_> = (0..50_000).map(|field| (field, "v")).collect();
    client.hset_multiple::<_, _, _, ()>("h", &fields).unwrap();
    let before = resident(cluster.nodes[0].pid);
    let clients: Vec<_> = (0..80)
        .map(|_| send(&cluster.nodes[0].resp, &b"HGETALL h\r\n".repeat(4)))
        .collect();
    watch(&cluster, before, 250 * MIB);
    drop(clients);
}

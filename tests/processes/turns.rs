//! Commands of a client end with its connection, and the client gets its replies before the connection is closed.

use std::io::{Read, Write};
use std::net::TcpStream;

use redis::Commands;
use support::{Cluster, PATIENCE, eventually};

fn settled() -> Cluster {
    let cluster = Cluster::start(1, &[]);
    eventually("the node is ready", PATIENCE, || cluster.settled());
    cluster
}

/// A client, and its id.
fn client(cluster: &Cluster) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(&cluster.nodes[0].resp).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(b"CLIENT ID\r\n").unwrap();
    let mut line = String::new();
    while !line.ends_with("\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        line.push(char::from(byte[0]));
    }
    let id = line.trim().trim_start_matches(':').to_owned();
    (stream, id)
}

/// As in Redis: commands before `CLIENT KILL` get their replies, and commands after it are not executed.
#[test]
#[ignore = "slow: real processes"]
fn a_client_that_kills_itself_reads_its_replies() {
    let cluster = settled();
    for form in [
        format!("ID {} SKIPME no", 0),
        "ADDR {} SKIPME no".to_owned(),
    ] {
        let (mut stream, id) = client(&cluster);
        let address = stream.local_addr().unwrap().to_string();
        let form = form
            .replace("ID 0", &format!("ID {id}"))
            .replace("{}", &address);
        let commands = format!("SET b 2\r\nCLIENT KILL {form}\r\nSET c 3\r\n");
        stream.write_all(commands.as_bytes()).unwrap();
        let mut replies = String::new();
        stream.read_to_string(&mut replies).unwrap();
        assert_eq!(replies, "+OK\r\n:1\r\n", "{form}");
        let held: Option<String> = cluster.connect(0).get("c").unwrap();
        assert_eq!(held, None);
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_command_that_is_too_big_gets_no_reply_when_replies_are_off() {
    let cluster = settled();
    let (mut stream, _) = client(&cluster);
    let value = vec![b'v'; 17 * 1024 * 1024];
    let mut large = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n", value.len()).into_bytes();
    large.extend(value);
    large.extend(b"\r\n");
    stream.write_all(b"CLIENT REPLY OFF\r\n").unwrap();
    stream.write_all(&large).unwrap();
    stream
        .write_all(b"CLIENT REPLY ON\r\nCLIENT REPLY SKIP\r\n")
        .unwrap();
    stream.write_all(&large).unwrap();
    stream.write_all(b"PING\r\n").unwrap();
    let mut replies = [0; 12];
    stream.read_exact(&mut replies).unwrap();
    assert_eq!(&replies, b"+OK\r\n+PONG\r\n");
}

/// Each of the scripts runs until it is killed: together they would take many minutes.
#[test]
#[ignore = "slow: real processes"]
fn a_transaction_ends_with_its_client_although_replies_are_off() {
    let cluster = Cluster::start(1, &["script_timeout=100ms"]);
    eventually("the node is ready", PATIENCE, || cluster.settled());
    let (mut stream, id) = client(&cluster);
    let mut commands = b"CLIENT REPLY OFF\r\nMULTI\r\n".to_vec();
    let script = b"EVAL \"while true do end\" 1 k\r\n";
    commands.extend(script.repeat(20_000));
    commands.extend(b"EXEC\r\n");
    stream.write_all(&commands).unwrap();
    let mut admin = cluster.connect(0);
    let mut list = || -> String {
        let list = redis::cmd("CLIENT").arg("LIST").query(&mut admin);
        list.unwrap()
    };
    let is_open = |list: &str| list.contains(&format!("id={id} "));
    assert!(is_open(&list()));
    // Wait until the scripts have started.
    std::thread::sleep(std::time::Duration::from_secs(1));
    let mut killer = cluster.connect(0);
    let mut kill = redis::cmd("CLIENT");
    let killed: u32 = kill
        .arg("KILL")
        .arg("ID")
        .arg(&id)
        .query(&mut killer)
        .unwrap();
    assert_eq!(killed, 1);
    eventually("the client is gone", PATIENCE, || !is_open(&list()));
}

/// Regression test for transactions that consist mostly of errors.
#[test]
#[ignore = "slow: real processes"]
fn a_transaction_of_many_errors_has_them_all_in_order() {
    let cluster = settled();
    let (mut stream, _) = client(&cluster);
    let mut commands = b"MULTI\r\n".to_vec();
    commands.extend(b"SELECT x\r\nPING\r\n".repeat(2_000));
    commands.extend(b"EXEC\r\nECHO end\r\n");
    stream.write_all(&commands).unwrap();
    let mut replies = String::new();
    while !replies.ends_with("$3\r\nend\r\n") {
        let mut bytes = [0; 65_536];
        let count = stream.read(&mut bytes).unwrap();
        assert!(count > 0);
        replies.push_str(std::str::from_utf8(&bytes[..count]).unwrap());
    }
    let (_, replies) = replies.split_once("*4000\r\n").unwrap();
    let lines: Vec<&str> = replies.lines().collect();
    assert_eq!(lines.len(), 4_002);
    let is_right = |(place, line): (usize, &&str)| match place % 2 {
        0 => line.starts_with("-ERR"),
        _ => *line == "+PONG",
    };
    assert!(lines[..4_000].iter().enumerate().all(is_right));
}

/// As in Redis. Regression test: the reply was not sent, and the client waited for it forever.
#[test]
#[ignore = "slow: real processes"]
fn a_reset_gets_a_reply_although_replies_are_off() {
    let cluster = settled();
    let (mut stream, _) = client(&cluster);
    stream
        .write_all(b"CLIENT REPLY OFF\r\nPING\r\nRESET\r\nPING\r\n")
        .unwrap();
    let mut replies = [0; 15];
    stream.read_exact(&mut replies).unwrap();
    assert_eq!(&replies, b"+RESET\r\n+PONG\r\n");
}

/// As in Redis: they are messages, not replies. Regression test: a client waited for them forever.
#[test]
#[ignore = "slow: real processes"]
fn subscriptions_are_confirmed_although_replies_are_off() {
    let cluster = settled();
    let (mut stream, _) = client(&cluster);
    stream
        .write_all(b"CLIENT REPLY OFF\r\nSUBSCRIBE a\r\nPING\r\nUNSUBSCRIBE a\r\nRESET\r\n")
        .unwrap();
    let expected = "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n*3\r\n$11\r\nunsubscribe\r\n$1\r\na\r\n:0\r\n+RESET\r\n";
    let mut replies = vec![0; expected.len()];
    stream.read_exact(&mut replies).unwrap();
    assert_eq!(std::str::from_utf8(&replies).unwrap(), expected);
}

/// Regression test: a request of some megabytes made the node build a reply of hundreds of megabytes at once.
#[test]
#[ignore = "slow: real processes"]
fn docs_of_many_commands_are_sent_in_parts() {
    let cluster = settled();
    let (mut stream, _) = client(&cluster);
    let names = 900_000;
    let mut request = format!("*{}\r\n$7\r\nCOMMAND\r\n$4\r\nDOCS\r\n", names + 2).into_bytes();
    request.extend(b"$3\r\nget\r\n".repeat(names));
    stream.write_all(&request).unwrap();
    let mut start = [0; 10];
    stream.read_exact(&mut start).unwrap();
    assert_eq!(&start, b"*1800000\r\n");
    // The client does not read the rest, so the node must hold only a part of it.
    std::thread::sleep(std::time::Duration::from_millis(500));
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.nodes[0].pid));
    let status = status.unwrap();
    let peak = status.lines().find(|line| line.starts_with("VmHWM:"));
    let kib: u64 = peak
        .unwrap()
        .split_whitespace()
        .nth(1)
        .unwrap()
        .parse()
        .unwrap();
    assert!(kib < 120 * 1024, "{kib} KiB");
}

//! Processes of a node that are replaced: the sockets on which clients connect outlive them.

use std::io::{self, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

use quorate::front::admin::{AdminReply, AdminRequest};
use quorate::resp::Reply;
use support::resp::{RawClient, text};
use support::{Cluster, LOAD_TIMEOUT, PATIENCE, built_program, eventually, quorate, signal};

/// A client that notices before a command that its connection has ended, as the pools of client libraries do. It never
/// repeats a command.
pub(crate) struct Client {
    pub(crate) addr: String,
    /// The first command of each connection.
    first: Option<&'static str>,
    connection: Option<RawClient>,
}

impl Client {
    pub(crate) fn new(addr: &str, first: Option<&'static str>) -> Self {
        Self {
            addr: addr.to_owned(),
            first,
            connection: None,
        }
    }

    /// Returns the text or number of the reply. `None`: there is no such key.
    pub(crate) fn command(&mut self, command: &str) -> Result<Option<String>, String> {
        let mut connection = match self.connection.take().filter(RawClient::is_open) {
            Some(connection) => connection,
            None => self.connect().map_err(|error| error.to_string())?,
        };
        let reply = exchange(&mut connection, command).map_err(|error| error.to_string())?;
        self.connection = Some(connection);
        reply
    }

    pub(crate) fn increment(&mut self, key: &str) -> Result<u64, String> {
        let reply = self.command(&format!("INCR {key}"))?.unwrap_or_default();
        reply.parse().map_err(|_| reply)
    }

    fn connect(&self) -> io::Result<RawClient> {
        let mut connection = RawClient::connect(&self.addr)?;
        if let Some(first) = self.first {
            let _may_be_unknown = exchange(&mut connection, first)?;
        }
        Ok(connection)
    }
}

/// One command and its reply. The inner error is one that the node has sent.
fn exchange(
    connection: &mut RawClient,
    command: &str,
) -> io::Result<Result<Option<String>, String>> {
    let request = format!("{command}\r\n");
    Ok(match connection.call(request.as_bytes())? {
        Reply::Null => Ok(None),
        Reply::Error(error) => Err(error),
        Reply::Integer(number) => Ok(Some(number.to_string())),
        Reply::Bulk(bytes) => Ok(Some(text(&bytes))),
        Reply::Simple(simple) => Ok(Some(simple)),
        other => Err(format!("{other:?}")),
    })
}

/// Clients that each count on their own. They report every command that failed or counted wrong.
struct Counting {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    threads: Vec<JoinHandle<Vec<String>>>,
}

impl Counting {
    fn start(addr: &str, clients: usize) -> Self {
        let (stop, done) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let client = |number| {
            let (stop, done) = (Arc::clone(&stop), Arc::clone(&done));
            // Some connect for each command. As client libraries do, they send others first, even unknown ones.
            let (first, is_brief) = match number % 4 {
                0 => (Some("SELECT 0"), true),
                1 => (Some("CLIENT LATER-THAN-THIS"), true),
                _ => (None, false),
            };
            let mut client = Client::new(addr, first);
            std::thread::spawn(move || {
                let (key, mut failed) = (format!("count:{number}"), Vec::new());
                for expected in 1.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let got = client.increment(&key);
                    if got != Ok(expected) {
                        failed.push(format!("{got:?}, not {expected}"));
                        break;
                    }
                    done.fetch_add(1, Ordering::Relaxed);
                    client.connection.take_if(|_| is_brief);
                }
                failed
            })
        };
        let threads = (0..clients).map(client).collect();
        Self {
            stop,
            done,
            threads,
        }
    }

    fn go_on(&self, more: u64) {
        let goal = self.done.load(Ordering::Relaxed) + more;
        let is_over = || {
            let is_failed = self.threads.iter().any(JoinHandle::is_finished);
            is_failed || self.done.load(Ordering::Relaxed) >= goal
        };
        eventually("clients go on", PATIENCE, is_over);
    }

    fn finish(self) -> Vec<String> {
        self.stop.store(true, Ordering::Relaxed);
        let threads = self.threads.into_iter();
        threads.flat_map(|thread| thread.join().unwrap()).collect()
    }
}

/// Replaces the process of a node, and waits until the old one has stopped.
pub(crate) fn take_over(cluster: &mut Cluster, node: usize) {
    take_over_with(cluster, node, |cluster| cluster.take_over(node));
}

/// Like [`take_over`], with a function that starts the new process.
pub(crate) fn take_over_with(cluster: &mut Cluster, node: usize, start: impl FnOnce(&mut Cluster)) {
    let replaced = |cluster: &Cluster| {
        let log = cluster.log(node);
        log.matches("another process takes over").count()
    };
    let before = replaced(cluster);
    let old = format!("/proc/{}/stat", cluster.nodes[node].pid);
    // Nobody may have waited for it yet: then it is a zombie.
    let has_ended = || std::fs::read_to_string(&old).map_or(true, |stat| stat.contains(") Z "));
    start(cluster);
    eventually("the old process has stopped", PATIENCE, || {
        has_ended()
            && replaced(cluster) > before
            && cluster.request(node, &AdminRequest::Ready) == Some(AdminReply::Ready(None))
    });
}

#[test]
#[ignore = "slow: real processes"]
fn a_process_is_replaced_without_a_failed_command() {
    let mut cluster = Cluster::start_for_load(3, &[LOAD_TIMEOUT]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    let clients = Counting::start(&cluster.nodes[0].resp, 8);
    // A process that cannot start leaves the old one running.
    let config = cluster.nodes[0].config.to_str().unwrap();
    let other_program = TcpListener::bind("127.0.0.1:0").unwrap();
    let in_use = format!("http_listen={}", other_program.local_addr().unwrap());
    for (args, why) in [
        (
            &["--take-over", "--set", "partitions=128"][..],
            "the number cannot change",
        ),
        (
            &["--take-over", "--set", &in_use],
            "The old process goes on",
        ),
        (&[], "add --take-over"),
    ] {
        let failed = quorate(&[&["run", "--config", config], args].concat());
        let text = String::from_utf8_lossy(&failed.stderr);
        assert_eq!(text.matches(why).count(), 1, "{text}");
    }
    assert!(!cluster.log(0).contains("another process takes over"));
    for _round in 0..3 {
        clients.go_on(200);
        take_over(&mut cluster, 0);
        clients.go_on(200);
    }
    let log = cluster.log(0);
    assert!(log.contains("the new process can read the hints"), "{log}");
    assert_eq!(clients.finish(), Vec::<String>::new());
}

#[test]
#[ignore = "slow: real processes"]
fn a_connection_survives_with_what_its_client_has_set() {
    let mut cluster = Cluster::start(3, &[]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    let connect = || RawClient::connect(&cluster.nodes[0].resp).unwrap();
    let run = |connection: &mut RawClient, command: &str| {
        exchange(connection, command).map(|reply| reply.unwrap().unwrap_or_default())
    };
    let (mut idle, mut queueing) = (connect(), connect());
    let levels = "QUORATE LEVEL READ linearizable WRITE all";
    for command in ["SELECT 3", "CLIENT SETNAME app", levels, "SET key value"] {
        assert_eq!(run(&mut idle, command).unwrap(), "OK", "{command}");
    }
    let id = run(&mut idle, "CLIENT ID").unwrap();
    run(&mut queueing, "MULTI").unwrap();
    for _ in 0..2 {
        take_over(&mut cluster, 0);
        assert_eq!(run(&mut idle, "GET key").unwrap(), "value");
        assert_eq!(run(&mut idle, "CLIENT GETNAME").unwrap(), "app");
        assert_eq!(run(&mut idle, "CLIENT ID").unwrap(), id);
    }
    let info = run(&mut idle, "CLIENT INFO").unwrap();
    assert!(info.contains(" db=3 "), "{info}");
    // The commands that were queued are known to the old process only.
    run(&mut queueing, "SET key other").unwrap_err();
}

#[test]
#[ignore = "slow: real processes"]
fn a_client_waits_at_the_socket_that_systemd_holds() {
    let mut cluster = Cluster::start_for_load(3, &[LOAD_TIMEOUT]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    let addr = cluster.nodes[1].resp.clone();
    let process = format!("/proc/{}", cluster.nodes[1].pid);
    signal(cluster.nodes[1].pid, "-TERM");
    eventually("it has ended", PATIENCE, || !Path::new(&process).exists());
    let held = TcpListener::bind(&addr).unwrap();
    let mut client = Client::new(&addr, None);
    let waiting = std::thread::spawn(move || client.increment("count"));
    activate(&mut cluster, 1, &held);
    assert_eq!(waiting.join().unwrap(), Ok(1));

    // As `systemctl restart` does.
    let clients = Counting::start(&addr, 4);
    clients.go_on(100);
    cluster.end(1);
    activate(&mut cluster, 1, &held);
    clients.go_on(100);
    assert_eq!(clients.finish(), Vec::<String>::new());
}

#[test]
#[ignore = "slow: real processes"]
fn a_waiting_client_gets_an_error_if_the_node_cannot_start() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.end(0);
    let node = cluster.nodes[0].clone();
    let held = TcpListener::bind(&node.resp).unwrap();
    let _in_use = std::net::UdpSocket::bind(&node.quic).unwrap();
    for config in [
        &std::fs::read_to_string(&node.config).unwrap(),
        "unknown = 1",
    ] {
        std::fs::write(&node.config, config).unwrap();
        let mut client = TcpStream::connect(&node.resp).unwrap();
        client.set_read_timeout(Some(PATIENCE)).unwrap();
        client.write_all(b"PING\r\n").unwrap();
        activate(&mut cluster, 0, &held);
        assert_eq!(
            io::read_to_string(client).unwrap(),
            "-ERR the node cannot start: see its log\r\n"
        );
        cluster.await_end(0);
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_supervised_node_is_not_taken_over() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.end(0);
    let config = cluster.nodes[0].config.display().to_string();
    cluster.restart_with(0, &[("NOTIFY_SOCKET", &format!("{config}.notify"))]);
    eventually("it is ready", PATIENCE, || cluster.settled());
    let elsewhere = format!("--set=admin_socket={config}.sock");
    for args in [&["--take-over"][..], &["--take-over", &elsewhere], &[]] {
        let refused = quorate(&[&["run", &config], args].concat());
        let text = String::from_utf8_lossy(&refused.stderr);
        assert!(
            !refused.status.success() && text.contains("systemctl restart"),
            "{text}"
        );
    }
    // The node refuses too, if it is asked all the same.
    let reply = cluster.request(0, &AdminRequest::TakeOver);
    std::assert_matches!(reply, Some(AdminReply::Error(why)) if why.contains("systemctl restart"));
    assert!(cluster.settled());
}

/// Starts a node as systemd does: the socket is number 3, and the variables name the process.
pub(crate) fn activate(cluster: &mut Cluster, node: usize, held: &TcpListener) {
    let start = "exec 3<&0 </dev/null; LISTEN_FDS=1 LISTEN_PID=$$ exec \"$0\" run --config \"$1\"";
    let child = Command::new("sh")
        .args(["-c", start, built_program()])
        .arg(&cluster.nodes[node].config)
        .stdin(Stdio::from(OwnedFd::from(held.try_clone().unwrap())))
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    cluster.follow(node, child);
}

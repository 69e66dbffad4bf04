//! Real clusters of real processes, for the tests that need them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::unix::net::UnixStream;
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use quorate::env::{Clock, SystemClock};
use quorate::front::admin::{self, AdminReply, AdminRequest};
use redis::Commands;
use tempfile::TempDir;

pub(crate) const QUORATE: &str = env!("CARGO_BIN_EXE_quorate");

/// The environment variable with another program to test, for example a release build.
pub(crate) const OTHER: &str = "QUORATE_TEST_PROGRAM";

/// The environment variable with a program of the previous version, for tests of upgrades.
pub(crate) const PREVIOUS: &str = "QUORATE_PREVIOUS_PROGRAM";

/// Long enough for an unoptimised program on two busy cores.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// For tests of long values that are not about time. Nodes work on these with a low priority, so beside other tests that
/// may take ten times as long as usual. A start takes twice this timeout.
pub(crate) const LONG_TIMEOUT: &str = "request_timeout=6s";
/// For tests in which no request may fail under load: other tests share the processors.
pub(crate) const LOAD_TIMEOUT: &str = "request_timeout=3s";
/// For tests in which no script may fail under load: the program is hardly optimised.
pub(crate) const SCRIPT_TIMEOUT: &str = "script_timeout=1s";
/// For tests that wait for a repair or a copy. Nodes do these in batches of partitions with a low priority, so on a busy
/// machine each batch takes long, however few records it has.
pub(crate) const FEW_PARTITIONS: &str = "partitions=256";
/// For tests with few keys and the default timeout that wait for a restarted node. Before it syncs, it waits as long as a
/// write of the largest value may take: with this 2 s, not 5 s. It also limits the time for each page of a sync to that.
pub(crate) const QUICK_RESTART: &str = "max_value_bytes=4MiB";

/// Tests keep all processors busy. With the default, large values, repairs and copies would hardly get any.
const BUSY_MACHINE: &str = "background_nice=1";

/// A cluster started by `quorate dev`, stopped when dropped.
pub(crate) struct Cluster {
    dev: Child,
    /// Removed after the nodes have stopped.
    dir: TempDir,
    pub(crate) nodes: Vec<Node>,
    restarted: Vec<Child>,
    /// See [`Self::switch_version`].
    is_previous_next: Option<bool>,
    /// Other nodes that start get the two versions in turns.
    pub(crate) is_mixed: bool,
    /// See [`Self::start_for_load`].
    permits: Vec<Permit>,
}

#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) pid: u32,
    pub(crate) resp: String,
    pub(crate) quic: String,
    pub(crate) http: String,
    pub(crate) socket: PathBuf,
    pub(crate) config: PathBuf,
}

impl Cluster {
    /// Starts this number of nodes with additional settings. If there are several, it waits until they are ready.
    pub(crate) fn start(nodes: u16, settings: &[&str]) -> Self {
        let count = nodes.to_string();
        let mut args = vec!["--nodes", &count];
        // Other programs are there to be measured as users run them.
        if [OTHER, PREVIOUS]
            .iter()
            .all(|name| std::env::var_os(name).is_none())
        {
            args.extend(["--set", BUSY_MACHINE]);
        }
        Self::start_dev(nodes, &args, settings)
    }

    /// The same for a test that keeps processors busy for seconds: only one such test per processor runs at a time.
    /// A test must not have two of these clusters at once, because the second may wait for the first.
    pub(crate) fn start_for_load(nodes: u16, settings: &[&str]) -> Self {
        Self::start_with_share(nodes, settings, 1)
    }

    /// The same for a test whose work gets a processor only if nothing else wants it: no other test with load runs.
    pub(crate) fn start_for_all_load(nodes: u16, settings: &[&str]) -> Self {
        Self::start_with_share(nodes, settings, processors())
    }

    fn start_with_share(nodes: u16, settings: &[&str], share: usize) -> Self {
        static STARTED: Gate = Gate::new();
        static LOADED: Gate = Gate::new();
        // A start mostly waits, so the next two clusters start in advance. Not more: idle nodes need some time too.
        let started = STARTED.enter(1, processors() + 2);
        let mut cluster = Self::start(nodes, settings);
        cluster.permits = vec![started, LOADED.enter(share, processors())];
        cluster
    }

    /// Runs `quorate dev` with arguments that make it start so many nodes. There is no second attempt.
    pub(crate) fn start_dev(count: u16, args: &[&str], settings: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut command = program();
        command.arg("dev").args(args);
        command.arg("--dir").arg(dir.path().join("c"));
        if !args.iter().any(|arg| arg.starts_with("--resp-port")) {
            command.args(["--resp-port", &free_ports(count).to_string()]);
        }

        let errors = dir.path().join("errors");
        settings
            .iter()
            .for_each(|setting| _ = command.args(["--set", setting]));
        let mut dev = command
            .stdout(Stdio::piped())
            .stderr(File::create(&errors).unwrap())
            .spawn()
            .unwrap();
        let lines = BufReader::new(dev.stdout.take().unwrap()).lines();
        let is_ready = lines.map_while(Result::ok).any(|line| line == "ready");
        if !is_ready {
            let status = dev.wait().unwrap();
            let panics = panics_in(&dir.path().join("c"));
            panic!(
                "the cluster has not started ({status}): {}{panics}",
                std::fs::read_to_string(errors).unwrap()
            );
        }
        let text = std::fs::read_to_string(dir.path().join("c/cluster.json")).unwrap();
        let file: serde_json::Value = serde_json::from_str(&text).unwrap();
        let node = |node: &serde_json::Value| {
            let text = |field: &str| node[field].as_str().unwrap().to_owned();
            Node {
                pid: u32::try_from(node["pid"].as_u64().unwrap()).unwrap(),
                resp: text("resp"),
                quic: text("quic"),
                http: text("http"),
                socket: text("socket").into(),
                config: text("config").into(),
            }
        };
        let nodes = file["nodes"].as_array().unwrap().iter().map(node).collect();
        let cluster = Self {
            dev,
            dir,
            nodes,
            restarted: Vec::new(),
            is_previous_next: None,
            is_mixed: true,
            permits: Vec::new(),
        };
        // `dev` waits only for a limited time, and on a busy machine the first sync may take longer.
        eventually("the new ring is ready", PATIENCE, || {
            count == 1 || cluster.settled()
        });
        cluster
    }

    /// The directory of the cluster's authority and certificates.
    pub(crate) fn certs(&self) -> PathBuf {
        self.dir.path().join("c/certs")
    }

    /// What a node has logged since the cluster was started.
    pub(crate) fn log(&self, node: usize) -> String {
        let log = self.nodes[node].config.with_file_name("log");
        std::fs::read_to_string(log).unwrap()
    }

    /// A quorum would hide the panic of one node from its clients.
    pub(crate) fn assert_no_panic(&self) {
        assert_eq!(panics_in(&self.dir.path().join("c")), "");
    }

    /// Prints the end of each log, which is deleted with the cluster.
    fn print_logs(&self) {
        for node in 0..self.nodes.len() {
            let log = self.nodes[node].config.with_file_name("log");
            let log = std::fs::read_to_string(log).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let last = &lines[lines.len().saturating_sub(25)..];
            println!("-- node {node} of the test\n{}", last.join("\n"));
        }
    }

    /// Where further processes of a node log.
    pub(crate) fn log_file(&self, node: usize) -> File {
        let log = self.nodes[node].config.with_file_name("log");
        let mut options = File::options();
        options.create(true).append(true).open(log).unwrap()
    }

    /// Runs a command against a node. Returns its output, and whether it succeeded.
    pub(crate) fn ask(&self, node: usize, args: &[&str]) -> (String, bool) {
        let socket = self.nodes[node].socket.to_str().unwrap();
        let output = quorate(&[args, &["--socket", socket]].concat());
        let text = [output.stdout, output.stderr].concat();
        (
            String::from_utf8_lossy(&text).into_owned(),
            output.status.success(),
        )
    }

    /// The output of `doctor` for a node, and whether it found no problem. Threads that wait for a processor are
    /// ignored: many tests share a few processors, so this is no fault of the node.
    pub(crate) fn doctor(&self, node: usize) -> (String, bool) {
        let (text, is_well) = self.ask(node, &["doctor"]);
        let mut problems = text.lines().filter(|line| line.starts_with("PROBLEM"));
        let is_of_threads = |line: &str| line.starts_with("PROBLEM threads:");
        let is_busy = problems.clone().next().is_some() && problems.all(is_of_threads);
        (text, is_well || is_busy)
    }

    /// Whether all nodes see all others, and are complete.
    pub(crate) fn settled(&self) -> bool {
        let ready = |node: &Node| {
            http_get(&node.http, "/readyz").is_some_and(|page| page.contains("200 OK"))
        };
        (0..self.nodes.len()).all(|node| self.reachable(node) == vec![true; self.nodes.len()])
            && self.nodes.iter().all(ready)
    }

    pub(crate) fn connect(&self, node: usize) -> redis::Connection {
        connect(&self.nodes[node].resp)
    }

    /// Kills a node as `kill -9` does.
    pub(crate) fn kill(&self, node: usize) {
        self.signal_and_wait(node, "-KILL");
    }

    /// Stops a node as a service manager does.
    pub(crate) fn end(&self, node: usize) {
        self.signal_and_wait(node, "-TERM");
    }

    fn signal_and_wait(&self, node: usize, which: &str) {
        signal(self.nodes[node].pid, which);
        self.await_end(node);
    }

    pub(crate) fn await_end(&self, node: usize) {
        let pid = self.nodes[node].pid;
        eventually("it has ended", PATIENCE, || {
            // A zombie until its parent waits for it. Its ports are free once all of its threads have ended.
            let process = Path::new("/proc").join(pid.to_string());
            let stat = std::fs::read_to_string(process.join("stat"));
            let threads = std::fs::read_dir(process.join("task")).map_or(0, Iterator::count);
            stat.map_or(true, |stat| threads <= 1 && stat.contains(") Z "))
        });
    }

    /// Deletes the data of a node that is not running.
    pub(crate) fn empty(&self, node: usize) {
        let data = self.nodes[node].config.with_file_name("data");
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::create_dir(data).unwrap();
    }

    /// Restarts a node that was killed.
    pub(crate) fn restart(&mut self, node: usize) {
        self.restart_with(node, &[]);
    }

    /// The same with additional environment variables.
    pub(crate) fn restart_with(&mut self, node: usize, variables: &[(&str, &str)]) {
        let child = self
            .next_program()
            .args(["run", "--config"])
            .arg(&self.nodes[node].config)
            .envs(variables.iter().copied())
            .stderr(self.log_file(node))
            .spawn()
            .unwrap();
        self.follow(node, child);
    }

    /// The program for a node that is started now. If there is one of the previous version, they take turns.
    fn next_program(&mut self) -> Command {
        let is_its_turn = self.is_mixed && self.restarted.len().is_multiple_of(2);
        let is_previous = self.is_previous_next.take().unwrap_or(is_its_turn);
        match std::env::var_os(PREVIOUS) {
            Some(previous) if is_previous => without_settings(previous),
            _ => program(),
        }
    }

    /// If there is a program of the previous version: the next process has the version that this node does not run now.
    pub(crate) fn switch_version(&mut self, node: usize) {
        self.is_previous_next = Some(!self.runs_previous(node));
    }

    /// Whether a node runs the program of the previous version.
    pub(crate) fn runs_previous(&self, node: usize) -> bool {
        std::env::var_os(PREVIOUS).is_some_and(|previous| {
            let program = std::fs::read_link(format!("/proc/{}/exe", self.nodes[node].pid));
            program.is_ok_and(|program| program == std::fs::canonicalize(previous).unwrap())
        })
    }

    /// Starts another process of a node that runs, which takes over from it.
    pub(crate) fn take_over(&mut self, node: usize) {
        let child = self
            .next_program()
            .args(["run", "--take-over", "--config"])
            .arg(&self.nodes[node].config)
            .stderr(self.log_file(node))
            .spawn()
            .unwrap();
        self.follow(node, child);
    }

    /// This is the process of the node from now on.
    pub(crate) fn follow(&mut self, node: usize, child: Child) {
        self.nodes[node].pid = child.id();
        self.restarted.push(child);
    }

    /// Starts this number of new nodes, which join at the same time.
    pub(crate) fn join(&mut self, count: u16) {
        self.join_with(count, &[]);
    }

    /// The same with additional environment variables.
    pub(crate) fn join_with(&mut self, count: u16, variables: &[(&str, &str)]) {
        let certs = self.certs();
        let ports = free_ports(count);
        for number in 0..count {
            let name = format!("node-{}", self.nodes.len());
            let issued = [
                "certs",
                "issue",
                "--dir",
                certs.to_str().unwrap(),
                "--node",
                &name,
            ];
            assert!(quorate(&issued).status.success());
            let dir = self.dir.path().join("c").join(&name);
            std::fs::create_dir_all(dir.join("data")).unwrap();
            let address = |offset: u16| format!("127.0.0.1:{}", ports + offset + number);
            let (resp, quic, http) = (address(0), address(100), address(200));
            // The settings of the first node, with another name and other ports.
            let text = std::fs::read_to_string(&self.nodes[0].config).unwrap();
            let text = text.replace("node-0", &name);
            let line = |line: &str| match line.split_once(" = ") {
                Some((key @ "resp_listen", _)) => format!("{key} = \"{resp}\"\n"),
                Some((key @ "quic_listen", _)) => format!("{key} = \"{quic}\"\n"),
                Some((key @ "http_listen", _)) => format!("{key} = \"{http}\"\n"),
                Some(("data_dir", _)) => format!("data_dir = \"{}\"\n", dir.join("data").display()),
                Some(("seeds", _)) => String::new(),
                _ => format!("{line}\n"),
            };
            let text: String = text.lines().map(line).collect();
            let text = format!("seeds = [\"{}\"]\n{text}", self.nodes[0].quic);
            std::fs::write(dir.join("quorate.toml"), text).unwrap();
            self.nodes.push(Node {
                pid: 0,
                resp,
                quic,
                http,
                socket: dir.join("admin.sock"),
                config: dir.join("quorate.toml"),
            });
        }
        let last = self.nodes.len();
        (last - usize::from(count)..last).for_each(|node| self.restart_with(node, variables));
    }

    /// Which nodes a node can reach. Empty while it does not reply.
    pub(crate) fn reachable(&self, seen_by: usize) -> Vec<bool> {
        match self.request(seen_by, &AdminRequest::RingStatus) {
            Some(AdminReply::RingStatus(ring)) => {
                ring.nodes.iter().map(|node| node.reachable).collect()
            }
            _ => Vec::new(),
        }
    }

    pub(crate) fn ring_status(&self, seen_by: usize) -> serde_json::Value {
        let socket = self.nodes[seen_by].socket.to_str().unwrap();
        let output = quorate(&["ring", "status", "--json", "--socket", socket]);
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    /// Sends a request to the admin socket of a node. Unlike a command, this starts no process, so it does not disturb
    /// measurements. `None`: the node does not reply.
    pub(crate) fn request(&self, node: usize, request: &AdminRequest) -> Option<AdminReply> {
        let stream = UnixStream::connect(&self.nodes[node].socket).ok()?;
        stream.set_read_timeout(Some(PATIENCE)).ok()?;
        admin::ask(&stream, request).ok()
    }

    /// A metric without labels. `None`: the node does not reply, or has no such metric.
    pub(crate) fn metric(&self, node: usize, name: &str) -> Option<u64> {
        let page = http_get(&self.nodes[node].http, "/metrics")?;
        let line = page
            .lines()
            .find(|line| line.starts_with(&format!("{name} ")))?;
        line.split_once(' ')?.1.trim().parse().ok()
    }

    /// Stops the cluster as Ctrl-C does. Returns the exit code.
    pub(crate) fn stop(&mut self) -> Option<i32> {
        for child in &mut self.restarted {
            signal(child.id(), "-KILL");
            child.wait().unwrap();
            remove_faketime_files(child.id());
        }
        self.restarted.clear();
        signal(self.dev.id(), "-TERM");
        self.dev.wait().unwrap().code()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.print_logs();
        }
        // To stop the nodes is no load.
        self.permits.clear();
        if self.dev.try_wait().unwrap().is_none() {
            self.stop();
        }
        if !std::thread::panicking() {
            self.assert_no_panic();
        }
    }
}

/// The first panic in the log of each node of a cluster.
fn panics_in(dir: &Path) -> String {
    let of_node = |node: std::fs::DirEntry| {
        let log = std::fs::read_to_string(node.path().join("log")).ok()?;
        let lines = Vec::from_iter(log.split_once(" panicked at ")?.1.lines().take(3));
        Some(format!(
            "{} panicked at {}\n",
            node.file_name().display(),
            lines.join(" ")
        ))
    };
    std::fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(of_node)
        .collect()
}

/// A semaphore that lets tests in in the order of their arrival.
struct Gate {
    /// The shares of the tests that have arrived, and of those that have left.
    counts: Mutex<(usize, usize)>,
    has_room: Condvar,
}

/// Leaves its [`Gate`] when dropped.
struct Permit {
    gate: &'static Gate,
    share: usize,
}

impl Gate {
    const fn new() -> Self {
        Self {
            counts: Mutex::new((0, 0)),
            has_room: Condvar::new(),
        }
    }

    /// Waits until the earlier tests leave this share of `inside_max` free. They have deadlines of their own.
    fn enter(&'static self, share: usize, inside_max: usize) -> Permit {
        let mut counts = self.counts.lock().unwrap();
        let earlier = counts.0;
        counts.0 += share;
        let is_full = |(_, left): &mut (usize, usize)| earlier + share > *left + inside_max;
        drop(self.has_room.wait_while(counts, is_full).unwrap());
        Permit { gate: self, share }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.gate.counts.lock().unwrap().1 += self.share;
        self.gate.has_room.notify_all();
    }
}

pub(crate) fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

pub(crate) fn connect(addr: &str) -> redis::Connection {
    let client = redis::Client::open(format!("redis://{addr}")).unwrap();
    client
        .get_connection_with_timeout(Duration::from_secs(10))
        .unwrap()
}

/// The response to a GET request. `None`: there was none.
pub(crate) fn http_get(addr: &str, path: &str) -> Option<String> {
    http_get_as(addr, path, "*/*")
}

/// The same with an `Accept` header.
pub(crate) fn http_get_as(addr: &str, path: &str, accept: &str) -> Option<String> {
    let mut stream = TcpStream::connect(addr).ok()?;
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nHost: {addr}\r\nAccept: {accept}\r\nConnection: close\r\n\r\n"
    )
    .ok()?;
    let mut text = String::new();
    stream.read_to_string(&mut text).ok()?;
    Some(text)
}

pub(crate) fn quorate(args: &[&str]) -> Output {
    program().args(args).output().unwrap()
}

pub(crate) fn program() -> Command {
    without_settings(std::env::var_os(OTHER).unwrap_or_else(|| QUORATE.into()))
}

/// The program without the environment variables of the tests: it would read them as settings.
fn without_settings(program: OsString) -> Command {
    let mut command = Command::new(program);
    let names = std::env::vars_os().map(|(name, _)| name);
    names
        .filter(|name| name.to_string_lossy().starts_with("QUORATE_"))
        .for_each(|name| _ = command.env_remove(name));
    command
}

/// The JSON output of a command. `None`: it failed.
pub(crate) fn json(args: &[&str]) -> Option<serde_json::Value> {
    serde_json::from_slice(&quorate(args).stdout).ok()
}

pub(crate) fn signal(pid: u32, which: &str) {
    Command::new("kill")
        .args([which, &pid.to_string()])
        .status()
        .unwrap();
}

/// Sends `SIGSTOP`, and waits until it has taken effect: the process runs on until its main thread gets a processor.
pub(crate) fn suspend(pid: u32) {
    signal(pid, "-STOP");
    eventually("it is suspended", PATIENCE, || {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
        stat.is_ok_and(|stat| stat.contains(") T "))
    });
}

/// Waits until a condition holds. Panics with `what` if that takes too long. Returns how long it took.
pub(crate) fn eventually(
    what: &str,
    deadline: Duration,
    mut is_true: impl FnMut() -> bool,
) -> Duration {
    let start = SystemClock.monotonic();
    loop {
        let checked_at = SystemClock.monotonic();
        if is_true() {
            return start.elapsed();
        }
        assert!(
            start.elapsed() < deadline,
            "not within {deadline:?}: {what}"
        );
        // A check that starts processes must not take the processors from the nodes.
        std::thread::sleep((4 * checked_at.elapsed()).clamp(POLL_MIN, POLL_MAX));
    }
}

const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_millis(250);

/// The first of `nodes` free ports whose counterparts 100 and 200 above are free as well. No port is returned twice:
/// the ports of a killed node look free, but the node needs them again when it restarts.
pub(crate) fn free_ports(nodes: u16) -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let is_free = |port: u16| {
        (port..port + nodes).all(|port| {
            TcpListener::bind(("127.0.0.1", port)).is_ok()
                && UdpSocket::bind(("127.0.0.1", port + 100)).is_ok()
                && TcpListener::bind(("127.0.0.1", port + 200)).is_ok()
        })
    };
    assert!(nodes <= NODES_MAX, "too many nodes for one cluster");
    // Parallel test programs begin at different ports.
    let first = u16::try_from(std::process::id() % u32::from(BLOCKS)).unwrap();
    loop {
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let (block, place) = (number / CLUSTERS_OF_BLOCK, number % CLUSTERS_OF_BLOCK);
        assert!(block < BLOCKS, "no free ports are left for this program");
        let port = PORT_MIN + (first + block) % BLOCKS * 300 + place * NODES_MAX;
        if claim_block(port - place * NODES_MAX) && is_free(port) {
            return port;
        }
    }
}

/// Whether the block that begins at this port belongs to this program. It holds that port for UDP, which no node needs.
fn claim_block(port: u16) -> bool {
    static CLAIMS: Mutex<BTreeMap<u16, Option<UdpSocket>>> = Mutex::new(BTreeMap::new());
    let mut claims = CLAIMS.lock().unwrap();
    claims
        .entry(port)
        .or_insert_with(|| UdpSocket::bind(("127.0.0.1", port)).ok())
        .is_some()
}

/// The maximum size of a cluster.
const NODES_MAX: u16 = 10;
/// How many clusters fit in a block of 300 ports. Each needs ten ports, and those 100 and 200 above.
const CLUSTERS_OF_BLOCK: u16 = 100 / NODES_MAX;
const PORT_MIN: u16 = 12_000;
/// How many blocks fit below the ephemeral port range of Linux.
const BLOCKS: u16 = (32_768 - PORT_MIN) / 300;

/// Creates a certificate authority and certificates in a directory, with the program itself.
pub(crate) fn certificates(dir: &Path, cluster: &str, nodes: &[&str]) {
    let dir = dir.to_str().unwrap();
    assert!(
        quorate(&["certs", "init", "--dir", dir, "--cluster", cluster])
            .status
            .success()
    );
    for node in nodes {
        let issued = quorate(&["certs", "issue", "--dir", dir, "--node", node]);
        assert!(
            issued.status.success(),
            "{}",
            String::from_utf8_lossy(&issued.stderr)
        );
    }
}

/// Clients that write and read back their own keys, through some of the nodes.
pub(crate) struct Clients {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    threads: Vec<JoinHandle<Vec<String>>>,
}

impl Clients {
    /// Starts `count` clients, spread over the addresses. Two groups in one cluster must have different first
    /// addresses, because that separates their keys.
    pub(crate) fn start(addresses: &[String], count: usize) -> Self {
        let (stop, done) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let threads = (0..count).map(|client| {
            let (stop, done) = (Arc::clone(&stop), Arc::clone(&done));
            let mut connection = connect(&addresses[client % addresses.len()]);
            let group = addresses[0].clone();
            std::thread::spawn(move || {
                let (key, mut failed) = (format!("client:{group}:{client}"), Vec::new());
                for number in 0u64.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let set: redis::RedisResult<()> = connection.set(&key, number);
                    let got: redis::RedisResult<u64> = connection.get(&key);
                    match (set, got) {
                        (Ok(()), Ok(got)) if got == number => {}
                        wrong => failed.push(format!("{wrong:?}, not {number}")),
                    }
                    done.fetch_add(2, Ordering::Relaxed);
                }
                failed
            })
        });
        let threads = threads.collect();
        Self {
            stop,
            done,
            threads,
        }
    }

    /// Waits until this number of further requests is done.
    pub(crate) fn go_on(&self, more: u64) {
        let goal = self.done.load(Ordering::Relaxed) + more;
        eventually("requests go on", PATIENCE, || {
            self.done.load(Ordering::Relaxed) >= goal
        });
    }

    /// Stops the clients. Returns the number of requests, and the failures.
    pub(crate) fn finish(self) -> (u64, Vec<String>) {
        self.stop.store(true, Ordering::Relaxed);
        let threads = self.threads.into_iter();
        let failed = threads.flat_map(|thread| thread.join().unwrap()).collect();
        (self.done.load(Ordering::Relaxed), failed)
    }
}

/// Reports that a test cannot run here, and why. It is printed directly to the terminal, because the harness hides
/// the output of tests that pass, and again by `tests/skipped` at the end of `cargo test`.
pub(crate) fn skipped(name: &str, why: &str) {
    let noted = format!("{} {name}: {why}\n", parent_id());
    let shown = format!("SKIPPED: {name}: {why}\n");
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join("skipped");
    let options = std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(file);
    options
        .and_then(|mut file| file.write_all(noted.as_bytes()))
        .unwrap();
    // The harness captures only output through Rust's own handles.
    if let Ok(mut terminal) = std::fs::OpenOptions::new()
        .write(true)
        .open("/proc/self/fd/2")
    {
        drop(terminal.write_all(shown.as_bytes()));
    }
}

/// The path of libfaketime, if it is installed.
pub(crate) fn faketime_library() -> Option<String> {
    let found = Command::new("sh")
        .args([
            "-c",
            "ls /usr/lib/*/faketime/libfaketime.so.1 2>/dev/null | head -1",
        ])
        .output()
        .ok()?;
    let path = String::from_utf8(found.stdout).ok()?.trim().to_owned();
    (!path.is_empty()).then_some(path)
}

/// Removes what libfaketime leaves behind if its process is killed. There is nothing if it was not loaded.
pub(crate) fn remove_faketime_files(pid: u32) {
    for name in ["faketime_shm", "sem.faketime_sem"] {
        drop(std::fs::remove_file(format!("/dev/shm/{name}_{pid}")));
    }
}

/// A file system that is mounted for a test, and unmounted when dropped, also on a panic.
pub(crate) struct Mounted(pub(crate) PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        let done = Command::new("umount").arg("-l").arg(&self.0).status();
        drop(done);
    }
}

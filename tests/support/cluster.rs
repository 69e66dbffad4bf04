//! Real clusters of real processes.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use quorate::front::admin::{self, AdminReply, AdminRequest};
use tempfile::TempDir;

use crate::clients::{connect, http_get};
use crate::gate::{Gate, Permit, processors};
use crate::machine::remove_faketime_files;
use crate::ports::free_ports;
use crate::program::{OTHER, PREVIOUS, program, quorate, signal, without_settings};
use crate::wait::{PATIENCE, eventually};

/// For tests of long values that are not about time. Nodes work on these with a low priority, so beside other tests that
/// may take ten times as long as usual. A start takes twice this timeout.
pub const LONG_TIMEOUT: &str = "request_timeout=6s";

/// For tests in which no request may fail under load: other tests share the processors.
pub const LOAD_TIMEOUT: &str = "request_timeout=3s";

/// For tests in which no script may fail under load: the program is hardly optimised.
pub const SCRIPT_TIMEOUT: &str = "script_timeout=1s";

/// For tests that wait for a repair or a copy. Nodes do these in batches of partitions with a low priority, so on a busy
/// machine each batch takes long, however few records it has.
pub const FEW_PARTITIONS: &str = "partitions=256";

/// For tests with few keys and the default timeout that wait for a restarted node. Before it syncs, it waits as long as a
/// write of the largest value may take: with this 2 s, not 5 s. It also limits the time for each page of a sync to that.
pub const QUICK_RESTART: &str = "max_value_bytes=4MiB";

/// Tests keep all processors busy. With the default, large values, repairs and copies would hardly get any.
const BUSY_MACHINE: &str = "background_nice=1";

/// A cluster started by `quorate dev`, stopped when dropped.
pub struct Cluster {
    dev: Child,
    /// Removed after the nodes have stopped.
    dir: TempDir,
    pub nodes: Vec<Node>,
    restarted: Vec<Child>,
    /// See [`Self::switch_version`].
    is_previous_next: Option<bool>,
    /// Other nodes that start get the two versions in turns.
    pub is_mixed: bool,
    /// See [`Self::start_for_load`].
    permits: Vec<Permit>,
}

#[derive(Debug, Clone)]
pub struct Node {
    pub pid: u32,
    pub resp: String,
    pub quic: String,
    pub http: String,
    pub socket: PathBuf,
    pub config: PathBuf,
}

impl Cluster {
    /// Starts this number of nodes with additional settings. If there are several, it waits until they are ready.
    pub fn start(nodes: u16, settings: &[&str]) -> Self {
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
    pub fn start_for_load(nodes: u16, settings: &[&str]) -> Self {
        Self::start_with_share(nodes, settings, 1)
    }

    /// The same for a test whose work gets a processor only if nothing else wants it: no other test with load runs.
    pub fn start_for_all_load(nodes: u16, settings: &[&str]) -> Self {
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
    pub fn start_dev(count: u16, args: &[&str], settings: &[&str]) -> Self {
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
        let is_ready = lines.map_while(Result::ok).any(|line| {
            // Some tests begin with too few members, and add the others.
            line == "ready" || line.starts_with("not ready: n, r and w need more members")
        });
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
    pub fn certs(&self) -> PathBuf {
        self.dir.path().join("c/certs")
    }

    /// What a node has logged since the cluster was started.
    pub fn log(&self, node: usize) -> String {
        let log = self.nodes[node].config.with_file_name("log");
        std::fs::read_to_string(log).unwrap()
    }

    /// A quorum would hide the panic of one node from its clients.
    pub fn assert_no_panic(&self) {
        assert_eq!(panics_in(&self.dir.path().join("c")), "");
    }

    /// Prints the end of each log, which is deleted with the cluster.
    fn print_logs(&self) {
        for (node, process) in self.nodes.iter().enumerate() {
            let log = process.config.with_file_name("log");
            let log = std::fs::read_to_string(log).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let last = &lines[lines.len().saturating_sub(25)..];
            println!("-- node {node} of the test\n{}", last.join("\n"));
        }
    }

    /// Where further processes of a node log.
    pub fn log_file(&self, node: usize) -> File {
        let log = self.nodes[node].config.with_file_name("log");
        let mut options = File::options();
        options.create(true).append(true).open(log).unwrap()
    }

    /// Runs a command against a node. Returns its output, and whether it succeeded.
    pub fn ask(&self, node: usize, args: &[&str]) -> (String, bool) {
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
    pub fn doctor(&self, node: usize) -> (String, bool) {
        let (text, is_well) = self.ask(node, &["doctor"]);
        let mut problems = text.lines().filter(|line| line.starts_with("PROBLEM"));
        let is_of_threads = |line: &str| line.starts_with("PROBLEM threads:");
        let is_busy = problems.clone().next().is_some() && problems.all(is_of_threads);
        (text, is_well || is_busy)
    }

    /// Whether all nodes see all others, and are complete.
    pub fn settled(&self) -> bool {
        let ready = |node: &Node| {
            http_get(&node.http, "/readyz").is_some_and(|page| page.contains("200 OK"))
        };
        (0..self.nodes.len()).all(|node| self.reachable(node) == vec![true; self.nodes.len()])
            && self.nodes.iter().all(ready)
    }

    pub fn connect(&self, node: usize) -> redis::Connection {
        connect(&self.nodes[node].resp)
    }

    /// Kills a node as `kill -9` does.
    pub fn kill(&self, node: usize) {
        self.signal_and_wait(node, "-KILL");
    }

    /// Stops a node as a service manager does.
    pub fn end(&self, node: usize) {
        self.signal_and_wait(node, "-TERM");
    }

    fn signal_and_wait(&self, node: usize, which: &str) {
        signal(self.nodes[node].pid, which);
        self.await_end(node);
    }

    pub fn await_end(&self, node: usize) {
        let pid = self.nodes[node].pid;
        eventually("it has ended", PATIENCE, || {
            // A zombie until its parent waits for it. Its ports are free once all of its threads have ended.
            let process = Path::new("/proc").join(pid.to_string());
            let stat = std::fs::read_to_string(process.join("stat"));
            let threads = std::fs::read_dir(process.join("task")).map_or_default(Iterator::count);
            stat.map_or(true, |stat| threads <= 1 && stat.contains(") Z "))
        });
    }

    /// Deletes the data of a node that is not running.
    pub fn empty(&self, node: usize) {
        let data = self.nodes[node].config.with_file_name("data");
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::create_dir(data).unwrap();
    }

    /// Restarts a node that was killed.
    pub fn restart(&mut self, node: usize) {
        self.restart_with(node, &[]);
    }

    /// The same with additional environment variables.
    pub fn restart_with(&mut self, node: usize, variables: &[(&str, &str)]) {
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
    pub fn switch_version(&mut self, node: usize) {
        self.is_previous_next = Some(!self.runs_previous(node));
    }

    /// Whether a node runs the program of the previous version.
    pub fn runs_previous(&self, node: usize) -> bool {
        std::env::var_os(PREVIOUS).is_some_and(|previous| {
            let program = std::fs::read_link(format!("/proc/{}/exe", self.nodes[node].pid));
            program.is_ok_and(|program| program == std::fs::canonicalize(previous).unwrap())
        })
    }

    /// Starts another process of a node that runs, which takes over from it.
    pub fn take_over(&mut self, node: usize) {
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
    pub fn follow(&mut self, node: usize, child: Child) {
        self.nodes[node].pid = child.id();
        self.restarted.push(child);
    }

    /// Starts this number of new nodes, which join at the same time.
    pub fn join(&mut self, count: u16) {
        self.join_with(count, &[]);
    }

    /// The same with additional environment variables.
    pub fn join_with(&mut self, count: u16, variables: &[(&str, &str)]) {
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
    pub fn reachable(&self, seen_by: usize) -> Vec<bool> {
        match self.request(seen_by, &AdminRequest::RingStatus) {
            Some(AdminReply::RingStatus(ring)) => {
                ring.nodes.iter().map(|node| node.reachable).collect()
            }
            _ => Vec::new(),
        }
    }

    pub fn ring_status(&self, seen_by: usize) -> serde_json::Value {
        let socket = self.nodes[seen_by].socket.to_str().unwrap();
        let output = quorate(&["ring", "status", "--json", "--socket", socket]);
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    /// Sends a request to the admin socket of a node. Unlike a command, this starts no process, so it does not disturb
    /// measurements. `None`: the node does not reply.
    pub fn request(&self, node: usize, request: &AdminRequest) -> Option<AdminReply> {
        let stream = UnixStream::connect(&self.nodes[node].socket).ok()?;
        stream.set_read_timeout(Some(PATIENCE)).ok()?;
        admin::ask(&stream, request).ok()
    }

    /// A metric without labels. `None`: the node does not reply, or has no such metric.
    pub fn metric(&self, node: usize, name: &str) -> Option<u64> {
        let page = http_get(&self.nodes[node].http, "/metrics")?;
        let line = page
            .lines()
            .find(|line| line.starts_with(&format!("{name} ")))?;
        line.split_once(' ')?.1.trim().parse().ok()
    }

    /// Stops the cluster as Ctrl-C does. Returns the exit code.
    pub fn stop(&mut self) -> Option<i32> {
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

//! `quorate dev`: a test cluster on this machine, with one process per node.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde::{Deserialize, Serialize};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

use super::ring::print_ring;
use super::sockets::{DEV_DIR, LOCK_FILE, SOCKET_FILE};
use quorate_cluster::status::RingStatus;
use quorate_config::{Checked, Persist, Settings, Sources};
use quorate_core::model::NodeId;
use quorate_core::ring;
use quorate_env::{Clock, SystemClock};
use quorate_front::admin::{AdminReply, AdminRequest, ask, ask_async};
use quorate_net::{CertificateAuthority, Existing, Identity, Role};

/// Arguments of `dev`.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "All nodes listen on 127.0.0.1. With the default --resp-port, node-0 uses port 7379 \
    for Redis clients, 7479 for other nodes and 7579 for HTTP; node-1 uses 7380, 7480 and 7580, and so \
    on. Each start begins with an empty cluster.\n\nExamples:\n  quorate dev\n  \
    quorate dev --nodes 5 --set n=3 --set w=3\n  quorate dev --proxies 2\n  quorate dev add\n  redis-cli -p 7380 set greeting hello"
)]
pub struct DevArgs {
    #[command(subcommand)]
    command: Option<DevCommand>,
    /// Number of members: nodes that hold data [default: 3, or 5 with --proxies]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=100))]
    nodes: Option<u16>,
    /// Number of proxies: nodes without data, as beside each application. They are numbered after the members.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u16).range(..100))]
    proxies: u16,
    /// Directory for certificates, configurations, sockets and logs.
    #[arg(long, default_value = DEV_DIR)]
    dir: PathBuf,
    /// The RESP port of the first node.
    #[arg(long, default_value_t = 7379, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    resp_port: u16,
    /// Set a key in the configuration of every node; can be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Set a key in the configuration of one node; can be repeated.
    #[arg(long, value_name = "NODE:KEY=VALUE")]
    set_on: Vec<String>,
}

impl DevArgs {
    /// Proxies come with five members, so that no node holds every key.
    fn members(&self) -> u16 {
        self.nodes.unwrap_or(if self.proxies > 0 { 5 } else { 3 })
    }

    fn processes(&self) -> u16 {
        self.members() + self.proxies
    }

    fn check(&self) -> anyhow::Result<()> {
        ensure!(
            self.processes() <= QUIC_OFFSET,
            "--nodes and --proxies may be {QUIC_OFFSET} together"
        );
        let last = self.processes() - 1;
        for setting in &self.set_on {
            ensure!(
                (0..=last).any(|number| setting.starts_with(&format!("node-{number}:"))),
                "--set-on needs one of node-0 to node-{last}, as in node-0:threads=4"
            );
        }
        Ok(())
    }
}

/// What can be done with a cluster that runs.
#[derive(Debug, Subcommand)]
enum DevCommand {
    /// Add nodes to the cluster of a `quorate dev` that runs in another terminal.
    #[command(
        after_help = "Examples:\n  quorate dev add\n  quorate dev add -n 2 --dir quorate-dev"
    )]
    Add(AddArgs),
}

/// Arguments of `dev add`.
#[derive(Debug, Args)]
struct AddArgs {
    /// How many.
    #[arg(short = 'n', long = "nodes", value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=100))]
    count: u16,
    /// The directory of the cluster.
    #[arg(long, default_value = DEV_DIR)]
    dir: PathBuf,
}

/// `cluster.json`: what scripts need to find the nodes. Scripts rely on the names.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ClusterFile {
    /// The nodes, in order.
    pub nodes: Vec<ClusterNode>,
}

/// One node of a [`ClusterFile`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ClusterNode {
    /// The node's name.
    pub id: String,
    /// The node's process ID.
    pub pid: u32,
    /// The node's address for Redis clients.
    pub resp: String,
    /// The node's address for other nodes.
    pub quic: String,
    /// The node's address for health checks and metrics.
    pub http: String,
    /// The node's admin socket.
    pub socket: PathBuf,
    /// The node's configuration file.
    pub config: PathBuf,
}

/// A node that is planned: nothing is on disk yet.
struct Planned {
    id: NodeId,
    dir: PathBuf,
    settings: Settings,
}

struct Running {
    planned: Planned,
    child: Child,
}

/// Runs a cluster until SIGINT or SIGTERM.
pub fn run(args: &DevArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    if let Some(DevCommand::Add(args)) = &args.command {
        return add(args, out);
    }
    // Absolute, so that the paths in the configurations work from any directory.
    let dir = std::path::absolute(&args.dir)?;
    args.check()?;
    if let Some(note) = super::UNOPTIMISED {
        writeln!(out, "note: {note}")?;
    }
    let planned: anyhow::Result<Vec<_>> = (0..args.processes())
        .map(|number| plan(args, &dir, number))
        .collect();
    // Wrong settings are reported before anything is written.
    let planned = planned?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        // Locked until this process ends.
        let _lock = claim(&dir)?;
        refuse_survivors(&dir).await?;
        prepare(&dir, &planned)?;
        serve(planned, &dir, out).await
    })
}

async fn serve(planned: Vec<Planned>, dir: &Path, out: &mut dyn Write) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    // Before the first child starts, so that no exit is missed.
    let mut ended = signal(SignalKind::child())?;
    let mut added = signal(SignalKind::user_defined1())?;
    let mut dirs: Vec<_> = planned.iter().map(|node| node.dir.clone()).collect();
    let mut running = Vec::new();
    let founders = planned
        .iter()
        .filter(|node| node.settings.role == ring::Role::Member)
        .take(FOUNDERS_MAX);
    let birth: Vec<_> = founders.map(|node| node.id.to_string()).collect();
    for planned in planned {
        // A single node needs no list, and serves at once without one.
        let needs_list = birth.len() > 1 && planned.settings.birth.is_empty();
        // Not in the file: it matters only now.
        let set = needs_list.then(|| format!("birth={}", birth.join(",")));
        running.push(start(planned, set)?);
    }
    write_cluster_file(dir, running.iter().map(cluster_node).collect())?;
    let ready = tokio::select! {
        biased;
        _ = terminate.recv() => None,
        _ = interrupt.recv() => None,
        ring = wait_until_met(&mut running) => Some(ring),
    };
    let outcome = match ready {
        Some(Ok(ring)) => announce(&ring, &running, dir, out).map(|()| true),
        Some(Err(error)) => Err(error),
        None => Ok(false),
    };
    if matches!(outcome, Ok(true)) {
        loop {
            tokio::select! {
                biased;
                _ = terminate.recv() => break,
                _ = interrupt.recv() => break,
                _ = ended.recv() => report_ended(&mut running),
                _ = added.recv() => match start_added(dir) {
                    Ok(nodes) => {
                        dirs.extend(nodes.iter().map(|node| node.planned.dir.clone()));
                        running.extend(nodes);
                    }
                    Err(error) => drop(writeln!(io::stderr(), "cannot add a node: {error:#}")),
                },
            }
        }
    }
    stop(running).await;
    for dir in dirs {
        remove_dead_socket(&dir.join(SOCKET_FILE)).await;
    }
    outcome.map(drop)
}

/// Reserves the directory for this cluster as long as the returned lock file is open. The lock file also
/// marks the directory as one of `quorate dev`, before anything else is written to it.
fn claim(dir: &Path) -> anyhow::Result<File> {
    let cannot = || format!("cannot use {}", dir.display());
    fs::create_dir_all(dir).with_context(cannot)?;
    let path = dir.join(LOCK_FILE);
    let is_ours = path.exists() || dir.join(CLUSTER_FILE).exists();
    let is_empty = fs::read_dir(dir).with_context(cannot)?.next().is_none();
    ensure!(
        is_ours || is_empty,
        "{} is not empty and was not created by `quorate dev`: choose another --dir",
        dir.display()
    );
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    let mut lock = options.open(&path).with_context(cannot)?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut pid = String::new();
            lock.read_to_string(&mut pid)?;
            bail!(
                "another `quorate dev` (process {}) uses {}: stop it first, or choose another \
                 --dir and --resp-port",
                pid.trim(),
                dir.display()
            );
        }
        Err(TryLockError::Error(error)) => return Err(error).with_context(cannot),
    }
    lock.set_len(0)?;
    writeln!(lock, "{}", std::process::id())?;
    Ok(lock)
}

/// Refuses a directory whose nodes still run without a `quorate dev`: it was killed, or they were
/// started by hand.
async fn refuse_survivors(dir: &Path) -> anyhow::Result<()> {
    let mut survivors = Vec::new();
    for entry in fs::read_dir(dir)? {
        let socket = entry?.path().join(SOCKET_FILE);
        if let Ok(stream) = UnixStream::connect(&socket).await {
            survivors.extend(stream.peer_cred()?.pid().map(|pid| pid.to_string()));
        }
    }
    ensure!(
        survivors.is_empty(),
        "nodes of an earlier `quorate dev` are still running in {}: stop them first with `kill {}`",
        dir.display(),
        survivors.join(" ")
    );
    Ok(())
}

/// Writes certificates and configurations, and removes the data of the previous cluster.
fn prepare(dir: &Path, planned: &[Planned]) -> anyhow::Result<()> {
    let certs = dir.join(CERTS_DIR);
    let now = SystemClock.wall();
    let authority = match CertificateAuthority::load(&certs) {
        Ok(authority) => authority,
        Err(_) => {
            // Incomplete files of an interrupted start would never be replaced.
            if certs.exists() {
                fs::remove_dir_all(&certs)?;
            }
            let authority = CertificateAuthority::create(CLUSTER, CERTIFICATE_DAYS, now)?;
            authority.save(&certs)?;
            authority
        }
    };
    let client = Identity::new(CLUSTER, Role::Client, "client".parse()?)?;
    let issued = authority.issue(&client, &[], CERTIFICATE_DAYS, now)?;
    issued.save(&certs, Existing::Replace)?;
    planned
        .iter()
        .try_for_each(|planned| prepare_node(&certs, &authority, planned))
}

fn prepare_node(
    certs: &Path,
    authority: &CertificateAuthority,
    Planned { id, dir, settings }: &Planned,
) -> anyhow::Result<()> {
    // A new cluster each time: the previous one may have had other nodes and other settings. A
    // directory set with `--set data_dir=` is not touched.
    let data = dir.join(DATA_DIR);
    if data.exists() {
        fs::remove_dir_all(&data)?;
    }
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&data)?;
    let identity = Identity::new(CLUSTER, Role::Node, id.clone())?;
    let issued = authority.issue(&identity, &[], CERTIFICATE_DAYS, SystemClock.wall())?;
    issued.save(certs, Existing::Replace)?;
    fs::write(dir.join(CONFIG_FILE), settings.to_toml())?;
    Ok(())
}

/// Adds nodes to a cluster that runs. Its `quorate dev` starts them, and stops them in the end.
fn add(args: &AddArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let dir = std::path::absolute(&args.dir)?;
    let none = || format!("no `quorate dev` runs in {}", dir.display());
    let lock = File::open(dir.join(LOCK_FILE)).with_context(none)?;
    ensure!(
        matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)),
        none()
    );
    let pid = fs::read_to_string(dir.join(LOCK_FILE))?;
    let pid = pid.trim().parse().ok().and_then(Pid::from_raw);
    let pid = pid.with_context(none)?;
    let before = read_cluster_file(&dir).with_context(none)?.nodes;
    let first = before.first().with_context(none)?;
    let authority = CertificateAuthority::load(&dir.join(CERTS_DIR))?;
    // Any of them may be down.
    let seeds: Vec<_> = before
        .iter()
        .map(|node| format!("\"{}\"", node.quic))
        .collect();
    let seeds = seeds.join(", ");
    let next = u16::try_from(before.len())?;
    let planned = (next..next.saturating_add(args.count))
        .map(|number| plan_more(&dir, first, &seeds, number));
    let planned: Vec<_> = planned.collect::<anyhow::Result<_>>()?;
    for planned in &planned {
        prepare_node(&dir.join(CERTS_DIR), &authority, planned)?;
    }
    let names = planned.iter().map(|node| format!("{}\n", node.id));
    fs::write(dir.join(ADDED_FILE), names.collect::<String>())?;
    kill_process(pid, Signal::USR1).with_context(none)?;
    let mut deadline = SystemClock.monotonic() + MEET_MAX;
    loop {
        let mut replies = before.iter().filter_map(|node| {
            let stream = std::os::unix::net::UnixStream::connect(&node.socket).ok()?;
            stream.set_read_timeout(Some(ANSWER_MAX)).ok()?;
            ask(stream, &AdminRequest::RingStatus).ok()
        });
        if let Some(AdminReply::RingStatus(ring)) = replies.next() {
            let has_joined =
                |new: &Planned| ring.nodes.iter().any(|node| node.id == new.id.as_str());
            if ring.change.is_none() && planned.iter().all(has_joined) {
                return print_ring(&ring, out);
            }
            // Copying gives way to requests, and can take minutes.
            if ring.change.is_some_and(|change| !change.stalled) {
                deadline = SystemClock.monotonic() + MEET_MAX;
            }
        }
        for node in read_cluster_file(&dir)?.nodes.iter().skip(before.len()) {
            let pid = i32::try_from(node.pid).ok().and_then(Pid::from_raw);
            ensure!(
                pid.is_some_and(|pid| test_kill_process(pid).is_ok()),
                "{} ended: {}",
                node.id,
                last_line(&dir.join(&node.id).join(LOG_FILE))
            );
        }
        ensure!(
            SystemClock.monotonic() < deadline,
            "the join has made no progress for {} s: see `quorate ring status`, and the logs in {}",
            MEET_MAX.as_secs(),
            dir.display()
        );

        std::thread::sleep(CHANGE_POLL);
    }
}

/// One more node, with the settings of the first one. `seeds`: the items of a TOML list.
fn plan_more(dir: &Path, first: &ClusterNode, seeds: &str, number: u16) -> anyhow::Result<Planned> {
    let id: NodeId = format!("node-{number}").parse()?;
    let node_dir = dir.join(id.as_str());
    let cert = |name: String| dir.join(CERTS_DIR).join(name).display().to_string();
    let address = |first: &str| -> anyhow::Result<String> {
        let mut address: SocketAddr = first.parse()?;
        let port = address.port().checked_add(number);
        address.set_port(port.context("there are no ports left")?);
        Ok(address.to_string())
    };
    let Checked { settings, .. } = Settings::load(&Sources {
        file: Some(config_of(&first.config)?),
        env: Vec::new(),
        set: vec![
            format!("node={id}"),
            format!("data_dir={}", node_dir.join(DATA_DIR).display()),
            format!("cert_file={}", cert(format!("{id}.pem"))),
            format!("key_file={}", cert(format!("{id}.key"))),
            format!("resp_listen={}", address(&first.resp)?),
            format!("quic_listen={}", address(&first.quic)?),
            format!("http_listen={}", address(&first.http)?),
            format!("admin_socket={}", node_dir.join(SOCKET_FILE).display()),
            format!("seeds=[{seeds}]"),
        ],
    })?;
    Ok(Planned {
        id,
        dir: node_dir,
        settings,
    })
}

fn config_of(path: &Path) -> io::Result<(PathBuf, String)> {
    let sources = Sources::read(Some(path), Vec::new()).map_err(io::Error::other)?;
    Ok(sources.file.unwrap_or_default())
}

/// Starts the nodes that a `quorate dev add` has prepared.
fn start_added(dir: &Path) -> anyhow::Result<Vec<Running>> {
    let names = fs::read_to_string(dir.join(ADDED_FILE))?;
    fs::remove_file(dir.join(ADDED_FILE))?;
    let mut nodes = read_cluster_file(dir)?.nodes;
    let mut started = Vec::new();
    for name in names.lines() {
        let id: NodeId = name.parse()?;
        let node_dir = dir.join(id.as_str());
        let Checked { settings, .. } = Settings::load(&Sources {
            file: Some(config_of(&node_dir.join(CONFIG_FILE))?),
            ..Sources::default()
        })?;
        let planned = Planned {
            id,
            dir: node_dir,
            settings,
        };
        let node = start(planned, None)?;
        nodes.push(cluster_node(&node));
        started.push(node);
    }
    write_cluster_file(dir, nodes)?;
    Ok(started)
}

/// The settings of one node. Writes nothing to disk.
fn plan(args: &DevArgs, dir: &Path, number: u16) -> anyhow::Result<Planned> {
    let id: NodeId = format!("node-{number}").parse()?;
    let node_dir = dir.join(id.as_str());
    let port = |offset: u16| -> anyhow::Result<u16> {
        let port = args
            .resp_port
            .checked_add(offset)
            .and_then(|port| port.checked_add(number));
        port.context("the ports of the last node would exceed 65535: choose a lower --resp-port")
    };
    let n = args.members().min(3);
    let quic_port = port(QUIC_OFFSET)?;
    let cert = |name: String| dir.join(CERTS_DIR).join(name).display().to_string();
    let mut set = vec![
        format!("cluster={CLUSTER}"),
        format!("node={id}"),
        format!("n={n}"),
        format!("threads={}", threads_each(args.processes())),
        // The nodes share the memory of this machine.
        format!("max_memory={}%", (80 / args.processes()).max(1)),
        format!("data_dir={}", node_dir.join(DATA_DIR).display()),
        format!("ca_file={}", cert("ca.pem".to_owned())),
        format!("cert_file={}", cert(format!("{id}.pem"))),
        format!("key_file={}", cert(format!("{id}.key"))),
        format!("resp_listen=127.0.0.1:{}", port(0)?),
        format!("quic_listen=127.0.0.1:{quic_port}"),
        format!("http_listen=127.0.0.1:{}", port(HTTP_OFFSET)?),
        format!("admin_socket={}", node_dir.join(SOCKET_FILE).display()),
    ];
    if args.members() > 1 || number > 0 {
        // The first node too: without seeds it would begin a ring of its own if it lost its data.
        let seed = quic_port - number + u16::from(number == 0);
        set.push(format!("seeds=[\"127.0.0.1:{seed}\"]"));
    }
    set.extend(args.set.iter().cloned());
    set.extend((number >= args.members()).then(|| "role=proxy".to_owned()));
    let own = args
        .set_on
        .iter()
        .filter_map(|setting| setting.strip_prefix(&format!("{id}:")));
    set.extend(own.map(str::to_owned));
    let Checked { settings, .. } = Settings::load(&Sources {
        file: None,
        env: Vec::new(),
        set,
    })?;
    Ok(Planned {
        id,
        dir: node_dir,
        settings,
    })
}

/// Divides the machine's cores among the nodes, each of which counts as a member on a machine of its own: more threads than cores only slow each other down.
fn threads_each(nodes: u16) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    (cores / usize::from(nodes) / 2).clamp(1, 4)
}

/// Starts a node with its file, and perhaps one more setting.
fn start(planned: Planned, set: Option<String>) -> anyhow::Result<Running> {
    // It appends, so that it overwrites no line of a process that takes over from it.
    let path = planned.dir.join(LOG_FILE);
    let log = File::options().create(true).append(true).open(path)?;
    log.set_len(0)?;
    let program = std::env::current_exe().context("cannot find this program")?;
    let child = Command::new(program)
        .arg("run")
        .arg("--config")
        .arg(planned.dir.join(CONFIG_FILE))
        .args(set.map(|set| format!("--set={set}")))
        .stdin(std::process::Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        // Keeps Ctrl-C in the terminal from the nodes: this process stops them.
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot start {}", planned.id))?;
    Ok(Running { planned, child })
}

fn cluster_node(Running { planned, child }: &Running) -> ClusterNode {
    let settings = &planned.settings;
    let shown = |addr: Option<SocketAddr>| addr.map_or_default(|a| a.to_string());
    ClusterNode {
        id: planned.id.to_string(),
        pid: child.id().unwrap_or(0),
        resp: shown(settings.resp_listen.local()),
        quic: settings.quic_listen.to_string(),
        http: shown(settings.http_listen),
        socket: settings.admin_socket(None),
        config: planned.dir.join(CONFIG_FILE),
    }
}

fn write_cluster_file(dir: &Path, nodes: Vec<ClusterNode>) -> anyhow::Result<()> {
    let text = serde_json::to_string_pretty(&ClusterFile { nodes })? + "\n";
    // Scripts and `dev add` may read it at any time.
    let fresh = dir.join(format!("{CLUSTER_FILE}.new"));
    fs::write(&fresh, text)?;
    Ok(fs::rename(fresh, dir.join(CLUSTER_FILE))?)
}

fn read_cluster_file(dir: &Path) -> anyhow::Result<ClusterFile> {
    let text = fs::read_to_string(dir.join(CLUSTER_FILE))?;
    Ok(serde_json::from_str(&text)?)
}

/// Waits until every node sees every other and is ready, unless there are too few members for that. Returns the ring as the
/// first one sees it.
async fn wait_until_met(running: &mut [Running]) -> anyhow::Result<RingStatus> {
    let wait_max = MEET_MAX * u32::try_from(running.len().div_ceil(30))?;
    let begun = SystemClock.monotonic();
    let all = running.len();
    let mut met = None;
    loop {
        for node in running.iter_mut() {
            if let Some(status) = node.child.try_wait()? {
                let log = node.planned.dir.join(LOG_FILE);
                bail!("{} ended ({status}): {}", node.planned.id, last_line(&log));
            }
        }
        let has_met_all =
            |ring: &RingStatus| ring.nodes.iter().filter(|n| n.reachable).count() == all;
        let mut seen = Vec::new();
        for node in running.iter() {
            let Some(ring) = seen_by(node).await.filter(has_met_all) else {
                break;
            };
            seen.push(ring);
        }
        let alike = seen
            .windows(2)
            .all(|pair| pair[0].ring_version == pair[1].ring_version);
        if let Some(first) = seen.first()
            && seen.len() == all
            && alike
        {
            met.get_or_insert_with(|| SystemClock.monotonic());
            // A single node serves before it has its ring, but no other should be added until then.
            if missing_members(first, running) > 0
                || seen
                    .iter()
                    .all(|ring| ring.ready && ring.ring_epoch > 0 && ring.change.is_none())
            {
                return Ok(first.clone());
            }
        }
        ensure!(
            SystemClock.monotonic() < met.unwrap_or(begun) + wait_max,
            "the nodes have not formed a ring that is ready within {} s: see the logs in their directories",
            wait_max.as_secs()
        );
        // Each node reports on all others, which must not slow a large ring down.
        sleep(POLL * u32::try_from(1 + all / 4)?).await;
    }
}

/// How many more members the ring needs: enough for r and w, and a second one to sync with if n is more than 1.
fn missing_members(ring: &RingStatus, running: &[Running]) -> usize {
    let is_member = |node: &&Running| node.planned.settings.role == ring::Role::Member;
    usize::from(ring.r.max(ring.w).max(ring.n.min(2)))
        .saturating_sub(running.iter().filter(is_member).count())
}

/// The ring as a node sees it; `None` until it replies. Replies of any other process are ignored: with
/// `--set admin_socket=` the socket may belong to another node.
async fn seen_by(node: &Running) -> Option<RingStatus> {
    let socket = node.planned.settings.admin_socket(None);
    let ask = async {
        let mut stream = UnixStream::connect(&socket).await.ok()?;
        let answering = u32::try_from(stream.peer_cred().ok()?.pid()?).ok();
        if answering != node.child.id() {
            return None;
        }
        match ask_async(&mut stream, &AdminRequest::RingStatus).await {
            Ok(AdminReply::RingStatus(ring)) => Some(ring),
            // Not ready to reply yet: the caller tries again.
            Ok(_) | Err(_) => None,
        }
    };
    timeout(ANSWER_MAX, ask).await.ok().flatten()
}

fn announce(
    ring: &RingStatus,
    running: &[Running],
    dir: &Path,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    print_ring(ring, out)?;
    let proxies = running
        .iter()
        .filter(|node| node.planned.settings.role == ring::Role::Proxy);
    let proxies = Vec::from_iter(proxies.map(|node| node.planned.id.as_str()));
    if !proxies.is_empty() {
        writeln!(out, "proxies, without data: {}", proxies.join(", "))?;
    }
    if let Some(http) = running
        .first()
        .and_then(|node| node.planned.settings.http_listen)
    {
        writeln!(out, "the ring page is at http://{http}/")?;
    }
    let is_lost = |node: &Running| {
        let Planned { dir, settings, .. } = &node.planned;
        settings.persist == Persist::Shutdown && settings.data_dir.starts_with(dir)
    };
    if running.iter().any(is_lost) {
        writeln!(
            out,
            "warning: the next `quorate dev` starts empty in spite of `persist`; `quorate run --set persist=shutdown` keeps its keys"
        )?;
    }
    writeln!(
        out,
        "files are in {}; Ctrl-C stops all nodes",
        dir.display()
    )?;
    match missing_members(ring, running) {
        0 => writeln!(out, "ready")?,
        missing => writeln!(
            out,
            "not ready: n, r and w need more members; run `quorate dev add -n {missing}`"
        )?,
    }
    out.flush()?;
    Ok(())
}

/// Reports the nodes that have ended by themselves, with the command that starts them again.
fn report_ended(running: &mut Vec<Running>) {
    running.retain_mut(|node| {
        // An error: the state is unknown. It is checked again when the next child ends.
        let Ok(Some(status)) = node.child.try_wait() else {
            return true;
        };
        let Planned { id, dir, .. } = &node.planned;
        let report = format!(
            "{id} ended ({status}); its log is {}\nthis starts it again; Ctrl-C here will not stop it, so stop it yourself:\n  {}",
            shell_word(&dir.join(LOG_FILE)),
            restart_command(dir)
        );
        // An error: standard error is closed. The other nodes keep running.
        drop(writeln!(io::stderr(), "{report}"));
        false
    });
}

fn restart_command(node_dir: &Path) -> String {
    let program = std::env::current_exe().unwrap_or_else(|_| PathBuf::from("quorate"));
    let config = node_dir.join(CONFIG_FILE);
    format!(
        "{} run --config {}",
        shell_word(&program),
        shell_word(&config)
    )
}

/// A path, quoted for a shell if necessary.
pub(super) fn shell_word(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+=:@%,".contains(c);
    if text.chars().all(is_plain) {
        text
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// Sends SIGTERM to all nodes and waits; nodes that do not stop in time are killed.
async fn stop(running: Vec<Running>) {
    for node in &running {
        let pid = node.child.id().and_then(|pid| i32::try_from(pid).ok());
        if let Some(pid) = pid.and_then(Pid::from_raw) {
            // An error: it has just ended.
            _ = kill_process(pid, Signal::TERM);
        }
    }
    let deadline: Instant = SystemClock.monotonic() + STOP_MAX;
    for mut node in running {
        let left = deadline.saturating_duration_since(SystemClock.monotonic());
        if timeout(left, node.child.wait()).await.is_err() {
            drop(node.child.kill().await);
        }
    }
}

/// Other commands would try to connect to it. The socket of a node that was started again by hand is
/// left in place.
async fn remove_dead_socket(socket: &Path) {
    if UnixStream::connect(socket).await.is_err() {
        // An error: there is no such file.
        drop(fs::remove_file(socket));
    }
}

fn last_line(log: &Path) -> String {
    let read = || -> io::Result<String> {
        let mut file = File::open(log)?;
        let start = file.metadata()?.len().saturating_sub(LOG_BYTES_SHOWN);
        file.seek(SeekFrom::Start(start))?;
        let mut text = Vec::new();
        file.read_to_end(&mut text)?;
        Ok(String::from_utf8_lossy(&text)
            .trim_end()
            .lines()
            .last()
            .unwrap_or_default()
            .to_owned())
    };
    match read() {
        Ok(line) if !line.is_empty() => line,
        Ok(_) | Err(_) => format!("see {}", log.display()),
    }
}

const CLUSTER: &str = "dev";
const CLUSTER_FILE: &str = "cluster.json";
/// The names of nodes to start, one in each line.
const ADDED_FILE: &str = "added";
const CERTS_DIR: &str = "certs";
/// The configuration file in the directory of a node. `DATA_DIR` and `LOG_FILE` are in that directory too.
const CONFIG_FILE: &str = "quorate.toml";
const DATA_DIR: &str = "data";
const LOG_FILE: &str = "log";
/// How many nodes the setting `birth` names.
const FOUNDERS_MAX: usize = 3;
const CERTIFICATE_DAYS: u32 = 365;
const QUIC_OFFSET: u16 = 100;
const HTTP_OFFSET: u16 = 200;
/// How long nodes may take to meet, and again to become ready.
const MEET_MAX: Duration = Duration::from_secs(60);
/// Keeps a node that hangs from blocking the requests to the others.
const ANSWER_MAX: Duration = Duration::from_secs(5);
const STOP_MAX: Duration = Duration::from_secs(12);
const POLL: Duration = Duration::from_millis(50);
/// A change of the ring takes seconds, and uses the processors that would reply.
const CHANGE_POLL: Duration = Duration::from_millis(250);
const LOG_BYTES_SHOWN: u64 = 2_048;

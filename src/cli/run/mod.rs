//! `quorate run`: one node in the foreground, as systemd and containers expect it.

mod activation;
mod container;
mod log;
mod log_lines;
mod log_targets;
mod notify;
mod standalone;
mod takeover;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use thiserror::Error;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::{Level, debug, error, info, warn};

use self::activation::Activation;
use self::log::Log;
use self::standalone::{Standalone, announce};
use self::takeover::{check_addresses, explain_conflict, release, supervisor_of_node, take_over};
use super::sockets::SERVICE_CONFIG;
use crate::app::bundle::{is_bundle, load_settings, read_sources};
use crate::app::single::{load_single, sign_of_cluster};
use crate::app::{Preloaded, Service, Stopped, admin_socket, check_files, file_warnings};
use quorate_config::{Checked, ConfigErrors, LogFormat, Settings, Sources};
use quorate_core::text::RESP_PORT;
use quorate_env::{
    Clock, Env, Listeners, RealDisk, SeededRng, SystemClock, Tasks, become_background,
    limit_arenas, reuse_freed_blocks, until_tick,
};

/// Arguments of `run`.
#[derive(Debug, Clone, Args)]
#[command(
    after_help = "Unless a setting belongs to a cluster (names, certificates, seeds, n), it serves a single node on 127.0.0.1 at once.\n\n\
    Exit codes: 0 after SIGTERM or SIGINT; 78 if the configuration or a file that it refers \
    to is wrong, so that a restart does not help; 1 after any other error, also if a certificate is not \
    valid yet.\n\nExamples:\n  \
    quorate run\n  \
    quorate run --port 6379\n  \
    quorate run --cache all --set max_memory=256MiB\n  \
    quorate run cache-1\n  \
    quorate run --config /etc/quorate/quorate.toml\n  \
    quorate run --config quorate.toml --set log=debug\n  \
    quorate run --config quorate.toml --take-over\n  \
    QUORATE_NODE=node-3 quorate run --config quorate.toml\n  \
    QUORATE_NODE=node-3 QUORATE_CA_FILE=ca.pem QUORATE_CERT_FILE=node-3.pem \
    QUORATE_KEY_FILE=node-3.key quorate run"
)]
pub struct RunArgs {
    /// The configuration file, or a bundle of `quorate init`. Without it, settings come from the environment and --set.
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// The same as FILE.
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    config: Option<PathBuf>,
    /// The TCP port for Redis clients [default: 7379, or that of the configuration]
    #[arg(long, short, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// The databases that hold only a cache, such as `1,2` or `all`. Keys of the others are never evicted
    #[arg(long, value_name = "DATABASES")]
    cache: Option<String>,
    /// Override a key of the file and the environment; can be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Replace the process that runs this node now. It stops, and hands over the sockets on which clients connect, so
    /// that none is refused. For a systemd service, use `systemctl restart` instead.
    #[arg(long)]
    take_over: bool,
    /// Run as the image does: with the configuration or bundle in /etc/quorate, if there is one. A single node listens on all
    /// addresses, so it needs `QUORATE_RESP_PASSWORD`, or else `QUORATE_PROTECTED_MODE=false`. The image sets
    /// `QUORATE_CONTAINER=true`, which does the same.
    #[arg(long)]
    container: bool,
}

impl RunArgs {
    /// Adds what the environment asks for.
    fn with_environment(&self) -> Result<Self, ConfigErrors> {
        let is_implied = container::is_implied(&read_sources(None, self.set.clone())?)?;
        Ok(Self {
            container: self.container || is_implied,
            set: super::flags::with_cache(&self.set, self.cache.as_deref()),
            ..self.clone()
        })
    }

    fn path(&self) -> Option<&Path> {
        let mounted = || {
            let file = Path::new(SERVICE_CONFIG);
            // A bundle that lacks its configuration must not be taken for a single node.
            (self.container && (file.exists() || file.parent().is_some_and(is_bundle)))
                .then_some(file)
        };
        self.file
            .as_deref()
            .or(self.config.as_deref())
            .or_else(mounted)
    }

    /// What shows that a node of a cluster is meant.
    fn sign_of_cluster(&self, sources: &Sources) -> Option<String> {
        let take_over = || self.take_over.then(|| "--take-over".to_owned());
        let bundle = || {
            self.path()
                .filter(|path| path.is_dir())
                .map(|_| "FILE".to_owned())
        };
        sign_of_cluster(sources).or_else(take_over).or_else(bundle)
    }

    /// Reads the configuration. `--port` replaces the ports of `resp_listen`, which `load` finds.
    fn sources(
        &self,
        load: impl FnOnce(Sources) -> Result<Checked, ConfigErrors>,
    ) -> Result<Sources, ConfigErrors> {
        let mut sources = read_sources(self.path(), self.set.clone())?;
        if self.container && self.sign_of_cluster(&sources).is_none() {
            sources.set_default_variable(
                "resp_listen",
                SocketAddr::from((Ipv4Addr::UNSPECIFIED, RESP_PORT)),
            );
        }
        if let Some(port) = self.port {
            let listen = load(sources.clone())?.settings.resp_listen;
            sources
                .set
                .push(format!("resp_listen={}", listen.with_port(port)));
        }
        Ok(sources)
    }

    fn single_sources(&self) -> Result<Sources, ConfigErrors> {
        self.sources(|sources| load_single(sources, &[]))
    }
}

/// How the node was started.
struct Launch<'a> {
    args: &'a RunArgs,
    kind: NodeKind,
    activation: Activation,
}

enum NodeKind {
    Single(Standalone),
    /// A node of a cluster, with the setting or argument that shows it to be one.
    OfCluster(String),
}

impl<'a> Launch<'a> {
    fn new(args: &'a RunArgs) -> anyhow::Result<Self> {
        let activation = Activation::from_systemd();
        let kind = match args.sign_of_cluster(&read_sources(args.path(), args.set.clone())?) {
            Some(sign) => NodeKind::OfCluster(sign),
            None => NodeKind::Single(Standalone::prepare(
                &args.single_sources()?,
                args.container,
            )?),
        };
        Ok(Self {
            args,
            kind,
            activation,
        })
    }

    const fn standalone(&self) -> Option<&Standalone> {
        match &self.kind {
            NodeKind::Single(standalone) => Some(standalone),
            NodeKind::OfCluster(_) => None,
        }
    }

    /// Whether clients need not wait for the node's start: the node takes over, or has nothing on disk.
    fn skips_start(&self) -> bool {
        self.args.take_over || self.standalone().is_some_and(|single| !single.keeps_data)
    }

    fn on_ready(&self, settings: &Settings) {
        if self.standalone().is_some() {
            announce(settings);
        }
    }

    /// Returns the settings, and the warnings about them and their files.
    fn load(&self) -> anyhow::Result<(Settings, Vec<String>)> {
        let Checked { settings, warnings } = match &self.kind {
            NodeKind::Single(standalone) => {
                let sources = self.args.single_sources()?;
                if let Some(sign) = sign_of_cluster(&sources) {
                    bail!(
                        "with {sign}, this single node would be one of a cluster, which needs a restart"
                    );
                }
                standalone.load(sources)?
            }
            NodeKind::OfCluster(sign) => {
                match self.args.sources(load_settings).and_then(load_settings) {
                    Err(errors) if self.args.path().is_none() => {
                        return Err(errors).context(format!(
                        "with {sign}, this is a node of a cluster, whose configuration must be complete (a single node \
                         needs neither names nor certificates)"
                    ));
                    }
                    checked => checked?,
                }
            }
        };
        let warnings = warnings.iter().map(ToString::to_string);
        let warnings = warnings.chain(file_warnings(&settings)).collect();
        Ok((settings, warnings))
    }
}

/// An error that has been logged and must not be printed again.
#[derive(Debug, Error)]
#[error("the node has stopped")]
pub struct Logged;

/// Runs a node until SIGTERM or SIGINT.
pub fn run(args: &RunArgs) -> anyhow::Result<()> {
    let args = &args.with_environment()?;
    let launch = Launch::new(args)?;
    let (settings, warnings) = launch.load()?;
    // Before this process, perhaps of another user, touches the files of the service.
    if args.take_over
        && let Some(supervisor) = supervisor_of_node(&settings)
    {
        bail!("cannot take over: {}", supervisor.advice());
    }
    // Before the log starts a thread.
    limit_arenas();
    let log = Log::start(settings.log.as_str(), settings.log_format)?;
    if let Some(note) = super::UNOPTIMISED {
        info!("{note}");
    }
    if settings.log_format == LogFormat::Json {
        std::panic::set_hook(Box::new(|panic| error!("{panic}")));
    }
    for warning in &warnings {
        warn!("{warning}");
    }
    // Another process may pass thousands of connections.
    raise_file_limit();
    let served = prepare(&settings).and_then(|process| {
        let preloaded = Preloaded::read(&settings, &*process.disk, SystemClock.wall())?;
        // Only now, so that the old process goes on if this one cannot start.
        let listeners = listeners(&launch, &settings, &process.disk)?;
        let serving = serve(&launch, &settings, &log, &process, preloaded, listeners);
        let stopped = process
            .runtime
            .block_on(unless_failed(&process.env, serving));
        // Nobody waits for the results of computations that still run.
        let wait_max = match &stopped {
            // Clients wait, and threads for background work may not get a processor soon. `release` waits for what matters.
            Ok(stopped) if stopped.has_successor() => Duration::ZERO,
            Ok(_) | Err(_) => COMPUTING_MAX,
        };
        process.runtime.shutdown_timeout(wait_max);
        process.background.shutdown_timeout(wait_max);
        drop(process.env);
        let mut stopped =
            stopped.map_err(|error| explain_conflict(error, &settings, args.take_over))?;
        if let Some(connections) = stopped.take_connections() {
            release(&settings, &process.disk, connections, &stopped.records);
        } else {
            stopped
                .records
                .persist(settings.shutdown_timeout, |percent| {
                    notify::status(&format!("stopping: saving records, {percent} %"));
                });
        }
        Ok(())
    });
    served.map_err(|error| {
        // The caller prints errors as text to standard error, where the log goes too. A log collector
        // needs this error as JSON.
        if settings.log_format == LogFormat::Json && tracing::enabled!(Level::ERROR) {
            error!("{error:#}");
            return error.context(Logged);
        }
        error
    })
}

/// Runs a node until it has stopped, or a panic has ended it. Its records are then in doubt, and are neither saved nor passed on.
async fn unless_failed(
    env: &Env,
    serving: impl Future<Output = anyhow::Result<Stopped>>,
) -> anyhow::Result<Stopped> {
    let panics = env.tasks.panics();
    #[cfg(any(debug_assertions, feature = "testing"))]
    {
        let mut provoked = signal(SignalKind::user_defined2())?;
        let tasks = env.tasks.clone();
        env.tasks.spawn(async move {
            provoked.recv().await;
            tasks.panics().provoke("the evictor");
        });
    }
    let stopped = tokio::select! {
    biased;
    why = panics.failed() => bail!("{why}"),
    stopped = Box::pin(serving) => stopped,
    };
    panics
        .failure()
        .map_or(stopped, |why| Err(anyhow::anyhow!("{why}")))
}

/// What a node needs from its process.
struct Process {
    env: Env,
    disk: Arc<RealDisk>,
    runtime: Runtime,
    background: Runtime,
}

/// Does everything that may fail and that is possible while another process still runs the node.
fn prepare(settings: &Settings) -> anyhow::Result<Process> {
    check_files(settings, SystemClock.wall())?;
    let disk = Arc::new(RealDisk::open(&settings.data_dir).context("data_dir")?);
    Ok(Process {
        env: system_env(settings, Arc::clone(&disk))?,
        disk,
        runtime: runtime(settings.request_threads(processors()))?,
        background: background_runtime(settings)?,
    })
}

/// The listening sockets that other processes hold for this one.
fn listeners(
    launch: &Launch<'_>,
    settings: &Settings,
    disk: &RealDisk,
) -> anyhow::Result<Listeners> {
    if let Some(standalone) = launch.standalone() {
        return Ok(standalone.listeners()?);
    }
    if !launch.args.take_over {
        return Ok(launch.activation.take_listeners());
    }
    let socket = admin_socket(settings);
    // A stop waits for several things, each for up to `shutdown_timeout`.
    let wait_max = settings.shutdown_timeout * 6;
    check_addresses(&socket, settings, wait_max)?;
    let taken = take_over(&socket, disk, wait_max);
    let taken = taken
        .with_context(|| format!("cannot take over from the process at {}", socket.display()))?;
    Ok(match taken {
        Some(listeners) => listeners,
        None => {
            info!("there is no process to take over from");
            launch.activation.take_listeners()
        }
    })
}

async fn serve(
    launch: &Launch<'_>,
    settings: &Settings,
    log: &Log,
    process: &Process,
    preloaded: Preloaded,
    listeners: Listeners,
) -> anyhow::Result<Stopped> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let env = &process.env;
    env.tasks
        .set_background(process.background.handle().clone());
    let mut node = Box::pin(Service::start(
        settings,
        env,
        preloaded,
        Arc::new(listeners),
    ))
    .await?;
    launch.activation.on_started();
    log.report_suppressed(&env.tasks);
    if launch.skips_start() {
        node.skip_start();
    }
    let mut has_started = false;
    notify::feed_watchdog(node.admin_socket(), &env.tasks);
    let first_tick = env.clock.monotonic() + until_tick(&*env.clock, CHECK_INTERVAL);
    let mut ticks = tokio::time::interval_at(first_tick, CHECK_INTERVAL);
    let mut memory_ticks = tokio::time::interval_at(first_tick, MEMORY_INTERVAL);
    loop {
        tokio::select! {
            biased;
            _ = terminate.recv() => break info!("stopping (SIGTERM)"),
            _ = interrupt.recv() => break info!("stopping (SIGINT)"),
            () = node.taken_over() => break info!("stopping: another process takes over"),
            () = node.started(), if !has_started => {
                has_started = true;
                launch.on_ready(settings);
                notify::ready(&node.summary());
            }
            _ = hangup.recv() => {
                info!("reloading the configuration (SIGHUP)");
                if has_started {
                    notify::reloading();
                }
                if let Err(error) = reload(launch, &mut node, log) {
                    node.on_refused_reload(&error);
                }
                if has_started {
                    notify::ready(&node.summary());
                }
            }
            _ = ticks.tick() => {
                node.check_certificates();
                notify::status(&node.summary());
            }
            _ = memory_ticks.tick() => node.check_memory_limit(),
        }
    }
    notify::stopping(node.stop_time_max());
    Ok(Box::pin(stop(node, settings, [terminate, interrupt])).await)
}

/// Stops the node once the others can do without its data, or at a second signal.
async fn stop(
    node: Service,
    settings: &Settings,
    [mut terminate, mut interrupt]: [Signal; 2],
) -> Stopped {
    let is_hurried = tokio::select! {
        biased;
        () = node.hand_over_data() => false,
        _ = terminate.recv() => true,
        _ = interrupt.recv() => true,
    };
    if is_hurried {
        warn!("stopping without waiting for the other nodes (second signal)");
    }
    let stopped = Box::pin(node.stop(settings.shutdown_timeout)).await;
    info!("stopped");
    stopped
}

fn reload(launch: &Launch<'_>, node: &mut Service, log: &Log) -> anyhow::Result<()> {
    let (settings, warnings) = launch.load()?;
    for warning in &warnings {
        warn!("{warning}");
    }
    node.reload(&settings)?;
    log.set_filter(settings.log.as_str())
}

/// Raises the soft limit of open files to the hard limit: a node needs one file per client.
fn raise_file_limit() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: maximum,
        maximum,
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        warn!(%error, "cannot raise the limit of open files");
    }
}

fn system_env(settings: &Settings, disk: Arc<RealDisk>) -> anyhow::Result<Env> {
    let tasks = Tasks::new();
    tasks.watchdog().set_script_max(settings.script_timeout);
    Ok(Env {
        clock: Arc::new(SystemClock),
        rng: SeededRng::from_system()
            .context("cannot get random bytes from the operating system")?,
        tasks,
        disk,
    })
}

/// One thread gets the single-threaded runtime, which never hands a request from one thread to another.
fn runtime(threads: usize) -> anyhow::Result<Runtime> {
    let mut builder = match threads {
        1 => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    if threads > 1 {
        builder.worker_threads(threads);
    }
    builder
        // Unlike `on_thread_start`, not for the threads that come and go for blocking work.
        .on_thread_park(reuse_freed_blocks)
        .enable_all()
        .build()
        .context("cannot start the runtime")
}

/// The threads for large values and background work. They yield to those for requests.
fn background_runtime(settings: &Settings) -> anyhow::Result<Runtime> {
    let nice = i32::try_from(settings.background_nice)?;
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(match settings.threads {
            0 => processors(),
            threads => usize::try_from(threads)?,
        })
        .thread_name("background")
        .on_thread_start(move || {
            if let Err(error) = become_background(nice) {
                debug!(%error, "background work may delay requests");
            }
        })
        .enable_all()
        .build()
        .context("cannot start the runtime for background work")
}

fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// How long running computations may take to finish after the node has stopped.
const COMPUTING_MAX: Duration = Duration::from_secs(1);
/// How often certificate files are checked for changes, and the status is sent to systemd.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the memory of the container is checked for changes. That reads about eight files.
const MEMORY_INTERVAL: Duration = Duration::from_secs(5);

//! `quorate import --follow`: joins each primary of the source as a replica, and applies its writes.
//!
//! Each primary gets two threads. One receives the snapshot and the stream of writes, and stores them in temporary files, so
//! that a slow cluster never makes the primary drop its replica (`link`). The other one writes to the cluster (`shard`). It
//! sends each command at most once. A key for which that may not have had the right effect is copied again (`repairs`).

mod batch;
mod copier;
mod effect;
mod expiries;
mod known_keys;
mod link;
mod repairs;
mod shard;
mod spool;
mod stream;

use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use thiserror::Error;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::known_keys::OtherKeys;
use self::link::Link;
use self::shard::Shard;
use super::login::ServerLogin;
use super::server::RespClient;
use super::source::LiveSource;
use quorate_command::Pattern;
use quorate_core::model::lock;

/// The keys that are imported.
pub(super) struct Scope {
    pattern: Pattern,
    pattern_text: Vec<u8>,
    database: Option<u32>,
}

impl Scope {
    pub(super) fn new(pattern: &[u8], database: Option<u32>) -> anyhow::Result<Self> {
        Ok(Self {
            pattern: Pattern::new(pattern)?,
            pattern_text: pattern.to_vec(),
            database,
        })
    }

    fn has_database(&self, database: u32) -> bool {
        self.database.is_none_or(|only| only == database)
    }

    fn has(&self, key: &Key) -> bool {
        self.has_database(key.database) && self.pattern.matches(&key.name)
    }
}

/// A key with its database.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    database: u32,
    name: Vec<u8>,
}

impl Key {
    fn new(database: u32, name: &[u8]) -> Self {
        Self {
            database,
            name: name.to_vec(),
        }
    }

    fn hash(&self) -> u64 {
        xxh3_64_with_seed(&self.name, self.database.into())
    }
}

/// What the threads of all primaries share.
struct Job {
    scope: Scope,
    node: ServerLogin,
    other_keys: OtherKeys,
    /// Whether the user has asked the import to catch up and end.
    is_ending: AtomicBool,
    /// Keys of snapshots, and commands of streams.
    keys: AtomicU64,
    writes: AtomicU64,
    events: mpsc::Sender<Event>,
}

/// What a thread reports.
enum Event {
    /// Text for the user.
    Text(Vec<u8>),
    /// All writes of one primary have arrived, but for so many keys.
    CaughtUp {
        skipped: u64,
    },
    Failed(anyhow::Error),
}

/// An error that another try would not mend.
#[derive(Debug, Error)]
#[error("{0}")]
struct Fatal(String);

/// How far the cluster is behind one primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lag {
    Behind(Duration),
    CopyingSnapshot,
    AwaitingSnapshot,
}

impl Job {
    fn outage_max(&self) -> Duration {
        if self.is_ending.load(Ordering::Relaxed) {
            LAST_OUTAGE_MAX
        } else {
            OUTAGE_MAX
        }
    }

    fn say(&self, line: &str) {
        self.report(Event::Text(format!("{line}\n").into_bytes()));
    }

    fn report(&self, event: Event) {
        // Nobody listens if the program is about to end.
        drop(self.events.blocking_send(event));
    }
}

/// Passes text to the main thread.
impl Write for &Job {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.report(Event::Text(bytes.to_vec()));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Follows the source until SIGINT or SIGTERM. It fails if anything is missing in the cluster then.
pub(super) fn follow(
    mut source: LiveSource,
    scope: Scope,
    mut node: RespClient,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let evicted = node.evictions();
    let (events, received) = mpsc::channel(EVENTS_MAX);
    let job = Arc::new(Job {
        other_keys: OtherKeys::in_cluster(&mut node, &scope)?,
        scope,
        node: node.login.clone(),
        is_ending: AtomicBool::new(false),
        keys: AtomicU64::new(0),
        writes: AtomicU64::new(0),
        events,
    });
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let watched = runtime.block_on(Box::pin(watch(&job, source.logins(), received, out)));
    // Not as an I/O error: a closed pipe would end the program as a success.
    let skipped = watched.map_err(|error| anyhow!("{INCOMPLETE}: {error:#}"))?;
    source.check_slots().context(INCOMPLETE)?;
    node.refresh_info()?;
    ensure!(
        node.evictions() <= evicted,
        "the cluster is full and has evicted keys: raise max_memory, and run it again"
    );
    let others = job.other_keys.count();
    if others > 0 {
        drop(writeln!(
            out,
            "warning: the cluster has {others} keys from before that the source does not have"
        ));
    }
    ensure!(
        skipped == 0,
        "caught up, but {skipped} of the items that are listed as skipped are missing"
    );
    Ok(writeln!(
        out,
        "caught up: {}; nothing is missing",
        totals(&job)
    )?)
}

/// Starts the threads, and shows their progress until all have caught up. Returns how many keys they have skipped.
async fn watch(
    job: &Arc<Job>,
    primaries: Vec<ServerLogin>,
    mut events: mpsc::Receiver<Event>,
    out: &mut dyn Write,
) -> anyhow::Result<u64> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let shards = Vec::from_iter(primaries.into_iter().map(|primary| start(job, primary)));
    let mut ticks = tokio::time::interval(if io::stdout().is_terminal() {
        SHOWN_EVERY
    } else {
        LOGGED_EVERY
    });
    ticks.reset();
    let mut left = shards.len();
    let mut all_skipped = 0;
    while left > 0 {
        tokio::select! {
            biased;
            () = async { tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} } } => {
                if job.is_ending.swap(true, Ordering::Relaxed) {
                    bail!("it was interrupted before it had caught up");
                }
                writeln!(out, "catching up; interrupt it again to stop at once")?;
            }
            Some(event) = events.recv() => match event {
                Event::Text(text) => out.write_all(&text)?,
                Event::CaughtUp { skipped } => {
                    left -= 1;
                    all_skipped += skipped;
                }
                Event::Failed(error) => return Err(error),
            },
            _ = ticks.tick() => writeln!(out, "{}: {}", state(&shards), totals(job))?,
        }
    }
    Ok(all_skipped)
}

/// What the main thread sees of one primary.
type Observed = (Arc<Link>, Arc<Mutex<Lag>>);

fn start(job: &Arc<Job>, primary: ServerLogin) -> Observed {
    let (link, sessions) = Link::new(primary);
    let lag = Arc::new(Mutex::new(Lag::AwaitingSnapshot));
    let observed = (Arc::clone(&link), Arc::clone(&lag));
    let receiving = Arc::clone(&link);
    spawn(job, move |job| Err(receiving.run(job)));
    spawn(job, move |job| Shard::run(job, &link, &sessions, &lag));
    observed
}

fn spawn(job: &Arc<Job>, work: impl FnOnce(&Job) -> anyhow::Result<u64> + Send + 'static) {
    let job = Arc::clone(job);
    std::thread::spawn(move || {
        let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(&job)));
        job.report(match done {
            Ok(Ok(skipped)) => Event::CaughtUp { skipped },
            Ok(Err(error)) => Event::Failed(error),
            Err(_panic) => Event::Failed(anyhow!("a thread has crashed")),
        });
    });
}

fn state(shards: &[Observed]) -> String {
    if shards.iter().any(|(link, _)| link.is_broken()) {
        return "reconnecting".to_owned();
    }
    let lag_of = |(link, lag): &Observed| (*lock(lag)).max(Lag::Behind(link.oldest_unapplied()));
    match shards.iter().map(lag_of).max() {
        Some(Lag::Behind(time)) => format!("following, lag {:.1} s", time.as_secs_f64()),
        Some(Lag::CopyingSnapshot) => "copying the snapshot".to_owned(),
        Some(Lag::AwaitingSnapshot) | None => "waiting for the snapshot".to_owned(),
    }
}

fn totals(job: &Job) -> String {
    format!(
        "{} keys copied, {} writes followed",
        job.keys.load(Ordering::Relaxed),
        job.writes.load(Ordering::Relaxed)
    )
}

const INCOMPLETE: &str = "the import is incomplete, and is safe to run again";
const EVENTS_MAX: usize = 256;
const SHOWN_EVERY: Duration = Duration::from_secs(1);
const LOGGED_EVERY: Duration = Duration::from_secs(2);
/// For how long the source or the cluster may be out of reach.
const OUTAGE_MAX: Duration = Duration::from_mins(5);
/// For how long the source or the cluster may be out of reach while the user waits for the import to end.
const LAST_OUTAGE_MAX: Duration = Duration::from_secs(15);
/// Twice the default `request_timeout`: an update whose outcome was unknown has taken effect by then, or never will.
const LATE_MAX: Duration = Duration::from_secs(2);
/// The memory for the names of keys that are skipped or copied again, for each primary.
const REPAIRS_BYTES_MAX: usize = 128 << 20;

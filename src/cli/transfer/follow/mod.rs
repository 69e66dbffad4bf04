//! `quorate import --follow`: joins each primary of the source as a replica, and applies its writes.
//!
//! Each primary gets two threads. One receives the snapshot and the stream of writes, and stores them in temporary files, so
//! that a slow cluster never makes the primary drop its replica (`link`). The other one writes to the cluster (`shard`). It
//! sends each command at most once. A key for which that may not have had the right effect is copied again (`repairs`).
//! One more thread checks that the primaries are current and that the cluster has lost nothing (`supervisor`).

mod batch;
mod copier;
mod effect;
mod expiries;
mod extras;
mod fatal;
mod forms;
mod groups;
mod job;
mod known_keys;
mod ledger;
mod link;
mod repairs;
mod shard;
mod source_reader;
mod spool;
mod standing;
mod stream;
mod supervisor;

use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

pub(super) use self::extras::Extras;
use self::job::{CaughtUp, Event, Job, Track};
use self::known_keys::KeySet;
use self::link::{Link, Session};
use self::shard::Shard;
use self::supervisor::Supervisor;
use super::progress::INCOMPLETE;
use super::scope::Scope;
use super::server::RespClient;
use super::source::LiveSource;
use quorate_core::model::lock;

/// Follows the source until SIGINT or SIGTERM. It fails if anything is missing in the cluster then. The result does not
/// depend on `out`: an interrupt also ends the program at the other end of a pipe.
pub(super) fn follow(
    source: LiveSource,
    scope: Scope,
    extras: Extras,
    mut node: RespClient,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let (events, received) = mpsc::channel(EVENTS_MAX);
    let links = source
        .primaries
        .iter()
        .map(|primary| Link::new(&primary.login));
    let (links, sessions): (Vec<_>, Vec<_>) = links.unzip();
    let job = Arc::new(Job {
        scope,
        node: node.login.clone(),
        tracks: links.into_iter().map(Track::new).collect(),
        extra_keys: Mutex::new(KeySet::new().map_err(link::no_room)?),
        gate: Arc::default(),
        is_ending: AtomicBool::new(false),
        losses: AtomicU64::new(0),
        doubt: Mutex::default(),
        keys: AtomicU64::new(0),
        writes: AtomicU64::new(0),
        events,
    });
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let start = || job.spawn(move |job| supervise(job, source, extras, sessions));
    let watched = runtime.block_on(Box::pin(watch(&job, start, received, out)));
    // Not as an I/O error: a closed pipe would end the program as a success.
    let outcome = watched.map_err(|error| anyhow!("{INCOMPLETE}: {error:#}"))?;
    if let Some(warning) = extras::warning(&mut lock(&job.extra_keys), &mut node)? {
        drop(writeln!(out, "warning: {warning}"));
    }
    if outcome.is_outrun {
        drop(writeln!(out, "warning: {OUTRUN}"));
    }
    ensure!(
        outcome.skipped == 0,
        "caught up, but {} of the items that are listed as skipped are missing",
        outcome.skipped
    );
    let totals = job.totals();
    drop(writeln!(out, "caught up: {totals}; nothing is missing"));
    Ok(())
}

/// Starts the threads of all primaries, and watches over them.
fn supervise(
    job: &Arc<Job>,
    mut source: LiveSource,
    extras: Extras,
    sessions: Vec<Receiver<Session>>,
) -> anyhow::Result<CaughtUp> {
    let replaced = extras::sort(job, &mut source, extras)?;
    let supervisor = Supervisor::new(job, source)?;
    for (place, (sessions, replaced)) in sessions.into_iter().zip(replaced).enumerate() {
        job.spawn(move |job| {
            let link = &job.tracks[place].link;
            Err(link.run(|| job.outage_max(), |text| job.say(text)))
        });
        job.spawn(move |job| Shard::run(job, &job.tracks[place], &sessions, replaced));
    }
    supervisor.run()
}

/// Calls `start` once signals are handled, and shows the progress until a thread ends the import.
async fn watch(
    job: &Job,
    start: impl FnOnce(),
    mut events: mpsc::Receiver<Event>,
    out: &mut dyn Write,
) -> anyhow::Result<CaughtUp> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    start();
    let mut ticks = tokio::time::interval(if io::stdout().is_terminal() {
        SHOWN_EVERY
    } else {
        LOGGED_EVERY
    });
    ticks.reset();
    loop {
        let text = tokio::select! {
            biased;
            () = async { tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} } } => {
                if job.is_ending.swap(true, Ordering::Relaxed) {
                    bail!("it was interrupted before it had caught up");
                }
                b"catching up; interrupt it again to stop at once\n".to_vec()
            }
            Some(event) = events.recv() => match event {
                Event::Text(text) => text,
                Event::Ended(outcome) => return outcome,
            },
            _ = ticks.tick() => format!("{}: {}\n", job.state(), job.totals()).into_bytes(),
        };
        drop(out.write_all(&text));
    }
}

const OUTRUN: &str =
    "the source is still being written to; only the writes before the interrupt have arrived";
const EVENTS_MAX: usize = 256;
const SHOWN_EVERY: Duration = Duration::from_secs(1);
const LOGGED_EVERY: Duration = Duration::from_secs(2);
/// The memory for the names of keys that are skipped or copied again, for each primary.
const REPAIRS_BYTES_MAX: usize = 128 << 20;

//! What the threads of an import with `--follow` share.

use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::anyhow;
use tokio::sync::mpsc;

use super::known_keys::KeySet;
use super::link::Link;
use super::standing::Position;
use crate::cli::transfer::login::ServerLogin;
use crate::cli::transfer::scope::{Key, Scope};
use crate::cli::transfer::write_gate::WriteGate;
use quorate_core::model::lock;

/// One import.
pub(super) struct Job {
    pub(super) scope: Scope,
    pub(super) node: ServerLogin,
    /// One for each shard of the source.
    pub(super) tracks: Vec<Track>,
    /// The keys that the cluster had before the import, and that the source lacks. Its commands must not build on them.
    pub(super) extra_keys: Mutex<KeySet>,
    pub(super) gate: Arc<WriteGate>,
    /// Whether the user has asked the import to catch up and end.
    pub(super) is_ending: AtomicBool,
    /// How often the cluster may have lost keys.
    pub(super) losses: AtomicU64,
    /// Why it is not known just now whether the import is complete.
    pub(super) doubt: Mutex<Option<String>>,
    /// Keys of snapshots, and commands of streams.
    pub(super) keys: AtomicU64,
    pub(super) writes: AtomicU64,
    pub(super) events: mpsc::Sender<Event>,
}

/// How far the import of one shard has come.
pub(super) struct Track {
    pub(super) link: Link,
    pub(super) lag: Mutex<Lag>,
    /// Up to where the stream has to be applied before the import ends, with the number of that attempt to end.
    pub(super) goal: Mutex<Option<(u32, Position)>>,
    /// The last attempt whose goal was reached, and how many items were missing then.
    pub(super) reached: Mutex<Option<(u32, u64)>>,
}

/// What a thread reports.
pub(super) enum Event {
    /// Text for the user.
    Text(Vec<u8>),
    Ended(anyhow::Result<CaughtUp>),
}

/// The end of an import that has caught up.
pub(super) struct CaughtUp {
    /// How many items are missing, all of which were listed as skipped.
    pub(super) skipped: u64,
    /// Whether the source was written to after the goals were set.
    pub(super) is_outrun: bool,
}

/// How far the cluster is behind one primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lag {
    Behind(Duration),
    CopyingSnapshot,
    AwaitingSnapshot,
}

impl Track {
    pub(super) const fn new(link: Link) -> Self {
        Self {
            link,
            lag: Mutex::new(Lag::AwaitingSnapshot),
            goal: Mutex::new(None),
            reached: Mutex::new(None),
        }
    }
}

impl Job {
    /// Runs work on a thread of its own. The import ends when that work does.
    pub(super) fn spawn(
        self: &Arc<Self>,
        work: impl FnOnce(&Arc<Self>) -> anyhow::Result<CaughtUp> + Send + 'static,
    ) {
        let job = Arc::clone(self);
        std::thread::spawn(move || {
            let done = catch_unwind(AssertUnwindSafe(|| work(&job)));
            let done = done.unwrap_or_else(|_panic| Err(anyhow!("a thread has crashed")));
            if done.is_err() && !job.gate.close(LAST_OUTAGE_MAX) {
                job.say(UNANSWERED);
            }
            job.report(Event::Ended(done));
        });
    }

    /// The import is about to write a key. Returns whether it was an extra one.
    pub(super) fn take_extra(&self, key: &Key) -> bool {
        lock(&self.extra_keys).remove(key)
    }

    pub(super) fn outage_max(&self) -> Duration {
        if self.is_ending.load(Ordering::Relaxed) {
            LAST_OUTAGE_MAX
        } else {
            OUTAGE_MAX
        }
    }

    pub(super) fn say(&self, line: &str) {
        self.report(Event::Text(format!("{line}\n").into_bytes()));
    }

    pub(super) fn state(&self) -> String {
        if self.tracks.iter().any(|track| track.link.is_broken()) {
            return "reconnecting".to_owned();
        } else if let Some(doubt) = &*lock(&self.doubt) {
            return format!("waiting ({doubt})");
        }
        let lag_of =
            |track: &Track| (*lock(&track.lag)).max(Lag::Behind(track.link.oldest_unapplied()));
        match self.tracks.iter().map(lag_of).max() {
            Some(Lag::Behind(time)) => format!("following, lag {:.1} s", time.as_secs_f64()),
            Some(Lag::CopyingSnapshot) => "copying the snapshot".to_owned(),
            Some(Lag::AwaitingSnapshot) | None => "waiting for the snapshot".to_owned(),
        }
    }

    pub(super) fn totals(&self) -> String {
        format!(
            "{} keys copied, {} writes followed",
            self.keys.load(Ordering::Relaxed),
            self.writes.load(Ordering::Relaxed)
        )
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

const UNANSWERED: &str = "warning: the node may still apply the last writes: restart it, or close their connection with CLIENT KILL, before you import again";
/// For how long the source or the cluster may be out of reach.
const OUTAGE_MAX: Duration = Duration::from_mins(5);
/// For how long the source or the cluster may be out of reach while the user waits for the import to end.
const LAST_OUTAGE_MAX: Duration = Duration::from_secs(15);

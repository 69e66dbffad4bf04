//! What commands exchange with the node that runs them, apart from the states of keys.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{KeyEvent, Reply, Sighting};
use quorate_core::model::{ChannelKind, Database};

/// A command of a script that only the whole ring can answer: its database and its words.
pub type RingQuery = (Database, Vec<Bytes>);

/// The keys that scripts have read, as the ring uses them, and what the first read of each found. `None`: a state that
/// was not stored yet.
pub type ScriptReads = BTreeMap<Bytes, Option<Sighting>>;

/// How many clients get the messages of each channel.
pub type ReceiverCounts = BTreeMap<(ChannelKind, Bytes), u64>;

/// The inputs and outputs of one transaction, across all its runs.
///
/// A script runs again when it has used a key that was not locked. It may derive that key from `math.random` or `TIME`,
/// and would then never finish if each run saw other values. So these are replayed.
#[derive(Debug, Default)]
#[cfg_attr(
    not(feature = "scripts"),
    expect(dead_code, reason = "most of it is for scripts")
)]
pub struct Host {
    wants_events: bool,
    wants_reads: bool,
    answers: BTreeMap<RingQuery, Reply>,
    /// For the replies to `PUBLISH` in scripts.
    pub receivers: ReceiverCounts,
    seed: Option<u64>,
    /// What `TIME` has returned, in microseconds.
    times: Vec<u64>,
    /// How many runs were incomplete.
    restarts: u32,
    run: Run,
}

/// What belongs to one run.
#[derive(Debug, Default)]
#[cfg_attr(
    not(feature = "scripts"),
    expect(dead_code, reason = "most of it is for scripts")
)]
struct Run {
    /// The keyspace events of the run, with their keys as the ring uses them.
    events: Vec<(KeyEvent, Bytes)>,
    event_bytes: usize,
    reads: ScriptReads,
    uncounted: BTreeSet<(ChannelKind, Bytes)>,
    query: Option<RingQuery>,
    scripts: u64,
    times_read: usize,
    has_written: bool,
    is_repeated: bool,
}

impl Host {
    /// Further events of one run are dropped: a node could not queue them either.
    pub(super) const EVENTS_MAX: usize = 65_536;

    /// A host that collects keyspace events, or does not.
    #[must_use]
    pub fn new(wants_events: bool) -> Self {
        Self {
            wants_events,
            ..Self::default()
        }
    }

    /// Collects what scripts read from now on.
    pub const fn collect_reads(&mut self) {
        self.wants_reads = true;
    }

    /// Whether the host collects what scripts read.
    #[must_use]
    pub const fn wants_reads(&self) -> bool {
        self.wants_reads
    }

    /// What scripts have read in the last run.
    pub fn take_reads(&mut self) -> ScriptReads {
        std::mem::take(&mut self.run.reads)
    }

    /// Begins a run. What the previous one has produced does not count.
    pub fn begin(&mut self) {
        self.restarts += u32::from(std::mem::take(&mut self.run).is_repeated);
        // Most scripts are complete after one restart, and should see the present time.
        if self.restarts < 2 {
            self.times.clear();
        }
    }

    /// From now on, each run sees the times of the one before it.
    pub fn replay_times(&mut self) {
        self.restarts = self.restarts.max(2);
    }

    /// Whether a script needs something from the ring. Then nothing of this run may be written.
    #[must_use]
    #[cfg(feature = "scripts")]
    pub(crate) fn is_incomplete(&self) -> bool {
        self.must_stop() || !self.run.uncounted.is_empty()
    }

    /// Whether a script needs an answer from the ring that cannot even be guessed, so that the run has to stop.
    #[must_use]
    pub(crate) const fn must_stop(&self) -> bool {
        self.run.query.is_some()
    }

    /// The channels whose receivers must be counted before the next run.
    pub fn take_uncounted(&mut self) -> BTreeSet<(ChannelKind, Bytes)> {
        std::mem::take(&mut self.run.uncounted)
    }

    /// The query that must be answered before the next run.
    pub const fn take_query(&mut self) -> Option<RingQuery> {
        self.run.query.take()
    }

    /// Stores an answer for the following runs.
    pub fn on_answer(&mut self, query: RingQuery, answer: Reply) {
        self.answers.insert(query, answer);
    }

    /// The events of the last run, with their keys as the ring uses them. Send them once it has taken effect.
    pub fn take_events(&mut self) -> Vec<(KeyEvent, Bytes)> {
        std::mem::take(&mut self.run.events)
    }

    /// Replaces the events by those of a run on another node.
    pub fn set_events(&mut self, events: Vec<(KeyEvent, Bytes)>) {
        self.run.events = events;
    }

    /// Whether the host collects keyspace events.
    #[must_use]
    pub const fn wants_events(&self) -> bool {
        self.wants_events
    }

    pub(super) fn note(&mut self, events: &[KeyEvent], key: &Bytes) {
        let run = &mut self.run;
        for event in events {
            if run.events.len() < Self::EVENTS_MAX && run.event_bytes < BYTES_MAX {
                run.event_bytes += key.len();
                run.events.push((*event, key.clone()));
            }
        }
    }

    /// Whether a command of this run may have changed a key.
    #[must_use]
    pub const fn has_written(&self) -> bool {
        self.run.has_written
    }

    /// The answer to a query. If it is not known yet, the run is incomplete.
    pub(super) fn ask(&mut self, query: RingQuery, limit: &super::Limit) -> Reply {
        if let Some(answer) = self.answers.get(&query) {
            return answer.clone();
        }
        let bytes: usize = self.answers.values().map(Reply::memory).sum();
        if self.answers.len() >= QUERIES_MAX || bytes > BYTES_MAX {
            return limit.exceed(format!(
                "ERR a script can make at most {QUERIES_MAX} different PUBSUB and DBSIZE calls, with {BYTES_MAX} bytes of replies"
            ));
        }
        self.run.query = Some(query);
        Reply::Nil
    }

    pub(super) const fn on_write(&mut self) {
        self.run.has_written = true;
    }
}

#[cfg(feature = "scripts")]
impl Host {
    /// Notes a read of a script. Only keys of the transaction count: any other one causes another run.
    pub(super) fn on_read(&mut self, command: &super::DataCommand<'_>, states: &super::States) {
        for key in command.keys().take_while(|_| self.wants_reads) {
            let key = Bytes::from(states.database().key(key).into_owned());
            if let Some(state) = states.of(&key) {
                let seen = (!state.is_changed()).then(|| state.sighting());
                self.run.reads.entry(key).or_insert(seen);
            }
        }
    }

    pub(super) const fn event_count(&self) -> usize {
        self.run.events.len()
    }

    /// Drops the events of a script that was undone.
    pub(super) fn truncate_events(&mut self, count: usize) {
        self.run.events.truncate(count);
    }

    /// Notes that a script needs another run.
    pub(super) const fn on_incomplete(&mut self) {
        self.run.is_repeated = true;
    }

    /// The seed of the next script. `fresh` is used only for the first script of the first run.
    pub(super) fn next_seed(&mut self, fresh: u64) -> u64 {
        self.run.scripts += 1;
        self.seed
            .get_or_insert(fresh)
            .wrapping_add(self.run.scripts << 48)
    }

    /// The next reading of the clock: that of an earlier run, or `now`.
    pub(super) fn next_time(&mut self, now: u64) -> u64 {
        let replayed = self.times.get(self.run.times_read).copied();
        if replayed.is_none() && self.times.len() < TIMES_MAX {
            self.times.push(now);
        }
        self.run.times_read += 1;
        replayed.unwrap_or(now)
    }

    /// The receivers of a channel. If they are not known yet, the run is incomplete, but goes on to show its other channels.
    pub(super) fn count_receivers(&mut self, kind: ChannelKind, channel: &[u8]) -> Reply {
        let channel = (kind, Bytes::copy_from_slice(channel));
        let count = self.receivers.get(&channel).copied();
        self.run
            .uncounted
            .extend(count.is_none().then_some(channel));
        Reply::integer(count.unwrap_or(1))
    }
}

/// The limit for the keys of events, and for answers.
const BYTES_MAX: usize = 4 * 1024 * 1024;
/// Each query costs a run.
const QUERIES_MAX: usize = 256;
/// The maximum number of clock readings that are replayed in later runs.
#[cfg(feature = "scripts")]
const TIMES_MAX: usize = 32_768;

//! Limits for scripts and other work of clients. The clock is passed in.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use crate::{CallTally, Denial, Reply, ServerCommand};
use quorate_core::model::{Database, MemoryLimit};
use quorate_core::resp::Args;

/// Watches running work.
pub trait Watch: Debug + Send + Sync {
    /// How long the work has been running, by a monotonic clock.
    fn elapsed(&self) -> Duration;

    /// How much of the elapsed time the work has had a processor. Only this counts for the limits, but it takes longer to
    /// read.
    fn worked(&self) -> Duration {
        self.elapsed()
    }

    /// Whether the work must stop because of `SCRIPT KILL`.
    fn is_killed(&self) -> bool;

    /// The microseconds since 1970, for a script whose previous reading was `last`. A first reading is later than all
    /// readings of earlier scripts. `None`: there is no such clock.
    fn time(&self, _last: Option<u64>) -> Option<u64> {
        None
    }

    /// A number that differs from call to call.
    fn nonce(&self) -> u64 {
        0
    }

    /// The reply to a command about this node, such as `INFO`. `None`: nothing here can answer it.
    fn answer(&self, _command: ServerCommand<'_>) -> Option<Reply> {
        None
    }

    /// Waits until the node has so much memory free, if it can evict for that. `false`: the work is on a thread that may not wait.
    fn make_room(&self, _bytes: usize) -> bool {
        true
    }

    /// Called when a script begins.
    fn on_begin(&self) {}

    /// Called for each command of a script.
    fn on_call(&self, _database: Database, _words: Args<'_>) {}

    /// Called for a command that the script's user has no right to.
    fn on_denial(&self, _denial: &Denial) {}

    /// Called with the commands of a script that does not start again.
    fn count_calls(&self, _calls: CallTally) {}

    /// Called when a script has ended. `is_repeated`: it starts again with more keys, and what it did does not count.
    fn on_end(&self, _is_repeated: bool) {}
}

/// Where work runs, and so how long it may take. Work that outgrows one pace is undone, and starts again at the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pace {
    /// On the thread of its request, for about a millisecond.
    Brief,
    /// On the thread pool. A script has a tenth of a second.
    Pooled,
    /// On one of the few threads for long scripts. A script has `script_timeout`.
    Long,
}

/// What one script may take.
pub(super) struct Allowance<'a> {
    pub(super) watch: &'a Arc<dyn Watch>,
    pub(super) time_max: Duration,
    pub(super) steps_max: u64,
    pub(super) memory_max: usize,
}

impl Pace {
    /// The pace for work that has outgrown this one.
    #[must_use]
    pub const fn next(self) -> Self {
        match self {
            Self::Brief => Self::Pooled,
            Self::Pooled | Self::Long => Self::Long,
        }
    }
}

/// The limits for a batch of scripts, and for each script in it.
///
/// A batch is executed by one thread. Without a watch no script is run, because nothing would stop a script whose
/// steps take long.
#[derive(Debug)]
pub struct Limit {
    watch: Option<Arc<dyn Watch>>,
    pace: Pace,
    script_max: Duration,
    steps_max: u64,
    /// Whether the next pace allows more time, and more memory.
    has_more_time: bool,
    has_more_memory: bool,
    /// The work has reached a limit that the next pace does not have.
    is_outgrown: AtomicBool,
    /// The memory of each script, and the size of all replies together.
    bytes_max: usize,
    /// The remaining steps of the batch.
    steps: AtomicU64,
    /// Whether a change was not applied because the batch had used up its time or steps.
    is_undone: AtomicBool,
    /// A script has needed more than it was given.
    is_incomplete: AtomicBool,
    /// A command has met a limit that Redis lacks.
    is_exceeded: AtomicBool,
    /// A full home has refused the first write of a script, which may have gone on without it.
    lacks_memory: AtomicBool,
    /// The memory of a long script, if that is more than `bytes_max`.
    long_bytes_max: usize,
    /// The remaining bytes for replies of the batch.
    reply_bytes: AtomicUsize,
    /// The size of the commands on values that are on other nodes.
    logged_bytes: AtomicUsize,
    /// The most memory that the work has made room for.
    room_bytes: AtomicUsize,
}

/// Why a script was stopped or not run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Ended {
    /// The script took too many steps.
    #[error("the script took more than {0} steps")]
    Steps(u64),
    /// A command of the script would take too long for [`Pace::Brief`].
    #[error("the script needs a thread of its own")]
    Slow,
    /// The script ran for too long.
    #[error("the script took longer than {} ms (script_timeout)", .0.as_millis())]
    Time(Duration),
    /// Earlier scripts in the same batch have used up the batch's time.
    #[error("the scripts before it took too long, it did not run: send it again")]
    Batch,
    /// There is no watch that could stop the script.
    #[error("scripts run where their time is bounded; it did not run")]
    Unwatched,
    /// The script used more than this many bytes of memory.
    #[error("the script took more than {} MiB of memory{}", .0 / MIB, setting(*.0))]
    Memory(usize),
    /// The script's reply, or the replies of its batch together, exceed this many bytes.
    #[error("the reply of the script is larger than {} MiB{}", .0 / MIB, setting(*.0))]
    Reply(usize),
    /// The script used a key whose value was not provided. It runs again with that value, if possible. Coordinators of wire
    /// versions 12 and 13 recognize this case by the error text.
    #[error("the script uses keys that are not in KEYS")]
    OtherKey,
    /// JSON or `MessagePack` has more levels than the stack of a thread is sure to have room for.
    #[error("the script has data that is nested more than 100 levels deep")]
    Depth,
    /// A command of the script has met a limit that Redis lacks. Its error is the reply.
    #[error("a command of the script has met a limit")]
    Refused,
    /// The script was stopped by `SCRIPT KILL`.
    #[error("Script killed by user with SCRIPT KILL.")]
    Killed,
}

impl Limit {
    /// Limits for short work that others wait for. Scripts are not run.
    #[must_use]
    pub const fn at_once() -> Self {
        Self {
            watch: None,
            pace: Pace::Pooled,
            script_max: Duration::MAX,
            steps_max: STEPS_MAX,
            has_more_time: false,
            has_more_memory: false,
            is_outgrown: AtomicBool::new(false),
            steps: AtomicU64::new(BATCH_STEPS_MAX),
            is_undone: AtomicBool::new(false),
            is_incomplete: AtomicBool::new(false),
            is_exceeded: AtomicBool::new(false),
            lacks_memory: AtomicBool::new(false),
            long_bytes_max: 0,
            bytes_max: POOLED_MEMORY_MAX,
            reply_bytes: AtomicUsize::new(POOLED_MEMORY_MAX),
            logged_bytes: AtomicUsize::new(0),
            room_bytes: AtomicUsize::new(0),
        }
    }

    /// Limits that allow each script to run for `script_max`.
    #[must_use]
    pub fn watched(watch: Arc<dyn Watch>, script_max: Duration) -> Self {
        Self {
            watch: Some(watch),
            script_max,
            ..Self::at_once()
        }
    }

    /// Adapts the limits on memory and replies to a node with this memory limit: see [`script_bytes_max`].
    #[must_use]
    pub fn within(self, max_memory: Option<u64>) -> Self {
        let bytes_max = script_bytes_max(max_memory);
        Self {
            bytes_max,
            reply_bytes: AtomicUsize::new(bytes_max),
            ..self
        }
    }

    /// Follows the memory that a node has free. A long script may use more than others, because only a few run at a time.
    #[must_use]
    pub fn with_spare(self, memory: &MemoryLimit) -> Self {
        // Its reply is a copy of that, and the reply of one call may take half.
        let most = memory.request_bytes() / 4 / MIB * MIB;
        Self {
            bytes_max: self.bytes_max.min(most),
            long_bytes_max: memory.work_bytes().min(MEMORY_MAX) / MIB * MIB,
            ..self
        }
    }

    /// Turns the limits of [`Pace::Long`] into those of this pace. Where the clock does not run, `counts_steps` must end scripts.
    #[must_use]
    pub fn at_pace(self, pace: Pace, counts_steps: bool) -> Self {
        let (script_max, steps_max, bytes_max) = match pace {
            Pace::Brief => (BRIEF_TIME, BRIEF_STEPS, MIB),
            Pace::Pooled => (POOLED_TIME, STEPS_MAX, POOLED_MEMORY_MAX),
            Pace::Long if counts_steps => (Duration::MAX, 2 * STEPS_MAX, MEMORY_MAX),
            Pace::Long => (Duration::MAX, u64::MAX, MEMORY_MAX),
        };
        let most = self.bytes_max.max(self.long_bytes_max);
        let bytes_max = bytes_max.min(if pace == Pace::Long {
            most
        } else {
            self.bytes_max
        });
        Self {
            pace,
            script_max: script_max.min(self.script_max),
            steps_max,
            steps: AtomicU64::new(steps_max.saturating_mul(BATCH_SCRIPTS.into())),
            has_more_time: pace == Pace::Brief || script_max < self.script_max,
            has_more_memory: bytes_max < most,
            bytes_max,
            reply_bytes: AtomicUsize::new(bytes_max),
            ..self
        }
    }

    /// The pace of the work.
    #[must_use]
    pub const fn pace(&self) -> Pace {
        self.pace
    }

    /// Whether the work has to start again at the next pace. Nothing that it did or replied counts then.
    #[must_use]
    pub fn is_outgrown(&self) -> bool {
        self.is_outgrown.load(Ordering::Relaxed)
    }

    /// Like [`Self::is_outgrown`], for one script of a batch that goes on without it.
    pub(crate) fn take_outgrown(&self) -> bool {
        self.pace != Pace::Brief && self.is_outgrown.swap(false, Ordering::Relaxed)
    }

    /// Notes that the work needs more time than it has.
    pub(crate) fn note_slow(&self) {
        self.is_outgrown
            .fetch_or(self.has_more_time, Ordering::Relaxed);
    }

    /// Lets a full node evict before the work takes so much more memory, or before so many bytes of its replies are encoded.
    #[inline]
    pub(crate) fn make_room(&self, bytes: usize) {
        // The room is twice as large, so work that grows waits only a few times.
        if bytes >= MIB.max(self.room_bytes.load(Ordering::Relaxed) / 2 * 3)
            && let Some(watch) = &self.watch
        {
            self.room_bytes.store(bytes, Ordering::Relaxed);
            if !watch.make_room(bytes) {
                self.note_slow();
            }
        }
    }

    /// Notes why a script was stopped.
    pub(super) fn on_ended(&self, why: Ended) {
        match why {
            Ended::Steps(_) | Ended::Time(_) | Ended::Slow => self.note_slow(),
            Ended::Memory(_) | Ended::Reply(_) => {
                self.is_outgrown
                    .fetch_or(self.has_more_memory, Ordering::Relaxed);
            }
            Ended::Batch | Ended::Unwatched | Ended::OtherKey | Ended::Killed => {}
            Ended::Depth | Ended::Refused => {}
        }
    }

    /// Limits on steps but not on time, so that the same work always has the same result. For tests.
    #[cfg(any(debug_assertions, feature = "testing"))]
    #[must_use]
    pub fn of_steps() -> Self {
        Self::watched(Arc::new(StandsStill), Duration::MAX)
    }

    /// Limits without a time limit and with only this many steps, for fuzzing, where each step takes longer. This also
    /// reveals work that is not counted.
    #[cfg(any(debug_assertions, feature = "testing"))]
    #[must_use]
    pub fn of_few_steps(steps: u64) -> Self {
        Self {
            steps: AtomicU64::new(steps),
            ..Self::of_steps()
        }
    }

    /// What the next script may take.
    pub(super) fn allowance(&self) -> Result<Allowance<'_>, Ended> {
        Ok(Allowance {
            watch: self.watch.as_ref().ok_or(Ended::Unwatched)?,
            time_max: self.script_max,
            steps_max: self.steps.load(Ordering::Relaxed).min(self.steps_max),
            memory_max: self.bytes_max,
        })
    }

    /// Fails if the batch has nothing left for another script.
    pub(super) fn admit_script(&self) -> Result<(), Ended> {
        if self.steps.load(Ordering::Relaxed).min(self.steps_max) == 0 || self.is_over() {
            self.note_undone();
            return Err(Ended::Batch);
        }
        Ok(())
    }

    /// See [`Watch::time`].
    pub(super) fn time(&self, last: Option<u64>) -> Option<u64> {
        self.watch.as_ref()?.time(last)
    }

    /// See [`Watch::nonce`].
    pub(super) fn nonce(&self) -> u64 {
        self.watch.as_ref().map_or_default(|watch| watch.nonce())
    }

    /// See [`Watch::answer`].
    pub(super) fn answer(&self, command: ServerCommand<'_>) -> Option<Reply> {
        self.watch.as_ref()?.answer(command)
    }

    /// Notes a command of a script.
    pub(super) fn on_call(&self, database: Database, words: Args<'_>) {
        if let Some(watch) = &self.watch {
            watch.on_call(database, words);
        }
    }

    /// See [`Watch::on_denial`].
    pub(super) fn on_denial(&self, denial: &Denial) {
        if let Some(watch) = &self.watch {
            watch.on_denial(denial);
        }
    }

    /// See [`Watch::count_calls`].
    pub(super) fn count_calls(&self, calls: CallTally) {
        if let Some(watch) = &self.watch {
            watch.count_calls(calls);
        }
    }

    /// Subtracts the steps of a script from those of the batch.
    pub(super) fn end(&self, steps: u64) {
        // Only one thread works on a batch.
        let left = self.steps.load(Ordering::Relaxed);
        let left = left.saturating_sub(steps);
        self.steps.store(left, Ordering::Relaxed);
    }

    /// Subtracts the bytes of a reply from those of the batch.
    pub(super) fn spend_reply(&self, bytes: usize) -> Result<(), Ended> {
        let left = self.reply_bytes.load(Ordering::Relaxed);
        let left = left.checked_sub(bytes);
        self.reply_bytes
            .store(left.ok_or(Ended::Reply(self.bytes_max))?, Ordering::Relaxed);
        Ok(())
    }

    /// Counts a command on a value that is on other nodes. Returns the size of all so far.
    pub(crate) fn add_logged(&self, bytes: usize) -> usize {
        self.logged_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes
    }

    /// Whether the batch has used up its time. Always `false` for short work, which has no clock.
    pub fn is_over(&self) -> bool {
        let is_over = self.watch.is_some()
            && self.elapsed() >= self.batch_max()
            && self.worked() >= self.batch_max();
        if is_over && self.pace == Pace::Brief {
            self.note_slow();
        }
        is_over
    }

    /// The time limit of a batch.
    pub(crate) const fn batch_max(&self) -> Duration {
        self.script_max.saturating_mul(BATCH_SCRIPTS)
    }

    /// Records that a change was not applied because the batch has used up its limits. Its error
    /// must not be stored as its reply.
    pub(crate) fn note_undone(&self) {
        self.is_undone.store(true, Ordering::Relaxed);
        if self.pace == Pace::Brief {
            self.note_slow();
        }
    }

    /// A script has needed more than it was given, and nothing that it did is applied.
    #[cfg(feature = "scripts")]
    pub(super) fn note_incomplete(&self) {
        self.is_incomplete.store(true, Ordering::Relaxed);
    }

    /// Whether a script has needed more than it was given since the last call of this function.
    pub(crate) fn take_incomplete(&self) -> bool {
        self.is_incomplete.swap(false, Ordering::Relaxed)
    }

    /// Whether [`Self::note_undone`] was called since the last call of this function.
    pub fn take_undone(&self) -> bool {
        self.is_undone.swap(false, Ordering::Relaxed)
    }

    /// Records that a command has met a limit that Redis lacks, so that its script or transaction must be undone.
    pub(crate) fn note_exceeded(&self) {
        self.is_exceeded.store(true, Ordering::Relaxed);
    }

    /// Whether [`Self::note_exceeded`] was called since the last call of this function.
    pub(crate) fn take_exceeded(&self) -> bool {
        self.is_exceeded.load(Ordering::Relaxed) && self.is_exceeded.swap(false, Ordering::Relaxed)
    }

    /// Records that a full home has refused the first write of a script. That is its own error, but undoes a `MULTI`.
    #[cfg(feature = "scripts")]
    pub(crate) fn note_lack_of_memory(&self) {
        self.lacks_memory.store(true, Ordering::Relaxed);
    }

    /// Whether a script was refused for lack of memory since the last call of this function.
    pub(crate) fn take_lack_of_memory(&self) -> bool {
        self.lacks_memory.load(Ordering::Relaxed)
            && self.lacks_memory.swap(false, Ordering::Relaxed)
    }

    fn worked(&self) -> Duration {
        self.watch.as_ref().map_or_default(|watch| watch.worked())
    }

    pub(super) fn elapsed(&self) -> Duration {
        let watch = self.watch.as_ref();
        watch.map_or_default(|watch| watch.elapsed())
    }
}

impl Default for Limit {
    fn default() -> Self {
        Self::at_once()
    }
}

/// A clock that stands still.
#[cfg(any(debug_assertions, feature = "testing"))]
#[derive(Debug)]
struct StandsStill;

#[cfg(any(debug_assertions, feature = "testing"))]
impl Watch for StandsStill {
    fn elapsed(&self) -> Duration {
        Duration::ZERO
    }

    fn is_killed(&self) -> bool {
        false
    }
}

/// The memory that a script may use on a node with this memory limit, in bytes. The replies of a batch may take as
/// much again.
#[must_use]
pub fn script_bytes_max(max_memory: Option<u64>) -> usize {
    let part = max_memory.and_then(|bytes| usize::try_from(bytes / MEMORY_ONE_IN).ok());
    part.map_or(MEMORY_MAX, |part| {
        part.clamp(MEMORY_MIN, MEMORY_MAX) / MIB * MIB
    })
}

/// For an error text: names the setting if a greater value of it would help.
const fn setting(bytes_max: usize) -> &'static str {
    match bytes_max < MEMORY_MAX {
        true => " (the limit follows max_memory)",
        false => "",
    }
}

const MIB: usize = 1024 * 1024;
/// The memory limit of a script on a node with much memory.
pub(super) const MEMORY_MAX: usize = 128 * MIB;
const POOLED_MEMORY_MAX: usize = 32 * MIB;
const POOLED_TIME: Duration = Duration::from_millis(100);
const BRIEF_TIME: Duration = Duration::from_millis(1);
const BRIEF_STEPS: u64 = 100_000;
/// The memory limit of a script on the smallest node. A batch ends after 4 MiB of replies, so as much again is left for the
/// last script's reply.
const MEMORY_MIN: usize = 8 * MIB;
/// Between `MEMORY_MIN` and `MEMORY_MAX`, a script may use the part of the memory that eviction keeps free.
const MEMORY_ONE_IN: u64 = 16;
/// The step limit of a script on the thread pool, which is reached after some hundredths of a second.
pub(super) const STEPS_MAX: u64 = 5_000_000;
/// A batch has the time and steps of this many scripts. This is less than the timeout of a client,
/// and enough for dozens of scripts that take a few milliseconds.
const BATCH_SCRIPTS: u32 = 4;
const BATCH_STEPS_MAX: u64 = STEPS_MAX * BATCH_SCRIPTS as u64;

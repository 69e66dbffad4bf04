//! Limits for scripts and other work of clients. The clock is passed in.

use std::cell::{Cell, RefCell};
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use crate::draw::Draw;
use crate::{CallTally, Denial, Reply, ServerCommand};
use quorate_core::model::Database;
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

    /// Called when a script begins.
    fn on_begin(&self) {}

    /// Called for each command of a script.
    fn on_call(&self, _database: Database, _words: Args<'_>) {}

    /// Called for a command that the script's user has no right to.
    fn on_denial(&self, _denial: &Denial) {}

    /// Called with the commands of a script that does not start again.
    fn count_calls(&self, _calls: &CallTally) {}

    /// Called when a script has ended. `is_repeated`: it starts again with more keys, and what it did does not count.
    fn on_end(&self, _is_repeated: bool) {}
}

/// The limits for a batch of scripts, and for each script in it.
///
/// A batch is executed by one thread. Without a watch no script is run, because nothing would stop a script whose
/// steps take long.
#[derive(Debug)]
pub struct Limit {
    watch: Option<Arc<dyn Watch>>,
    script_max: Duration,
    /// The memory of each script, and the size of all replies together.
    bytes_max: usize,
    /// The remaining steps of the batch.
    steps: AtomicU64,
    /// Whether a change was not applied because the batch had used up its time or steps.
    is_undone: AtomicBool,
    /// A script has needed more than it was given.
    is_incomplete: AtomicBool,
    /// The remaining bytes for replies of the batch.
    reply_bytes: AtomicUsize,
}

/// Why a script was stopped or not run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Ended {
    /// The script took too many steps.
    #[error("the script took more than {STEPS_MAX} steps")]
    Steps,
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
            script_max: Duration::MAX,
            steps: AtomicU64::new(BATCH_STEPS_MAX),
            is_undone: AtomicBool::new(false),
            is_incomplete: AtomicBool::new(false),
            bytes_max: MEMORY_MAX,
            reply_bytes: AtomicUsize::new(MEMORY_MAX),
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

    /// Limits on steps but not on time, so that the same work always has the same result. For tests.
    #[doc(hidden)]
    #[must_use]
    pub fn of_steps() -> Self {
        Self::watched(Arc::new(StandsStill), Duration::MAX)
    }

    /// Limits without a time limit and with only this many steps, for fuzzing, where each step takes longer. This also
    /// reveals work that is not counted.
    #[doc(hidden)]
    #[must_use]
    pub fn of_few_steps(steps: u64) -> Self {
        Self {
            steps: AtomicU64::new(steps),
            ..Self::of_steps()
        }
    }

    /// Begins a script, if possible, and returns the meter that counts its steps.
    pub(super) fn begin(&self) -> Result<Meter, Ended> {
        if self.watch.is_none() {
            return Err(Ended::Unwatched);
        }
        let meter = Meter {
            watch: RefCell::new(self.watch.clone()),
            begun: Cell::new(self.elapsed()),
            worked_before: Cell::new(self.worked()),
            time_max: Cell::new(self.script_max),
            steps_max: Cell::new(self.steps.load(Ordering::Relaxed).min(STEPS_MAX)),
            memory_max: Cell::new(self.bytes_max),
            steps: Cell::new(0),
            next_check: Cell::new(STEPS_A_CHECK),
            ended: Cell::new(None),
            last_lap: Cell::new(Duration::ZERO),
            is_resp3: Cell::new(false),
            random: Cell::new(0),
        };
        if let Some(watch) = &self.watch {
            watch.on_begin();
        }
        meter.check()?;
        if meter.steps_max.get() == 0 || meter.worked_before.get() >= self.batch_max() {
            self.note_undone();
            return Err(Ended::Batch);
        }
        Ok(meter)
    }

    /// See [`Watch::time`].
    pub(super) fn time(&self, last: Option<u64>) -> Option<u64> {
        self.watch.as_ref()?.time(last)
    }

    /// See [`Watch::nonce`].
    pub(super) fn nonce(&self) -> u64 {
        self.watch.as_ref().map_or(0, |watch| watch.nonce())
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
    pub(super) fn count_calls(&self, calls: &CallTally) {
        if let Some(watch) = &self.watch {
            watch.count_calls(calls);
        }
    }

    /// Subtracts the steps of a script from those of the batch.
    pub(super) fn end(&self, meter: &Meter) {
        // Only one thread works on a batch.
        let left = self.steps.load(Ordering::Relaxed);
        let left = left.saturating_sub(meter.steps.get());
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

    /// Whether the batch has used up its time. Always `false` for short work, which has no clock.
    pub fn is_over(&self) -> bool {
        self.watch.is_some()
            && self.elapsed() >= self.batch_max()
            && self.worked() >= self.batch_max()
    }

    /// The time limit of a batch.
    pub(crate) const fn batch_max(&self) -> Duration {
        self.script_max.saturating_mul(BATCH_SCRIPTS)
    }

    /// Records that a change was not applied because the batch has used up its limits. Its error
    /// must not be stored as its reply.
    pub(crate) fn note_undone(&self) {
        self.is_undone.store(true, Ordering::Relaxed);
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

    fn worked(&self) -> Duration {
        self.watch
            .as_ref()
            .map_or(Duration::ZERO, |watch| watch.worked())
    }

    pub(super) fn elapsed(&self) -> Duration {
        let watch = self.watch.as_ref();
        watch.map_or(Duration::ZERO, |watch| watch.elapsed())
    }
}

impl Reply {
    /// The error for a transaction that is not applied because it took too long.
    pub(crate) fn took_long(limit: &Limit) -> Self {
        let ms = limit.batch_max().as_millis();
        Self::Error(format!(
            "ERR the transaction took longer than {ms} ms (four times script_timeout); nothing was changed: \
             send fewer commands together"
        ))
    }
}

/// Counts the steps of one script. The libraries of a virtual machine share it, and it is renewed for the next script.
#[derive(Debug, Default)]
pub(super) struct Meter {
    watch: RefCell<Option<Arc<dyn Watch>>>,
    begun: Cell<Duration>,
    worked_before: Cell<Duration>,
    time_max: Cell<Duration>,
    steps_max: Cell<u64>,
    memory_max: Cell<usize>,
    steps: Cell<u64>,
    next_check: Cell<u64>,
    ended: Cell<Option<Ended>>,
    last_lap: Cell<Duration>,
    is_resp3: Cell<bool>,
    /// The state of `math.random`.
    pub(super) random: Cell<u64>,
}

impl Meter {
    /// Continues as `next`, for another script.
    pub(super) fn renew(&self, next: &Self) {
        self.finish();
        self.watch.swap(&next.watch);
        self.begun.swap(&next.begun);
        self.worked_before.swap(&next.worked_before);
        self.time_max.swap(&next.time_max);
        self.steps_max.swap(&next.steps_max);
        self.memory_max.swap(&next.memory_max);
        self.steps.swap(&next.steps);
        self.next_check.swap(&next.next_check);
        self.ended.swap(&next.ended);
        self.last_lap.swap(&next.last_lap);
        self.is_resp3.swap(&next.is_resp3);
    }

    /// Seeds `math.random`. Similar seeds give unrelated numbers.
    pub(super) fn randomize(&self, seed: u64) {
        self.random.set(Draw::new(seed).below(usize::MAX) as u64);
    }

    /// Reports the end of the script, once.
    pub(super) fn finish(&self) {
        if let Some(watch) = self.watch.take() {
            watch.on_end(matches!(self.ended(), Some(Ended::OtherKey)));
        }
    }

    /// Whether the script wants replies with the types of RESP3.
    pub(super) const fn is_resp3(&self) -> bool {
        self.is_resp3.get()
    }

    /// Sets whether the script wants replies with the types of RESP3, for `redis.setresp`.
    pub(super) fn set_resp3(&self, is_resp3: bool) {
        self.is_resp3.set(is_resp3);
    }

    /// Counts steps. Each is a few nanoseconds of work.
    pub(super) fn spend(&self, steps: u64) -> Result<(), Ended> {
        if let Some(ended) = self.ended.get() {
            return Err(ended);
        }
        let spent = self.steps.get().saturating_add(steps);
        self.steps.set(spent);
        if spent > self.steps_max.get() {
            return Err(self.end(Ended::Steps));
        }
        if spent >= self.next_check.get() {
            self.next_check.set(spent + STEPS_A_CHECK);
            self.check()?;
        }
        Ok(())
    }

    /// Counts the work for bytes that are copied, searched or created.
    pub(super) fn spend_bytes(&self, bytes: usize) -> Result<(), Ended> {
        self.spend(1 + bytes as u64 / BYTES_A_STEP)
    }

    /// Checks the time limit and `SCRIPT KILL`. Called after work that may have taken long.
    pub(super) fn check(&self) -> Result<(), Ended> {
        if let Some(ended) = self.ended.get() {
            return Err(ended);
        }
        let watch = self.watch.borrow();
        let Some(watch) = &*watch else {
            return Ok(());
        };
        if watch.is_killed() {
            return Err(self.end(Ended::Killed));
        }
        let time_max = self.time_max.get();
        if watch.elapsed().saturating_sub(self.begun.get()) > time_max
            && watch.worked().saturating_sub(self.worked_before.get()) > time_max
        {
            return Err(self.end(Ended::Time(time_max)));
        }
        Ok(())
    }

    /// The time since the last call of this function; zero without a watch.
    pub(super) fn lap(&self) -> Duration {
        let watch = self.watch.borrow();
        let now = watch
            .as_ref()
            .map_or(Duration::ZERO, |watch| watch.elapsed());
        now.saturating_sub(self.last_lap.replace(now))
    }

    /// Stops the script. It cannot continue after this.
    pub(super) fn end(&self, why: Ended) -> Ended {
        self.ended.set(Some(why));
        why
    }

    /// The bytes of memory that the script may use.
    pub(super) const fn memory_max(&self) -> usize {
        self.memory_max.get()
    }

    /// Stops the script because it needs more memory.
    pub(super) fn out_of_memory(&self) -> Ended {
        self.end(Ended::Memory(self.memory_max()))
    }

    /// Why the script was stopped, if it was.
    pub(super) const fn ended(&self) -> Option<Ended> {
        self.ended.get()
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.finish();
    }
}

impl Default for Limit {
    fn default() -> Self {
        Self::at_once()
    }
}

/// A clock that stands still.
#[derive(Debug)]
struct StandsStill;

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
pub(super) const MEMORY_MAX: usize = 32 * MIB;
/// The memory limit of a script on the smallest node. A batch ends after 4 MiB of replies, so as much again is left for the
/// last script's reply.
const MEMORY_MIN: usize = 8 * MIB;
/// Between `MEMORY_MIN` and `MEMORY_MAX`, a script may use the part of the memory that eviction keeps free.
const MEMORY_ONE_IN: u64 = 16;
/// The step limit of a script, which is reached after some hundredths of a second.
pub(super) const STEPS_MAX: u64 = 5_000_000;
/// The number of steps between two checks of the clock: a few microseconds.
const STEPS_A_CHECK: u64 = 1_000;
/// About as many bytes as are copied in the time of one step.
const BYTES_A_STEP: u64 = 32;
/// A batch has the time and steps of this many scripts. This is less than the timeout of a client,
/// and enough for dozens of scripts that take a few milliseconds.
const BATCH_SCRIPTS: u32 = 4;
const BATCH_STEPS_MAX: u64 = STEPS_MAX * BATCH_SCRIPTS as u64;

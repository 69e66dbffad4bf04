//! Limits the time and memory of scripts, and ends them on `SCRIPT KILL`.

use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Clock;
use super::room::make_room;
use super::script_clock::ScriptClock;
use quorate_command::{CallTally, Denial, Limit, Pace, Reply, ServerCommand, Watch};
use quorate_core::model::{Database, MemoryLimit, lock};
use quorate_core::resp::Args;

/// Shows the commands that scripts call, and answers those about this node.
pub trait CallObserver: Debug + Send + Sync {
    /// A command in this database as it is shown. `None`: nobody wants to see it.
    fn line(&self, database: Database, words: Args<'_>) -> Option<String>;

    /// Shows a command.
    fn show(&self, line: String);

    /// See [`Watch::on_denial`].
    fn on_denial(&self, denial: &Denial);

    /// Counts the commands that a script has called.
    fn count_calls(&self, calls: &CallTally);

    /// See [`Watch::answer`].
    fn answer(&self, command: ServerCommand<'_>) -> Option<Reply>;
}

/// Watches the running scripts of a node. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct Watchdog(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    script_max_us: AtomicU64,
    running: AtomicUsize,
    /// The number of `SCRIPT KILL` that had an effect.
    kills: AtomicU64,
    time: Mutex<ScriptClock>,
    nonces: AtomicU64,
    observer: OnceLock<Box<dyn CallObserver>>,
    memory: OnceLock<Arc<MemoryLimit>>,
}

/// A batch of work under the limits of one pace.
#[derive(Debug)]
pub struct Paced {
    /// The limits.
    pub limit: Limit,
    running: Arc<Running>,
}

impl Paced {
    /// Shows and counts the commands that scripts have called. Call it if their run is not repeated.
    pub fn report(&self) {
        let ended = std::mem::take(&mut *lock(&self.running.ended));
        if let Some(observer) = self.running.watchdog.observer.get() {
            ended.lines.into_iter().for_each(|line| observer.show(line));
            ended
                .tallies
                .iter()
                .for_each(|tally| observer.count_calls(tally));
        }
    }
}

/// A long script, from the moment that it waits for its turn. `SCRIPT KILL` applies to it from then on.
#[derive(Debug)]
pub(crate) struct LongScript {
    watchdog: Arc<Inner>,
    kills: u64,
    stop: CancellationToken,
}

impl Drop for LongScript {
    fn drop(&mut self) {
        self.watchdog.running.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The commands of the scripts that have ended.
#[derive(Debug, Default)]
struct EndedCalls {
    lines: Vec<String>,
    tallies: Vec<CallTally>,
}

impl Watchdog {
    /// Sets what shows the commands that scripts call. Only the first observer is used.
    pub fn observe_calls(&self, observer: Box<dyn CallObserver>) {
        let _another_was_first = self.0.observer.set(observer);
    }

    /// Lets the memory of scripts follow the memory limit of the node. Only the first limit is used.
    pub fn follow_memory(&self, memory: &Arc<MemoryLimit>) {
        self.0.memory.get_or_init(|| Arc::clone(memory));
    }

    /// Sets this node's position among the members, so that its scripts see other times than theirs.
    pub fn set_place(&self, place: usize, members: usize) {
        lock(&self.0.time).set_place(place, members);
    }

    /// Sets how long one script may run.
    pub fn set_script_max(&self, max: Duration) {
        let us = max.as_micros() as u64;
        self.0.script_max_us.store(us, Ordering::Relaxed);
    }

    /// The limits for a batch that begins now, on this thread. See [`Limit::at_pace`] for `counts_steps`.
    pub(crate) fn paced(
        &self,
        clock: &Arc<dyn Clock>,
        pace: Pace,
        long: Option<LongScript>,
        counts_steps: bool,
    ) -> Paced {
        let running = Arc::new(Running {
            watchdog: Arc::clone(&self.0),
            clock: Arc::clone(clock),
            begun: clock.monotonic(),
            // It takes a system call.
            thread_time: (pace != Pace::Brief).then(|| clock.thread_time()).flatten(),
            kills: AtomicU64::new(0),
            calls: Mutex::default(),
            ended: Mutex::default(),
            pace,
            long,
        });
        let script_max = Duration::from_micros(self.0.script_max_us.load(Ordering::Relaxed));
        let limit = Limit::watched(Arc::<Running>::clone(&running), script_max);
        let limit = match self.0.memory.get() {
            Some(memory) => limit.within(memory.bytes()).with_spare(memory),
            None => limit.within(None),
        };
        Paced {
            limit: limit.at_pace(pace, counts_steps),
            running,
        }
    }

    /// Counts a long script as running. It is also killed when its node stops.
    pub(crate) fn begin_long(&self, stop: CancellationToken) -> LongScript {
        let kills = self.0.kills.load(Ordering::Relaxed);
        self.0.running.fetch_add(1, Ordering::Relaxed);
        LongScript {
            watchdog: Arc::clone(&self.0),
            kills,
            stop,
        }
    }

    /// Stops all running scripts and returns whether there were any. Their changes are not applied.
    #[must_use]
    pub fn kill(&self) -> bool {
        let is_any = self.0.running.load(Ordering::Relaxed) > 0;
        if is_any {
            self.0.kills.fetch_add(1, Ordering::Relaxed);
        }
        is_any
    }
}

impl Default for Inner {
    fn default() -> Self {
        Self {
            script_max_us: AtomicU64::new(SCRIPT_MAX_US),
            running: AtomicUsize::new(0),
            kills: AtomicU64::new(0),
            time: Mutex::default(),
            nonces: AtomicU64::new(0),
            observer: OnceLock::new(),
            memory: OnceLock::new(),
        }
    }
}

#[derive(Debug)]
struct Running {
    watchdog: Arc<Inner>,
    clock: Arc<dyn Clock>,
    begun: Instant,
    thread_time: Option<Duration>,
    /// The value of [`Inner::kills`] when its script began.
    kills: AtomicU64,
    /// The commands that its script has called, if they are to be shown.
    calls: Mutex<Vec<String>>,
    ended: Mutex<EndedCalls>,
    pace: Pace,
    long: Option<LongScript>,
}

impl Watch for Running {
    fn elapsed(&self) -> Duration {
        self.clock.monotonic().saturating_duration_since(self.begun)
    }

    fn worked(&self) -> Duration {
        self.thread_time
            .and_then(|begun| Some(self.clock.thread_time()?.saturating_sub(begun)))
            .unwrap_or_else(|| self.elapsed())
    }

    fn is_killed(&self) -> bool {
        let kills = self.watchdog.kills.load(Ordering::Relaxed);
        match &self.long {
            Some(long) => kills != long.kills || long.stop.is_cancelled(),
            // A brief script was not the one that a client has seen hang.
            None => self.pace != Pace::Brief && kills != self.kills.load(Ordering::Relaxed),
        }
    }

    fn time(&self, last: Option<u64>) -> Option<u64> {
        Some(lock(&self.watchdog.time).read(self.clock.wall_micros(), last))
    }

    fn nonce(&self) -> u64 {
        let count = self.watchdog.nonces.fetch_add(1, Ordering::Relaxed);
        (self.clock.wall_micros() << 16).wrapping_add(count)
    }

    fn answer(&self, command: ServerCommand<'_>) -> Option<Reply> {
        self.watchdog.observer.get()?.answer(command)
    }

    fn on_denial(&self, denial: &Denial) {
        if let Some(observer) = self.watchdog.observer.get() {
            observer.on_denial(denial);
        }
    }

    fn make_room(&self, bytes: usize) -> bool {
        let memory = self.watchdog.memory.get();
        memory.is_none_or(|memory| make_room(memory, bytes, self.pace != Pace::Brief))
    }

    fn on_begin(&self) {
        if self.pace == Pace::Pooled {
            let kills = self.watchdog.kills.load(Ordering::Relaxed);
            self.kills.store(kills, Ordering::Relaxed);
            self.watchdog.running.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn on_call(&self, database: Database, words: Args<'_>) {
        let observer = self.watchdog.observer.get();
        if let Some(line) = observer.and_then(|observer| observer.line(database, words)) {
            let mut calls = lock(&self.calls);
            if calls.len() < CALLS_MAX {
                calls.push(line);
            }
        }
    }

    fn count_calls(&self, calls: CallTally) {
        lock(&self.ended).tallies.push(calls);
    }

    fn on_end(&self, is_repeated: bool) {
        if self.pace == Pace::Pooled {
            self.watchdog.running.fetch_sub(1, Ordering::Relaxed);
        }
        let calls = std::mem::take(&mut *lock(&self.calls));
        if !is_repeated && !calls.is_empty() {
            lock(&self.ended).lines.extend(calls);
        }
    }
}

/// The default of `script_timeout`.
const SCRIPT_MAX_US: u64 = 5_000_000;
/// How many commands of a script are shown.
const CALLS_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::super::SystemClock;
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn time_without_a_processor_does_not_count() {
        let watchdog = Watchdog::default();
        let clock = Arc::new(SystemClock) as Arc<dyn Clock>;
        watchdog.set_script_max(Duration::from_millis(5));
        let limit = watchdog.paced(&clock, Pace::Pooled, None, false).limit;
        std::thread::sleep(Duration::from_millis(100));
        assert!(!limit.is_over());
        let end = clock.thread_time().unwrap() + Duration::from_millis(20);
        while clock.thread_time() < Some(end) {}
        assert!(limit.is_over());
    }

    #[test]
    fn running_scripts_are_killed_and_later_ones_are_not() {
        let watchdog = Watchdog::default();
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        assert!(!watchdog.kill(), "nothing runs");
        let running = watchdog.paced(&clock, Pace::Pooled, None, false).running;
        assert!(!watchdog.kill(), "a batch without a script runs");
        running.on_begin();
        assert!(!running.is_killed());
        assert!(watchdog.kill());
        assert!(running.is_killed());
        running.on_end(false);
        assert!(!watchdog.kill(), "it runs no more");
        running.on_begin();
        assert!(!running.is_killed(), "the next script of the batch");
        running.on_end(false);
    }

    #[test]
    fn a_long_script_is_killed_while_it_waits_for_its_turn() {
        let watchdog = Watchdog::default();
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let long = watchdog.begin_long(CancellationToken::new());
        let brief = watchdog.paced(&clock, Pace::Brief, None, false).running;
        brief.on_begin();
        assert!(watchdog.kill());
        assert!(!brief.is_killed());
        assert!(
            watchdog
                .paced(&clock, Pace::Long, Some(long), false)
                .running
                .is_killed()
        );
        assert!(!watchdog.kill());
    }
}

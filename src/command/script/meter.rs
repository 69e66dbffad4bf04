//! Counts what one script takes, and ends it at its limits.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use super::limit::{Allowance, Ended, Limit, Watch};
use crate::draw::Draw;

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
    /// Begins a script, if the limit allows one.
    pub(super) fn begin(limit: &Limit) -> Result<Self, Ended> {
        let meter = Self::new(&limit.allowance()?);
        meter.check().inspect_err(|ended| limit.on_ended(*ended))?;
        limit.admit_script()?;
        Ok(meter)
    }

    fn new(allowance: &Allowance<'_>) -> Self {
        let Allowance {
            watch,
            time_max,
            steps_max,
            memory_max,
        } = *allowance;
        watch.on_begin();
        Self {
            watch: RefCell::new(Some(Arc::clone(watch))),
            begun: Cell::new(watch.elapsed()),
            worked_before: Cell::new(watch.worked()),
            time_max: Cell::new(time_max),
            steps_max: Cell::new(steps_max),
            memory_max: Cell::new(memory_max),
            steps: Cell::new(0),
            next_check: Cell::new(STEPS_A_CHECK),
            ended: Cell::new(None),
            last_lap: Cell::new(Duration::ZERO),
            is_resp3: Cell::new(false),
            random: Cell::new(0),
        }
    }

    /// The steps so far.
    pub(super) const fn steps(&self) -> u64 {
        self.steps.get()
    }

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
            return Err(self.end(Ended::Steps(self.steps_max.get())));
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
        let now = watch.as_ref().map_or_default(|watch| watch.elapsed());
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

/// The number of steps between two checks of the clock: a few microseconds.
const STEPS_A_CHECK: u64 = 1_000;
/// About as many bytes as are copied in the time of one step.
const BYTES_A_STEP: u64 = 32;

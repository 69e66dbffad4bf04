//! Lets a failed import wait for the commands that it has sent.
//!
//! A node runs the commands of a client that has left, and while members are down that takes long. They would then undo
//! the work of the next import, or of `verify --repair`.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use quorate_core::model::lock;
use quorate_env::{Clock, SystemClock};

/// All commands of one import to the cluster pass through it.
#[derive(Default)]
pub(super) struct WriteGate(Mutex<Traffic>);

#[derive(Default)]
struct Traffic {
    is_closed: bool,
    /// How many pipelines wait for their replies.
    unanswered: usize,
    /// Until when a command that has failed may still take effect.
    late_until: Option<Instant>,
}

impl WriteGate {
    /// Runs an exchange with a node. `may_arrive_late` judges its result. If the gate is closed, the thread waits for the
    /// end of the program.
    pub(super) fn pass<T>(
        &self,
        exchange: impl FnOnce() -> T,
        may_arrive_late: impl FnOnce(&T) -> bool,
    ) -> T {
        while !self.enter() {
            std::thread::park();
        }
        let result = exchange();
        let mut traffic = lock(&self.0);
        traffic.unanswered -= 1;
        if may_arrive_late(&result) {
            traffic.late_until = Some(SystemClock.monotonic() + LATE_MAX);
        }
        result
    }

    fn enter(&self) -> bool {
        let mut traffic = lock(&self.0);
        traffic.unanswered += usize::from(!traffic.is_closed);
        !traffic.is_closed
    }

    /// Stops further commands, and waits until no earlier one can take effect. Returns false if that takes too long.
    pub(super) fn close(&self, wait_max: Duration) -> bool {
        lock(&self.0).is_closed = true;
        let begun = SystemClock.monotonic();
        while !self.is_quiet() {
            if begun.elapsed() >= wait_max {
                return false;
            }
            std::thread::sleep(NAP);
        }
        true
    }

    fn is_quiet(&self) -> bool {
        let traffic = lock(&self.0);
        let now = SystemClock.monotonic();
        traffic.unanswered == 0 && traffic.late_until.is_none_or(|until| until <= now)
    }
}

/// Twice the default `request_timeout`: an update whose outcome was unknown has taken effect by then, or never will.
pub(super) const LATE_MAX: Duration = Duration::from_secs(2);
const NAP: Duration = Duration::from_millis(20);

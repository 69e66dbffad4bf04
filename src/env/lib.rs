//! The only access to time, randomness, threads and files.
//!
//! All modules above take these as arguments, so that the simulator can provide its own. Monotonic
//! time is that of `tokio::time`, which becomes virtual time in a paused runtime.

mod activity;
#[cfg(feature = "server")]
mod allocator;
mod background;
mod boxed;
mod byte_limits;
mod clock;
mod cpu_time;
mod discovery;
mod disk;
mod failure;
#[cfg(feature = "server")]
mod handed_file;
mod ip_versions;
mod journal;
#[cfg(feature = "server")]
mod listeners;
mod long_turns;
mod memory;
#[cfg(any(debug_assertions, feature = "testing"))]
mod memory_disk;
mod moving;
mod no_disk;
mod rationed;
#[cfg(feature = "server")]
mod real_disk;
mod rng;
mod room;
mod scheduler_watch;
mod script_clock;
mod supervisor;
mod tasks;
mod trims;
mod watchdog;
mod when_woken;

pub use activity::{Activity, until_tick};
#[cfg(feature = "server")]
pub use allocator::{Allocator, reuse_freed_blocks};
pub use background::{become_background, give_way, hurry_background};
pub use boxed::pin_in_place;
pub use byte_limits::{BudgetShare, ByteBudget, BytePermit, ByteSemaphore};
pub use clock::{Clock, Now, SystemClock};
pub use cpu_time::CpuTime;
pub use discovery::{Discovery, SystemDiscovery, read_discovery_file};
pub use disk::{AwaitedFile, Disk, DiskError, LongFile};
pub use failure::Panics;
#[cfg(feature = "server")]
pub use handed_file::HandedFile;
pub use ip_versions::{lacks_ipv6, on_this_machine};
#[doc(hidden)]
#[cfg(feature = "server")]
pub use journal::count_entries;
pub use journal::{
    Changes, Committed, Durability, Found, Journal, JournalBusy, JournalFailed, JournalHealth,
    Restore,
};
#[cfg(feature = "server")]
pub use journal::{JOURNAL_BYTES_MAX, JOURNAL_QUEUE_BYTES_MAX};
#[cfg(feature = "server")]
pub use listeners::{Listeners, MovedConnection, bind_when_free, overlap};
pub use long_turns::LongTurns;
pub use memory::{
    available_bytes, control_group_bytes, limit_arenas, limit_freed_memory, peak_resident_bytes,
    resident_bytes, trim_memory,
};
#[cfg(any(debug_assertions, feature = "testing"))]
pub use memory_disk::MemoryDisk;
pub use moving::RunsOn;
pub use no_disk::NoDisk;
pub use rationed::Rationed;
#[cfg(feature = "server")]
pub use real_disk::RealDisk;
pub use rng::SeededRng;
pub use scheduler_watch::{LONG_DELAY, LongDelay, SchedulerWatch};
pub use supervisor::Supervisor;
pub use tasks::{ComputeError, Tasks, WAITING_MAX, long_threads, pool_threads};
pub use trims::trim_after_growth;
pub use watchdog::{CallObserver, Paced, Watchdog};
pub use when_woken::WhenWoken;

use std::sync::Arc;

use tokio::time::Instant;

use quorate_command::{Limit, Pace};

/// The environment of one node.
#[derive(Debug, Clone)]
pub struct Env {
    /// The clocks.
    pub clock: Arc<dyn Clock>,
    /// Randomness.
    pub rng: SeededRng,
    /// Tasks and threads.
    pub tasks: Tasks,
    /// The files in the node's data directory.
    pub disk: Arc<dyn Disk>,
}

impl Env {
    /// Runs updates that may take long on the thread pool. `work` gets the limit that it must
    /// respect. See [`Tasks::compute`].
    pub async fn compute_update<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Limit) -> T + Send + 'static,
    ) -> Result<T, ComputeError> {
        let this = self.clone();
        // The time limit starts with the work, not while it waits for a thread.
        let work = move || {
            let paced = this.paced(Pace::Pooled, None);
            let done = work(&paced.limit);
            paced.report();
            done
        };
        self.tasks.compute(work).await
    }

    /// The limits for work that begins now on the calling thread.
    #[must_use]
    pub fn briefly(&self) -> Paced {
        self.paced(Pace::Brief, None)
    }

    /// Runs work at this pace. A long script waits for its turn `until` then. The result is worthless if the work has
    /// [outgrown](Limit::is_outgrown) its limits.
    pub async fn run_at<T: Send + 'static>(
        &self,
        pace: Pace,
        until: Instant,
        work: impl FnOnce(&Limit) -> T + Send + 'static,
    ) -> Result<(T, Paced), ComputeError> {
        if pace == Pace::Brief {
            let paced = self.briefly();
            return Ok((work(&paced.limit), paced));
        }
        let this = self.clone();
        let work = move |long| {
            let paced = this.paced(pace, long);
            (work(&paced.limit), paced)
        };
        if pace == Pace::Long {
            Box::pin(self.tasks.compute_long(until, move |long| work(Some(long)))).await
        } else {
            Box::pin(self.tasks.compute(move || work(None))).await
        }
    }

    fn paced(&self, pace: Pace, long: Option<watchdog::LongScript>) -> Paced {
        let watchdog = self.tasks.watchdog();
        watchdog.paced(&self.clock, pace, long, self.tasks.is_inline())
    }
}

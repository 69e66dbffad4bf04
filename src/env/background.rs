//! Threads for background work, which give way to requests and to the application beside the node.
//!
//! A low priority is not enough for that. Linux often lets a running thread go on until the next tick of its clock, up to
//! four milliseconds, while one with a higher priority waits.

use std::cell::Cell;
use std::io;
use std::time::Duration;

use rustix::process::setpriority_process;
use tokio::time::Instant;

use super::clock::{Clock, SystemClock};

thread_local! {
    /// When this thread last gave way. `None`: it is not for background work.
    static GAVE_WAY_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Makes the calling thread one for background work.
///
/// # Errors
/// When the system does not allow it. Then requests may have to wait longer.
pub fn become_background() -> io::Result<()> {
    GAVE_WAY_AT.set(Some(SystemClock.monotonic()));
    // On Linux, this concerns only the calling thread.
    setpriority_process(None, NICE)?;
    #[cfg(target_os = "linux")]
    ask_for_long_slices()?;
    Ok(())
}

/// Lets waiting threads run, if this one is for background work and has run for a while. Do not hold a lock meanwhile.
pub fn give_way() {
    if GAVE_WAY_AT.get().is_some_and(|at| at.elapsed() >= RUN_MAX) {
        // Not `yield_now`: with it a thread loses the rest of its slice, and would starve on a busy machine.
        std::thread::park_timeout(Duration::from_micros(1));
        GAVE_WAY_AT.set(Some(SystemClock.monotonic()));
    }
}

/// Since Linux 6.12, a thread that wakes up interrupts one with longer time slices. Earlier versions ignore this.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "there is no safe wrapper of sched_setattr(2)")]
fn ask_for_long_slices() -> io::Result<()> {
    const SLICE_NANOS: u64 = 20_000_000;
    let attributes = libc::sched_attr {
        size: 0,
        sched_policy: 0,
        sched_flags: 0,
        sched_nice: NICE,
        sched_priority: 0,
        sched_runtime: SLICE_NANOS,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: the size 0 stands for the first version of the struct, which has these fields. The kernel only reads them.
    match unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// With this niceness, a thread gets about a tenth of a processor that others want too.
const NICE: i32 = 10;
/// The shortest pause takes an eighth of this.
const RUN_MAX: Duration = Duration::from_micros(400);

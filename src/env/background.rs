//! Threads for background work, which give way to requests and to the application beside the node.
//!
//! A low priority is not enough for that. Linux often lets a running thread go on until the next tick of its clock, up to
//! four milliseconds, while one with a higher priority waits.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::Duration;

#[cfg(target_os = "linux")]
use rustix::process::setpriority_process;
use tokio::time::Instant;

use super::clock::{Clock, SystemClock};

thread_local! {
    /// When this thread last gave way. `None`: it is not for background work.
    static GAVE_WAY_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// See [`hurry_background`].
static IS_HURRIED: AtomicBool = AtomicBool::new(false);
/// The niceness of these threads, by which they are found again. At first it is one that no thread has.
static NICE: AtomicI32 = AtomicI32::new(i32::MAX);

/// Makes the calling thread one for background work, with this niceness. It must be the same for all of them.
///
/// # Errors
/// When the system does not allow it. Then requests may have to wait longer.
pub fn become_background(nice: i32) -> io::Result<()> {
    if IS_HURRIED.load(Ordering::Relaxed) {
        return Ok(());
    }
    GAVE_WAY_AT.set(Some(SystemClock.monotonic()));
    NICE.store(nice, Ordering::Relaxed);
    // Other systems would lower the priority of the whole process.
    #[cfg(target_os = "linux")]
    setpriority_process(None, nice)?;
    #[cfg(target_os = "linux")]
    set_slices(0, LONG_SLICE_NANOS)?;
    Ok(())
}

/// From now on, the threads for background work run soon after they wake up, as far as the system allows it. This is for a
/// process whose end clients wait for: on a busy machine, these threads would be the last to get a processor.
pub fn hurry_background() {
    IS_HURRIED.store(true, Ordering::Relaxed);
    #[cfg(target_os = "linux")]
    if let Err(error) = hurry_threads() {
        tracing::debug!(%error, "background work may delay the end of this process");
    }
}

#[cfg(target_os = "linux")]
fn hurry_threads() -> io::Result<()> {
    use rustix::process::{Pid, getpriority_process};
    let usual = getpriority_process(None)?;
    let threads = std::fs::read_dir("/proc/self/task")?.flatten();
    for number in threads.filter_map(|thread| thread.file_name().to_str()?.parse().ok()) {
        let thread = Pid::from_raw(number);
        if getpriority_process(thread) == Ok(NICE.load(Ordering::Relaxed)) {
            // It may have ended just now.
            let _ended = set_slices(number, SHORT_SLICE_NANOS);
            // Unlike shorter slices, this needs a privilege.
            let _refused = setpriority_process(thread, usual);
        }
    }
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
/// Thread 0 is the calling one.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "there is no safe wrapper of sched_setattr(2)")]
fn set_slices(thread: libc::pid_t, nanos: u64) -> io::Result<()> {
    let attributes = libc::sched_attr {
        size: 0,
        sched_policy: 0,
        sched_flags: 0,
        sched_nice: NICE.load(Ordering::Relaxed),
        sched_priority: 0,
        sched_runtime: nanos,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: the size 0 stands for the first version of the struct, which has these fields. The kernel only reads them.
    match unsafe { libc::syscall(libc::SYS_sched_setattr, thread, &raw const attributes, 0) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(target_os = "linux")]
const LONG_SLICE_NANOS: u64 = 20_000_000;
/// The shortest that Linux accepts.
#[cfg(target_os = "linux")]
const SHORT_SLICE_NANOS: u64 = 100_000;
/// The shortest pause takes an eighth of this.
const RUN_MAX: Duration = Duration::from_micros(400);

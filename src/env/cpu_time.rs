//! The processor time of this process.

use std::fs;
use std::time::Duration;

/// The processor time of all threads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CpuTime {
    /// In user mode.
    pub user: Duration,
    /// In the kernel.
    pub system: Duration,
}

impl CpuTime {
    /// The time so far. `None`: the system does not report it.
    #[must_use]
    pub fn of_process() -> Option<Self> {
        let (user, system) = ticks(&fs::read_to_string("/proc/self/stat").ok()?)?;
        let per_second = u32::try_from(rustix::param::clock_ticks_per_second()).ok()?;
        Some(Self {
            user: Duration::from_secs(user).checked_div(per_second)?,
            system: Duration::from_secs(system).checked_div(per_second)?,
        })
    }
}

/// `utime` and `stime` of `/proc/self/stat`, the 14th and 15th field.
fn ticks(stat: &str) -> Option<(u64, u64)> {
    // The second field is the program's name in parentheses. It may contain spaces and parentheses.
    let (_, behind) = stat.rsplit_once(')')?;
    let mut fields = behind.split_ascii_whitespace().skip(14 - 3);
    let mut ticks = || fields.next()?.parse::<u64>().ok();
    Some((ticks()?, ticks()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_found_after_any_program_name() {
        let stat = "42 (a) b (c) S 1 42 42 0 -1 4194560 9 0 0 0 250 50 0 0 20 0 1 0 7 8 9";
        assert_eq!(ticks(stat), Some((250, 50)));
        assert_eq!(ticks("42 (a) S 1"), None);
        assert!(CpuTime::of_process().is_some());
    }
}

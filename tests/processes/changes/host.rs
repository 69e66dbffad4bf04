//! The processor time that the host of a virtual machine gives to other machines. Nodes and clients stand still meanwhile.

use std::ops::Range;
use std::time::Duration;

use super::clients::Work;

/// Times in a run, each with the time stolen from all processors until then.
pub(super) struct Stolen(Vec<(Duration, Duration)>);

impl Stolen {
    /// Takes samples until the clients stop.
    pub(super) fn watch(work: &Work) -> Self {
        let mut samples = Vec::new();
        while !work.is_stopped() {
            samples.extend(stolen().map(|stolen| (work.elapsed(), stolen)));
            std::thread::sleep(INTERVAL);
        }
        Self(samples)
    }

    /// The most that was stolen between three successive samples, in these times.
    pub(super) fn most(&self, times: &[Range<Duration>]) -> Duration {
        let windows = self.0.windows(3);
        let within = windows.filter(|of| times.iter().any(|time| time.contains(&of[1].0)));
        let stolen = within.map(|of| of[2].1.saturating_sub(of[0].1));
        stolen.max().unwrap_or_default()
    }
}

/// The column `steal` of `/proc/stat`.
fn stolen() -> Option<Duration> {
    let stat = std::fs::read_to_string("/proc/stat").ok()?;
    let ticks: u64 = stat.split_whitespace().nth(8)?.parse().ok()?;
    Some(Duration::from_millis(ticks * TICK_MS))
}

const INTERVAL: Duration = Duration::from_millis(100);
const TICK_MS: u64 = 10;

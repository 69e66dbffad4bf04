//! The latencies before and during the changes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::clients::Own;
use super::host::Stolen;

/// A change, and the quiet times before and after it.
pub(super) struct Step {
    pub(super) kind: String,
    pub(super) before: Range<Duration>,
    pub(super) during: Range<Duration>,
    pub(super) after: Range<Duration>,
    /// The number of members afterwards.
    pub(super) members: usize,
    /// The node whose process was replaced while its clients waited.
    pub(super) taken_over: Option<usize>,
}

/// What was measured in a run.
#[derive(Clone, Copy)]
pub(super) struct Report<'a> {
    clients: &'a [Own],
    stolen: &'a Stolen,
    /// Whether clients count while their own node is taken over.
    has_waiting_clients: bool,
}

impl<'a> Report<'a> {
    pub(super) const fn new(clients: &'a [Own], stolen: &'a Stolen) -> Self {
        Self {
            clients,
            stolen,
            has_waiting_clients: true,
        }
    }

    /// Prints the latencies of each step, and of all steps of each kind together.
    pub(super) fn print(self, steps: &[Step]) {
        let requests: usize = self.clients.iter().map(|own| own.latencies.len()).sum();
        println!("{requests} requests of {} clients", self.clients.len());
        println!(
            "{:>8} {:>7} {:>10} {:>10} {:>10} {:>6} {:>10} {:>14} {:>14} {:>7}",
            "at",
            "members",
            "requests/s",
            "p99 before",
            "p99 during",
            "ratio",
            "p99 after",
            "longest before",
            "longest during",
            "stolen"
        );
        let mut kinds: BTreeMap<&str, Vec<&Step>> = BTreeMap::new();
        for step in steps {
            let at = format!("{:.1} s", step.during.start.as_secs_f64());
            self.print_row(&[step], &at, &step.kind);
            kinds.entry(&step.kind).or_default().push(step);
        }
        println!("by kind:");
        for (kind, steps) in kinds {
            self.print_row(&steps, &format!("{} x", steps.len()), kind);
        }
        let (all, count) = (Vec::from_iter(steps), format!("{} x", steps.len()));
        self.print_row(&all, &count, "all");
        let others = Self {
            has_waiting_clients: false,
            ..self
        };
        others.print_row(&all, &count, "all but clients of a node that is taken over");
    }

    fn print_row(self, steps: &[&Step], first: &str, kind: &str) {
        let before = self.latencies(steps, |step| &step.before);
        let during = self.latencies(steps, |step| &step.during);
        let after = self.latencies(steps, |step| &step.after);
        let times = Vec::from_iter(steps.iter().map(|step| step.during.clone()));
        let time: Duration = times.iter().map(|time| time.end - time.start).sum();
        let rate = during.len() as f64 / time.as_secs_f64();
        let counts = steps.iter().map(|step| step.members);
        let members = format!(
            "{}-{}",
            counts.clone().min().unwrap_or(0),
            counts.max().unwrap_or(0)
        );
        let (usual, p99) = (ms(&before, 990), ms(&during, 990));
        println!(
            "{first:>8} {members:>7} {rate:10.0} {usual:7.1} ms {p99:7.1} ms {:6.2} {:7.1} ms {:11.1} ms {:11.1} ms {:4} ms  {kind}",
            p99 / usual,
            ms(&after, 990),
            ms(&before, 1_000),
            ms(&during, 1_000),
            self.stolen.most(&times).as_millis(),
        );
    }

    /// Those of the requests that were sent in one part of these steps, in rising order.
    fn latencies(self, steps: &[&Step], part: fn(&Step) -> &Range<Duration>) -> Vec<Duration> {
        let mut all = Vec::new();
        for step in steps {
            let counts = |own: &&Own| self.has_waiting_clients || step.taken_over != Some(own.node);
            for Own { latencies, .. } in self.clients.iter().filter(counts) {
                let place = |at: Duration| latencies.partition_point(|(sent, _)| *sent < at);
                let within = &latencies[place(part(step).start)..place(part(step).end)];
                all.extend(within.iter().map(|(_, took)| *took));
            }
        }
        all.sort_unstable();
        all
    }
}

/// A quantile in milliseconds.
fn ms(sorted: &[Duration], per_mille: usize) -> f64 {
    let place = (sorted.len() * per_mille / 1_000).min(sorted.len().saturating_sub(1));
    sorted.get(place).map_or_default(Duration::as_secs_f64) * 1_000.0
}

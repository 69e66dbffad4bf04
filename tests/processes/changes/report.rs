//! The latencies before and during the changes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::clients::Own;

/// A change, and the quiet times before and after it.
pub(super) struct Step {
    pub(super) kind: String,
    pub(super) before: Range<Duration>,
    pub(super) during: Range<Duration>,
    pub(super) after: Range<Duration>,
    /// The number of members afterwards.
    pub(super) members: usize,
}

/// Prints the latencies of each step, and of all steps of each kind together.
pub(super) fn print(clients: &[Own], steps: &[Step]) {
    let requests: usize = clients.iter().map(|own| own.latencies.len()).sum();
    println!("{requests} requests of {} clients", clients.len());
    println!(
        "{:>8} {:>7} {:>10} {:>10} {:>10} {:>6} {:>10} {:>14} {:>14}",
        "at",
        "members",
        "requests/s",
        "p99 before",
        "p99 during",
        "ratio",
        "p99 after",
        "longest before",
        "longest during"
    );
    let mut kinds: BTreeMap<&str, Vec<&Step>> = BTreeMap::new();
    for step in steps {
        let at = format!("{:.1} s", step.during.start.as_secs_f64());
        print_row(clients, &[step], &at, &step.kind);
        kinds.entry(&step.kind).or_default().push(step);
    }
    println!("by kind:");
    for (kind, steps) in kinds {
        print_row(clients, &steps, &format!("{} x", steps.len()), kind);
    }
    let mut all: Vec<&Step> = steps.iter().collect();
    print_row(clients, &all, &format!("{} x", all.len()), "all");
    // There the clients wait for their own node.
    all.retain(|step| !step.kind.starts_with("TakeOver"));
    print_row(
        clients,
        &all,
        &format!("{} x", all.len()),
        "all but TakeOver",
    );
}

fn print_row(clients: &[Own], steps: &[&Step], first: &str, kind: &str) {
    let before = latencies(clients, steps.iter().map(|step| step.before.clone()));
    let during = latencies(clients, steps.iter().map(|step| step.during.clone()));
    let after = latencies(clients, steps.iter().map(|step| step.after.clone()));
    let time: Duration = steps
        .iter()
        .map(|step| step.during.end - step.during.start)
        .sum();
    let rate = during.len() as f64 / time.as_secs_f64();
    let counts = steps.iter().map(|step| step.members);
    let members = format!(
        "{}-{}",
        counts.clone().min().unwrap_or(0),
        counts.max().unwrap_or(0)
    );
    let (usual, p99) = (ms(&before, 990), ms(&during, 990));
    println!(
        "{first:>8} {members:>7} {rate:10.0} {usual:7.1} ms {p99:7.1} ms {:6.2} {:7.1} ms {:11.1} ms {:11.1} ms  {kind}",
        p99 / usual,
        ms(&after, 990),
        ms(&before, 1_000),
        ms(&during, 1_000),
    );
}

/// Those of the requests that were sent at these times, in rising order.
fn latencies(clients: &[Own], times: impl Iterator<Item = Range<Duration>>) -> Vec<Duration> {
    let mut all = Vec::new();
    for time in times {
        for Own { latencies, .. } in clients {
            let place = |at: Duration| latencies.partition_point(|(sent, _)| *sent < at);
            let within = &latencies[place(time.start)..place(time.end)];
            all.extend(within.iter().map(|(_, took)| *took));
        }
    }
    all.sort_unstable();
    all
}

/// A quantile in milliseconds.
fn ms(sorted: &[Duration], per_mille: usize) -> f64 {
    let place = (sorted.len() * per_mille / 1_000).min(sorted.len().saturating_sub(1));
    sorted.get(place).map_or(0.0, Duration::as_secs_f64) * 1_000.0
}

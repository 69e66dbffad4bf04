//! Counters of the RESP server. They are plain atomics, because every request updates some of them.

pub(crate) mod counters;
pub(crate) mod recent;
pub(crate) mod sketch;
pub(crate) mod slowlog;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use smallvec::SmallVec;

use super::buffers::metered::NetBytes;
use super::clients::calls::CallStats;
use super::state::login::Login;
use quorate_command::{CommandKind, is_foreign_command};
use quorate_core::model::{HistogramFamily, HistogramSeries, Level, Metric, lock};

/// Counters of the RESP server.
#[derive(Debug)]
pub(crate) struct RespStats {
    answered: [AtomicU64; CommandKind::COUNT],
    failed: [AtomicU64; CommandKind::COUNT],
    /// Requests that are not valid commands: unknown names, wrong syntax.
    pub refused: AtomicU64,
    /// Connections closed because of protocol errors.
    pub protocol_errors: AtomicU64,
    /// Connections ever accepted.
    pub connections_accepted: AtomicU64,
    /// Connections refused because there were too many.
    pub connections_refused: AtomicU64,
    /// Connections open now.
    pub connections_open: AtomicU64,
    /// Connections closed because the client did not read its replies.
    pub unread_closed: AtomicU64,
    /// Connections closed in the middle of a reply because the rest could not be read.
    pub replies_truncated: AtomicU64,
    /// Reads that found a value.
    pub hits: AtomicU64,
    /// Reads that found no value.
    pub misses: AtomicU64,
    /// Calls as Redis counts them.
    pub(super) calls: CallStats,
    pub(super) net: Arc<NetBytes>,
    /// Counters of the store and of the ACL log, as `INFO` has last read them.
    pub(super) expired: AtomicU64,
    pub(super) evicted: AtomicU64,
    pub(super) denied: [AtomicU64; DENIAL_REASONS.len()],
    /// Commands that do not exist, by name.
    unknown: Mutex<BTreeMap<String, u64>>,
    /// The counters that `INFO` shows, as they were at the last reset by a client.
    reset: Mutex<Baseline>,
    /// Passwords that were wrong.
    pub failed_logins: AtomicU64,
    /// Passwords that were not checked, soon after a wrong one from the same address.
    pub refused_logins: AtomicU64,
    /// Latencies of each command at each level; the last place is for commands without a level.
    seconds: Box<[[Latencies; LEVELS]; CommandKind::COUNT]>,
}

/// Why access can be denied: as `ACL LOG` and the metric name it, and as `INFO` does.
pub(super) const DENIAL_REASONS: [(&str, &str); 4] = [
    ("auth", "auth"),
    ("command", "cmd"),
    ("key", "key"),
    ("channel", "channel"),
];

/// Earlier values of the counters.
#[derive(Debug, Default)]
struct Baseline {
    /// The values, in the order of [`RespStats::shown`].
    counters: Vec<u64>,
}

/// All levels, and one place for commands without a level, which are those about the connection.
const LEVELS: usize = Level::EVERY.len() + 1;

/// Commands that ran together: how many of each, by level.
#[derive(Debug, Default)]
pub(super) struct Tally(SmallVec<(CommandKind, Option<Level>, u64), TALLIED_INLINE>);

impl Tally {
    /// Counts one command.
    #[inline]
    pub(super) fn add(&mut self, kind: CommandKind, level: Option<Level>) {
        // The last one is the most likely match.
        let same = |(k, l, _): &&mut (CommandKind, Option<Level>, u64)| (*k, *l) == (kind, level);
        match self.0.iter_mut().rev().find(same) {
            Some((.., count)) => *count += 1,
            None => self.0.push((kind, level, 1)),
        }
    }

    /// The number of commands of each kind and level.
    pub(super) fn counts(&self) -> &[(CommandKind, Option<Level>, u64)] {
        &self.0
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

/// How many counts a tally stores inline. A pipeline rarely has more kinds of commands.
const TALLIED_INLINE: usize = 4;

impl Default for RespStats {
    fn default() -> Self {
        Self {
            answered: [const { AtomicU64::new(0) }; CommandKind::COUNT],
            failed: [const { AtomicU64::new(0) }; CommandKind::COUNT],
            refused: AtomicU64::new(0),
            protocol_errors: AtomicU64::new(0),
            connections_accepted: AtomicU64::new(0),
            connections_refused: AtomicU64::new(0),
            connections_open: AtomicU64::new(0),
            unread_closed: AtomicU64::new(0),
            replies_truncated: AtomicU64::new(0),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
            calls: CallStats::default(),
            net: Arc::default(),
            expired: AtomicU64::new(0),
            evicted: AtomicU64::new(0),
            denied: Default::default(),
            unknown: Mutex::default(),
            reset: Mutex::default(),
            failed_logins: AtomicU64::new(0),
            refused_logins: AtomicU64::new(0),
            seconds: Box::new(std::array::from_fn(|_| {
                std::array::from_fn(|_| Latencies::default())
            })),
        }
    }
}

impl RespStats {
    /// Counts one command that has run.
    pub(crate) fn count(&self, kind: CommandKind, is_ok: bool) {
        let counters = if is_ok { &self.answered } else { &self.failed };
        counters[kind as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a login that failed.
    pub(super) fn count_login(&self, login: Login) {
        let counter = match login {
            Login::Wrong => &self.failed_logins,
            Login::Refused => &self.refused_logins,
            Login::Right => return,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Resets the counters that `INFO` shows. Metrics are never reset.
    pub(super) fn reset(&self) {
        let now = Baseline {
            counters: self
                .shown()
                .iter()
                .map(|c| c.load(Ordering::Relaxed))
                .collect(),
        };
        *lock(&self.reset) = now;
        self.calls.reset();
    }

    /// A counter that `INFO` shows, since it was reset.
    pub(super) fn since_reset(&self, counter: &AtomicU64) -> u64 {
        let place = self
            .shown()
            .iter()
            .position(|shown| std::ptr::eq(*shown, counter));
        let baseline = lock(&self.reset);
        let before = place.and_then(|place| baseline.counters.get(place));
        let before = before.copied().unwrap_or(0);
        counter.load(Ordering::Relaxed).saturating_sub(before)
    }

    fn shown(&self) -> [&AtomicU64; 12] {
        let [auth, command, key, channel] = &self.denied;
        [
            &self.connections_accepted,
            &self.connections_refused,
            &self.hits,
            &self.misses,
            &self.net.input,
            &self.net.output,
            &self.expired,
            &self.evicted,
            auth,
            command,
            key,
            channel,
        ]
    }

    /// The latencies, of the commands and levels that have been used.
    #[must_use]
    pub(crate) fn histograms(&self) -> HistogramFamily {
        let levels = Level::EVERY.into_iter().map(Some).chain([None]);
        let all = levels.flat_map(|level| CommandKind::ALL.map(|kind| (kind, level)));
        let series = all.filter_map(|(kind, level)| {
            let latencies = self.seconds(kind, level);
            let counts = latencies.counts();
            let level = level.map_or("none", Level::name);
            counts
                .iter()
                .any(|count| *count > 0)
                .then(|| HistogramSeries {
                    labels: vec![("command", kind.name()), ("level", level)],
                    counts: counts.to_vec(),
                    sum_us: latencies.sum_us(),
                })
        });
        HistogramFamily {
            name: "request_seconds",
            help: "Latency of commands, in seconds. Pipelined commands that ran together count with their total; commands about the connection have level none",
            bounds_us: &BOUNDS_US,
            series: series.collect(),
        }
    }

    /// The metrics of the server, without the latencies.
    #[must_use]
    pub(crate) fn metrics(&self) -> Vec<Metric> {
        let open = self.connections_open.load(Ordering::Relaxed);
        let of = Metric::counter;
        let mut rows = vec![
            Metric::gauge("connections_open", "RESP connections open now", open),
            of("read_hits", "Reads that found a value", &self.hits),
            of("read_misses", "Reads that found no value", &self.misses),
            of("failed_logins", "Wrong passwords", &self.failed_logins),
            of(
                "refused_logins",
                "Passwords refused unchecked, soon after a wrong one from the same address",
                &self.refused_logins,
            ),
            of(
                "protocol_errors",
                "Clients closed because they sent invalid RESP",
                &self.protocol_errors,
            ),
            of(
                "refused_commands",
                "Commands that are unknown or have wrong arguments",
                &self.refused,
            ),
            of(
                "connections_accepted",
                "Clients accepted",
                &self.connections_accepted,
            ),
            of(
                "connections_refused",
                "Clients refused because there were too many",
                &self.connections_refused,
            ),
            of(
                "unread_closed",
                "Clients closed because they did not read their replies within unread_timeout",
                &self.unread_closed,
            ),
            of(
                "replies_truncated",
                "Clients closed in the middle of a long MGET, because the rest could not be read",
                &self.replies_truncated,
            ),
        ];
        let commands = |name, help, counted, command: &str| {
            let row = Metric::count(name, help, counted);
            row.of("command", command)
        };
        for kind in CommandKind::ALL {
            let (answered, failed) = self.of(kind);
            for (outcome, counted) in [("ok", answered), ("error", failed)] {
                if counted > 0 {
                    let row = commands(
                        "requests",
                        "Commands that have run. Outcome: ok or error",
                        counted,
                        kind.name(),
                    );
                    rows.push(row.of("outcome", outcome));
                }
            }
        }
        let help = "Commands that do not exist. Those of Redis and its modules are named";
        let unknown = self.unknown().into_iter();
        rows.extend(
            unknown.map(|(name, counted)| commands("unknown_commands", help, counted, &name)),
        );
        rows
    }

    /// Records the latency of commands that ran together: each counts with the total time.
    pub(super) fn took(&self, took: Duration, tally: &Tally) {
        for &(kind, level, count) in tally.counts() {
            self.seconds[kind as usize][place(level)].record(took, count);
        }
    }

    /// How long the commands of a kind took at a level.
    #[must_use]
    pub(crate) fn seconds(&self, kind: CommandKind, level: Option<Level>) -> &Latencies {
        &self.seconds[kind as usize][place(level)]
    }

    /// Counts a command that does not exist. Clients can send any name, so the number of names, their length and their
    /// characters are limited. Metrics need no login, so a word that may be a key or a password is not kept.
    pub(crate) fn count_unknown(&self, name: &str) {
        let is_letter = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        let is_name =
            !name.is_empty() && name.len() <= NAME_BYTES_MAX && name.chars().all(is_letter);
        let mut unknown = lock(&self.unknown);
        let name = name.to_ascii_lowercase();
        let has_room = unknown.len() < NAMES_MAX || unknown.contains_key(&name);
        let name = if is_name && has_room && is_foreign_command(&name) {
            name
        } else {
            OTHER.to_owned()
        };
        *unknown.entry(name).or_default() += 1;
    }

    /// How often clients have sent each command that does not exist.
    #[must_use]
    pub(crate) fn unknown(&self) -> BTreeMap<String, u64> {
        lock(&self.unknown).clone()
    }

    /// How many commands of a kind have succeeded and failed.
    #[must_use]
    pub(crate) fn of(&self, kind: CommandKind) -> (u64, u64) {
        let load = |counters: &[AtomicU64]| counters[kind as usize].load(Ordering::Relaxed);
        (load(&self.answered), load(&self.failed))
    }
}

/// The length limit for the names of unknown commands. No command of Redis has a longer name.
const NAME_BYTES_MAX: usize = 24;
const NAMES_MAX: usize = 64;
/// Counts invalid names, and all further ones when there are [`NAMES_MAX`].
const OTHER: &str = "(other)";

const fn place(level: Option<Level>) -> usize {
    match level {
        Some(level) => level as usize,
        None => LEVELS - 1,
    }
}

/// A histogram of durations: counts below each of [`BOUNDS_US`], and above all of them.
#[derive(Debug)]
pub(crate) struct Latencies {
    buckets: [AtomicU64; BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

impl Default for Latencies {
    fn default() -> Self {
        Self {
            buckets: [const { AtomicU64::new(0) }; BOUNDS_US.len() + 1],
            sum_us: AtomicU64::new(0),
        }
    }
}

impl Latencies {
    /// Counts `requests` that took `each`.
    pub(crate) fn record(&self, each: Duration, requests: u64) {
        let us = each.as_micros() as u64;
        let bucket = BOUNDS_US.partition_point(|&bound| bound < us);
        self.buckets[bucket].fetch_add(requests, Ordering::Relaxed);
        self.sum_us
            .fetch_add(us.saturating_mul(requests), Ordering::Relaxed);
    }

    /// The counts, bucket by bucket, not cumulated; the last one has no upper bound.
    #[must_use]
    pub(crate) fn counts(&self) -> [u64; BOUNDS_US.len() + 1] {
        std::array::from_fn(|bucket| self.buckets[bucket].load(Ordering::Relaxed))
    }

    /// All durations together, in microseconds.
    #[must_use]
    pub(crate) fn sum_us(&self) -> u64 {
        self.sum_us.load(Ordering::Relaxed)
    }
}

/// Upper bounds of the buckets in microseconds: from a local read to the usual timeouts of clients.
pub(crate) const BOUNDS_US: [u64; 16] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 5_000_000,
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_names_are_counted_and_bounded() {
        let stats = RespStats::default();
        stats.count_unknown("JSON.get");
        stats.count_unknown("json.get");
        stats.count_unknown("hunter2");
        stats.count_unknown("user.42");
        stats.count_unknown("pass word");
        stats.count_unknown(&"x".repeat(100));
        (0..1_000).for_each(|number| stats.count_unknown(&format!("ft.c{number}")));
        let unknown = stats.unknown();
        assert_eq!((unknown["json.get"], unknown.len()), (2, NAMES_MAX));
        assert_eq!(unknown.values().sum::<u64>(), 1_006);
        assert!(!unknown.contains_key("hunter2") && !unknown.contains_key("user.42"));
        assert!(unknown[OTHER] > 900);
    }

    #[test]
    fn bounds_are_inclusive_as_prometheus_has_them() {
        let latencies = Latencies::default();
        latencies.record(Duration::from_micros(50), 3);
        latencies.record(Duration::from_micros(51), 1);
        latencies.record(Duration::from_secs(60), 1);
        let counts = latencies.counts();
        assert_eq!((counts[0], counts[1], counts[BOUNDS_US.len()]), (3, 1, 1));
        assert_eq!(latencies.sum_us(), 3 * 50 + 51 + 60_000_000);
    }
}

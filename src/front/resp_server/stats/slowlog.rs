//! The slow log: requests that were slow or failed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use quorate_command::{Reply, SlowLogQuery};
use quorate_core::model::{Millis, lock};
use quorate_node::trace;

/// One entry. Field names are part of the JSON output of `quorate slowlog`: do not change them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowEntry {
    /// The number of the entry, which grows by one with each entry.
    pub id: u64,
    /// When the request was complete, in milliseconds since 1970.
    pub at_ms: u64,
    /// How long the request took, in microseconds, together with the commands that were pipelined with it.
    pub took_us: u64,
    /// The commands, as `get x 3, set`.
    pub commands: String,
    /// The level of the first command that has one.
    pub level: Option<String>,
    /// The client's name or address.
    pub client: String,
    /// The partition of the key, of the command that failed or has moved the most bytes.
    pub partition: Option<u16>,
    /// The key, if `slowlog_keys` allows it.
    pub key: Option<String>,
    /// The home nodes of the partition, with a note if one was unreachable at the time.
    pub homes: Vec<String>,
    /// The error that the client received, if it failed.
    pub error: Option<String>,
    /// The routes that the commands took, each once, in the order in which they were first taken.
    #[serde(default)]
    pub routes: Vec<String>,
    /// Microseconds that the commands waited: for `admission`, a `home`, a `recall` or a `lock`.
    #[serde(default)]
    pub waits_us: BTreeMap<String, u64>,
}

impl SlowEntry {
    /// Adds how long the commands of the running task took, their routes and their waits.
    pub(crate) fn timed(self, took: Duration) -> Self {
        let micros = |time: Duration| time.as_micros() as u64;
        let trace = trace::current();
        Self {
            took_us: micros(took),
            routes: trace
                .routes()
                .map(|route| route.name().to_owned())
                .collect(),
            waits_us: trace
                .waits(took)
                .map(|(wait, time)| (wait.to_owned(), micros(time)))
                .collect(),
            ..self
        }
    }

    /// The waits for people to read, the longest first: `lock 80.2 ms, home 1.3 ms`.
    #[must_use]
    pub fn waits_text(&self) -> String {
        let mut waits = Vec::from_iter(&self.waits_us);
        waits.sort_by_key(|(_, micros)| Reverse(**micros));
        let texts = waits.into_iter().map(|(wait, micros)| {
            format!(
                "{wait} {:.1} ms",
                Duration::from_micros(*micros).as_secs_f64() * 1e3
            )
        });
        Vec::from_iter(texts).join(", ")
    }

    /// The routes and the waits in one line, for `SLOWLOG`.
    fn path_text(&self) -> String {
        let parts = [
            ("routes", self.routes.join(", ")),
            ("waited", self.waits_text()),
        ];
        let parts = parts.into_iter().filter(|(_, text)| !text.is_empty());
        Vec::from_iter(parts.map(|(name, text)| format!("{name}: {text}"))).join("; ")
    }
}

/// The last entries.
#[derive(Debug, Default)]
pub(crate) struct SlowLog(Mutex<Kept>);

#[derive(Debug, Default)]
struct Kept {
    entries: VecDeque<SlowEntry>,
    next_id: u64,
    /// The current second, and the number of failures in it.
    second: (u64, u32),
}

impl SlowLog {
    /// The reply to `SLOWLOG`. An entry has: id, time, microseconds, the words of the command, the client, and in place
    /// of the client's name the routes and the waits: libraries accept no further field.
    pub(crate) fn answer(&self, query: SlowLogQuery) -> Reply {
        let bulk = |text: String| Reply::Bulk(text.into());
        match query {
            SlowLogQuery::Get(count) => {
                let entries = self.newest(count.unwrap_or(usize::MAX));
                let entries = entries.into_iter().map(|entry| {
                    let path = entry.path_text();
                    let words = [Some(entry.commands), entry.key, entry.error];
                    Reply::Array(vec![
                        Reply::integer(entry.id),
                        Reply::integer(entry.at_ms / 1_000),
                        Reply::integer(entry.took_us),
                        Reply::Array(words.into_iter().flatten().map(bulk).collect()),
                        bulk(entry.client),
                        bulk(path),
                    ])
                });
                Reply::Array(entries.collect())
            }
            SlowLogQuery::Len => Reply::integer(self.len()),
            SlowLogQuery::Reset => {
                self.clear();
                Reply::Ok
            }
        }
    }

    /// Whether to record a failure now: a few per second are enough, even if all requests fail.
    pub(super) fn wants_failure(&self, now: Millis) -> bool {
        let mut kept = self.lock();
        let second = now.0 / 1_000;
        if kept.second.0 != second {
            kept.second = (second, 0);
        }
        kept.second.1 += 1;
        kept.second.1 <= FAILURES_A_SECOND_MAX
    }

    pub(crate) fn push(&self, mut entry: SlowEntry) {
        let mut kept = self.lock();
        entry.id = kept.next_id;
        kept.next_id += 1;
        if kept.entries.len() == ENTRIES_MAX {
            // Under overload all requests are slow, and would push out the few that have failed within a moment.
            let mut older_half = kept.entries.iter().take(ENTRIES_MAX / 2);
            let oldest_slow = older_half.position(|entry| entry.error.is_none());
            kept.entries.remove(oldest_slow.unwrap_or(0));
        }
        kept.entries.push_back(entry);
    }

    /// The newest entries, the newest first.
    pub(crate) fn newest(&self, count: usize) -> Vec<SlowEntry> {
        self.lock()
            .entries
            .iter()
            .rev()
            .take(count)
            .cloned()
            .collect()
    }

    /// The number of entries.
    pub(crate) fn len(&self) -> usize {
        self.lock().entries.len()
    }

    pub(crate) fn clear(&self) -> usize {
        let mut kept = self.lock();
        let count = kept.entries.len();
        kept.entries.clear();
        count
    }

    fn lock(&self) -> MutexGuard<'_, Kept> {
        // std Mutex: never held across an await.
        lock(&self.0)
    }
}

/// Which slow requests are recorded, and how.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlowRules {
    /// Requests that take longer are recorded.
    pub threshold: Duration,
    /// Whether the keys of slow requests are recorded.
    pub with_keys: bool,
}

impl Default for SlowRules {
    fn default() -> Self {
        Self {
            threshold: Duration::from_millis(100),
            with_keys: false,
        }
    }
}

pub(crate) const ENTRIES_MAX: usize = 1_000;
/// The longest part of a key that is recorded. An entry also has the names of all commands and of at most sixteen home
/// nodes.
pub(super) const KEY_BYTES_SHOWN: usize = 512;
const ENTRY_BYTES_MAX: usize = 8 * 1024;
/// Memory limit of all entries.
pub const SLOW_LOG_BYTES_MAX: usize = ENTRIES_MAX * ENTRY_BYTES_MAX;
const FAILURES_A_SECOND_MAX: u32 = 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_thousand_are_stored_and_few_failures_per_second() {
        let log = SlowLog::default();
        (0..1_500).for_each(|_| log.push(SlowEntry::default()));
        let newest = log.newest(usize::MAX);
        assert_eq!((newest.len(), newest[0].id), (ENTRIES_MAX, 1_499));
        assert_eq!((log.newest(2)[1].id, log.len()), (1_498, ENTRIES_MAX));
        assert_eq!(log.clear(), ENTRIES_MAX);
        log.push(SlowEntry::default());
        assert_eq!(log.newest(5)[0].id, 1_500);
        let wanted = |second: u64| {
            let all = (0..100).filter(|_| log.wants_failure(Millis(second * 1_000)));
            all.count()
        };
        assert_eq!((wanted(1), wanted(2)), (20, 20));
    }

    #[test]
    fn slow_requests_and_failures_do_not_push_each_other_out() {
        let log = SlowLog::default();
        let add = |count: usize, error: Option<&str>| {
            for _ in 0..count {
                log.push(SlowEntry {
                    error: error.map(str::to_owned),
                    ..SlowEntry::default()
                });
            }
            let entries = log.newest(usize::MAX);
            entries.iter().filter(|entry| entry.error.is_some()).count()
        };
        add(3, Some("NOQUORUM"));
        assert_eq!(add(5 * ENTRIES_MAX, None), 3);
        add(ENTRIES_MAX, Some("NOQUORUM"));
        assert!(add(5 * ENTRIES_MAX, None) <= ENTRIES_MAX / 2);
        assert_eq!(log.len(), ENTRIES_MAX);
    }
}

//! Records the results of commands.

use tokio::time::Instant;

use super::slowlog::{KEY_BYTES_SHOWN, SlowEntry, SlowLog, SlowRules};
use super::{RespStats, Tally};
use crate::resp_server::clients::Client;
use quorate_command::CommandKind;
use quorate_core::model::{Database, Level, Millis};
use quorate_env::Clock;
use quorate_node::coordinator::{Coordinator, RequestError, error_text};

/// The counters and the slow log, for the commands of one client that run together.
pub(crate) struct Counters<'a> {
    pub(crate) stats: &'a RespStats,
    pub(crate) tally: &'a mut Tally,
    pub(crate) slow: &'a SlowLog,
    pub(crate) slow_key: &'a mut SlowKey,
    pub(crate) rules: SlowRules,
    pub(crate) client: &'a Client,
    pub(crate) clock: &'a dyn Clock,
    /// When the commands began.
    pub(crate) started: Instant,
}

/// A command that failed.
pub(crate) struct Failed<'a> {
    pub(crate) kind: CommandKind,
    pub(crate) level: Level,
    pub(crate) key: &'a [u8],
    pub(crate) error: RequestError,
}

impl Counters<'_> {
    pub(crate) fn note_failure(&self, coordinator: &Coordinator, failed: &Failed<'_>, now: Millis) {
        if !self.slow.wants_failure(now) {
            return;
        }
        let took = self
            .clock
            .monotonic()
            .saturating_duration_since(self.started);
        let entry = SlowEntry {
            at_ms: now.0,
            commands: failed.kind.name().to_owned(),
            level: Some(failed.level.name().to_owned()),
            client: self.client.address().to_owned(),
            error: Some(error_text(failed.error)),
            ..entry_of_key(failed.key, coordinator, self.rules)
        };
        self.slow.push(entry.timed(took));
    }
}

/// The key that the slow log names for commands that ran together. They are not timed one by one, so it is the first
/// key, unless a later command moves far more bytes.
#[derive(Debug, Default)]
pub(crate) struct SlowKey {
    database: Database,
    key: Vec<u8>,
    /// The number of bytes that a later command must exceed to replace the key. 0: there is no key.
    bytes_to_beat: usize,
}

impl SlowKey {
    #[inline]
    pub(crate) fn offer(&mut self, database: Database, key: &[u8], bytes: usize) {
        if bytes > self.bytes_to_beat {
            self.database = database;
            self.bytes_to_beat = 2 * bytes + FEW_BYTES;
            key.clone_into(&mut self.key);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.bytes_to_beat = 0;
        self.key.clear();
        self.key.shrink_to(KEY_BYTES_SHOWN);
    }

    /// An entry with the fields that describe the key.
    pub(crate) fn entry(&self, coordinator: &Coordinator, rules: SlowRules) -> SlowEntry {
        if self.bytes_to_beat == 0 {
            return SlowEntry::default();
        }
        entry_of_key(&self.database.key(&self.key), coordinator, rules)
    }
}

/// A slow log entry with the fields that describe `key`, which is in the form that the ring uses.
fn entry_of_key(key: &[u8], coordinator: &Coordinator, rules: SlowRules) -> SlowEntry {
    let (partition, homes) = coordinator.homes_of(key);
    let homes = homes.into_iter().map(|(name, is_reachable)| {
        if is_reachable {
            name
        } else {
            format!("{name} (unreachable)")
        }
    });
    let name = Database::split(key).1;
    let name = &name[..name.len().min(KEY_BYTES_SHOWN)];
    SlowEntry {
        partition: Some(partition.0),
        key: rules
            .with_keys
            .then(|| String::from_utf8_lossy(name).into_owned()),
        homes: homes.collect(),
        ..SlowEntry::default()
    }
}

/// A number of bytes that is too small to make one command slower than another.
pub(crate) const FEW_BYTES: usize = 1_024;

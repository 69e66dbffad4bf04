//! Records the results of commands.

use tokio::time::Instant;

use super::clients::Client;

use super::slowlog::{KEY_BYTES_SHOWN, SlowEntry, SlowLog, SlowRules};
use super::stats::{RespStats, Tally};
use crate::command::CommandKind;
use crate::env::Clock;
use crate::model::{Level, Millis};
use crate::node::coordinator::{Coordinator, RequestError, error_text};

/// The counters and the slow log, for the commands of one client that run together.
pub(super) struct Counters<'a> {
    pub(super) stats: &'a RespStats,
    pub(super) tally: &'a mut Tally,
    pub(super) slow: &'a SlowLog,
    pub(super) rules: SlowRules,
    pub(super) client: &'a Client,
    pub(super) clock: &'a dyn Clock,
    /// When the commands began.
    pub(super) started: Instant,
}

/// A command that failed.
pub(super) struct Failed<'a> {
    pub(super) kind: CommandKind,
    pub(super) level: Level,
    pub(super) key: &'a [u8],
    pub(super) error: RequestError,
}

impl Counters<'_> {
    pub(super) fn note_failure(&self, coordinator: &Coordinator, failed: &Failed<'_>, now: Millis) {
        if !self.slow.wants_failure(now) {
            return;
        }
        let (partition, homes) = coordinator.homes_of(failed.key);
        let key = &failed.key[..failed.key.len().min(KEY_BYTES_SHOWN)];
        let key = String::from_utf8_lossy(key);
        let took = self
            .clock
            .monotonic()
            .saturating_duration_since(self.started);
        self.slow.push(SlowEntry {
            at_ms: now.0,
            took_us: u64::try_from(took.as_micros()).unwrap_or(u64::MAX),
            commands: failed.kind.name().to_owned(),
            level: Some(failed.level.name().to_owned()),
            client: self.client.address().to_owned(),
            partition: Some(partition.0),
            key: self.rules.with_keys.then(|| key.into_owned()),
            homes: homes
                .into_iter()
                .map(|(name, is_reachable)| match is_reachable {
                    true => name,
                    false => format!("{name} (unreachable)"),
                })
                .collect(),
            error: Some(error_text(failed.error)),
            ..SlowEntry::default()
        });
    }
}

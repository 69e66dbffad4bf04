//! Records the results of commands.

use tokio::time::Instant;

use super::slowlog::{KEY_BYTES_SHOWN, SlowEntry, SlowLog, SlowRules};
use super::{RespStats, Tally};
use crate::command::CommandKind;
use crate::env::Clock;
use crate::front::resp_server::state::clients::Client;
use crate::model::{Level, Millis};
use crate::node::coordinator::{Coordinator, RequestError, error_text};

/// The counters and the slow log, for the commands of one client that run together.
pub(crate) struct Counters<'a> {
    pub(crate) stats: &'a RespStats,
    pub(crate) tally: &'a mut Tally,
    pub(crate) slow: &'a SlowLog,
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

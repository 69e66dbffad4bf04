//! Records the results of commands.

use tokio::time::Instant;

use super::clients::Client;

use super::slowlog::{KEY_BYTES_SHOWN, SlowEntry, SlowLog, SlowRules};
use super::stats::{RespStats, Tally};
use super::step::Verb;
use crate::command::{CommandKind, Reply};
use crate::env::Clock;
use crate::model::{Level, Millis};
use crate::node::coordinator::{Coordinator, Outcome, RequestError, error_text};
use crate::node::pubsub::{KeyEvent, KeyEvents};

/// The counters and the slow log, for the commands of one client that run together.
pub(super) struct Counters<'a> {
    pub(super) stats: &'a RespStats,
    pub(super) tally: &'a mut Tally,
    pub(super) slow: &'a SlowLog,
    pub(super) rules: SlowRules,
    pub(super) client: &'a Client,
    pub(super) clock: &'a dyn Clock,
    pub(super) key_events: &'a KeyEvents,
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
    /// Notifies subscribers if a command has set or deleted a key.
    pub(super) fn note_change(
        &self,
        kind: CommandKind,
        verb: &Verb,
        key: &[u8],
        outcome: &Outcome,
    ) {
        let event = match verb {
            Verb::Set { .. } => matches!(outcome, Outcome::Written).then_some(KeyEvent::Set),
            Verb::Delete => matches!(outcome, Outcome::Deleted(true)).then_some(KeyEvent::Deleted),
            Verb::Update => event_of_update(kind, outcome),
            Verb::Get | Verb::Summary | Verb::MergedRead | Verb::Expire { .. } => None,
        };
        if let Some(event) = event {
            self.key_events.note(event, key);
        }
    }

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

/// The event of an update. Only these commands have one, as `COMMANDS.md` documents.
fn event_of_update(kind: CommandKind, outcome: &Outcome) -> Option<KeyEvent> {
    let Outcome::Updated(reply) = outcome else {
        return None;
    };
    if matches!(reply, Reply::Error(_)) {
        return None;
    }
    if matches!((kind, reply), (CommandKind::GetDel, Reply::Bulk(_))) {
        return Some(KeyEvent::Deleted);
    }
    let is_set = matches!(
        (kind, reply),
        (CommandKind::Set, Reply::Ok)
            | (CommandKind::SetNx, Reply::Integer(1))
            | (CommandKind::GetSet, _)
    );
    is_set.then_some(KeyEvent::Set)
}

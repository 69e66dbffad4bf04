//! What clients learn of the write log: `BGSAVE`, `LASTSAVE` and `INFO persistence`.

use std::fmt::Write;

use crate::resp_server::Shared;
use quorate_cluster::log::LogStatus;
use quorate_command::{CommandKind, Reply};

fn status(shared: &Shared) -> Option<LogStatus> {
    shared.facts.restart().log.status()
}

/// Whether writes are logged. A proxy goes by its own setting.
pub(crate) fn is_logging(shared: &Shared) -> bool {
    shared.facts.restart().wants_log()
}

/// The reply to a `WAITAOF` that does not wait.
pub(crate) fn without_waiting(shared: &Shared, is_local: bool) -> Reply {
    if is_local && !is_logging(shared) {
        Reply::error("ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.")
    } else {
        Reply::saved_copies(0)
    }
}

/// Has the log compacted.
pub(super) fn compact(shared: &Shared, started: &str) -> Reply {
    match status(shared) {
        None => Reply::error(
            "ERR this node has no write log: it is a proxy, or `persist` is not \"log\"",
        ),
        Some(status) if status.is_compacting => {
            Reply::error("ERR Background save already in progress")
        }
        Some(_) => {
            shared.facts.restart().log.compact_soon();
            Reply::Status(started.to_owned())
        }
    }
}

/// When the log was last synced, in seconds. Until then it is the time of the start, as in Redis.
pub(crate) fn last_save(shared: &Shared) -> u64 {
    let started =
        (shared.env.clock.civil().0 / 1_000).saturating_sub(shared.facts.local().uptime_s);
    status(shared).map_or(started, |status| status.synced_at.0 / 1_000)
}

pub(super) fn section(shared: &Shared, text: &mut String) {
    let log = status(shared);
    let writes = CommandKind::ALL
        .into_iter()
        .filter(|kind| kind.facts().flags.contains(&"write"));
    let writes: u64 = writes
        .map(|kind| shared.stats.calls.of(kind.into()).calls)
        .sum();
    // Without a log, nothing is saved while the node runs.
    let changes = log
        .as_ref()
        .map_or(writes, |_| shared.facts.restart().log.unsaved_changes());
    let status = log.unwrap_or_default();
    let is_compacting = u8::from(status.is_compacting || status.wants_image);
    let word = |is_failing| if is_failing { "err" } else { "ok" };
    let compacted = word(status.has_failed_image);
    let written = word(status.error.is_some());
    let has_kept_keys = shared.facts.restart().log.is_for_clients();
    let base = status.image_bytes.unwrap_or_default();
    let fields: [(&str, &dyn std::fmt::Display); _] = [
        ("loading", &u8::from(shared.facts.local().is_starting)),
        ("rdb_changes_since_last_save", &changes),
        ("rdb_bgsave_in_progress", &is_compacting),
        ("rdb_last_save_time", &last_save(shared)),
        ("rdb_last_bgsave_status", &compacted),
        (
            "aof_enabled",
            &u8::from(is_logging(shared) && has_kept_keys),
        ),
        ("aof_rewrite_in_progress", &is_compacting),
        ("aof_last_bgrewrite_status", &compacted),
        ("aof_last_write_status", &written),
        ("aof_current_size", &(base + status.bytes)),
        ("aof_base_size", &base),
        ("total_writes", &writes),
    ];
    for (name, value) in fields {
        let _infallible = write!(text, "{name}:{value}\r\n");
    }
}

//! Commands about this node.

use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tracing::warn;

use super::persistence;
use super::{command_info, info, script};
use crate::resp_server::replies;
use crate::resp_server::replies::replier::Replier;
use crate::resp_server::{Config, Shared};
use quorate_command::{Reply, ServerCommand};
use quorate_core::model::{Database, EvictionPolicy, MEMORY_MIN};
use quorate_core::resp::{Args, integer};
use quorate_core::text::{SizeUnits, parse_duration, parse_eviction, parse_percent, parse_size};
use quorate_env::available_bytes;
use quorate_node::state::pubsub::EventClasses;

/// Runs a command and replies to it. Returns whether it succeeded.
pub(crate) async fn run(
    command: ServerCommand<'_>,
    database: Database,
    shared: &Shared,
    mut out: Replier<'_>,
) -> bool {
    use ServerCommand as C;
    match command {
        C::Command(query) => {
            command_info::answer(query, out.output, out.protocol).await;
        }
        C::Info { sections } => {
            let wanted: Vec<&[u8]> = sections.iter().collect();
            let text = info::text(shared, database, &wanted).await;
            out.encoder().verbatim(&text);
        }
        C::ConfigGet { patterns } => {
            let found = info::config(shared, database, patterns);
            let mut reply = out.encoder();
            reply.map(found.len());
            for (name, value) in found {
                reply.bulk(name.as_bytes());
                reply.bulk(value.as_bytes());
            }
        }
        C::ConfigSet { pairs } => match config_set(pairs, shared) {
            Ok(()) => out.encoder().simple("OK"),
            Err(error) => return out.error(&error.to_string()),
        },
        C::ConfigResetStat => {
            shared.collect_counters().await;
            shared.stats.reset();
            out.encoder().simple("OK");
        }
        C::SlowLog(query) => return out.send(&shared.slow.answer(query)).await,
        C::MemoryStats => return out.send(&shared.memory_stats()).await,
        C::LatencyEvents | C::ModuleList => out.encoder().array(0),
        C::LatencyReset => out.encoder().integer(0),
        C::LatencyDoctor => out.encoder().verbatim(LATENCY_DOCTOR),
        C::Script(query) => return script::answer(query, shared, out).await,
        C::FunctionFlush => out.encoder().simple("OK"),
        C::Time => replies::encode_reply(
            &Reply::time(shared.env.clock.civil_micros()),
            &mut out.encoder(),
        ),
        C::Wait { .. } => return out.send(&acknowledgements(shared)).await,
        C::WaitAof { is_local, .. } => {
            return out
                .send(&persistence::without_waiting(shared, is_local))
                .await;
        }
        C::Compact(started) => return out.send(&persistence::compact(shared, started)).await,
        C::LastSave => {
            return out
                .send(&Reply::integer(persistence::last_save(shared)))
                .await;
        }
        C::Help(lines) => {
            let mut reply = out.encoder();
            reply.array(lines.len());
            lines.iter().for_each(|line| reply.simple(line));
        }
    }
    true
}

/// The reply to a `WAIT` that cannot wait, in a `MULTI` or a script: w copies have each write before its reply is sent.
pub(super) fn acknowledgements(shared: &Shared) -> Reply {
    Reply::Integer(i64::from(shared.coordinator.node().quorum.w()) - 1)
}

/// Why `CONFIG SET` changes nothing. The text is the error reply, as in Redis.
#[derive(Debug, Error)]
enum ConfigSetError {
    #[error("ERR Unknown option or number of arguments for CONFIG SET - '{0}'")]
    Unknown(String),
    #[error("ERR CONFIG SET failed (possibly related to argument '{setting}') - {why}")]
    Refused { setting: String, why: String },
}

/// Accepts values that are set already, and settings that can change while a node runs. One error rejects all.
fn config_set(pairs: Args<'_>, shared: &Shared) -> Result<(), ConfigSetError> {
    let mut threshold = None;
    let mut memory = None;
    let mut policy = None;
    let mut events = None;
    // Each at most once, which also limits their number.
    let mut settings = info::settings(shared, Database::default());
    let mut seen = Vec::new();
    for place in (0..pairs.len()).step_by(2) {
        let name = pairs.get(place).unwrap_or_default().to_ascii_lowercase();
        let value = pairs.get(place + 1).unwrap_or_default();
        let shown = String::from_utf8_lossy(&name);
        let text = str::from_utf8(value).unwrap_or_default();
        if seen.contains(&name) {
            return Err(not_set(&shown, "duplicate parameter"));
        }
        let known = settings
            .iter_mut()
            .find(|(known, _)| known.as_bytes() == name);
        let Some(is) = known.map(|(_, is)| std::mem::take(is)) else {
            return Err(ConfigSetError::Unknown(shown.into_owned()));
        };
        if name == b"slowlog-log-slower-than" {
            let micros = integer(value).and_then(|micros| u64::try_from(micros).ok());
            threshold = micros
                .map(Duration::from_micros)
                .or_else(|| parse_duration(text).ok());
            if threshold.is_none() {
                let why = "argument couldn't be parsed into an integer";
                return Err(not_set(&shown, why));
            }
        } else if name == b"maxmemory" {
            let limit = redis_size(text).filter(|&bytes| bytes == 0 || bytes >= MEMORY_MIN);
            let Some(limit) = limit else {
                let why = format!(
                    "argument must be a memory value of at least {MEMORY_MIN} bytes, 1% to 100% if that is as much, \
                     or 0 for no limit"
                );
                return Err(not_set(&shown, &why));
            };
            memory = Some(limit);
        } else if name == b"maxmemory-policy" {
            policy = Some(redis_policy(text, &shown)?);
        } else if name == b"notify-keyspace-events" {
            let Some(classes) = EventClasses::from_letters(value) else {
                let why = "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.";
                return Err(not_set(&shown, why));
            };
            events = Some(classes);
        } else if is.as_bytes() != value && name == b"client-output-buffer-limit" {
            let why = format!(
                "the limits are '{is}': the seconds of normal clients are unread_timeout in quorate.toml, the \
                 rest is fixed"
            );
            return Err(not_set(&shown, &why));
        } else if !is.eq_ignore_ascii_case(text.trim()) {
            let why = "can't set immutable config: see quorate.toml";
            return Err(not_set(&shown, why));
        }
        seen.push(name);
    }
    if let Some(limit) = memory {
        set_memory_limit(limit, shared);
    }
    shared.facts.policy().set(policy, events);
    if let Some(threshold) = threshold {
        set_slow_threshold(threshold, shared);
    }
    Ok(())
}

/// Sets the memory limit in bytes; 0: none.
fn set_memory_limit(limit: u64, shared: &Shared) {
    if let Some(available) = available_bytes().filter(|available| limit > *available) {
        warn!(
            limit,
            available, "maxmemory is more than this process can have"
        );
    }
    shared
        .facts
        .memory_limit()
        .set((limit > 0).then_some(limit));
}

/// Sets the duration above which a command counts as slow.
fn set_slow_threshold(threshold: Duration, shared: &Shared) {
    shared.config.send_modify(|config| {
        let mut changed = Config::clone(config);
        changed.slow.threshold = threshold;
        *config = Arc::new(changed);
    });
}

/// The error of a setting that was not changed.
fn not_set(setting: &str, why: &str) -> ConfigSetError {
    ConfigSetError::Refused {
        setting: setting.to_owned(),
        why: why.to_owned(),
    }
}

fn redis_policy(name: &str, setting: &str) -> Result<EvictionPolicy, ConfigSetError> {
    let why = "argument must be one of Redis's policies: noeviction, or one that begins with allkeys- or volatile-";
    parse_eviction(name).ok_or_else(|| not_set(setting, why))
}

/// Reads a size, or a part of the available memory.
fn redis_size(text: &str) -> Option<u64> {
    match parse_percent(text) {
        Some(hundredths) => {
            Some((available_bytes()? / 100).saturating_mul(hundredths.into()) / 100)
        }
        None => Some(parse_size(text, SizeUnits::Redis).ok()?.0),
    }
}

const LATENCY_DOCTOR: &str = "Latencies of commands are metrics: quorate_request_seconds, by command \
    and level. `quorate slowlog` shows the slowest requests, `quorate doctor` what is wrong.\n";

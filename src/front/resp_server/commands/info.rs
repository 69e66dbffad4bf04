//! The texts of `INFO` and `CONFIG GET`: the fields that Redis tools expect, and Quorate's own.

use std::fmt::Write as _;
use std::sync::atomic::Ordering;

use crate::resp_server::Shared;
use crate::resp_server::plan::VALUES_BYTES_MAX;
use crate::resp_server::stats::{DENIAL_REASONS, slowlog};
use quorate_command::{CallCounts, CallName, CommandKind, Pattern, REDIS_VERSION, script_name};
use quorate_core::model::{Database, EvictionPolicy, KeyCounts, MemoryUse};
use quorate_core::resp::Args;
use quorate_env::{CpuTime, available_bytes, peak_resident_bytes, resident_bytes};
use quorate_node::drivers::watches::Watching;
use quorate_node::ring_wide::RingSurvey;
use quorate_node::state::pubsub::{MAILBOX_BYTES_MAX, MAILBOX_SOFT_BYTES, MAILBOX_SOFT_MAX};

/// The requested sections: the default ones for none or `default`, all for `all` or `everything`.
pub(crate) async fn text(shared: &Shared, database: Database, wanted: &[&[u8]]) -> String {
    let mut keys = None;
    if is_wanted(KEYSPACE, wanted) {
        let own = shared.collect_counters().await;
        let is_named = wanted
            .iter()
            .any(|word| word.eq_ignore_ascii_case(KEYSPACE.as_bytes()));
        let last = shared.surveys.keys.last();
        keys = match last.filter(|last| !is_named && last.is_recent(&shared.coordinator)) {
            Some(last) => Some(last),
            None => Some(shared.ring_keys(&own).await),
        };
    } else if is_wanted(STATS, wanted) {
        shared.collect_counters().await;
    }
    render(
        shared,
        database,
        wanted,
        keys.and_then(|keys| keys.databases()).as_ref(),
    )
}

/// The requested sections for a script, which cannot wait for other nodes or for a long scan.
pub(crate) fn text_at_once(shared: &Shared, wanted: &[&[u8]]) -> String {
    let keys = is_wanted(KEYSPACE, wanted).then(|| {
        let own = RingSurvey(&shared.coordinator)
            .ring_keys_at_once()
            .databases();
        own.or_else(|| shared.surveys.keys.last()?.databases())
    });
    render(shared, Database::default(), wanted, keys.flatten().as_ref())
}

fn is_wanted(title: &str, wanted: &[&[u8]]) -> bool {
    let is_requested = |word: &str| {
        wanted
            .iter()
            .any(|w| w.eq_ignore_ascii_case(word.as_bytes()))
    };
    is_requested(title)
        || is_requested("all")
        || is_requested("everything")
        || (title != COMMAND_STATS && (wanted.is_empty() || is_requested("default")))
}

fn render(
    shared: &Shared,
    database: Database,
    wanted: &[&[u8]],
    keys: Option<&DatabaseCounts>,
) -> String {
    let sections: [Section<'_>; _] = [
        ("Server", &server),
        ("Clients", &clients),
        ("Memory", &|shared, text| memory(shared, database, text)),
        ("Persistence", &super::persistence::section),
        (STATS, &stats),
        ("Replication", &replication),
        ("CPU", &cpu),
        ("Modules", &|_, _| {}),
        (COMMAND_STATS, &command_stats),
        ("Errorstats", &error_stats),
        ("Cluster", &cluster),
        (KEYSPACE, &|_, text| keyspace(keys, text)),
        ("Quorate", &quorate),
    ];
    let sections = sections
        .iter()
        .filter(|(title, _)| is_wanted(title, wanted));
    let texts = sections.map(|(title, fields)| {
        let mut text = format!("# {title}\r\n");
        fields(shared, &mut text);
        text
    });
    texts.collect::<Vec<_>>().join("\r\n")
}

/// Settings under the names that they have in Redis.
pub(super) fn settings(shared: &Shared, database: Database) -> Vec<(&'static str, String)> {
    let config = shared.config();
    vec![
        (
            "appendonly",
            if super::persistence::is_logging(shared) {
                "yes"
            } else {
                "no"
            }
            .to_owned(),
        ),
        (
            "client-output-buffer-limit",
            // Class, hard limit, soft limit, and for how many seconds the soft limit may be exceeded. Replies
            // never exceed it: no more commands run for a client before it has read them. No client is a
            // replica.
            format!(
                "normal 0 {VALUES_BYTES_MAX} {seconds} slave 0 0 0 pubsub {MAILBOX_BYTES_MAX} \
                 {MAILBOX_SOFT_BYTES} {mailbox_seconds}",
                seconds = config.write_max.as_secs().max(1),
                mailbox_seconds = MAILBOX_SOFT_MAX.as_secs(),
            ),
        ),
        ("databases", Database::COUNT.to_string()),
        ("maxclients", config.connections_max.to_string()),
        ("maxmemory", memory_limit(shared).to_string()),
        (
            "maxmemory-policy",
            memory_policy(shared, database).to_owned(),
        ),
        (
            "notify-keyspace-events",
            shared.channels.key_events().wanted().to_string(),
        ),
        ("proto-max-bulk-len", config.value_bytes_max.to_string()),
        ("save", String::new()),
        (
            "slowlog-log-slower-than",
            config.slow.threshold.as_micros().to_string(),
        ),
        ("slowlog-max-len", slowlog::ENTRIES_MAX.to_string()),
        ("timeout", config.idle_max.as_secs().to_string()),
    ]
}

/// Settings that match one of the patterns, as pairs of name and value.
pub(crate) fn config(
    shared: &Shared,
    database: Database,
    patterns: Args<'_>,
) -> Vec<(&'static str, String)> {
    let known = settings(shared, database);
    // No pattern is too long: the parser has refused those.
    let patterns = patterns
        .iter()
        .filter_map(|p| Pattern::new(&p.to_ascii_lowercase()).ok());
    let patterns: Vec<Pattern> = patterns.collect();
    let is_wanted = |name: &str| patterns.iter().any(|p| p.matches(name.as_bytes()));
    known
        .into_iter()
        .filter(|(name, _)| is_wanted(name))
        .collect()
}

/// The memory limit in bytes. As in Redis, 0 if there is none.
fn memory_limit(shared: &Shared) -> u64 {
    shared.facts.memory_limit().bytes().unwrap_or(0)
}

type Section<'a> = (&'static str, &'a dyn Fn(&Shared, &mut String));
type DatabaseCounts = [KeyCounts; Database::COUNT];

const STATS: &str = "Stats";
const COMMAND_STATS: &str = "Commandstats";
const KEYSPACE: &str = "Keyspace";

/// Appends a formatted line to a `String`, which cannot fail.
macro_rules! line {
    ($text:expr, $($arg:tt)*) => {{ let _written = write!($text, "{}\r\n", format_args!($($arg)*)); }};
}

fn server(shared: &Shared, text: &mut String) {
    let uptime = shared.facts.local().uptime_s;
    line!(text, "redis_version:{REDIS_VERSION}");
    line!(text, "redis_mode:{}", shared.config().topology.mode());
    line!(
        text,
        "os:{} {}",
        std::env::consts::OS,
        std::env::consts::ARCH
    );
    line!(text, "arch_bits:{}", usize::BITS);
    line!(text, "process_id:{}", std::process::id());
    // Forty hexadecimal digits, from a number that differs with each start.
    let writer = shared.coordinator.node().writer.0.to_le_bytes();
    line!(text, "run_id:{}", script_name(&writer));
    line!(
        text,
        "tcp_port:{}",
        shared
            .config()
            .listen
            .first()
            .map_or_default(|addr| addr.port())
    );
    line!(text, "server_time_usec:{}", shared.env.clock.civil_micros());
    line!(text, "uptime_in_seconds:{uptime}");
    line!(text, "uptime_in_days:{}", uptime / 86_400);
    line!(text, "executable:quorate");
}

fn clients(shared: &Shared, text: &mut String) {
    let clients = shared.clients.all();
    let awaiting_fsync = clients.iter().filter(|client| {
        client.is_blocked() && client.progress.command() == Some(CommandKind::WaitAof.into())
    });
    let blocked = shared.gateway.pops.waiters() + awaiting_fsync.count();
    line!(
        text,
        "connected_clients:{}",
        load(&shared.stats.connections_open)
    );
    line!(text, "maxclients:{}", shared.config().connections_max);
    line!(
        text,
        "blocked_clients:{}",
        shared.gateway.fills.stats().waiters() + blocked as u64
    );
    line!(text, "tracking_clients:{}", shared.clients.tracking().len());
    line!(text, "pubsub_clients:{}", shared.channels.totals().1);
    let watching = clients
        .iter()
        .filter(|client| client.progress.is_watching());
    line!(text, "watching_clients:{}", watching.count());
    let awaited = shared.gateway.pops.awaited_key_count();
    line!(text, "total_blocking_keys:{awaited}");
}

fn memory(shared: &Shared, database: Database, text: &mut String) {
    let records = shared.facts.local().bytes;
    let limit = memory_limit(shared);
    // As in Redis, this is what is compared with the limit.
    let used = shared.facts.memory_limit().used(records);
    let resident = resident_bytes().unwrap_or(used);
    let seen = used.max(resident).max(peak_resident_bytes().unwrap_or(0));
    let peak = shared
        .surveys
        .memory_peak
        .fetch_max(seen, Ordering::Relaxed)
        .max(seen);
    size("used_memory", used, text);
    size("used_memory_rss", resident, text);
    size("used_memory_peak", peak, text);
    line!(
        text,
        "used_memory_peak_perc:{:.2}%",
        100.0 * ratio(used, peak)
    );
    line!(
        text,
        "used_memory_overhead:{}",
        used.saturating_sub(records)
    );
    line!(text, "used_memory_dataset:{records}");
    if let Some(bytes) = available_bytes() {
        size("total_system_memory", bytes, text);
    }
    let (scripts, script_bytes) = shared.scripts.totals();
    line!(text, "number_of_cached_scripts:{scripts}");
    size("used_memory_scripts", script_bytes as u64, text);
    size("maxmemory", limit, text);
    line!(text, "maxmemory_policy:{}", memory_policy(shared, database));
    line!(text, "mem_fragmentation_ratio:{:.2}", ratio(resident, used));
    let excess = i128::from(resident) - i128::from(used);
    line!(text, "mem_fragmentation_bytes:{excess}");
    let account = shared.recent_memory_account();
    let of_clients = account.of(MemoryUse::Commands) + account.of(MemoryUse::Replies);
    line!(text, "mem_clients_normal:{of_clients}");
    for (of, bytes) in account.uses {
        line!(text, "mem_quorate_{}:{bytes}", of.name());
    }
}

/// The policy of Redis that is closest to that of a database.
fn memory_policy(shared: &Shared, database: Database) -> &'static str {
    match shared.facts.policy().eviction_in(database) {
        EvictionPolicy::None => "noeviction",
        EvictionPolicy::Volatile => "volatile-lru",
        EvictionPolicy::All => "allkeys-lru",
    }
}

fn stats(shared: &Shared, text: &mut String) {
    let stats = &shared.stats;
    let count = |counter| stats.since_reset(counter);
    let accepted = count(&stats.connections_accepted);
    let recent = shared.present_traffic();
    let rate = recent.commands_per_second();
    let input_kib = recent.per_second(|totals| totals.input_bytes) / 1024.0;
    let output_kib = recent.per_second(|totals| totals.output_bytes) / 1024.0;
    drop(recent);
    line!(text, "total_connections_received:{accepted}");
    line!(text, "total_commands_processed:{}", stats.calls.total());
    line!(text, "instantaneous_ops_per_sec:{}", rate.floor());
    line!(text, "total_net_input_bytes:{}", count(&stats.net.input));
    line!(text, "total_net_output_bytes:{}", count(&stats.net.output));
    line!(text, "instantaneous_input_kbps:{input_kib:.2}");
    line!(text, "instantaneous_output_kbps:{output_kib:.2}");
    for (name, counter) in [
        ("rejected_connections", &stats.connections_refused),
        ("expired_keys", &stats.expired),
        ("evicted_keys", &stats.evicted),
        ("keyspace_hits", &stats.hits),
        ("keyspace_misses", &stats.misses),
    ] {
        line!(text, "{name}:{}", count(counter));
    }
    let (names, _) = shared.channels.totals();
    line!(text, "pubsub_channels:{}", names.channels);
    line!(text, "pubsub_patterns:{}", names.patterns);
    line!(text, "pubsubshard_channels:{}", names.shards);
    let (keys, items) = shared.gateway.followers.followed();
    line!(text, "tracking_total_keys:{keys}");
    line!(text, "tracking_total_items:{items}");
    line!(
        text,
        "tracking_total_prefixes:{}",
        shared
            .gateway
            .followers
            .watching()
            .map_or_default(Watching::prefix_count)
    );
    let errors: u64 = stats.calls.errors().iter().map(|(_, count)| count).sum();
    line!(text, "total_error_replies:{errors}");
    for ((_, field), counter) in DENIAL_REASONS.iter().zip(&stats.denied) {
        line!(text, "acl_access_denied_{field}:{}", count(counter));
    }
}

fn replication(shared: &Shared, text: &mut String) {
    if let Some((host, port)) = shared.other_primary() {
        line!(text, "role:slave");
        line!(text, "master_host:{host}");
        line!(text, "master_port:{port}");
        line!(text, "master_link_status:down");
    } else {
        // Tools treat anything but a master as read-only, and every node accepts writes.
        line!(text, "role:master");
    }
    line!(text, "connected_slaves:0");
}

fn cpu(_: &Shared, text: &mut String) {
    if let Some(time) = CpuTime::of_process() {
        line!(text, "used_cpu_sys:{:.6}", time.system.as_secs_f64());
        line!(text, "used_cpu_user:{:.6}", time.user.as_secs_f64());
    }
}

fn command_stats(shared: &Shared, text: &mut String) {
    for name in CallName::all() {
        let CallCounts {
            calls,
            time,
            rejected,
            failed,
        } = shared.stats.calls.of(name);
        if calls + rejected + failed > 0 {
            let usec = time.as_micros() as u64;
            line!(
                text,
                "cmdstat_{}:calls={calls},usec={usec},usec_per_call={:.2},rejected_calls={rejected},failed_calls={failed}",
                name.text(),
                ratio(usec, calls)
            );
        }
    }
}

fn error_stats(shared: &Shared, text: &mut String) {
    for (code, count) in shared.stats.calls.errors() {
        line!(text, "errorstat_{code}:count={count}");
    }
}

fn cluster(shared: &Shared, text: &mut String) {
    line!(
        text,
        "cluster_enabled:{}",
        u8::from(shared.config().topology.is_cluster)
    );
}

fn keyspace(databases: Option<&DatabaseCounts>, text: &mut String) {
    for (number, counts) in databases.into_iter().flatten().enumerate() {
        let KeyCounts {
            keys,
            expires,
            ttl_ms,
        } = *counts;
        if keys > 0 {
            let average = ttl_ms.checked_div(expires).unwrap_or(0);
            line!(
                text,
                "db{number}:keys={keys},expires={expires},avg_ttl={average}"
            );
        }
    }
}

fn quorate(shared: &Shared, text: &mut String) {
    let view = shared.coordinator.view();
    let config = shared.coordinator.node();
    let facts = shared.facts.local();
    let counted = shared.coordinator.stats();
    line!(text, "quorate_version:{}", env!("CARGO_PKG_VERSION"));
    line!(text, "cluster:{}", view.params().cluster);
    line!(text, "n:{}", view.params().n);
    line!(text, "r:{}", config.quorum.r());
    line!(text, "w:{}", config.quorum.w());
    line!(text, "partitions:{}", view.params().partitions.count());
    line!(text, "ring_version:{:016x}", view.version());
    let proxies = shared.coordinator.node().neighbours.proxy_count();
    line!(text, "members:{}", view.members().len() + proxies);
    line!(
        text,
        "members_reachable:{}",
        view.members().iter().filter(|m| m.reachable).count() + proxies
    );
    line!(text, "local_keys:{}", facts.keys);
    line!(text, "local_tombstones:{}", facts.tombstones);
    line!(text, "local_bytes:{}", facts.bytes);
    line!(text, "read_repairs:{}", load(&counted.read_repairs));
    line!(
        text,
        "superseded_writes:{}",
        load(&counted.superseded_writes)
    );
    line!(text, "quorums_not_met:{}", load(&counted.quorums_not_met));
    transfer_facts(shared, text);
}

/// `QUORATE INFO`: what imports and exports need to know, for users that may not run `INFO`.
pub(super) async fn text_for_transfers(shared: &Shared) -> String {
    let mut text = String::new();
    line!(text, "quorate_version:{}", env!("CARGO_PKG_VERSION"));
    transfer_facts(shared, &mut text);
    text + &super::members::text(shared).await
}

fn transfer_facts(shared: &Shared, text: &mut String) {
    let incomplete = load(&shared.coordinator.stats().incomplete_reads);
    line!(text, "incomplete_reads:{incomplete}");
    line!(text, "max_value_bytes:{}", shared.config().value_bytes_max);
    let node = shared.coordinator.node();
    line!(
        text,
        "max_collection_bytes:{}",
        node.collections.of_ring(&node.memory).grown
    );
    let mergeable = &shared.coordinator.node().merging.conflicts.keyspaces;
    line!(
        text,
        "mergeable_enabled:{}",
        u8::from(!mergeable.is_empty())
    );
}

pub(crate) fn load(counter: &std::sync::atomic::AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

/// Appends two lines for a size: the number of bytes, and a human-readable form.
fn size(name: &str, bytes: u64, text: &mut String) {
    line!(text, "{name}:{bytes}");
    match bytes.max(1).ilog2() / 10 {
        0 => line!(text, "{name}_human:{bytes}B"),
        power => {
            let unit = char::from(b"BKMGTPE"[power as usize]);
            line!(
                text,
                "{name}_human:{:.2}{unit}",
                ratio(bytes, 1 << (10 * power))
            );
        }
    }
}

fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}

//! The texts of `INFO` and `CONFIG GET`: the fields that Redis tools expect, and Quorate's own.

use std::fmt::Write as _;
use std::sync::atomic::Ordering;

use crate::command::{CommandKind, Pattern, REDIS_VERSION};
use crate::front::resp_server::Shared;
use crate::front::resp_server::plan::VALUES_BYTES_MAX;
use crate::model::{Database, EvictionPolicy};
use crate::node::pubsub::{MAILBOX_BYTES_MAX, MAILBOX_SOFT_BYTES, MAILBOX_SOFT_MAX};
use crate::resp::Args;

/// The requested sections: the default ones for none or `default`, all for `all` or `everything`.
pub(crate) fn text(shared: &Shared, wanted: &[&[u8]]) -> String {
    let is_wanted = |(name, by_default, _): &&Section| {
        let is_requested = |word: &str| {
            wanted
                .iter()
                .any(|w| w.eq_ignore_ascii_case(word.as_bytes()))
        };
        is_requested(name)
            || is_requested("all")
            || is_requested("everything")
            || (*by_default && (wanted.is_empty() || is_requested("default")))
    };
    let sections = SECTIONS.iter().filter(is_wanted).map(|(name, _, fields)| {
        let mut title = (*name).to_owned();
        if let Some(first) = title.get_mut(..1) {
            first.make_ascii_uppercase();
        }
        let mut text = format!("# {title}\r\n");
        fields(shared, &mut text);
        text
    });
    sections.collect::<Vec<_>>().join("\r\n")
}

/// Settings under the names that they have in Redis.
pub(super) fn settings(shared: &Shared) -> Vec<(&'static str, String)> {
    let config = shared.config();
    vec![
        ("appendonly", "no".to_owned()),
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
        ("maxmemory-policy", memory_policy(shared).to_owned()),
        (
            "notify-keyspace-events",
            shared.channels.key_events().own().to_string(),
        ),
        ("proto-max-bulk-len", config.value_bytes_max.to_string()),
        ("save", String::new()),
        (
            "slowlog-log-slower-than",
            config.slow.threshold.as_micros().to_string(),
        ),
        ("timeout", config.idle_max.as_secs().to_string()),
    ]
}

/// Settings that match one of the patterns, as pairs of name and value.
pub(crate) fn config(shared: &Shared, patterns: Args<'_>) -> Vec<(&'static str, String)> {
    let known = settings(shared);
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

/// As in Redis, 0 if there is no limit.
fn memory_limit(shared: &Shared) -> u64 {
    shared.facts.memory_limit().bytes().unwrap_or(0)
}

type Section = (&'static str, bool, fn(&Shared, &mut String));

const SECTIONS: &[Section] = &[
    ("server", true, server),
    ("clients", true, clients),
    ("memory", true, memory),
    ("persistence", true, persistence),
    ("stats", true, stats),
    ("replication", true, replication),
    ("cpu", true, cpu),
    ("commandstats", false, command_stats),
    ("errorstats", true, error_stats),
    ("cluster", true, cluster),
    ("keyspace", true, keyspace),
    ("quorate", true, quorate),
];

/// Writing to a String cannot fail.
macro_rules! line {
    ($text:expr, $($arg:tt)*) => {{ let _written = write!($text, "{}\r\n", format_args!($($arg)*)); }};
}

fn server(shared: &Shared, text: &mut String) {
    let uptime = shared.facts.local().uptime_s;
    line!(text, "redis_version:{REDIS_VERSION}");
    line!(text, "redis_mode:standalone");
    line!(
        text,
        "os:{} {}",
        std::env::consts::OS,
        std::env::consts::ARCH
    );
    line!(text, "arch_bits:{}", usize::BITS);
    line!(text, "process_id:{}", std::process::id());
    line!(
        text,
        "tcp_port:{}",
        shared.config().listen.map_or(0, |addr| addr.port())
    );
    line!(text, "server_time_usec:{}", shared.env.clock.wall_micros());
    line!(text, "uptime_in_seconds:{uptime}");
    line!(text, "uptime_in_days:{}", uptime / 86_400);
    line!(text, "executable:quorate");
}

fn clients(shared: &Shared, text: &mut String) {
    line!(
        text,
        "connected_clients:{}",
        load(&shared.stats.connections_open)
    );
    line!(text, "maxclients:{}", shared.config().connections_max);
    line!(text, "blocked_clients:0");
    line!(text, "tracking_clients:{}", shared.clients.tracking().len());
}

fn memory(shared: &Shared, text: &mut String) {
    let records = shared.facts.local().bytes;
    let limit = memory_limit(shared);
    // As in Redis, this is what is compared with the limit.
    let used = shared.facts.memory_limit().used(records);
    line!(text, "used_memory:{used}");
    line!(text, "used_memory_human:{:.2}M", bytes_to_mib(used));
    line!(text, "used_memory_rss:{used}");
    line!(text, "used_memory_dataset:{records}");
    line!(text, "maxmemory:{limit}");
    line!(text, "maxmemory_human:{:.2}M", bytes_to_mib(limit));
    line!(text, "maxmemory_policy:{}", memory_policy(shared));
    for (of, bytes) in shared.recent_memory_account().uses {
        line!(text, "mem_quorate_{}:{bytes}", of.name());
    }
}

/// The policy of Redis that is closest to this node's.
fn memory_policy(shared: &Shared) -> &'static str {
    match shared.facts.memory_limit().policy() {
        EvictionPolicy::None => "noeviction",
        EvictionPolicy::Volatile => "volatile-lru",
        EvictionPolicy::All => "allkeys-lru",
    }
}

fn persistence(shared: &Shared, text: &mut String) {
    line!(
        text,
        "loading:{}",
        u8::from(shared.facts.local().is_starting)
    );
    line!(text, "rdb_bgsave_in_progress:0");
    line!(text, "aof_enabled:0");
}

fn stats(shared: &Shared, text: &mut String) {
    let stats = &shared.stats;
    line!(
        text,
        "total_connections_received:{}",
        stats.since_reset(&stats.connections_accepted)
    );
    line!(
        text,
        "total_commands_processed:{}",
        stats.commands_since_reset()
    );
    line!(
        text,
        "rejected_connections:{}",
        stats.since_reset(&stats.connections_refused)
    );
    line!(text, "keyspace_hits:{}", stats.since_reset(&stats.hits));
    line!(text, "keyspace_misses:{}", stats.since_reset(&stats.misses));
    let (keys, items) = shared.coordinator.followed();
    line!(text, "tracking_total_keys:{keys}");
    line!(text, "tracking_total_items:{items}");
    line!(text, "tracking_total_prefixes:0");
    let evictions = shared.facts.evictions();
    line!(
        text,
        "evicted_keys:{}",
        evictions.evicted + evictions.followed
    );
}

fn replication(_: &Shared, text: &mut String) {
    // Tools treat anything but a master as read-only, and every node accepts writes.
    line!(text, "role:master");
    line!(text, "connected_slaves:0");
}

fn cpu(_: &Shared, _: &mut String) {}

fn command_stats(shared: &Shared, text: &mut String) {
    for kind in CommandKind::ALL {
        let (answered, failed) = shared.stats.of_since_reset(kind);
        if answered + failed > 0 {
            let (name, calls) = (kind.name(), answered + failed);
            line!(
                text,
                "cmdstat_{name}:calls={calls},rejected_calls=0,failed_calls={failed}"
            );
        }
    }
}

fn error_stats(shared: &Shared, text: &mut String) {
    let refused = load(&shared.stats.refused);
    if refused > 0 {
        line!(text, "errorstat_ERR:count={refused}");
    }
}

fn cluster(_: &Shared, text: &mut String) {
    // Clients reach every key through any node, without the cluster protocol.
    line!(text, "cluster_enabled:0");
}

fn keyspace(shared: &Shared, text: &mut String) {
    let keys = shared.facts.ring_keys();
    if keys > 0 {
        line!(text, "db0:keys={keys},expires=0,avg_ttl=0");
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
    line!(text, "members:{}", view.members().len());
    line!(
        text,
        "members_reachable:{}",
        view.members().iter().filter(|m| m.reachable).count()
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
    line!(text, "incomplete_reads:{}", load(&counted.incomplete_reads));
    line!(text, "max_value_bytes:{}", shared.config().value_bytes_max);
    let has_mergeable = !config.merging.conflicts.keyspaces.is_empty();
    line!(text, "mergeable_enabled:{}", u8::from(has_mergeable));
}

pub(crate) fn load(counter: &std::sync::atomic::AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

#[expect(clippy::cast_precision_loss, reason = "for people to read, two digits")]
fn bytes_to_mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

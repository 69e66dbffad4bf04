//! The description of a configuration key.

use quorate_core::text::is_word;

/// A group of keys under one heading.
#[derive(Debug)]
pub(super) struct Section {
    /// The heading.
    pub(super) title: &'static str,
    /// In the order in which they are shown.
    pub(super) keys: &'static [Key],
}

/// One row of the table.
#[derive(Debug, Clone, Copy)]
pub(super) struct Key {
    /// The name of the key in a configuration file.
    pub(super) name: &'static str,
    /// The form of its value, for messages.
    pub(super) form: &'static str,
    /// The default value, as TOML.
    pub(super) default: &'static str,
    /// An example value, as TOML.
    pub(super) example: &'static str,
    /// The minimum and the maximum, both as TOML.
    pub(super) limits: Option<(&'static str, &'static str)>,
    /// The description of the key, line by line.
    pub(super) doc: &'static [&'static str],
}

/// Whether a key can change while the node runs. The others are used only at the start, or must be
/// the same on every node.
pub(super) fn is_reloadable(key: &str) -> bool {
    RELOADABLE.contains(&key)
}

pub(super) const RELOADABLE: [&str; 41] = [
    "notify_keyspace_events",
    "zone",
    "fallback_zone",
    "weight",
    "ca_file",
    "cert_file",
    "key_file",
    "crl_file",
    "resp_level",
    "resp_socket_level",
    "keyspace_levels",
    "sloppy",
    "keyspace_sloppy",
    "keyspace_local",
    "hint_replay_bytes_per_s",
    "repair_bytes_per_s",
    "on_shutdown",
    "leave_timeout",
    "persist",
    "transfer_bytes_per_s",
    "resp_password",
    "resp_password_file",
    "acl_file",
    "resp_tls_cert",
    "resp_tls_key",
    "resp_tryagain",
    "cluster_mode",
    "sentinel_names",
    "connections_max",
    "client_timeout",
    "unfinished_timeout",
    "client_input_bytes_max",
    "unread_timeout",
    "log",
    "slowlog_threshold",
    "slowlog_keys",
    "script_timeout",
    "max_memory",
    "cache",
    "eviction",
    "keyspace_evict",
];

/// Keys that must be the same on all nodes, besides the numbers that are published with the load of a node.
pub(super) const COMPARED: [&str; 10] = [
    "notify_keyspace_events",
    "persist",
    "cache",
    "eviction",
    "on_loss",
    "keyspace_conflict",
    "siblings_max",
    "keyspace_evict",
    "auto_remove_after",
    "max_value_bytes",
];

/// Our key for a name that Redis or other programs use.
pub(super) fn counterpart(name: &str) -> Option<&'static str> {
    let has_name = |(_, names): &(_, &str)| names.split(' ').any(|other| is_word(name, other));
    COUNTERPARTS.into_iter().find(has_name).map(|(key, _)| key)
}

const COUNTERPARTS: [(&str, &str); 20] = [
    ("resp_listen", "port bind host listen address resp_port"),
    ("resp_password", "requirepass password"),
    ("resp_password_file", "password_file"),
    (
        "resp_announce",
        "cluster_announce_ip cluster_announce_port cluster_announce_hostname",
    ),
    ("resp_socket", "unixsocket"),
    ("resp_tls_cert", "tls_cert_file"),
    ("resp_tls_key", "tls_key_file"),
    ("quic_listen", "quic_port cluster_port"),
    ("http_listen", "http_port metrics_port"),
    ("log", "log_level verbosity"),
    ("max_memory", "memory memory_limit"),
    ("eviction", "maxmemory_policy eviction_policy"),
    ("connections_max", "maxclients max_connections"),
    ("client_timeout", "timeout"),
    ("data_dir", "dir"),
    ("node", "name node_name node_id"),
    ("seeds", "peers join replicaof"),
    ("n", "replicas replication_factor"),
    ("slowlog_threshold", "slowlog_log_slower_than"),
    ("script_timeout", "lua_time_limit"),
];

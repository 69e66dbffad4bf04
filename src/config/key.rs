//! The description of a configuration key.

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
    /// Its name in a configuration file.
    pub(super) name: &'static str,
    /// The form of its value, for messages.
    pub(super) form: &'static str,
    /// The default value, as TOML.
    pub(super) default: &'static str,
    /// An example value, as TOML.
    pub(super) example: &'static str,
    /// The minimum and the maximum, both as TOML.
    pub(super) limits: Option<(&'static str, &'static str)>,
    /// What it does, line by line.
    pub(super) doc: &'static [&'static str],
}

/// Whether a key can change while the node runs. The others are used only at the start, or must be
/// the same on every node.
pub(super) fn is_reloadable(key: &str) -> bool {
    RELOADABLE.contains(&key)
}

pub(super) const RELOADABLE: [&str; 32] = [
    "zone",
    "weight",
    "ca_file",
    "cert_file",
    "key_file",
    "crl_file",
    "resp_level",
    "resp_socket_level",
    "keyspace_levels",
    "pipeline_order",
    "sloppy",
    "keyspace_sloppy",
    "hint_replay_bytes_per_s",
    "repair_bytes_per_s",
    "on_shutdown",
    "leave_timeout",
    "transfer_bytes_per_s",
    "resp_password_file",
    "resp_tls_cert",
    "resp_tls_key",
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
    "eviction",
    "keyspace_evict",
];

//! The settings of the single node: one replica of each key, on loopback, with certificates that it makes itself.

use std::path::{Path, PathBuf};

use super::bundle::{find_files, is_bundle, load_for_this_machine};
use quorate_config::{Checked, ConfigErrors, Persist, Settings, Sources};
use quorate_core::text::RESP_PORT;

/// What shows that a node of a cluster is meant: one that misses a part of its configuration must not serve alone.
#[must_use]
pub fn sign_of_cluster(sources: &Sources) -> Option<String> {
    let Some(named) = sources.named() else {
        return Some("FILE".to_owned());
    };
    let is_of_cluster = |key: &str| {
        CLUSTER_KEYS.contains(&key) && (key != "n" || sources.given("n").as_deref() != Some("1"))
    };
    if let Some((name, _)) = named.iter().find(|(_, key)| is_of_cluster(key)) {
        return Some(name.clone());
    }
    let (file, text) = sources.file.as_ref()?;
    // An empty file may be one that was not filled in, and a service gets its certificates from elsewhere.
    let in_file = Sources {
        file: Some((file.clone(), text.clone())),
        ..Sources::default()
    };
    let is_of_cluster = in_file.named().is_none_or(|keys| keys.is_empty())
        || std::path::absolute(file).is_ok_and(|file| file.starts_with("/etc/quorate"))
        || std::env::var_os("CREDENTIALS_DIRECTORY").is_some()
        || file.parent().is_some_and(is_bundle);
    is_of_cluster.then(|| "FILE".to_owned())
}

/// Loads settings on top of the defaults of the single node. `defaults` come before those.
pub fn load_single(
    mut sources: Sources,
    defaults: &[(&str, String)],
) -> Result<Checked, ConfigErrors> {
    for (key, value) in defaults {
        sources.set_default(key, value);
    }
    for (key, value) in DEFAULTS {
        sources.set_default(key, value);
    }
    find_files(&mut sources);
    let mut checked = load_for_this_machine(&sources)?;
    let settings = &mut checked.settings;
    if settings.persist != Persist::Off && sources.given("data_dir").is_none() {
        let port = settings
            .resp_listen
            .local()
            .map_or(RESP_PORT, |address| address.port());
        settings.data_dir = PathBuf::from(
            if port == RESP_PORT || settings.persist == Persist::Shutdown {
                DATA_DIR.to_owned()
            } else {
                format!("{DATA_DIR}-{port}")
            },
        );
    }
    Ok(checked)
}

/// The settings in a file, if it is that of a single node.
#[must_use]
pub fn single_node_settings(file: &Path) -> Option<Settings> {
    let sources = Sources::read(Some(file), Vec::new()).ok()?;
    sign_of_cluster(&sources).is_none().then_some(())?;
    Some(load_single(sources, &[]).ok()?.settings)
}

/// Whether the settings are those of the single node.
pub(super) fn is_single(settings: &Settings) -> bool {
    settings.cluster == SINGLE_CLUSTER && settings.quic_listen.port() == 0
}

/// Whether the data directory of these settings outlasts the node.
#[must_use]
pub fn keeps_data_dir(sources: &Sources, settings: &Settings) -> bool {
    settings.persist != Persist::Off || sources.given("data_dir").is_some()
}

/// The name of the single node's cluster.
pub const SINGLE_CLUSTER: &str = "standalone";
/// The name of a single node that keeps its data directory. This name must not depend on the node's port.
pub const SINGLE_NAME: &str = "local";
/// The data directory of a single node, in the working directory. A log on another port than the default has that appended.
const DATA_DIR: &str = "quorate-data";
const DEFAULTS: [(&str, &str); 9] = [
    ("cluster", SINGLE_CLUSTER),
    ("node", SINGLE_NAME),
    ("ca_file", "temporary"),
    ("cert_file", "temporary"),
    ("key_file", "temporary"),
    ("n", "1"),
    ("hint_max_bytes", "0"),
    ("quic_listen", "127.0.0.1:0"),
    // As in Redis: there is no other node that could confirm older records.
    ("restore_max_age", "365d"),
];
const CLUSTER_KEYS: [&str; 16] = [
    "cluster",
    "node",
    "role",
    "n",
    "ca_file",
    "cert_file",
    "key_file",
    "crl_file",
    "quic_listen",
    "quic_advertise",
    "seeds",
    "birth",
    "birth_count",
    "join_only",
    "discovery",
    "discovery_file",
];

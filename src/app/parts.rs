//! Converts the settings to the configuration of each part of a node.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use rustls::ServerConfig;

use quorate_cluster::anti_entropy;
use quorate_cluster::membership::{self, Shared};
use quorate_cluster::status::CopyPatience;
use quorate_command::{ACL_BYTES_MAX, Users};
use quorate_config::{self as config, ClusterMode, Persist, Settings};
use quorate_core::model::{Conflicts, Keyspaces, Level, Millis, NODE_NAME_BYTES_MAX};
use quorate_core::ring::{Partitions, RingError, RingParams};
use quorate_core::text::read_text;
use quorate_env::{Discovery, Durability, SystemDiscovery};
use quorate_front::admin::doctor;
use quorate_front::listen::address::ListenAddress;
use quorate_front::resp_server::{self, LevelRules, Password, SlowRules};
use quorate_net::{
    self as net, CertificateEnd, CredentialFiles, Credentials, TlsError, load_chain, load_key,
};
use quorate_node::policy::ConfiguredPolicy;

use quorate_node::state::handoff;
use quorate_protocol::{ClientSettings, HintLimits};

/// The files with the certificates of the node. If they are not set, they are looked for in the
/// directory where systemd puts credentials (`LoadCredential=`).
pub(super) fn credential_files(settings: &Settings) -> anyhow::Result<CredentialFiles> {
    let given = std::env::var_os("CREDENTIALS_DIRECTORY").map(PathBuf::from);
    let file = |key: &str, set: &Path, name: &str| -> anyhow::Result<PathBuf> {
        if !set.as_os_str().is_empty() {
            return Ok(set.to_owned());
        }
        let given = given.as_ref().map(|dir| dir.join(name));
        let given = given.filter(|path| path.exists());
        given.with_context(|| {
            format!(
                "{key} is not set: create certificates with `quorate certs init` and `quorate certs \
                 issue --node {}`, then set the paths of the files",
                settings.node
            )
        })
    };
    let listed = given.as_ref().map(|dir| dir.join("ca.crl"));
    let listed = listed.filter(|path| path.exists());
    Ok(CredentialFiles {
        ca: file("ca_file", &settings.ca_file, "ca.pem")?,
        cert: file("cert_file", &settings.cert_file, "node.pem")?,
        key: file("key_file", &settings.key_file, "node.key")?,
        crl: settings.crl_file.clone().or(listed),
    })
}

/// Reads the files and checks that they belong to this node.
///
/// A solitary node shows its certificate to no Redis client, so it takes an expired one: the files are checked for the last
/// moment at which they were valid. Whoever connects over QUIC still refuses it.
pub(super) fn credentials(settings: &Settings, now: Millis) -> anyhow::Result<Credentials> {
    let files = credential_files(settings)?;
    let mut moment = now;
    let credentials = loop {
        match Credentials::load(&files, moment) {
            // Once for each expired certificate of the chain, at most.
            Err(TlsError::Expired { not_after, .. }) if settings.is_solitary() => {
                moment = not_after;
            }
            loaded => break loaded?,
        }
    };
    own_credentials(settings, &credentials, &files.cert)
}

/// Checks that a certificate is valid for this node, and binds it to the node's name.
pub(super) fn own_credentials(
    settings: &Settings,
    credentials: &Credentials,
    cert: &Path,
) -> anyhow::Result<Credentials> {
    let identity = credentials.identity();
    let cluster = identity.cluster();
    let name = identity.pattern();
    ensure!(
        identity.role() == net::Role::Node,
        "{} is a certificate for a {}, a node needs one from `quorate certs issue --node {}`",
        cert.display(),
        identity.role(),
        settings.node
    );
    ensure!(
        cluster == settings.cluster && identity.covers(&settings.node),
        "{} is for node `{name}` of cluster `{cluster}`, but the configuration is for node `{}` of \
         cluster `{}`: use the certificate of this node",
        cert.display(),
        settings.node,
        settings.cluster
    );
    Ok(credentials.clone().named(&settings.node)?)
}

pub(super) fn membership_config(settings: &Settings) -> Result<membership::Config, RingError> {
    let shown = |addr: Option<SocketAddr>| addr.map_or_default(|a| a.to_string());
    Ok(membership::Config {
        params: RingParams {
            cluster: settings.cluster.clone(),
            partitions: Partitions::new(settings.partitions)?,
            n: settings.quorum().n(),
        },
        id: settings.node.clone(),
        role: settings.role,
        zone: zone(settings),
        weight: settings.weight,
        quic: settings.quic_advertise(),
        resp: shown(settings.resp_listen.public()),
        http: shown(settings.http_listen),
        seeds: settings.seeds.iter().map(ToString::to_string).collect(),
        birth: settings.birth.clone(),
        birth_count: settings.birth_count as usize,
        joins_only: settings.join_only,
        discovery: (!settings.discovery.is_empty() || settings.discovery_file.is_some()).then(
            || {
                Arc::new(SystemDiscovery {
                    names: settings.discovery.iter().map(ToString::to_string).collect(),
                    file: settings.discovery_file.clone(),
                }) as Arc<dyn Discovery>
            },
        ),
        gossip_interval: settings.gossip_interval,
    })
}

pub(super) fn handoff_config(settings: &Settings) -> handoff::Config {
    handoff::Config {
        limits: HintLimits {
            bytes_max: settings.hint_max_bytes.0,
            window: settings.hint_window,
        },
        durability: match settings.hint_sync {
            config::HintSync::Always => Durability::Synced,
            config::HintSync::Interval => Durability::Written,
        },
        w: largest_w(settings),
        replay_bytes_per_s: settings.hint_replay_bytes_per_s.0,
    }
}

/// The most acknowledgements that a write needs at one of the configured levels.
fn largest_w(settings: &Settings) -> u8 {
    let of_prefixes = settings
        .keyspace_levels
        .iter()
        .map(|keyspace| keyspace.setting);
    let mut levels = of_prefixes.chain([settings.resp_level, settings.resp_socket_level]);
    match levels.any(|levels| levels.write == Level::All) {
        true => settings.quorum().n(),
        false => settings.quorum().w(),
    }
}

pub(super) fn anti_entropy_config(settings: &Settings) -> anti_entropy::Config {
    anti_entropy::Config {
        digest_interval: settings.digest_interval,
        bytes_per_s: settings.repair_bytes_per_s.0,
        tombstone_age: tombstone_age(settings),
        quorum: settings.quorum(),
    }
}

/// The minimum time for which tombstones are kept. It is longer than any hint is kept, even if the clocks of the
/// nodes differ.
#[must_use]
pub fn tombstone_age(settings: &Settings) -> Duration {
    settings.hint_window + 2 * settings.max_clock_drift + HINT_LATE_MAX
}

pub(super) fn resp_config(settings: &Settings) -> anyhow::Result<resp_server::Config> {
    let password = password(settings)?;
    let mut users = settings
        .acl_file
        .as_deref()
        .map(read_users)
        .transpose()?
        .unwrap_or_default();
    if password.is_some() {
        users.require_default_password();
    }
    let config = resp_server::Config {
        users: Arc::new(users),
        listen: settings.resp_listen.public_first(),
        is_protected_mode: settings.protected_mode,
        socket: settings.resp_socket.clone(),
        tls: settings
            .resp_tls()
            .map(|files| resp_tls(files.cert, files.key))
            .transpose()?,
        password,
        has_password_file: settings.resp_password_file.is_some(),
        connections_max: u64::from(settings.connections_max),
        idle_max: settings.client_timeout().unwrap_or_default(),
        unfinished_max: settings.unfinished_timeout,
        write_max: settings.unread_timeout,
        value_bytes_max: usize::try_from(settings.max_value_bytes.of_strings())?,
        input_bytes_max: usize::try_from(settings.client_input_bytes_max())?,
        slow: SlowRules {
            threshold: settings.slowlog_threshold,
            with_keys: settings.slowlog_keys,
        },
        levels: level_rules(settings),
        tryagain: settings.resp_tryagain,
        topology: resp_server::Topology {
            is_cluster: settings.cluster_mode == ClusterMode::Emulated,
            sentinel: settings.sentinel_listen,
            primaries: settings.sentinel_names.clone(),
            announced: settings.resp_announce.clone(),
            sentinel_announced: settings.sentinel_announce.clone(),
            machine: Some(settings.quic_advertise().ip()),
        },
    };
    config.check()?;
    Ok(config)
}

/// The settings that apply to native clients too.
pub(super) fn client_settings(settings: &Settings) -> Result<ClientSettings, RingError> {
    let levels = level_rules(settings);
    Ok(ClientSettings {
        cluster: settings.cluster.clone(),
        partitions: Partitions::new(settings.partitions)?,
        quorum: settings.quorum(),
        timeout: settings.request_timeout,
        drift_max: settings.max_clock_drift,
        value_bytes_max: settings.max_value_bytes.of_strings() as usize,
        levels: levels.tcp,
        keyspace_levels: levels.keyspaces,
        is_sloppy: levels.sloppy,
        keyspace_sloppy: levels.sloppy_keyspaces,
        conflicts: conflicts(settings),
    })
}

pub(super) fn conflicts(settings: &Settings) -> Conflicts {
    let keyspaces = settings.keyspace_conflict.iter();
    Conflicts {
        keyspaces: keyspaces
            .map(|keyspace| (&keyspace.prefix, keyspace.setting))
            .collect(),
        siblings_max: settings.siblings_max,
    }
}

/// The configured levels of requests.
fn level_rules(settings: &Settings) -> LevelRules {
    LevelRules {
        tcp: settings.resp_level,
        socket: settings.resp_socket_level,
        keyspaces: settings
            .keyspace_levels
            .iter()
            .map(|keyspace| (&keyspace.prefix, keyspace.setting))
            .collect(),
        sloppy: settings.sloppy,
        sloppy_keyspaces: sloppy_keyspaces(settings),
    }
}

/// Mergeable values need no majority, unless a rule asks for one.
fn sloppy_keyspaces(settings: &Settings) -> Keyspaces<bool> {
    let rules = &settings.keyspace_sloppy;
    let implied = settings.keyspace_conflict.iter().filter_map(|conflict| {
        let is_ruled = rules
            .iter()
            .any(|rule| conflict.prefix.starts_with(&rule.prefix));
        (!is_ruled).then_some((
            &conflict.prefix,
            settings.sloppy || conflict.setting.is_some(),
        ))
    });
    implied
        .chain(rules.iter().map(|rule| (&rule.prefix, rule.setting)))
        .collect()
}

pub(super) fn local_keyspaces(settings: &Settings) -> Keyspaces<bool> {
    settings
        .keyspace_local
        .iter()
        .map(|keyspace| (&keyspace.prefix, keyspace.setting))
        .collect()
}

/// How long a stop waits for the other homes.
#[must_use]
pub fn copy_patience(settings: &Settings) -> CopyPatience {
    CopyPatience {
        persists: settings.persist != Persist::Off,
        sync: settings.leave_timeout,
        removal: settings
            .auto_remove_after()
            .unwrap_or_default()
            .min(REMOVAL_WAIT_MAX),
    }
}

/// A stop does not wait for a removal that takes longer.
const REMOVAL_WAIT_MAX: Duration = Duration::from_mins(2);

/// The zone that the node publishes.
pub(super) fn zone(settings: &Settings) -> String {
    short_zone(if settings.zone.is_empty() {
        &settings.fallback_zone
    } else {
        &settings.zone
    })
}

/// A zone within the length of a name. Different zones stay different.
fn short_zone(zone: &str) -> String {
    match zone
        .get(..NODE_NAME_BYTES_MAX - 17)
        .filter(|_| zone.len() > NODE_NAME_BYTES_MAX)
    {
        Some(start) => format!(
            "{start}-{:016x}",
            xxhash_rust::xxh3::xxh3_64(zone.as_bytes())
        ),
        None => zone.to_owned(),
    }
}

pub(super) fn configured_policy(settings: &Settings) -> ConfiguredPolicy {
    ConfiguredPolicy {
        cache: settings.cache.set(),
        eviction: settings.eviction,
        turns: settings.eviction_turns(),
        events: settings.notify_keyspace_events,
    }
}

fn read_users(path: &Path) -> anyhow::Result<Users> {
    let read = || {
        anyhow::Ok(Users::parse(&read_text(
            std::fs::File::open(path)?,
            ACL_BYTES_MAX,
        )?)?)
    };
    read().with_context(|| format!("cannot use {} (acl_file)", path.display()))
}

/// The password of Redis clients, if the settings have one.
pub(crate) fn password(settings: &Settings) -> anyhow::Result<Option<Password>> {
    let password = match (&settings.resp_password, &settings.resp_password_file) {
        (Some(given), _) => Password::parse(given.expose()).context("cannot use resp_password"),
        (None, Some(path)) => Password::read(path)
            .with_context(|| format!("cannot read {} (resp_password_file)", path.display())),
        (None, None) => return Ok(None),
    };
    password.map(Some)
}

fn resp_tls(cert: &Path, key: &Path) -> anyhow::Result<Arc<ServerConfig>> {
    let chain = load_chain(cert).context("resp_tls_cert")?;
    let key = load_key(key).context("resp_tls_key")?;
    let provider = quorate_net::crypto_provider();
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .context("resp_tls_cert and resp_tls_key do not belong together")?;
    Ok(Arc::new(config))
}

/// When the certificate for Redis clients expires, if there is one.
pub(super) fn resp_certificate_end(settings: &Settings) -> Option<CertificateEnd> {
    let chain = load_chain(settings.resp_tls()?.cert).ok()?;
    CertificateEnd::of(&chain)
}

pub(super) fn doctor_config(settings: &Settings) -> doctor::Config {
    let resp = settings.resp_listen.all().iter();
    let others = [
        ("sentinel_listen", settings.sentinel_listen),
        ("http_listen", settings.http_listen),
    ];
    let listens = resp
        .map(|addr| ("resp_listen", Some(*addr)))
        .chain(others)
        .filter_map(|(key, addr)| Some((key, addr.filter(|addr| addr.port() != 0)?)));
    doctor::Config {
        data_dir: settings.data_dir.clone(),
        hint_bytes_max: settings.hint_max_bytes.0,
        is_solitary: settings.is_solitary(),
        listens: listens.collect::<Vec<(&str, SocketAddr)>>(),
    }
}

/// Settings that should be the same on all nodes, but are not checked when nodes connect.
pub(super) fn shared_settings(settings: &Settings) -> Shared {
    let ms = |duration: Duration| duration.as_millis() as u64;
    Shared {
        r: settings.quorum().r(),
        w: settings.quorum().w(),
        hint_window_ms: ms(settings.hint_window),
        clock_drift_ms: ms(settings.max_clock_drift),
    }
}

/// The addresses on which a node listens, each with its configuration key. The admin socket is not among them.
/// The first one for TCP or a Unix socket is the best for Redis clients on this machine.
#[must_use]
pub fn listen_addresses(settings: &Settings) -> Vec<(&'static str, ListenAddress)> {
    use ListenAddress::{Tcp, Udp, Unix};
    let background = u16::try_from(settings.quic_background_port).ok();
    let background = background.map(|port| SocketAddr::new(settings.quic_listen.ip(), port));
    let quic = [
        ("quic_listen", Some(Udp(settings.quic_listen))),
        ("quic_background_port", background.map(Udp)),
    ];
    let resp = settings.resp_listen.local_first().into_iter();
    let others = [
        ("sentinel_listen", settings.sentinel_listen.map(Tcp)),
        ("resp_socket", settings.resp_socket.clone().map(Unix)),
        ("http_listen", settings.http_listen.map(Tcp)),
    ];
    quic.into_iter()
        .chain(resp.map(|address| ("resp_listen", Some(Tcp(address)))))
        .chain(others)
        .filter_map(|(key, address)| Some((key, address?)))
        .collect()
}

/// The socket for administration commands.
#[must_use]
pub fn admin_socket(settings: &Settings) -> PathBuf {
    // systemd may list several directories, separated by colons; the first is ours.
    let given = std::env::var_os("RUNTIME_DIRECTORY");
    let given = given.and_then(|dirs| dirs.to_str()?.split(':').next().map(PathBuf::from));
    settings.admin_socket(given.as_deref())
}

/// The maximum time between the check of a hint's age and the end of its replay.
const HINT_LATE_MAX: Duration = Duration::from_secs(60);

//! Presents this node to clients that look for their server: as a cluster of one, or as a Sentinel that names it.

use std::collections::BTreeSet;
use std::fmt::Write;

use crc::{CRC_16_XMODEM, Crc};

use crate::resp_server::executor::Executor;
use quorate_command::{
    ClusterQuery, Command, CommandError, CommandKind, REDIS_VERSION, Reply, SentinelQuery,
    SessionCommand, TopologyQuery, Typed, script_name,
};
use quorate_core::model::lock;

impl Executor<'_> {
    pub(crate) fn mode(&self) -> &'static str {
        if self.reached.is_sentinel {
            "sentinel"
        } else {
            self.config.topology.mode()
        }
    }

    pub(crate) fn answer_topology(&self, query: TopologyQuery<'_>) -> Reply {
        match query {
            TopologyQuery::Role if self.reached.is_sentinel => Reply::Array(vec![
                text("sentinel"),
                Reply::Array(self.primaries().iter().map(text).collect()),
            ]),
            TopologyQuery::Role => Reply::Array(vec![
                text("master"),
                Reply::Integer(0),
                Reply::Array(Vec::new()),
            ]),
            TopologyQuery::Cluster(query) if self.config.topology.is_cluster => {
                self.answer_cluster(query)
            }
            TopologyQuery::Cluster(_) => Reply::error(NO_CLUSTER),
            TopologyQuery::Sentinel(query, name) if self.reached.is_sentinel => {
                self.answer_sentinel(query, name)
            }
            TopologyQuery::Sentinel(..) => Reply::error(NO_SENTINEL),
            TopologyQuery::SentinelInfo => self.sentinel_info(),
        }
    }

    fn answer_cluster(&self, query: ClusterQuery<'_>) -> Reply {
        let ((host, port), id, last) = (self.own_address(), self.own_id(), SLOTS - 1);
        let slots = || vec![Reply::Integer(0), Reply::integer(last)];
        match query {
            ClusterQuery::Routing => Reply::Ok,
            ClusterQuery::MyId => text(id),
            ClusterQuery::Peers => Reply::Array(Vec::new()),
            ClusterQuery::KeySlot(key) => Reply::integer(slot_of(key)),
            ClusterQuery::Slots => {
                let node =
                    Reply::Array(vec![text(host), Reply::integer(port), text(id), named([])]);
                Reply::Array(vec![Reply::Array([slots(), vec![node]].concat())])
            }
            ClusterQuery::Shards => {
                let node = named([
                    ("id", text(id)),
                    (
                        if self.config.tls.is_some() {
                            "tls-port"
                        } else {
                            "port"
                        },
                        Reply::integer(port),
                    ),
                    ("ip", text(&host)),
                    ("endpoint", text(host)),
                    ("role", text("master")),
                    ("replication-offset", Reply::Integer(0)),
                    ("health", text("online")),
                ]);
                Reply::Array(vec![named([
                    ("slots", Reply::Array(slots())),
                    ("nodes", Reply::Array(vec![node])),
                ])])
            }
            ClusterQuery::Nodes => verbatim(format!(
                "{id} {host}:{port}@{port} myself,master - 0 0 1 connected 0-{last}\n"
            )),
            ClusterQuery::Info => verbatim(format!(
                "cluster_state:ok\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{SLOTS}\r\ncluster_slots_pfail:0\r\n\
                 cluster_slots_fail:0\r\ncluster_known_nodes:1\r\ncluster_size:1\r\ncluster_current_epoch:1\r\ncluster_my_epoch:1\r\n"
            )),
            ClusterQuery::Other => Reply::error(
                "ERR this cluster is emulated, and only describes itself: see `quorate ring`",
            ),
        }
    }

    fn answer_sentinel(&self, query: SentinelQuery, name: &[u8]) -> Reply {
        if let Ok(name) = str::from_utf8(name)
            && is_primary_name(name)
            && !matches!(query, SentinelQuery::Other)
        {
            let mut asked = lock(&self.shared.primaries);
            if asked.len() < ASKED_MAX {
                asked.insert(name.to_owned());
            }
        }
        let (host, port) = self.own_address();
        let primary = |name: &[u8]| {
            let own = [
                ("name", Reply::bulk(name)),
                ("ip", text(&host)),
                ("port", text(port.to_string())),
                ("runid", text(self.own_id())),
            ];
            named(
                own.into_iter()
                    .chain(PRIMARY.map(|(field, value)| (field, text(value)))),
            )
        };
        match query {
            SentinelQuery::Address => Reply::Array(vec![text(&host), text(port.to_string())]),
            SentinelQuery::Master => primary(name),
            SentinelQuery::Masters => Reply::Array(
                self.primaries()
                    .iter()
                    .map(|name| primary(name.as_bytes()))
                    .collect(),
            ),
            SentinelQuery::Peers => Reply::Array(Vec::new()),
            SentinelQuery::MyId => text(self.own_id()),
            SentinelQuery::CkQuorum => Reply::Status("OK no failover is needed".to_owned()),
            SentinelQuery::Other => Reply::error(
                "ERR this Sentinel is emulated, and only names its own node: see `quorate ring`",
            ),
        }
    }

    fn sentinel_info(&self) -> Reply {
        let ((host, port), primaries) = (self.own_address(), self.primaries());
        let mut info = format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:sentinel\r\nrun_id:{}\r\n\r\n# Sentinel\r\nsentinel_masters:{}\r\n",
            self.own_id(),
            primaries.len()
        );
        for (number, name) in primaries.iter().enumerate() {
            // Writing to a String cannot fail.
            let _written = write!(
                info,
                "master{number}:name={name},status=ok,address={host}:{port},slaves=0,sentinels=1\r\n"
            );
        }
        verbatim(info)
    }

    /// Those of the settings, and those that clients have asked for.
    fn primaries(&self) -> BTreeSet<String> {
        lock(&self.shared.primaries)
            .iter()
            .chain(&self.config.topology.primaries)
            .cloned()
            .collect()
    }

    /// Where this client finds the keys.
    fn own_address(&self) -> (String, u16) {
        let local = self.session.client().local_address();
        let Some(listen) = self.shared.listening_on.or(local) else {
            return (String::new(), 0);
        };
        let ip = local
            .filter(|_| listen.ip().is_unspecified())
            .unwrap_or(listen)
            .ip();
        (
            self.reached
                .name
                .clone()
                .unwrap_or_else(|| ip.to_canonical().to_string()),
            listen.port(),
        )
    }

    /// Forty hexadecimal digits, which stay the same after a restart.
    fn own_id(&self) -> String {
        script_name(&self.shared.coordinator.node().self_tag.0.to_le_bytes())
    }
}

/// Replaces a command with what a Sentinel makes of it. Some clients recognise one by its refusals.
#[cold]
pub(crate) fn as_sentinel(command: &mut Result<Command<'_>, CommandError>) {
    use CommandKind as K;
    *command = match command.as_ref().map(Command::kind) {
        Ok(K::Info) => Ok(Command::Session(
            K::Info,
            SessionCommand::Topology(TopologyQuery::SentinelInfo),
        )),
        Ok(
            K::Acl
            | K::Auth
            | K::Client
            | K::Command
            | K::Hello
            | K::Ping
            | K::Quit
            | K::Role
            | K::Sentinel,
        )
        | Err(_) => return,
        Ok(K::PSubscribe | K::PUnsubscribe | K::Subscribe | K::Unsubscribe) => return,
        Ok(kind) => Err(CommandError::Unknown {
            name: kind.name().to_owned(),
            args: String::new(),
        }),
    };
}

/// Whether it can stand in a line of `INFO`.
fn is_primary_name(name: &str) -> bool {
    (1..=128).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b',')
}

/// Only what is between the first braces counts, unless that is nothing.
fn slot_of(key: &[u8]) -> u16 {
    static CRC: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);
    let rest = key
        .splitn(2, |byte| *byte == b'{')
        .nth(1)
        .unwrap_or_default();
    let length = rest
        .iter()
        .position(|byte| *byte == b'}')
        .filter(|length| *length > 0);
    CRC.checksum(length.map_or(key, |length| &rest[..length])) % SLOTS
}

fn text(text: impl AsRef<str>) -> Reply {
    Reply::bulk(text.as_ref().as_bytes())
}

fn verbatim(text: String) -> Reply {
    Reply::Typed(Typed::Verbatim("txt".to_owned(), text.into()))
}

fn named(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Named(
        fields
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .collect(),
    )
}

const SLOTS: u16 = 16_384;
const ASKED_MAX: usize = 64;
const PRIMARY: [(&str, &str); 6] = [
    ("flags", "master"),
    ("role-reported", "master"),
    ("config-epoch", "0"),
    ("num-slaves", "0"),
    ("num-other-sentinels", "0"),
    ("quorum", "1"),
];
/// Clients recognise a single server by the beginnings of these texts.
const NO_CLUSTER: &str =
    "ERR This instance has cluster support disabled: set cluster_mode = \"emulated\"";
const NO_SENTINEL: &str =
    "ERR unknown command 'sentinel' at this address: set sentinel_listen, and connect there";

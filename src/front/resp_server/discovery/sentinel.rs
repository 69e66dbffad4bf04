//! Answers as a Sentinel that names one node as a client's primary, and others as replicas and as other node Sentinels.

use std::collections::BTreeSet;
use std::fmt::Write;

use super::other_nodes::{LISTED_MAX, OfferedNode};
use super::switches::Origin;
use super::{Server, id_of, named, text, verbatim};
use crate::resp_server::Shared;
use crate::resp_server::executor::Executor;
use quorate_command::{
    Command, CommandError, CommandKind, REDIS_VERSION, Reply, SentinelQuery, SessionCommand,
    TopologyQuery,
};
use quorate_core::model::{NodeTag, lock};

impl Shared {
    /// The names of the primaries: the configured ones, and those that clients have asked for.
    pub(super) fn primaries(&self) -> BTreeSet<String> {
        let config = self.config();
        lock(&self.discovery.primaries)
            .iter()
            .chain(&config.topology.primaries)
            .cloned()
            .collect()
    }
}

impl Executor<'_> {
    pub(super) fn answer_sentinel(
        &self,
        query: SentinelQuery,
        name: &[u8],
        shard: &Monitored,
    ) -> Reply {
        if let Ok(name) = str::from_utf8(name)
            && is_primary_name(name)
            && !matches!(query, SentinelQuery::Other)
        {
            let mut asked = lock(&self.shared.discovery.primaries);
            if asked.len() < ASKED_MAX {
                asked.insert(name.to_owned());
            }
        }
        let Server { host, port, .. } = &shard.primary;
        match query {
            // The client then asks its next Sentinel.
            SentinelQuery::Address if shard.is_down => Reply::NoArray,
            SentinelQuery::Address => Reply::Array(vec![text(host), text(port.to_string())]),
            SentinelQuery::Master => shard.primary_fields(name),
            SentinelQuery::Masters => Reply::Array(
                self.shared
                    .primaries()
                    .iter()
                    .map(|name| shard.primary_fields(name.as_bytes()))
                    .collect(),
            ),
            SentinelQuery::Replicas => Reply::Array(
                shard
                    .replicas
                    .iter()
                    .map(|replica| shard.replica_fields(replica))
                    .collect(),
            ),
            SentinelQuery::Sentinels => {
                let described = |server: &Server| {
                    fields(
                        server.id.as_bytes(),
                        server,
                        [("flags", "sentinel".to_owned())],
                    )
                };
                Reply::Array(shard.sentinels.iter().map(described).collect())
            }
            SentinelQuery::MyId => text(self.own_server().id),
            SentinelQuery::CkQuorum if self.shared.facts.shut_out().is_some() => {
                Reply::error("NOQUORUM this node cannot serve: see `quorate doctor`")
            }
            SentinelQuery::CkQuorum => Reply::Status("OK no failover is needed".to_owned()),
            SentinelQuery::Other => Reply::error(
                "ERR this Sentinel is emulated, and only names nodes: see `quorate ring`",
            ),
        }
    }

    pub(super) fn sentinel_info(&self) -> Reply {
        let shard = self.monitored(self.shared.on_asked(self.session.client().id), None);
        let primaries = self.shared.primaries();
        let mut info = format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:sentinel\r\nrun_id:{}\r\n\r\n# Sentinel\r\nsentinel_masters:{}\r\n",
            self.own_server().id,
            primaries.len()
        );
        let Server { host, port, .. } = &shard.primary;
        let status = if shard.is_down { "odown" } else { "ok" };
        for (number, name) in primaries.iter().enumerate() {
            // Writing to a String cannot fail.
            let _written = write!(
                info,
                "master{number}:name={name},status={status},address={host}:{port},slaves={},sentinels={}\r\n",
                shard.replicas.len(),
                shard.sentinels.len() + 1
            );
        }
        verbatim(info)
    }

    /// `ended`: a node to leave out, although gossip still lists it.
    pub(super) fn monitored(&self, origin: Origin, ended: Option<NodeTag>) -> Monitored {
        let offer = self.shared.discovery.offer();
        let mut nodes = offer.ranked(origin);
        nodes.retain(|(node, _)| Some(*node) != ended);
        nodes.truncate(1 + LISTED_MAX);
        let own = self.shared.coordinator.node().self_tag;
        let sentinel = |offered: &&OfferedNode| {
            let (node, server) = offered;
            let (host, port) = server.addresses.sentinel.clone().filter(|_| *node != own)?;
            let id = id_of(*node);
            Some(Server { id, host, port })
        };
        // Where no other Sentinel has to agree, the node is named by the address at which the client has found it.
        let is_alone = offer.others.is_empty() || origin == Origin::Here;
        let primary = nodes.first().filter(|(node, _)| *node != own || !is_alone);
        Monitored {
            is_down: offer.is_unsure(origin)
                || (nodes.is_empty() && self.shared.discovery.sends_away()),
            primary: primary.map_or_else(|| self.own_server(), |offered| Server::of(offered)),
            replicas: nodes
                .iter()
                .skip(1)
                .map(|offered| Server::of(offered))
                .collect(),
            sentinels: nodes.iter().filter_map(sentinel).take(LISTED_MAX).collect(),
        }
    }
}

/// What the Sentinel claims to monitor, under any name.
pub(super) struct Monitored {
    primary: Server,
    /// This node knows of no node that serves, or has just started and does not know the others yet.
    is_down: bool,
    replicas: Vec<Server>,
    sentinels: Vec<Server>,
}

impl Monitored {
    fn primary_fields(&self, name: &[u8]) -> Reply {
        let flags = if self.is_down {
            "s_down,o_down,master"
        } else {
            "master"
        };
        let more = [
            ("flags", flags.to_owned()),
            ("role-reported", "master".to_owned()),
            ("config-epoch", "0".to_owned()),
            ("num-slaves", self.replicas.len().to_string()),
            ("num-other-sentinels", self.sentinels.len().to_string()),
            ("quorum", "1".to_owned()),
        ];
        fields(name, &self.primary, more)
    }

    fn replica_fields(&self, replica: &Server) -> Reply {
        let more = [
            ("flags", "slave".to_owned()),
            ("role-reported", "slave".to_owned()),
            ("master-link-status", "ok".to_owned()),
            ("master-link-down-time", "0".to_owned()),
            ("master-host", self.primary.host.clone()),
            ("master-port", self.primary.port.to_string()),
            ("slave-priority", "100".to_owned()),
            ("slave-repl-offset", "0".to_owned()),
        ];
        fields(
            format!("{}:{}", replica.host, replica.port).as_bytes(),
            replica,
            more,
        )
    }
}

fn fields(
    name: &[u8],
    server: &Server,
    more: impl IntoIterator<Item = (&'static str, String)>,
) -> Reply {
    let common = [
        ("name", Reply::bulk(name)),
        ("ip", text(&server.host)),
        ("port", text(server.port.to_string())),
        ("runid", text(&server.id)),
    ];
    named(
        common
            .into_iter()
            .chain(more.into_iter().map(|(field, value)| (field, text(value)))),
    )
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

/// Whether a name is valid for a primary, which requires that it can appear in a line of `INFO`.
fn is_primary_name(name: &str) -> bool {
    (1..=128).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b',')
}

const ASKED_MAX: usize = 64;

//! Answers as a Sentinel that names its own node as the primary, and other nodes as replicas and as fellow Sentinels.

use std::collections::BTreeSet;
use std::fmt::Write;

use bytes::Bytes;

use super::{Server, id_of, named, text, verbatim};
use crate::resp_server::Shared;
use crate::resp_server::executor::Executor;
use crate::resp_server::state::listening::Subscriber;
use quorate_command::{
    Command, CommandError, CommandKind, REDIS_VERSION, Reply, SentinelQuery, SessionCommand,
    TopologyQuery,
};
use quorate_core::model::{ChannelKind, NodeTag, lock};
use quorate_core::wire::ClientAddresses;

impl Shared {
    /// A client, with the channels that it may subscribe to.
    pub(crate) fn subscriber(&self, client: u64, is_of_sentinel: bool) -> Subscriber<'_> {
        if !is_of_sentinel {
            return Subscriber::new(client, self.coordinator.broadcast());
        }
        // From now on, the loss of another node is news.
        self.discovery.survey_wanted.notify_one();
        Subscriber {
            client,
            channels: &self.discovery.channels,
            broadcast: None,
        }
    }

    /// Tells subscribers that this node is their primary, in place of one that is `lost`.
    pub(super) fn announce_switch(&self, lost: Option<&ClientAddresses>) {
        // A node that is cut off misses all others, and may not have noticed that yet.
        let Some(own) = self
            .public_addresses()
            .filter(|own| own.serves && !self.facts.is_shut_out())
        else {
            return;
        };
        self.publish_switch(lost.unwrap_or(&own), &own);
    }

    /// While this node is shut out, tells subscribers of another primary, unless that is the one `named` before. Returns it.
    /// This node may have named itself when it lost the others, and a client obeys the last message of any Sentinel.
    pub(super) fn announce_refuge(&self, named: Option<NodeTag>) -> Option<NodeTag> {
        if !self.discovery.is_shut_out() {
            return None;
        }
        let own = self.public_addresses()?;
        let suits = |of: &ClientAddresses| of.sentinel.is_some() && of.has_tls == own.has_tls;
        let refuges =
            lock(&self.discovery.fellows).refuges(self.coordinator.node().self_tag, suits);
        if refuges.iter().any(|(node, _)| Some(*node) == named) {
            return named;
        }
        let (node, refuge) = refuges.first()?;
        self.publish_switch(&own, refuge);
        Some(*node)
    }

    fn publish_switch(&self, old: &ClientAddresses, new: &ClientAddresses) {
        let (old_host, old_port) = &old.resp;
        let (host, port) = &new.resp;
        for name in self.primaries() {
            let message = Bytes::from(format!("{name} {old_host} {old_port} {host} {port}"));
            let channel = Bytes::from_static(b"+switch-master");
            self.discovery.channels.publish(
                ChannelKind::Channel,
                &channel,
                &message,
                self.env.clock.monotonic(),
            );
        }
    }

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
    pub(super) fn answer_sentinel(&self, query: SentinelQuery, name: &[u8]) -> Reply {
        if let Ok(name) = str::from_utf8(name)
            && is_primary_name(name)
            && !matches!(query, SentinelQuery::Other)
        {
            let mut asked = lock(&self.shared.discovery.primaries);
            if asked.len() < ASKED_MAX {
                asked.insert(name.to_owned());
            }
        }
        let shard = self.monitored();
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
                let described =
                    |of: &Server| fields(of.id.as_bytes(), of, [("flags", "sentinel".to_owned())]);
                Reply::Array(shard.sentinels.iter().map(described).collect())
            }
            SentinelQuery::MyId => text(self.own_server().id),
            SentinelQuery::CkQuorum if self.shared.discovery.is_shut_out() => {
                Reply::error("NOQUORUM this node cannot serve: see `quorate doctor`")
            }
            SentinelQuery::CkQuorum => Reply::Status("OK no failover is needed".to_owned()),
            SentinelQuery::Other => Reply::error(
                "ERR this Sentinel is emulated, and only names its own node: see `quorate ring`",
            ),
        }
    }

    pub(super) fn sentinel_info(&self) -> Reply {
        let shard = self.monitored();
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

    fn monitored(&self) -> Monitored {
        let fellows = self.shared.fellows(|of| of.sentinel.is_some());
        let sentinels = fellows.iter().filter_map(|(node, addresses)| {
            let (host, port) = addresses.sentinel.clone()?;
            Some(Server {
                id: id_of(*node),
                host,
                port,
            })
        });
        let sentinels = sentinels.collect();
        let mut others = fellows.into_iter().map(Server::of);
        let is_shut_out = self.shared.discovery.is_shut_out();
        let other = is_shut_out.then(|| others.next()).flatten();
        Monitored {
            is_down: is_shut_out && other.is_none(),
            primary: other.unwrap_or_else(|| self.own_server()),
            replicas: others.collect(),
            sentinels,
        }
    }
}

/// What the Sentinel claims to monitor, under any name.
struct Monitored {
    primary: Server,
    /// This node cannot serve, and knows none that can.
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

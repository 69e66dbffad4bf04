//! Presents this node as the primary of all slots of a Redis Cluster, and other nodes as its replicas.

use crc::{CRC_16_XMODEM, Crc};

use super::other_nodes::following;
use super::{Offer, Server, named, text, verbatim};
use crate::resp_server::Shared;
use crate::resp_server::executor::Executor;
use crate::resp_server::state::levels::level_of;
use quorate_cluster::status::ShutOut;
use quorate_command::{
    ClusterQuery, Command, CommandError, DataCommand, Needs, Reply, RingCommand, SessionCommand,
    keys_in,
};
use quorate_core::model::{Level, lock};
use quorate_core::resp::Args;

/// The only shard.
struct Shard {
    primary: Server,
    replicas: Vec<Server>,
}

impl Shared {
    /// Where clients in cluster mode are sent while this node cannot serve. The other nodes [take turns](super::rotation).
    pub(super) fn refuge(&self) -> Option<Server> {
        self.refuges(false).into_iter().next()
    }

    /// The other nodes in cluster mode, if clients should leave this one. `redirects`: a client is sent to the first.
    fn refuges(&self, redirects: bool) -> Vec<Server> {
        let offer = self.discovery.offer();
        let mut refuges = self.other_nodes(&offer);
        refuges.retain(|_| offer.is_leaving && self.config().topology.is_cluster);
        if !refuges.is_empty() {
            let turn = lock(&self.discovery.rotation).turn(self.env.clock.monotonic(), redirects);
            let first = turn % refuges.len();
            refuges.rotate_left(first);
        }
        refuges
    }

    fn other_nodes(&self, offer: &Offer) -> Vec<Server> {
        let of_cluster = offer
            .others
            .iter()
            .filter(|(_, server)| server.addresses.is_cluster);
        let listed = following(
            of_cluster.cloned().collect(),
            self.coordinator.node().self_tag,
        );
        listed.iter().map(Server::of).collect()
    }
}

impl Executor<'_> {
    /// Sends a client away if this node cannot serve its command and there is a node to go to. In cluster mode, a command on keys
    /// is replaced with a redirection. Returns whether the connection must end after the replies to its present input.
    #[cold]
    pub(crate) fn send_away(
        &self,
        command: &mut Result<Command<'_>, CommandError>,
        args: Args<'_>,
    ) -> bool {
        let Ok(parsed) = command else { return false };
        if !self.session.is_logged_in() || self.peer_ip.is_none() {
            return false;
        }
        let keys = keys_in(args).unwrap_or_default();
        let unserved = keys.first().filter(|_| !self.serves_alone(parsed, &keys));
        let is_for_messages = matches!(
            parsed,
            Command::Ring(_, RingCommand::Publish { .. })
                | Command::Session(_, SessionCommand::Subscribe(..))
        );
        if let Some(key) = unserved
            && let Some(Server { host, port, .. }) = self.shared.refuges(true).first()
        {
            *command = Err(CommandError::Moved(slot_of(key), format!("{host}:{port}")));
        }
        // Other Sentinels name this node until gossip has told them, and their clients ask again only if the connection ends.
        (unserved.is_some() || is_for_messages)
            && self.config.topology.sentinel.is_some()
            && !self.shared.discovery.offer().others.is_empty()
    }

    /// Whether a command needs no quorum, and this node serves such commands.
    fn serves_alone(&self, command: &Command<'_>, keys: &[&[u8]]) -> bool {
        let Command::Data(_, command) = command else {
            return false;
        };
        let is_plain = match command {
            DataCommand::Get { .. }
            | DataCommand::Set { .. }
            | DataCommand::MGet { .. }
            | DataCommand::MSet { .. }
            | DataCommand::Del { .. }
            | DataCommand::Exists { .. } => true,
            DataCommand::Update { key, update } => {
                update.needs() != Needs::Consensus || self.is_mergeable(key)
            }
            DataCommand::MultiKey(_)
            | DataCommand::Script { .. }
            | DataCommand::NamedScript { .. } => false,
        };
        let is_at_one = |key: &&[u8]| {
            level_of(command, self.session.levels().of(key, &self.config.levels)) == Level::One
        };
        is_plain
            && keys.iter().all(is_at_one)
            && self.shared.facts.shut_out() == Some(ShutOut::FromQuorums)
    }

    pub(super) fn answer_cluster(&self, query: ClusterQuery<'_>) -> Reply {
        let own_id = || self.own_server().id;
        match query {
            ClusterQuery::Routing => Reply::Ok,
            ClusterQuery::MyId => text(own_id()),
            ClusterQuery::Links => Reply::Array(Vec::new()),
            ClusterQuery::KeySlot(key) => Reply::integer(slot_of(key)),
            // That is how phpredis asks. It tries only primaries when its node is dead, so it must know another one.
            ClusterQuery::Slots { is_capitals } => self
                .shard()
                .slots(is_capitals && self.session.client().is_anonymous()),
            ClusterQuery::Shards => self.shard().described(self.config.tls.is_some()),
            ClusterQuery::Nodes => verbatim(self.shard().lines(&own_id()).join("\n") + "\n"),
            ClusterQuery::Replicas(primary) => {
                let shard = self.shard();
                let lines = shard.lines(&own_id()).into_iter().skip(1);
                Reply::Array(
                    lines
                        .filter(|_| primary == shard.primary.id.as_bytes())
                        .map(text)
                        .collect(),
                )
            }
            ClusterQuery::Info => verbatim(format!(
                "cluster_state:ok\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{SLOTS}\r\ncluster_slots_pfail:0\r\n\
                 cluster_slots_fail:0\r\ncluster_known_nodes:{}\r\ncluster_size:1\r\ncluster_current_epoch:1\r\ncluster_my_epoch:1\r\n",
                1 + self.shard().replicas.len()
            )),
            ClusterQuery::Other => Reply::error(
                "ERR this cluster is emulated, and only describes itself: see `quorate ring`",
            ),
        }
    }

    fn shard(&self) -> Shard {
        let mut refuges = self.shared.refuges(false).into_iter();
        if let Some(primary) = refuges.next() {
            return Shard {
                primary,
                replicas: refuges.collect(),
            };
        }
        Shard {
            primary: self.own_server(),
            replicas: self.shared.other_nodes(&self.shared.discovery.offer()),
        }
    }
}

impl Shard {
    /// The reply to `CLUSTER SLOTS`. `has_spares`: some replicas are also the primary of one slot each.
    fn slots(&self, has_spares: bool) -> Reply {
        let range = |first: u16, last: u16, servers: &mut dyn Iterator<Item = &Server>| {
            let servers = servers.map(|server| {
                Reply::Array(vec![
                    text(&server.host),
                    Reply::integer(server.port),
                    text(&server.id),
                    named([]),
                ])
            });
            Reply::Array(
                [Reply::integer(first), Reply::integer(last)]
                    .into_iter()
                    .chain(servers)
                    .collect(),
            )
        };
        let mut ranges = Vec::new();
        let mut last = SLOTS - 1;
        for spare in self
            .replicas
            .iter()
            .take(if has_spares { SPARES_MAX } else { 0 })
        {
            ranges.push(range(last, last, &mut std::iter::once(spare)));
            last -= 1;
        }
        ranges.push(range(0, last, &mut self.servers()));
        ranges.reverse();
        Reply::Array(ranges)
    }

    /// The reply to `CLUSTER SHARDS`.
    fn described(&self, has_tls: bool) -> Reply {
        let nodes = self.servers().enumerate().map(|(place, server)| {
            named([
                ("id", text(&server.id)),
                (
                    if has_tls { "tls-port" } else { "port" },
                    Reply::integer(server.port),
                ),
                ("ip", text(&server.host)),
                ("endpoint", text(&server.host)),
                ("role", text(if place == 0 { "master" } else { "replica" })),
                ("replication-offset", Reply::Integer(0)),
                ("health", text("online")),
            ])
        });
        Reply::Array(vec![named([
            (
                "slots",
                Reply::Array(vec![Reply::Integer(0), Reply::integer(SLOTS - 1)]),
            ),
            ("nodes", Reply::Array(nodes.collect())),
        ])])
    }

    /// The lines of `CLUSTER NODES`.
    fn lines(&self, own_id: &str) -> Vec<String> {
        let line = |Server { id, host, port }: &Server| {
            let own = if id == own_id { "myself," } else { "" };
            if *id == self.primary.id {
                format!(
                    "{id} {host}:{port}@{port} {own}master - 0 0 1 connected 0-{}",
                    SLOTS - 1
                )
            } else {
                format!(
                    "{id} {host}:{port}@{port} slave {} 0 0 1 connected",
                    self.primary.id
                )
            }
        };
        self.servers().map(line).collect()
    }

    fn servers(&self) -> impl Iterator<Item = &Server> {
        std::iter::once(&self.primary).chain(&self.replicas)
    }
}

/// The Redis Cluster slot of a key. If the first pair of braces encloses any text, only that text is hashed.
#[must_use]
pub fn slot_of(key: &[u8]) -> u16 {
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

const SLOTS: u16 = 16_384;
const SPARES_MAX: usize = 2;

//! What proxies and members tell each other. Fields are encoded with their names, so that later versions can add some.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::{ByteBuf, Bytes as ByteSlice};
use tokio::time::Instant;

use crate::membership::published::{Details, Load};
use crate::membership::roster::Candidate;
use crate::membership::servers::ServerList;
use quorate_core::model::{Millis, NodeId, NodeTag};
use quorate_core::msgpack::{decode, encode_named};
use quorate_core::ring::{Loan, LossState, Member, Phase, epoch_of};
use quorate_core::wire::call;
use quorate_net::{CallError, Lane};
use quorate_node::context::NodeContext;

/// The argument of [`call::Proxy`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ProxyRequest {
    /// To a seed. The reply is an [`Outline`].
    Outline,
    /// To a member. The reply is a [`Briefing`].
    CheckIn(Box<CheckIn>),
    /// To a proxy: check in now.
    Prompt,
    /// To a member. The reply is a list of [`AttachedProxy`].
    List,
    /// To a member: an encoded request of an administrator. The reply is the text of its error, if it has one.
    Change(ByteBuf),
    /// From a member that has just started. The reply is a [`Company`].
    Company,
}

/// A proxy's sign of life.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CheckIn {
    pub(crate) proxy: AttachedProxy,
    /// Orders the check-ins of one process.
    pub(crate) number: u64,
    /// The ID of the proxy's ring, if the proxy knows one.
    pub(crate) ring_id: Option<u64>,
    /// The hash of the member's last outline.
    pub(crate) known: u64,
    /// The filter of the messages that the member is to pass on; empty for none.
    pub(crate) filter: ByteBuf,
    /// The nodes whose loads the proxy cannot get from them directly.
    pub(crate) unreached: BTreeSet<NodeTag>,
    /// A node that has this proxy as its seed, and is looking for members.
    #[serde(rename = "stranger")]
    pub(crate) searching_node: Option<SocketAddr>,
    /// The clock of the proxy's machine.
    #[serde(default)]
    pub(crate) clock: Option<Millis>,
}

/// What a proxy says about itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AttachedProxy {
    /// The proxy's name and addresses. The state is `Left` after `ring leave`.
    pub node: Member,
    /// The proxy's load and state.
    pub load: WholeLoad,
    /// How far the clock of the proxy's machine was ahead of the clock of the member that lists it, in milliseconds.
    #[serde(skip)]
    pub clock_ahead_ms: Option<i64>,
    /// When the member that lists the proxy got this report.
    #[serde(skip)]
    pub(crate) checked_in: Option<Instant>,
}

/// A load that is encoded together with its details.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(from = "(Load, Details)", into = "(Load, Details)")]
pub struct WholeLoad(pub Load);

/// A member's reply to a check-in.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Briefing {
    /// An encoded [`Outline`]; empty if the proxy knows it.
    pub(crate) outline: ByteBuf,
    pub(crate) load: WholeLoad,
    /// See [`CheckIn::unreached`].
    pub(crate) others: BTreeMap<NodeId, WholeLoad>,
    /// All publishers send the member what the filter admits.
    pub(crate) is_announced: bool,
    /// The position of the proxy among the attached ones. Scripts on different nodes see different times by it.
    pub(crate) place: u16,
    /// How many are attached.
    pub(crate) proxies: u16,
}

/// The ring as one node sees it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Outline {
    pub(crate) n: u8,
    pub(crate) partitions: u32,
    pub(crate) ring_id: u64,
    pub(crate) version: u64,
    pub(crate) phase: Phase,
    pub(crate) loss_state: LossState,
    pub(crate) loss_epoch: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) loans: Vec<Loan>,
    pub(crate) members: Vec<Member>,
    /// The nodes that run and may have subscribers, but are no reachable members.
    pub(crate) outsiders: Vec<Member>,
    /// The members and the nodes that want to join.
    pub(crate) candidates: Vec<Candidate>,
    /// The oldest wire version in the ring.
    pub(crate) oldest_peer: u32,
    /// The [conflict rules](Details::conflict_rules) of proxies, where they are not the node's own.
    pub(crate) proxy_rules: BTreeSet<Vec<u32>>,
    pub(crate) background_port: Option<u16>,
    /// Some publishers may not be connected to the node yet.
    pub(crate) is_arriving: bool,
    #[serde(default)]
    pub(crate) servers: ServerList,
}

/// The nodes that are connected to a member.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Company {
    pub(crate) peers: Vec<NodeTag>,
    pub(crate) proxies: BTreeSet<NodeTag>,
}

impl ProxyRequest {
    /// Sends the request at once. A refusal is reported as `Busy`.
    pub(crate) fn send<T: DeserializeOwned + Send + 'static>(
        &self,
        node: &NodeContext,
        to: NodeTag,
        wait: Duration,
    ) -> impl Future<Output = Result<T, CallError>> + use<T> {
        let asked = self.ask(node, to, wait);
        async { asked.await?.ok_or(CallError::Busy) }
    }

    /// Sends the request at once. The reply is `None` if the request was refused.
    pub(crate) fn ask<T: DeserializeOwned + Send + 'static>(
        &self,
        node: &NodeContext,
        to: NodeTag,
        wait: Duration,
    ) -> impl Future<Output = Result<Option<T>, CallError>> + use<T> {
        let hybrid = node.clock.clone();
        let clock = node.env.clock.clone();
        let call = node.call(to, Lane::Foreground, clock.monotonic() + wait);
        let sent = call.send_one(
            call::Proxy {
                request: ByteSlice::new(&encode_named(self)),
            },
            move |reply, response| {
                hybrid.note_of(false, response.clock, clock.wall());
                Ok(match reply {
                    Ok(reply) => Some(decode(reply.encoded)?),
                    Err(_) => None,
                })
            },
        );
        async { sent?.await }
    }
}

impl Outline {
    /// The ID of the ring, once that is decided.
    pub(crate) fn ring(&self) -> Option<u64> {
        epoch_of(self.version).map(|_| self.ring_id)
    }

    /// Whether the node that made this outline is connected to `node`.
    pub(super) fn vouches_for(&self, node: NodeTag) -> bool {
        self.members
            .iter()
            .chain(&self.outsiders)
            .any(|member| member.tag == node && member.reachable)
    }
}

impl From<(Load, Details)> for WholeLoad {
    fn from(both: (Load, Details)) -> Self {
        let (load, details) = both;
        Self(Load { details, ..load })
    }
}

impl From<WholeLoad> for (Load, Details) {
    fn from(WholeLoad(mut load): WholeLoad) -> Self {
        let details = std::mem::take(&mut load.details);
        (load, details)
    }
}

/// As long as gossip waits for a reply.
pub(crate) const BRIEFING_MAX: Duration = Duration::from_millis(1_200);

//! Admin server: a Unix socket. Each connection sends its requests one after the other.
//!
//! Each message is a length (4 bytes, little endian) and `MessagePack` with field names.

pub mod certificates;
pub mod doctor;
pub mod http;
pub mod metrics;
pub mod top;

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::{debug, warn};

use self::doctor::{Doctor, DoctorReport};
use self::top::TopSample;
use super::listen::address::ListenAddress;
use super::listen::takeover::Takeover;
use super::listen::unix::bind_unix;
use super::resp_server::{MemoryReport, RespServer, SlowEntry};
use quorate_cluster::anti_entropy::RepairReport;
use quorate_cluster::change::plan::{PlanRequest, RingPlan};
use quorate_cluster::change::requests::{RingLoss, RingRequest, check_drain};
use quorate_cluster::status::{Departure, KeyOwners, NodeStatus, RingStatus};
use quorate_command::{Held, Part, Shown};
use quorate_core::model::{
    Database, Kind, Millis, NodeId, NodeTag, PartitionId, check_key, check_key_name,
};
use quorate_core::msgpack::{self, encode_named};
use quorate_env::{Env, Supervisor};
use quorate_net::{AdminAnswer, AdminService};
use quorate_node::coordinator::staleness::StalenessReport;
use quorate_node::coordinator::{Action, Outcome, Request};
use quorate_node::state::handoff::{Handoff, HintsReport};

/// Answers the requests of administrators.
#[derive(Debug, Clone)]
pub struct AdminDesk {
    /// The node.
    pub status: NodeStatus,
    /// The node's server for Redis clients.
    pub resp: RespServer,
    /// The checks of `quorate doctor`.
    pub doctor: Doctor,
    /// The replacement of this node's process by another one.
    pub takeover: Arc<Takeover>,
    /// The addresses on which the node listens.
    pub addresses: Vec<ListenAddress>,
}

/// A request of an administrator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminRequest {
    /// The ring as the node sees it.
    RingStatus,
    /// How fresh reads are.
    RingStaleness,
    /// Run the checks of `quorate doctor`.
    Doctor,
    /// Whether requests can be served now.
    Ready,
    /// Announce to the other nodes that this one is about to stop, or that it is not.
    Drain {
        /// Whether this node is about to stop.
        is_stopping: bool,
        /// Whether to refuse if requests would lose their quorum.
        keeps_quorums: bool,
    },
    /// What the node uses its memory for.
    Memory,
    /// The newest requests that were slow or failed.
    Slow {
        /// How many requests to return.
        count: usize,
    },
    /// Clear the slow log.
    SlowClear,
    /// The hints that the node stores.
    Hints,
    /// How many hints the node stores for another one.
    HintsFor {
        /// The name of the node that the hints are for, or its number if it is no longer in the ring.
        node: String,
    },
    /// Replay the hints for a node now.
    HintsReplay {
        /// The name of the node whose hints are replayed, or its number if it is no longer in the ring.
        node: String,
    },
    /// Drop the hints for a node.
    HintsDrop {
        /// The name of the node whose hints are dropped, or its number if it is no longer in the ring.
        node: String,
    },
    /// How far the node's partitions agree with those of other home nodes.
    Repairs,
    /// Compare partitions with other home nodes now.
    RepairRun {
        /// The partition to compare; `None`: all partitions.
        partition: Option<u16>,
        /// The peer to compare with; `None`: all other home nodes.
        peer: Option<String>,
    },
    /// Cancel the requested comparisons that have not begun.
    RepairStop,
    /// Change the ring.
    Ring(RingRequest),
    /// Another process of this node takes over. Only on the admin socket.
    TakeOver,
    /// What a change of the ring would move.
    RingPlan(PlanRequest),
    /// The home nodes of a key.
    RingOwners {
        /// The key.
        key: String,
    },
    /// The value of a key.
    Get {
        /// The key.
        #[serde(with = "serde_bytes")]
        key: Vec<u8>,
    },
    /// Set a key.
    Set {
        /// The key.
        #[serde(with = "serde_bytes")]
        key: Vec<u8>,
        /// The value.
        #[serde(with = "serde_bytes")]
        value: Vec<u8>,
        /// The key's time to live, in milliseconds.
        ttl_ms: Option<u64>,
    },
    /// Delete a key.
    Delete {
        /// The key.
        #[serde(with = "serde_bytes")]
        key: Vec<u8>,
    },
    /// What is given up if the nodes with these names are removed by force.
    RingLoss(Vec<String>),
    /// The addresses on which the node listens.
    Addresses,
    /// The length of the longest value that the node takes.
    ValueLimit,
    /// Whether the application may start.
    Started,
    /// Whether the node has joined the ring, as `/joinedz` says.
    Joined,
    /// The node is about to be stopped for good, and leaves the ring if it can. To be repeated while it waits.
    Depart,
    /// The traffic of all nodes, and the hottest and largest keys.
    Top,
}

/// The answer to an [`AdminRequest`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "each is encoded at once")]
pub enum AdminReply {
    /// To `RingStatus`.
    RingStatus(RingStatus),
    /// To `RingStaleness`.
    RingStaleness(StalenessReport),
    /// To `Doctor`.
    Doctor(DoctorReport),
    /// To `Ready`: why not, if not.
    Ready(Option<String>),
    /// To `Drain`.
    Drained,
    /// To `Memory`.
    Memory(MemoryReport),
    /// To `Slow`: the newest first.
    Slow(Vec<SlowEntry>),
    /// To `SlowClear`: how many there were.
    SlowCleared(usize),
    /// To `Hints`.
    Hints(HintsReport),
    /// To `HintsFor`, `HintsReplay` and `HintsDrop`: how many hints there were.
    HintsCount(u64),
    /// To `Repairs`.
    Repairs(RepairReport),
    /// To `RepairRun`: how many comparisons will run; to `RepairStop`: how many were cancelled.
    RepairCount(usize),
    /// To `Ring`: the change runs in the background.
    RingRequested,
    /// To `TakeOver`: the sockets follow, then the connections of clients. The stream ends when the ports and files of
    /// the process are free, at the latest with the process.
    TakenOver,
    /// To `RingPlan`.
    RingPlan(RingPlan),
    /// To `RingOwners`.
    RingOwners(KeyOwners),
    /// To `Get`.
    Value(Option<ByteBuf>),
    /// To `Get`, of a collection: its entries. Each field of a hash is followed by its value, each member of a sorted set
    /// by its score.
    Collection(Kind, Vec<ByteBuf>),
    /// To `Set`.
    Written,
    /// To `Delete`: whether there was a value.
    Deleted(bool),
    /// To a request that failed or cannot be decoded.
    Error(String),
    /// To `RingLoss`.
    RingLoss(RingLoss),
    /// To `Addresses`.
    Addresses(Vec<ListenAddress>),
    /// To `ValueLimit`.
    ValueLimit(u64),
    /// To `Started`.
    Started(bool),
    /// Whether the node has joined.
    Joined(bool),
    /// How far the node has left.
    Departure(Departure),
    /// To `Top`.
    Top(TopSample),
}

/// Starts the server; it runs until the tasks of the environment end.
pub fn serve(path: &Path, desk: AdminDesk, env: &Env) -> io::Result<()> {
    let listener = bind_unix(path, SOCKET_MODE)?;
    let tasks = env.tasks.clone();
    let places = Arc::new(Semaphore::new(SESSIONS_MAX));
    let turns = Arc::new(Semaphore::new(1));
    env.tasks.spawn_named("the admin listener", async move {
        loop {
            // The semaphore is never closed. Connections over the limit are accepted later.
            let place = Arc::clone(&places).acquire_owned().await;
            match listener.accept().await {
                Ok((stream, _)) => {
                    let desk = desk.clone();
                    let turns = Arc::clone(&turns);
                    tasks.spawn_for_client(async move {
                        let _place = place;
                        match timeout(SESSION_MAX, talk(stream, &desk, &turns)).await {
                            Ok(Ok(())) => {}
                            Ok(Err(error)) => debug!(%error, "admin connection lost"),
                            Err(_) => debug!("an admin connection stayed open for too long"),
                        }
                    });
                }
                Err(error) => {
                    warn!(%error, "cannot accept an admin connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    });
    Ok(())
}

/// Sends a request to a node and waits for its reply. Blocks the thread.
pub fn ask(mut stream: impl Read + Write, request: &AdminRequest) -> io::Result<AdminReply> {
    stream.write_all(&framed(encode_named(request))?)?;
    let mut length = [0; LENGTH_BYTES];
    stream.read_exact(&mut length)?;
    let mut body = vec![0; checked_length(length)?];
    stream.read_exact(&mut body)?;
    decode(&body)
}

/// Sends a request to a node through its socket and waits for its reply.
pub fn ask_async<'f>(
    stream: &'f mut UnixStream,
    request: &'f AdminRequest,
) -> BoxFuture<'f, io::Result<AdminReply>> {
    Box::pin(async move {
        stream.write_all(&framed(encode_named(request))?).await?;
        let mut length = [0; LENGTH_BYTES];
        stream.read_exact(&mut length).await?;
        let mut body = vec![0; checked_length(length)?];
        stream.read_exact(&mut body).await?;
        decode(&body)
    })
}

impl AdminService for AdminDesk {
    fn answer(self: Arc<Self>, request: Vec<u8>) -> AdminAnswer {
        Box::pin(async move { answer_encoded(&request, &self).await })
    }
}

async fn answer_encoded(request: &[u8], desk: &AdminDesk) -> Vec<u8> {
    let reply = match decode(request) {
        Ok(request) => answer(request, desk).await,
        Err(error) => AdminReply::Error(format!("not an admin request: {error}")),
    };
    encode_named(&reply)
}

/// Encodes a request for [`quorate_net::call_node`].
#[must_use]
pub fn encode_request(request: &AdminRequest) -> Vec<u8> {
    encode_named(request)
}

/// Decodes the reply that [`quorate_net::call_node`] has returned.
pub fn decode_reply(body: &[u8]) -> io::Result<AdminReply> {
    decode(body)
}

/// Serves one connection. `turns` allows one long message at a time, for all connections together.
async fn talk(mut stream: UnixStream, desk: &AdminDesk, turns: &Semaphore) -> io::Result<()> {
    // A value, its key and the rest of the message.
    let message_bytes_max = desk.resp.value_bytes_max() + 2 * SHORT_BYTES_MAX;
    loop {
        let mut length = [0; LENGTH_BYTES];
        // The client has closed the connection, or is idle: then it must make room for others.
        let Ok(Ok(_)) = timeout(IDLE_MAX, stream.read_exact(&mut length)).await else {
            return Ok(());
        };
        let length = checked_length(length)?;
        let exchange = async {
            let mut turn = None;
            if length > SHORT_BYTES_MAX {
                // The semaphore is never closed.
                turn = turns.acquire().await.ok();
            }
            let mut message = (&mut stream).take(length as u64);
            if length > message_bytes_max {
                tokio::io::copy(&mut message, &mut tokio::io::sink()).await?;
                let error = AdminReply::Error(
                    "the request is too long: its value exceeds max_value_bytes".to_owned(),
                );
                stream.write_all(&framed(encode_named(&error))?).await?;
                return Ok(false);
            }
            let mut body = Vec::new();
            // It grows with the bytes received, whatever length was announced.
            message.read_to_end(&mut body).await?;
            // Long requests are not decoded twice.
            if turn.is_none() && matches!(decode(&body), Ok(AdminRequest::TakeOver)) {
                let supervisor = Supervisor::of(std::process::id());
                let reply = supervisor.map_or(AdminReply::TakenOver, |by| {
                    AdminReply::Error(by.advice().to_owned())
                });
                stream.write_all(&framed(encode_named(&reply))?).await?;
                return Ok(supervisor.is_none());
            }
            if turn.is_none() && matches!(decode(&body), Ok(AdminRequest::Get { .. })) {
                turn = turns.acquire().await.ok();
            }
            let reply = framed(answer_encoded(&body, desk).await)?;
            stream.write_all(&reply).await?;
            drop(turn);
            Ok::<_, io::Error>(false)
        };
        // A request that has begun has more time than an idle connection.
        if timeout(EXCHANGE_MAX, exchange).await?? {
            return desk.takeover.hand_over(stream).await;
        }
    }
}

async fn answer(request: AdminRequest, desk: &AdminDesk) -> AdminReply {
    let AdminDesk { status, resp, .. } = desk;
    if let Some(reply) = about_proxy(&request, status).await {
        return reply;
    }
    match request {
        AdminRequest::Doctor => AdminReply::Doctor(desk.doctor.examine().await),
        AdminRequest::Ready => readiness(status),
        AdminRequest::Drain {
            is_stopping,
            keeps_quorums,
        } => on_drain(is_stopping, keeps_quorums, status).await,
        AdminRequest::Memory => AdminReply::Memory(resp.memory_report()),
        AdminRequest::Top => AdminReply::Top(top::sample(status, resp).await),
        AdminRequest::Slow { count } => AdminReply::Slow(resp.slow_entries(count)),
        AdminRequest::SlowClear => AdminReply::SlowCleared(resp.clear_slow_entries()),
        AdminRequest::RingStatus => AdminReply::RingStatus(RingStatus {
            older: desk.doctor.older_protocols(),
            ..status.ring().await
        }),
        AdminRequest::RingStaleness => {
            let coordinator = &status.coordinator;
            let report = coordinator.staleness().report(coordinator.node().quorum);
            AdminReply::RingStaleness(report)
        }
        AdminRequest::Hints => AdminReply::Hints(status.hints()),
        AdminRequest::HintsFor { node } => on_hints(&node, status, |_, _| {}),
        AdminRequest::HintsReplay { node } => {
            on_hints(&node, status, |handoff, home| _ = handoff.replay_now(home))
        }
        AdminRequest::HintsDrop { node } => {
            on_hints(&node, status, |handoff, home| _ = handoff.drop_all(home))
        }
        AdminRequest::Repairs => AdminReply::Repairs(status.repairs()),
        AdminRequest::RepairRun { partition, peer } => {
            on_repair(partition, peer.as_deref(), status)
        }
        AdminRequest::RepairStop => AdminReply::RepairCount(status.anti_entropy.cancel_wanted()),
        AdminRequest::Ring(request) => {
            let changed = status.ring_admin().change_ring(request).await;
            or_error(changed, |()| AdminReply::RingRequested)
        }
        AdminRequest::RingLoss(names) => {
            AdminReply::RingLoss(status.ring_admin().ring_loss(&names))
        }
        AdminRequest::ValueLimit => AdminReply::ValueLimit(desk.resp.value_bytes_max() as u64),
        AdminRequest::Started => AdminReply::Started(*status.has_started.borrow()),
        AdminRequest::Joined => AdminReply::Joined(status.has_joined()),
        AdminRequest::Depart => AdminReply::Departure(status.ring_admin().depart().await),
        AdminRequest::Addresses => AdminReply::Addresses(desk.addresses.clone()),
        AdminRequest::TakeOver => AdminReply::Error(TAKE_OVER_HERE.to_owned()),
        AdminRequest::RingPlan(request) => {
            let planned = status.ring_admin().plan_ring(request).await;
            or_error(planned, AdminReply::RingPlan)
        }
        AdminRequest::RingOwners { key } => {
            let owners = check_key_name(key.as_bytes()).map(|()| status.owners(&key));
            or_error(owners, AdminReply::RingOwners)
        }
        AdminRequest::Get { key } => carry_out(key, Action::Get, desk).await,
        AdminRequest::Delete { key } => carry_out(key, Action::Delete, desk).await,
        AdminRequest::Set { key, value, ttl_ms } => {
            let value = Bytes::from(value);
            let expiry = ttl_ms.map(|ms| Duration::from_millis(ms).into());
            carry_out(key, Action::set(value, expiry), desk).await
        }
    }
}

async fn on_drain(is_stopping: bool, keeps_quorums: bool, status: &NodeStatus) -> AdminReply {
    let begins = is_stopping && !status.is_stopping.load(Ordering::Relaxed);
    let coordinator = &status.coordinator;
    if begins
        && keeps_quorums
        && let Err(why) = check_drain(
            &coordinator.view(),
            coordinator.node().quorum,
            &status.self_id,
        )
    {
        return AdminReply::Error(why.to_string());
    }
    status.drain(is_stopping).await;
    AdminReply::Drained
}

fn readiness(status: &NodeStatus) -> AdminReply {
    AdminReply::Ready(status.readiness().err().map(|why| why.to_string()))
}

fn or_error<T, E: ToString>(
    result: Result<T, E>,
    reply: impl FnOnce(T) -> AdminReply,
) -> AdminReply {
    match result {
        Ok(done) => reply(done),
        Err(error) => AdminReply::Error(error.to_string()),
    }
}

const TAKE_OVER_HERE: &str =
    "only a process on the same machine can take over, through the admin socket";

/// Carries out one operation on a key, as for a client.
async fn carry_out(key: Vec<u8>, action: Action, desk: &AdminDesk) -> AdminReply {
    let status = &desk.status;
    let is_sloppy = desk.resp.is_sloppy(&key);
    let key = Database::default().key(&key).into_owned();
    if let Err(error) = check_key(&key) {
        return AdminReply::Error(error.to_string());
    }
    let request = Request {
        key: Bytes::from(key),
        action,
        level: quorate_core::model::Level::Quorum,
        is_sloppy,
    };
    match status.coordinator.run(vec![request]).await.outcomes.pop() {
        Some(outcome) => reply_to(outcome, status.coordinator.node().ring_time()),
        None => AdminReply::Error("the node returned no result".to_owned()),
    }
}

/// The reply to an operation on a key.
pub fn reply_to(outcome: Outcome, now: Millis) -> AdminReply {
    match outcome {
        Outcome::Value(value) => AdminReply::Value(value.map(ByteBuf::from)),
        Outcome::Collection(kind, value) => {
            let text = |part: Part<'_>| match part {
                Part::Pair => ByteBuf::new(),
                Part::Bytes(bytes) => ByteBuf::from(bytes),
                Part::Score(text) | Part::Text(text) => ByteBuf::from(text),
            };
            let held = Held {
                value,
                kind,
                expires_at: None,
            };
            match held.without_expired_fields(now) {
                Some(Held { value, kind, .. }) => {
                    let shown = Shown::of_value(kind, &value);
                    AdminReply::Collection(kind, shown.parts(false).map(text).collect())
                }
                None => AdminReply::Value(None),
            }
        }
        Outcome::Large(large) => {
            let value = large.value().clone();
            reply_to(Outcome::Collection(large.entries().kind(), value), now)
        }
        Outcome::Written => AdminReply::Written,
        Outcome::Deleted(existed) => AdminReply::Deleted(existed),
        Outcome::Failed(error) => AdminReply::Error(error.to_string()),
        // No admin request has such a result.
        Outcome::Summary(_)
        | Outcome::WrongType
        | Outcome::Answered(_)
        | Outcome::Expiry { .. }
        | Outcome::Updated(_) => {
            AdminReply::Error("the node returned a result of the wrong kind".to_owned())
        }
    }
}

fn on_repair(partition: Option<u16>, peer: Option<&str>, status: &NodeStatus) -> AdminReply {
    let view = status.coordinator.view();
    let partition = partition.map(PartitionId);
    let own = status.self_id.tag();
    if let Some(partition) = partition {
        let count = view.params().partitions.count();
        if u32::from(partition.0) >= count {
            let last = count - 1;
            return AdminReply::Error(format!(
                "there is no partition {partition}, the last one is {last}"
            ));
        }
        if !view.homes(partition).contains(&own) {
            return AdminReply::Error(format!(
                "{} is no home of partition {partition}: run this on one of its home nodes",
                status.self_id
            ));
        }
    }
    let members = view.members().iter();
    let mut others = members.filter(|member| member.tag != own);
    let tag = match peer {
        None => None,
        Some(name) => match others.find(|member| *member.id.as_str() == *name) {
            Some(member) if member.reachable => Some(member.tag),
            Some(_) => return AdminReply::Error(format!("node `{name}` cannot be reached now")),
            None => {
                return AdminReply::Error(format!("there is no other node `{name}` in the ring"));
            }
        },
    };
    AdminReply::RepairCount(status.anti_entropy.want(partition, tag))
}

/// The reply to a request for the hints or the repair of a proxy, which holds no data.
async fn about_proxy(request: &AdminRequest, status: &NodeStatus) -> Option<AdminReply> {
    let (name, reply) = match request {
        AdminRequest::HintsFor { node }
        | AdminRequest::HintsReplay { node }
        | AdminRequest::HintsDrop { node } => (node, AdminReply::HintsCount(0)),
        AdminRequest::RepairRun { peer, .. } => (peer.as_ref()?, AdminReply::RepairCount(0)),
        _ => return None,
    };
    let view = status.coordinator.view();
    let mut proxies = status.all_proxies().await.into_iter();
    let is_listed = proxies
        .any(|proxy| proxy.node.id.as_str() == name && view.member(proxy.node.tag).is_none());
    (is_listed || status.is_proxy(name)).then_some(reply)
}

/// Calls `act` for a node if there are hints for it. Replies with their number; zero is no error.
fn on_hints(node: &str, status: &NodeStatus, act: impl FnOnce(&Handoff, NodeTag)) -> AdminReply {
    let view = status.coordinator.view();
    let hints = status.hints().homes.into_iter();
    let hints = hints.into_iter().find(|home| home.node == node);
    let member = node.parse::<NodeId>().ok().map(|id| id.tag());
    let member = member.filter(|&tag| view.member(tag).is_some());
    // A node that is no longer in the ring is named by its number, and is only known if there are hints for it.
    let former = || u64::from_str_radix(node, 16).ok().map(NodeTag);
    let Some(home) = member.or_else(|| hints.as_ref().and_then(|_| former())) else {
        return AdminReply::Error(format!("there is no node `{node}` in the ring"));
    };
    let Some(hints) = hints else {
        return AdminReply::HintsCount(0);
    };
    act(&status.handoff, home);
    AdminReply::HintsCount(hints.count)
}

fn framed(body: Vec<u8>) -> io::Result<Vec<u8>> {
    let length = u32::try_from(body.len()).map_err(io::Error::other)?;
    Ok([&length.to_le_bytes(), &body[..]].concat())
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> io::Result<T> {
    msgpack::decode(body).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

fn checked_length(length: [u8; LENGTH_BYTES]) -> io::Result<usize> {
    let bytes = u32::from_le_bytes(length) as usize;
    if bytes > MESSAGE_BYTES_MAX {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "an admin message is too long",
        ));
    }
    Ok(bytes)
}

const LENGTH_BYTES: usize = 4;
/// Enough for a key and a value of the largest `max_value_bytes`.
const MESSAGE_BYTES_MAX: usize = 600 * 1024 * 1024;
/// Only the user and the group of the node may administer it.
const SOCKET_MODE: u32 = 0o660;
const SESSION_MAX: Duration = Duration::from_secs(3_600);
const SESSIONS_MAX: usize = 64;
/// The service manager kills a node whose admin socket does not answer for 20 s (`WatchdogSec`): idle clients must
/// not occupy all places for that long.
const IDLE_MAX: Duration = Duration::from_secs(5);
const EXCHANGE_MAX: Duration = Duration::from_secs(120);
/// Longer than any message without a value.
const SHORT_BYTES_MAX: usize = 64 * 1024;
/// Memory limit of all admin messages, for values of this length: one short message for each connection, and a long
/// one with its copies.
#[must_use]
pub const fn messages_bytes_max(value_bytes_max: usize) -> usize {
    SESSIONS_MAX * SHORT_BYTES_MAX + 3 * value_bytes_max
}

const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

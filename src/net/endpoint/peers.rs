//! The connected peers, with at most one connection for each.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use bytes::Bytes;
use quinn::{Connection, VarInt};
use rustls::pki_types::CertificateDer;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

use crate::lane::{Frames, LaneQueue};
use crate::quic::tls::{negotiated, peer_chain};
use crate::transport::Lane;
use crate::trust::CertificateFacts;
use quorate_core::model::{Millis, NodeId, NodeTag, lock, read_lock, write_lock};
use quorate_core::wire::WIRE_VERSION_OLDEST;

/// Statistics of the connection to a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerFacts {
    /// The peer.
    pub id: NodeId,
    /// The smoothed round-trip time.
    pub round_trip: Duration,
    /// Packets lost on the way to it.
    pub lost_packets: u64,
    /// Packets sent to it.
    pub sent_packets: u64,
    /// When the peer's certificate expires.
    pub certificate_until: Option<Millis>,
}

/// An open, authenticated connection to a peer.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) id: NodeId,
    pub(crate) connection: Connection,
    /// The newest wire version that both sides have.
    pub(crate) wire_version: u32,
    /// Which of the two nodes dialled.
    pub(crate) dialler: NodeTag,
    pub(crate) since: Instant,
    /// The generation of this node's certificate that it uses.
    pub(crate) generation: u64,
    /// A new connection is being opened to replace it.
    pub(super) is_replaced: AtomicBool,
    has_ended: AtomicBool,
    /// Unique in this process.
    pub(super) number: u64,
    /// Whether the connection is on the list of those on which calls may be waiting.
    pub(super) is_busy: AtomicBool,
    pub(super) probed: Notify,
    /// How many of the bytes that it has sent are in the metrics.
    pub(super) counted_bytes: AtomicU64,
    /// Whether this connection is or was the one chosen for its peer. Until then its requests are served, but its gossip is
    /// ignored.
    pub(super) is_adopted: AtomicBool,
    /// The peer belongs to another ring, so it gets no requests: its replies must count in no quorum.
    pub(super) is_of_other_ring: AtomicBool,
    pub(crate) gossip: mpsc::Sender<Bytes>,
    /// The peer's port for second connections. 0: not known.
    background_port: AtomicU16,
    /// The second connection, if this is a first one.
    pub(crate) second: Mutex<Second>,
    foreground: Arc<LaneQueue>,
    large: Arc<LaneQueue>,
    bulk: Arc<LaneQueue>,
}

/// The second connection to a peer, which this node has dialled.
#[derive(Debug)]
pub(crate) enum Second {
    /// There is none.
    Closed {
        /// The second connection is not dialled before this time.
        dial_after: Instant,
    },
    Open {
        link: Arc<Link>,
        used_at: Instant,
    },
}

/// How a connection was made.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Opened {
    /// Which of the two nodes dialled.
    pub(crate) dialler: NodeTag,
    pub(crate) since: Instant,
    /// The generation of this node's certificate that it uses.
    pub(crate) generation: u64,
}

impl Link {
    pub(crate) fn new(
        id: NodeId,
        connection: Connection,
        made: Opened,
        frame_bytes_max: usize,
        frames: &Arc<Frames>,
    ) -> (Self, mpsc::Receiver<Bytes>) {
        static NUMBERS: AtomicU64 = AtomicU64::new(0);
        let (gossip, outbox) = mpsc::channel(GOSSIP_QUEUE_MAX);
        let lane = || LaneQueue::new(frame_bytes_max, Arc::clone(frames));
        let foreground = lane();
        let large = lane();
        let bulk = lane();
        (
            Self {
                id,
                wire_version: negotiated(&connection)
                    .map_or(WIRE_VERSION_OLDEST, |agreed| agreed.wire_version),
                connection,
                dialler: made.dialler,
                since: made.since,
                generation: made.generation,
                is_replaced: AtomicBool::new(false),
                has_ended: AtomicBool::new(false),
                number: NUMBERS.fetch_add(1, Ordering::Relaxed),
                is_busy: AtomicBool::new(false),
                probed: Notify::new(),
                counted_bytes: AtomicU64::new(0),
                is_adopted: AtomicBool::new(false),
                is_of_other_ring: AtomicBool::new(false),
                gossip,
                background_port: AtomicU16::new(0),
                second: Mutex::new(Second::Closed {
                    dial_after: made.since,
                }),
                foreground,
                large,
                bulk,
            },
            outbox,
        )
    }

    /// Makes sure that the connection is closed soon if its peer is gone.
    pub(super) fn probe(&self) {
        self.probed.notify_one();
    }

    pub(crate) const fn lane(&self, lane: Lane) -> &Arc<LaneQueue> {
        match lane {
            Lane::Foreground => &self.foreground,
            // Large frames use the second connection as soon as there is one, which leaves this stream to medium ones.
            Lane::Medium | Lane::Large => &self.large,
            Lane::Bulk => &self.bulk,
        }
    }

    pub(crate) const fn lanes(&self) -> [&Arc<LaneQueue>; 3] {
        [&self.foreground, &self.large, &self.bulk]
    }

    /// Whether no call waits for a response from the peer.
    pub(crate) fn is_idle(&self) -> bool {
        let is_second_idle = match &*lock(&self.second) {
            Second::Closed { .. } => true,
            Second::Open { link, .. } => link.is_idle(),
        };
        is_second_idle && self.lanes().into_iter().all(|lane| lane.is_idle())
    }

    pub(crate) fn is_open(&self) -> bool {
        self.connection.close_reason().is_none()
    }

    /// Whether the peer has closed it because it stops.
    pub(super) fn has_goodbye(&self) -> bool {
        matches!(
            self.connection.close_reason(),
            Some(quinn::ConnectionError::ApplicationClosed(close)) if close.error_code == CloseCode::Shutdown.into()
        )
    }

    /// Whether the connection has ended. This notices the end a moment later than [`Link::is_open`], but does not wait for
    /// the thread that runs the connection.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }

    pub(super) fn has_second(&self) -> bool {
        matches!(&*lock(&self.second), Second::Open { link, .. } if !link.has_ended())
    }

    pub(crate) fn background_port(&self) -> Option<u16> {
        let port = self.background_port.load(Ordering::Relaxed);
        (port != 0).then_some(port)
    }

    pub(super) fn set_background_port(&self, port: u16) {
        self.background_port.store(port, Ordering::Relaxed);
    }

    /// The certificate chain of the peer.
    pub(crate) fn chain(&self) -> Vec<CertificateDer<'static>> {
        peer_chain(&self.connection)
    }

    pub(crate) fn facts(&self) -> PeerFacts {
        let chain = self.chain();
        let facts = chain.first().map(|der| CertificateFacts::from_der(der));
        let path = self.connection.stats().path;
        PeerFacts {
            id: self.id.clone(),
            round_trip: self.connection.rtt(),
            lost_packets: path.lost_packets,
            sent_packets: path.sent_packets,
            certificate_until: facts.and_then(|facts| Some(facts.ok()?.not_after)),
        }
    }

    pub(crate) fn close(&self, code: CloseCode) {
        // The first reason is the one that matters.
        if self.is_open() {
            self.connection.close(code.into(), code.text().as_bytes());
        }
        self.on_closed();
    }

    /// Fails the calls that still wait, and closes the second connection.
    pub(super) fn on_closed(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
        self.lanes().into_iter().for_each(|lane| lane.close());
        let closed = Second::Closed {
            dial_after: self.since,
        };
        let second = std::mem::replace(&mut *lock(&self.second), closed);
        if let Second::Open { link, .. } = second {
            link.close(CloseCode::Shutdown);
        }
    }
}

/// Why this node closed a connection. Sent to the peer, which logs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloseCode {
    Shutdown = 0,
    Duplicate = 1,
    NotAdmitted = 2,
    Malformed = 3,
    Silent = 4,
    /// Another node of this name runs already.
    NameInUse = 5,
}

impl CloseCode {
    pub(crate) const fn text(self) -> &'static str {
        match self {
            Self::Shutdown => "shutting down",
            Self::Duplicate => "another connection to this node is in use",
            Self::NotAdmitted => "not admitted",
            Self::Malformed => "malformed frame",
            Self::Silent => "no response",
            Self::NameInUse => "another node has this name",
        }
    }
}

impl From<CloseCode> for VarInt {
    fn from(code: CloseCode) -> Self {
        Self::from_u32(code as u32)
    }
}

/// The connections of a node, by peer.
#[derive(Debug)]
pub(crate) struct Peers {
    links: RwLock<BTreeMap<NodeTag, Arc<Link>>>,
    published: watch::Sender<Arc<BTreeMap<NodeId, SocketAddr>>>,
}

impl Peers {
    pub(crate) fn new() -> Self {
        Self {
            links: RwLock::default(),
            published: watch::Sender::default(),
        }
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Arc<BTreeMap<NodeId, SocketAddr>>> {
        self.published.subscribe()
    }

    pub(crate) fn link(&self, to: NodeTag) -> Option<Arc<Link>> {
        // std RwLock: never held across an await.
        read_lock(&self.links).get(&to).cloned()
    }

    pub(super) fn link_at(&self, addr: SocketAddr) -> Option<Arc<Link>> {
        let links = read_lock(&self.links);
        links
            .values()
            .find(|link| link.connection.remote_address() == addr)
            .cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Link>> {
        read_lock(&self.links).values().cloned().collect()
    }

    pub(super) fn is_in_use(&self, link: &Arc<Link>) -> bool {
        self.link(link.id.tag())
            .is_some_and(|present| Arc::ptr_eq(&present, link))
    }

    /// An open connection to a node of the same name at another address. There may be two such nodes, or one that has
    /// several addresses or has just moved.
    pub(super) fn namesake(&self, new: &Link) -> Option<Arc<Link>> {
        self.link(new.id.tag()).filter(|old| {
            let is_race =
                new.since.duration_since(old.since) < RACE_WINDOW && old.dialler != new.dialler;
            old.id == new.id
                && old.is_open()
                && !is_race
                && old.connection.remote_address() != new.connection.remote_address()
        })
    }

    /// Makes this the connection to its peer, or keeps the existing one. If there are two, returns
    /// the one that is not used any more.
    ///
    /// When two nodes dial each other at the same time, both keep the connection that was dialled
    /// by the node with the smaller tag. When the existing connection is older than that, the peer
    /// has lost it without this node noticing, or is replacing it: then the new one is used.
    ///
    /// Fails with the name of another peer that has the same tag and is connected: requests for one would reach the
    /// other.
    pub(crate) fn adopt(&self, link: &Arc<Link>) -> Result<Option<Arc<Link>>, NodeId> {
        let tag = link.id.tag();
        let mut links = write_lock(&self.links);
        if let Some(old) = links.get(&tag) {
            let is_race = link.since.duration_since(old.since) < RACE_WINDOW;
            let is_open = old.is_open();
            if is_open && old.id != link.id {
                return Err(old.id.clone());
            }
            if is_race && is_open && old.dialler != link.dialler && old.dialler < link.dialler {
                return Ok(Some(Arc::clone(link)));
            }
        }
        let old = links.insert(tag, Arc::clone(link));
        drop(links);
        self.publish();
        Ok(old)
    }

    /// Removes a connection that has ended, if it is still the one in use.
    pub(crate) fn forget(&self, link: &Arc<Link>) {
        let tag = link.id.tag();
        let mut links = write_lock(&self.links);
        if links
            .get(&tag)
            .is_some_and(|present| Arc::ptr_eq(present, link))
        {
            links.remove(&tag);
            drop(links);
            self.publish();
        }
    }

    fn publish(&self) {
        let links = read_lock(&self.links);
        let connected = links
            .values()
            .map(|link| (link.id.clone(), link.connection.remote_address()))
            .collect();
        // Published while the lock is held, so that an older state never replaces a newer one.
        self.published.send_replace(Arc::new(connected));
    }
}

/// More than a handshake takes: two connections that were dialled at the same time are both ready
/// within this time.
pub(super) const RACE_WINDOW: Duration = Duration::from_secs(2);
/// A connection that was replaced is closed after this time at the latest. Requests that still wait then have timed out.
pub(super) const RETIRED_MAX: Duration = Duration::from_secs(10);
/// A gossip round sends a few messages to a peer. If more than this are queued, they are outdated
/// anyway.
const GOSSIP_QUEUE_MAX: usize = 64;

//! The network between simulated nodes: every delay, loss and duplicate is derived from the seed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate::app::Node;
use quorate::env::SeededRng;
use quorate::model::{NodeTag, RecordRef};
use quorate::net::{
    CallError, DialError, Dialler, Lane, Operations, PeerService, ReplySink, Response, Transport,
};
use quorate::node::coordinator::Coordinator;
use quorate::store::Store;
use quorate::wire::{
    Answer, FrameReader, LENGTH_BYTES, Operation, RequestHeader, ResponseHeader, WireRecord, call,
    finish_frame, split_frame, start_frame,
};
use tokio::time::{Instant, sleep, timeout_at};

use super::capacity::Capacities;
use super::mishaps::{Hold, Mishaps};
use crate::breakage::Breakage;
use crate::broken::{
    Cache, LatestReplies, Sent, Served, broken_call, broken_request, broken_response, broken_serve,
    delete_plainly, has_to_wait, made_up, made_up_permit, stand_in_as_home,
};
use crate::cluster::now;
use crate::newer::{BelowFloor, Newer};
use crate::{pages, previous};

/// A network that loses, delays, duplicates and reorders messages as the seed decides. Clones share it.
#[derive(Clone)]
pub(crate) struct Network(Arc<Mutex<State>>);

pub(crate) struct State {
    rng: SeededRng,
    peers: BTreeMap<NodeTag, Peer>,
    clients: BTreeSet<NodeTag>,
    /// How each native client learns the oldest wire version of its connections.
    version_reports: BTreeMap<NodeTag, Box<dyn Fn(u32) + Send>>,
    /// Who listens where.
    pub(crate) addresses: BTreeMap<String, NodeTag>,
    /// The node on whose machine each sidecar runs. They are cut off together.
    pub(crate) hosts: BTreeMap<NodeTag, NodeTag>,
    /// From, to: all messages are lost.
    cut_links: BTreeSet<(NodeTag, NodeTag)>,
    /// How much longer a message takes on these links.
    slow_links: BTreeMap<(NodeTag, NodeTag), Duration>,
    /// When the replies that were last sent ahead on each link arrive.
    replies_arrive: BTreeMap<(NodeTag, NodeTag), Instant>,
    /// From, to: the sender believes that there is no connection.
    believed_away: BTreeSet<(NodeTag, NodeTag)>,
    /// Nodes that are dead for good: nobody has a connection to them.
    dead: BTreeSet<NodeTag>,
    pub(crate) weather: Weather,
    capacities: Capacities,

    pub(crate) breakage: Option<Breakage>,
    /// Versions by the node that sent them first, for breakages of repairs.
    first_sent: BTreeMap<Vec<u8>, NodeTag>,
    cache: Cache,
    latest: LatestReplies,
    /// The version of the ring that each node knows, for breakages of ring changes.
    rings: BTreeMap<NodeTag, u64>,
    trace: DefaultHasher,
    started: Instant,
    pub(crate) messages: u64,
    /// Of requests and their responses, without gossip.
    pub(crate) bytes: usize,
    /// The most of these in one call.
    pub(crate) longest_call: usize,

    /// The requests that were sent. `None`: they are not kept.
    pub(crate) calls: Option<Vec<(Sent, Bytes)>>,
    /// See [`Newer`]. `None`: they are not counted.
    pub(crate) newer_dropped: Option<usize>,
    /// See [`BelowFloor`]. `None`: they are not counted.
    pub(crate) taken_below_floor: Option<usize>,
    /// The requests of these nodes about these keys are lost.
    pub(crate) lost_keys: BTreeSet<(NodeTag, Bytes)>,
    /// The requests that copy and repair are lost from the first of each pair to the second.
    pub(crate) lost_bulk: BTreeSet<(NodeTag, NodeTag)>,
    /// This node gets no replies about the decision records of terms.
    pub(crate) in_doubt: Option<NodeTag>,
    pub(crate) mishaps: Option<Mishaps>,
    pub(crate) holds: Vec<Hold>,
    /// Requests are never duplicated, as over QUIC.
    is_once: bool,
}

struct Peer {
    coordinator: Coordinator,
    store: Arc<Store>,
    /// Its limit, in bytes.
    memory: Option<u64>,
    service: Arc<dyn PeerService>,
    client_service: Arc<dyn PeerService>,
    /// Increases with each start of the node. An instance with another epoch is dead.
    epoch: u64,
    is_up: bool,
    is_paused: bool,
    slow: Duration,
    wire_version: u32,
}

/// The conditions on all links.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Weather {
    pub(crate) loss: f64,
    /// In addition, of the requests that copy and repair.
    pub(crate) bulk_loss: f64,
    /// Of the pages of a copy, which arrive without their records.
    pub(crate) page_loss: f64,
    pub(crate) duplication: f64,
    pub(crate) delay_ms: u64,
    pub(crate) jitter_ms: u64,
    /// The share of messages whose jitter is up to [`STRAGGLER_MS`] instead, so that whole requests overtake them.
    pub(crate) stragglers: f64,
}

impl Weather {
    pub(crate) const USUAL: Self = Self::losing(0.002);

    /// The usual conditions, but this share of the messages is lost.
    pub(crate) const fn losing(loss: f64) -> Self {
        Self {
            loss,
            bulk_loss: 0.0,
            page_loss: 0.0,
            duplication: 0.002,
            delay_ms: 1,
            jitter_ms: 3,
            stragglers: 0.0,
        }
    }
}

/// The transport of one node, valid until that node restarts.
#[derive(Clone)]
pub(crate) struct SimTransport {
    network: Network,
    from: NodeTag,
    epoch: u64,
}

impl Network {
    pub(crate) fn new(seed: u64, breakage: Option<Breakage>) -> Self {
        Self(Arc::new(Mutex::new(State {
            lost_keys: BTreeSet::new(),
            lost_bulk: BTreeSet::new(),
            in_doubt: None,
            mishaps: None,
            holds: Vec::new(),
            is_once: false,
            calls: None,
            rng: SeededRng::from_seed(seed ^ 0x006e_6574),
            peers: BTreeMap::new(),
            clients: BTreeSet::new(),
            version_reports: BTreeMap::new(),
            addresses: BTreeMap::new(),
            hosts: BTreeMap::new(),
            cut_links: BTreeSet::new(),
            slow_links: BTreeMap::new(),
            replies_arrive: BTreeMap::new(),
            believed_away: BTreeSet::new(),
            dead: BTreeSet::new(),
            weather: Weather::USUAL,
            capacities: Capacities::default(),
            breakage,
            first_sent: BTreeMap::new(),
            cache: Cache::default(),
            latest: LatestReplies::default(),
            rings: BTreeMap::new(),
            trace: DefaultHasher::new(),
            started: now(),
            messages: 0,
            bytes: 0,
            longest_call: 0,

            newer_dropped: None,
            taken_below_floor: None,
        })))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn capacities(&self) -> Capacities {
        self.lock().capacities.clone()
    }

    /// A node has started.
    pub(crate) fn connect(&self, tag: NodeTag, epoch: u64, node: &Node) {
        let peer = Peer {
            service: node.peer_server.clone(),
            client_service: node.client_server.clone(),
            coordinator: node.status.coordinator.clone(),
            store: Arc::clone(&node.status.store),
            memory: node.status.replica.memory().bytes(),
            epoch,
            is_up: true,
            is_paused: false,
            slow: Duration::ZERO,
            wire_version: node.status.replica.versions.own(),
        };
        let mut state = self.lock();
        state.peers.insert(tag, peer);
        state.report_oldest();
    }

    /// Lets a running node count as one of the previous release, or of this one.
    pub(crate) fn set_previous(&self, tag: NodeTag, is_previous: bool) {
        let mut state = self.lock();
        state.peers.get_mut(&tag).unwrap().wire_version = match is_previous {
            true => previous::WIRE_VERSION,
            false => quorate::wire::WIRE_VERSION,
        };
        state.report_oldest();
    }

    /// The transport for a node with this epoch.
    pub(crate) fn transport(&self, from: NodeTag, epoch: u64) -> SimTransport {
        SimTransport {
            network: self.clone(),
            from,
            epoch,
        }
    }

    /// The transport for a native client.
    pub(crate) fn client_transport(&self, client: NodeTag) -> SimTransport {
        self.lock().clients.insert(client);
        self.transport(client, 0)
    }

    /// Marks a node as dead: messages it has sent may still arrive, messages sent to it do not.
    pub(crate) fn kill(&self, tag: NodeTag) {
        self.with(tag, |peer| peer.is_up = false);
    }

    /// From now on calls to a node fail at once, also after [`Self::heal`].
    pub(crate) fn refuse_calls_to(&self, tag: NodeTag) {
        self.lock().dead.insert(tag);
    }

    /// From now on each request arrives at most once.
    pub(crate) fn deliver_once(&self) {
        self.lock().is_once = true;
    }

    pub(crate) fn set_paused(&self, tag: NodeTag, is_paused: bool) {
        self.with(tag, |peer| peer.is_paused = is_paused);
    }

    pub(crate) fn is_paused(&self, tag: NodeTag) -> bool {
        self.lock()
            .peers
            .get(&tag)
            .is_some_and(|peer| peer.is_paused)
    }

    pub(crate) fn set_slow(&self, tag: NodeTag, slow: Duration) {
        self.with(tag, |peer| peer.slow = slow);
    }

    pub(crate) fn set_delay(&self, from: NodeTag, to: NodeTag, delay: Duration) {
        self.lock().slow_links.insert((from, to), delay);
    }

    pub(crate) fn cut(&self, from: NodeTag, to: NodeTag, is_cut: bool) {
        set(&mut self.lock().cut_links, (from, to), is_cut);
    }

    /// Whether both are up and can reach each other.
    pub(crate) fn is_connected(&self, one: NodeTag, other: NodeTag) -> bool {
        let state = self.lock();
        let is_up = |tag| {
            let peer = state.peers.get(&tag);
            peer.is_some_and(|peer: &Peer| peer.is_up && !peer.is_paused)
        };
        let is_cut = state.is_cut(one, other) || state.is_cut(other, one);
        is_up(one) && is_up(other) && !is_cut
    }

    pub(crate) fn believe_away(&self, from: NodeTag, to: NodeTag, is_away: bool) {
        set(&mut self.lock().believed_away, (from, to), is_away);
    }

    /// Ends all faults, except that dead nodes stay dead.
    pub(crate) fn heal(&self) {
        let mut state = self.lock();
        state.cut_links.clear();
        state.slow_links.clear();
        state.believed_away.clear();
        state.lost_keys.clear();
        state.lost_bulk.clear();
        state.in_doubt = None;
        state.mishaps = None;
        state.holds.clear();
        state.weather = Weather::USUAL;
        for peer in state.peers.values_mut() {
            peer.is_paused = false;
            peer.slow = Duration::ZERO;
        }
    }

    /// Adds something to the trace. Two runs of one seed must have the same trace.
    pub(crate) fn note(&self, what: impl Hash) {
        self.lock().note(what);
    }

    /// The trace so far.
    pub(crate) fn trace(&self) -> u64 {
        self.lock().trace.finish()
    }

    fn with(&self, tag: NodeTag, change: impl FnOnce(&mut Peer)) {
        if let Some(peer) = self.lock().peers.get_mut(&tag) {
            change(peer);
        }
    }

    fn is_alive(&self, tag: NodeTag, epoch: u64) -> bool {
        let state = self.lock();
        let peer = state.peers.get(&tag);
        state.clients.contains(&tag) || peer.is_some_and(|peer| peer.is_up && peer.epoch == epoch)
    }

    /// Waits while a node is paused.
    async fn until_running(&self, tag: NodeTag) {
        while self.is_paused(tag) {
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Delivers a request and returns the response. Never completes if either is lost.
    async fn carry(&self, from: NodeTag, to: NodeTag, lane: Lane, request: Bytes) -> Bytes {
        let [is_lost, is_unanswered] = self.lock().loses_by_key(from, &request);
        if !is_lost {
            let response = self.carry_any(from, to, lane, request).await;
            if !is_unanswered {
                return response;
            }
        }
        std::future::pending().await
    }

    async fn carry_any(&self, from: NodeTag, to: NodeTag, lane: Lane, request: Bytes) -> Bytes {
        if let Some(breakage) = self.breakage() {
            crate::broken::offers::on_sent(breakage, self, from, &request);
        }
        let (mut there, mut back) = self.lock().delays(from, to);
        let [late_there, late_back] = self.lock().mishaps_of(&request);
        there += late_there;
        back += late_back;
        if lane == Lane::Foreground {
            there = self.lock().behind_replies(from, to, &request, there);
        }
        let is_older = self.lock().has_older([from, to]);
        if is_older {
            previous::note(previous::check_request(&request));
        }
        let capacities = self.capacities();
        capacities
            .pass([from, to], lane, false, request.len())
            .await;
        sleep(there).await;
        self.until_released([from, to], &request, false).await;
        self.until_running(to).await;
        if lane == Lane::Bulk && self.lock().is_bulk_lost(from, to) {
            return std::future::pending().await;
        }
        let request = self.as_it_arrives(request);
        let newer = self.newer(to, lane, &request);
        let below = self.below_floor(to, &request);
        let Some(response) = self.serve(from, to, lane, &request).await else {
            return std::future::pending().await;
        };
        if let (Some(below), Some(taken)) = (below, &mut self.lock().taken_below_floor) {
            *taken += below.taken();
        }
        if let (Some(newer), Some(dropped)) = (newer, &mut self.lock().newer_dropped) {
            *dropped += newer.dropped();
        }
        if is_older {
            previous::note(previous::check_response(&response));
        }
        self.lock().count_call(request.len() + response.len());
        let response = self.lock().lose_pages(&request, response);
        capacities
            .pass([to, from], lane, true, response.len())
            .await;
        sleep(back).await;
        self.until_released([from, to], &request, true).await;
        self.until_running(from).await;
        if self.lock().is_lost(to, from) {
            return std::future::pending().await;
        }
        response
    }

    fn as_it_arrives(&self, request: Bytes) -> Bytes {
        if self.breakage() == Some(Breakage::RestoreAfterFloorRose) {
            return crate::broken::with_earlier_floors(&request);
        }
        let mishaps = self.lock().mishaps;
        mishaps
            .and_then(|mishaps| mishaps.changed(&request))
            .unwrap_or(request)
    }

    async fn until_released(&self, link: [NodeTag; 2], request: &Bytes, is_response: bool) {
        let has_it = |hold: &Hold| hold.has(link, request, is_response);
        while self.lock().holds.iter().any(has_it) {
            sleep(Duration::from_millis(1)).await;
        }
    }

    async fn serve(
        &self,
        from: NodeTag,
        to: NodeTag,
        lane: Lane,
        request: &Bytes,
    ) -> Option<Bytes> {
        let instead = {
            let state = self.lock();
            if state.is_lost(from, to) {
                let instead = match state.breakage {
                    Some(Breakage::CountStandIns) => state.stand_in(from, to),
                    _ => None,
                };
                Some(instead?)
            } else {
                None
            }
        };
        if let Some(instead) = instead {
            return stand_in_as_home(request, to, &instead).await;
        }
        let (service, breakage) = {
            let mut state = self.lock();
            state.messages += 1;
            let at = state.started.elapsed();
            state.note((at, from.0, to.0, request));
            let peer = state.peers.get(&to).filter(|peer| peer.is_up)?;
            (Arc::clone(state.service_for(from, peer)), state.breakage)
        };
        if breakage == Some(Breakage::DeleteIsPlain)
            && let Some(response) = delete_plainly(self, request).await
        {
            return Some(response);
        }
        let broken;
        let request = match breakage {
            Some(breakage) => {
                broken = broken_request(breakage, request, self.ring(to));
                &broken
            }
            None => request,
        };
        if let Some(breakage) = breakage
            && !has_to_wait(breakage, request)
        {
            let link = Sent { from, to, lane };
            let response = broken_serve(breakage, self, link, request, &service);
            return Some(broken_response(breakage, response));
        }
        let mut out = Vec::new();
        if let Some(late) = service.serve(from, request, &mut out).ok()? {
            out = late.await;
            // The response was delayed, and the node may have died meanwhile.
            let state = self.lock();
            let peer = state.peers.get(&to)?;
            if !peer.is_up || !Arc::ptr_eq(state.service_for(from, peer), &service) {
                return None;
            }
        }
        let response = split_frame(&mut BytesMut::from(&out[..]), usize::MAX).ok()??;
        tracing::trace!(
            "{} ms, {from:?} to {to:?}: {}",
            self.lock().started.elapsed().as_millis(),
            exchange(request, &response).unwrap_or_default()
        );
        Some(match breakage {
            Some(breakage) => broken_response(breakage, response),
            None => response,
        })
    }

    fn newer(&self, at: NodeTag, lane: Lane, request: &Bytes) -> Option<Newer> {
        let state = self.lock();
        state.newer_dropped.filter(|_| lane == Lane::Bulk)?;
        let home = state.peers.get(&at)?;
        Newer::before(request, Arc::clone(&home.store), home.memory?)
    }

    fn below_floor(&self, at: NodeTag, request: &Bytes) -> Option<BelowFloor> {
        let state = self.lock();
        state.taken_below_floor?;
        let store = Arc::clone(&state.peers.get(&at)?.store);
        Some(BelowFloor::before(request, store))
    }

    fn breakage(&self) -> Option<Breakage> {
        self.lock().breakage
    }

    /// Whether another node has sent this value before. Clients write each value once, so the sender has read it.
    pub(crate) fn is_copied(&self, record: WireRecord<'_>, by: NodeTag) -> bool {
        RecordRef::from(record).value.is_some_and(|value| {
            let mut state = self.lock();
            *state.first_sent.entry(value.to_vec()).or_insert(by) != by
        })
    }

    /// A node has learned of the ring with this version.
    pub(crate) fn set_ring(&self, of: NodeTag, version: u64) {
        self.lock().rings.insert(of, version);
    }

    fn ring(&self, of: NodeTag) -> u64 {
        self.lock().rings.get(&of).copied().unwrap_or(0)
    }

    /// A node's own replica.
    pub(crate) fn service(&self, of: NodeTag) -> Option<Arc<dyn PeerService>> {
        let state = self.lock();
        state.peers.get(&of).map(|peer| Arc::clone(&peer.service))
    }

    /// The coordinators of all nodes.
    pub(crate) fn coordinators(&self) -> BTreeMap<NodeTag, Coordinator> {
        let state = self.lock();
        let peers = state.peers.iter();
        peers
            .map(|(tag, peer)| (*tag, peer.coordinator.clone()))
            .collect()
    }

    pub(crate) fn store(&self, of: NodeTag) -> Arc<Store> {
        Arc::clone(&self.lock().peers[&of].store)
    }

    /// The replicas of all nodes that are up.
    pub(crate) fn services(&self) -> Vec<Arc<dyn PeerService>> {
        let state = self.lock();
        let up = state.peers.values().filter(|peer| peer.is_up);
        up.map(|peer| Arc::clone(&peer.service)).collect()
    }

    /// The reply of a home before its current one.
    pub(crate) fn older(&self, key: (NodeTag, Vec<u8>), now: Served) -> Served {
        self.lock().latest.older(key, now)
    }

    /// A recent response from the cache, or a new one.
    pub(crate) fn cached(
        &self,
        key: (NodeTag, Vec<u8>, bool),
        serve: impl FnOnce() -> Served,
    ) -> Served {
        if let Some(served) = self.lock().cache.fresh(&key) {
            return served;
        }
        let served = serve();
        self.lock().cache.put(key, served.clone());
        served
    }
}

impl State {
    fn mishaps_of(&self, request: &Bytes) -> [Duration; 2] {
        self.mishaps
            .map_or_default(|mishaps| mishaps.delays(request, &self.rng))
    }

    /// Whether a request is lost because of its keys, and whether its response is.
    fn loses_by_key(&self, from: NodeTag, request: &Bytes) -> [bool; 2] {
        if self.lost_keys.is_empty() && self.in_doubt.is_none() {
            return [false; 2];
        }
        let (_, operations) = crate::broken::parse(request);
        let keys = || operations.iter().filter_map(|of| of.class().key);
        let is_lost = |key| self.lost_keys.contains(&(from, request.slice_ref(key)));
        let is_of_term = quorate::model::TransactionId::may_decide_term;
        [
            keys().any(is_lost),
            self.in_doubt == Some(from) && keys().any(is_of_term),
        ]
    }

    fn service_for<'a>(&self, caller: NodeTag, peer: &'a Peer) -> &'a Arc<dyn PeerService> {
        match self.clients.contains(&caller) {
            true => &peer.client_service,
            false => &peer.service,
        }
    }

    fn note(&mut self, what: impl Hash) {
        what.hash(&mut self.trace);
    }

    fn count_call(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.longest_call = self.longest_call.max(bytes);
    }

    /// Tells everybody the oldest wire version, as the handshakes would.
    fn report_oldest(&self) {
        let versions = self.peers.values().map(|peer| peer.wire_version);
        let oldest = versions.min().unwrap();
        let all = self
            .peers
            .iter()
            .map(|(tag, peer)| (*tag, peer.wire_version));
        let older =
            Vec::from_iter(all.filter(|(_, version)| *version < quorate::wire::WIRE_VERSION));
        for peer in self.peers.values() {
            peer.service.on_older_peers(older.clone());
        }
        for report in self.version_reports.values() {
            report(oldest);
        }
    }

    fn has_older(&self, ends: [NodeTag; 2]) -> bool {
        ends.iter()
            .filter_map(|end| self.peers.get(end))
            .any(|peer| peer.wire_version == previous::WIRE_VERSION)
    }

    fn chance(&self, of: f64) -> bool {
        self.rng.fraction() < of
    }

    fn is_lost(&self, from: NodeTag, to: NodeTag) -> bool {
        let loss = self.weather.loss;
        self.is_cut(from, to) || self.chance(loss)
    }

    fn is_cut(&self, from: NodeTag, to: NodeTag) -> bool {
        let host = |node| self.hosts.get(&node).copied().unwrap_or(node);
        self.cut_links.contains(&(host(from), host(to)))
    }

    fn is_bulk_lost(&self, from: NodeTag, to: NodeTag) -> bool {
        self.lost_bulk.contains(&(from, to))
            || (self.weather.bulk_loss > 0.0 && self.chance(self.weather.bulk_loss))
    }

    fn lose_pages(&self, request: &Bytes, response: Bytes) -> Bytes {
        let is_checked = self.breakage != Some(Breakage::RingCopyUnchecked);
        match self.weather.page_loss > 0.0 {
            true => pages::emptied(request, &response, is_checked, || {
                self.chance(self.weather.page_loss)
            }),
            false => response,
        }
    }

    /// A node that could stand in for another.
    fn stand_in(&self, from: NodeTag, to: NodeTag) -> Option<Arc<dyn PeerService>> {
        let is_fit = |tag: NodeTag, peer: &Peer| {
            tag != from && tag != to && peer.is_up && !self.cut_links.contains(&(from, tag))
        };
        let mut peers = self.peers.iter();
        let (_, peer) = peers.find(|(tag, peer)| is_fit(**tag, peer))?;
        Some(Arc::clone(&peer.service))
    }

    /// A real lane keeps its order. The protocol relies on that only for replies that are sent ahead of their result, so here
    /// only those cannot be overtaken.
    fn behind_replies(
        &mut self,
        from: NodeTag,
        to: NodeTag,
        request: &[u8],
        delay: Duration,
    ) -> Duration {
        let sent = now();
        let earlier = self
            .replies_arrive
            .get(&(from, to))
            .filter(|at| **at > sent);
        let delay = earlier.map_or(delay, |at| delay.max(*at - sent + Duration::from_millis(1)));
        let mut reader = FrameReader::new(request);
        let first = reader
            .read::<RequestHeader<'_>>()
            .and_then(|_| reader.read());
        if matches!(first, Ok(Operation::KeepReplies(_))) {
            self.replies_arrive.insert((from, to), sent + delay);
        }
        delay
    }

    fn delays(&self, from: NodeTag, to: NodeTag) -> (Duration, Duration) {
        let slow = |tag| self.peers.get(&tag).map_or_default(|peer| peer.slow);
        let slow = slow(from) + slow(to);
        let delay = || {
            let straggles = self.weather.stragglers > 0.0 && self.chance(self.weather.stragglers);
            let most = if straggles {
                STRAGGLER_MS
            } else {
                self.weather.jitter_ms
            };
            let jitter = self.rng.next_u64() % (most + 1);
            Duration::from_millis(self.weather.delay_ms + jitter) + slow
        };
        let on_link = |link| self.slow_links.get(&link).copied().unwrap_or_default();
        (delay() + on_link((from, to)), delay() + on_link((to, from)))
    }
}

#[async_trait::async_trait]
impl Dialler for SimTransport {
    async fn dial(&self, address: &str, expected: Option<NodeTag>) -> Result<NodeTag, DialError> {
        let node = expected.or_else(|| self.network.lock().addresses.get(address).copied());
        // As QUIC repeats its first packet.
        for pause_ms in [150, 300, 600, 450] {
            self.network.until_running(self.from).await;
            if let Some(node) = node.filter(|node| self.network.is_connected(self.from, *node)) {
                return Ok(node);
            }
            sleep(Duration::from_millis(pause_ms)).await;
        }
        Err(DialError::Silent)
    }

    fn report_oldest_to(&self, report: Box<dyn Fn(u32) + Send>) {
        let mut state = self.network.lock();
        state.version_reports.insert(self.from, report);
        state.report_oldest();
    }
}

impl Transport for SimTransport {
    fn round_trip(&self, to: NodeTag) -> Option<Duration> {
        // A node has no connection to itself.
        (to != self.from).then_some(())?;
        let state = self.network.lock();
        let delay = |link| state.slow_links.get(&link).copied().unwrap_or_default();
        let usual = Duration::from_millis(2 * state.weather.delay_ms);
        Some(usual + delay((self.from, to)) + delay((to, self.from)))
    }

    fn call(
        &self,
        to: NodeTag,
        lane: Lane,
        operations: &Operations,
        deadline: Instant,
        sink: Box<dyn ReplySink>,
    ) -> Result<(), CallError> {
        let Self {
            network,
            from,
            epoch,
        } = self.clone();
        let (to, is_duplicated, is_connection_lost) = {
            let state = network.lock();
            if state.believed_away.contains(&(from, to)) || state.dead.contains(&to) {
                return Err(CallError::Unreachable);
            }
            let to = match state.breakage {
                Some(breakage) => broken_call(
                    breakage,
                    from,
                    to,
                    &Vec::from_iter(state.peers.keys().copied()),
                ),
                None => to,
            };
            let duplication = state.weather.duplication;
            let is_duplicated = state.chance(duplication) && !state.is_once;
            (to, is_duplicated, state.chance(0.3))
        };
        let request = frame(operations, deadline);
        if let Some(calls) = &mut network.lock().calls {
            calls.push((Sent { from, to, lane }, request.clone()));
        }
        // QUIC delivers a call once, and coordinators rely on that: "not applied" would say nothing about the other copy.
        // So updates and offers arrive twice only if their sender gets no reply, as before a retry.
        let is_reply_lost = is_duplicated && is_update(&request);
        if is_duplicated {
            let (network, request) = (network.clone(), request.clone());
            spawn(async move {
                let lost = network.carry(from, to, lane, request);
                drop(timeout_at(deadline + Duration::from_secs(1), lost).await);
            });
        }
        spawn(async move {
            let reply = match network.breakage() {
                Some(Breakage::PermitUnconfirmed)
                    if let Some(confirmed) = made_up_permit(&request) =>
                {
                    let reply = network.carry(from, to, lane, request);
                    Ok(timeout_at(now() + Duration::from_millis(500), reply)
                        .await
                        .unwrap_or(confirmed))
                }
                Some(Breakage::TimeoutIsAck) => {
                    let soon = now() + Duration::from_millis(60);
                    let reply = network.carry(from, to, lane, request.clone());
                    match (timeout_at(soon, reply).await, made_up(&request)) {
                        (Err(_), Some(made_up)) => Ok(made_up),
                        (reply, _) => reply,
                    }
                }
                _ => timeout_at(deadline, network.carry(from, to, lane, request)).await,
            };
            // A dead node receives no reply.
            if !network.is_alive(from, epoch) {
                return;
            }
            match reply {
                Ok(_) if is_reply_lost => drop(sink.on_reply(Err(CallError::ConnectionLost))),
                Ok(frame) => answer(&frame, sink),
                Err(_) if is_connection_lost => {
                    drop(sink.on_reply(Err(CallError::ConnectionLost)));
                }
                Err(_) => drop(sink.on_reply(Err(CallError::TimedOut))),
            }
        });
        Ok(())
    }
}

fn is_update(request: &Bytes) -> bool {
    crate::broken::parse(request)
        .1
        .iter()
        .any(|operation| match operation {
            Operation::Accept(call::Accept { proposal, .. })
            | Operation::AcceptChange(call::AcceptChange { proposal, .. }) => {
                proposal.own.is_some()
            }
            _ => matches!(operation, Operation::Update(_) | Operation::Run(_)),
        })
}

/// The operations of a request with their answers, for the log.
fn exchange(request: &Bytes, response: &Bytes) -> Option<String> {
    let (mut operations, mut answers) = (FrameReader::new(request), FrameReader::new(response));
    let count = operations.read_request().ok()?.count;
    answers.read::<ResponseHeader<'_>>().ok()?;
    let pairs = (0..count).map(|_| {
        let operation: Operation<'_> = operations.read().ok()?;
        let answer: Answer<'_> = answers.read().ok()?;
        Some(format!("{operation:?} -> {answer:?}; "))
    });
    pairs.collect()
}

fn answer(frame: &Bytes, sink: Box<dyn ReplySink>) {
    let mut answers = FrameReader::new(frame);
    let header: ResponseHeader<'_> = answers.read().expect("a well-formed response");
    let response = Response {
        frame,
        answers,
        count: header.count,
        clock: header.clock,
        flushes: header.flushes.map(|flushes| &flushes[..]),
        is_complete: header.is_complete,
        leases: header.leases.map(|marks| &marks[..]),
    };
    sink.on_reply(Ok(response))
        .expect("the response matches its request");
}

/// The request frame that QUIC would carry, without its length.
fn frame(operations: &Operations, deadline: Instant) -> Bytes {
    let budget_ms = u32::try_from((deadline - now()).as_millis()).unwrap_or(u32::MAX);
    let mut frame = Vec::new();
    let start = start_frame(&operations.header(0, budget_ms), &mut frame);
    frame.extend_from_slice(&operations.encoded());
    finish_frame(start, &mut frame);
    Bytes::from(frame).slice(LENGTH_BYTES..)
}

#[expect(
    clippy::disallowed_methods,
    reason = "a message in transit belongs to no node; it ends with the runtime of the seed"
)]
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(task);
}

fn set<T: Ord>(set: &mut BTreeSet<T>, item: T, is_in: bool) {
    if is_in {
        set.insert(item);
    } else {
        set.remove(&item);
    }
}

impl fmt::Debug for SimTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SimTransport({:x})", self.from.0)
    }
}

const STRAGGLER_MS: u64 = 30;

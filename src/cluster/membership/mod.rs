//! Membership: which nodes are in the ring and which are reachable, as a `watch` of an immutable [`View`].
//!
//! chitchat exchanges a few keys per node (Scuttlebutt); `rounds` decides when, and with whom. The member table,
//! a CRDT stored on disk, records which nodes belong to the ring. A node that is down stays in the ring until
//! an administrator removes it.
//!
//! # Size
//!
//! Each chitchat message begins with a digest of all nodes, and must stay below 64 KiB. A node takes 52 bytes in it
//! with an IPv4 address and 64 with an IPv6 address, however long its name is (see `gossip_id`). So a ring can have
//! 1,000 members with IPv4 addresses, or 812 with IPv6 addresses. One more is refused: it and the members log why and
//! what to do, and nothing else changes (see `known_ids`). A member that restarts counts twice until its earlier start
//! is forgotten, after about 15 s, or 25 s if the ring was quiet. There is room for 150 such members, or for
//! 125 with IPv6 addresses; further ones are admitted some seconds later.
//!
//! Of the keys, the entry takes about 200 bytes, the parameters 30, the digest of the table 16 and the load 290,
//! plus 20 for each home node that the node holds hints for, at most 41 of them. That is 540 kB for 1,000 nodes,
//! sent once; after that only changes are sent. The member table itself is sent over the bulk lane to nodes whose
//! digest differs: 150 kB for 1,000 nodes.
//!
//! # Failure detection
//!
//! A node is down when it has not replied for four gossip intervals (1.2 s; twice as long with more than 32 peers) and no
//! new heartbeat of it arrives through others: see `liveness`. A request starts that wait at once. In a quiet ring it starts
//! within five intervals, in which each member is contacted once. A connection that is lost while others still reach the
//! node shows 2.5 s after it is next used: 2 s of silence and 0.5 s to reconnect.

mod attachment;
mod birth;
pub(crate) mod briefing;
mod config;
mod directory;
mod discovery;
mod founding;
mod gossip;
mod incarnation;
mod introductions;
#[cfg(test)]
mod many;
#[cfg(any(debug_assertions, feature = "testing"))]
mod memory;
mod peer;
mod published;
#[cfg(test)]
mod quiet;
mod roster;
mod rounds;
mod seeds;
mod servers;
mod table_file;
#[cfg(test)]
mod tests;
mod views;

use futures_util::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

use bytes::Bytes;
use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, FailureDetectorConfig, KeyChangeEvent, spawn_chitchat,
};
use thiserror::Error;
use tokio::sync::{Notify, watch};
use tracing::{error, info, warn};

pub use self::attachment::Attachment;
pub(crate) use self::attachment::check_ins::until_check_in;
use self::birth::Claim;
pub use self::birth::{Birth, BirthWait};
pub use self::briefing::{AttachedProxy, Outline, WholeLoad};
pub use self::config::Config;
use self::config::own_entry;
pub use self::directory::{Directory, ProxySide, Published};
use self::gossip::digest_pages::DigestPages;
use self::gossip::gossip_id::GossipId;
use self::gossip::known_ids::{KnownIds, Members};
use self::gossip::liveness::Liveness;
use self::gossip::refusals::Refusals;
use self::gossip::signals::{Signals, Urgency};
use self::gossip::socket::{GossipQueue, GossipTransport};
#[doc(hidden)]
pub use self::gossip::validation::is_trusted;
use self::incarnation::{incarnation_max, next_incarnation, plausible};
#[cfg(any(debug_assertions, feature = "testing"))]
pub use self::memory::{DigestSets, MemoryBoard, MemoryDirectory};
pub(crate) use self::published::HINTS_FOR_MAX;
use self::published::{
    BACKGROUND_KEY, BIRTH_KEY, COMPARING_KEY, DETAILS_KEY, DIGESTS_KEY, LOAD_KEY, PARAMS_KEY,
    Params, RING_ID_KEY, RING_KEY, SUSPECTS_KEY, TABLE_KEY, URGENT_KEY, complete_in, details_text,
    entry_text, load_text,
};
pub use self::published::{Details, Load, Shared};
pub use self::roster::{Absence, Candidate, IncompatiblePeer, Wanted};
use self::roster::{Gossiped, Refused, Roster, Todo};
use self::rounds::Rounds;
pub use self::servers::{ListedServer, ServerList};
pub use self::table_file::OtherCopies;
use self::table_file::{TABLE_FILE, TableFile, check_copies};
pub use self::views::PreparedRing;
use self::views::{first_view, gained, log_changes, outdated};
use super::anti_entropy::DigestGossip;
use super::epoch::keeper::{RingKeeper, RingKeeperError, TWO_RINGS_ADVICE};
use quorate_core::digest::DigestSet;
use quorate_core::model::{Millis, NodeId, NodeTag, lock};
use quorate_core::ring::{
    Member, MemberEntry, MemberTable, RingParams, RingRecord, Share, TableError, View,
};
use quorate_env::{Disk, DiskError, Env};
use quorate_net::GossipNet;

/// Why a node cannot take part.
#[derive(Debug, Error)]
pub enum MembershipError {
    /// The member table cannot be read or written.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The member table on disk is malformed or belongs to another cluster.
    #[error("file `members` in the data directory: {0}")]
    Table(TableError),
    /// The file with the ring cannot be read.
    #[error(transparent)]
    Ring(#[from] RingKeeperError),
    /// This node's n has changed, so it would place keys differently than the other members.
    #[error(transparent)]
    Copies(#[from] OtherCopies),
    /// chitchat did not start.
    #[error("cannot start gossip: {0}")]
    Gossip(String),
}

// Not `#[from]`: that makes it the source too, and its text would be printed twice.
impl From<TableError> for MembershipError {
    fn from(error: TableError) -> Self {
        Self::Table(error)
    }
}

/// A node's membership, running until its environment's tasks end.
#[derive(Debug, Clone)]
pub struct Membership(Arc<Inner>);

struct Inner {
    config: Config,
    env: Env,
    net: Arc<dyn GossipNet>,
    queue: GossipQueue,
    gossip: Mutex<Arc<Gossip>>,
    roster: Mutex<Roster>,
    view: watch::Sender<Arc<View>>,
    load: Mutex<Load>,
    digests: Mutex<DigestPages>,
    refusals: Arc<Refusals>,
    is_first_start: bool,
    last_incarnation: u64,
    keeper: Arc<RingKeeper>,
    table_file: TableFile,
    table_changed: Notify,
    /// The addresses of the seeds that are names.
    found_seeds: watch::Sender<seeds::Resolved>,
    /// The last list of discovery, and when it was requested.
    discovered: Mutex<Option<(Instant, BTreeSet<SocketAddr>)>>,
    discovery_wanted: Notify,
    /// Since when discovery has listed each address at which no node of this ring is known.
    unknown_since: Mutex<BTreeMap<SocketAddr, Instant>>,
    /// See [`Directory::set_proxies`].
    proxies: watch::Sender<BTreeSet<NodeTag>>,
    signals: Arc<Signals>,
    /// See [`DigestGossip::changes`].
    changes: watch::Sender<()>,
    /// The value of [`URGENT_KEY`].
    urgent_changes: AtomicU64,
    /// The value of [`COMPARING_KEY`].
    needs_digests: AtomicBool,
    /// Whether a live node needs the digests of every epoch.
    is_comparing: AtomicBool,
}

/// One run of chitchat, which publishes for one incarnation of this node.
struct Gossip {
    chitchat: ChitchatHandle,
    id: GossipId,
    incarnation: u64,
    known_ids: Arc<KnownIds>,
}

impl Membership {
    /// Reads the member table, adds this node to it and starts to gossip. `prepared`: from [`Self::prepare`], with the same
    /// parameters.
    pub fn start(
        config: Config,
        env: &Env,
        net: Arc<dyn GossipNet>,
        prepared: Option<PreparedRing>,
    ) -> BoxFuture<'_, Result<Self, MembershipError>> {
        Box::pin(async move {
            let params = &config.params;
            let remembered = read_table(&*env.disk, params)?;
            let is_first_start = remembered.is_none();
            let mut table = plausible(&remembered.unwrap_or_default(), env.clock.wall());
            let last_incarnation = table.get(&config.id).map_or_default(|own| own.incarnation);
            let own = own_entry(&config, next_incarnation(env, &config.id, &table));
            table.merge_entry(own.clone());
            let mut roster = Roster::new(config.id.clone(), params, table);
            roster.first_rounds = roster.first_rounds.max(config.gossip_interval * 7);
            roster.is_meant_alone = founding::is_meant_alone(&config);
            let keeper = RingKeeper::open(config.id.clone(), Arc::clone(&env.disk), &env.rng)?;
            check_copies(&*env.disk, params.n, keeper.record().as_deref())?;
            let view = match keeper.record() {
                None => View::new(params.clone(), roster.members()),
                Some(record) => first_view(params, &record, roster.members_in(&record), prepared),
            };
            let table_file = TableFile::new(Arc::clone(&env.disk), params.clone());
            // Otherwise it is saved in the background: clients may be waiting, and the disk may be full. Even without it, the
            // next incarnation is greater, because it follows the wall clock.
            if is_first_start || own.incarnation > env.clock.wall().0 {
                table_file.save(|| roster.table().clone())?;
            }

            let queue = GossipQueue::of(net.as_ref()).ok_or_else(|| {
                MembershipError::Gossip("the network is already in use".to_owned())
            })?;
            let refusals = Arc::new(Refusals::new(Arc::clone(&env.clock)));
            let first = First::new(&config, &own, &roster);
            let signals = Arc::new(Signals::default());
            let of_net = Arc::clone(&signals);
            net.report_silence(Box::new(move |peer, since| of_net.on_silence(peer, since)));
            // Boxed, so that the future of the whole node stays small.
            let gossip = Box::pin(Gossip::start(first, &net, &queue, &refusals, &signals)).await?;
            let inner = Arc::new(Inner {
                digests: Mutex::new(DigestPages::new(config.gossip_interval)),
                config,
                env: env.clone(),
                net,
                queue,
                gossip: Mutex::new(Arc::new(gossip)),
                roster: Mutex::new(roster),
                view: watch::Sender::new(Arc::new(view)),
                load: Mutex::new(Load::at_start()),
                refusals,
                is_first_start,
                last_incarnation,
                keeper,
                table_file,
                table_changed: Notify::new(),
                found_seeds: watch::Sender::default(),
                discovered: Mutex::default(),
                discovery_wanted: Notify::new(),
                unknown_since: Mutex::default(),
                proxies: watch::Sender::default(),
                signals,
                changes: watch::Sender::default(),
                urgent_changes: AtomicU64::new(0),
                needs_digests: AtomicBool::new(false),
                is_comparing: AtomicBool::new(false),
            });
            inner.spawn_tasks();
            Ok(Self(inner))
        })
    }

    /// Checks that the files in a data directory can be used with these parameters. Another process may be using them.
    /// Returns the ring in them, if there is one.
    pub fn prepare(
        disk: &dyn Disk,
        params: &RingParams,
    ) -> Result<Option<PreparedRing>, MembershipError> {
        read_table(disk, params)?;
        let ring = RingKeeper::stored(disk)?;
        check_copies(disk, params.n, ring.as_ref())?;
        Ok(ring.map(|record| PreparedRing::new(params, record)))
    }
}

impl Directory for Membership {
    fn view(&self) -> watch::Receiver<Arc<View>> {
        self.0.view.subscribe()
    }

    fn incarnation(&self) -> u64 {
        self.0.gossip().incarnation
    }

    fn last_incarnation(&self) -> u64 {
        self.0.last_incarnation
    }

    fn is_first_start(&self) -> bool {
        self.0.is_first_start
    }

    fn publish_load(&self, mut load: Load) {
        let mut present = lock(&self.0.load);
        load.is_stopping = present.is_stopping;
        let memory = std::mem::replace(&mut load.memory, present.memory);
        if load == *present && memory.abs_diff(present.memory) < MEMORY_NOISE_BYTES {
            return;
        }
        let is_urgent = load.differs_urgently(&present);
        *present = Load { memory, ..load };
        self.0
            .urgent_changes
            .fetch_add(is_urgent.into(), Ordering::Relaxed);
        self.0.signals.on_news(Urgency::Normal);
    }

    fn loads(&self) -> BTreeMap<NodeId, Load> {
        self.0.roster().loads()
    }

    fn absences(&self) -> BTreeMap<NodeId, Absence> {
        self.0.roster().absences().clone()
    }

    fn incompatible_peers(&self) -> Vec<IncompatiblePeer> {
        self.0.roster().incompatible_peers()
    }

    fn publish_stopping(&self, is_stopping: bool) -> Published<'_> {
        Box::pin(async move {
            let inner = &self.0;
            let load = {
                let mut load = lock(&inner.load);
                load.is_stopping = is_stopping;
                load_text(&load)
            };
            inner.urgent_changes.fetch_add(1, Ordering::Relaxed);
            let gossip = inner.gossip();
            let publish = |chitchat: &mut Chitchat| chitchat.self_node_state().set(LOAD_KEY, &load);
            gossip.publish(publish).await;
            let rounds = inner.config.gossip_interval * GOODBYE_ROUNDS;
            tokio::time::sleep(rounds.min(GOODBYE_MAX)).await;
        })
    }

    fn table_bytes(&self) -> Bytes {
        let params = &self.0.config.params;
        self.0
            .roster()
            .table()
            .to_bytes(&params.cluster, params.partitions.count())
            .into()
    }

    fn keeper(&self) -> Option<Arc<RingKeeper>> {
        Some(Arc::clone(&self.0.keeper))
    }

    fn has_peer_in_ring(&self) -> bool {
        self.0.roster().has_peer_in_ring()
    }

    fn birth(&self) -> Birth {
        self.0.birth()
    }

    fn silent_seeds(&self) -> Vec<String> {
        self.0.silent_seeds()
    }

    fn discovered(&self) -> Option<BTreeSet<SocketAddr>> {
        self.0.discovered()
    }

    fn has_other_ring_only(&self) -> bool {
        self.0
            .listed()
            .is_some_and(|listed| self.0.roster().has_other_ring_only(listed))
    }

    fn oldest_rival(&self) -> Option<(Millis, u64)> {
        let rivals = self.0.roster().rivals().into_iter();
        rivals
            .filter(|(address, _)| {
                self.0
                    .listed()
                    .is_some_and(|listed| listed.contains(address))
            })
            .map(|(_, serving)| serving)
            .min()
    }

    fn unknown_addresses(&self) -> Vec<SocketAddr> {
        self.0.unknown_addresses()
    }

    fn candidates(&self) -> Vec<Candidate> {
        self.0.roster().candidates()
    }

    fn set_wanted(&self, id: &NodeId, wanted: Wanted) -> bool {
        self.0.revise(|roster| roster.set_wanted(id, wanted))
    }

    fn save_wanted(&self) {
        // With a full disk the ring must still be able to change.
        self.0.save_table();
    }

    fn set_share(&self, share: Share) {
        self.0.revise(|roster| roster.set_share(share));
    }

    fn revert_share(&self, id: &NodeId, share: Share) {
        self.0.revise(|roster| roster.revise_share(id, share));
    }

    fn stop(&self) {
        // This fails only if gossip has stopped already.
        drop(self.0.gossip().chitchat.initiate_shutdown());
    }

    fn last_view(&self, wait_max: Duration) -> Arc<View> {
        let record = self.0.keeper.close(wait_max);
        let view = Arc::clone(&self.0.view.borrow());
        match record.filter(|record| view.epoch() != Some(record.epoch)) {
            Some(record) => {
                let members = self.0.roster().members_in(&record);
                Arc::new(self.0.next_view(&view, Some(&record), members))
            }
            None => view,
        }
    }

    fn connected_nodes(&self) -> Vec<MemberEntry> {
        self.0.roster().connected()
    }

    fn set_proxies(&self, proxies: BTreeSet<NodeTag>) {
        self.0.proxies.send_replace(proxies);
    }

    fn greet(&self, address: SocketAddr) {
        self.0.gossip_with(address);
    }

    fn background_port(&self) -> Option<u16> {
        self.0.net.background_port()
    }

    fn refused_messages(&self) -> u64 {
        self.0.refusals.count()
    }
}

impl DigestGossip for Membership {
    fn publish(&self, digest_set: Arc<DigestSet>) {
        lock(&self.0.digests).set(digest_set);
        self.0.signals.on_news(Urgency::Routine);
    }

    fn set_comparing(&self, is_comparing: bool) -> bool {
        if self.0.needs_digests.swap(is_comparing, Ordering::Relaxed) != is_comparing {
            self.0.signals.on_news(Urgency::Normal);
        }
        is_comparing || self.0.is_comparing.load(Ordering::Relaxed)
    }

    fn changes(&self) -> Option<watch::Receiver<()>> {
        Some(self.0.changes.subscribe())
    }

    fn received(&self) -> BTreeMap<NodeTag, Arc<DigestSet>> {
        self.0.roster().digest_sets()
    }

    fn complete_in(&self, version: u64) -> BTreeSet<NodeTag> {
        complete_in(self.loads(), version)
    }
}

/// What a run of chitchat begins with.
struct First {
    id: GossipId,
    members: Members,
    config: ChitchatConfig,
    keys: Vec<(String, String)>,
}

impl First {
    fn new(config: &Config, own: &MemberEntry, roster: &Roster) -> Self {
        let id = GossipId::new(&config.id, own.incarnation, config.quic);
        let keys = [
            (RING_KEY, entry_text(own)),
            (PARAMS_KEY, Params::of(&config.params).to_string()),
            (TABLE_KEY, roster.digest().to_owned()),
        ];
        // These come first, so that no node receives the entry without them.
        let ring_id = roster.ring_id().map(|id| (RING_ID_KEY, id.to_string()));
        let birth = config
            .joins_only
            .then(|| (BIRTH_KEY, Claim::JoinsOnly.to_string()));
        let suspects = [(SUSPECTS_KEY, String::new())];
        let keys = suspects.into_iter().chain(ring_id).chain(birth).chain(keys);
        Self {
            id,
            members: roster.ring_names(),
            config: chitchat_config(config, id),
            keys: keys.map(|(key, text)| (key.to_owned(), text)).collect(),
        }
    }
}

impl Gossip {
    async fn start(
        first: First,
        net: &Arc<dyn GossipNet>,
        queue: &GossipQueue,
        refusals: &Arc<Refusals>,
        signals: &Arc<Signals>,
    ) -> Result<Self, MembershipError> {
        let known_ids = Arc::new(KnownIds::new(first.id, first.members));
        known_ids.on_published(first.keys.len() as u64);
        let transport = GossipTransport {
            own: first.id.addr,
            net: Arc::clone(net),
            queue: queue.clone(),
            known: Arc::clone(&known_ids),
            refusals: Arc::clone(refusals),
            signals: Arc::clone(signals),
        };
        let chitchat = spawn_chitchat(first.config, first.keys, &transport)
            .await
            .map_err(|error| MembershipError::Gossip(error.to_string()))?;
        let subscribe = |chitchat: &mut Chitchat| {
            let signals = Arc::clone(signals);
            let on_change = move |change: KeyChangeEvent<'_>| {
                signals.on_news(match change.key {
                    DIGESTS_KEY => Urgency::Routine,
                    URGENT_KEY => Urgency::Urgent,
                    _ => Urgency::Normal,
                });
            };
            chitchat.subscribe_event("", on_change).forever();
        };
        chitchat.with_chitchat(subscribe).await;
        Ok(Self {
            chitchat,
            id: first.id,
            incarnation: first.id.incarnation,
            known_ids,
        })
    }

    /// Changes the keys of this node.
    async fn publish(&self, change: impl Fn(&mut Chitchat)) {
        let publish = |chitchat: &mut Chitchat| {
            change(chitchat);
            let version = chitchat.self_node_state().max_version();
            self.known_ids.on_published(version);
        };
        self.chitchat.with_chitchat(publish).await;
    }

    /// Resolves when this run must be replaced: chitchat has ended, or another node has published data in this
    /// node's name.
    async fn ended(&self) -> Ended {
        tokio::select! {
            biased;
            result = self.chitchat.termination_watcher() => match result {
                Ok(()) => Ended::Stopped,
                Err(error) => Ended::Failed(error.to_string()),
            },
            () = self.known_ids.impersonated() => Ended::Impersonated,
        }
    }
}

/// Why a run of chitchat has ended.
enum Ended {
    /// The node is stopping.
    Stopped,
    Failed(String),
    Impersonated,
}

impl Inner {
    fn spawn_tasks(self: &Arc<Self>) {
        let env = &self.env;
        env.tasks
            .spawn_named("the writer of members", Arc::clone(self).save_changes());
        env.tasks
            .spawn_named("the gossip", Rounds::new(Arc::clone(self)).run());
        env.tasks
            .spawn_named("the supervisor of gossip", Arc::clone(self).supervise());
        env.tasks
            .spawn_named("the follower of seeds", Arc::clone(self).follow_seeds());
        env.tasks.spawn_named(
            "the watcher of the ring",
            Arc::clone(self).warn_without_ring(),
        );
        if let Some(discovery) = self.config.discovery.clone() {
            env.tasks.spawn_named(
                "the discovery",
                Arc::clone(self).follow_discovery(discovery),
            );
        }
    }

    /// Restarts gossip when it has ended, with a new incarnation. The new incarnation also invalidates anything
    /// that other nodes have published in the name of the previous one.
    async fn supervise(self: Arc<Self>) {
        loop {
            let gossip = self.gossip();
            match gossip.ended().await {
                Ended::Stopped => return,
                Ended::Failed(error) => error!(error, "gossip has failed and is being restarted"),
                Ended::Impersonated => warn!(
                    incarnation = gossip.incarnation,
                    "peers have gossip in this node's name that this process did not send: gossip is being restarted"
                ),
            }
            gossip.chitchat.abort();
            drop(gossip);
            // The ended run needs a moment to return the queue. Also, a malicious node or a permanent fault must
            // not keep all nodes busy with new incarnations.
            tokio::time::sleep(RESTART_PAUSE).await;
            if let Err(error) = self.start_again().await {
                error!(%error, "cannot restart gossip");
            }
        }
    }

    async fn start_again(&self) -> Result<(), MembershipError> {
        let first = {
            let mut roster = self.roster();
            let incarnation = next_incarnation(&self.env, &self.config.id, roster.table());
            let own = roster.on_restart(own_entry(&self.config, incarnation));
            First::new(&self.config, &own, &roster)
        };
        let gossip =
            Gossip::start(first, &self.net, &self.queue, &self.refusals, &self.signals).await?;
        *lock(&self.gossip) = Arc::new(gossip);
        self.signals.on_news(Urgency::Normal);
        Ok(())
    }

    fn gossip(&self) -> Arc<Gossip> {
        // std Mutex: never held across an await.
        Arc::clone(&lock(&self.gossip))
    }

    /// Begins an exchange with the node at this address.
    fn gossip_with(&self, addr: SocketAddr) {
        self.signals.choose(addr);
        // This fails only while gossip is restarted.
        drop(self.gossip().chitchat.gossip(addr));
    }

    /// Changes the member table, and wakes the task that publishes it.
    fn revise<T>(&self, change: impl FnOnce(&mut Roster) -> T) -> T {
        let mut roster = self.roster();
        let before = roster.digest().to_owned();
        let changed = change(&mut roster);
        if roster.digest() != before {
            self.signals.on_news(Urgency::Normal);
        }
        changed
    }

    /// Saves the table now and whenever it has changed. It is a task of its own, so that no view waits for the disk.
    async fn save_changes(self: Arc<Self>) {
        loop {
            let inner = Arc::clone(&self);
            match self.env.tasks.offload(move || inner.save_table()).await {
                Ok(true) => self.table_changed.notified().await,
                Ok(false) => tokio::time::sleep(SAVE_PAUSE).await,
                Err(_stopping) => return,
            }
        }
    }

    /// Returns whether the table is on disk now. It blocks for the disk.
    fn save_table(&self) -> bool {
        let saved = self.table_file.save(|| self.roster().table().clone());
        saved
            .inspect_err(|error| warn!(%error, "cannot save the member table"))
            .is_ok()
    }

    /// Passes the received state of all nodes to the roster.
    fn read_gossip(&self, chitchat: &Chitchat, gossip: &Gossip, liveness: &Liveness) {
        let now = self.env.clock.monotonic();
        let incarnation_max = incarnation_max(self.env.clock.wall());
        let mut roster = self.roster();
        let mut ids = Vec::new();
        let mut is_comparing = false;
        // By node: that of its last start. Gossip still knows earlier ones for a while.
        let mut ports: BTreeMap<NodeTag, (u64, u16)> = BTreeMap::new();
        for (chitchat_id, state) in chitchat.node_states() {
            // Validation admits no other ids.
            let Some(id) = GossipId::from_chitchat(chitchat_id) else {
                continue;
            };
            ids.push(id);
            if id.incarnation > incarnation_max {
                continue;
            }
            if let Some(port) = state.get(BACKGROUND_KEY)
                && let Ok(port) = port.parse()
            {
                let newest = ports.entry(id.tag).or_default();
                *newest = (*newest).max((id.incarnation, port));
            }
            let live = liveness.is_live(id);
            is_comparing |= live && state.get(COMPARING_KEY) != Some("false");
            let gossiped = Gossiped {
                id,
                version: state.max_version(),
                live,
                value: &|key| state.get(key).map(str::to_owned),
            };
            roster.on_gossip(now, &gossiped);
        }
        for (peer, (_, port)) in ports {
            self.net.on_background_port(peer, port);
        }
        roster.retain(now);
        self.is_comparing.store(is_comparing, Ordering::Relaxed);
        gossip.known_ids.refresh(ids.iter().copied());
        let live = ids.into_iter().filter(|id| liveness.is_live(*id));
        if roster.is_superseded(now, live) {
            gossip.known_ids.set_impersonated();
        }
    }

    fn perform(self: &Arc<Self>, todo: Todo) {
        let Todo {
            meet,
            fetch,
            greet,
            refused,
            of_other_rings,
        } = todo;
        self.net.on_other_rings(&of_other_rings);
        for refused in refused {
            match refused {
                Refused::Params(IncompatiblePeer {
                    id, theirs, ours, ..
                }) => warn!(
                    node = %id, theirs, ours,
                    "a node with different parameters is kept out of the ring: configure the same ones"
                ),
                Refused::OtherRing(IncompatiblePeer {
                    id, theirs, ours, ..
                }) => warn!(
                    node = %id, theirs, ours,
                    "a node of another ring is kept out of this one. {TWO_RINGS_ADVICE}"
                ),
                Refused::Entry { addr } => self.refusals.on_foreign_entry(addr),
            }
        }
        if let Some(addr) = greet {
            self.gossip_with(addr);
        }
        meet.iter().for_each(|(id, addr)| self.net.meet(id, *addr));
        if let Some(peer) = fetch {
            let inner = Arc::clone(self);
            self.env
                .tasks
                .spawn(async move { inner.fetch_table(&peer).await });
        }
    }

    async fn fetch_table(&self, peer: &NodeId) {
        let params = &self.config.params;
        match self.net.fetch_table(peer).await {
            Ok(bytes) => {
                match MemberTable::from_bytes(&bytes, &params.cluster, params.partitions.count()) {
                    Ok(table) => {
                        let table = plausible(&table, self.env.clock.wall());
                        self.revise(|roster| roster.on_table(&table));
                    }
                    Err(error) => warn!(%peer, %error, "received an invalid member table"),
                }
            }
            Err(error) => info!(%peer, %error, "cannot fetch the member table of a peer"),
        }
    }

    /// Publishes a new view if the members have changed.
    async fn publish_view(self: &Arc<Self>) {
        let record = self.keeper.record();
        let members = match &record {
            None => self.roster().members_without_ring(),
            Some(record) => self.roster().members_in(record),
        };
        let before = Arc::clone(&self.view.borrow());
        let epoch = record.as_ref().map(|record| record.epoch);
        if before.members() != members || before.epoch() != epoch {
            let inner = Arc::clone(self);
            let has_same_homes = epoch.is_some() && before.epoch() == epoch;
            let work = move || inner.next_view(&before, record.as_deref(), members);
            let view = match has_same_homes {
                // Requests may be waiting for a connection, and to start a thread on a busy machine takes long.
                true => Ok(work()),
                // The placement of a large ring takes milliseconds.
                false => self.env.tasks.offload(work).await,
            };
            let Ok(view) = view else {
                return;
            };
            log_changes(&self.view.borrow(), &view);
            self.view.send_replace(Arc::new(view));
            let names = self.roster().ring_names();
            self.gossip().known_ids.set_members(names);
        }
    }

    /// The view with these members. Before this node becomes a home of partitions, it marks them as not copied.
    fn next_view(&self, before: &View, record: Option<&RingRecord>, members: Vec<Member>) -> View {
        let Some(record) = record else {
            // The epochs of a ring that was forgotten mean nothing in the next one.
            return match before.epoch() {
                Some(_) => View::new(self.config.params.clone(), members),
                None => before.update(members),
            };
        };
        let view = before
            .turn(record.epoch, record.phase, members)
            .with_loss_state(record.loss_state())
            .with_ring_id(record.ring);
        if before.epoch() != Some(record.epoch) {
            let own = self.config.id.tag();
            let before = &before.clone().with_loans(&[]);
            let mut cleared = BTreeSet::from_iter(
                gained(before, &view, record, own).chain(outdated(before, record, own)),
            );
            // A forced removal may make a keeper a home.
            for (partition, keepers) in record.open_loans().iter().flat_map(|loan| &loan.keepers) {
                if keepers.contains(&own) {
                    cleared.remove(partition);
                }
            }
            // With another data directory, it may have acted by this epoch before.
            let is_first_time = record
                .member(&self.config.id)
                .is_some_and(|member| member.disk == self.keeper.disk_id());
            let fresh = view.params().partitions.all().filter(|partition| {
                is_first_time
                    && (record.begins_empty(*partition) || record.is_forced())
                    && view.homes(*partition).contains(&own)
            });
            self.keeper
                .gain(record, &Vec::from_iter(cleared), &Vec::from_iter(fresh));
        }
        view.with_loans(record.open_loans())
    }

    /// Publishes this node's state. chitchat ignores values that have not changed.
    fn publish_state(&self, chitchat: &mut Chitchat, table_digest: &str) {
        // Read before the load, so that it is never published ahead of the change.
        let urgent_changes = self.urgent_changes.load(Ordering::Relaxed);
        let load = lock(&self.load).clone();
        let own = self.roster().own().map(entry_text);
        let state = chitchat.self_node_state();
        if let Some(own) = own {
            state.set(RING_KEY, own);
        }
        let ring_id = self.roster().ring_id();
        if let Some(ring_id) = ring_id {
            state.set(RING_ID_KEY, ring_id);
        } else {
            state.set(BIRTH_KEY, self.claim());
            if state.get(RING_ID_KEY).is_some() {
                state.set(RING_ID_KEY, "");
            }
        }
        state.set(TABLE_KEY, table_digest);
        state.set(DETAILS_KEY, details_text(&load.details));
        state.set(LOAD_KEY, load_text(&load));
        state.set(COMPARING_KEY, self.needs_digests.load(Ordering::Relaxed));
        if urgent_changes > 0 {
            state.set(URGENT_KEY, urgent_changes);
        }
        if let Some(port) = self.net.background_port() {
            state.set(BACKGROUND_KEY, port);
        }
    }

    fn publish_digests(&self, chitchat: &mut Chitchat, incarnation: u64) {
        let mut digests = lock(&self.digests);
        let now = self.env.clock.monotonic();
        while let Some(entry) = digests.next_due(incarnation, now) {
            chitchat.self_node_state().set(entry.key, entry.value);
        }
    }

    fn roster(&self) -> std::sync::MutexGuard<'_, Roster> {
        // std Mutex: never held across an await.
        lock(&self.roster)
    }
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Membership")
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

/// The stored member table; `None` if there is none.
fn read_table(
    disk: &dyn Disk,
    params: &RingParams,
) -> Result<Option<MemberTable>, MembershipError> {
    let decode = |bytes: Vec<u8>| {
        MemberTable::from_bytes(&bytes, &params.cluster, params.partitions.count())
    };
    Ok(disk.read(TABLE_FILE)?.map(decode).transpose()?)
}

/// chitchat's own rounds and its failure detector only decide when it forgets a node.
fn chitchat_config(config: &Config, id: GossipId) -> ChitchatConfig {
    ChitchatConfig {
        chitchat_id: id.to_chitchat(),
        cluster_id: config.params.cluster.clone(),
        gossip_interval: config.gossip_interval * CLEANUP_ROUNDS,
        listen_addr: config.quic,
        seed_nodes: Vec::new(),
        failure_detector_config: FailureDetectorConfig {
            phi_threshold: PHI_THRESHOLD,
            sampling_window_size: SAMPLES,
            max_interval: config.gossip_interval * FORGET_AFTER_ROUNDS,
            initial_interval: config.gossip_interval,
            dead_node_grace_period: FORGET_AFTER.max(config.gossip_interval * FORGET_AFTER_ROUNDS),
        },
        marked_for_deletion_grace_period: KEEP_DELETED,
        catchup_callback: None,
        // Otherwise it copies the keys of all nodes after each change, for a watcher that is not used.
        extra_liveness_predicate: Some(Box::new(|_| false)),
    }
}

/// One round to publish, and one for nodes that the first did not reach.
const GOODBYE_ROUNDS: u32 = 2;
/// If gossip rounds are long, the other nodes notice the closed connections instead.
const GOODBYE_MAX: Duration = Duration::from_secs(3);
/// The pause after the member table could not be written.
const SAVE_PAUSE: Duration = Duration::from_secs(1);
/// The memory of an idle process varies by less. That is not worth waking the ring.
const MEMORY_NOISE_BYTES: u64 = 2 * 1024 * 1024;
/// The pause between two runs of chitchat.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// chitchat takes a node for dead after this many mean intervals between its heartbeats.
const PHI_THRESHOLD: f64 = 12.0;
/// Few, so that the mean adapts soon when gossip becomes quiet.
const SAMPLES: usize = 5;
/// chitchat looks for dead nodes once in so many gossip intervals.
const CLEANUP_ROUNDS: u32 = 7;
/// chitchat omits dead nodes from its messages after half of this time, and forgets them after all of it. Until then a
/// restarted node counts twice in the digest. A forgotten node comes back only with a greater heartbeat.
/// The member table keeps the node.
const FORGET_AFTER: Duration = Duration::from_secs(10);
/// The gossip rounds after which chitchat forgets a dead node, if a long `gossip_interval` makes that later than
/// `FORGET_AFTER`.
const FORGET_AFTER_ROUNDS: u32 = 34;
/// How long chitchat keeps deleted keys, so that no node brings them back.
const KEEP_DELETED: Duration = Duration::from_secs(600);

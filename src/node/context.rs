//! What all parts of a node share.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tracing::info;

use super::admission::Admission;
use super::clock::NodeClock;
use super::flushes::KnownFlushes;
use super::peers::flush_exchange::FlushExchange;
use super::peers::hedging::Hedging;
use super::peers::neighbours::Neighbours;
use super::peers::versions::WireVersions;
use super::replica::{Merging, Replica, Voting};
use crate::peers::full_homes::FullHomes;
use crate::peers::uses::UseReports;
use crate::replica::CollectionLimit;
use crate::service::ReplicaService;
use crate::state::leases::Leases;
use crate::state::leases::waits::RecallWaits;
use quorate_command::{Bounds, Update};
use quorate_core::model::{
    Body, HashedKey, Headroom, KeyHasher, Lead, MemoryLimit, Millis, NodeTag, Quorum,
};
use quorate_core::ring::View;
use quorate_env::Env;
use quorate_net::{LARGE_BYTES, Operations, Transport};
use quorate_protocol::{BusyKeys, Contacts, Liveness, Presence};

/// A node or a native client: who it is, what it knows of the cluster, and how it reaches the others.
#[derive(Debug, Clone)]
pub struct NodeContext {
    /// This node's identity in the ring.
    pub self_tag: NodeTag,
    /// The writer ID in this node's versions. Unlike `self_tag` it differs between two starts of a node, so that no
    /// version is used twice even if the wall clock is set back between them.
    pub writer: NodeTag,
    /// The number of copies, of replies that a read needs, and of acknowledgements that a write needs.
    pub quorum: Quorum,
    /// The timeout of a small request. For large ones see [`quorate_net::time_budget`].
    pub timeout: Duration,
    /// The machine's clock, tasks, randomness and disk.
    pub env: Env,
    /// The ring, as it changes.
    pub view: watch::Receiver<Arc<View>>,
    /// Calls to peers.
    pub transport: Arc<dyn Transport>,
    /// This node's proxies, and other nodes outside the ring.
    pub neighbours: Arc<Neighbours>,
    /// Hashes keys onto the ring.
    pub hasher: KeyHasher,
    /// This node's hybrid logical clock.
    pub clock: Arc<NodeClock>,
    /// The wire versions of the other nodes and of native clients.
    pub versions: Arc<WireVersions>,
    /// The flushes that this node knows of.
    pub flushes: Arc<KnownFlushes>,
    /// Decides when the requests of this node's clients begin.
    pub admission: Arc<Admission>,
    /// Decides when a read asks a further home.
    pub hedging: Arc<Hedging>,
    /// How this node's peers have answered lately.
    pub contacts: Arc<Contacts<Instant>>,
    /// The keys that other nodes or transactions have lately used at the same time as this node. Never held across an await.
    pub busy_keys: Arc<Mutex<BusyKeys<Instant>>>,
    /// The recalls that this node's requests must wait for, and how long they have waited.
    pub recalls: Arc<RecallWaits>,
    /// The uses of keys that their homes are yet to learn of.
    pub uses: Arc<UseReports>,
    /// Which keys are mergeable, and the state for writing them.
    pub merging: Arc<Merging>,
    /// This node's memory limit.
    pub memory: Arc<MemoryLimit>,
    /// The longest string, by `max_value_bytes`.
    pub value_bytes_max: usize,
    /// How large collections may be.
    pub collections: Arc<CollectionLimit>,
    /// The members that are nearly full.
    pub full_homes: Arc<FullHomes>,
    /// This node's own records and hints. A native client has none, and is in no preference list.
    pub service: Option<Arc<ReplicaService>>,
}

impl NodeContext {
    /// Whether this node must not answer from its own records: see [`ReplicaService::is_barred`].
    pub fn is_barred(&self) -> bool {
        self.service.as_ref().is_some_and(|own| own.is_barred())
    }

    /// See [`ReplicaService::withholds_counts`].
    pub(crate) fn withholds_counts(&self) -> bool {
        self.service
            .as_ref()
            .is_some_and(|own| own.withholds_counts())
    }

    /// See [`ReplicaService::is_cut_off`].
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        self.service.as_ref().is_some_and(|own| own.is_cut_off())
    }

    /// Whether stand-ins keep the partition of a key.
    pub(crate) fn is_lent(&self, key: &[u8]) -> bool {
        let view = self.view.borrow();
        !view.loans().is_empty() && view.loan(self.hashed(&view, key).partition).is_some()
    }

    /// How far the ring's time is ahead of the time that clients mean.
    #[must_use]
    pub fn lead(&self) -> Lead {
        self.env.clock.lead()
    }

    /// The context of a node with these records and hints.
    #[must_use]
    pub fn new(
        service: Arc<ReplicaService>,
        writer: NodeTag,
        quorum: Quorum,
        timeout: Duration,
        env: Env,
        transport: Arc<dyn Transport>,
    ) -> Self {
        let replica = &service.replica;
        Self {
            admission: Admission::new(replica.memory(), &env, timeout, writer),
            self_tag: service.self_tag,
            writer,
            quorum,
            timeout,
            env,
            view: service.view.clone(),
            transport,
            hasher: service.hasher,
            clock: Arc::clone(&replica.clock),
            versions: Arc::clone(&replica.versions),
            flushes: Arc::clone(&replica.flushes),
            hedging: Arc::default(),
            contacts: Arc::default(),
            busy_keys: Arc::default(),
            neighbours: Arc::default(),
            recalls: Arc::clone(&service.leases.waits),
            uses: Arc::default(),
            merging: Arc::clone(&service.merging),
            memory: Arc::clone(replica.memory()),
            value_bytes_max: replica.value_bytes_max(),
            collections: Arc::clone(&replica.collections),
            full_homes: Arc::default(),
            service: Some(service),
        }
    }

    /// A context for work that evaluates the records of peers: each response first adds the flushes that its sender
    /// knows.
    pub fn exchanging_flushes(self) -> Self {
        Self {
            transport: FlushExchange::over(self.transport, &self.flushes, &self.env.clock),
            ..self
        }
    }

    /// A context for calls to proxies. They end sooner, because another node may be waiting for the result.
    pub(crate) fn towards_proxies(&self) -> Self {
        Self {
            contacts: Arc::clone(&self.neighbours.proxy_contacts),
            timeout: self.timeout * 3 / 4,
            ..self.clone()
        }
    }

    /// This node's read leases. A native client has none.
    #[must_use]
    pub fn leases(&self) -> Option<&Leases> {
        self.service.as_ref().map(|service| &*service.leases)
    }

    /// This node's own records. A native client has none.
    pub fn replica(&self) -> Option<&Replica> {
        self.service.as_ref().map(|service| &*service.replica)
    }

    /// The service of a node that is alone in its ring. With one copy, all consistency levels are the same.
    ///
    /// `None` while an image is restored: only the usual path waits for a partition.
    pub(crate) fn alone_in(&self, view: &View) -> Option<&ReplicaService> {
        let is_alone = self.quorum.n() == 1
            && self.merging.conflicts.keyspaces.is_empty()
            && !self.neighbours.has_proxies()
            && !self.full_homes.has_unsaved()
            && Liveness::<Instant>::is_alone(self.self_tag, view);
        let service = self.service.as_deref()?;
        let replica = &service.replica;
        (is_alone && replica.seals.count() == 0 && !replica.has_pins()).then_some(service)
    }

    /// Who answers in this ring now.
    pub(crate) fn liveness<'a>(&'a self, view: &'a View, now: Instant) -> Liveness<'a, Instant> {
        Liveness {
            own: self.self_tag,
            view,
            contacts: &self.contacts,
            timeout: self.timeout,
            now,
        }
    }

    /// Who is there for a key now.
    pub(crate) fn presence(&self, key: &[u8], counts_stand_ins: bool) -> Presence {
        let view = Arc::clone(&self.view.borrow());
        let partition = self.hashed(&view, key).partition;
        let now = self.env.clock.now();
        let is_other = view.is_other(partition, self.self_tag);
        let votes = self
            .replica()
            .is_some_and(|replica| replica.votes(partition, Voting { now, is_other }));
        self.liveness(&view, now.monotonic)
            .presence(partition, votes, counts_stand_ins)
    }

    /// Reports each change of the ring to [`Contacts`], for as long as the tasks of the node run.
    pub(crate) fn follow_view(&self) {
        let clock = Arc::clone(&self.env.clock);
        let contacts = Arc::clone(&self.contacts);
        let mut view = self.view.clone();
        let mut known = Arc::clone(&view.borrow());
        contacts.on_view(&known, &known, clock.monotonic());
        self.env.tasks.spawn(async move {
            while view.changed().await.is_ok() {
                let before = std::mem::replace(&mut known, Arc::clone(&view.borrow()));
                contacts.on_view(&before, &known, clock.monotonic());
            }
        });
    }

    /// The time by which TTLs are computed and judged.
    #[must_use]
    pub fn ring_time(&self) -> Millis {
        self.clock.read(self.env.clock.wall()).millis()
    }

    /// Waits at most so long for a node that has just started to agree on a time. Without one it goes on by the clocks in
    /// the homes' replies, or by its own if it may serve without others.
    pub fn await_time(&self, wait_max: Duration, needs_no_peer: bool) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let has_peers = || {
                let view = self.view.borrow();
                let mut members = view.members().iter();
                members.any(|member| member.reachable && member.tag != self.self_tag)
            };
            if has_peers() || self.contacts.is_settling(self.env.clock.monotonic()) {
                let _elapsed = timeout(wait_max, self.clock.trust.until_set()).await;
            }
            let may_serve = (needs_no_peer || self.quorum.r().min(self.quorum.w()) == 1)
                && (has_peers() || !self.neighbours.is_proxy());
            if may_serve && self.clock.trust.set() {
                info!(
                    "no other member has reported its time: this machine's clock is used until one does"
                );
            }
        })
    }

    /// Waits until this node's clock has reached the time of a home, but at most for a quarter of the timeout. A clock that
    /// is behind by more than `max_clock_drift` follows only after it was compared with those of the members.
    pub(crate) async fn await_correction(&self, time: Millis) {
        let end = self.env.clock.monotonic() + self.timeout / 4;
        while self.ring_time() < time && self.env.clock.monotonic() < end {
            tokio::time::sleep(quorate_protocol::times::SILENCE_CHECK).await;
        }
    }

    /// Checks that this node's clock is good enough to coordinate requests, and waits for it after a start. `needs_no_peer`:
    /// one copy is a quorum for the requests. The error is how far the clock is ahead, in milliseconds.
    pub(crate) async fn check_clock(
        &self,
        needs_no_peer: impl FnOnce() -> bool,
    ) -> Result<(), u64> {
        if !self.clock.trust.is_set() {
            self.await_time(self.timeout / 4, needs_no_peer()).await;
        }
        self.clock.refused_ahead_ms().map_or(Ok(()), Err)
    }

    /// Whether a peer is a member that is much further away than most others.
    #[must_use]
    pub fn is_far_member(&self, peer: NodeTag) -> bool {
        let Some(round_trip) = self.transport.round_trip(peer) else {
            return false;
        };
        quorate_protocol::times::is_far(round_trip, || {
            let view = Arc::clone(&self.view.borrow());
            let members = view.members().iter().map(|member| member.tag);
            let others = members.filter(|other| *other != peer && view.homes_held(peer) > 0);
            others
                .filter_map(|other| self.transport.round_trip(other))
                .collect()
        })
    }

    /// Begins a frame to a peer.
    pub fn frame(&self, wall: Millis) -> Operations {
        Operations::new(self.flushes.frame_context(wall))
    }

    /// The maximum length of a string that an update makes, in bytes: see [`MemoryLimit::longest_value`].
    #[must_use]
    pub(crate) fn result_bytes_max(&self) -> usize {
        self.memory.longest_value(self.value_bytes_max)
    }

    /// The limits of commands on one key, whose homes have this headroom.
    #[inline]
    pub(crate) fn bounds(&self, headroom: Headroom) -> Bounds {
        let sizes = self.collections.of_ring(&self.memory);
        Bounds {
            collection_bytes: Some(sizes.grown),
            record_bytes: Some(sizes.taken),
            numbers_names: self.versions.all_know(17) && !self.versions.has_older_callers(),
            reply_bytes: self.memory.reply_bytes(),
            headroom,
            ..Bounds::PLAIN
        }
    }

    /// How much of the values on other nodes a transaction may have in memory. A source and a target string fit,
    /// unless the node is full of records that must stay.
    pub(crate) fn read_bytes_max(&self) -> usize {
        let bytes = 2 * self.memory.work_bytes().max(self.result_bytes_max());
        bytes.min(self.memory.request_bytes() / 2)
    }

    /// The longest value that a read brings from another node. Any string fits, even if this node is too small to write it.
    pub(crate) fn fetched_bytes_max(&self) -> usize {
        let least = self.read_bytes_max().max(self.value_bytes_max);
        least.max(self.memory.unused() / 4 * 3)
    }

    /// The memory that a reply from another node may take once it is decoded. Its frame takes as much again.
    pub(crate) fn received_bytes_max(&self) -> usize {
        (self.fetched_bytes_max() / 2).max(self.value_bytes_max) + LARGE_BYTES
    }

    /// The longest payload that `DUMP` brings from another node. `RESTORE` may use all the free memory, so it takes that back.
    pub(crate) fn dumped_bytes_max(&self) -> usize {
        self.read_bytes_max().max(self.memory.unused() / 8 * 7)
    }

    /// About how long the reply to an update may be, if this node holds a large value of its key.
    #[must_use]
    pub fn reply_bytes(&self, key: &[u8], update: &Update) -> Option<usize> {
        let key = self.hashed(&self.view.borrow(), key);
        let Body::Large(large) = self.replica()?.collection(key)?.body else {
            return None;
        };
        Some(update.reply_bytes_on(large.entries()))
    }

    /// A key with its hash and its partition.
    #[must_use]
    pub fn hashed<'a>(&self, view: &View, bytes: &'a [u8]) -> HashedKey<'a> {
        let hash = self.hasher.hash(bytes);
        HashedKey {
            bytes,
            hash,
            partition: view.params().partitions.of(hash),
        }
    }
}

#[cfg(any(debug_assertions, feature = "testing"))]
impl NodeContext {
    /// A node with this replica and no hints.
    pub fn for_tests(
        self_tag: NodeTag,
        replica: &Arc<Replica>,
        view: watch::Receiver<Arc<View>>,
        env: Env,
        transport: Arc<dyn Transport>,
    ) -> Self {
        let params = view.borrow().params().clone();
        let merging = Merging::new(
            quorate_core::model::Conflicts::default(),
            self_tag,
            params.partitions,
            Box::new(|| 0),
        );
        let timeout = Duration::from_secs(1);
        Self {
            admission: Admission::new(&Arc::default(), &env, timeout, self_tag),
            self_tag,
            writer: self_tag,
            quorum: Quorum::new(params.n, params.n, params.n)
                .expect("a ring has at least one copy"),
            timeout,
            env,
            view,
            transport,
            hasher: KeyHasher::new(&params.cluster),
            clock: Arc::clone(&replica.clock),
            versions: Arc::clone(&replica.versions),
            flushes: Arc::clone(&replica.flushes),
            hedging: Arc::default(),
            contacts: Arc::default(),
            busy_keys: Arc::default(),
            neighbours: Arc::default(),
            recalls: Arc::default(),
            uses: Arc::default(),
            merging: Arc::new(merging),
            memory: Arc::default(),
            value_bytes_max: replica.value_bytes_max(),
            collections: Arc::clone(&replica.collections),
            full_homes: Arc::default(),
            service: None,
        }
    }
}

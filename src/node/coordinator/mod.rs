//! Coordinates requests: sends them to the home nodes, waits for quorums and repairs stale replicas.
//!
//! Any node can coordinate any request. A [`Stream`] gives each request of a pipeline a [slot], and has them
//! [ordered](order). The [router] takes each along its [routes](quorate_protocol::Route) until the slot is filled. The
//! state machines of [`quorate_protocol`] make the decisions; this module carries them out. All operations that go to the same
//! peer together are sent in one frame, and its replies are handled on the task that reads them. There is no task, channel or
//! timer per operation.

mod batch;
mod changes;
mod errors;
mod events;
mod local;
mod memory_waits;
mod order;
mod producers;
mod request;
pub(crate) mod retries;
mod router;
mod routes;
mod slot;
mod snapshot;
pub mod staleness;
mod state_read;
mod stats;
mod stream;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use self::batch::Gathering;
pub use self::errors::error_text;
pub use self::local::{Local, LocalKey};
use self::memory_waits::MemoryWaits;
use self::order::Moments;
pub use self::request::{
    Action, Barrier, CommandPart, FailedWrite, Outcome, Request, RequestError,
};
pub use self::routes::transaction::{Footprint, RingQueries, Together};
use self::staleness::StalenessMeter;
use self::stats::RouteCounts;
pub use self::stats::{CoordinatorStats, QuorumOutcomes};
pub use self::stream::{Stream, WINDOW_MAX};
use super::consensus::{PendingUpdate, UpdateError, Updater};
use super::transactions::Transactions;
use crate::context::NodeContext;
use crate::drivers::leases::LocalReads;
use crate::drivers::pubsub::Broadcast;
use crate::replica::Merging;
use crate::state::handoff::Owed;
use crate::state::leases::Leases;
use crate::state::pubsub::Channels;
use crate::trace::{self, Wait};
use quorate_command::Reply;
use quorate_core::model::{Database, Level, MemoryLimit, Metric, NodeTag, PartitionId, Version};
use quorate_core::ring::View;
use quorate_env::Tasks;
use quorate_protocol::{Combination, FinalOdds, RequestKind, Route, RouteFacts};

/// The outcomes of requests that were run together.
#[derive(Debug)]
pub struct Ran {
    /// One per request, in the same order.
    pub outcomes: Vec<Outcome>,
    /// How many writes needed stand-ins for their quorum.
    pub sloppy_writes: u64,
}

/// Coordinates the requests of one node. All its connections share it.
#[derive(Debug, Clone)]
pub struct Coordinator(Arc<Inner>);

pub(crate) struct Inner {
    node: Arc<NodeContext>,
    ring_queries: Arc<dyn RingQueries>,
    pub(crate) owed: watch::Receiver<Arc<Owed>>,
    pub(crate) stats: CoordinatorStats,
    routes: RouteCounts,
    gathering: Gathering,
    final_odds: FinalOdds,
    memory_waits: MemoryWaits,
    moments: Moments,
    updater: Updater,
    transactions: Transactions,
    staleness: StalenessMeter,
    local_reads: Option<Arc<LocalReads>>,
    /// See [`Coordinator::writes_ended`].
    writes_ended: AtomicU64,
    /// Sends the messages of scripts.
    channels: Arc<Channels>,
}

impl Coordinator {
    /// `owed`: which nodes hold hints, and for which homes. `channels`: the subscribers on this node.
    #[must_use]
    pub(crate) fn new(
        node: Arc<NodeContext>,
        ring_queries: Arc<dyn RingQueries>,
        owed: watch::Receiver<Arc<Owed>>,
        channels: Arc<Channels>,
    ) -> Self {
        let shared = Arc::clone(&node);
        let updater = Updater::new(Arc::clone(&shared));
        node.env
            .tasks
            .spawn_named("the reporter of uses", Arc::clone(&shared).report_uses());
        node.env.tasks.spawn_named(
            "the sender of notices",
            Arc::clone(&shared).send_late_notices(),
        );
        Self(Arc::new_cyclic(|inner: &Weak<Inner>| Inner {
            local_reads: LocalReads::start(Arc::clone(&shared), owed.clone()),
            transactions: Transactions::new(Arc::clone(&shared), updater.clone(), inner.clone()),
            memory_waits: MemoryWaits::new(&node.memory, &node.env.clock),
            moments: Moments::new(node.env.clock.monotonic()),
            ring_queries,
            node,
            owed,
            stats: CoordinatorStats::default(),
            routes: RouteCounts::default(),
            gathering: Gathering::default(),
            writes_ended: AtomicU64::new(0),
            final_odds: FinalOdds::default(),
            updater,
            staleness: StalenessMeter::default(),
            channels,
        }))
    }

    /// Reaches the subscribers on other nodes.
    #[must_use]
    pub fn broadcast(&self) -> Broadcast<'_> {
        Broadcast {
            node: &self.0.node,
            channels: &self.0.channels,
        }
    }

    /// Up to which version a database was flushed, as far as this node knows.
    #[must_use]
    pub fn flushed(&self, database: Database) -> Version {
        self.0.node.flushes.all().of(database)
    }

    /// Runs requests, together as far as their order allows, and returns their outcomes in the same
    /// order. Requests on the same key take effect in the order given. All values that are read are
    /// held in memory at once, so use it for few or small requests.
    pub fn run(&self, requests: Vec<Request>) -> BoxFuture<'_, Ran> {
        Box::pin(async move {
            let mut outcomes = Vec::with_capacity(requests.len());
            let mut requests = requests.into_iter();
            let mut stream = self.stream(&mut requests, usize::MAX);
            while let Some(outcome) = stream.next().await {
                outcomes.push(outcome);
            }
            Ran {
                outcomes,
                sloppy_writes: stream.sloppy_writes(),
            }
        })
    }

    /// Runs requests as [`Self::run`] does, but returns the outcomes one by one and holds about `room` bytes of values at a time.
    pub fn stream<'a>(
        &'a self,
        requests: &'a mut (impl Iterator<Item = Request> + Send + Sync),
        room: usize,
    ) -> Stream<'a> {
        Stream::new(self, requests, room)
    }

    /// Asks the homes about these keys. No client learns of that, and it takes only the leases that were reserved.
    pub(crate) async fn summaries(
        &self,
        keys: &[Bytes],
        is_sloppy: impl Fn(&[u8]) -> bool,
    ) -> Vec<Outcome> {
        let read = |key: &Bytes| Request {
            key: key.clone(),
            action: Action::Summary,
            level: Level::Quorum,
            is_sloppy: is_sloppy(Database::split(key).1),
        };
        let mut reads = Vec::from_iter(keys.iter().map(read)).into_iter();
        let mut stream = self.stream(&mut reads, usize::MAX);
        stream.omit_events();
        stream.ignore_leases();
        let mut outcomes = Vec::with_capacity(keys.len());
        while let Some(outcome) = stream.next().await {
            outcomes.push(outcome);
        }
        outcomes
    }

    /// The route of a request that no earlier one of its client precedes, if the caller can take it without waiting:
    /// `SingleNode` with [`Self::local`], or `Lease` with [`Self::read_local`]. `is_alone`: the first of these is possible.
    #[inline]
    #[must_use]
    pub fn direct_route(&self, kind: RequestKind, level: Level, is_alone: bool) -> Option<Route> {
        // Only a stream notes keyspace events.
        if self.is_notifying() {
            return None;
        }
        let facts = RouteFacts {
            kind,
            level,
            combination: Combination::Single,
            // A node with mergeable keys does not count as alone, and takes no leases on them.
            is_mergeable: false,
            is_alone,
            may_have_lease: self.0.local_reads.is_some(),
        };
        Some(Route::choose(facts, || true))
            .filter(|route| matches!(route, Route::SingleNode | Route::Lease))
    }

    /// Counts requests of the running task that have taken a route.
    pub fn count_route(&self, route: Route, requests: usize) {
        if requests > 0 {
            self.0.routes.add(route, requests);
            trace::note_route(route);
        }
    }

    /// Whether the value of a key is mergeable: see `keyspace_conflict`.
    #[inline]
    #[must_use]
    pub fn is_mergeable(&self, key: &[u8]) -> bool {
        self.0.node.merging.conflicts.kind_of(key).is_some()
    }

    /// The rules and the state for mergeable values.
    #[must_use]
    pub fn merging(&self) -> &Merging {
        &self.0.node.merging
    }

    /// Pauses a client. Call this after it was sent [`RequestError::Overloaded`], before more of its requests are
    /// read. Takes up to three seconds, so that clients that retry at once leave time for requests that are served.
    pub fn back_off(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            tokio::time::sleep_until(self.0.node.admission.back_off_until()).await;
        })
    }

    /// A seed for commands that return random entries.
    #[must_use]
    pub fn random(&self) -> u64 {
        self.0.node.env.rng.next_u64()
    }

    /// The tasks of this node, and its thread pool for long computations.
    #[must_use]
    pub fn tasks(&self) -> &Tasks {
        &self.0.node.env.tasks
    }

    /// What applies atomic updates, for this node's clients and for other nodes.
    #[must_use]
    pub fn updater(&self) -> &Updater {
        &self.0.updater
    }

    /// A shortcut for a node that is alone in its ring: the same rules without a network.
    #[must_use]
    pub fn local(&self) -> Option<Local<'_>> {
        Local::new(&self.0)
    }

    /// The memory limit of this node.
    #[must_use]
    pub fn memory(&self) -> &Arc<MemoryLimit> {
        &self.0.node.memory
    }

    /// What the coordinator shares with the rest of its node.
    #[must_use]
    pub fn node(&self) -> &NodeContext {
        &self.0.node
    }

    /// The ring as this node sees it now.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.0.node.view.borrow())
    }

    /// The partition of a key and its home nodes: their names, and whether they are reachable.
    #[must_use]
    pub fn homes_of(&self, key: &[u8]) -> (PartitionId, Vec<(String, bool)>) {
        let view = self.view();
        let partition = self.0.node.hashed(&view, key).partition;
        let member = |&tag: &NodeTag| view.member(tag);
        let homes = view.homes(partition).iter().filter_map(member);
        let homes = homes.map(|member| (member.id.to_string(), member.reachable));
        (partition, homes.collect())
    }

    /// A counter that grows before each reply to a write. A node that is alone does not count.
    pub(crate) fn writes_ended(&self) -> u64 {
        self.0.writes_ended.load(Ordering::Relaxed)
    }

    /// Measurements of how stale reads may be.
    #[must_use]
    pub fn staleness(&self) -> &StalenessMeter {
        &self.0.staleness
    }

    /// Which nodes hold hints, and for which homes.
    pub(crate) fn owed(&self) -> Arc<Owed> {
        Arc::clone(&self.0.owed.borrow())
    }

    /// Reads and takes the leases of this node. `None`: it takes none.
    pub(crate) fn local_reads(&self) -> Option<&LocalReads> {
        self.0.local_reads.as_deref()
    }

    /// The coordinator's rows in `/metrics`.
    #[must_use]
    pub fn metrics(&self) -> Vec<Metric> {
        let stats = self.stats();
        let mut rows = stats.metrics();
        for (operation, outcomes) in [("read", &stats.reads), ("write", &stats.writes)] {
            let of = |row: Metric| row.of("operation", operation);
            rows.extend(outcomes.metrics().into_iter().map(of));
        }
        rows.extend(self.0.routes.metrics());
        rows.extend(self.node().admission.metrics());
        rows.extend(self.updater().proposer().stats().metrics());
        rows.extend(self.0.transactions.metrics());
        rows.extend(self.node().leases().into_iter().flat_map(Leases::metrics));
        rows.extend(self.staleness().metrics(self.node().quorum));
        rows
    }

    /// What was counted so far.
    #[must_use]
    pub fn stats(&self) -> &CoordinatorStats {
        &self.0.stats
    }
}

impl Inner {
    /// Waits for the reply to an update.
    async fn wait_for_update(
        &self,
        pending: Result<PendingUpdate, UpdateError>,
    ) -> Result<Reply, UpdateError> {
        let reply = match pending {
            // The node is stopping.
            Ok(pending) => pending.await.unwrap_or(Err(UpdateError::Uncertain)),
            Err(error) => Err(error),
        };
        self.count_update(&reply);
        reply
    }

    fn count_update(&self, reply: &Result<Reply, UpdateError>) {
        let stats = &self.stats;
        let (outcome, is_failed) = match reply {
            Ok(_) => (&stats.writes.met, false),
            Err(_) => (&stats.writes.not_met, true),
        };
        outcome.fetch_add(1, Ordering::Relaxed);
        stats
            .quorums_not_met
            .fetch_add(u64::from(is_failed), Ordering::Relaxed);
        if matches!(reply, Err(UpdateError::Uncertain | UpdateError::AnswerLost)) {
            stats.uncertain_updates.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// See [`MemoryWaits::wait_for_memory`].
    async fn wait_for_memory(&self, bytes: usize) {
        if let Some(replica) = self
            .node
            .replica()
            .filter(|replica| MemoryWaits::may_wait(bytes, replica))
        {
            let env = &self.node.env;
            let begun = env.clock.monotonic();
            // Boxed because it is rarely needed.
            Box::pin(self.memory_waits.wait_for_memory(bytes, replica, env)).await;
            trace::note_wait(Wait::Admission, env.clock.monotonic() - begun);
        }
    }
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Coordinator")
            .field("quorum", &self.node.quorum)
            .finish_non_exhaustive()
    }
}

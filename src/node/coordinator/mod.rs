//! Coordinates requests: sends them to the home nodes, waits for quorums and repairs stale replicas.
//!
//! Any node can coordinate any request. The state machines of [`quorate_protocol`] make the
//! decisions; this module carries them out, one batch at a time. All operations of a client's
//! pipeline that go to the same peer are sent in one frame, and its replies are handled on the task
//! that reads them. There is no task, channel or timer per operation.

mod as_update;
mod barriers;
mod batch;
mod combined;
mod copies;
mod errors;
mod events;
mod leased;
mod local;
mod memory_waits;
mod merge;
mod order;
mod plain;
mod request;
pub(crate) mod retries;
pub mod staleness;
mod stats;
mod stream;
mod together;
mod uses;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use self::batch::Batch;
use self::batch::item::{Deferred, FollowUp, Mode};
pub use self::errors::error_text;
pub(crate) use self::leased::LocalHit;
pub use self::local::{Local, LocalKey};
use self::memory_waits::MemoryWaits;
use self::plain::PlainRequests;
pub use self::request::{Action, Barrier, Outcome, Request, RequestError};
use self::request::{OutcomeShape, change, is_update};
use self::staleness::StalenessMeter;
pub use self::stats::{CoordinatorStats, QuorumOutcomes};
pub use self::stream::{Stream, WINDOW_MAX};
use self::together::KeyScript;
pub use self::together::{Footprint, RingQueries, Together};
use super::consensus::{PendingUpdate, UpdateError, Updater};
use super::handoff::Owed;
use super::pubsub::Channels;
use super::transactions::Transactions;
use crate::admission::{Admitted, Overloaded, of_updates};
use crate::broadcast::Broadcast;
use crate::context::NodeContext;
use crate::leases::Leases;
use crate::local_reads::LocalReads;
use quorate_command::Reply;
use quorate_core::model::{Database, Level, MemoryLimit, Metric, NodeTag, PartitionId, Version};
use quorate_core::ring::View;
use quorate_env::Tasks;

/// The outcomes of requests that were run together.
#[derive(Debug)]
pub struct Ran {
    /// One per request, in the same order.
    pub outcomes: Vec<Outcome>,
    /// How many writes needed stand-ins for their quorum.
    pub sloppy_writes: u64,
    /// Reads to be repeated, with their positions, in order: they have no outcome yet.
    deferred: Vec<(usize, Request, Deferred)>,
    /// Requests that their batch has not finished, with their positions.
    prevented: Vec<(usize, FollowUp)>,
}

impl Ran {
    fn new(requests: usize) -> Self {
        Self {
            outcomes: Vec::with_capacity(requests.min(WINDOW_MAX)),
            sloppy_writes: 0,
            deferred: Vec::new(),
            prevented: Vec::new(),
        }
    }
}

/// Where the outcome of a request comes from.
enum Awaited {
    Update(Result<PendingUpdate, UpdateError>, OutcomeShape),
    Script(Box<KeyScript>),
    Plain,
}

/// Coordinates the requests of one node. All its connections share it.
#[derive(Debug, Clone)]
pub struct Coordinator(Arc<Inner>);

pub(crate) struct Inner {
    node: Arc<NodeContext>,
    ring_queries: Arc<dyn RingQueries>,
    pub(crate) owed: watch::Receiver<Arc<Owed>>,
    pub(crate) stats: CoordinatorStats,
    memory_waits: MemoryWaits,
    updater: Updater,
    transactions: Transactions,
    staleness: StalenessMeter,
    local_reads: Option<Arc<LocalReads>>,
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
        let updater = Updater::new(Arc::clone(&shared), owed.clone());
        node.env.tasks.spawn(uses::report(Arc::clone(&shared)));
        Self(Arc::new(Inner {
            local_reads: LocalReads::start(Arc::clone(&shared), owed.clone()),
            transactions: Transactions::new(Arc::clone(&shared), updater.clone()),
            memory_waits: MemoryWaits::new(&node.memory, &node.env.clock),
            ring_queries,
            node,
            owed,
            stats: CoordinatorStats::default(),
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
            let mut ran = Ran::new(requests.len());
            let mut stream = self.stream(requests.into_iter(), usize::MAX);
            while let Some(outcome) = stream.next().await {
                ran.outcomes.push(outcome);
            }
            ran.sloppy_writes = stream.sloppy_writes();
            ran
        })
    }

    /// The same, but returns the outcomes one by one and holds about `room` bytes of values at a
    /// time.
    pub fn stream<'a>(
        &'a self,
        requests: impl Iterator<Item = Request> + Send + Sync + 'a,
        room: usize,
    ) -> Stream<'a> {
        Stream::new(self, Box::new(requests), room)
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
        let mut stream = self
            .stream(
                Vec::from_iter(keys.iter().map(read)).into_iter(),
                usize::MAX,
            )
            .without_events()
            .without_copies();
        let mut outcomes = Vec::with_capacity(keys.len());
        while let Some(outcome) = stream.next().await {
            outcomes.push(outcome);
        }
        outcomes
    }

    /// Runs requests that may be sent together. Reads whose values do not fit into `room` are
    /// deferred.
    async fn run_together(&self, requests: Vec<Request>, room: usize, ran: &mut Ran) {
        let is_local = |request: &Request| matches!(request.level, Level::One | Level::LocalQuorum);
        let checked = self.0.node.check_clock(|| requests.iter().any(is_local));
        if let Err(ahead_ms) = checked.await {
            let refused = Outcome::Failed(RequestError::ClockRefused(ahead_ms));
            return ran
                .outcomes
                .extend(std::iter::repeat_n(refused, requests.len()));
        }
        if requests
            .first()
            .is_some_and(|first| self.is_mergeable(&first.key))
        {
            return Box::pin(self.run_merging(requests, None, ran)).await;
        }
        if !requests.iter().any(is_update) {
            return PlainRequests(&self.0).run(requests, room, ran).await;
        }
        // Boxed: its state is larger than that of plain requests.
        Box::pin(self.run_with_updates(requests, room, ran)).await;
    }

    /// The same for requests of which some are updates.
    async fn run_with_updates(&self, requests: Vec<Request>, room: usize, ran: &mut Ran) {
        let Ok(_admitted) = self.admit_updates(&requests).await else {
            let refused = Outcome::Failed(RequestError::Overloaded);
            let refused = std::iter::repeat_n(refused, requests.len());
            return ran.outcomes.extend(refused);
        };
        let (mut all_pending, mut others) = (Vec::with_capacity(requests.len()), Vec::new());
        for request in requests {
            if let Some(script) = KeyScript::submit(&self.0, &request) {
                all_pending.push(Awaited::Script(Box::new(script)));
            } else if is_update(&request) {
                let (change, shape) = change(request.action);
                all_pending.push(Awaited::Update(
                    self.0.updater.submit(&request.key, change),
                    shape,
                ));
            } else {
                all_pending.push(Awaited::Plain);
                others.push(request);
            }
        }
        let mut of_others = Ran::new(others.len());
        if !others.is_empty() {
            // Boxed: its state would be most of this one, which is copied for each update.
            Box::pin(PlainRequests(&self.0).run(others, room, &mut of_others)).await;
        }
        ran.sloppy_writes += of_others.sloppy_writes;
        let mut deferred = of_others.deferred.into_iter().peekable();
        let mut of_others = of_others.outcomes.into_iter().enumerate();
        for pending in all_pending {
            match pending {
                // Its requests are counted one by one.
                Awaited::Update(Ok(pending), OutcomeShape::Combined) => {
                    ran.outcomes.push(
                        OutcomeShape::Update
                            .outcome(pending.await.unwrap_or(Err(UpdateError::Uncertain))),
                    );
                }
                Awaited::Update(pending, shape) => {
                    ran.outcomes
                        .push(shape.outcome(self.0.wait_for_update(pending).await));
                }
                Awaited::Script(script) => {
                    // Boxed: its state is that of a whole transaction.
                    let reply = Box::pin(self.finish_script(*script)).await;
                    ran.outcomes.push(OutcomeShape::Update.outcome(reply));
                }
                // There is one outcome for each request that is not an update.
                Awaited::Plain => {
                    let Some((number, outcome)) = of_others.next() else {
                        continue;
                    };
                    if let Some((_, request, why)) =
                        deferred.next_if(|(place, ..)| *place == number)
                    {
                        ran.deferred.push((ran.outcomes.len(), request, why));
                    }
                    ran.outcomes.push(outcome);
                }
            }
        }
    }

    /// Waits until the updates among these requests are admitted.
    async fn admit_updates(&self, requests: &[Request]) -> Result<Admitted, Overloaded> {
        let updates = || requests.iter().filter(|request| is_update(request));
        let bytes = updates().map(|request| request.action.bytes()).sum();
        self.0.wait_for_memory(bytes).await;
        self.0
            .node
            .admission
            .admit(of_updates(updates().count(), bytes))
            .await
    }

    /// Reads a value of this length, which must be admitted like other large requests.
    async fn run_large(&self, requests: Vec<Request>, bytes: usize, ran: &mut Ran) {
        if requests
            .first()
            .is_some_and(|first| self.is_mergeable(&first.key))
        {
            return Box::pin(self.run_merging(requests, Some(bytes), ran)).await;
        }
        let admitted = Box::pin(Batch::run_large(
            &self.0,
            requests,
            Mode::Ordered,
            bytes,
            ran,
        ))
        .await;
        if let Some(admitted) = admitted.filter(|_| !ran.prevented.is_empty()) {
            Box::pin(PlainRequests(&self.0).finish_as_updates(ran, admitted)).await;
        }
    }

    /// Call it after a client was sent [`RequestError::Overloaded`], before more of its requests are read. It takes up to
    /// three seconds, so that clients that retry at once leave time for requests that are served.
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

    /// What it shares with the rest of its node.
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
        if let Some(replica) = self.node.replica() {
            self.memory_waits
                .wait_for_memory(bytes, replica, &self.node.env.tasks)
                .await;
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

//! Coordinates requests: sends them to the home nodes, waits for quorums and repairs stale replicas.
//!
//! Any node can coordinate any request. The state machines of [`crate::protocol`] make the
//! decisions; this module carries them out, one batch at a time. All operations of a client's
//! pipeline that go to the same peer are sent in one frame, and its replies are handled on the task
//! that reads them. There is no task, channel or timer per operation.

pub(crate) mod admission;
pub(crate) mod backlog;
mod batch;
mod copies;
mod errors;
mod local;
mod merge;
mod order;
mod plain;
mod presence;
mod retries;
mod ring_wide;
pub mod staleness;
mod stream;
mod together;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use tokio::sync::{SemaphorePermit, watch};

use self::admission::{Admission, Admitted, Overloaded};
use self::batch::Batch;
use self::batch::item::{Deferred, FollowUp, Mode};
pub use self::errors::error_text;
pub use self::local::{Local, LocalKey};
pub use self::ring_wide::channels::ChannelNames;
use self::ring_wide::databases;
pub use self::ring_wide::keyspace::{KeyPage, PAGE_RECEIVED_BYTES_MAX};
use self::staleness::StalenessMeter;
pub use self::stream::{Stream, WINDOW_MAX};
pub use self::together::Together;
use self::together::script_of;
use super::consensus::{self, PendingUpdate, UpdateError, Updater};
use super::handoff::{Handoff, Owed};
use super::peers::flush_exchange::FlushExchange;
use super::peers::hedging::Hedging;
use super::pubsub::Channels;
use super::replica::Replica;
use super::replica::serve::ReplicaService;
use super::transactions::{self, Transactions};
use crate::command::{Change, Held, Reply, State};
use crate::env::{Env, Tasks};
use crate::model::{
    HashedKey, Hlc, KeyHasher, Kind, LargeCollection, Level, MemoryLimit, Metric, Millis, NodeTag,
    PartitionId, Quorum, Record, Stamp, Summary, counters,
};
use crate::net::{LARGE_BYTES, Transport};
use crate::protocol::{MergeError, QuorumNotMet};
use crate::ring::View;

/// Settings of the coordinator.
#[derive(Debug, Clone, Copy)]
pub struct Config {
    /// The number of copies, of replies that a read needs, and of acknowledgements that a write needs.
    pub quorum: Quorum,
    /// The timeout of a small request. For large ones see [`crate::net::time_budget`].
    pub timeout: Duration,
}

/// One operation on one key, as a protocol server passes it on.
#[derive(Debug, Clone)]
pub struct Request {
    /// The key.
    pub key: Bytes,
    /// What to do.
    pub action: Action,
    /// Its consistency level.
    pub level: Level,
    /// Whether stand-ins may replace unavailable home nodes (sloppy quorum); never at level `linearizable`.
    pub is_sloppy: bool,
}

/// What to do with a key.
#[derive(Debug, Clone)]
pub enum Action {
    /// Read the value.
    Get,
    /// Read everything but the value.
    Summary,
    /// Write a value.
    Set {
        /// The value.
        value: Bytes,
        /// When it expires.
        expires_at: Option<Millis>,
    },
    /// Delete.
    Delete,
    /// Change when the value expires; `None`: never.
    Expire {
        /// The new expiry.
        at: Option<Millis>,
    },
    /// Update it atomically.
    Update(Change),
    /// Send a delta of a mergeable value, or a record that is decided. The coordinator makes this of other actions.
    Merge(Box<Record>),
}

impl Action {
    /// About how many bytes of it are sent to each home.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Set { value, .. } => value.len(),
            Self::Update(change) => change.bytes(),
            Self::Merge(record) => record.value_bytes(),
            Self::Get | Self::Summary | Self::Delete | Self::Expire { .. } => 0,
        }
    }
}

/// The outcome of a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Of `Get`: the value, if there is one.
    Value(Option<Bytes>),
    /// Of `Get`: the value, which is a collection of this type.
    Collection(Kind, Bytes),
    /// Of `Get`: the value, which is a large collection.
    Large(Box<LargeCollection>),
    /// Of `Summary`: a live value's summary, if there is one.
    Summary(Option<Summary>),
    /// Of `Set`.
    Written,
    /// Of `Delete`: whether there was a live value.
    Deleted(bool),
    /// Of `Expire`.
    Expiry {
        /// Whether there was a live value.
        existed: bool,
        /// Whether it had an expiry before.
        had_end: bool,
    },
    /// Of `Update`.
    Updated(Reply),
    /// Of any.
    Failed(RequestError),
}

impl Outcome {
    /// The value that a read has found; `None`: there is none.
    #[must_use]
    pub fn found(self) -> Option<State> {
        let (value, kind) = match self {
            Self::Value(value) => (value?, Kind::String),
            Self::Collection(kind, value) => (value, kind),
            Self::Large(large) => return Some(State::from(*large)),
            Self::Summary(_)
            | Self::Written
            | Self::Deleted(_)
            | Self::Expiry { .. }
            | Self::Updated(_)
            | Self::Failed(_) => return None,
        };
        let held = Held {
            value,
            kind,
            expires_at: None,
        };
        Some(Some(held).into())
    }
}

/// Why a request failed. The server translates it to the error codes of its protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum RequestError {
    /// Too few replicas replied to a read.
    #[error("{} of {} replies needed to read{}", .0.got, .0.need, why(*.0))]
    Read(QuorumNotMet),
    /// An update, or a linearizable write, has failed.
    #[error("{0}")]
    Update(#[from] UpdateError),
    /// A concurrent update prevented the read, which is then retried in another way.
    #[error("too few home nodes agreed on the key while it was being written")]
    Contended,
    /// Too many requests are waiting already, or too many bytes of large ones.
    #[error("too many requests are waiting; nothing was changed")]
    Overloaded,
    /// Too few replicas acknowledged a write.
    #[error(
        "{} of {} acknowledgements needed to write{}; the write may still take effect",
        .0.got, .0.need, why(*.0)
    )]
    Write(QuorumNotMet),
    /// Most peers refuse this node's writes, because its clock is this many milliseconds ahead.
    #[error(
        "this node's clock is {0} ms ahead of that of most other nodes, which refuse its writes: use \
         another node, and correct the clock of this one (max_clock_drift)"
    )]
    ClockRefused(u64),
    /// The request does not fit a mergeable value.
    #[error(transparent)]
    Merge(#[from] MergeError),
}

counters! {
    /// What the coordinator counts.
    pub struct CoordinatorStats {
        read_repairs = "read_repairs", "Stale replicas that a read repaired";
        superseded_writes = "superseded_writes", "Writes retried as an update or with a newer version";
        split_writes = "split_writes", "Writes retried while the deciding home node did not reply, which may take effect twice";
        uncertain_updates = "updates_uncertain", "Atomic updates that were answered with UNCERTAIN";
        quorums_not_met = "quorums_not_met", "Requests without a quorum";
        hedged_reads = "hedged_reads", "Reads sent to one more replica because the first was slow";
        sloppy_writes = "sloppy_writes", "Writes acknowledged with the help of stand-ins";
        sloppy_reads = "sloppy_reads", "Reads answered with the help of stand-ins, which may be stale";
        incomplete_reads = "incomplete_reads", "Reads answered by fewer than r complete home nodes, which may be stale";
        floor_misses = "floor_misses", "Reads that found a record on too few replicas, because others had evicted it";
        siblings_hidden = "siblings_hidden", "Plain reads that returned only the newest of several siblings";
        siblings_refused = "siblings_refused", "Writes refused because their key had too many siblings";
    } and {
        /// Outcomes of the quorums that reads needed.
        pub reads: QuorumOutcomes,
        /// The same for writes, deletes and changes of expiry.
        pub writes: QuorumOutcomes,
    }
}

counters! {
    /// Outcomes of quorums.
    pub struct QuorumOutcomes {
        met = "quorums" { outcome: "met" }, "Quorums that requests needed";
        sloppy = "quorums" { outcome: "sloppy" }, "Quorums that requests needed";
        not_met = "quorums" { outcome: "not_met" }, "Quorums that requests needed";
    }
}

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

/// Coordinates the requests of one node. All its connections share it.
#[derive(Debug, Clone)]
pub struct Coordinator(Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) config: Config,
    service: Arc<ReplicaService>,
    pub(crate) self_tag: NodeTag,
    pub(crate) writer: NodeTag,
    pub(crate) env: Env,
    pub(crate) view: watch::Receiver<Arc<View>>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) clock: Arc<Hlc>,
    pub(crate) hasher: KeyHasher,
    pub(crate) transport: Arc<dyn Transport>,
    pub(super) flushes_begun: AtomicU64,
    pub(crate) handoff: Arc<Handoff>,
    pub(crate) owed: watch::Receiver<Arc<Owed>>,
    pub(crate) stats: CoordinatorStats,
    hedging: Arc<Hedging>,
    admission: Admission,
    updater: Updater,
    transactions: Transactions,
    counted: databases::Counted,
    staleness: StalenessMeter,
    /// Sends the messages of scripts.
    channels: Arc<Channels>,
}

/// What a coordinator needs from its node.
#[derive(Debug)]
pub struct Parts {
    /// Settings.
    pub config: Config,
    /// This node's own records and hints.
    pub service: Arc<ReplicaService>,
    /// The writer ID in its versions. Unlike `self_tag` it differs between two starts of a node, so
    /// that no version is used twice even if the wall clock is set back between them.
    pub writer: NodeTag,
    /// Clock, tasks and randomness.
    pub env: Env,
    /// This node's clock for versions.
    pub clock: Arc<Hlc>,
    /// Calls to peers.
    pub transport: Arc<dyn Transport>,
    /// Which nodes hold hints, and for which homes, as it changes.
    pub owed: watch::Receiver<Arc<Owed>>,
    /// The subscribers on this node.
    pub channels: Arc<Channels>,
}

impl Coordinator {
    /// Creates a coordinator.
    #[must_use]
    pub fn new(parts: Parts) -> Self {
        let Parts {
            config,
            service,
            writer,
            env,
            clock,
            transport,
            owed,
            channels,
        } = parts;
        let (self_tag, hasher) = (service.self_tag, service.hasher);
        let (view, replica) = (service.view.clone(), Arc::clone(&service.replica));
        let transport = FlushExchange::over(transport, &replica, &env.clock);
        let stats = CoordinatorStats::default();
        let hedging = Arc::<Hedging>::default();
        let updater = Updater::new(consensus::Parts {
            service: Arc::clone(&service),
            self_tag,
            writer,
            timeout: config.timeout,
            env: env.clone(),
            view: view.clone(),
            replica: Arc::clone(&replica),
            clock: Arc::clone(&clock),
            hasher,
            transport: Arc::clone(&transport),
            hedging: Arc::clone(&hedging),
        });
        let transactions = Transactions::new(transactions::Parts {
            updater: updater.clone(),
            env: env.clone(),
            clock: Arc::clone(&clock),
            hasher,
            replica: Arc::clone(&replica),
            writer,
            timeout: config.timeout,
        });
        Self(Arc::new(Inner {
            admission: Admission::new(replica.memory(), &env.clock),
            config,
            self_tag,
            writer,
            env,
            view,
            clock,
            hasher,
            transport,
            handoff: Arc::clone(&service.handoff),
            service,
            owed,
            stats,
            hedging,
            transactions,
            replica,
            updater,
            counted: databases::Counted::default(),
            flushes_begun: AtomicU64::new(0),
            staleness: StalenessMeter::default(),
            channels,
        }))
    }

    /// The earliest version of the wire format that a member uses.
    #[must_use]
    pub fn oldest_peer(&self) -> u32 {
        self.0.replica.oldest_peer()
    }

    /// Runs requests, together as far as their order allows, and returns their outcomes in the same
    /// order. Requests on the same key take effect in the order given. All values that are read are
    /// held in memory at once, so use it for few or small requests.
    pub async fn run(&self, requests: Vec<Request>) -> Ran {
        let mut ran = Ran::new(requests.len());
        let mut stream = self.stream(requests.into_iter(), usize::MAX);
        // Boxed: its state is larger than all that is around it.
        while let Some(outcome) = Box::pin(stream.next()).await {
            ran.outcomes.push(outcome);
        }
        ran.sloppy_writes = stream.sloppy_writes();
        ran
    }

    /// The same, but returns the outcomes one by one and holds about `room` bytes of values at a
    /// time.
    pub const fn stream<I: Iterator<Item = Request>>(
        &self,
        requests: I,
        room: usize,
    ) -> Stream<'_, I> {
        Stream::new(self, requests, room)
    }

    /// Runs requests that may be sent together. Reads whose values do not fit into `room` are
    /// deferred.
    async fn run_together(&self, requests: Vec<Request>, room: usize, ran: &mut Ran) {
        if let Some(ahead_ms) = self.0.replica.refused_ahead_ms() {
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
            return self.run_plain(requests, room, ran).await;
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
            if is_update(&request) {
                let (change, shape) = change(request.action);
                let script = script_of(&request.key, &change).map(Box::new);
                let pending = self.0.updater.submit(&request.key, change);
                all_pending.push(Some((pending, shape, script)));
            } else {
                all_pending.push(None);
                others.push(request);
            }
        }
        let mut of_others = Ran::new(others.len());
        if !others.is_empty() {
            // Boxed: its state would be most of this one, which is copied for each update.
            Box::pin(self.run_plain(others, room, &mut of_others)).await;
        }
        ran.sloppy_writes += of_others.sloppy_writes;
        let mut deferred = of_others.deferred.into_iter().peekable();
        let mut of_others = of_others.outcomes.into_iter().enumerate();
        for pending in all_pending {
            match pending {
                Some((pending, shape, script)) => {
                    let mut reply = self.wait_for_update(pending).await;
                    if let Some(script) = script {
                        // Boxed: its state is that of a whole transaction.
                        reply = Box::pin(self.with_other_keys(reply, *script)).await;
                    }
                    ran.outcomes.push(shape.outcome(reply));
                }
                // There is one outcome for each request that is not an update.
                None => {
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
    async fn admit_updates(
        &self,
        requests: &[Request],
    ) -> Result<(SemaphorePermit<'_>, Admitted), Overloaded> {
        let (mut updates, mut of_updates, mut of_others) = (0, 0, 0);
        for request in requests {
            updates += usize::from(is_update(request));
            match &request.action {
                Action::Update(change) => of_updates += change.bytes(),
                Action::Set { value, .. } if is_update(request) => of_updates += value.len(),
                Action::Set { value, .. } => of_others += value.len(),
                Action::Merge(record) => of_others += record.value_bytes(),
                Action::Get | Action::Summary | Action::Delete | Action::Expire { .. } => {}
            }
        }
        let (admission, timeout) = (&self.0.admission, self.0.config.timeout);
        self.0.wait_for_memory(of_updates).await;
        let small = admission.admit_small_updates(updates, of_updates, timeout);
        let small = small.await?;
        let large = match of_others {
            // The batch admits these writes itself. A large request that was admitted must not wait for
            // another admission: that could deadlock.
            LARGE_BYTES.. => Admitted::default(),
            _ => admission.admit(of_updates, timeout).await?,
        };
        Ok((small, large))
    }

    /// Reads a value of this length, which must be admitted like other large requests.
    async fn run_large(&self, requests: Vec<Request>, bytes: usize, ran: &mut Ran) {
        if requests
            .first()
            .is_some_and(|first| self.is_mergeable(&first.key))
        {
            return Box::pin(self.run_merging(requests, Some(bytes), ran)).await;
        }
        let begun = self.0.env.clock.monotonic();
        Box::pin(Batch::run_large(
            &self.0,
            requests,
            Mode::Ordered,
            bytes,
            ran,
        ))
        .await;
        if !ran.prevented.is_empty() {
            Box::pin(self.finish_as_updates(ran, begun)).await;
        }
    }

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
        let stats = &self.0.stats;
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

    /// Call it after a client was sent [`RequestError::Overloaded`], before more of its requests are read. It takes up to
    /// three seconds, so that clients that retry at once leave time for requests that are served.
    pub async fn back_off(&self) {
        tokio::time::sleep_until(self.0.admission.back_off_until()).await;
    }

    /// A seed for commands that return random entries.
    #[must_use]
    pub fn random(&self) -> u64 {
        self.0.env.rng.next_u64()
    }

    /// The tasks of this node, and its thread pool for long computations.
    #[must_use]
    pub fn tasks(&self) -> &Tasks {
        &self.0.env.tasks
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
        self.0.replica.memory()
    }

    /// The settings.
    #[must_use]
    pub fn config(&self) -> Config {
        self.0.config
    }

    /// The ring as this node sees it now.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.0.view.borrow())
    }

    /// The partition of a key and its home nodes: their names, and whether they are reachable.
    #[must_use]
    pub fn homes_of(&self, key: &[u8]) -> (PartitionId, Vec<(String, bool)>) {
        let view = self.view();
        let partition = self.0.hashed(&view, key).partition;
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

    /// Its rows in `/metrics`.
    #[must_use]
    pub fn metrics(&self) -> Vec<Metric> {
        let stats = self.stats();
        let mut rows = stats.metrics();
        for (operation, outcomes) in [("read", &stats.reads), ("write", &stats.writes)] {
            let of = |row: Metric| row.of("operation", operation);
            rows.extend(outcomes.metrics().into_iter().map(of));
        }
        rows.extend(self.updater().proposer().stats().metrics());
        rows.extend(self.0.transactions.metrics());
        rows.extend(self.staleness().metrics(self.config().quorum));
        rows
    }

    /// What was counted so far.
    #[must_use]
    pub fn stats(&self) -> &CoordinatorStats {
        &self.0.stats
    }
}

impl Inner {
    /// See [`Admission::wait_for_memory`].
    fn wait_for_memory(&self, bytes: usize) -> impl Future<Output = ()> {
        self.admission
            .wait_for_memory(bytes, &self.replica, &self.env.tasks)
    }

    pub(crate) fn hashed<'a>(&self, view: &View, bytes: &'a [u8]) -> HashedKey<'a> {
        let hash = self.hasher.hash(bytes);
        HashedKey {
            bytes,
            hash,
            partition: view.params().partitions.of(hash),
        }
    }
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Coordinator")
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

/// Whether a request needs consensus: every atomic update, and every change at level
/// `linearizable`.
fn is_update(request: &Request) -> bool {
    match request.action {
        Action::Update(_) => true,
        Action::Set { .. } | Action::Delete | Action::Expire { .. } => {
            request.level == Level::Linearizable
        }
        Action::Get | Action::Summary | Action::Merge(_) => false,
    }
}

/// How the reply to an update becomes an outcome.
#[derive(Debug, Clone, Copy)]
enum OutcomeShape {
    Update,
    Write,
    Delete,
    Expire,
    Get,
    Summary,
}

fn change(action: Action) -> (Change, OutcomeShape) {
    match action {
        Action::Get => (Change::Read, OutcomeShape::Get),
        // A delta never becomes an update.
        Action::Summary | Action::Merge(_) => (Change::Read, OutcomeShape::Summary),
        Action::Set { value, expires_at } => (Change::Set(value, expires_at), OutcomeShape::Write),
        Action::Delete => (Change::Delete, OutcomeShape::Delete),
        Action::Expire { at } => (Change::Expire(at), OutcomeShape::Expire),
        Action::Update(change) => (change, OutcomeShape::Update),
    }
}

impl OutcomeShape {
    fn outcome(self, reply: Result<Reply, UpdateError>) -> Outcome {
        let reply = match reply {
            Ok(reply) => reply,
            Err(error) => return Outcome::Failed(RequestError::Update(error)),
        };
        match (self, reply) {
            (Self::Write, Reply::Ok) => Outcome::Written,
            (Self::Delete, Reply::Integer(count)) => Outcome::Deleted(count > 0),
            (Self::Expire, Reply::Array(replies)) => Outcome::Expiry {
                existed: replies.first() == Some(&Reply::Integer(1)),
                had_end: replies.get(1) == Some(&Reply::Integer(1)),
            },
            (Self::Get, Reply::Seen(None, _)) => Outcome::Value(None),
            (Self::Get, Reply::Seen(Some((value, Kind::String, _)), _)) => {
                Outcome::Value(Some(value))
            }
            (Self::Get, Reply::Seen(Some((value, kind, _)), _)) => Outcome::Collection(kind, value),
            (Self::Summary, Reply::Seen(seen, version)) => {
                Outcome::Summary(seen.map(|(value, kind, expires_at)| Summary {
                    stamp: Stamp::fresh(version.unwrap_or_default()),
                    expires_at,
                    value_bytes: Some(value.len() as u64),
                    kind,
                }))
            }
            (_, reply) => Outcome::Updated(reply),
        }
    }
}

fn why(error: QuorumNotMet) -> String {
    match error.refusal {
        Some(refusal) => format!(" ({refusal})"),
        None => String::new(),
    }
}

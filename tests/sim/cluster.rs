//! Whole nodes in one process: assembled as in `quorate run`, with a simulated network, clock and disk.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::world::sidecars::Sidecars;
use quorate::app::{self, Doors, Work};
use quorate::cluster::anti_entropy::AntiEntropy;
use quorate::cluster::membership::{Attachment, Directory, MemoryBoard, MemoryDirectory};
use quorate::cluster::status::NodeStatus;
use quorate::command::{Command, FillCommand, Reply};
use quorate::config::{Settings, Sources};
use quorate::env::{Clock, Disk, Env, SeededRng, SystemClock, Tasks};
use quorate::front::resp_server::RespServer;
use quorate::model::{
    Database, HashedKey, KeyHasher, MemoryLimit, Millis, NodeId, NodeTag, PartitionId, Quorum,
    RecordRef,
};
use quorate::net::MemoryGossip;
use quorate::node::consensus::ProposerStats;
use quorate::node::coordinator::{Coordinator, Outcome, Request, RequestError, Together};
use quorate::node::fill::CheckedTags;
use quorate::node::gateway::Gateway;
use quorate::node::transactions::WatchedKey;
use quorate::protocol::RingProgress;
use quorate::resp::KeptRequest;
use quorate::ring::{Member, Partitions, Phase, RingParams, RingRecord, Role, Share, View};
use quorate::store::{Limits, Store};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::breakage::Breakage;
use crate::changes::{Choices, NO_ZONES};
use crate::ring;
use crate::world::directory;
use crate::world::disk::SimDisk;
use crate::world::full;
use crate::world::gossip::{self, Contacts};
use crate::world::network::Network;

/// Virtual time.
pub(crate) fn now() -> Instant {
    SystemClock.monotonic()
}

/// A wall clock that the simulation controls: it has an offset, and a drift that starts at some moment.
#[derive(Debug)]
pub(crate) struct SimClock {
    started: Instant,
    offset_ms: AtomicI64,
    /// Since when the clock drifts, and by how many parts per million it runs fast.
    drift: Mutex<(Instant, i64)>,
    /// For how long the clocks have stood still before, and since when they do now.
    still: Mutex<(Duration, Option<Instant>)>,
}

impl SimClock {
    fn new(started: Instant) -> Self {
        Self {
            started,
            offset_ms: AtomicI64::new(0),
            drift: Mutex::new((started, 0)),
            still: Mutex::default(),
        }
    }

    /// The true time.
    fn true_wall(&self) -> Millis {
        let elapsed = i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX);
        Millis(u64::try_from(EPOCH_MS + elapsed).unwrap_or(0))
    }

    /// Steps the clock to this offset from the true time.
    pub(crate) fn set_offset(&self, ms: i64) {
        self.set_drift(0);
        self.offset_ms.store(ms, Ordering::Relaxed);
    }

    /// Makes the clock run fast or slow from now on. The drift accumulated so far stays.
    pub(crate) fn set_drift(&self, ppm: i64) {
        let gathered = self.drifted();
        self.offset_ms.fetch_add(gathered, Ordering::Relaxed);
        *self.drift.lock().unwrap_or_else(PoisonError::into_inner) = (SystemClock.monotonic(), ppm);
    }

    /// Stops the wall clock and the uptime as in a paused virtual machine, or lets them go on from where they were. Timers do
    /// not stop.
    pub(crate) fn set_still(&self, is_still: bool) {
        let present = self.present_standstill();
        let mut still = self.still.lock().unwrap_or_else(PoisonError::into_inner);
        *still = (still.0 + present, is_still.then(now));
        self.offset_ms.fetch_sub(millis(present), Ordering::Relaxed);
    }

    fn present_standstill(&self) -> Duration {
        let (_, since) = *self.still.lock().unwrap_or_else(PoisonError::into_inner);
        since.map_or_default(|since| since.elapsed())
    }

    fn drifted(&self) -> i64 {
        let (since, ppm) = *self.drift.lock().unwrap_or_else(PoisonError::into_inner);
        let elapsed = i64::try_from(since.elapsed().as_millis()).unwrap_or(i64::MAX);
        elapsed * ppm / 1_000_000
    }
}

impl Clock for SimClock {
    fn wall(&self) -> Millis {
        let elapsed = i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX);
        let ms = EPOCH_MS + elapsed + self.drifted() + self.offset_ms.load(Ordering::Relaxed)
            - millis(self.present_standstill());
        Millis(u64::try_from(ms).unwrap_or(0))
    }

    fn monotonic(&self) -> Instant {
        SystemClock.monotonic()
    }

    fn uptime(&self) -> Option<Duration> {
        let (before, since) = *self.still.lock().unwrap_or_else(PoisonError::into_inner);
        Some((since.unwrap_or_else(now) - self.started).saturating_sub(before))
    }
}

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

/// The data that a node has when it starts.
pub(crate) enum Memory {
    Nothing,
    /// Everything that it held when it was killed.
    Kept,
    /// What it held some time ago.
    Earlier,
}

pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) clock: Arc<SimClock>,
    pub(crate) epoch: u64,
    /// The zone and weight in its settings.
    pub(crate) share: Share,
    pub(crate) role: Role,
    /// It is never started again.
    pub(crate) is_dead: bool,
    running: Option<Running>,
    pub(crate) disk: Arc<SimDisk>,
    /// The last ring that it knows, as a position in [`Cluster::rings`].
    pub(crate) ring: usize,
    /// Before this time it learns of no other one.
    pub(crate) learns_from: Instant,
    view: watch::Sender<Arc<View>>,
    /// What it held when it was killed, and what it held some time before.
    kept: Option<Arc<Store>>,
    /// It restarts from that instead.
    has_image: bool,
    earlier: Option<Arc<Store>>,
}

struct Running {
    node: app::Node,
    tasks: Tasks,
}

impl Node {
    /// Learns of another ring, which it writes to its disk first.
    pub(crate) fn learn(&mut self, number: usize, ring: Arc<View>) {
        self.ring = number;
        self.view.send_replace(ring);
    }
}

/// A client's connection to a node. It ends when the node is killed.
#[derive(Clone)]
pub(crate) struct Door {
    coordinator: Coordinator,
    gateway: Gateway,
    tasks: Tasks,
}

impl Door {
    pub(crate) fn of(status: &NodeStatus) -> Self {
        Self {
            coordinator: status.coordinator.clone(),
            gateway: status.gateway.clone(),
            tasks: status.env.tasks.clone(),
        }
    }

    /// `None`: the node was killed before it replied.
    pub(crate) async fn run(&self, request: Request) -> Option<Outcome> {
        tokio::select! {
            biased;
            () = self.tasks.stopped() => None,
            ran = self.coordinator.run(vec![request]) => ran.outcomes.into_iter().next(),
        }
    }

    /// How many reads were answered by fewer than r complete nodes. These may be stale.
    pub(crate) fn incomplete_reads(&self) -> u64 {
        let reads = &self.coordinator.stats().incomplete_reads;
        reads.load(Ordering::Relaxed)
    }

    /// Several requests together, as in a pipeline.
    pub(crate) async fn run_all(&self, requests: Vec<Request>) -> Option<Vec<Outcome>> {
        tokio::select! {
            biased;
            () = self.tasks.stopped() => None,
            ran = self.coordinator.run(requests) => Some(ran.outcomes),
        }
    }

    /// The same for a transaction on several keys.
    pub(crate) async fn transact(&self, together: Together) -> Option<Result<Reply, RequestError>> {
        tokio::select! {
            biased;
            () = self.tasks.stopped() => None,
            reply = self.coordinator.run_commands(together) => Some(reply),
        }
    }

    /// Runs a subcommand of `QUORATE` on fills, by the fast path if it can. `None`: it failed.
    pub(crate) async fn fill_command(&self, line: &str) -> Option<Reply> {
        let request = KeptRequest::of_words(&Vec::from_iter(
            ["QUORATE"].into_iter().chain(line.split(' ')),
        ));
        let Ok(Command::Fill(_, command)) = Command::parse(request.args()) else {
            panic!("{line}")
        };
        let hit = |value: &[u8]| {
            Reply::Array(vec![
                Reply::Bulk("hit".into()),
                Reply::Bulk(value.to_vec().into()),
                Reply::Nil,
            ])
        };
        let wall = self.coordinator.node().env.clock.wall();
        if let FillCommand::Fetch(args) = command
            && self.is_open()
            && let Some(reply) = self.gateway.fills.fetch_local(
                args.key,
                None,
                wall,
                &mut CheckedTags::default(),
                hit,
            )
        {
            return Some(reply);
        }
        tokio::select! {
            biased;
            () = self.tasks.stopped() => None,
            reply = self.gateway.fills.run(Database::default(), command) => reply.ok(),
        }
    }

    /// What `WATCH` remembers of these keys, unless it fails.
    pub(crate) async fn watch(&self, keys: Vec<bytes::Bytes>) -> Option<Vec<WatchedKey>> {
        tokio::select! {
            biased;
            () = self.tasks.stopped() => None,
            watched = self.coordinator.watch(keys) => watched.ok(),
        }
    }

    /// Whether its node has not been killed.
    pub(crate) fn is_open(&self) -> bool {
        futures_util::FutureExt::now_or_never(self.tasks.stopped()).is_none()
    }

    /// Whether a flush of a database was acknowledged.
    pub(crate) async fn flush(&self, database: Database) -> bool {
        let databases = [database];
        tokio::select! {
            biased;
            () = self.tasks.stopped() => false,
            flushed = self.gateway.databases.flush(&databases) => flushed.is_ok(),
        }
    }
}

pub(crate) struct Cluster {
    /// Nodes without a memory limit act as if they were close to one: they purge tombstones at once, but evict nothing.
    pub(crate) is_scarce: bool,
    /// Some nodes speak only the protocol of the [previous](crate::previous) release.
    pub(crate) has_previous_release: bool,
    pub(crate) sidecars: Option<Arc<Sidecars>>,
    pub(crate) network: Network,
    pub(crate) nodes: Vec<Node>,
    hasher: KeyHasher,
    /// All rings that were decided so far.
    pub(crate) rings: Vec<Arc<View>>,
    breakage: Option<Breakage>,
    /// With gossip: each epoch that a node has stored.
    pub(crate) epochs: Vec<Arc<RingRecord>>,
    /// Carries real gossip. Without it, an oracle decides the rings.
    gossip: Option<MemoryGossip>,
    /// With gossip: the settings of the nodes that are started from now on.
    pub(crate) contacts: Contacts,
    /// Further settings of those nodes, as `key=value`.
    pub(crate) more_settings: Vec<String>,
    pub(crate) choices: Choices,
    board: MemoryBoard,
    pub(crate) plan: Plan,
}

/// The parameters of a cluster besides the seed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) quorum: Quorum,
    pub(crate) breakage: Option<Breakage>,
    pub(crate) membership: Membership,
    /// How long hints are kept. Tombstones are kept somewhat longer.
    pub(crate) hint_window: Duration,
    /// The request timeout of a coordinator.
    pub(crate) timeout: Duration,
    pub(crate) partitions: u32,
    /// The memory limit of each node.
    pub(crate) memory: Option<u64>,
    /// The first node may use only a quarter of that.
    pub(crate) has_small: bool,
    /// Nodes join and leave.
    pub(crate) has_ring_changes: bool,
    /// If they do, they also replace each other, and get other weights and zones: see [`changes`](crate::changes).
    pub(crate) has_all_changes: bool,
}

impl Plan {
    /// The settings of a node, as an operator would give them.
    fn settings(&self, id: &NodeId, more: &[String]) -> Settings {
        let ms = |duration: Duration| format!("{}ms", duration.as_millis());
        let set = [
            ("cluster", "sim".to_owned()),
            ("node", id.to_string()),
            // These files are never read: the simulated network has no certificates.
            ("ca_file", "none".to_owned()),
            ("cert_file", "none".to_owned()),
            ("key_file", "none".to_owned()),
            ("partitions", self.partitions.to_string()),
            ("n", self.quorum.n().to_string()),
            ("r", self.quorum.r().to_string()),
            ("w", self.quorum.w().to_string()),
            ("request_timeout", ms(self.timeout)),
            ("hint_window", ms(self.hint_window)),
            ("hint_max_bytes", "1MiB".to_owned()),
            ("hint_replay_bytes_per_s", "1MiB".to_owned()),
            ("digest_interval", "4s".to_owned()),
            ("repair_bytes_per_s", "4MiB".to_owned()),
            ("max_value_bytes", "1MiB".to_owned()),
            ("max_clock_drift", ms(DRIFT_MAX)),
            ("cache", "all".to_owned()),
            ("persist", "off".to_owned()),
            ("keyspace_evict", full::kept() + ",first:=first"),
            ("keyspace_conflict", crate::merging::KEYSPACES.to_owned()),
        ];
        let set = set.map(|(key, value)| format!("{key}={value}"));
        let sources = Sources {
            set: [&set, more].concat(),
            ..Sources::default()
        };
        let checked = Settings::load(&sources).expect("valid settings");
        checked.settings
    }

    pub(crate) fn tombstone_age(&self) -> Duration {
        app::tombstone_age(&self.settings(&"n0".parse().unwrap(), &[]))
    }
}

/// How nodes learn who is in the ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Membership {
    Oracle,
    Gossip,
}

impl Cluster {
    pub(crate) fn start(seed: u64, nodes: u8, plan: Plan) -> Self {
        let mut cluster = Self::new(seed, nodes, plan);
        for node in 0..cluster.nodes.len() {
            cluster.start_node(node, &Memory::Nothing);
        }
        cluster
    }

    /// A cluster whose nodes are not started yet.
    pub(crate) fn new(seed: u64, nodes: u8, plan: Plan) -> Self {
        let Plan {
            quorum,
            breakage,
            membership,
            ..
        } = plan;
        let params = RingParams {
            cluster: "sim".to_owned(),
            partitions: Partitions::new(plan.partitions).unwrap(),
            n: quorum.n(),
        };
        let has_changes = plan.has_ring_changes;
        let choices = Choices::new(seed);
        let zones = match has_changes && plan.has_all_changes {
            true => choices.zones(),
            false => NO_ZONES,
        };
        let all = (0..ring::all_nodes(nodes, has_changes)).zip(zones.iter().cycle());
        let all: Vec<Member> = all
            .map(|(i, zone)| Member {
                zone: (*zone).to_owned(),
                ..Member::new(format!("n{i}").parse().unwrap())
            })
            .collect();
        let some_join = has_changes && membership == Membership::Oracle;
        let first = ring::first_members(all.len(), usize::from(quorum.n()), some_join);
        let view = View::new(params, all[..first].to_vec());
        let view = Arc::new(view.turn(0, Phase::Stable, view.members().to_vec()));
        let started = SystemClock.monotonic();
        Self {
            network: Network::new(seed, breakage),
            nodes: all
                .into_iter()
                .map(|member| Node {
                    share: Share::of(&member.zone, member.weight),
                    id: member.id,
                    role: Role::Member,
                    clock: Arc::new(SimClock::new(started)),
                    epoch: 0,
                    is_dead: false,
                    running: None,
                    disk: Arc::default(),
                    ring: 0,
                    learns_from: started,
                    view: watch::Sender::new(Arc::clone(&view)),
                    kept: None,
                    has_image: false,
                    earlier: None,
                })
                .collect(),
            hasher: KeyHasher::new("sim"),
            rings: vec![view],
            breakage,
            epochs: Vec::new(),
            gossip: (membership == Membership::Gossip).then(MemoryGossip::default),
            choices,
            board: MemoryBoard::default(),
            is_scarce: plan.breakage.is_none() && seed % 3 == 1,
            has_previous_release: crate::previous::is_in(seed),
            sidecars: None,
            more_settings: match seed % 4 {
                _ if breakage.is_some() => Vec::new(),
                1 => vec!["persist=shutdown".into()],
                3 if plan.memory.is_some() => vec!["persist=log".into()],
                3 => vec!["persist=log".into(), "cache=none".into()],
                _ => Vec::new(),
            },
            contacts: Contacts::new(&gossip::SEEDS, &[]),
            plan,
        }
    }

    pub(crate) fn start_node(&mut self, number: usize, memory: &Memory) {
        // The previous release cannot read an epoch that demands permits, so nobody rolls back from there.
        let keepers = (0..self.nodes.len())
            .filter_map(|node| self.status(node)?.membership.keeper()?.record());
        let lends = keepers
            .chain(self.epochs.last().cloned())
            .any(|record| record.loans().is_some());
        self.has_previous_release &= !lends;
        let node = &mut self.nodes[number];
        node.epoch += 1;
        let is_new = matches!(memory, Memory::Nothing);
        if is_new {
            // Neither memory nor disk.
            node.disk = Arc::default();
            // It asks the others for the ring before it does anything else.
            node.ring = self.rings.len() - 1;
        }
        let lies = self.breakage == Some(Breakage::HintsUnsynced);
        node.disk.set_lying(lies);
        let is_amnesiac = self.breakage == Some(Breakage::CountAmnesiac) && node.epoch > 1;
        let tasks = Tasks::inline();
        let env = Env {
            clock: Arc::clone(&node.clock) as Arc<dyn Clock>,
            rng: SeededRng::from_seed(node.epoch),
            tasks: tasks.clone(),
            disk: Arc::clone(&node.disk) as Arc<dyn Disk>,
        };
        node.view = watch::Sender::new(Arc::clone(&self.rings[node.ring]));
        let membership = self.start_membership(number, &env);
        let node = &self.nodes[number];
        let doors = Doors {
            env,
            transport: Arc::new(self.network.transport(node.id.tag(), node.epoch)),
            directory: membership.unwrap_or_else(|| self.oracle(node, is_new)),
            certificate_until: watch::Sender::new(None).subscribe(),
            memory_limit: Arc::new(MemoryLimit::new(self.plan.memory.map(|bytes| {
                let is_small = self.plan.has_small && number == 0;
                if is_small { bytes / 4 } else { bytes }
            }))),
            memory: match is_amnesiac {
                true => app::Memory::Complete,
                false => app::Memory::Lost,
            },
        };
        if self.is_scarce && self.plan.memory.is_none() {
            doors.memory_limit.set(Some(5 << 40));
            doors.memory_limit.on_measured(4 << 40, 0);
        }
        let mut started = self.assemble(node, doors);
        started.status.restart.log.compact_from(4_096);
        let held = match memory {
            _ if node.has_image => None,
            Memory::Nothing => None,
            Memory::Kept => node.kept.clone(),
            Memory::Earlier => node.earlier.clone(),
        };
        let (tag, epoch) = (node.id.tag(), node.epoch);
        if let Some(held) = held {
            self.copy(&held, &started.status.store);
        }
        self.network.connect(tag, epoch, &started);
        self.network
            .lock()
            .addresses
            .insert(gossip::addr(number).to_string(), tag);
        let ring = self.rings[self.nodes[number].ring].version();
        self.network.set_ring(tag, ring);
        let works = Work::ALL.into_iter();
        let works = works.filter(|work| *work != Work::Sync || !is_amnesiac);
        started.start(&works.collect::<Vec<_>>());
        self.nodes[number].running = Some(Running {
            node: started,
            tasks,
        });
    }

    fn assemble(&self, node: &Node, doors: Doors) -> app::Node {
        let mut settings = self.plan.settings(&node.id, &self.more_settings);
        if self.plan.quorum.w() < self.plan.quorum.majority_of_n() {
            settings.persist = quorate::config::Persist::Off;
        }
        // A node that cannot break its seal does not start.
        let is_failing = node.disk.is_failing();
        node.disk.set_failing(false);
        let started = app::assemble(&settings, doors).expect("the journal opens");
        if is_failing {
            node.disk.fail_beside_log();
        }
        if self.has_previous_release && crate::previous::runs_it(node) {
            started
                .status
                .replica
                .versions
                .set_own(crate::previous::WIRE_VERSION);
        }
        started
    }

    /// Limits the memory of the nodes that run, and of those that start later.
    pub(crate) fn limit_memory(&mut self, bytes: u64) {
        self.plan.memory = Some(bytes);
        for status in (0..self.nodes.len()).filter_map(|node| self.status(node)) {
            status.replica.memory().set(Some(bytes));
            // Ends what `is_scarce` pretends.
            status.replica.memory().on_measured(0, 0);
        }
    }

    pub(crate) fn settings(&self, number: usize) -> Settings {
        self.plan
            .settings(&self.nodes[number].id, &self.more_settings)
    }

    fn new_store(&self) -> Arc<Store> {
        let limits = Limits {
            partitions: self.plan.partitions,
            tombstone_age: self.plan.tombstone_age(),
        };
        Arc::new(Store::new(self.hasher, limits))
    }

    /// `None` without gossip.
    fn start_membership(&self, number: usize, env: &Env) -> Option<Arc<dyn Directory>> {
        let (gossip, node) = (self.gossip.as_ref()?, &self.nodes[number]);
        // A node that has to write to its disk and cannot does not start. Here the disk works for that moment.
        let is_failing = node.disk.is_failing();
        node.disk.set_failing(false);
        let params = self.view().params().clone();
        let membership: Arc<dyn Directory> = if node.role == Role::Proxy {
            let dialler = Arc::new(self.network.transport(node.id.tag(), node.epoch));
            Arc::new(
                Attachment::open(
                    quorate::cluster::membership::Config {
                        zone: node.share.zone.clone(),
                        ..self.contacts.of_proxy(&node.id, number, params)
                    },
                    env,
                    dialler,
                )
                .expect("the disk works"),
            )
        } else {
            Arc::new(gossip::start(
                gossip,
                number,
                node,
                params,
                &self.contacts,
                env,
            ))
        };
        node.disk.set_failing(is_failing);
        Some(membership)
    }

    fn oracle(&self, node: &Node, is_new: bool) -> Arc<dyn Directory> {
        let (view, board) = (node.view.clone(), self.board.clone());
        let directory = MemoryDirectory::new(node.id.clone(), node.epoch, view, board);
        let directory = directory.first_start(is_new);
        Arc::new(directory::over(directory, node.id.tag(), &self.network))
    }

    /// Drops all messages from one node to another, or stops dropping them. Gossip is cut in both directions.
    pub(crate) fn cut(&self, from: usize, to: usize, is_cut: bool) {
        self.network.cut(self.tag(from), self.tag(to), is_cut);
        let (from, to) = (&self.nodes[from].id, &self.nodes[to].id);
        match &self.gossip {
            Some(gossip) if is_cut => gossip.cut(from, to),
            Some(gossip) => gossip.heal(from, to),
            None => {}
        }
    }

    /// The newest ring.
    pub(crate) fn view(&self) -> &Arc<View> {
        // There is one from the start.
        &self.rings[self.rings.len() - 1]
    }

    pub(crate) fn quorum(&self) -> Quorum {
        self.plan.quorum
    }

    pub(crate) fn is_broken(&self, breakage: Breakage) -> bool {
        self.breakage == Some(breakage)
    }

    pub(crate) fn has_ring_changes(&self) -> bool {
        self.plan.has_ring_changes
    }

    pub(crate) fn has_all_changes(&self) -> bool {
        self.plan.has_ring_changes && self.plan.has_all_changes
    }

    pub(crate) fn has_gossip(&self) -> bool {
        self.gossip.is_some()
    }

    /// The parts of a node, if it is up.
    pub(crate) fn status(&self, number: usize) -> Option<&NodeStatus> {
        Some(&self.nodes[number].running.as_ref()?.node.status)
    }

    /// Makes a node count as complete in all partitions, whatever it holds.
    pub(crate) fn believe_complete(&self, number: usize) {
        let node = &self.nodes[number];
        if let Some(running) = &node.running {
            for partition in self.view().params().partitions.all() {
                let replica = &running.node.status.replica;
                replica.set_complete(partition, true, node.clock.wall());
            }
        }
    }

    /// A node drops its promises as if it had never made them.
    pub(crate) fn forget_promises(&self, number: usize) {
        if let Some(running) = &self.nodes[number].running {
            running.node.status.replica.forget_promises();
        }
    }

    /// A node becomes a home of a partition, and has to copy it.
    pub(crate) fn begin(&self, number: usize, partition: PartitionId) {
        if let Some(running) = &self.nodes[number].running {
            running.node.status.replica.begin(&[partition]);
        }
    }

    /// What a node that is up replies about the present change of the ring.
    pub(crate) fn ring_progress(&self, number: usize) -> Option<RingProgress> {
        let running = self.nodes[number].running.as_ref()?;
        Some(running.node.ring_progress())
    }

    /// Whether the ring does not change, and all nodes know it.
    pub(crate) fn is_whole(&self) -> bool {
        match self.has_gossip() {
            true => self.has_agreed(),
            false => self.is_settled(),
        }
    }

    /// Kills a node that persists before it can write an image.
    pub(crate) fn crash(&mut self, number: usize) {
        self.nodes[number].disk.set_failing(true);
        self.kill(number);
        self.nodes[number].disk.set_failing(false);
        self.nodes[number].kept = None;
    }

    /// Ends a node immediately. With `persist`, it leaves an image.
    pub(crate) fn kill(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        if let Some(running) = node.running.take() {
            self.network.kill(node.id.tag());
            if let Some(gossip) = &self.gossip {
                gossip.silence(&node.id);
            }
            running.node.status.membership.stop();
            running.tasks.stop();
            running
                .node
                .status
                .saving(Duration::from_secs(10))
                .persist(Duration::from_secs(10), drop);
            let names = node.disk.names().expect("memory can be listed");
            node.has_image = names
                .iter()
                .any(|name| name == "image.sealed" || name.starts_with("log."));
            let store = running.node.status.store;
            // A real node restarts empty. Old data is harmless only while the tombstones for it exist.
            let mut partitions = (0..store.groups()).flat_map(Store::partitions_of);
            if partitions.any(|partition| store.purge_floor(partition).hlc.0 > 0) {
                node.earlier = None;
            }
            node.kept = Some(store);
        }
    }

    /// Keeps what a node holds now, for a restart with old data.
    pub(crate) fn remember(&mut self, number: usize) {
        let copy = self.new_store();
        if let Some(running) = &self.nodes[number].running {
            self.copy(&running.node.status.store, &copy);
            self.nodes[number].earlier = Some(copy);
        }
    }

    pub(crate) fn is_up(&self, number: usize) -> bool {
        self.nodes[number].running.is_some()
    }

    /// Whether every node is up and complete in every partition that it is a home of. A dead one counts until it is
    /// removed, so no other node loses its memory meanwhile.
    pub(crate) fn is_complete(&self) -> bool {
        self.incomplete().next().is_none() && self.has_all_votes()
    }

    /// The nodes that are not.
    pub(crate) fn incomplete(&self) -> impl Iterator<Item = usize> {
        let partitions = self.view().params().partitions;
        self.living()
            .chain(self.dead_member())
            .filter(move |number| {
                let node = &self.nodes[*number];
                !node.running.as_ref().is_some_and(|running| {
                    let is_home = |p: &_| self.view().homes(*p).contains(&node.id.tag());
                    let mut homes = partitions.all().filter(is_home);
                    homes.all(|partition| running.node.status.replica.is_complete(partition))
                })
            })
    }

    /// The first partition in which homes differ, and how many values each home holds in it. Tombstones are
    /// not compared: each home purges them at its own time, once it knows that all homes agree.
    pub(crate) fn difference(&self) -> Option<String> {
        let values = |store: &Store, partition| {
            let mut values = BTreeMap::new();
            store.scan(partition, None, |key, record| {
                if record.value.is_some() {
                    values.insert(key.to_vec(), record.stamp());
                }
                true
            });
            values
        };
        self.view().params().partitions.all().find_map(|partition| {
            let of_homes = self.view().homes(partition).iter().map(|home| {
                let node = self.nodes.iter().find(|node| node.id.tag() == *home);
                let running = node.and_then(|node| node.running.as_ref());
                running.map(|running| values(&running.node.status.store, partition))
            });
            let of_homes: Vec<_> = of_homes.collect();
            let differs = of_homes.windows(2).any(|pair| pair[0] != pair[1]);
            let counts = of_homes
                .iter()
                .map(|values| values.as_ref().map(BTreeMap::len));
            differs.then(|| format!("partition {partition}: {:?}", counts.collect::<Vec<_>>()))
        })
    }

    /// The number of tombstones on all nodes.
    pub(crate) fn tombstones(&self) -> u64 {
        let running = self.nodes.iter().filter_map(|node| node.running.as_ref());
        running
            .map(|running| running.node.status.store.tombstones())
            .sum()
    }

    /// How many records the nodes have evicted since they were last started.
    pub(crate) fn evicted(&self) -> u64 {
        let running = self.nodes.iter().filter_map(|node| node.running.as_ref());
        running
            .map(|running| running.node.status.store.evicted())
            .sum()
    }

    /// The sum of a counter of the proposers, since their nodes were last started.
    pub(crate) fn proposed(&self, counter: fn(&ProposerStats) -> &AtomicU64) -> u64 {
        let running = self.nodes.iter().filter_map(|node| node.running.as_ref());
        let updaters = running.map(|running| running.node.status.coordinator.updater());
        updaters
            .map(|updater| counter(updater.proposer().stats()).load(Ordering::Relaxed))
            .sum()
    }

    /// How many records are locked by transactions.
    pub(crate) fn locked(&self) -> usize {
        let running = self.nodes.iter().filter_map(|node| node.running.as_ref());
        let locked = running.flat_map(|running| {
            let store = &running.node.status.store;
            (0..store.groups()).map(|group| store.locked(group, Millis(u64::MAX)).len())
        });
        locked.sum()
    }

    /// The store of a node and its anti-entropy.
    pub(crate) fn kept_alike(&self, number: usize) -> Option<(Arc<Store>, Arc<AntiEntropy>)> {
        let running = self.nodes[number].running.as_ref()?;
        Some((
            Arc::clone(&running.node.status.store),
            Arc::clone(&running.node.status.anti_entropy),
        ))
    }

    /// A key in the form that stores use.
    pub(crate) fn hashed<'a>(&self, key: &'a [u8]) -> HashedKey<'a> {
        let hash = self.hasher.hash(key);
        HashedKey {
            bytes: key,
            hash,
            partition: self.view().params().partitions.of(hash),
        }
    }

    /// Hints that have not been replayed yet.
    pub(crate) fn hints(&self) -> u64 {
        let running = self.nodes.iter().filter_map(|node| node.running.as_ref());
        running
            .map(|running| running.node.status.handoff.count())
            .sum()
    }

    /// Hints stored and replayed by the nodes that are up, since they started.
    pub(crate) fn hints_handled(&self) -> (u64, u64) {
        let running = self.nodes.iter().filter_map(|node| node.running.as_ref());
        running.fold((0, 0), |(kept, replayed), running| {
            let stats = running.node.status.handoff.stats();
            (
                kept + stats.stored.load(Ordering::Relaxed),
                replayed + stats.replayed.load(Ordering::Relaxed),
            )
        })
    }

    /// A connection to a node, if it is up.
    pub(crate) fn door(&self, number: usize) -> Option<Door> {
        self.status(number).map(Door::of)
    }

    /// Starts the RESP server of a node that is up.
    pub(crate) fn serve_resp(&self, number: usize) -> impl Future<Output = RespServer> + use<> {
        let node = &self.nodes[number];
        let running = node.running.as_ref().expect("the node is up");
        let starting = running
            .node
            .serve_resp(&self.plan.settings(&node.id, &self.more_settings));
        async { starting.await.expect("a server without sockets starts") }
    }

    /// Whether the node's wall clock or hybrid clock is off by more than other nodes accept.
    pub(crate) fn is_astray(&self, number: usize) -> bool {
        let node = &self.nodes[number];
        let drift_max = u64::try_from(DRIFT_MAX.as_millis()).unwrap_or(u64::MAX);
        let wall = node.clock.wall();
        wall.0.abs_diff(node.clock.true_wall().0) > drift_max
            || node
                .running
                .as_ref()
                .is_some_and(|running| running.node.status.replica.clock.ahead(wall).is_some())
    }

    pub(crate) fn tag(&self, number: usize) -> NodeTag {
        self.nodes[number].id.tag()
    }

    fn copy(&self, from: &Store, to: &Store) {
        for partition in self.view().params().partitions.all() {
            from.scan(partition, None, |key, record: RecordRef<'_>| {
                let key = HashedKey {
                    bytes: key,
                    hash: self.hasher.hash(key),
                    partition,
                };
                to.apply(key, record, Millis(0));
                true
            });
        }
    }
}

/// Few, so that keys share partitions, and a sync of one key also moves others.
pub(crate) const PARTITIONS: u32 = 4;
/// 2027: far enough from 1970 for clocks that are hours behind.
const EPOCH_MS: i64 = 1_800_000_000_000;
const DRIFT_MAX: Duration = Duration::from_secs(10);
/// The default request timeout of a coordinator.
pub(crate) const REQUEST_MAX: Duration = Duration::from_millis(500);

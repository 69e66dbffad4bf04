//! Decides something once, by consensus of some nodes: the next epoch of the ring.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::keeper::{RingKeeper, VoteRequest};
use quorate_command::{Change, Copied, Limit, Reply};
use quorate_core::model::{
    Backoff, Database, Flushes, Kind, Lead, Millis, NodeTag, Record, Version,
};
use quorate_env::Now;
use quorate_net::Lane;
use quorate_node::consensus::proposer::answer::{HomeReply, failed, home_reply};
use quorate_node::consensus::proposer::driver::{Proposal, drive_alone};
use quorate_node::consensus::proposer::reply_queue::{ReplyQueue, Waiting};
use quorate_node::context::NodeContext;
use quorate_protocol::{
    JointVoters, UpdateAction, UpdateId, UpdateOp, UpdatePlan, Updated, Updates,
};

/// What a proposer of an epoch needs from its node.
#[derive(Debug, Clone)]
pub(crate) struct Proposing {
    pub(crate) node: NodeContext,
    pub(crate) keeper: Arc<RingKeeper>,
}

impl Proposing {
    /// Proposes a value for an epoch. Returns the one that is decided, which may be that of another proposer; `None` if it is
    /// not known in time. The more attempts have failed in a row (`failures`), the longer it waits for votes.
    pub(crate) async fn decide(
        &self,
        epoch: u64,
        voters: &[NodeTag],
        need: u8,
        value: Bytes,
        failures: u32,
    ) -> Option<Bytes> {
        let clock = &self.node.env.clock;
        let plan = UpdatePlan {
            lead: Lead::NONE,
            homes: voters.len(),
            need,
            voters: JointVoters::EVERYONE,
            database: Database::SYSTEM,
            value_bytes_max: usize::MAX,
            ring: epoch,
            is_ordered: false,
        };
        let proposal = EpochProposal {
            of: self,
            epoch,
            voters,
            op: UpdateOp::new(plan, vec![self.updates(value)]),
            replies: ReplyQueue::default(),
            own_vote: None,
            round: round_max(failures),
            round_end: clock.monotonic(),
            deadline: clock.monotonic() + DECIDE_MAX,
        };
        let ended = drive_alone(proposal, &**clock).await?;
        match ended.op.outcomes().pop()?.1 {
            Updated::Applied(applied) => match applied.into_iter().next_back()? {
                Reply::Seen(Some((value, ..)), _) => Some(value),
                _ => None,
            },
            _ => None,
        }
    }

    /// Writes the value unless there is one, and reads it.
    fn updates(&self, value: Bytes) -> Updates {
        let copied = Copied {
            value,
            kind: Kind::String,
            expires_at: None,
            if_absent: true,
            // No flush is as new.
            from: (0, self.ballot()),
        };
        let coordinator = self.node.clock.writer(self.node.writer);
        let begun = self.node.clock.tick(self.node.env.clock.wall());
        Updates {
            id: UpdateId {
                coordinator,
                // It must grow: if voters hold the value of an attempt that was interrupted, an earlier number is refused.
                sequence: begun.0,
            },
            begun,
            is_open: false,
            proposed: Vec::new(),
            reply_bytes: None,
            changes: vec![Change::Put(copied), Change::Read],
        }
    }

    fn ballot(&self) -> Version {
        Version {
            hlc: self.node.clock.tick(self.node.env.clock.wall()),
            node: self.node.clock.writer(self.node.writer).of_updates(),
        }
    }
}

/// The proposal of a value for one epoch.
struct EpochProposal<'a> {
    of: &'a Proposing,
    epoch: u64,
    voters: &'a [NodeTag],
    op: UpdateOp,
    replies: ReplyQueue,
    /// The request of the present round, until this node has voted on it.
    own_vote: Option<VoteRequest>,
    /// How long a round waits for votes.
    round: Duration,
    round_end: Instant,
    /// No further ballot is tried after this time.
    deadline: Instant,
}

impl EpochProposal<'_> {
    fn now(&self) -> Millis {
        self.of.node.ring_time()
    }

    /// Sends a request to the other voters. This node votes in [`Self::receive`], because that waits for the disk.
    fn request_votes(&mut self, proposal: Option<(Record, Vec<u8>)>) {
        let node = &self.of.node;
        let request = VoteRequest {
            epoch: self.epoch,
            ballot: self.op.ballot(),
            proposal,
        };
        let deadline = node.env.clock.monotonic() + self.round;
        let mut operations = node.frame(node.env.clock.wall());
        operations.push(request.operation());
        let others = self
            .voters
            .iter()
            .enumerate()
            .filter(|(_, to)| **to != node.self_tag);
        for (home, &to) in others {
            let waiting = Waiting {
                hook: None,
                home,
                ballot: request.ballot,
                queue: self.replies.clone(),
            };
            let unsent = waiting.clone();
            let sent = node
                .call(to, Lane::Bulk, deadline)
                .send_to(&operations, move |response| {
                    let Ok(mut response) = response else {
                        waiting.fail();
                        return Ok(());
                    };
                    waiting.read(&mut response)
                });
            if sent.is_err() {
                unsent.fail();
            }
        }
        self.own_vote = Some(request);
    }

    async fn vote(&self, request: VoteRequest) {
        let node = &self.of.node;
        let Some(own) = self.voters.iter().position(|&to| to == node.self_tag) else {
            return;
        };
        let ballot = request.ballot;
        let keeper = Arc::clone(&self.of.keeper);
        let vote = move || {
            keeper.vote(&request, |answer| {
                home_reply(own, ballot, answer, |record| record.to_record())
            })
        };
        let voted = node.env.tasks.offload(vote).await;
        self.replies
            .push(voted.unwrap_or_else(|_ended| failed(own, ballot, None)));
    }
}

impl Proposal for EpochProposal<'_> {
    fn ballot(&self) -> Version {
        self.op.ballot()
    }

    fn wakes_at(&self) -> Instant {
        self.round_end
    }

    async fn begin_round(&mut self, past: Version, pause: Duration) -> UpdateAction {
        let node = &self.of.node;
        let clock = &node.env.clock;
        if clock.monotonic() >= self.deadline {
            return self.op.on_deadline();
        }
        sleep(pause.mul_f64(1.0 + node.env.rng.fraction())).await;
        if node.clock.hlc.observe(past.hlc, clock.wall()).is_err() {
            return self.op.on_deadline();
        }
        let ballot = self.of.ballot();
        // No other voter would promise it, and this node's promise would keep out all later ballots.
        if !node.clock.may_keep(ballot, clock.monotonic()) {
            return self.op.on_deadline();
        }
        self.op.begin(ballot, self.now())
    }

    async fn evaluate(&mut self) -> Option<UpdateAction> {
        let evaluation = self.op.evaluation(self.now(), Flushes::default());
        let action = evaluation
            .and_then(|evaluation| self.op.on_evaluated(evaluation.run(&Limit::at_once())));
        Some(action.unwrap_or_else(|| self.op.on_deadline()))
    }

    fn send_prepare(&mut self) -> Option<HomeReply> {
        self.request_votes(None);
        None
    }

    fn send_accept(&mut self) -> Option<HomeReply> {
        let proposed = self.op.proposal()?;
        self.request_votes(Some((proposed.record.clone(), proposed.lineage.encode())));
        None
    }

    async fn receive(&mut self, arrived: &mut VecDeque<HomeReply>, _until: Instant) {
        if let Some(request) = self.own_vote.take() {
            self.vote(request).await;
            self.round_end = self.of.node.env.clock.monotonic() + self.round;
        }
        arrived.extend(self.replies.next(self.round_end).await);
    }

    fn resume(&mut self, _now: Now) {}

    fn on_reply(&mut self, reply: HomeReply) -> Option<UpdateAction> {
        let op = &mut self.op;
        match reply {
            HomeReply::Promised {
                home,
                ballot,
                promise,
            } => op.on_promise(home, ballot, promise),
            HomeReply::Accepted { home, ballot } => op.on_accepted(home, ballot),
            HomeReply::Preempted { home, ballot, by } => op.on_preempted(home, ballot, by),
            HomeReply::Failed {
                home,
                ballot,
                refusal,
            } => op.on_failed(home, ballot, refusal),
            HomeReply::PromisedLarge { .. } | HomeReply::Fetched { .. } => None,
        }
    }

    fn on_wake(&mut self, _wakes_at: Instant) -> Option<UpdateAction> {
        self.op.on_slow().or_else(|| Some(self.op.on_deadline()))
    }
}

/// How long a round waits for votes. A vote waits for a disk, and that of a slow one must count at last.
fn round_max(failures: u32) -> Duration {
    Backoff::new(FIRST_ROUND_MAX, LAST_ROUND_MAX).after(failures)
}

const FIRST_ROUND_MAX: Duration = Duration::from_secs(1);
/// A lost message delays a decision by up to this much, and the proposer does nothing else meanwhile.
const LAST_ROUND_MAX: Duration = Duration::from_secs(8);
/// No further ballot is tried after this time.
const DECIDE_MAX: Duration = Duration::from_secs(5);

/// Whole decisions by real keepers, on virtual time. A seed determines delays, lost messages, restarts and emptied disks.
#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Mutex;

    use tokio::time::timeout;

    use super::*;
    use quorate_core::model::{Hlc, HlcTime, KeyHasher, NodeId, lock};
    use quorate_core::ring::{
        MemberState, Partitions, RingMember, RingParams, RingRecord, Role, View,
    };
    use quorate_core::wire::Operation;
    use quorate_core::wire::{
        FrameError, FrameReader, ResponseHeader, encode, finish_frame, start_frame,
    };
    use quorate_env::{Clock, Disk, Env, MemoryDisk, SeededRng, SystemClock, Tasks};
    use quorate_net::{LateResponse, MemoryNetwork, PeerService};
    use quorate_node::replica::{Replica, SyncState};
    use quorate_store::{Limits, Store};

    #[tokio::test(start_paused = true)]
    #[ignore = "slow without optimisation"]
    async fn each_epoch_has_one_value() {
        let mut epochs = 0;
        for seed in 0..SEEDS {
            let decided = run(seed, false).await;
            assert_eq!(conflict(&decided), None, "seed {seed}");
            epochs += decided.len() as u64;
        }
        assert!(epochs >= SEEDS * EPOCHS / 2, "only {epochs} epochs");
    }

    #[tokio::test(start_paused = true)]
    async fn a_keeper_that_forgets_its_promise_is_noticed() {
        let mut is_noticed = false;
        for seed in 0..SEEDS {
            is_noticed = is_noticed || conflict(&run(seed, true).await).is_some();
        }
        assert!(is_noticed);
    }

    /// Regression test: attempts had random numbers, and those below that of the stored one failed.
    #[tokio::test(start_paused = true)]
    async fn a_proposer_finds_the_value_of_its_earlier_attempts() {
        let (cluster, ids) = Cluster::of(0, 1, false);
        let node = cluster.node(&ids[0]);
        for _attempt in 0..20 {
            let voters = [node.node.self_tag];
            let decided = node.decide(1, &voters, 1, Bytes::from("first"), 0).await;
            assert_eq!(decided, Some(Bytes::from("first")));
        }
        cluster.tasks.stop();
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_vote_counts_after_failed_attempts() {
        let (cluster, ids) = Cluster::of(0, 2, false);
        let slow = SlowVoter(Arc::clone(&cluster), ids[1].clone());
        cluster.network.connect(ids[1].tag(), Arc::new(slow));
        let node = cluster.node(&ids[0]);
        let value = Bytes::from("first");
        let voters = [ids[0].tag(), ids[1].tag()];
        for failures in 0..3 {
            let decided = node.decide(1, &voters, 2, value.clone(), failures).await;
            assert_eq!(decided, (failures == 2).then(|| value.clone()));
        }
        assert_eq!(round_max(u32::MAX), LAST_ROUND_MAX);
        cluster.tasks.stop();
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_whose_clock_is_far_ahead_does_not_propose() {
        let (cluster, ids) = Cluster::of(0, 1, false);
        let node = cluster.node(&ids[0]);
        let value = Bytes::from("first");
        let voters = [node.node.self_tag];
        let clock = &node.node.env.clock;
        let note_peer = |wall| {
            let theirs = HlcTime::from_millis(wall);
            node.node
                .clock
                .note_peer(NodeTag(1), theirs, clock.monotonic());
        };
        let stored = || node.node.env.disk.read("ring").unwrap();
        let before = stored();
        note_peer(Millis(clock.wall().0 - 60_000));
        assert_eq!(node.decide(1, &voters, 1, value.clone(), 0).await, None);
        assert_eq!(stored(), before, "it has promised nothing");
        note_peer(clock.wall());
        let decided = node.decide(1, &voters, 1, value.clone(), 0).await;
        assert_eq!(decided, Some(value));
        cluster.tasks.stop();
    }

    /// What proposers have taken for decided, by epoch.
    type Decided = BTreeMap<u64, Vec<RingRecord>>;

    /// The first epoch with two values.
    fn conflict(decided: &Decided) -> Option<u64> {
        let mut epochs = decided.iter();
        let found = epochs.find(|(_, values)| values.iter().any(|value| *value != values[0]));
        found.map(|(epoch, _)| *epoch)
    }

    #[derive(Debug)]
    struct Cluster {
        rng: SeededRng,
        network: MemoryNetwork,
        tasks: Tasks,
        begun: Instant,
        forgets_promises: bool,
        nodes: Mutex<BTreeMap<NodeId, Proposing>>,
        decided: Mutex<Decided>,
    }

    async fn run(seed: u64, forgets_promises: bool) -> Decided {
        let (cluster, ids) = Cluster::of(seed, 3 + seed % 3, forgets_promises);
        let first = RingRecord::first(7, cluster.members());
        cluster.node(&ids[0]).keeper.receive(first);
        let faults = async {
            while (lock(&cluster.decided).len() as u64) < EPOCHS {
                cluster.pause(400).await;
                let id = cluster.any_node();
                let mut disk = cluster.node(&id).node.env.disk;
                // One at a time: without a majority that has its votes, no epoch can follow.
                let newest = lock(&cluster.decided)
                    .values()
                    .flatten()
                    .next_back()
                    .cloned();
                let disks = |members: &[RingMember]| {
                    Vec::from_iter(members.iter().map(|member| member.disk))
                };
                let is_whole = newest
                    .is_some_and(|record| disks(&record.members) == disks(&cluster.members()));
                if is_whole && cluster.rng.fraction() < 0.3 {
                    disk = Arc::new(MemoryDisk::default());
                }
                cluster.start(&id, disk);
            }
        };
        drop(timeout(Duration::from_secs(60), faults).await);
        cluster.tasks.stop();
        lock(&cluster.decided).clone()
    }

    impl Cluster {
        /// A test cluster of `nodes` running nodes that have no ring yet, and their names.
        fn of(seed: u64, nodes: u64, forgets_promises: bool) -> (Arc<Self>, Vec<NodeId>) {
            let tasks = Tasks::inline();
            let cluster = Arc::new(Self {
                rng: SeededRng::from_seed(seed),
                network: MemoryNetwork::new(tasks.clone(), Duration::ZERO),
                tasks,
                begun: SystemClock.monotonic(),
                forgets_promises,
                nodes: Mutex::default(),
                decided: Mutex::default(),
            });
            let ids = (0..nodes).map(|number| format!("n{number}").parse().unwrap());
            let ids: Vec<NodeId> = ids.collect();
            for id in &ids {
                cluster.start(id, Arc::new(MemoryDisk::default()));
            }
            (cluster, ids)
        }

        /// Starts a node, and ends its previous start wherever that is.
        fn start(self: &Arc<Self>, id: &NodeId, disk: Arc<dyn Disk>) {
            let clock = Arc::new(Hlc::new(Duration::from_secs(10)));
            let limits = Limits {
                partitions: 1,
                tombstone_age: Duration::from_secs(600),
            };
            let store = Arc::new(Store::new(KeyHasher::new("test"), limits));
            let state = SyncState::complete(Partitions::new(1).unwrap());
            let replica = Arc::new(Replica::new(store, clock, 1 << 20, Arc::default(), state));
            let writer = id.writer_tag(self.rng.next_u64());
            let keeper = RingKeeper::open(id.clone(), Arc::clone(&disk), &self.rng).unwrap();
            let env = Env {
                clock: Arc::new(VirtualClock(self.begun)),
                rng: self.rng.clone(),
                tasks: self.tasks.child(),
                disk,
            };
            let params = RingParams {
                cluster: "test".to_owned(),
                partitions: Partitions::new(1).unwrap(),
                n: 3,
            };
            let (_, view) = tokio::sync::watch::channel(Arc::new(View::new(params, Vec::new())));
            let mut node = NodeContext::for_tests(
                id.tag(),
                &replica,
                view,
                env,
                Arc::new(self.network.transport(id.tag())),
            );
            node.writer = writer;
            let node = Proposing { node, keeper };
            if let Some(previous) = lock(&self.nodes).insert(id.clone(), node.clone()) {
                previous.node.env.tasks.stop();
            }
            let voter = Voter(Arc::clone(self), id.clone());
            self.network.connect(id.tag(), Arc::new(voter));
            node.node
                .env
                .tasks
                .spawn(Arc::clone(self).propose(node.clone()));
        }

        /// Proposes one epoch after the other, each with a value that no other proposer has.
        async fn propose(self: Arc<Self>, node: Proposing) {
            loop {
                self.pause(100).await;
                if let Some(news) = self.node(&self.any_node()).keeper.record() {
                    node.keeper.receive((*news).clone());
                }
                let Some(known) = node.keeper.record() else {
                    continue;
                };
                let mut next = RingRecord::first(known.ring, self.members());
                next.epoch = known.epoch + 1;
                next.members[0].zone = self.rng.next_u64().to_string();
                // The voters change too.
                if next.members.len() > 3 && self.rng.fraction() < 0.5 {
                    let proxy = self.any_node();
                    let members = next.members.iter_mut().filter(|member| member.id == proxy);
                    members.for_each(|member| member.role = Role::Proxy);
                }
                let voters = Vec::from_iter(known.voters().into_iter().map(|(tag, _)| tag));
                let need = u8::try_from(quorate_core::model::majority(voters.len())).unwrap();
                let value = node
                    .decide(next.epoch, &voters, need, next.to_bytes().into(), 0)
                    .await;
                if let Some(record) = value.and_then(|value| RingRecord::from_bytes(&value)) {
                    lock(&self.decided)
                        .entry(next.epoch)
                        .or_default()
                        .push(record.clone());
                    // Until it is stored, the node can crash, and it goes on voting on this epoch.
                    self.pause(200).await;
                    node.keeper.receive(record);
                }
            }
        }

        fn vote(&self, id: &NodeId, frame: &Bytes) -> Vec<u8> {
            let mut operations = FrameReader::new(frame);
            let request = operations.read_request().unwrap();
            let operation: Operation<'_> = operations.read().unwrap();
            let mut keeper = self.node(id).keeper;
            if self.forgets_promises && matches!(operation, Operation::RingPromise(_)) {
                // A copy of the keeper makes the promise.
                let copy = MemoryDisk::default();
                let file = self.node(id).node.env.disk.read("ring");
                copy.write("ring", &file.unwrap().unwrap()).unwrap();
                keeper = RingKeeper::open(id.clone(), Arc::new(copy), &self.rng).unwrap();
            }
            let header = ResponseHeader {
                id: request.id,
                count: 1,
                clock: HlcTime::default(),
                flushes: None,
                is_complete: false,
                leases: None,
            };
            let mut out = Vec::new();
            let start = start_frame(&header, &mut out);
            let request = match operation {
                Operation::RingPromise(call) => call.into(),
                Operation::RingAccept(call) => call.into(),
                other => panic!("{other:?}"),
            };
            keeper.vote(&request, |answer| encode(&answer, &mut out));
            finish_frame(start, &mut out);
            out
        }

        /// All nodes, with their present disks.
        fn members(&self) -> Vec<RingMember> {
            let member = |(id, node): (&NodeId, &Proposing)| RingMember {
                id: id.clone(),
                disk: node.keeper.disk_id(),
                role: Role::Member,
                zone: String::new(),
                weight: 1,
                state: MemberState::Up,
                place: None,
                next: None,
            };
            lock(&self.nodes).iter().map(member).collect()
        }

        fn node(&self, id: &NodeId) -> Proposing {
            lock(&self.nodes)[id].clone()
        }

        fn any_node(&self) -> NodeId {
            let nodes = lock(&self.nodes);
            let number = usize::try_from(self.rng.next_u64() % nodes.len() as u64).unwrap();
            nodes.keys().nth(number).unwrap().clone()
        }

        async fn pause(&self, max_ms: u64) {
            sleep(Duration::from_millis(1 + self.rng.next_u64() % max_ms)).await;
        }

        /// Delays a message, and loses one in ten.
        async fn carry(&self) {
            if self.rng.fraction() < 0.1 {
                std::future::pending::<()>().await;
            }
            self.pause(40).await;
        }
    }

    /// The server of one node.
    #[derive(Debug)]
    struct Voter(Arc<Cluster>, NodeId);

    impl PeerService for Voter {
        fn serve(
            &self,
            _from: NodeTag,
            frame: &Bytes,
            _out: &mut Vec<u8>,
        ) -> Result<Option<LateResponse>, FrameError> {
            let cluster = Arc::clone(&self.0);
            let id = self.1.clone();
            let frame = frame.clone();
            Ok(Some(Box::pin(async move {
                cluster.carry().await;
                let response = cluster.vote(&id, &frame);
                cluster.carry().await;
                response
            })))
        }
    }

    /// The server of a node whose disk takes three seconds for a vote.
    #[derive(Debug)]
    struct SlowVoter(Arc<Cluster>, NodeId);

    impl PeerService for SlowVoter {
        fn serve(
            &self,
            _from: NodeTag,
            frame: &Bytes,
            _out: &mut Vec<u8>,
        ) -> Result<Option<LateResponse>, FrameError> {
            let response = self.0.vote(&self.1, frame);
            Ok(Some(Box::pin(async move {
                sleep(Duration::from_secs(3)).await;
                response
            })))
        }
    }

    #[derive(Debug)]
    struct VirtualClock(Instant);

    impl Clock for VirtualClock {
        fn wall(&self) -> Millis {
            Millis(1_000_000).saturating_add(self.0.elapsed())
        }

        fn monotonic(&self) -> Instant {
            SystemClock.monotonic()
        }
    }

    const SEEDS: u64 = 18;
    /// A run ends after so many.
    const EPOCHS: u64 = 6;
}

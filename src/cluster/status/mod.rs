//! The status of a node and of the ring as this node sees it, for operators and tools.

pub(crate) mod key_owners;
pub(crate) mod metrics;
mod readiness;
mod settings;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub use self::key_owners::KeyOwners;
pub use self::readiness::NotReady;
pub use self::settings::Mismatch;
use super::anti_entropy::{AntiEntropy, RepairReport};
use super::change::copy_sizes::{CopySizes, LISTING_MAX};
use super::change::error::RingRequestError;
use super::change::outcome::{ChangeWatch, EndedChange};
use super::change::outlook::waiting_joins;
use super::change::plan::{PlanRequest, RingPlan};
use super::change::progress::{ChangeTimer, RingChange, Stored, SyncProgress};
use super::change::requests::{RingDesk, RingLoss, RingRequest, StuckRing};
use super::membership::{
    Absence, BirthWait, Details, Directory, HINTS_FOR_MAX, IncompatiblePeer, Load, Shared,
};
use super::sync::transfers::Transfers;
use super::workers::clock_probe::ClockProbe;
use crate::env::Env;
use crate::model::{
    Database, HlcTime, KeyHasher, Millis, NodeId, NodeTag, PartitionId, Version, lock,
};
use crate::net::{CertificateEnd, days_left, utc_text};
use crate::node::coordinator::Coordinator;
use crate::node::handoff::{Handoff, HintsReport};
use crate::node::replica::{Replica, Voting};
use crate::ring::{Member, MemberState, Phase, View};
use crate::store::Store;
use crate::wire::WIRE_VERSION;

/// The sources of a node's status.
#[derive(Debug, Clone)]
pub struct NodeStatus {
    /// This node.
    pub self_id: NodeId,
    /// When it started.
    pub started_at: Millis,
    /// The environment, for its clock.
    pub env: Env,
    /// The ring, and what its nodes publish about themselves.
    pub membership: Arc<dyn Directory>,
    /// The coordinator, for its quorums and counters.
    pub coordinator: Coordinator,
    /// The records that it holds.
    pub store: Arc<Store>,
    /// The hints that it holds for other nodes.
    pub handoff: Arc<Handoff>,
    /// The repairs of its replicas.
    pub anti_entropy: Arc<AntiEntropy>,
    /// The hash function of the cluster.
    pub hasher: KeyHasher,
    /// This node's own copy.
    pub replica: Arc<Replica>,
    /// The clock offsets of the peers.
    pub clocks: Arc<ClockProbe>,
    /// Settings that should be the same on all nodes.
    pub settings: Shared,
    /// See [`Self::set_compared`].
    pub compared: Arc<Mutex<BTreeMap<String, String>>>,
    /// When its certificate expires, if it has one.
    pub certificate_until: watch::Receiver<Option<CertificateEnd>>,
    /// Whether the node is being stopped.
    pub is_stopping: Arc<AtomicBool>,
    /// See [`Self::finish_start`].
    pub has_started: watch::Sender<bool>,
    /// How long the present change of the ring takes.
    pub change_timer: Arc<ChangeTimer>,
    /// How the last change of the ring has ended.
    pub change_watch: Arc<ChangeWatch>,
    /// When it has last copied a partition that it lacked.
    pub sync_progress: Arc<SyncProgress>,
    /// What it copies when it becomes a home of partitions.
    pub transfers: Arc<Transfers>,
}

/// The ring as one node sees it. This is the JSON of `quorate ring status`: its names must stay stable.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RingStatus {
    /// The cluster's name.
    pub cluster: String,
    /// The node that reports this.
    #[serde(rename = "self")]
    pub self_id: String,
    /// How many partitions the cluster has.
    pub partitions: u32,
    /// The number of copies of each key.
    pub n: u8,
    /// Replies a read needs.
    pub r: u8,
    /// Acknowledgements a write needs.
    pub w: u8,
    /// Equal on all nodes that agree on the placement of keys.
    pub ring_version: String,
    /// How many epochs the ring has had; 0 until the first one is decided.
    #[serde(default)]
    pub ring_epoch: u64,
    /// The change of the ring in progress; `null` if there is none.
    #[serde(default)]
    pub change: Option<RingChange>,
    /// The last change that has ended; `null` if this node has seen none end since its start.
    #[serde(default)]
    pub last_change: Option<EndedChange>,
    /// How much more than its share the fullest member holds.
    pub balance: f64,
    /// All nodes, by name.
    pub nodes: Vec<NodeRow>,
    /// Whether the reporting node is ready, as in `/readyz`.
    #[serde(default)]
    pub ready: bool,
    /// Nodes of the cluster that are kept out of the ring.
    #[serde(default)]
    pub refused: Vec<RefusedRow>,
    /// Nodes whose join has not begun yet.
    #[serde(default)]
    pub waiting: Vec<String>,
}

/// One node of a [`RingStatus`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodeRow {
    /// Its name.
    pub id: String,
    /// Its zone.
    pub zone: String,
    /// Its role.
    pub role: String,
    /// Whether it serves, and if not, why.
    pub state: NodeState,
    /// How long it has been unreachable, in seconds; `null` unless it is down.
    #[serde(default)]
    pub down_s: Option<u64>,
    /// Whether the reporting node can reach it.
    pub reachable: bool,
    /// The address for its peers.
    pub quic: String,
    /// The address for its clients.
    pub resp: String,
    /// Values it holds: exact for the reporting node, as last gossiped for the others.
    pub keys: u64,
    /// Bytes of records it holds.
    pub bytes: u64,
    /// Bytes of memory that its process uses.
    #[serde(default)]
    pub memory: u64,
    /// The limit for that; `null` if there is none.
    #[serde(default)]
    pub max_memory: Option<u64>,
    /// Partitions that it is yet to copy in the present change of the ring.
    #[serde(default)]
    pub moving: u64,
    /// How many partitions it is a home node of.
    pub partitions: usize,
    /// Hints it holds for others.
    pub hints_held: u64,
    /// How long it has been up, in seconds; `null` if it is down or has never published it.
    pub uptime_s: Option<u64>,
    /// The version of its software.
    pub version: String,
    /// The part of all copies of all keys that belongs on this node: 0 to 1.
    #[serde(default)]
    pub share: f64,
    /// When its certificate expires, as `2026-11-20T22:26:00Z`; `null` if it has never published it.
    #[serde(default)]
    pub certificate_until: Option<String>,
    /// Whole days until then; negative once it has expired.
    #[serde(default)]
    pub certificate_days: Option<i64>,
    /// The node that will take its place; `null` if there is none, or it has done so.
    #[serde(default)]
    pub replaced_by: Option<String>,
    /// Whether it was requested to leave, also if that has not begun yet; `null` from earlier versions.
    #[serde(default)]
    pub leaves: Option<bool>,
    /// Whether its certificate is overdue for renewal.
    #[serde(default)]
    pub certificate_due: bool,
}

/// The state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// It serves requests.
    Up,
    /// It serves requests, but has not yet copied all data that it may lack.
    Syncing,
    /// It has announced that it is about to stop: peers send it no more requests.
    Draining,
    /// It has stopped after such an announcement.
    Stopped,
    /// It is unreachable.
    Down,
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Up => "up",
            Self::Syncing => "syncing",
            Self::Draining => "draining",
            Self::Stopped => "stopped",
            Self::Down => "down",
        })
    }
}

/// A node that is kept out of the ring because of its parameters, or because it belongs to another ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedRow {
    /// Its name.
    pub id: String,
    /// Its parameters.
    pub theirs: String,
    /// The parameters of the reporting node.
    pub ours: String,
    /// Whether it belongs to another ring: then `theirs` and `ours` are the IDs of the rings.
    #[serde(default)]
    pub other_ring: bool,
}

impl NodeStatus {
    /// What this node publishes about itself now.
    #[must_use]
    pub fn load(&self) -> Load {
        let homes = self.handoff.summaries().into_keys();
        let certificate = *self.certificate_until.borrow();
        let (ring, keeper) = (self.coordinator.view().version(), self.membership.keeper());
        Load {
            keys: self.store.keys(),
            bytes: self.store.bytes(),
            partitions: Some(self.stored_partitions()),
            memory: self.replica.memory().used(self.store.bytes()),
            max_memory: self.replica.memory().bytes(),
            hints_held: self.handoff.count(),
            hints_for: homes.take(HINTS_FOR_MAX).collect(),
            started_at: self.started_at,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            wire_version: WIRE_VERSION,
            ring,
            ring_hash: keeper.as_ref().and_then(|keeper| keeper.fingerprint(ring)),
            certificate_until: certificate.map(|end| end.until),
            details: Details {
                certificate_due: certificate.map(|end| end.due),
                settings: lock(&self.compared).clone(),
                conflict_rules: self.coordinator.merging().published_rules(),
                abstains: !self.replica.has_begun_voting(self.env.clock.monotonic()),
            },
            settings: self.settings,
            flushes: self.flushes(),
            is_stopping: false,
            key_events: 0,
            policy: self.replica.memory().ring_policy(),
            new_disk: keeper.and_then(|keeper| keeper.new_disk()),
            is_syncing: self.syncing_partitions() > 0,
            missing: self.missing_partitions(),
        }
    }

    /// How many partitions this node holds a complete copy of, as their home or as a former one.
    fn stored_partitions(&self) -> u32 {
        let view = self.coordinator.view();
        let partitions = view.params().partitions.all();
        let stored =
            partitions.filter(|partition| self.replica.is_source(*partition, view.version()));
        u32::try_from(stored.count()).unwrap_or(u32::MAX)
    }

    /// The version up to which each database was flushed.
    fn flushes(&self) -> Vec<(u8, u64, u64)> {
        let flushes = self.replica.flushes();
        let number = |database: Database| u8::try_from(database.number()).unwrap_or(u8::MAX);
        let all = flushes.iter();
        all.map(|(database, up_to)| (number(database), up_to.hlc.0, up_to.node.0))
            .collect()
    }

    /// Flushes databases that other nodes have flushed.
    pub fn follow_flushes(&self, of_peer: &[(u8, u64, u64)]) {
        let wall = self.env.clock.wall();
        for &(number, hlc, node) in of_peer {
            let up_to = Version {
                hlc: HlcTime(hlc),
                node: NodeTag(node),
            };
            if let Ok(database) = Database::try_from(i64::from(number)) {
                // A flush whose clock is too far ahead is refused.
                let _refused = self.replica.flush_shared(database, up_to, wall);
            }
        }
    }

    /// The hints that this node holds.
    #[must_use]
    pub fn hints(&self) -> HintsReport {
        let view = self.coordinator.view();
        self.handoff.report(self.self_id.as_str(), &view)
    }

    /// How far the replicas of this node agree with those of other nodes.
    #[must_use]
    pub fn repairs(&self) -> RepairReport {
        self.anti_entropy.report(self.self_id.as_str())
    }

    /// How long this node has been up.
    #[must_use]
    pub fn uptime_s(&self) -> u64 {
        self.env.clock.wall().0.saturating_sub(self.started_at.0) / 1_000
    }

    /// Keys in the whole ring. Exact if this node is a home of all partitions; otherwise the sum of what all
    /// nodes hold, as last gossiped, divided by the number of copies.
    #[must_use]
    pub fn ring_keys(&self) -> u64 {
        let view = self.coordinator.view();
        if u32::try_from(view.homes_held(self.self_id.tag()))
            == Ok(view.params().partitions.count())
        {
            return self.store.keys();
        }
        let loads = self.membership.loads();
        let others = view
            .members()
            .iter()
            .filter(|member| member.id != self.self_id);
        let theirs = others
            .filter_map(|m| loads.get(&m.id))
            .map(|load| load.keys)
            .sum::<u64>();
        let copies = view.homes(PartitionId(0)).len().max(1) as u64;
        (self.store.keys() + theirs + copies / 2) / copies
    }

    /// The ring as this node sees it.
    #[must_use]
    pub fn ring(&self) -> RingStatus {
        let view = self.coordinator.view();
        let loads = self.membership.loads();
        let absences = self.membership.absences();
        let leaving = self.leaving();
        let config = self.coordinator.config();
        let (now, monotonic) = (self.env.clock.wall(), self.env.clock.monotonic());
        let copies = view.members().iter().map(|m| view.homes_held(m.tag)).sum();
        let nodes = view.members().iter().map(|member| {
            let load = match member.id == self.self_id {
                true => Some(self.load()),
                false => loads.get(&member.id).cloned(),
            };
            let started_at = load.as_ref().map(|load| load.started_at);
            let load = load.unwrap_or_default();
            let absence = absences.get(&member.id);
            let state = match member.id == self.self_id {
                true => self.own_state(),
                false => state_of(member.reachable, absence, load.is_syncing),
            };
            let silent = absence.map(|absence| monotonic.saturating_duration_since(absence.since));
            let answers = !matches!(state, NodeState::Stopped | NodeState::Down);
            NodeRow {
                id: member.id.to_string(),
                zone: member.zone.clone(),
                role: member.role.to_string(),
                state,
                down_s: (state == NodeState::Down).then(|| silent.unwrap_or_default().as_secs()),
                reachable: member.reachable,
                quic: member.quic.to_string(),
                resp: member.resp.clone(),
                keys: load.keys,
                bytes: load.bytes,
                memory: load.memory,
                max_memory: load.max_memory,
                moving: load.missing,
                partitions: view.homes_held(member.tag),
                hints_held: load.hints_held,
                uptime_s: started_at
                    .filter(|_| answers)
                    .map(|started| now.0.saturating_sub(started.0) / 1_000),
                certificate_due: load.certificate_end().is_some_and(|end| now > end.due),
                version: load.version,
                share: share(view.homes_held(member.tag), copies),
                certificate_until: load.certificate_until.map(utc_text),
                certificate_days: load.certificate_until.map(|end| days_left(end, now)),
                replaced_by: leaving.get(&member.id).cloned().flatten(),
                leaves: Some(leaving.contains_key(&member.id)),
            }
        });
        let stored = self.stored(&view, &loads);
        let left = self.change_timer.note(view.version(), stored, monotonic);
        let has_stalled = self.change_timer.has_stalled(view.version(), monotonic);
        RingStatus {
            cluster: view.params().cluster.clone(),
            self_id: self.self_id.to_string(),
            partitions: view.params().partitions.count(),
            n: view.params().n,
            r: config.quorum.r(),
            w: config.quorum.w(),
            ring_version: format!("{:016x}", view.version()),
            ring_epoch: view.epoch().unwrap_or(0),
            change: RingChange::of(&view, stored, left).map(|of| of.with_stalled(has_stalled)),
            last_change: self.last_change(),
            balance: view.balance(),
            nodes: nodes.collect(),
            ready: self.readiness().is_ok(),
            refused: self.refused(),
            waiting: self.waiting_to_join(&view),
        }
    }

    fn waiting_to_join(&self, view: &View) -> Vec<String> {
        let nodes = self.membership.candidates();
        waiting_joins(view, &nodes)
            .map(|node| node.entry.id.to_string())
            .collect()
    }

    /// Notes the newest epoch, and returns the last change that has ended.
    fn last_change(&self) -> Option<EndedChange> {
        let record = self.membership.keeper()?.record()?;
        self.change_watch.note(&record)
    }

    /// The nodes that shall leave, and the names of those that take their places.
    fn leaving(&self) -> BTreeMap<NodeId, Option<String>> {
        let nodes = self.membership.candidates().into_iter();
        let leaving = nodes
            .map(|node| node.entry)
            .filter(|node| node.state == MemberState::Left);
        leaving
            .map(|node| (node.id, node.successor.map(|new| new.to_string())))
            .collect()
    }

    fn refused(&self) -> Vec<RefusedRow> {
        let refused = self.membership.incompatible_peers().into_iter();
        let row = |peer: IncompatiblePeer| RefusedRow {
            id: peer.id.to_string(),
            theirs: peer.theirs,
            ours: peer.ours,
            other_ring: peer.is_of_other_ring,
        };
        refused.map(row).collect()
    }

    /// Partitions of this node that are not complete yet; see [`super::sync`].
    #[must_use]
    pub fn syncing_partitions(&self) -> usize {
        let view = self.coordinator.view();
        let own = self.self_id.tag();
        let is_syncing = |partition: &PartitionId| {
            !self.replica.is_complete(*partition) && view.homes(*partition).contains(&own)
        };
        view.params().partitions.all().filter(is_syncing).count()
    }

    /// Partitions that this node gets by a change of the ring, and has not copied yet.
    fn missing_partitions(&self) -> u64 {
        let view = self.coordinator.view();
        let own = self.self_id.tag();
        let is_missing = |partition: &PartitionId| {
            view.is_other(*partition, own) && !self.replica.is_complete(*partition)
        };
        match view.phase() {
            Phase::Copying => view.params().partitions.all().filter(is_missing).count() as u64,
            Phase::Stable | Phase::Switching => 0,
        }
    }

    /// Requests a change of the ring, which then runs in the background.
    ///
    /// # Errors
    /// Says why it is not possible, and what to do.
    pub async fn change_ring(&self, request: RingRequest) -> Result<(), RingRequestError> {
        let (own, view) = (self.self_id.clone(), self.coordinator.view());
        if let RingRequest::Leave(name) = &request
            && name.as_ref().is_none_or(|name| name == own.as_str())
            && self.is_stopping.load(Ordering::Relaxed)
        {
            // The others would take it for down, and not wait for its hints.
            return Err(RingRequestError::IsDraining(own));
        }
        let quorum = self.coordinator.config().quorum;
        let directory = Arc::clone(&self.membership);
        let submit = move || {
            let desk = RingDesk {
                own: &own,
                quorum,
                view: &view,
                directory: &*directory,
            };
            // Before the reply: otherwise a crash would lose a request that was acknowledged.
            desk.submit(&request).inspect(|()| directory.save_wanted())
        };
        self.env.tasks.offload(submit).await?
    }

    /// What is given up if the nodes with these names are removed by force.
    #[must_use]
    pub fn ring_loss(&self, names: &[String]) -> RingLoss {
        let w = self.coordinator.config().quorum.w();
        RingLoss::of(&self.coordinator.view(), w, names)
    }

    /// What a change of the ring would move.
    ///
    /// # Errors
    /// Says why it is not possible.
    pub async fn plan_ring(&self, request: PlanRequest) -> Result<RingPlan, RingRequestError> {
        let (view, known) = (self.coordinator.view(), self.membership.candidates());
        let stored = self.stored(&view, &self.membership.loads());
        let (store, replica) = (Arc::clone(&self.store), Arc::clone(&self.replica));
        let quorum = self.coordinator.config().quorum;
        let own = self.self_id.tag();
        // These go through the records, and place a large ring several times.
        let measure = move || {
            // The copy of a former home is out of date.
            let is_held = |of| view.homes(of).contains(&own) && replica.is_complete(of);
            let sizes = CopySizes::measure(&store, is_held);
            let unknown = request.unknown_by_source(&view, &known, &sizes);
            (sizes, unknown, view, known, request)
        };
        let (mut sizes, unknown, view, known, request) = self.env.tasks.compute(measure).await?;
        let deadline = self.env.clock.monotonic() + LISTING_MAX;
        for (source, partitions) in unknown?.into_iter().filter(|(source, _)| *source != own) {
            let keys = |wanted| self.coordinator.keys_of(source, wanted, deadline);
            sizes.list(partitions, keys).await;
        }
        let plan = move || {
            let plan = RingPlan::new(&view, stored, &sizes, &request, &known)?;
            request.check_rest(&view, &known, quorum).map(|()| plan)
        };
        let plan = self.env.tasks.compute(plan).await??;
        Ok(plan.at_speed(self.transfers.speed()))
    }

    /// What the first epoch of the ring waits for, by the settings `birth` and `seeds`.
    #[must_use]
    pub fn birth_wait(&self) -> Option<BirthWait> {
        let view = self.coordinator.view();
        let birth = view.epoch().is_none().then(|| self.membership.birth())?;
        birth.wait(&view)
    }

    /// Why the ring does not change although it should; `None`: nothing holds it up.
    #[must_use]
    pub fn stuck_change(&self) -> Option<StuckRing> {
        let view = self.coordinator.view();
        let desk = RingDesk {
            own: &self.self_id,
            quorum: self.coordinator.config().quorum,
            view: &view,
            directory: &*self.membership,
        };
        desk.why_stuck(
            self.change_timer
                .has_stalled(view.version(), self.env.clock.monotonic()),
        )
    }

    /// Notes how far the present change of the ring is, for the estimate of its end and for its outcome.
    pub fn note_change(&self) {
        self.stuck_for();
        self.last_change();
        let view = self.coordinator.view();
        if view.phase() != Phase::Stable {
            let stored = self.stored(&view, &self.membership.loads());
            let now = self.env.clock.monotonic();
            self.change_timer.note(view.version(), stored, now);
        }
    }

    /// For how long this node has copied none of the partitions that it lacks.
    fn stuck_for(&self) -> Duration {
        let now = self.env.clock.monotonic();
        self.sync_progress.note(self.syncing_partitions(), now)
    }

    /// What all nodes hold.
    fn stored(&self, view: &View, loads: &BTreeMap<NodeId, Load>) -> Stored {
        let own = self.load();
        let load = |member: &Member| match member.id == self.self_id {
            true => Some(&own),
            false => loads.get(&member.id),
        };
        Stored::of(view, load)
    }

    fn own_state(&self) -> NodeState {
        if self.is_stopping.load(Ordering::Relaxed) {
            NodeState::Draining
        } else if self.syncing_partitions() > 0 || self.is_forming() {
            NodeState::Syncing
        } else {
            NodeState::Up
        }
    }

    /// Whether this node sees others, but knows no epoch of their ring. Until then it does not know its partitions.
    fn is_forming(&self) -> bool {
        let view = self.coordinator.view();
        view.epoch().is_none() && view.members().len() > 1 && self.membership.keeper().is_some()
    }

    /// Whether this node is a voter on updates in every partition that is complete.
    fn has_votes(&self) -> bool {
        let voting = Voting {
            now: self.env.clock.now(),
            is_other: false,
        };
        let mut partitions = self.coordinator.view().params().partitions.all();
        partitions.all(|p| !self.replica.is_complete(p) || self.replica.votes(p, voting))
    }

    /// Announces that this node is about to stop, or withdraws that. Peers then send it no more requests; its own
    /// clients are still served.
    pub async fn drain(&self, is_stopping: bool) {
        self.is_stopping.store(is_stopping, Ordering::Relaxed);
        let proposer = self.coordinator.updater().proposer();
        proposer.set_stopping(is_stopping);
        self.membership.publish_stopping(is_stopping).await;
    }

    /// The home nodes of a key, and the nodes that stand in for them.
    #[must_use]
    pub fn owners(&self, key: &str) -> KeyOwners {
        KeyOwners::of(key, &self.coordinator.view())
    }
}

/// The state of another node.
fn state_of(is_reachable: bool, absence: Option<&Absence>, is_syncing: bool) -> NodeState {
    match absence {
        _ if is_reachable && is_syncing => NodeState::Syncing,
        _ if is_reachable => NodeState::Up,
        Some(absence) if absence.is_stopping && absence.is_connected => NodeState::Draining,
        Some(absence) if absence.is_stopping => NodeState::Stopped,
        Some(_) | None => NodeState::Down,
    }
}

fn share(held: usize, copies: usize) -> f64 {
    if copies == 0 {
        return 0.0;
    }
    #[expect(
        clippy::cast_precision_loss,
        reason = "at most 16 copies of 32,768 partitions"
    )]
    let share = held as f64 / copies as f64;
    share
}

//! The status of a node and of the ring as this node sees it, for operators and tools.

mod client_addresses;
mod departure;
mod former_proxies;
pub(crate) mod key_owners;
mod last_copies;
pub mod loan_report;
pub(crate) mod metrics;
mod partition_counts;
mod protocols;
mod proxy_list;
mod readiness;
mod ring_admin;
mod ring_report;
mod settings;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;

pub use self::departure::Departure;
pub use self::former_proxies::FormerProxies;
pub use self::key_owners::KeyOwners;
pub use self::last_copies::CopyPatience;
pub use self::partition_counts::PartitionCensus;
use self::partition_counts::PartitionCounts;
pub use self::protocols::{OlderProtocol, Speaker};
pub use self::proxy_list::ProxyList;
pub use self::readiness::{NotReady, ShutOut};
pub use self::ring_admin::RingAdmin;
pub use self::ring_report::{NodeRow, NodeState, RefusedRow, RingStatus};
pub use self::settings::Mismatch;
use super::anti_entropy::{AntiEntropy, RepairReport};
use super::change::outcome::{ChangeWatch, EndedChange};
use super::change::progress::{ChangeTimer, Stored, SyncProgress};
use super::membership::{Birth, BirthWait, Details, Directory, HINTS_FOR_MAX, Load, Shared};
use super::sync::transfers::Transfers;
use super::workers::clock_probe::ClockProbe;
use crate::image::{Restart, Saving};
use quorate_core::model::{Database, HlcTime, KeyHasher, Millis, NodeId, NodeTag, Version, lock};
use quorate_core::ring::{Member, Phase, View};
use quorate_core::wire::StopIntent;
use quorate_env::Env;
use quorate_net::CertificateEnd;
use quorate_node::coordinator::Coordinator;
use quorate_node::gateway::Gateway;
use quorate_node::policy::RingPolicy;
use quorate_node::replica::Replica;
use quorate_node::state::handoff::{Handoff, HintsReport};
use quorate_store::Store;

/// The sources of a node's status.
#[derive(Debug, Clone)]
pub struct NodeStatus {
    /// This node.
    pub self_id: NodeId,
    /// When this node started, in civil time.
    pub started_at: Millis,
    /// When this node started, by the monotonic clock.
    pub started: Instant,
    /// The environment, for its clock.
    pub env: Env,
    /// The ring, and what its nodes publish about themselves.
    pub membership: Arc<dyn Directory>,
    /// The coordinator, for its quorums and counters.
    pub coordinator: Coordinator,
    /// The coordinator, with everything that is built on it.
    pub gateway: Gateway,
    /// The records that this node holds.
    pub store: Arc<Store>,
    /// The hints that this node holds for other nodes.
    pub handoff: Arc<Handoff>,
    /// The repairs of this node's replicas.
    pub anti_entropy: Arc<AntiEntropy>,
    /// The hash function of the cluster.
    pub hasher: KeyHasher,
    /// This node's own replica.
    pub replica: Arc<Replica>,
    /// The clock offsets of the peers.
    pub clocks: Arc<ClockProbe>,
    /// Settings that should be the same on all nodes.
    pub settings: Shared,
    /// See [`Self::set_compared`].
    pub compared: Arc<Mutex<BTreeMap<String, String>>>,
    /// When this node's certificate expires, if the node has one.
    pub certificate_until: watch::Receiver<Option<CertificateEnd>>,
    /// Whether the node is being stopped.
    pub is_stopping: Arc<AtomicBool>,
    /// See [`Self::finish_start`].
    pub has_started: watch::Sender<bool>,
    /// See [`Self::has_joined`].
    pub joined: Arc<AtomicBool>,
    /// The image that this node has brought along from its last run.
    pub restart: Arc<Restart>,
    /// How long the present change of the ring takes.
    pub change_timer: Arc<ChangeTimer>,
    /// How the last change of the ring has ended.
    pub change_watch: Arc<ChangeWatch>,
    /// When this node last copied a partition that it lacked.
    pub sync_progress: Arc<SyncProgress>,
    /// The transfers by which this node copies partitions when it becomes their home.
    pub transfers: Arc<Transfers>,
    /// How many of this node's partitions are complete.
    pub census: Arc<PartitionCensus>,
    /// The proxies that are attached to this node.
    pub proxies: Arc<ProxyList>,
    /// The proxies that were attached to this node.
    pub former_proxies: Arc<Mutex<FormerProxies>>,
    /// The settings that clients can change for the whole ring.
    pub policy: Arc<RingPolicy>,
}

/// A member whose kept keys take most of its memory.
#[derive(Debug, Clone)]
pub struct FillingMember {
    /// The member's name.
    pub id: NodeId,
    /// Whether the member refuses writes.
    pub is_full: bool,
    /// How much of its limit eviction cannot free.
    pub kept_percent: Option<u8>,
}

/// From this share of the limit on, there is a warning.
const KEPT_WARNING_PERCENT: u8 = 80;

impl NodeStatus {
    /// What this node publishes about itself now.
    #[must_use]
    pub fn load(&self) -> Load {
        let homes = self.handoff.summaries().into_keys();
        let certificate = *self.certificate_until.borrow();
        let ring = self.coordinator.view().version();
        let keeper = self.membership.keeper();
        let wants_stop = *lock(&self.replica.stop_intent) != StopIntent::Stays;
        Load {
            keys: self.store.keys(),
            bytes: self.store.bytes(),
            partitions: Some(self.partition_counts().stored),
            memory: self.replica.memory().used(self.store.bytes()),
            max_memory: self.replica.memory().bytes(),
            hints_held: self.handoff.count(),

            hints_for: homes.take(HINTS_FOR_MAX).collect(),
            started_at: self.started_at,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            wire_version: self.replica.versions.own(),
            ring,
            ring_hash: keeper.as_ref().and_then(|keeper| keeper.fingerprint(ring)),
            certificate_until: certificate.map(|end| end.until),
            details: Details {
                certificate_due: certificate.map(|end| end.due),
                settings: lock(&self.compared).clone(),
                conflict_rules: self.coordinator.merging().published_rules(),
                restoring: self.replica.seals.count(),
                older_clients: self.replica.versions.older_clients(),
                has_more_clients: false,
                collections: Some(self.replica.collections.own(self.replica.memory())),
                largest_percent: Some(self.replica.measure_values() / 5 * 5)
                    .filter(|percent| *percent >= NEAR_LIMIT_PERCENT),
                is_nearly_full: self.replica.headroom().is_limited(),
                is_full: self.replica.refuses_producers(),
                cannot_save: self.replica.cannot_save(),
                last_loss: self.own_loss(),
                takes_last_copies: self.replica.takes_last_copies.load(Ordering::Relaxed),
                kept_percent: self
                    .replica
                    .measure_kept()
                    .map(|percent| percent / 5 * 5)
                    .filter(|percent| *percent >= KEPT_WARNING_PERCENT),
                cache_rules: self.replica.cache_rules().published(),
                wants_stop,
                addresses: self.replica.survey.addresses(),
                cannot_store: keeper.as_ref().is_some_and(|keeper| keeper.is_behind()),
                serving: self
                    .coordinator
                    .node()
                    .leases()
                    .and_then(|leases| self.replica.permit.serving(leases.now())),
                overrides: self.policy.overrides(),
                abstains: !self.replica.has_waited(self.env.clock.monotonic()),
            },
            settings: self.settings,
            flushes: self.flushes(),
            is_stopping: false,
            key_events: self.policy.own_events().bits(),
            new_disk: keeper.and_then(|keeper| keeper.new_disk()),
            is_syncing: self.syncing_partitions() > 0,
            missing: self.partition_counts().missing,
        }
    }

    /// See [`Details::last_loss`].
    #[must_use]
    pub fn own_loss(&self) -> Option<(Millis, usize)> {
        let (at, partitions) = self.replica.last_loss()?;
        Some((self.env.clock.lead().to_civil(at), partitions))
    }

    /// The latest loss that any node reports.
    #[must_use]
    pub fn last_loss(&self) -> Option<(Millis, usize)> {
        let loads = self.membership.loads().into_values();
        loads
            .filter_map(|load| load.details.last_loss)
            .chain(self.own_loss())
            .max()
    }

    /// The reachable members whose kept keys take most of their memory, the fullest first.
    #[must_use]
    pub fn filling_members(&self) -> Vec<FillingMember> {
        let view = self.coordinator.view();
        let mut loads = self.membership.loads();
        loads.insert(self.self_id.clone(), self.load());
        let members = view
            .members()
            .iter()
            .filter(|member| member.reachable && view.homes_held(member.tag) > 0);
        let filling = members.filter_map(|member| {
            let Details {
                is_full,
                kept_percent,
                ..
            } = loads.get(&member.id)?.details;
            (is_full || kept_percent.is_some()).then(|| FillingMember {
                is_full,
                kept_percent,
                id: member.id.clone(),
            })
        });
        let mut filling = Vec::from_iter(filling);
        filling.sort_by_key(|member| std::cmp::Reverse((member.is_full, member.kept_percent)));
        filling
    }

    fn partition_counts(&self) -> PartitionCounts {
        self.census
            .counts(self.self_id.tag(), &self.coordinator.view(), &self.replica)
    }

    /// The version up to which each database was flushed.
    fn flushes(&self) -> Vec<(u8, u64, u64)> {
        let flushes = self.replica.flushes.all();
        let number = |database: Database| database.number() as u8;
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
                let _refused = self.replica.flushes.flush_shared(database, up_to, wall);
            }
        }
    }

    /// The records of this node, once it has stopped. It blocks while the disk stores the ring, for `wait_max` at most.
    #[must_use]
    pub fn saving(&self, wait_max: Duration) -> Saving {
        Saving::new(
            Arc::clone(&self.restart),
            Arc::clone(&self.store),
            &*self.membership,
            wait_max,
        )
    }

    /// Changes of the ring through this node.
    #[must_use]
    pub const fn ring_admin(&self) -> RingAdmin<'_> {
        RingAdmin(self)
    }

    /// The ring as this node sees it.
    pub fn ring(&self) -> BoxFuture<'_, RingStatus> {
        Box::pin(async move { RingStatus::of(self, &self.all_proxies().await) })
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
        (self.env.clock.monotonic() - self.started).as_secs()
    }

    /// Keys in the whole ring. Exact if this node is a complete home of all partitions; otherwise estimated from what the
    /// members hold that are not syncing, as last gossiped.
    #[must_use]
    pub fn ring_keys(&self) -> u64 {
        let view = self.coordinator.view();
        let partitions = u64::from(view.params().partitions.count());
        let held = |id: &NodeId| view.homes_held(id.tag()) as u64;
        let own =
            (self.syncing_partitions() == 0).then(|| (self.store.keys(), held(&self.self_id)));
        if let Some((keys, _)) = own.filter(|(_, held)| *held == partitions) {
            return keys;
        }
        let loads = self.membership.loads();
        let others = loads
            .iter()
            .filter(|(id, load)| **id != self.self_id && !load.is_syncing);
        let all = others
            .map(|(id, load)| (load.keys, held(id)))
            .chain(own)
            .filter(|(_, held)| *held > 0);
        let (keys, held) = all.fold((0_u64, 0), |sum, (keys, held)| {
            (sum.0.saturating_add(keys), sum.1 + held)
        });
        (keys.saturating_mul(partitions).saturating_add(held / 2))
            .checked_div(held)
            .unwrap_or_else(|| self.store.keys())
    }

    /// Notes the newest epoch, and returns the last change that has ended.
    fn last_change(&self) -> Option<EndedChange> {
        let record = self.membership.keeper()?.record()?;
        self.change_watch.note(&record)
    }

    /// Partitions of this node that are not complete yet; see [`super::sync`].
    #[must_use]
    pub fn syncing_partitions(&self) -> usize {
        self.partition_counts().syncing
    }

    /// What the first epoch of the ring waits for, by the settings `birth` and `seeds`.
    #[must_use]
    pub fn birth_wait(&self) -> Option<BirthWait> {
        let view = self.coordinator.view();
        match view.epoch().is_none().then(|| self.membership.birth())? {
            Birth::Waits(why) => Some(why),
            Birth::Alone | Birth::Met { .. } => None,
        }
    }

    /// Notes how far the present change of the ring is, for the estimate of its end and for its outcome.
    pub fn note_change(&self) {
        self.stuck_for();
        self.last_change();
        let _noted = self.has_joined();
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

    /// Whether this node sees others, but knows no epoch of their ring. Until then it does not know its partitions.
    fn is_forming(&self) -> bool {
        let view = self.coordinator.view();
        view.epoch().is_none() && view.members().len() > 1 && self.membership.keeper().is_some()
    }

    /// Announces that this node is about to stop, or withdraws that. Peers then send it no more requests; its own
    /// clients are still served.
    pub fn drain(&self, is_stopping: bool) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.is_stopping.store(is_stopping, Ordering::Relaxed);
            *lock(&self.replica.stop_intent) = if is_stopping {
                StopIntent::Goes
            } else {
                StopIntent::Stays
            };
            let proposer = self.coordinator.updater().proposer();
            proposer.set_stopping(is_stopping);
            if let Some(leases) = self.coordinator.node().leases() {
                leases.set_stopping(is_stopping);
            }
            self.membership.publish_stopping(is_stopping).await;
            self.replica.pins.await_votes().await;
        })
    }

    /// The home nodes of a key, and the nodes that stand in for them.
    #[must_use]
    pub fn owners(&self, key: &str) -> KeyOwners {
        KeyOwners::of(key, &self.coordinator.view())
    }
}

/// Operators are warned of a value that uses so much of its size limit.
pub const NEAR_LIMIT_PERCENT: u64 = 80;

//! Follows the cluster from outside: its ring, which nodes are up, and which keys change.
//!
//! A client does not gossip. It always has one request open at each node, which is answered as soon as the ring changes.
//! Until the answer arrives, homes refuse requests of an outdated epoch, as they do for any coordinator.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde_bytes::Bytes as ByteSlice;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::debug;
use xxhash_rust::xxh3::xxh3_64;

use super::clock::ClockReadings;
use super::near::{Invalidation, NearCache, POLL_INTERVAL};
use super::relays::Reach;
use quorate_core::model::{COLLECTION_BYTES_MAX, Flushes, HlcTime, NodeTag, lock};
use quorate_core::ring::{RingParams, View, epoch_of};
use quorate_core::wire::{FrameError, LogPosition, Operation, WIRE_VERSION, call};
use quorate_env::{Env, Tasks};
use quorate_net::{CallError, Dialler, Lane, Operations, Response, Transport};
use quorate_node::calls::call;
use quorate_node::clock::agreed_clock::AgreedClock;
use quorate_node::peers::versions::WireVersions;
use quorate_node::replica::CollectionLimit;
use quorate_node::state::handoff::Owed;
use quorate_protocol::{ClientSettings, Description};

/// The way to the nodes.
#[derive(Debug)]
pub(super) struct Nodes {
    pub(super) env: Env,
    pub(super) dialler: Arc<dyn Dialler>,
    seeds: Vec<String>,
    clocks: Arc<ClockReadings>,
}

/// What a node has replied.
pub(super) struct Described {
    pub(super) node: NodeTag,
    pub(super) description: Description,
    pub(super) clock: HlcTime,
    hash: u64,
}

/// The cluster as a client knows it.
#[derive(Debug)]
pub(super) struct Topology {
    nodes: Nodes,
    versions: Arc<WireVersions>,
    near: Option<Arc<NearCache>>,
    known: Mutex<Known>,
    pub(super) collections: Arc<CollectionLimit>,
    pub(super) view: watch::Sender<Arc<View>>,
    pub(super) owed: watch::Sender<Arc<Owed>>,
    pub(super) reach: watch::Sender<Reach>,
    pub(super) settings: watch::Sender<ClientSettings>,
    pub(super) ring_id: Arc<AtomicU64>,
}

#[derive(Debug, Default)]
struct Known {
    /// The last description of each node that replies.
    descriptions: BTreeMap<NodeTag, Description>,
    /// The tasks that follow each member.
    followers: BTreeMap<NodeTag, Tasks>,
}

impl Nodes {
    pub(super) fn new(env: Env, dialler: Arc<dyn Dialler>, seeds: Vec<String>) -> Self {
        let clock = AgreedClock::new(env.clock);
        Self {
            clocks: Arc::new(ClockReadings::new(Arc::clone(&clock))),
            env: Env { clock, ..env },
            dialler,
            seeds,
        }
    }

    /// The description of the first seed that replies, or why none does.
    pub(super) async fn query_seeds(&self) -> Result<Described, Vec<String>> {
        let mut replies: FuturesUnordered<_> = self
            .seeds
            .iter()
            .map(|seed| self.query_seed(seed))
            .collect();
        let mut reasons = Vec::new();
        while let Some(reply) = replies.next().await {
            match reply {
                Ok(described) => return Ok(described),
                Err(reason) => reasons.push(reason),
            }
        }
        Err(reasons)
    }

    async fn query_seed(&self, seed: &str) -> Result<Described, String> {
        let dialled = self.dialler.dial(seed, None).await;
        let node = dialled.map_err(|error| format!("{seed}: {error}"))?;
        self.describe(node, 0).await.ok().flatten().ok_or_else(|| {
            let reason = self.dialler.refusal().map(|rejection| rejection.reason);
            format!(
                "{seed}: {}",
                reason
                    .as_deref()
                    .unwrap_or("the node does not describe its cluster")
            )
        })
    }

    /// `None`: the description still has this hash.
    async fn describe(&self, node: NodeTag, known: u64) -> Result<Option<Described>, CallError> {
        let clocks = Arc::clone(&self.clocks);
        let read = move |response: &mut Response<'_>| {
            let Ok(call::ClusterDescription { encoded, wall }) =
                response.reply_to::<call::Describe>()?
            else {
                return Ok(Err(CallError::Busy));
            };
            clocks.on_reading(node, wall);
            if encoded.is_empty() {
                return Ok(Ok(None));
            }
            let described = Description::decode(encoded).map(|description| Described {
                node,
                description,
                clock: response.clock,
                hash: xxh3_64(encoded),
            });
            Ok(described.map(Some).ok_or(CallError::Busy))
        };
        self.ask(node, &Operation::Describe(call::Describe { known }), read)
            .await?
    }

    async fn ask<T: Send + 'static>(
        &self,
        node: NodeTag,
        operation: &Operation<'_>,
        read: impl FnOnce(&mut Response<'_>) -> Result<T, FrameError> + Send + 'static,
    ) -> Result<T, CallError> {
        let mut operations = Operations::default();
        operations.push(operation);
        let transport: Arc<dyn Transport> = self.dialler.clone();
        let deadline = self.env.clock.monotonic() + REPLY_MAX;
        // A call that waits at the head of a lane keeps the places of all later ones.
        let lane = if matches!(operation, Operation::Describe(_)) {
            Lane::Bulk
        } else {
            Lane::Foreground
        };
        call(&transport, node, lane, &operations, deadline, read)?.await
    }
}

impl Topology {
    /// Follows the cluster of a seed, until the tasks of the environment are stopped.
    pub(super) fn follow(
        nodes: Nodes,
        seed: Described,
        versions: Arc<WireVersions>,
        near: Option<Arc<NearCache>>,
    ) -> Arc<Self> {
        let settings = seed.description.settings.clone();
        let topology = Arc::new(Self {
            nodes,
            versions,
            near,
            known: Mutex::default(),
            collections: Arc::new(CollectionLimit::new(COLLECTION_BYTES_MAX)),
            view: watch::Sender::new(Arc::new(View::new(params(&settings), Vec::new()))),
            owed: watch::Sender::default(),
            reach: watch::Sender::default(),
            settings: watch::Sender::new(settings),
            ring_id: Arc::default(),
        });
        topology.on_reply(seed.node, Some(seed.description));
        topology.nodes.env.tasks.spawn_named(
            "the follower of seeds",
            Arc::clone(&topology).follow_seeds(),
        );
        topology
    }

    /// Returns to the seeds whenever no member replies: all may have other addresses by now.
    async fn follow_seeds(self: Arc<Self>) {
        loop {
            sleep(PAUSE_MAX).await;
            let is_alone = self.reach.borrow().direct.is_empty();
            if is_alone && let Ok(seed) = self.nodes.query_seeds().await {
                self.on_reply(seed.node, Some(seed.description));
            }
        }
    }

    async fn follow_member(self: Arc<Self>, node: NodeTag) {
        let mut known = 0;
        let mut pause = PAUSE_MIN;
        loop {
            let address = self
                .view
                .borrow()
                .member(node)
                .map(|member| member.quic.to_string());
            if let Some(address) = address.filter(|_| known == 0)
                && let Err(error) = self.nodes.dialler.dial(&address, Some(node)).await
            {
                debug!(address, %error, "cannot connect to a node");
            }
            match self.nodes.describe(node, known).await {
                Ok(Some(described)) => {
                    known = described.hash;
                    pause = PAUSE_MIN;
                    self.on_reply(node, Some(described.description));
                }
                Ok(None) => {}
                Err(_) => {
                    self.on_reply(node, None);
                    sleep(pause.mul_f64(1.0 - self.nodes.env.rng.fraction() / 2.0)).await;
                    known = 0;
                    pause = PAUSE_MAX.min(2 * pause);
                }
            }
        }
    }

    async fn follow_changes(self: Arc<Self>, node: NodeTag, near: Arc<NearCache>) {
        let mut position = None;
        loop {
            let requested_at = self.nodes.env.clock.monotonic();
            let interest = near.interest();
            let operation = Operation::Changes(call::Changes {
                since: position,
                partitions: ByteSlice::new(&interest),
            });
            if let Ok(Some((next, changed, flushes))) =
                self.nodes.ask(node, &operation, read_changes).await
            {
                position = Some(next);
                near.on_invalidation(
                    node,
                    Invalidation {
                        requested_at,
                        interest,
                        changed,
                        flushes,
                    },
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// A node has described the cluster; `None`: it does not reply.
    fn on_reply(self: &Arc<Self>, node: NodeTag, description: Option<Description>) {
        let mut known = lock(&self.known);
        let mut view = View::clone(&self.view.borrow());
        // A cluster that was created again with other parameters needs a new client.
        match description.filter(|description| params(&description.settings) == *view.params()) {
            Some(description) => {
                known.descriptions.remove(&node);
                let ring_id = self.ring_id.load(Ordering::Relaxed);
                let is_gone = known
                    .descriptions
                    .values()
                    .all(|description| description.ring_id != ring_id);
                view = self.adopt(view, &description, is_gone);
                known.descriptions.insert(node, description);
            }
            None if known.descriptions.remove(&node).is_none() => return,
            None => {}
        }
        known
            .descriptions
            .retain(|node, _| view.member(*node).is_some());
        let reach = known.reach();
        let view = view.with_reachability(|id| match known.descriptions.get(&id.tag()) {
            Some(description) => !description.is_stopping,
            None => reach.relays.contains_key(&id.tag()),
        });
        let descriptions = || known.descriptions.values();
        let hints: BTreeSet<_> = descriptions()
            .flat_map(|description| description.hints.iter().copied())
            .collect();

        self.owed.send_replace(Arc::new(Owed::new(hints)));
        let versions = descriptions().map(|description| description.oldest_peer);
        self.versions
            .set_oldest_peer(versions.fold(WIRE_VERSION, u32::min));
        let sizes = descriptions().map(|description| description.collections);
        self.collections.follow(&Vec::from_iter(sizes), false);
        self.reach.send_replace(reach);
        let view = Arc::new(view);
        self.view.send_if_modified(|old| {
            let is_news = old.version() != view.version() || old.members() != view.members();
            *old = Arc::clone(&view);
            is_news
        });
        self.follow_members(&mut known.followers, &view);
    }

    /// The ring of a description, unless the known one is newer. Another ring counts only if the known one `is_gone`: no node
    /// describes it.
    fn adopt(&self, mut view: View, description: &Description, is_gone: bool) -> View {
        let epoch = epoch_of(description.version);
        let is_other = description.ring_id != self.ring_id.load(Ordering::Relaxed);
        if is_other && epoch.is_some() && (is_gone || view.epoch().is_none()) {
            self.ring_id.store(description.ring_id, Ordering::Relaxed);
            view = View::new(view.params().clone(), Vec::new());
        } else if epoch < view.epoch() || (is_other && view.epoch().is_some()) {
            return view;
        }
        self.settings.send_replace(description.settings.clone());
        let mut members = description.members.clone();
        for member in &mut members {
            // This node may not know yet that another one has a new address.
            if let Some(old) = view
                .member(member.tag)
                .filter(|old| old.incarnation > member.incarnation)
            {
                member.incarnation = old.incarnation;
                member.quic = old.quic;
            }
        }
        view.turn(description.version, description.phase, members)
            .with_loss_state(description.loss_state)
            .with_loans(&description.loans)
    }

    /// Starts to follow new members, and stops for those that have left.
    fn follow_members(self: &Arc<Self>, followers: &mut BTreeMap<NodeTag, Tasks>, view: &View) {
        for (node, tasks) in followers.extract_if(.., |node, _| view.member(*node).is_none()) {
            tasks.stop();
            self.near.iter().for_each(|near| near.on_left(node));
        }
        for node in view.members().iter().map(|member| member.tag) {
            followers.entry(node).or_insert_with(|| {
                let tasks = self.nodes.env.tasks.child();
                tasks.spawn(Arc::clone(self).follow_member(node));
                if let Some(near) = self.near.clone() {
                    tasks.spawn(Arc::clone(self).follow_changes(node, near));
                }
                tasks
            });
        }
    }
}

impl Known {
    fn reach(&self) -> Reach {
        let mut reach = Reach {
            direct: self.descriptions.keys().copied().collect(),
            ..Reach::default()
        };
        for (node, description) in self
            .descriptions
            .iter()
            .filter(|(_, description)| !description.is_stopping)
        {
            let others = description
                .members
                .iter()
                .filter(|member| member.reachable && !reach.direct.contains(&member.tag));
            reach
                .relays
                .extend(others.map(|member| (member.tag, *node)));
        }
        reach
    }
}

fn params(settings: &ClientSettings) -> RingParams {
    RingParams {
        cluster: settings.cluster.clone(),
        partitions: settings.partitions,
        n: settings.quorum.n(),
    }
}

/// The next position, the hashes of the changed keys if they are known, and the flushes.
type Changes = (LogPosition, Option<Vec<u64>>, Flushes);

fn read_changes(response: &mut Response<'_>) -> Result<Option<Changes>, FrameError> {
    let Ok(call::ChangedKeys { position, hashes }) = response.reply_to::<call::Changes<'_>>()?
    else {
        return Ok(None);
    };
    let hashes = hashes.map(|hashes| {
        hashes
            .as_chunks()
            .0
            .iter()
            .copied()
            .map(u64::from_le_bytes)
            .collect()
    });
    let flushes = Flushes::decode(response.flushes.unwrap_or_default())?;
    Ok(Some((position, hashes, flushes)))
}

/// A node holds a request for 0.4 s if nothing changes, and may be silent for half a second and go on.
const REPLY_MAX: Duration = Duration::from_millis(1_500);
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

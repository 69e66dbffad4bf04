//! Assembles a node from its parts.
//!
//! [`assemble`] is the only function that does this. [`Service`] calls it with the network, files and clocks of this
//! machine; the simulator and the tests provide others. [`Node::start`] starts the background work of a node, all of
//! it or only the part that a test needs.

pub mod bundle;
pub(crate) mod embedded;
mod files;
mod joined;
mod parts;
mod publisher;
mod service;
pub mod single;
mod trust;
mod versions;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use thiserror::Error;
use tokio::sync::watch;

pub(crate) use self::files::check_data_dir;
pub use self::files::{
    Unusable, check_certificates, check_discovery_file, check_files, check_other_files,
    file_warnings, has_certificates,
};
pub(crate) use self::parts::password;
pub use self::parts::{admin_socket, copy_patience, listen_addresses, tombstone_age};
pub use self::service::{Preloaded, Service, Stopped};
use quorate_cluster::anti_entropy::{self, AntiEntropy, DigestGossip, Responder};
use quorate_cluster::change::driver::{self, RingChanges};
use quorate_cluster::image::{self, Restart};
use quorate_cluster::log::WriteLog;
use quorate_cluster::membership::Directory;
use quorate_cluster::proxies::ProxyHost;
use quorate_cluster::status::{FormerProxies, NodeStatus};
use quorate_cluster::sync::restore::Restorer;
use quorate_cluster::sync::transfers::Transfers;
use quorate_cluster::sync::{SyncTask, head_start};
use quorate_cluster::workers::clock_probe::ClockProbe;
use quorate_cluster::workers::evictor::Evictor;
use quorate_cluster::workers::lead_file::stored_lead;
use quorate_cluster::workers::notifier::Notifier;
use quorate_cluster::workers::purger::Purger;
use quorate_cluster::workers::sweeper::{guard_expiries, sweep};
use quorate_config::{OnLoss, Settings};
use quorate_core::model::{Epoch, Hlc, KeyHasher, MemoryLimit};
use quorate_core::ring::{LossState, Partitions, RingError};
use quorate_env::{Clock, DiskError, Env};
use quorate_front::peer_server::PeerServer;
use quorate_front::peer_server::client_server::{self, ClientServer};
use quorate_net::{CertificateEnd, Transport};
use quorate_node::clock::agreed_clock::AgreedClock;
use quorate_node::context::NodeContext;
use quorate_node::drivers::handoff::Replay;
use quorate_node::gateway::Gateway;
use quorate_node::policy::RingPolicy;
use quorate_node::replica::{CollectionLimit, Merging, Replica, SyncState, voting_delay};
use quorate_node::service::ReplicaService;
use quorate_node::state::handoff::{Handoff, Owed};
use quorate_node::state::leases::Leases;
use quorate_node::state::pubsub::Channels;
use quorate_protocol::ClientSettings;
#[cfg(any(debug_assertions, feature = "testing"))]
use quorate_protocol::RingProgress;
use quorate_store::{self as store, Store};

/// What a node needs from its environment.
#[derive(Debug)]
pub struct Doors {
    /// Time, randomness, tasks and disk. The node corrects the clock with the clocks of its peers.
    pub env: Env,
    /// Requests to peers.
    pub transport: Arc<dyn Transport>,
    /// The ring and the information that its nodes publish.
    pub directory: Arc<dyn Directory>,
    /// When the certificate of this node expires, if it has one.
    pub certificate_until: watch::Receiver<Option<CertificateEnd>>,
    /// How much memory the node may use.
    pub memory_limit: Arc<MemoryLimit>,
    /// Which data the node still has when it starts.
    pub memory: Memory,
}

/// How much of the data that a node acknowledged earlier it still has at its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Memory {
    /// Possibly nothing: the node is not counted in quorums until it has copied the data of the
    /// other home nodes.
    Lost,
    /// The node has lost nothing: it is new and alone in its ring, with one replica of each key. It has made no promises, so
    /// it votes at once.
    Alone,
    /// The node has everything that it has acknowledged.
    Complete,
}

/// A background activity of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// Copies records from other home nodes, for partitions in which this node is not complete.
    Sync,
    /// Replays hints to their home nodes.
    Replay,
    /// Compares this node's partitions with those of other home nodes, and repairs differences.
    AntiEntropy,
    /// Frees tombstones, expired and flushed records, and closes digest epochs.
    Sweep,
    /// Lets nodes join and leave the ring.
    Ring,
    /// Evicts records when memory runs out.
    Evict,
    /// Compares this node's clock with those of its peers.
    Clock,
    /// Publishes information about this node, and applies what others publish.
    Publish,
    /// Notifies subscribers of what happens to keys.
    Notify,
}

impl Work {
    /// All background activities.
    pub const ALL: [Self; 9] = [
        Self::Sync,
        Self::Replay,
        Self::AntiEntropy,
        Self::Sweep,
        Self::Ring,
        Self::Evict,
        Self::Clock,
        Self::Publish,
        Self::Notify,
    ];
}

/// Why a node cannot be assembled.
#[derive(Debug, Error)]
pub enum AssembleError {
    /// The number of partitions is invalid.
    #[error(transparent)]
    Partitions(#[from] RingError),
    /// The stored hints cannot be read.
    #[error("cannot read the stored hints: {0}")]
    Hints(#[from] DiskError),
    /// The image cannot be opened, or its seal cannot be broken.
    #[error("{0}; to start without the saved records, remove that file")]
    Image(DiskError),
    /// `max_value_bytes` does not fit into the address space.
    #[error("max_value_bytes is more than this machine can address")]
    ValueBytes(#[from] std::num::TryFromIntError),
}

/// A node that can serve requests. The caller must connect `peer_server` to the network.
#[derive(Debug)]
pub struct Node {
    /// The parts of the node.
    pub status: NodeStatus,
    /// Serves the requests of peers.
    pub peer_server: Arc<PeerServer>,
    /// Serves the requests of native clients.
    pub client_server: Arc<ClientServer>,
    /// The settings that native clients get.
    pub client_settings: watch::Sender<ClientSettings>,
    #[cfg(any(debug_assertions, feature = "testing"))]
    service: Arc<ReplicaService>,
    /// The subscriptions of clients to channels.
    pub channels: Arc<Channels>,
    /// Which nodes store hints for which home nodes, as far as this node knows.
    pub owed: watch::Sender<Arc<Owed>>,
    /// The last closed digest epoch of the store.
    pub epoch: watch::Sender<Epoch>,
    host: Arc<ProxyHost>,
    log: Option<Arc<WriteLog>>,
    sync: Option<SyncTask>,
    replay: Option<Replay>,
    evictor: Option<Evictor>,
    purger: Option<Purger>,
    ring_changes: Option<RingChanges>,
}

/// Assembles a node.
///
/// # Errors
/// If the stored hints cannot be read, or the settings cannot be used on this machine.
pub fn assemble(settings: &Settings, doors: Doors) -> Result<Node, AssembleError> {
    let machine = doors.env;
    machine.tasks.watchdog().follow_memory(&doors.memory_limit);
    let agreed = AgreedClock::new(Arc::clone(&machine.clock));
    agreed.set_lead(stored_lead(&*machine.disk));
    let env = Env {
        clock: Arc::clone(&agreed) as Arc<dyn Clock>,
        ..machine
    };
    let held = Held::open(settings, &env, doors.memory, doors.memory_limit)?;
    let service = Arc::new(held.service(settings, &env, &*doors.directory));
    if matches!(doors.memory, Memory::Lost) {
        service.leases.on_restart(service.self_tag);
    }
    let writer = settings.node.writer_tag(doors.directory.incarnation());
    let plan = Plan {
        settings,
        node: NodeContext::new(
            Arc::clone(&service),
            writer,
            settings.quorum(),
            settings.request_timeout,
            env,
            doors.transport,
        ),
        service,
        directory: doors.directory,
        channels: Arc::new(Channels::new(held.replica.memory())),
        held,
        owed: watch::Sender::default(),
        epoch: watch::Sender::default(),
        transfers: Arc::new(Transfers::new(settings.transfer_bytes_per_s.0)),
    };
    // First, because it says which keys are kept.
    let policy = plan.policy();
    let restart = plan.restart(Arc::clone(&agreed))?;
    let status = plan.status(agreed, doors.certificate_until, policy, restart);
    let channels = Arc::clone(&plan.channels);
    let host = ProxyHost::new(status.clone());
    let peer_server = peer_server(&status, Arc::clone(&plan.service), Arc::clone(&host));
    let sync = plan.sync(Arc::clone(&peer_server), Arc::clone(&status.restart));
    let client_settings = watch::Sender::new(parts::client_settings(settings)?);
    Ok(Node {
        client_server: Arc::new(ClientServer::new(client_server::Parts {
            status: status.clone(),
            peer_server: Arc::clone(&peer_server),
            transport: Arc::clone(&plan.node.transport),
            owed: plan.owed.subscribe(),
            settings: client_settings.subscribe(),
        })),
        client_settings,
        peer_server,
        #[cfg(any(debug_assertions, feature = "testing"))]
        service: Arc::clone(&plan.service),
        log: Some(Arc::clone(&status.restart.log)),
        status,
        host,
        sync: Some(sync),
        replay: Some(plan.replay()),
        evictor: Some(plan.evictor()),
        purger: Some(plan.purger()),
        channels,
        ring_changes: plan.ring_changes(),
        owed: plan.owed,
        epoch: plan.epoch,
    })
}

/// What the parts of a node share while they are created.
struct Plan<'a> {
    node: NodeContext,
    settings: &'a Settings,
    directory: Arc<dyn Directory>,
    held: Held,
    service: Arc<ReplicaService>,
    owed: watch::Sender<Arc<Owed>>,
    epoch: watch::Sender<Epoch>,
    transfers: Arc<Transfers>,
    channels: Arc<Channels>,
}

impl Plan<'_> {
    fn status(
        &self,
        agreed: Arc<AgreedClock>,
        certificate_until: watch::Receiver<Option<CertificateEnd>>,
        policy: Arc<RingPolicy>,
        restart: Arc<Restart>,
    ) -> NodeStatus {
        let settings = self.settings;
        let gateway = Gateway::new(
            self.node.clone(),
            self.owed.subscribe(),
            Arc::clone(&self.channels),
        );
        let status = NodeStatus {
            self_id: settings.node.clone(),
            started_at: self.node.env.clock.civil(),
            started: self.node.env.clock.monotonic(),
            env: self.node.env.clone(),
            membership: Arc::clone(&self.directory),
            coordinator: gateway.coordinator.clone(),
            gateway,
            store: Arc::clone(&self.held.store),
            handoff: Arc::clone(&self.held.handoff),
            anti_entropy: self.anti_entropy(),
            hasher: self.node.hasher,
            replica: Arc::clone(&self.held.replica),
            clocks: ClockProbe::new(self.node.clone(), Arc::clone(&self.held.replica), agreed),
            settings: parts::shared_settings(settings),
            certificate_until,
            is_stopping: Arc::default(),
            compared: Arc::default(),
            has_started: watch::Sender::default(),
            joined: Arc::default(),
            restart,
            change_timer: Arc::default(),
            change_watch: Arc::default(),
            sync_progress: Arc::default(),
            census: Arc::default(),
            proxies: Arc::default(),
            former_proxies: Arc::new(Mutex::new(FormerProxies::new(settings.auto_remove_after()))),
            policy,
            transfers: Arc::clone(&self.transfers),
        };
        status.set_compared(settings.compared());
        status
    }

    fn policy(&self) -> Arc<RingPolicy> {
        RingPolicy::open(
            &self.node.env,
            parts::configured_policy(self.settings),
            self.directory.attachment().is_none(),
            Arc::clone(&self.held.replica),
            Arc::clone(&self.channels),
        )
    }

    fn anti_entropy(&self) -> Arc<AntiEntropy> {
        AntiEntropy::new(anti_entropy::Parts {
            config: parts::anti_entropy_config(self.settings),
            node: self.node.clone(),
            replica: Arc::clone(&self.held.replica),
            store: Arc::clone(&self.held.store),
            gossip: Arc::clone(&self.directory) as Arc<dyn DigestGossip>,
            owed: self.owed.subscribe(),
            epoch: self.epoch.subscribe(),
        })
    }

    fn restart(&self, agreed: Arc<AgreedClock>) -> Result<Arc<Restart>, AssembleError> {
        let config = image::Config {
            persist: self.settings.persist,
            age_max: self.settings.restore_max_age,
            is_single: single::is_single(self.settings),
        };
        Restart::open(
            &self.node,
            Arc::clone(&self.held.replica),
            &self.directory,
            agreed,
            config,
        )
        .map_err(AssembleError::Image)
    }

    fn sync(&self, peer_server: Arc<PeerServer>, restart: Arc<Restart>) -> SyncTask {
        let head_start = head_start(
            self.settings.request_timeout,
            self.held.replica.value_bytes_max(),
            self.directory.is_first_start(),
        );
        SyncTask {
            n: self.settings.quorum().n(),
            w: self.settings.quorum().w(),
            node: self.node.clone(),
            replica: Arc::clone(&self.held.replica),
            transfers: Arc::clone(&self.transfers),
            restart: Some(restart),

            frames_served: Box::new(move || peer_server.frames_served()),
            begins_at: self.node.env.clock.monotonic() + head_start,
        }
    }

    fn purger(&self) -> Purger {
        Purger {
            node: self.node.clone(),
            store: Arc::clone(&self.held.store),
            service: Arc::clone(&self.service),
            request_timeout: self.settings.request_timeout,
        }
    }

    fn evictor(&self) -> Evictor {
        Evictor {
            node: self.node.clone(),
            replica: Arc::clone(&self.held.replica),
            channels: Arc::clone(&self.channels),
        }
    }

    /// `None` if the ring never changes.
    fn ring_changes(&self) -> Option<RingChanges> {
        let keeper = self.directory.keeper()?;
        self.held
            .replica
            .takes_last_copies
            .store(self.settings.sloppy, Ordering::Relaxed);
        let service = Arc::downgrade(&self.service);
        let disk = keeper.disk_id();
        keeper.set_on_gain(Box::new(move |record, cleared, fresh| {
            if let Some(service) = service.upgrade() {
                service.prepare_for(record, cleared, fresh);
                let has_disk = record.members.iter().any(|member| member.disk == disk);
                service.follow_loans(record, has_disk);
                if record.loss_state() == LossState::Reopened && has_disk {
                    service.replica.on_reopening();
                }
            }
        }));
        if let Some(record) = keeper.record() {
            self.service.prepare_for(&record, &[], &[]);
            self.service.follow_loans(&record, false);
        }
        Some(RingChanges::new(driver::Parts {
            self_id: self.settings.node.clone(),
            remove_after: self.settings.auto_remove_after(),
            continues: self.settings.on_loss == OnLoss::Continue,
            gossip_interval: self.settings.gossip_interval,
            node: self.node.clone(),
            directory: Arc::clone(&self.directory),
            service: Arc::clone(&self.service),
            keeper,
        }))
    }

    fn replay(&self) -> Replay {
        Replay {
            node: self.node.clone(),
            handoff: Arc::clone(&self.held.handoff),
            service: Arc::clone(&self.service),
        }
    }
}

/// Creates the server for the peers of a node.
fn peer_server(
    status: &NodeStatus,
    service: Arc<ReplicaService>,
    host: Arc<ProxyHost>,
) -> Arc<PeerServer> {
    let server = PeerServer::new(
        service,
        Responder::new(Arc::clone(&status.store)),
        Arc::clone(&status.membership),
        host,
        status.env.tasks.clone(),
    );
    server.set_restart(Arc::clone(&status.restart));
    server.set_proposer(status.coordinator.updater().proposer().clone());
    server
}

impl Node {
    /// How far this node is with the present change of the ring.
    #[cfg(any(debug_assertions, feature = "testing"))]
    #[must_use]
    pub fn ring_progress(&self) -> RingProgress {
        self.service.ring_progress(0)
    }

    /// Creates another server for peers with the same data. As after a restart, it does not know the repair sessions
    /// that were begun.
    #[cfg(any(debug_assertions, feature = "testing"))]
    #[must_use]
    pub fn new_peer_server(&self) -> Arc<PeerServer> {
        peer_server(
            &self.status,
            Arc::clone(&self.service),
            Arc::clone(&self.host),
        )
    }

    fn restorer(&self) -> Arc<Restorer> {
        let status = &self.status;
        Arc::new(Restorer {
            node: status.coordinator.node().clone().exchanging_flushes(),
            replica: Arc::clone(&status.replica),
            restart: Arc::clone(&status.restart),
            transfers: Arc::clone(&status.transfers),
        })
    }

    fn notifier(&self) -> Notifier {
        let status = &self.status;
        Notifier {
            node: status.coordinator.node().clone(),
            store: Arc::clone(&status.store),
            replica: Arc::clone(&status.replica),
            channels: Arc::clone(&self.channels),
            coordinator: status.coordinator.clone(),
            settings: self.client_settings.subscribe(),
        }
    }

    /// Starts background activities, which run until the tasks of the environment are stopped. Each is started only
    /// once.
    #[expect(clippy::too_many_lines, reason = "one arm for each kind of work")]
    pub fn start(&mut self, works: &[Work]) {
        let status = &self.status;
        let tasks = &status.env.tasks;
        if let Some(log) = self.log.take() {
            tasks.spawn_named("the write log", log.run());
        }
        if works.contains(&Work::Clock) {
            status.clocks.distrust_machine();
        }
        for work in works {
            match work {
                Work::Sync => {
                    if let Some(sync) = self.sync.take() {
                        tasks.spawn_named(
                            "the sync",
                            catch_up(sync, self.restorer(), Arc::clone(&status.handoff)),
                        );
                    }
                }
                Work::Replay => {
                    if let Some(replay) = self.replay.take() {
                        tasks.spawn_named("the replay of hints", replay.run());
                    }
                }
                Work::AntiEntropy => status.anti_entropy.start(),
                Work::Sweep => {
                    let store = Arc::clone(&status.store);
                    let epoch = self.epoch.clone();
                    tasks.spawn_named(
                        "the cleaner of flushes",
                        Arc::clone(&status.replica).free_flushed(),
                    );
                    tasks.spawn_named(
                        "the guard of expiries",
                        guard_expiries(
                            status.coordinator.node().clone(),
                            Arc::clone(&store),
                            self.owed.subscribe(),
                        ),
                    );
                    tasks.spawn_named("the sweeper", sweep(store, epoch, status.env.clone()));
                    if let Some(purger) = self.purger.take() {
                        tasks.spawn_named("the purger", purger.run());
                    }
                }
                Work::Ring => {
                    if let Some(ring_changes) = self.ring_changes.take() {
                        tasks.spawn_named("the ring driver", ring_changes.run());
                    }
                }
                Work::Evict => {
                    if let Some(evictor) = self.evictor.take() {
                        tasks.spawn_named("the evictor", evictor.run());
                    }
                }
                Work::Clock => {
                    tasks.spawn_named("the clock probe", Arc::clone(&status.clocks).run());
                }
                Work::Publish => {
                    tasks.spawn_named(
                        "the publisher",
                        publisher::publish(status.clone(), self.owed.clone()),
                    );
                    match status.membership.attachment() {
                        Some(attachment) => attachment.start(
                            status.coordinator.node().clone(),
                            Arc::clone(&self.channels),
                        ),
                        None => self.host.start(self.owed.subscribe()),
                    }
                }
                Work::Notify => {
                    let notifier = Arc::new(self.notifier());
                    tasks.spawn_named("the notifier", Arc::clone(&notifier).send());
                    tasks.spawn_named("the finder of expired keys", notifier.find_expired());
                }
            }
        }
    }
}

/// Restores a node's image, and syncs what it lacks.
async fn catch_up(sync: SyncTask, restorer: Arc<Restorer>, handoff: Arc<Handoff>) {
    // A complete home knows the flushes that it has acknowledged.
    handoff.loaded().await;
    // It dates what it may have forgotten, and votes, by an agreed time.
    let node = &restorer.node;
    node.await_time(node.timeout, false).await;
    node.clock.trust.until_set().await;
    let loans = Arc::clone(&restorer).follow_loans(sync.begins_at);
    tokio::join!(Box::pin(restorer.run()), Box::pin(sync.run()), loans);
}

/// The data of a node.
struct Held {
    store: Arc<Store>,
    replica: Arc<Replica>,
    handoff: Arc<Handoff>,
}

impl Held {
    /// What serves this data.
    fn service(&self, settings: &Settings, env: &Env, directory: &dyn Directory) -> ReplicaService {
        let view = directory.view();
        let partitions = view.borrow().params().partitions;
        let writer = settings.node.writer_tag(directory.incarnation());
        let ring = view.clone();
        let ring_id = Box::new(move || ring.borrow().ring_id());
        let leases = Arc::new(Leases::new(
            writer,
            settings.quorum(),
            Arc::clone(&env.clock),
            self.replica.memory(),
        ));
        leases.set_keyspaces(parts::local_keyspaces(settings));
        self.store.observe_changes(leases.clone());
        ReplicaService {
            self_tag: settings.node.tag(),
            leases,
            replica: Arc::clone(&self.replica),
            handoff: Arc::clone(&self.handoff),
            clock: Arc::clone(&env.clock),
            hasher: KeyHasher::new(&settings.cluster),
            partitions,
            view,
            ring_since: Mutex::default(),
            merging: Arc::new(Merging::new(
                parts::conflicts(settings),
                writer,
                partitions,
                ring_id,
            )),
        }
    }

    /// Creates an empty store and opens the stored hints.
    fn open(
        settings: &Settings,
        env: &Env,
        memory: Memory,
        limit: Arc<MemoryLimit>,
    ) -> Result<Self, AssembleError> {
        let partitions = Partitions::new(settings.partitions)?;
        let limits = store::Limits {
            partitions: partitions.count(),
            tombstone_age: tombstone_age(settings),
        };
        let store = Arc::new(Store::new(KeyHasher::new(&settings.cluster), limits));
        let clock = Arc::new(Hlc::new(settings.max_clock_drift));

        let sync_state = match memory {
            Memory::Lost => {
                let votes_from = env.clock.monotonic() + voting_delay(settings.request_timeout);
                SyncState::syncing(partitions).voting_from(votes_from)
            }
            Memory::Alone => SyncState::syncing(partitions),
            Memory::Complete => SyncState::complete(partitions),
        };
        let mut replica = Replica::new(
            Arc::clone(&store),
            clock,
            usize::try_from(settings.max_value_bytes.of_strings())?,
            limit,
            sync_state,
        );
        replica.collections = Arc::new(CollectionLimit::new(usize::try_from(
            settings.max_value_bytes.of_collections(),
        )?));
        let replica = Arc::new(replica);

        let handoff = Handoff::open(
            parts::handoff_config(settings),
            &*env.disk,
            Arc::clone(&env.clock),
            Arc::clone(&replica),
        )?;
        Ok(Self {
            store,
            replica,
            handoff,
        })
    }
}

//! A node as a process on this machine, with its network, its files, and the servers for clients
//! and administrators.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, error, info, warn};

use super::joined::{Joined, stop_and_persist};
use super::trust::{TrustFiles, reread};
use super::{Node, parts};
use quorate_cluster::image::{Restart, Saving};
use quorate_cluster::membership::{Membership, PreparedRing, ServerList};
use quorate_cluster::status::{Departure, Mismatch, NodeStatus, ShutOut};
use quorate_config::{MemorySize, OnShutdown, Persist, Settings};
use quorate_core::model::{MemoryLimit, MemoryUse, Millis};
use quorate_core::ring::Share;
use quorate_env::{
    Disk, Env, Listeners, MovedConnection, SchedulerWatch, available_bytes, hurry_background,
    limit_freed_memory, resident_bytes, trim_after_growth, trim_memory, until_tick,
};
use quorate_front::admin::certificates::CertificateWatch;
use quorate_front::admin::doctor::{Doctor, ReloadWatch};
use quorate_front::admin::metrics::Metrics;
use quorate_front::admin::{self, AdminDesk, http};
use quorate_front::listen::takeover::Takeover;
use quorate_front::resp_server::{self, LocalFacts, NodeFacts, RespServer};
use quorate_net::{CertificateEnd, Credentials, Endpoint, utc_text};
use quorate_node::policy::RingPolicy;
use quorate_node::state::pubsub::Channels;
use quorate_protocol::ClientSettings;
use quorate_store::{EvictionReport, HitEstimate};

/// A running node with its servers: QUIC, RESP, HTTP and the admin socket.
#[derive(Debug)]
pub struct Service {
    settings: Settings,
    /// What `max_memory` in these settings came to, in bytes.
    configured_memory: Option<u64>,
    status: NodeStatus,
    endpoint: Endpoint,
    /// When the certificate that peers see expires.
    until: watch::Sender<Option<CertificateEnd>>,
    resp: RespServer,
    client_settings: watch::Sender<ClientSettings>,
    certificates: Arc<CertificateWatch>,
    reloads: Arc<ReloadWatch>,
    trust: TrustFiles,
    takeover: Arc<Takeover>,
}

/// What a node reads before it starts. Another process may still be serving its clients meanwhile.
#[derive(Debug)]
pub struct Preloaded {
    trust: TrustFiles,
    credentials: Credentials,
    configured_memory: Option<u64>,
    ring: Option<PreparedRing>,
}

impl Preloaded {
    /// Reads the certificates, the memory limit and the ring. Fails if a node could not start with these files.
    pub fn read(settings: &Settings, disk: &dyn Disk, now: Millis) -> anyhow::Result<Self> {
        Ok(Self {
            ring: Membership::prepare(disk, &parts::membership_config(settings)?.params)?,
            // Recorded before the files are read, so that later changes are noticed.
            trust: TrustFiles::new(settings)?,
            credentials: parts::credentials(settings, now)?,
            configured_memory: memory_limit(settings),
        })
    }
}

/// A node that has stopped. Its records are freed when this is dropped, which takes long if there are many.
#[derive(Debug)]
pub struct Stopped {
    /// The stopped node's records, which are not saved yet.
    pub records: Saving,
    /// The connections of clients. `None`: no other process takes over.
    connections: Option<Vec<MovedConnection>>,
}

impl Stopped {
    /// Whether another process waits to take over.
    #[must_use]
    pub const fn has_successor(&self) -> bool {
        self.connections.is_some()
    }

    /// The connections that the other process is to get; returned once.
    pub const fn take_connections(&mut self) -> Option<Vec<MovedConnection>> {
        self.connections.take()
    }
}

impl Service {
    /// Starts a node with the network and the files of this machine.
    pub async fn start(
        settings: &Settings,
        env: &Env,
        preloaded: Preloaded,
        listeners: Arc<Listeners>,
    ) -> anyhow::Result<Self> {
        let Preloaded {
            trust,
            credentials,
            configured_memory,
            ring,
        } = preloaded;
        let memory = Arc::new(MemoryLimit::new(configured_memory));
        limit_freed_memory(configured_memory.unwrap_or(u64::MAX));
        let Joined {
            node,
            endpoint,
            until,
        } = Box::pin(Joined::start(settings, env, &credentials, memory, ring)).await?;
        let store = Arc::clone(&node.status.store);
        env.tasks.spawn_named(
            "the trimmer",
            trim_after_growth(env.tasks.clone(), move || store.bytes()),
        );
        env.tasks
            .spawn_named("the memory gauge", measure_memory(node.status.clone()));
        env.tasks
            .spawn_named("the start", node.status.clone().finish_start());
        let certificates = Arc::new(CertificateWatch::default());
        let takeover = Arc::new(Takeover::new(Arc::clone(&listeners)));
        let started = start_servers(
            settings,
            &node,
            &endpoint,
            &certificates,
            &takeover,
            &listeners,
        )
        .await;
        if started.is_err() && settings.persist != Persist::Off {
            // The seal is broken already, and a port that is in use must not cost the records.
            stop_and_persist(&node.status, &endpoint, settings.shutdown_timeout).await;
        }
        let (resp, reloads) = started?;
        announce_users(&resp, settings, &node.status);
        listeners.close_unused();
        info!(
            node = %settings.node,
            cluster = settings.cluster,
            resp_listen = settings.resp_listen.local().map(|_| display(&settings.resp_listen)),
            resp_socket = settings.resp_socket.as_ref().map(|path| display(path.display())),
            page = settings.http_listen.map(|at| display(format!("http://{at}/"))),
            admin_socket = %parts::admin_socket(settings).display(),
            "started"
        );
        Ok(Self {
            trust,
            settings: settings.clone(),
            configured_memory,
            status: node.status,
            client_settings: node.client_settings,
            endpoint,
            until,
            resp,
            certificates,
            reloads,
            takeover,
        })
    }

    /// Resolves when another process takes over from this one, which then has to stop.
    pub async fn taken_over(&self) {
        self.takeover.requested().await;
    }

    /// Resolves when the application may start: see [`NodeStatus::finish_start`].
    pub async fn started(&self) {
        drop(
            self.status
                .has_started
                .subscribe()
                .wait_for(|has_started| *has_started)
                .await,
        );
    }

    /// The node continues the work of another process, so no client must wait for its start.
    pub fn skip_start(&self) {
        self.status.set_started();
    }

    /// How long a stop may take with the present settings.
    #[must_use]
    pub fn stop_time_max(&self) -> Duration {
        // An image is written, and then synced.
        let steps = if self.settings.persist != Persist::Off {
            10
        } else {
            5
        };
        let patience = parts::copy_patience(&self.settings);
        steps * self.settings.shutdown_timeout + patience.sync + patience.removal
    }

    /// The state of the node, in one line.
    #[must_use]
    pub fn summary(&self) -> String {
        let view = self.status.coordinator.view();
        let members = view.members();
        let proxies = self.status.coordinator.node().neighbours.proxy_count();
        let reachable = proxies + members.iter().filter(|member| member.reachable).count();
        let ready = match self.status.readiness() {
            Ok(()) => "ready".to_owned(),
            Err(why) if self.status.replica.seals.count() > 0 => format!(
                "not ready: {why}; restoring, {} partitions left",
                self.status.replica.seals.count()
            ),
            Err(why) => format!("not ready: {why}"),
        };
        format!(
            "{ready}; {reachable} of {} nodes reachable, {} keys, {} hints",
            members.len() + proxies,
            self.status.store.keys(),
            self.status.handoff.count()
        )
    }

    /// The path of the admin socket.
    #[must_use]
    pub fn admin_socket(&self) -> PathBuf {
        parts::admin_socket(&self.settings)
    }

    /// Applies changed settings that can change while the node runs, and reads certificates and
    /// passwords again. If anything is wrong, it returns an error and changes nothing.
    pub fn reload(&mut self, fresh: &Settings) -> anyhow::Result<()> {
        let changes = self.settings.changes(fresh);
        let mut next = self.settings.clone();
        next.reload(fresh);
        // Recorded before the files are read, so that later changes are noticed.
        let trust = TrustFiles::new(&next)?;
        let read = reread(&next, &self.endpoint, self.status.env.clock.civil())
            .and_then(|credentials| Ok((credentials, parts::resp_config(&next)?)));
        // Everything that is likely to fail comes before the first change.
        let (credentials, resp) = read.inspect_err(|error| self.on_bad_files(error))?;
        self.renew_resp(resp, &next)?;
        self.renew(&credentials)?;
        self.status
            .handoff
            .set_replay_pace(next.hint_replay_bytes_per_s.0);
        self.status.anti_entropy.set_pace(next.repair_bytes_per_s.0);
        self.status.transfers.set_pace(next.transfer_bytes_per_s.0);
        let share = Share::of(&parts::zone(&next), next.weight);
        self.status.membership.set_share(share);
        self.set_memory_limit(next.max_memory, memory_limit(&next));
        self.status.policy.reload(parts::configured_policy(&next));
        self.status.restart.set_persist(next.persist);
        self.status
            .replica
            .takes_last_copies
            .store(next.sloppy, Ordering::Relaxed);

        if let Some(leases) = self.status.coordinator.node().leases() {
            leases.set_keyspaces(parts::local_keyspaces(&next));
        }
        let watchdog = self.status.env.tasks.watchdog();
        watchdog.set_script_max(next.script_timeout);
        self.client_settings
            .send_replace(parts::client_settings(&next)?);
        self.settings = next;
        self.trust.follow(trust);
        let pending = changes.iter().filter(|(_, is_reloadable)| !is_reloadable);
        let pending = pending.map(|(key, _)| *key).collect();
        self.reloads.on_reload(pending);
        for (key, is_reloadable) in changes {
            match is_reloadable {
                true => info!(key, "changed"),
                false => warn!(key, "changed, and needs a restart to take effect"),
            }
        }
        Ok(())
    }

    /// Follows the memory of a container that was resized, if `max_memory` is a part of it. Call it every few seconds.
    pub fn check_memory_limit(&mut self) {
        let size = self.settings.max_memory;
        if matches!(size, MemorySize::Percent(_)) {
            self.set_memory_limit(size, size.bytes(available_bytes()));
        }
    }

    /// Applies what `max_memory` comes to. What `CONFIG SET` has changed stays, unless this has changed too.
    fn set_memory_limit(&mut self, size: MemorySize, limit: Option<u64>) {
        let is_unknown = limit.is_none() && matches!(size, MemorySize::Percent(_));
        if !is_unknown && std::mem::replace(&mut self.configured_memory, limit) != limit {
            info!(limit, "the memory limit has changed");
            self.status.replica.memory().set(limit);
        }
    }

    /// Logs that the configuration could not be reloaded. The doctor reports it until a reload succeeds.
    pub fn on_refused_reload(&self, error: &anyhow::Error) {
        error!("cannot reload the configuration, nothing was changed: {error:#}");
        self.reloads.on_refusal(&format!("{error:#}"));
    }

    /// Loads the certificate files again if they have changed, and warns about certificates that
    /// expire soon. Call it every few seconds.
    pub fn check_certificates(&mut self) {
        if self.trust.have_changed() {
            info!("certificate files have changed");
            // Independently of each other: an invalid password file must not prevent a revocation
            // from taking effect.
            let now = self.status.env.clock.civil();
            let peers = reread(&self.settings, &self.endpoint, now)
                .and_then(|credentials| self.renew(&credentials));
            let clients = parts::resp_config(&self.settings)
                .and_then(|config| self.renew_resp(config, &self.settings));
            match (peers, clients) {
                (Ok(()), Ok(())) => {}
                (Err(error), Ok(())) | (Ok(()), Err(error)) => self.on_bad_files(&error),
                (Err(peers), Err(clients)) => {
                    self.on_bad_files(&anyhow::anyhow!("{peers:#}; {clients:#}"));
                }
            }
        }
        let credentials = self.endpoint.credentials();
        self.trust
            .warn_of_ends(&self.status, &self.certificates, &credentials);
    }

    fn on_bad_files(&self, error: &anyhow::Error) {
        let error = format!("{error:#}");
        error!(error, "cannot use the new files: the old ones stay in use");
        self.certificates.on_failure(error);
    }

    fn renew_resp(&self, config: resp_server::Config, settings: &Settings) -> anyhow::Result<()> {
        let has_password = config.password.is_some();
        let is_same = self.resp.uses_password(config.password.as_ref());
        self.resp.reload(config)?;
        announce_users(&self.resp, settings, &self.status);
        match (is_same, has_password) {
            (true, _) => {}
            (false, true) => info!("loaded a new password for Redis clients"),
            (false, false) if self.resp.users().anonymous().is_none() => {}
            (false, false) => warn!("Redis clients need no password any more"),
        }
        let end = parts::resp_certificate_end(settings);
        self.certificates.set_resp_until(end);
        Ok(())
    }

    fn renew(&self, fresh: &Credentials) -> anyhow::Result<()> {
        let present = self.endpoint.credentials();
        if fresh.same_as(&present) {
            self.certificates.on_unchanged();
            return Ok(());
        }
        self.endpoint.renew(fresh)?;
        self.until.send_replace(Some(fresh.end()));
        self.certificates.on_reload();
        let until = utc_text(fresh.end().until);
        let revoked = fresh.revocations().len();
        info!(until, revoked, "loaded new certificates");
        Ok(())
    }

    /// The first step of a stop: leaves the ring if that is configured, and waits while this node has some of the last good
    /// copies. Clients are still served. It may be cancelled.
    pub async fn hand_over_data(&self) {
        if self.takeover.is_requested() {
            return;
        }
        let begun = self.status.env.clock.monotonic();
        if self.settings.on_shutdown == OnShutdown::Leave {
            leave(&self.status, self.settings.leave_timeout).await;
        }
        let mut patience = parts::copy_patience(&self.settings);
        // Both waits share `leave_timeout`.
        patience.sync = patience.sync.saturating_sub(begun.elapsed());
        self.status.outlast_copies(patience).await;
    }

    /// Stops the node: informs the other nodes, accepts no more clients, finishes running requests
    /// and syncs its hints. Waits `wait_max` at most for each of these steps.
    pub async fn stop(self, wait_max: Duration) -> Stopped {
        let status = &self.status;
        // First the other nodes stop sending requests to this one, and the Sentinels name another. Meanwhile its own clients
        // are still served.
        let announced = async {
            tokio::join!(biased; status.drain(true), async { self.resp.announce_primaries() })
        };
        drop(timeout(wait_max, announced).await);
        // Now, while no client waits. Later hints are synced below, or when the journal is closed.
        drop(timeout(wait_max, status.handoff.compact()).await);
        let has_successor = self.takeover.is_requested();
        if has_successor {
            // Their tasks must end before the ports are free.
            hurry_background();
        }
        let connections = self.disconnect_clients(wait_max).await;
        if !has_successor {
            drop(timeout(wait_max, status.handoff.flush()).await);
        }
        status.membership.stop();
        if !status.env.tasks.shutdown(wait_max).await {
            warn!("stopped before all background tasks had ended (shutdown_timeout)");
        }
        debug!("all tasks have ended");
        // Closed last, so that no task opens new connections.
        match has_successor {
            true => self.endpoint.close_soon().await,
            false => self.endpoint.close().await,
        }
        Stopped {
            records: status.saving(wait_max),
            // The request may have come while this node was stopping.
            connections: self.takeover.is_requested().then_some(connections),
        }
    }

    /// Finishes running requests, and closes the connections of clients or returns them for the next process.
    async fn disconnect_clients(&self, wait_max: Duration) -> Vec<MovedConnection> {
        debug!("disconnecting the clients");
        self.takeover.close_listeners();
        let (is_drained, moved) = match self.takeover.is_requested() {
            true => self.resp.move_clients(wait_max).await,
            false => (self.finish_requests(wait_max).await, Vec::new()),
        };
        if !is_drained {
            warn!("stopped before all requests were finished (shutdown_timeout)");
        }
        debug!("all clients are disconnected");
        moved
    }

    /// Returns false if `wait_max` was too short. When the other nodes stop too, a long pipeline would fail one command after
    /// the other, each after a wait. So it then gets only the time of one request.
    async fn finish_requests(&self, wait_max: Duration) -> bool {
        let hopeless = async {
            self.status.until_quorum_is_lost().await;
            sleep(self.settings.request_timeout).await;
        };
        tokio::select! {
            biased;
            is_drained = self.resp.drain(wait_max) => is_drained,
            () = hopeless => {
                info!("closing the remaining connections: their requests find no quorum");
                true
            }
        }
    }
}

/// Publishes the settings that nodes compare, with the users among them. Warns if clients can bypass these.
fn announce_users(resp: &RespServer, settings: &Settings, status: &NodeStatus) {
    let users = resp.users();
    let mut compared = settings.compared();
    let has_file = settings.acl_file.is_some();
    compared.push((
        Mismatch::USERS,
        if has_file {
            users.fingerprint()
        } else {
            String::new()
        },
    ));
    let login = if users.anonymous().is_some() {
        "not needed"
    } else {
        "needed"
    };
    compared.push((Mismatch::LOGIN, login.to_owned()));
    status.set_compared(compared);
    if has_file
        && users
            .anonymous()
            .is_some_and(|user| user.rights.are_unlimited())
    {
        warn!("clients that do not log in have all rights: add `user default off` to acl_file");
    }
}

/// Leaves the ring. Clients are still served meanwhile.
pub(super) async fn leave(status: &NodeStatus, wait_max: Duration) {
    let deadline = status.env.clock.monotonic() + wait_max;
    status.intend_stop();
    loop {
        match status.ring_admin().depart().await {
            left @ Departure::Left => return info!("{left}"),
            stays @ Departure::Stays => return warn!("{stays} (on_shutdown)"),
            // Only a ring that continues mends itself.
            Departure::Waits(why) if !status.coordinator.view().continues() => {
                return warn!(%why, "this node stays in the ring (on_shutdown)");
            }
            _ if status.env.clock.monotonic() >= deadline => {
                return warn!("stopped before the other nodes had copied all data (leave_timeout)");
            }
            Departure::Leaving | Departure::Waits(_) => sleep(LEAVE_POLL).await,
        }
    }
}

/// Starts the servers for clients, tools and administrators.
async fn start_servers(
    settings: &Settings,
    node: &Node,
    endpoint: &Endpoint,
    certificates: &Arc<CertificateWatch>,
    takeover: &Arc<Takeover>,
    listeners: &Listeners,
) -> anyhow::Result<(RespServer, Arc<ReloadWatch>)> {
    let status = &node.status;
    let env = &status.env;
    let scheduler = SchedulerWatch::start(Arc::clone(&env.clock))
        .context("cannot start the thread that measures scheduler delays")?;
    let resp_config = parts::resp_config(settings)?;
    certificates.set_resp_until(parts::resp_certificate_end(settings));
    let facts = Arc::new(Facts {
        status: status.clone(),
        channels: Arc::clone(&node.channels),
        endpoint: Some(endpoint.clone()),
    });
    let resp = RespServer::start(
        resp_config,
        env,
        status.gateway.clone(),
        facts,
        Arc::clone(&node.channels),
        listeners,
    )
    .await?;
    if resp.has_plain_password() {
        warn!(
            "resp_password_file contains the password in plain text: create a hash of it with `quorate passwd`"
        );
    }
    let reloads = Arc::new(ReloadWatch::default());
    let doctor = Doctor {
        status: status.clone(),
        endpoint: endpoint.clone(),
        certificates: Arc::clone(certificates),
        resp: resp.clone(),
        config: Arc::new(parts::doctor_config(settings)),
        reloads: Arc::clone(&reloads),
        scheduler: Arc::clone(&scheduler),
    };
    let addresses = parts::listen_addresses(settings).into_iter();
    let desk = AdminDesk {
        addresses: addresses.map(|(_, address)| address).collect(),
        status: status.clone(),
        resp: resp.clone(),
        doctor: doctor.clone(),
        takeover: Arc::clone(takeover),
    };
    let admin_socket = parts::admin_socket(settings);
    admin::serve(&admin_socket, desk.clone(), env)
        .with_context(|| format!("cannot listen on {} (admin_socket)", admin_socket.display()))?;
    endpoint.serve_admins(Arc::new(desk));
    if let Some(listen) = settings.http_listen {
        let metrics = Metrics {
            endpoint: endpoint.clone(),
            resp: resp.clone(),
            certificates: Arc::clone(certificates),
            scheduler,
        };
        let shown = http::Shown {
            status: status.clone(),
            metrics,
            doctor,
        };
        http::serve(listen, listeners, shown, env).await?;
    }
    Ok((resp, reloads))
}

#[cfg(any(debug_assertions, feature = "testing"))]
impl Node {
    /// Starts a RESP server without sockets, for [`RespServer::connect`].
    pub fn serve_resp(
        &self,
        settings: &Settings,
    ) -> impl Future<Output = anyhow::Result<RespServer>> + use<> {
        let config = parts::resp_config(settings);
        let facts = Arc::new(Facts {
            status: self.status.clone(),
            channels: Arc::clone(&self.channels),
            endpoint: None,
        });
        async move {
            let config = resp_server::Config {
                listen: Vec::new(),
                socket: None,
                ..config?
            };
            let NodeStatus { env, gateway, .. } = facts.status.clone();
            let channels = Arc::clone(&facts.channels);
            let listeners = Listeners::default();
            Ok(RespServer::start(config, &env, gateway, facts, channels, &listeners).await?)
        }
    }
}

/// The information about the node that the RESP server needs.
#[derive(Debug)]
struct Facts {
    status: NodeStatus,
    channels: Arc<Channels>,
    /// `None` on a simulated network.
    endpoint: Option<Endpoint>,
}

impl NodeFacts for Facts {
    fn memory_limit(&self) -> &Arc<MemoryLimit> {
        self.status.replica.memory()
    }

    fn name(&self) -> &str {
        self.status.self_id.as_str()
    }

    fn shut_out(&self) -> Option<ShutOut> {
        self.status.shut_out()
    }

    fn server_list(&self) -> ServerList {
        self.status.server_list()
    }

    fn is_stopping(&self) -> bool {
        self.status.is_stopping.load(Ordering::Relaxed)
    }

    fn restart(&self) -> &Restart {
        &self.status.restart
    }

    fn last_loss(&self) -> Option<Millis> {
        self.status.last_loss().map(|(at, _)| at)
    }

    fn policy(&self) -> &RingPolicy {
        &self.status.policy
    }

    fn local(&self) -> LocalFacts {
        let store = &self.status.store;
        LocalFacts {
            keys: store.keys(),
            tombstones: store.tombstones(),
            bytes: store.bytes(),
            uptime_s: self.status.uptime_s(),
            is_starting: !*self.status.has_started.borrow(),
            is_restart: self.status.membership.last_incarnation() > 0,
        }
    }

    fn memory_uses(&self) -> Vec<(MemoryUse, u64)> {
        let mut uses = self.status.store.memory_uses().to_vec();
        uses.extend([
            (MemoryUse::Hints, self.status.handoff.bytes()),
            (MemoryUse::Messages, self.channels.bytes()),
            (
                MemoryUse::Peers,
                self.endpoint.as_ref().map_or_default(Endpoint::frame_bytes),
            ),
        ]);
        uses
    }

    fn evictions(&self) -> EvictionReport {
        self.status.store.evictions()
    }

    fn hit_estimates(&self) -> Vec<HitEstimate> {
        self.status.store.hit_estimates()
    }
}

/// The memory limit of a node on this machine, in bytes.
fn memory_limit(settings: &Settings) -> Option<u64> {
    let available = available_bytes();
    let limit = settings.max_memory.bytes(available);
    if limit.is_none() && matches!(settings.max_memory, MemorySize::Percent(_)) {
        error!(
            "this node has no memory limit, because the memory of the machine is unknown: set max_memory in bytes"
        );
    }
    if let (Some(limit), Some(available)) = (limit, available)
        && limit > available
    {
        warn!(
            limit,
            available, "max_memory is more than this process can have"
        );
    }
    limit
}

/// Measures the memory of the process, so that its limit holds for everything that it uses. Close to the limit, it
/// returns freed memory to the system: otherwise more records would be evicted than necessary. It does so after a large request
/// too, because the next one may be unable to use what that has freed.
async fn measure_memory(status: NodeStatus) {
    let store = &status.store;
    let limit = status.replica.memory();
    let mut after_trim = 0;
    let mut is_close = false;
    let mut last = 0;
    let mut is_steady = false;
    // The memory besides records before it last grew, and how often it was trimmed since.
    let mut calm = u64::MAX;
    let mut trims = 0;
    // The most bytes of records since the last trim began.
    let mut untrimmed = 0;
    loop {
        let idle_max = until_tick(&*status.env.clock, IDLE_INTERVAL);
        let input = if is_close {
            CLOSE_INPUT_BYTES
        } else {
            INPUT_BYTES
        };
        if !is_steady
            || timeout(idle_max, status.env.tasks.activity().input(input))
                .await
                .is_ok()
        {
            sleep(if is_close {
                CLOSE_INTERVAL
            } else {
                MEASURE_INTERVAL
            })
            .await;
        }
        // It cannot be read while the process has no file descriptor left.
        let Some(resident) = resident_bytes() else {
            continue;
        };
        // Scripts, copies and evictions go on without input.
        is_steady = resident.abs_diff(std::mem::replace(&mut last, resident)) < STEADY_BYTES_MAX;
        let records = store.bytes();
        untrimmed = untrimmed.max(records);
        let others = resident.saturating_sub(records);
        after_trim = others.min(after_trim);
        let bytes = limit.bytes().unwrap_or(u64::MAX);
        let freed_min = (bytes / 64).min(FREED_BYTES_MIN);
        is_close = resident > bytes / 8 * 7;
        if others < calm || trims == TRIMS_MAX {
            (calm, trims) = (others, 0);
        }
        let is_swollen = is_steady && resident > bytes / 2 && others - calm >= bytes / 16;
        trims += u32::from(is_swollen);
        let is_due = is_swollen || (resident > bytes / 10 * 9 && others - after_trim >= freed_min);
        status.replica.measure_values();
        limit.on_measured_before_trim(resident, records, if is_due { untrimmed } else { 0 });
        status.replica.check_fullness();
        status.store.follow_hits(limit, status.env.clock.wall());
        if is_due {
            untrimmed = store.bytes();
            // If there is no thread for it, the next round tries again.
            let _ended = status.env.tasks.offload(trim_memory).await;
            let resident = resident_bytes().unwrap_or(resident);
            // It may have missed what was evicted meanwhile.
            limit.on_measured_before_trim(resident, store.bytes(), untrimmed);
            after_trim = limit.used(0);
        }
    }
}

/// Within this time, clients can fill some megabytes with anything but records.
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);
/// The time between measurements of memory while the process is close to its memory limit.
const CLOSE_INTERVAL: Duration = Duration::from_millis(20);
/// The time between measurements of memory while there is less input than [`INPUT_BYTES`], and the memory changes by less
/// than [`STEADY_BYTES_MAX`].
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const INPUT_BYTES: usize = 256 * 1024;
/// Close to the limit, any command counts, but not the probes of idle peers.
const CLOSE_INPUT_BYTES: usize = 1_024;
/// Memory that is still there after so many trims is in use.
const TRIMS_MAX: u32 = 32;
const STEADY_BYTES_MAX: u64 = 64 * 1024;
/// Returning less is not worth the time that it takes. Twice as much can take 4 ms, during which allocations may wait.
const FREED_BYTES_MIN: u64 = 2 * 1024 * 1024;

const LEAVE_POLL: Duration = Duration::from_millis(100);

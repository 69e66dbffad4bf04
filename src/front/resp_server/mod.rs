//! Server for Redis clients: RESP over TCP, TLS and a Unix socket.
//!
//! One task per connection. Pipelined commands run together, as a plan of requests for the coordinator. If this
//! node is the only one in its ring, they run directly on its store.
//!
//! # Limits of a request
//!
//! Time and memory grow with the bytes that a client has sent or read, never with a number in a command.
//!
//! - **A command** is kept in memory until it is complete: at most `request_bytes_max`, which is four values of
//!   maximum length (see `Config::limits`), and 4,194,304 arguments.
//! - **A plan** runs when it has 256 steps or replies, or 256 KiB of keys and values (`plan`). Up to 1,024 of its
//!   requests are in progress at once, with about a kilobyte of state for each, and 32 if shared memory is used up.
//! - **All clients together** have as many bytes in progress as the homes answer promptly. Further requests wait for their
//!   turn: see [`Admission`](quorate_node::admission::Admission).
//! - **Values** are read 16 KiB at a time, up to 1 MiB if there is memory for that, or a single longer value when
//!   there is room for it. The next ones are read when the client has received those. Their lengths need not be
//!   known: a value that does not fit is read again in its turn. At most 16 updates whose replies may contain a
//!   value run together, fewer after long replies.
//! - **Replies** are sent when there are 64 KiB of them, or 8 KiB if many connections are busy. While a client does
//!   not read, no more commands run for it. They are read ahead, into three quarters of the memory for plans
//!   (`read_ahead`); after `unread_timeout` without 64 KiB of progress
//!   it is disconnected. If a reply with several values has begun and cannot be completed, the connection is closed:
//!   the client must not take a missing value for null.
//! - **Long replies**: 256 MiB for all clients together, or a fixed part of `max_memory` if that is less. Without
//!   room, a client that requests a long value waits, and clients that occupy room without reading are disconnected
//!   (`unread`).
//! - **A transaction** is queued as the arguments of its commands: `request_bytes_max` in total. A script that is
//!   called by its SHA-1 name is queued with its source.
//! - **A turn** of one connection ends after 256 KiB sent, so that other connections can run.
//! - **Closing** a connection is done by a background thread (`closing`).
//! - **A line of `MONITOR`** has at most 4 KiB, and one more argument of at most 4 KiB.

mod buffers;
pub(crate) mod clients;
mod commands;
mod connection;
mod discovery;
mod executor;
mod plan;
pub(crate) mod replies;
mod state;
mod stats;
mod tracking;
mod users;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::BoxFuture;
use rustls::ServerConfig;
use thiserror::Error;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;
use tracing::{debug, warn};

use self::buffers::budget::Memory;
pub use self::buffers::budget::{BUFFERS_BYTES_MAX, PLANS_BYTES_MAX};
use self::buffers::inputs::Inputs;
use self::buffers::metered::Metered;
pub use self::buffers::output::OWN_BUFFER_BYTES;
use self::buffers::read_ahead::ReadAhead;
use self::buffers::socket::Socket;
pub use self::buffers::unread::UNREAD_BYTES_MAX;
use self::clients::Clients;
use self::commands::keys::Listings;
pub use self::commands::keys::{KEYS_BYTES_MAX, PAGES_BYTES_MAX};
pub use self::commands::memory::MemoryReport;
use self::commands::monitor::ScriptCalls;
use self::commands::statistics::Surveys;
use self::connection::Connection;
use self::connection::closing::Closing;
use self::connection::ending::CLOSES_AFTER;
use self::connection::moved::{Moved, Moving};
use self::discovery::Discovery;
pub use self::discovery::cluster::slot_of;
pub use self::plan::OWN_PLAN_BYTES;
use self::state::acl_log::DenialLog;
use self::state::levels::Door;
pub use self::state::levels::LevelRules;
use self::state::login::Logins;
pub use self::state::password::{PASSWORD_BYTES_MAX, Password, PasswordError};
use self::state::pause::Pause;
pub use self::state::scripts::BYTES_MAX as SCRIPTS_KEPT_BYTES_MAX;
use self::state::scripts::Scripts;
use self::state::topology::Reached;
pub use self::state::topology::Topology;
pub(crate) use self::stats::RespStats;
use self::stats::recent::RecentTraffic;
use self::stats::slowlog::SlowLog;
pub use self::stats::slowlog::{SLOW_LOG_BYTES_MAX, SlowEntry, SlowRules};
pub(crate) use self::users::viewers::Viewer;
use super::listen::places::{Places, Source};
use super::listen::unix::bind_unix;
use quorate_cluster::membership::ServerList;
use quorate_cluster::status::ShutOut;
use quorate_command::{User, Users};
use quorate_core::model::{MemoryAccount, MemoryLimit, MemoryUse};
use quorate_core::resp::Limits;
use quorate_env::{Env, Listeners, MovedConnection, RunsOn};
use quorate_net::listen_advice;
use quorate_node::coordinator::Coordinator;
use quorate_node::gateway::Gateway;
use quorate_node::policy::RingPolicy;
use quorate_node::ring_wide::RingSurvey;
use quorate_node::state::pubsub::Channels;
use quorate_node::trace;
use quorate_store::{EvictionReport, HitEstimate};

/// Settings of the RESP server.
#[derive(Clone)]
pub struct Config {
    /// The TCP addresses to listen on. The first is the one that clients are told.
    pub listen: Vec<SocketAddr>,
    /// Whether an address that other machines can reach needs passwords.
    pub is_protected_mode: bool,
    /// The path of the Unix socket; `None`: none.
    pub socket: Option<PathBuf>,
    /// TLS for all TCP addresses.
    pub tls: Option<Arc<ServerConfig>>,
    /// The users and their rights.
    pub users: Arc<Users>,
    /// One more password of the default user.
    pub password: Option<Password>,
    /// Whether that password is from a file.
    pub has_password_file: bool,
    /// How many connections may be open. Further ones receive an error and are closed.
    pub connections_max: u64,
    /// How long a connection may be idle; zero: no limit.
    pub idle_max: Duration,
    /// How long a command may be incomplete.
    pub unfinished_max: Duration,
    /// How long a client may leave its replies unread.
    pub write_max: Duration,
    /// The longest value, in bytes.
    pub value_bytes_max: usize,
    /// Memory limit for the incomplete commands of all clients, in bytes.
    pub input_bytes_max: usize,
    /// Consistency levels of requests.
    pub levels: LevelRules,
    /// Whether errors that are safe to retry begin with `TRYAGAIN`.
    pub tryagain: bool,
    /// How this node presents itself to clients: as a single server, a Redis Cluster or a Sentinel.
    pub topology: Topology,
    /// Which requests the slow log records.
    pub slow: SlowRules,
}

/// Why the server cannot start.
#[derive(Debug, Error)]
pub enum RespServerError {
    /// The TCP address is taken or is not one of this machine.
    #[error("cannot listen on TCP {addr} ({setting}): {cause}; {}", listen_advice(.addr, .cause))]
    Bind {
        /// The name of the setting that holds the address.
        setting: &'static str,
        /// The address.
        addr: SocketAddr,
        /// The error of the operating system.
        cause: io::Error,
    },
    /// The socket's path cannot be used.
    #[error("cannot listen on {} (resp_socket): {cause}", path.display())]
    Socket {
        /// The path.
        path: PathBuf,
        /// The error of the operating system.
        cause: io::Error,
    },
    /// There are no random bytes for password checks.
    #[error("no randomness from the operating system")]
    NoRandomness,
    /// Without passwords, the server only listens on a loopback address.
    #[error(
        "{setting} = {addr} can be reached from other machines: give every user in acl_file a password, or turn it off, \
         `default` too; or set protected_mode = false, if everyone who can reach it may use it; or listen on 127.0.0.1"
    )]
    Unprotected {
        /// The name of the setting that holds the address.
        setting: &'static str,
        /// The address.
        addr: SocketAddr,
    },
}

/// What `INFO` and `DBSIZE` report about the whole node.
pub trait NodeFacts: fmt::Debug + Send + Sync + 'static {
    /// How much memory this node may use.
    fn memory_limit(&self) -> &Arc<MemoryLimit>;
    /// The settings that clients can change for the whole ring.
    fn policy(&self) -> &RingPolicy;
    /// When partitions last came back with too few of their copies.
    fn last_loss(&self) -> Option<quorate_core::model::Millis>;
    /// What the node saves, and has found of its last run.
    fn restart(&self) -> &quorate_cluster::image::Restart;
    /// The name of this node.
    fn name(&self) -> &str;
    /// What this node cannot serve, while others may.
    fn shut_out(&self) -> Option<ShutOut>;
    /// The nodes that clients in cluster or Sentinel mode can reach.
    fn server_list(&self) -> ServerList;
    /// Whether this node has announced that it is about to stop.
    fn is_stopping(&self) -> bool;

    /// Keys, bytes of records and uptime of this node.
    fn local(&self) -> LocalFacts;
    /// What this node uses its memory for, besides its clients.
    fn memory_uses(&self) -> Vec<(MemoryUse, u64)>;
    /// What this node has evicted.
    fn evictions(&self) -> EvictionReport;
    /// The hit ratio with other memory limits.
    fn hit_estimates(&self) -> Vec<HitEstimate>;
}

/// See [`NodeFacts::local`].
#[derive(Debug, Clone, Copy, Default)]
pub struct LocalFacts {
    /// Values in the store.
    pub keys: u64,
    /// Tombstones in the store.
    pub tombstones: u64,
    /// Bytes of records.
    pub bytes: u64,
    /// Seconds since the node started.
    pub uptime_s: u64,
    /// Commands may still fail because the node has just started.
    pub is_starting: bool,
    /// The node has run before.
    pub is_restart: bool,
}

/// The RESP server; it runs until the tasks of its environment end.
#[derive(Debug, Clone)]
pub struct RespServer(Arc<Shared>);

struct Shared {
    /// The current settings. A reload does not change the listening addresses.
    config: watch::Sender<Arc<Config>>,
    /// When the shutdown began. Connections that are idle, or soon will be, are closed from then on.
    closes_soon: watch::Sender<Option<Instant>>,
    /// Whether each connection is closed with its next reply.
    draining: watch::Sender<bool>,
    /// Wakes [`RespServer::drain`] when no connection is left.
    last_closed: Notify,
    logins: Logins,
    denials: DenialLog,
    slow: SlowLog,
    env: Env,
    coordinator: Coordinator,
    gateway: Gateway,
    facts: Arc<dyn NodeFacts>,
    stats: RespStats,
    recent: RecentTraffic,
    surveys: Surveys,
    clients: Clients,
    inputs: Inputs,
    /// Places for connections that have not logged in.
    unauthenticated: Arc<Places>,
    /// Places for connections whose TLS handshake is not complete.
    handshakes: Arc<Places>,
    scripts: Scripts,
    listings: Listings,
    channels: Arc<Channels>,
    memory: Memory,
    /// The account that `INFO` has shown last, and when it was made.
    last_account: Mutex<Option<(Instant, MemoryAccount)>>,
    pause: Pause,
    closing: Arc<Closing>,
    moving: Moving,
    /// The TCP address that clients are told, with the port that the system has chosen.
    listening_on: Option<SocketAddr>,
    discovery: Discovery,
}

impl RespServer {
    /// Starts the server.
    pub fn start<'f>(
        config: Config,
        env: &'f Env,
        gateway: Gateway,
        facts: Arc<dyn NodeFacts>,
        channels: Arc<Channels>,
        listeners: &'f Listeners,
    ) -> BoxFuture<'f, Result<Self, RespServerError>> {
        Box::pin(async move {
            config.check()?;
            let mut tcp = Vec::new();
            for (setting, addr, is_sentinel) in config.addresses() {
                let failed = |cause| RespServerError::Bind {
                    setting,
                    addr,
                    cause,
                };
                tcp.push((listeners.tcp(addr).await.map_err(failed)?, is_sentinel));
            }

            let unix = config.listen_unix(listeners)?;
            let discovery = Discovery::new(facts.memory_limit());
            let shared = Arc::new(Shared {
                config: watch::Sender::new(Arc::new(config)),
                closes_soon: watch::Sender::new(None),
                draining: watch::Sender::new(false),
                last_closed: Notify::new(),
                logins: Logins::new().ok_or(RespServerError::NoRandomness)?,
                slow: SlowLog::default(),
                denials: DenialLog::default(),
                env: env.clone(),
                coordinator: gateway.coordinator.clone(),
                gateway,
                stats: RespStats::default(),
                recent: RecentTraffic::new(env.clock.monotonic()),
                surveys: Surveys::default(),
                clients: Clients::default(),
                inputs: Inputs::default(),
                unauthenticated: Places::new(UNAUTHENTICATED_MAX, UNAUTHENTICATED_OF_SOURCE_MAX),
                handshakes: Places::new(UNAUTHENTICATED_MAX, UNAUTHENTICATED_OF_SOURCE_MAX),
                scripts: Scripts::default(),
                listings: Listings::default(),
                channels,
                memory: Memory::new(facts.memory_limit()),
                last_account: Mutex::default(),
                facts,
                pause: Pause::default(),
                closing: Arc::default(),
                moving: Moving::default(),
                listening_on: tcp.first().and_then(|(tcp, _)| tcp.local_addr().ok()),
                discovery,
            });
            RingSurvey(&shared.coordinator).report_traffic(&(Arc::clone(&shared) as _));
            env.tasks.watchdog().observe_calls(Box::new(ScriptCalls {
                shared: Arc::downgrade(&shared),
                channels: Arc::clone(&shared.channels),
                clock: Arc::clone(&env.clock),
            }));
            for connection in listeners.take_moved() {
                shared.resume(connection).await;
            }
            env.tasks.spawn_named(
                "the discovery for clients",
                Arc::clone(&shared).run_discovery(),
            );
            for (listener, is_sentinel) in tcp {
                env.tasks.spawn_named(
                    "the TCP listener",
                    Arc::clone(&shared).accept_tcp(listener, is_sentinel),
                );
            }
            if let Some(listener) = unix {
                env.tasks.spawn_named(
                    "the Unix listener",
                    Arc::clone(&shared).accept_unix(listener),
                );
            }
            Ok(Self(shared))
        })
    }

    /// Opens a connection in memory, and returns the client's end.
    #[cfg(any(debug_assertions, feature = "testing"))]
    pub fn connect(&self) -> BoxFuture<'_, tokio::io::DuplexStream> {
        Box::pin(async move {
            let (client, server) = tokio::io::duplex(64 * 1024);
            let ends = Ends {
                peer: "memory:0".to_owned(),
                peer_ip: None,
                local: "memory:0".to_owned(),
                reached: Reached::default(),
                door: Door::Tcp,
            };
            self.0.serve(server, ends, None).await;
            client
        })
    }

    /// Applies new settings. Open connections use them from their next command on. The listening addresses do not
    /// change.
    pub fn reload(&self, config: Config) -> Result<(), RespServerError> {
        config.check()?;
        let users = Arc::clone(&config.users);
        if self.0.config.send_replace(Arc::new(config)).users != users {
            tracing::info!(users = users.iter().count(), "loaded new users");
            for client in self.0.clients.all() {
                self.0.close_if_revoked(&client, &users);
            }
        }
        Ok(())
    }

    /// Stops accepting connections, lets the open ones finish their commands, and closes them. Waits at most
    /// `wait_max`; returns whether all were closed by then.
    ///
    /// Connections with few requests are closed first. Otherwise busy clients would be disconnected at once, and have to
    /// wait for the next process until the others are closed too.
    pub fn drain(&self, wait_max: Duration) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let all_closed = async || {
                while self.0.stats.connections_open.load(Ordering::Relaxed) > 0 {
                    self.0.last_closed.notified().await;
                }
            };
            let closed = async {
                let now = self.0.env.clock.monotonic();
                self.0.closes_soon.send_replace(Some(now));
                drop(timeout(CLOSES_AFTER.min(wait_max / 2), all_closed()).await);
                self.0.draining.send_replace(true);
                all_closed().await;
            };
            timeout(wait_max, closed).await.is_ok()
        })
    }

    /// Tells clients in Sentinel mode at once if they should move, as when this node has announced its stop.
    pub fn announce_primaries(&self) {
        self.0.check_discovery();
    }

    /// Like [`Self::drain`], but for another process that takes over: it gets the connections that are returned.
    pub fn move_clients(&self, wait_max: Duration) -> BoxFuture<'_, (bool, Vec<MovedConnection>)> {
        Box::pin(async move {
            self.0.moving.begin();
            let all_closed = self.drain(wait_max).await;
            (all_closed, self.0.moving.take(&self.0.scripts))
        })
    }

    /// The newest entries of the slow log, the newest first.
    #[must_use]
    pub(crate) fn slow_entries(&self, count: usize) -> Vec<SlowEntry> {
        self.0.slow.newest(count)
    }

    /// Clears the slow log. Returns how many entries it had.
    #[must_use]
    pub(crate) fn clear_slow_entries(&self) -> usize {
        self.0.slow.clear()
    }

    /// How many clients may be connected at once.
    #[must_use]
    pub(crate) fn connections_max(&self) -> u64 {
        self.0.config.borrow().connections_max
    }

    /// The longest value, in bytes.
    #[must_use]
    pub(crate) fn value_bytes_max(&self) -> usize {
        self.0.config.borrow().value_bytes_max
    }

    /// Whether the settings allow stand-ins for a key.
    pub(crate) fn is_sloppy(&self, key: &[u8]) -> bool {
        self.0.config.borrow().levels.is_sloppy(key)
    }

    /// The users and their rights.
    #[must_use]
    pub fn users(&self) -> Arc<Users> {
        Arc::clone(&self.0.config.borrow().users)
    }

    /// Whether `password` is the configured password. For `None`, whether no password is configured.
    #[must_use]
    pub fn uses_password(&self, password: Option<&Password>) -> bool {
        self.0.config.borrow().password.as_ref() == password
    }

    /// Whether the password file has plain text and not a hash.
    #[must_use]
    pub fn has_plain_password(&self) -> bool {
        let config = self.0.config.borrow();
        config.has_password_file && config.password.as_ref().is_some_and(Password::is_plain)
    }

    /// The counters of the server.
    #[must_use]
    pub(crate) fn stats(&self) -> &RespStats {
        &self.0.stats
    }
}

impl Config {
    /// In protected mode, refuses to serve other machines with a user that needs no password.
    pub fn check(&self) -> Result<(), RespServerError> {
        let is_allowed = !self.is_protected_mode || !self.users.iter().any(User::is_open);
        match self
            .addresses()
            .find(|(_, addr, _)| !addr.ip().is_loopback() && !is_allowed)
        {
            Some((setting, addr, _)) => Err(RespServerError::Unprotected { setting, addr }),
            None => Ok(()),
        }
    }

    /// The TCP addresses to listen on, each with the name of its setting and whether it is the Sentinel's.
    fn addresses(&self) -> impl Iterator<Item = (&'static str, SocketAddr, bool)> + use<> {
        let resp = self.listen.clone().into_iter();
        let sentinel = self.topology.sentinel;
        resp.map(|addr| ("resp_listen", addr, false))
            .chain(sentinel.map(|addr| ("sentinel_listen", addr, true)))
    }

    fn listen_unix(&self, listeners: &Listeners) -> Result<Option<UnixListener>, RespServerError> {
        let Some(path) = &self.socket else {
            return Ok(None);
        };
        let bound = listeners.unix(path, || bind_unix(path, SOCKET_MODE));
        bound.map(Some).map_err(|cause| RespServerError::Socket {
            path: path.clone(),
            cause,
        })
    }

    fn limits(&self, memory: &MemoryLimit) -> Limits {
        let value_bytes_max = memory.longest_value(self.value_bytes_max);
        Limits {
            value_bytes_max,
            // A command with several values, such as MSET, is kept in memory until it is complete.
            request_bytes_max: value_bytes_max.saturating_mul(4),
            args_max: ARGS_MAX,
        }
    }
}

impl Shared {
    fn config(&self) -> Arc<Config> {
        Arc::clone(&self.config.borrow())
    }

    /// Resolves when the server begins to shut down.
    async fn drained(&self) {
        let mut draining = self.draining.subscribe();
        // The sender lives as long as `self`.
        drop(draining.wait_for(|is_draining| *is_draining).await);
    }

    async fn accept_tcp(self: Arc<Self>, listener: TcpListener, is_sentinel: bool) {
        loop {
            let accepted = tokio::select! {
                biased;
                () = self.drained() => return,
                accepted = listener.accept() => accepted,
            };
            let (stream, peer) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    on_accept_error(&error).await;
                    continue;
                }
            };
            if let Err(error) = stream.set_nodelay(true) {
                debug!(%error, "cannot set TCP_NODELAY");
            }
            bound_unsent(&stream);
            if peer.ip().is_loopback() {
                bound_received(&stream);
            }
            keep_alive(&stream);
            let ends = Ends {
                peer: peer.to_string(),
                peer_ip: Some(peer.ip()),
                local: stream
                    .local_addr()
                    .map_or_default(|local| local.to_string()),
                reached: Reached {
                    is_sentinel,
                    name: None,
                },
                door: Door::Tcp,
            };
            match self.config().tls.clone() {
                None => self.serve(stream, ends, None).await,
                Some(tls) => {
                    let shared = Arc::clone(&self);
                    let tls = TlsAcceptor::from(tls);
                    self.env.tasks.spawn(async move {
                        Box::pin(shared.serve_tls(&tls, stream, ends)).await;
                    });
                }
            }
        }
    }

    async fn serve_tls(self: Arc<Self>, tls: &TlsAcceptor, stream: TcpStream, mut ends: Ends) {
        let lost = watch::Sender::new(false);
        let mut is_lost = lost.subscribe();
        let place = self.handshakes.take(Source::of(ends.peer_ip), lost);
        let handshake = async {
            tokio::select! {
                biased;
                _ = is_lost.wait_for(|is_lost| *is_lost) => Err(io::Error::other("too many handshakes at once")),
                accepted = tls.accept(stream) => accepted,
            }
        };
        let accepted = timeout(TLS_HANDSHAKE_MAX, handshake).await;
        drop(place);
        match accepted {
            Ok(Ok(stream)) => {
                ends.reached.name = stream.get_ref().1.server_name().map(str::to_owned);
                self.serve(stream, ends, None).await;
            }
            Ok(Err(error)) => debug!(peer = ends.peer, %error, "TLS handshake failed"),
            Err(_) => debug!(peer = ends.peer, "TLS handshake took too long"),
        }
    }

    async fn accept_unix(self: Arc<Self>, listener: UnixListener) {
        let path = self
            .config()
            .socket
            .as_ref()
            .map(|path| path.display().to_string());
        let path = path.unwrap_or_default();
        loop {
            let accepted = tokio::select! {
                biased;
                () = self.drained() => return,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, _)) => {
                    let stream: UnixStream = stream;
                    let ends = Ends {
                        peer: format!("{path}:0"),
                        peer_ip: None,
                        local: format!("{path}:0"),
                        reached: Reached::default(),
                        door: Door::Socket,
                    };
                    self.serve(stream, ends, None).await;
                }
                Err(error) => on_accept_error(&error).await,
            }
        }
    }

    /// Starts the task of a connection, or refuses the connection if there are too many. `moved`: another process has
    /// served it before.
    async fn serve<S>(self: &Arc<Self>, mut stream: S, ends: Ends, moved: Option<Moved>)
    where
        S: Socket + 'static,
    {
        let stats = &self.stats;
        stats.connections_accepted.fetch_add(1, Ordering::Relaxed);
        let connections_max = self.config.borrow().connections_max;
        let one_more = |open| (open < connections_max).then_some(open + 1);
        let counted =
            stats
                .connections_open
                .try_update(Ordering::Relaxed, Ordering::Relaxed, one_more);
        if counted.is_err() {
            stats.connections_refused.fetch_add(1, Ordering::Relaxed);
            // It fits in the send buffer of a new socket, so this does not wait for the client.
            let sent = timeout(TELL_MAX, stream.write_all(TOO_MANY)).await;
            debug!(
                peer = ends.peer,
                ?sent,
                "too many connections (connections_max)"
            );
            return;
        }
        let shared = Arc::clone(self);
        let runs_on = RunsOn::default();
        let tasks = &self.env.tasks;
        tasks.spawn_moving(runs_on.clone(), async move {
            let now = shared.env.clock.wall();
            let tracking = moved.as_ref().and_then(|moved| moved.tracking);
            let (identity, session) = moved
                .map(|moved| (moved.identity, (moved.session, moved.rest)))
                .unzip();
            let client = match identity {
                Some(identity) => shared.clients.add(identity, now),
                None => shared.clients.register(ends.peer, ends.local, now),
            };
            if ends.reached.is_sentinel {
                shared.on_sentinel_client(client.id, ends.peer_ip, &ends.reached);
            }
            let open = OpenConnection {
                shared: Arc::clone(&shared),
                client: Arc::clone(&client),
            };
            let stream = Metered(stream, Arc::clone(&shared.stats.net));
            let stream = Box::new(ReadAhead::new(stream));
            let mut connection = Connection::new(&shared, client, ends.door, ends.peer_ip, stream);
            connection.set_threads(runs_on);
            connection.set_reached(ends.reached);
            if let Some((session, rest)) = session {
                Box::pin(connection.restore(&session, tracking, rest)).await;
            }
            let messages = shared.channels.open_stream();
            let moves = messages
                .id
                .scope(trace::scope(Box::pin(connection.run())))
                .await;
            let has_asked_info = connection.has_asked_info();
            let stream = connection.into_stream();
            if let Some(moved) = moves {
                return shared.moving.add(stream, &moved);
            }
            // It counts as open until its file descriptor is closed.
            shared.closing.close((stream, open), &shared.env.tasks);
            if has_asked_info {
                Box::pin(shared.recount_after_writes()).await;
            }
        });
    }
}

/// The peer and local addresses of a connection, and how the client reached this node.
struct Ends {
    peer: String,
    peer_ip: Option<IpAddr>,
    local: String,
    reached: Reached,
    door: Door,
}

impl Ends {
    /// The ends of a connection that was taken over from another process.
    fn of(moved: &Moved) -> Self {
        Self {
            peer: moved.identity.peer.clone(),
            peer_ip: moved.peer_ip,
            local: moved.identity.local.clone(),
            reached: Reached {
                is_sentinel: moved.rest.is_sentinel,
                name: None,
            },
            door: match moved.peer_ip {
                Some(_) => Door::Tcp,
                None => Door::Socket,
            },
        }
    }
}

/// Removes a connection from the lists and counters on drop, even if its task is cancelled.
struct OpenConnection {
    shared: Arc<Shared>,
    client: Arc<clients::Client>,
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.shared.clients.forget(&self.client);
        self.shared.channels.forget(self.client.id);
        self.shared.discovery.forget(self.client.id);
        if self.client.tracking().is_some()
            && let Some(watching) = self.shared.gateway.followers.watching()
        {
            watching.watches().on_follower_left();
        }
        let open = &self.shared.stats.connections_open;
        if open.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.shared.last_closed.notify_one();
        }
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RespServer")
            .field("config", &self.config())
            .finish_non_exhaustive()
    }
}

/// Omits the secrets.
impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("listen", &self.listen)
            .field("socket", &self.socket)
            .field("tls", &self.tls.is_some())
            .field("password", &self.password.is_some())
            .finish_non_exhaustive()
    }
}

/// Limits the unsent data in the kernel's buffer. It would accept megabytes, and a client on a slow link would seem
/// to read nothing while those are transmitted.
#[cfg(target_os = "linux")]
fn bound_unsent(stream: &TcpStream) {
    let socket = socket2::SockRef::from(stream);
    if let Err(error) = socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX) {
        debug!(%error, "cannot set TCP_NOTSENT_LOWAT");
    }
}

#[cfg(not(target_os = "linux"))]
fn bound_unsent(_: &TcpStream) {}

/// Limits what the kernel holds of a client on this machine. It would take a whole large value at once, in memory that no
/// limit counts, and keep a processor for milliseconds meanwhile.
fn bound_received(stream: &TcpStream) {
    const RECEIVED_BYTES_MAX: usize = 128 * 1024;
    let socket = socket2::SockRef::from(stream);
    if let Err(error) = socket.set_recv_buffer_size(RECEIVED_BYTES_MAX) {
        debug!(%error, "cannot set SO_RCVBUF");
    }
}

/// Notices clients that vanish without closing their connection, as after a power failure.
/// They would keep their places for ever.
fn keep_alive(stream: &TcpStream) {
    let socket = socket2::SockRef::from(stream);
    let probes = socket2::TcpKeepalive::new().with_time(SILENCE_MAX);
    if let Err(error) = socket.set_tcp_keepalive(&probes) {
        debug!(%error, "cannot set SO_KEEPALIVE");
    }
}

/// Logs a failed accept and pauses. The most likely cause is a lack of file descriptors, some of which become free when
/// connections close.
async fn on_accept_error(error: &io::Error) {
    warn!(%error, "cannot accept a connection");
    tokio::time::sleep(ACCEPT_PAUSE).await;
}

const TOO_MANY: &[u8] = b"-ERR max number of clients reached\r\n";
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 128 * 1024;
/// How long a connection may be silent before TCP keepalive probes begin. As in Redis.
const SILENCE_MAX: Duration = Duration::from_secs(300);
const TELL_MAX: Duration = Duration::from_millis(10);
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
const TLS_HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// The limit on connections that have not logged in; each may take some 32 KiB.
const UNAUTHENTICATED_MAX: usize = 2_048;
/// The limit on connections from one source that have not logged in. A large application may open all its connections
/// before the first login is complete.
const UNAUTHENTICATED_OF_SOURCE_MAX: usize = 1_024;
/// The permissions of the Unix socket: only the user and the group of the node may use the cache.
const SOCKET_MODE: u32 = 0o660;
/// The most arguments that a command may have. Redis has no such limit, but here each key of a command takes some
/// memory while it runs, however short the key is.
const ARGS_MAX: usize = 4 * 1024 * 1024;

//! How connections are accepted, dialled, admitted and replaced.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;
use tracing::{debug, info, warn};

use super::admin::serve_admin;
use super::background::CLIENTS_MAX;
use super::hub::Hub;
use super::link::run_link;
use super::peers::{CloseCode, Link, Opened, RACE_WINDOW, RETIRED_MAX};
use super::refusals::{RefusalReason, is_refusal, is_refusal_by_peer};
use crate::quic::alpn::{Protocol, no_common_version};
use crate::quic::tls::{SERVER_NAME, admit, negotiated, negotiated_alpn, peer_identity};
use crate::trust::Identity;
use quorate_core::model::{NodeId, lock};
use quorate_core::wire::{WIRE_VERSION, WIRE_VERSION_OLDEST};

impl Hub {
    pub(super) async fn accept_all(self: Arc<Self>, endpoint: quinn::Endpoint) {
        while let Some(incoming) = endpoint.accept().await {
            if endpoint.open_connections() > CONNECTIONS_MAX + self.connected_clients() {
                incoming.refuse();
                self.stats
                    .refused_connections
                    .fetch_add(1, Ordering::Relaxed);
                continue;
            }
            let inner = Arc::clone(&self);
            let from = incoming.remote_address();
            let (accepted, generation) = {
                let trust = self.trust();
                (incoming.accept(), trust.generation)
            };
            let connecting = match accepted {
                Ok(connecting) => connecting,
                Err(error) => {
                    if no_common_version(&error).is_some() {
                        self.on_failed_handshake(from, &error);
                    } else {
                        debug!(%from, %error, "an incoming connection failed at once");
                    }
                    continue;
                }
            };
            self.env.tasks.spawn(async move {
                match timeout(HANDSHAKE_MAX, connecting).await {
                    Ok(Ok(connection)) => inner.admit(connection, generation, None).await,
                    Ok(Err(error)) => inner.on_failed_handshake(from, &error),
                    Err(_) => debug!(%from, "a handshake took too long"),
                }
            });
            // Each costs a signature. When all proxies dial at once, the open connections must not fall silent.
            tokio::task::yield_now().await;
        }
    }

    fn on_failed_handshake(&self, from: SocketAddr, error: &quinn::ConnectionError) {
        if !is_refusal(error) {
            debug!(%from, %error, "a handshake was abandoned");
            return;
        }
        self.stats
            .refused_connections
            .fetch_add(1, Ordering::Relaxed);
        let reason = RefusalReason::from(error);
        self.on_refused(from, &reason);
        warn!(%from, error = %reason.text, "refused a connection");
    }

    pub(super) fn connected_clients(&self) -> usize {
        CLIENTS_MAX - self.clients.available_permits()
    }

    pub(crate) fn has_revoked(&self, link: &Link) -> bool {
        self.trust().credentials.has_revoked(&link.chain())
    }

    fn on_refused(&self, with: SocketAddr, reason: &RefusalReason) {
        let now = self.env.clock.wall();
        self.refusals.note(with, reason, now);
    }

    pub(crate) fn want(&self, addr: SocketAddr, expected: Option<NodeId>) {
        let now = self.env.clock.monotonic();
        lock(&self.dials).want(addr, expected, now);
        self.dials_changed.notify_one();
    }

    pub(super) fn dialled(&self, addr: SocketAddr, is_connected: bool) {
        let now = self.env.clock.monotonic();
        lock(&self.dials).on_result(addr, is_connected, now);
        self.dials_changed.notify_one();
    }

    pub(super) async fn dial(self: Arc<Self>, addr: SocketAddr, expected: Option<NodeId>) {
        let connected = self.connect(addr, DIAL_MAX).await;
        // A node that is too old is retried as slowly as one that is down.
        let agreed = connected
            .as_ref()
            .and_then(|(connection, _)| negotiated(connection));
        self.dialled(
            addr,
            agreed.is_some_and(|agreed| agreed.wire_version >= WIRE_VERSION_OLDEST),
        );
        if let Some((connection, generation)) = connected {
            if let Ok(identity) = peer_identity(&connection) {
                lock(&self.dials).on_answer(addr, identity.name().clone());
            }
            self.admit(connection, generation, Some(expected)).await;
        }
    }

    /// Connects to an address. Also returns the generation of this node's certificate that was
    /// used.
    pub(super) async fn connect(
        &self,
        addr: SocketAddr,
        wait_max: Duration,
    ) -> Option<(quinn::Connection, u64)> {
        let (dialling, generation) = {
            let trust = self.trust();
            (trust.dialling.clone(), trust.generation)
        };
        let connecting = match self.quic.connect_with(dialling, addr, SERVER_NAME) {
            Ok(connecting) => connecting,
            Err(error) => {
                warn!(%addr, %error, "cannot dial");
                return None;
            }
        };
        match timeout(wait_max, connecting).await {
            Ok(Ok(connection)) => Some((connection, generation)),
            Ok(Err(error)) => {
                let is_ours = matches!(error, quinn::ConnectionError::TransportError(_));
                if is_ours || is_refusal_by_peer(&error) {
                    let reason = RefusalReason::from(&error);
                    self.on_refused(addr, &reason);
                    warn!(%addr, error = %reason.text, "the handshake with a node that was dialled failed");
                } else {
                    debug!(%addr, %error, "dialling failed");
                }
                None
            }
            Err(_) => None,
        }
    }

    /// Replaces the connections that use an earlier certificate of this node. Returns whether there are any.
    pub(super) fn replace_outdated(self: &Arc<Self>) -> bool {
        let generation = self.trust().generation;
        let now = self.env.clock.monotonic();
        let mut has_outdated = false;
        for link in self.peers.all() {
            has_outdated |= link.generation < generation;
            let is_old = link.generation < generation
                // If the connection is younger, the peer may take the new one for a simultaneous
                // dial and keep the old one.
                && now.saturating_duration_since(link.since) >= RACE_WINDOW;
            if is_old && !link.is_replaced.swap(true, Ordering::Relaxed) {
                let inner = Arc::clone(self);
                self.env.tasks.spawn(inner.replace(link, Otherwise::Keep));
            }
        }
        has_outdated
    }

    /// Replaces the connection to a peer. The old one is in use until the new one is ready.
    pub(crate) async fn replace(self: Arc<Self>, link: Arc<Link>, otherwise: Otherwise) {
        let addr = link.connection.remote_address();
        match (self.connect(addr, DIAL_MAX).await, otherwise) {
            (Some((connection, generation)), _) => {
                let expected = Some(Some(link.id.clone()));
                if otherwise == Otherwise::Close {
                    // The old connection is closed soon, even if the new one fails.
                    let old = Arc::clone(&link);
                    self.env.tasks.spawn(Arc::clone(&self).retire(old));
                }
                self.admit(connection, generation, expected).await;
                link.is_replaced.store(false, Ordering::Relaxed);
            }
            (None, Otherwise::Keep) => link.is_replaced.store(false, Ordering::Relaxed),
            (None, Otherwise::Close) => {
                warn!(peer = %link.id, "disconnected: its certificate is no longer trusted");
                link.close(CloseCode::NotAdmitted);
            }
        }
    }

    /// Closes a connection that was replaced, once no request on it waits for a response.
    async fn retire(self: Arc<Self>, link: Arc<Link>) {
        let retired = self.env.clock.monotonic();
        loop {
            tokio::time::sleep(RETIRED_CHECK).await;
            let since = self.env.clock.monotonic() - retired;
            // The peer may not use the new connection yet.
            let is_done = since >= RETIRED_MIN && link.is_idle();
            if is_done || since >= RETIRED_MAX || self.has_revoked(&link) {
                return link.close(CloseCode::Duplicate);
            }
        }
    }

    /// Checks the identity of the peer, then runs the connection until it ends. `dialled`: `Some`
    /// if this node dialled, with the node that it expected, if it knew it.
    pub(super) async fn admit(
        self: Arc<Self>,
        connection: quinn::Connection,
        generation: u64,
        dialled: Option<Option<NodeId>>,
    ) {
        let id = match self.identify(&connection, dialled.as_ref()) {
            Ok(Caller::Peer(id)) => id,
            Ok(Caller::Second(id)) => {
                return self.serve_second(id, connection, generation).await;
            }
            Ok(Caller::Client(id)) => return self.serve_client(id, connection, generation).await,
            Ok(Caller::Admin(identity)) => {
                return serve_admin(&self, &connection, &identity).await;
            }
            Err(reason) => return self.refuse(&connection, &reason),
        };
        let dialler = if dialled.is_some() {
            self.self_id.tag()
        } else {
            id.tag()
        };
        let made = Opened {
            dialler,
            since: self.env.clock.monotonic(),
            generation,
        };
        let (link, outbox) = Link::new(id, connection, made, self.frame_bytes_max, &self.frames);
        let link = Arc::new(link);
        let _counted = self.versions.count(link.id.tag(), link.wire_version);
        let adopting = async {
            if let Some(first) = self.peers.namesake(&link) {
                self.wait_for_namesake(&first, &link).await;
            }
            if link.is_open() {
                self.adopt(&link);
            }
        };
        tokio::join!(biased; adopting, run_link(&self, &link, outbox));
        if link.has_goodbye() {
            let addr = link.connection.remote_address();
            lock(&self.dials).on_goodbye(addr, self.env.clock.monotonic());
        }
        self.peers.forget(&link);
        link.on_closed();
        // If the peer has died, the second connection that it has dialled must end too.
        lock(&self.served)
            .iter()
            .filter(|served| served.id == link.id)
            .for_each(|served| served.probe());
    }

    /// Makes a connection the one to its peer.
    fn adopt(self: &Arc<Self>, link: &Arc<Link>) {
        let retired = match self.peers.adopt(link) {
            Ok(retired) => retired,
            Err(other) => {
                let reason = format!(
                    "its name `{}` has the same hash as `{other}`, which is connected: give one of them another name",
                    link.id
                );
                return self.refuse(&link.connection, &RefusalReason::plain(reason));
            }
        };
        link.is_adopted.store(true, Ordering::Relaxed);
        if self.has_revoked(link) {
            // It was revoked after the handshake, and before `renew` could find this connection.
            link.close(CloseCode::NotAdmitted);
        }
        if link.generation < self.trust().generation {
            self.has_outdated.notify_one();
        }
        if let Some(retired) = retired {
            // The peer may have calls under way on it, whichever of the two it is.
            let inner = Arc::clone(self);
            self.env.tasks.spawn(inner.retire(retired));
        }
        let from = link.connection.remote_address();
        let wire_version = link.wire_version;
        if wire_version < WIRE_VERSION {
            info!(peer = %link.id, %from, wire_version, "connected with an earlier protocol version");
        } else {
            debug!(peer = %link.id, %from, wire_version, "connected");
        }
    }

    pub(super) fn refuse(&self, connection: &quinn::Connection, reason: &RefusalReason) {
        self.refuse_with(CloseCode::NotAdmitted, connection, reason);
    }

    pub(super) fn refuse_with(
        &self,
        code: CloseCode,
        connection: &quinn::Connection,
        reason: &RefusalReason,
    ) {
        let from = connection.remote_address();
        self.stats
            .refused_connections
            .fetch_add(1, Ordering::Relaxed);
        self.on_refused(from, reason);
        let reason = reason.text.as_str();
        warn!(%from, reason, "closed a connection");
        connection.close(code.into(), reason.as_bytes());
    }

    pub(super) fn identify(
        &self,
        connection: &quinn::Connection,
        dialled: Option<&Option<NodeId>>,
    ) -> Result<Caller, RefusalReason> {
        let identity =
            peer_identity(connection).map_err(|error| RefusalReason::plain(error.to_string()))?;
        let alpn = negotiated_alpn(connection).unwrap_or_default();
        let identity = admit(identity, &alpn, &self.cluster)?;
        // Checked again: the trusted certificates may have changed since the handshake began.
        self.verify(connection)?;
        let protocol = negotiated(connection).map(|agreed| agreed.protocol);
        if protocol == Some(Protocol::Admin) {
            return Ok(Caller::Admin(identity));
        }
        let id = identity.name().clone();
        if protocol == Some(Protocol::Client) {
            return Ok(Caller::Client(id));
        }
        if let Some(Some(expected)) = dialled
            && *expected != id
        {
            return Err(RefusalReason::plain(format!(
                "node `{id}` answered where `{expected}` was expected"
            )));
        }
        if id == self.self_id {
            return Err(RefusalReason::plain(format!(
                "another node uses this node's name `{id}`, or it dialled itself"
            )));
        }
        match protocol == Some(Protocol::Second) {
            true => Ok(Caller::Second(id)),
            false => Ok(Caller::Peer(id)),
        }
    }
}

/// What to do with a connection that cannot be replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Otherwise {
    Keep,
    Close,
}

/// The other side of a connection.
pub(crate) enum Caller {
    Peer(NodeId),
    /// A peer's second connection.
    Second(NodeId),
    Admin(Identity),
    Client(NodeId),
}

/// 1,000 nodes, each connected twice for a moment.
const CONNECTIONS_MAX: usize = 2_000;
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
const DIAL_MAX: Duration = Duration::from_millis(1_500);
const RETIRED_CHECK: Duration = Duration::from_millis(100);
/// Much longer than both sides need to switch to the new connection.
const RETIRED_MIN: Duration = Duration::from_secs(1);

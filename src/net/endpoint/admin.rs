//! Requests of administrators from other machines: one stream per request.

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quinn::{RecvStream, SendStream};
use thiserror::Error;
use tokio::time::timeout;
use tracing::{debug, info};

use super::hub::Hub;
use super::peers::CloseCode;
use crate::peer_identity;
use crate::quic::alpn::ADMIN_ALPN;
use crate::quic::tls::{SERVER_NAME, quic_client};
use crate::quic::transport_config;
use crate::transport::AdminService;
use crate::trust::verifier::plain_text;
use crate::trust::{Credentials, Identity, TlsError};
use quorate_core::model::NodeId;

/// Why a remote administration request failed.
#[derive(Debug, Error)]
pub enum AdminCallError {
    /// No TLS configuration can be made from the credentials.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// No socket could be opened.
    #[error("cannot open a socket: {0}")]
    Socket(io::Error),
    /// There was no reply, or not from a node of the cluster.
    #[error("cannot connect to {addr}: {reason}")]
    Connect {
        /// The address.
        addr: SocketAddr,
        /// What went wrong.
        reason: String,
    },
    /// The node accepted the connection but did not reply.
    #[error("{node} did not reply: {reason}")]
    NoAnswer {
        /// The node.
        node: NodeId,
        /// What went wrong.
        reason: String,
    },
}

/// Serves the requests of one admin connection until it ends.
pub(super) async fn serve_admin(hub: &Hub, connection: &quinn::Connection, identity: &Identity) {
    let Some(service) = hub.admin() else {
        connection.close(CloseCode::NotAdmitted.into(), b"not ready for admins yet");
        return;
    };
    info!(%identity, from = %connection.remote_address(), "an admin connected");
    let tasks = hub.env.tasks.child();
    // The transport's limit of streams also limits the number of concurrent requests.
    while let Ok(Ok((send, recv))) = timeout(SESSION_MAX, connection.accept_bi()).await {
        // Checked for each request: a certificate can be revoked while the connection is open.
        if !hub.is_trusted(connection) {
            connection.close(
                CloseCode::NotAdmitted.into(),
                b"certificate no longer trusted",
            );
            break;
        }
        let service = Arc::clone(&service);
        tasks.spawn(async move {
            if let Err(error) = answer_one(service, send, recv).await {
                debug!(%error, "an admin disconnected before the reply");
            }
        });
    }
    tasks.stop();
    connection.close(CloseCode::Shutdown.into(), b"idle for too long");
}

async fn answer_one(
    service: Arc<dyn AdminService>,
    mut send: SendStream,
    mut recv: RecvStream,
) -> io::Result<()> {
    let request = timeout(REQUEST_MAX, recv.read_to_end(REQUEST_BYTES_MAX)).await?;
    let request = request.map_err(io::Error::other)?;
    let answer = service.answer(request).await;
    timeout(REQUEST_MAX, send.write_all(&answer)).await??;
    send.finish()?;
    Ok(())
}

/// Sends an administration request to a node from another machine. Returns the encoded reply.
pub fn call_node<'f>(
    credentials: &'f Credentials,
    addr: SocketAddr,
    request: &'f [u8],
) -> BoxFuture<'f, Result<Vec<u8>, AdminCallError>> {
    Box::pin(async move {
        let connect = |reason: String| AdminCallError::Connect { addr, reason };
        let own: SocketAddr = match addr {
            SocketAddr::V4(_) => ([0, 0, 0, 0], 0).into(),
            SocketAddr::V6(_) => ([0; 16], 0).into(),
        };
        let endpoint = quinn::Endpoint::client(own).map_err(AdminCallError::Socket)?;
        let mut config = quinn::ClientConfig::new(quic_client(credentials, &[ADMIN_ALPN])?);
        config.transport_config(transport_config(None).into());
        let connecting = endpoint
            .connect_with(config, addr, SERVER_NAME)
            .map_err(|error| connect(error.to_string()))?;
        let connection = timeout(CONNECT_MAX, connecting)
            .await
            .map_err(|_| connect("no reply from this address".to_owned()))?
            .map_err(|error| connect(plain_text(&error)))?;
        let node = peer_identity(&connection).map_err(|error| connect(error.to_string()))?;
        let node = node.name().clone();
        let answered = timeout(ANSWER_MAX, exchange(&connection, request)).await;
        // In TLS 1.3 the dialling side learns only now that it was refused.
        let answer = match answered {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(error)) => Err(connection
                .close_reason()
                .map_or_else(|| error.to_string(), |reason| plain_text(&reason))),
            Err(_elapsed) => Err("timed out".to_owned()),
        };
        connection.close(CloseCode::Shutdown.into(), b"done");
        // So that the node receives the close message.
        drop(timeout(GOODBYE_MAX, endpoint.wait_idle()).await);
        answer.map_err(|reason| AdminCallError::NoAnswer { node, reason })
    })
}

async fn exchange(connection: &quinn::Connection, request: &[u8]) -> io::Result<Vec<u8>> {
    let (mut send, mut recv) = connection.open_bi().await?;
    send.write_all(request).await?;
    send.finish()?;
    recv.read_to_end(ANSWER_BYTES_MAX)
        .await
        .map_err(io::Error::other)
}

/// Enough for a key and the largest value that can be configured.
const REQUEST_BYTES_MAX: usize = 600 * 1024 * 1024;
const ANSWER_BYTES_MAX: usize = REQUEST_BYTES_MAX;
const REQUEST_MAX: Duration = Duration::from_secs(60);
/// Long enough for `--watch`.
const SESSION_MAX: Duration = Duration::from_secs(60);
const CONNECT_MAX: Duration = Duration::from_secs(5);
const ANSWER_MAX: Duration = Duration::from_secs(30);
const GOODBYE_MAX: Duration = Duration::from_millis(200);

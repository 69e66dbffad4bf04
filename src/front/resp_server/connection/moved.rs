//! Connections that outlive this process: another one takes over the node, and gets their sockets and their state. To the
//! client this is a short pause.
//!
//! A connection moves between two commands, or while it waits in a blocking pop. It does not during a transaction, with
//! subscriptions, with redirected invalidations, or with TLS: then it is closed.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpStream, UnixStream};
use tracing::debug;

use crate::resp_server::buffers::socket::Socket;
use crate::resp_server::clients::Identity;
use crate::resp_server::state::scripts::Scripts;
use crate::resp_server::state::session::SessionState;
use crate::resp_server::{Ends, Shared};
use quorate_command::TrackingOptions;
use quorate_core::model::lock;
use quorate_core::msgpack::{self, DecodeError, encode_named};
use quorate_env::MovedConnection;

/// What another process needs to continue with a connection.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Moved {
    pub(crate) identity: Identity,
    pub(crate) session: SessionState,
    /// The client's IP address. `None`: it connected through the Unix socket.
    pub(crate) peer_ip: Option<IpAddr>,
    pub(crate) tracking: Option<TrackingOptions>,
    #[serde(default)]
    pub(crate) rest: MovedRest,
}

/// What few connections have.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MovedRest {
    pub(crate) is_sentinel: bool,
    pub(crate) prefixes: Vec<Bytes>,
    /// `CLIENT CACHING` applies to the next command.
    pub(crate) has_opted: bool,
    /// For a client in a blocking pop: when its wait began, in microseconds, and its input from that command on.
    pub(crate) blocked: Option<(u64, Bytes)>,
    /// For a client in `XREAD`: what `$` has stood for.
    #[serde(default)]
    pub(crate) last_ids: Option<Vec<quorate_core::model::EntryId>>,
}

/// The previous process wraps the state of some connections, once or twice. For 0.4.0; goes in 0.6.0.
#[derive(Deserialize)]
struct Guarded<M> {
    connection: M,
}

impl Moved {
    fn decode(state: &[u8]) -> Result<Self, DecodeError> {
        if let Ok(Guarded {
            connection: Guarded { connection },
        }) = msgpack::decode(state)
        {
            return Ok(connection);
        }
        match msgpack::decode(state) {
            Ok(Guarded { connection }) => Ok(connection),
            Err(_) => msgpack::decode(state),
        }
    }
}

/// The connections that another process is to get.
#[derive(Debug, Default)]
pub(crate) struct Moving {
    is_on: AtomicBool,
    connections: Mutex<Vec<MovedConnection>>,
}

impl Moving {
    /// From now on, connections move instead of being closed.
    pub(crate) fn begin(&self) {
        self.is_on.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self, stream: Box<dyn Socket>, moved: &Moved) {
        let Some(socket) = stream.into_descriptor() else {
            return;
        };
        let state = encode_named(moved);
        if state.len() <= STATE_BYTES_MAX {
            lock(&self.connections).push(MovedConnection { socket, state });
        } else {
            // Dropping the socket closes the connection.
            debug!("the state of a connection is too long for another process");
        }
    }

    /// The connections, after the scripts that their clients have loaded. These travel with a socket that leads nowhere.
    pub(crate) fn take(&self, scripts: &Scripts) -> Vec<MovedConnection> {
        let mut state = SCRIPTS.to_vec();
        let connections = std::mem::take(&mut *lock(&self.connections));
        quorate_core::wire::encode(&scripts.sources(), &mut state);
        // Without their scripts, clients must connect again.
        let Ok((socket, _)) = std::os::unix::net::UnixStream::pair() else {
            return Vec::new();
        };
        std::iter::once(MovedConnection {
            socket: socket.into(),
            state,
        })
        .chain(connections)
        .collect()
    }
}

impl Shared {
    /// Continues with a connection of the process before this one.
    pub(crate) async fn resume(self: &Arc<Self>, connection: MovedConnection) {
        let MovedConnection { socket, state } = connection;
        if let Some(sources) = state.strip_prefix(SCRIPTS) {
            return self
                .scripts
                .restore(&msgpack::decode::<Vec<Bytes>>(sources).unwrap_or_default());
        }
        let moved = match Moved::decode(&state) {
            Ok(moved) => moved,
            Err(error) => return debug!(%error, "closed a connection of another version"),
        };
        self.clients.reserve(moved.identity.id);
        if moved.peer_ip.is_some() && self.config().tls.is_some() {
            return debug!("closed a connection without TLS, which is required now");
        }
        let ends = Ends::of(&moved);
        let resumed = match moved.peer_ip {
            Some(_) => match TcpStream::from_std(socket.into()) {
                Ok(stream) => return self.serve(stream, ends, Some(moved)).await,
                Err(error) => error,
            },
            None => match UnixStream::from_std(socket.into()) {
                Ok(stream) => return self.serve(stream, ends, Some(moved)).await,
                Err(error) => error,
            },
        };
        debug!(error = %resumed, "cannot continue with a connection of another process");
    }
}

const SCRIPTS: &[u8] = b"\0scripts";
/// The size limit for the encoded state of a connection. It is needed because clients choose the length of their names.
const STATE_BYTES_MAX: usize = 16 * 1024;

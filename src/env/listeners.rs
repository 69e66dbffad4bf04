//! The sockets on which a node accepts clients. They can outlive its process.
//!
//! While a node restarts, new connections wait in the queue of its listening socket if another process holds the socket
//! too: systemd (`sd_listen_fds(3)`), or the new process, which gets it from the old one.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use listenfd::ListenFd;
use socket2::Socket;
use tokio::net::{TcpListener, UnixListener};
use tokio::time::sleep;
use tracing::warn;

use quorate_core::model::lock;

/// The listening sockets of a process.
#[derive(Debug, Default)]
pub struct Listeners(Mutex<Held>);

#[derive(Debug, Default)]
struct Held {
    /// From another process, and not used yet.
    inherited: Vec<Socket>,
    /// Duplicated descriptors of the sockets in use.
    open: Vec<OwnedFd>,
    /// Connections of clients.
    moved: Vec<MovedConnection>,
}

/// The connection of a client that another process has served.
#[derive(Debug)]
pub struct MovedConnection {
    /// The socket of the connection.
    pub socket: OwnedFd,
    /// The state of the connection, as the server has encoded it.
    pub state: Vec<u8>,
}

impl Listeners {
    /// Takes the sockets that systemd holds for this service.
    #[must_use]
    pub fn from_systemd() -> Self {
        let mut passed = ListenFd::from_env();
        let count = passed.len();
        // Each has one of these two types, so one of the calls succeeds.
        let mut take = |at| match passed.take_tcp_listener(at) {
            Ok(tcp) => tcp.map(OwnedFd::from),
            Err(_) => passed.take_unix_listener(at).ok()?.map(OwnedFd::from),
        };
        Self::inherited((0..count).filter_map(&mut take))
    }

    /// Takes these sockets.
    #[must_use]
    pub fn inherited(sockets: impl IntoIterator<Item = OwnedFd>) -> Self {
        Self(Mutex::new(Held {
            inherited: sockets.into_iter().map(Socket::from).collect(),
            open: Vec::new(),
            moved: Vec::new(),
        }))
    }

    /// Takes the connections of another process too.
    #[must_use]
    pub fn with_moved(self, moved: Vec<MovedConnection>) -> Self {
        self.held().moved = moved;
        self
    }

    /// The connections of another process; returned once.
    #[must_use]
    pub fn take_moved(&self) -> Vec<MovedConnection> {
        std::mem::take(&mut self.held().moved)
    }

    /// Listens on a TCP address, with an inherited socket if there is one.
    ///
    /// # Errors
    /// When the address cannot be used.
    pub async fn tcp(&self, addr: SocketAddr) -> io::Result<TcpListener> {
        let addr_of = |socket: &Socket| socket.local_addr().ok()?.as_socket();
        let listener = match self.take(|socket| addr_of(socket) == Some(addr)) {
            Some(socket) => {
                socket.set_nonblocking(true)?;
                TcpListener::from_std(socket.into())?
            }
            None => {
                // After a change from 127.0.0.1 to 0.0.0.0, the inherited socket would block the port.
                let blocks =
                    |socket: &Socket| addr_of(socket).is_some_and(|own| overlap(own, addr));
                self.held().inherited.retain(|socket| !blocks(socket));
                let is_in_use = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse;
                bind_when_free(|| TcpListener::bind(addr), is_in_use).await?
            }
        };
        // A second `listen` only changes the backlog.
        socket2::SockRef::from(&listener).listen(BACKLOG)?;
        self.held()
            .open
            .push(listener.as_fd().try_clone_to_owned()?);
        Ok(listener)
    }

    /// Listens on a path, with an inherited socket if there is one, otherwise with that of `bind`.
    ///
    /// # Errors
    /// Those of `bind`.
    pub fn unix(
        &self,
        path: &Path,
        bind: impl FnOnce() -> io::Result<UnixListener>,
    ) -> io::Result<UnixListener> {
        let is_it = |socket: &Socket| {
            let own = socket.local_addr().ok();
            own.is_some_and(|own| own.as_pathname() == Some(path))
        };
        let listener = match self.take(is_it) {
            Some(socket) => {
                socket.set_nonblocking(true)?;
                UnixListener::from_std(OwnedFd::from(socket).into())?
            }
            None => bind()?,
        };
        self.held()
            .open
            .push(listener.as_fd().try_clone_to_owned()?);
        Ok(listener)
    }

    fn take(&self, is_it: impl Fn(&Socket) -> bool) -> Option<Socket> {
        let mut held = self.held();
        let at = held.inherited.iter().position(is_it)?;
        Some(held.inherited.swap_remove(at))
    }

    /// Duplicated descriptors of the inherited sockets that are not in use yet.
    #[must_use]
    pub fn unused(&self) -> Vec<Socket> {
        self.held()
            .inherited
            .iter()
            .flat_map(Socket::try_clone)
            .collect()
    }

    /// Closes inherited sockets that no setting names: clients would wait there for ever.
    pub fn close_unused(&self) {
        for unused in self.held().inherited.drain(..) {
            let addr = unused.local_addr().ok();
            let addr = addr.and_then(|addr| {
                let path = addr.as_pathname().map(|path| path.display().to_string());
                path.or_else(|| Some(addr.as_socket()?.to_string()))
            });
            warn!(
                addr,
                "closed a listening socket from another process: no setting (resp_listen, resp_socket, sentinel_listen, http_listen) \
                 names its address"
            );
        }
    }

    /// The sockets in use, for another process.
    #[must_use]
    pub fn open(&self) -> Vec<OwnedFd> {
        let held = self.held();
        let copies = held.open.iter().map(OwnedFd::try_clone);
        copies.filter_map(Result::ok).collect()
    }

    /// Gives the sockets up, so that they are closed when the servers stop.
    pub fn close(&self) {
        self.held().open.clear();
    }

    fn held(&self) -> MutexGuard<'_, Held> {
        // std Mutex: never held across an await.
        lock(&self.0)
    }
}

/// Whether a socket on one of these addresses can keep another socket from using the other.
#[must_use]
pub fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    a.port() == b.port() && (a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified())
}

/// Repeats `bind` for a second while the address is in use: a process that has just been killed, or from which this one
/// takes over, may still hold it for a moment.
///
/// # Errors
/// Those of `bind`.
pub async fn bind_when_free<T, E, F: Future<Output = Result<T, E>>>(
    mut bind: impl FnMut() -> F,
    is_in_use: impl Fn(&E) -> bool,
) -> Result<T, E> {
    for _ in 0..BIND_AGAIN_MAX {
        match bind().await {
            Err(error) if is_in_use(&error) => sleep(BIND_PAUSE).await,
            done => return done,
        }
    }
    bind().await
}

const BIND_AGAIN_MAX: u32 = 100;
const BIND_PAUSE: Duration = Duration::from_millis(10);
/// Connections that wait to be accepted. The kernel lowers it to `net.core.somaxconn`.
const BACKLOG: i32 = 4_096;

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn a_client_waits_while_the_socket_changes_hands() {
        let old = Listeners::default();
        let first = old.tcp("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let addr = first.local_addr().unwrap();
        let new = Listeners::inherited(old.open());
        drop(first);
        old.close();
        let mut client = TcpStream::connect(addr).unwrap();
        client.write_all(b"hello").unwrap();
        let second = new.tcp(addr).await.unwrap();
        let (stream, _) = second.accept().await.unwrap();
        let mut stream = stream.into_std().unwrap();
        stream.set_nonblocking(false).unwrap();
        let mut got = [0; 5];
        stream.read_exact(&mut got).unwrap();
        assert_eq!(&got, b"hello");
        // Without another process, nobody listens any more.
        drop(second);
        new.close();
        assert!(TcpStream::connect(addr).is_err());
    }

    #[tokio::test]
    async fn an_inherited_socket_does_not_block_its_port_for_another_address() {
        let old = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let everywhere = SocketAddr::from(([0, 0, 0, 0], old.local_addr().unwrap().port()));
        let new = Listeners::inherited([OwnedFd::from(old)]);
        let listener = new.tcp(everywhere).await.unwrap();
        assert_eq!(listener.local_addr().unwrap(), everywhere);
    }

    /// Regression test: a node that was killed and started again at once, or taken over, found its port in use.
    #[tokio::test]
    async fn a_port_that_is_released_in_a_moment_is_waited_for() {
        let old = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = old.local_addr().unwrap();
        let listeners = Listeners::default();
        let (new, ()) = tokio::join!(listeners.tcp(addr), async move {
            sleep(5 * BIND_PAUSE).await;
            drop(old);
        });
        assert_eq!(new.unwrap().local_addr().unwrap(), addr);
        let error = listeners.tcp(addr).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }
}

//! A new process of a node takes over from the old one: it gets the sockets on which clients connect, so that no client
//! is refused in between.
//!
//! It sends its request to the admin socket. The old process sends the sockets, then stops as usual. At last it sends the
//! connections of its clients too, as far as they can move. The connection stays open until its ports, its data directory
//! and its place in the ring are free, at the latest until it has ended.
//!
//! To close the journal of hints and to read it again takes long. So that clients do not wait for that, the old process sends
//! a message as soon as everything else is free. The new one begins then, and reads the journal in the background when the
//! connection has ended.

use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use tokio::sync::watch;
use tracing::warn;

use quorate_env::{Listeners, MovedConnection};

/// The old process's side.
#[derive(Debug)]
pub struct Takeover {
    listeners: Arc<Listeners>,
    is_requested: watch::Sender<bool>,
    /// Whether the sockets were sent, or are being sent.
    has_successor: AtomicBool,
}

/// The connection to the new process, which waits until it is closed. See [`Takeover::release`].
static SUCCESSOR: OnceLock<UnixStream> = OnceLock::new();

impl Takeover {
    /// A node with these sockets can be taken over.
    #[must_use]
    pub fn new(listeners: Arc<Listeners>) -> Self {
        Self {
            listeners,
            is_requested: watch::Sender::new(false),
            has_successor: AtomicBool::new(false),
        }
    }

    /// Resolves when another process takes over.
    pub fn requested(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut is_requested = self.is_requested.subscribe();
            // The sender lives as long as `self`.
            drop(is_requested.wait_for(|is_requested| *is_requested).await);
        })
    }

    /// Whether another process takes over.
    #[must_use]
    pub fn is_requested(&self) -> bool {
        *self.is_requested.borrow()
    }

    /// Gives up the sockets unless a new process has them.
    pub fn close_listeners(&self) {
        self.listeners.close();
    }

    /// Sends the sockets to the new process, and lets this one stop.
    pub(crate) async fn hand_over(&self, stream: tokio::net::UnixStream) -> io::Result<()> {
        if self.has_successor.swap(true, Ordering::Relaxed) {
            return Err(io::Error::other("another process takes over already"));
        }
        let sent = self.send_sockets(&stream).await;
        let sent = sent.and_then(|()| stream.into_std());
        match sent {
            Ok(stream) => {
                // There is only one.
                let _set = SUCCESSOR.set(stream);
                self.is_requested.send_replace(true);
                Ok(())
            }
            Err(error) => {
                self.has_successor.store(false, Ordering::Relaxed);
                Err(error)
            }
        }
    }

    /// Sends connections of clients to the new process. Blocks the thread; a process that does not read them gets no more.
    /// Returns whether all were sent. Otherwise a message may be incomplete, and no other must follow.
    #[must_use]
    pub fn send_connections(connections: Vec<MovedConnection>) -> bool {
        let Some(stream) = SUCCESSOR.get() else {
            return false;
        };
        let count = connections.len();
        let send = || {
            stream.set_nonblocking(false)?;
            stream.set_write_timeout(Some(SEND_MAX))?;
            connections
                .into_iter()
                .try_for_each(|connection| send_connection(stream, &connection))
        };
        let sent = send();
        if let Err(error) = &sent {
            warn!(count, %error, "connections of clients are closed: the new process did not take all of them");
        }
        sent.is_ok()
    }

    /// Lets the new process begin, after [`Self::send_connections`]. The ports and files of this one must be free, except for
    /// the journal. Blocks the thread.
    pub fn send_begin() {
        if let Some(stream) = SUCCESSOR.get()
            && let Err(error) = write_begin(stream)
        {
            warn!(%error, "the new process waits until the hints are on disk");
        }
    }

    /// Lets the new process use everything before this one has ended. Its ports and files must be free.
    pub fn release() {
        if let Some(stream) = SUCCESSOR.get() {
            // Otherwise the end of this process does the same.
            let _closed = stream.shutdown(Shutdown::Both);
        }
    }

    async fn send_sockets(&self, stream: &tokio::net::UnixStream) -> io::Result<()> {
        let sockets = self.listeners.open();
        let sockets: Vec<BorrowedFd<'_>> = sockets.iter().map(AsFd::as_fd).collect();
        let send = || {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
            let mut ancillary = SendAncillaryBuffer::new(&mut space);
            ancillary.push(SendAncillaryMessage::ScmRights(&sockets));
            // Sockets are only sent together with data.
            sendmsg(
                stream,
                &[IoSlice::new(b"s")],
                &mut ancillary,
                SendFlags::empty(),
            )?;
            Ok(())
        };
        stream.async_io(tokio::io::Interest::WRITABLE, send).await
    }
}

/// Receives the sockets of the old process, after its reply.
///
/// # Errors
/// When the connection has ended: the old process goes on.
pub fn receive_sockets(stream: &UnixStream) -> io::Result<Vec<OwnedFd>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let mut byte = [0];
    let received = recvmsg(
        stream,
        &mut [IoSliceMut::new(&mut byte)],
        &mut ancillary,
        RECEIVE_FLAGS,
    )?;
    if received.bytes == 0 {
        let why = "it did not hand over its sockets: perhaps another process takes over already";
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, why));
    }
    let sockets = ancillary.drain().filter_map(|message| match message {
        RecvAncillaryMessage::ScmRights(sockets) => Some(sockets),
        _ => None,
    });
    Ok(sockets.flatten().collect())
}

/// Sends the length of the state and the socket, then the state.
fn send_connection(mut stream: &UnixStream, connection: &MovedConnection) -> io::Result<()> {
    let length = u32::try_from(connection.state.len()).map_err(io::Error::other)?;
    let sockets = [connection.socket.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    ancillary.push(SendAncillaryMessage::ScmRights(&sockets));
    let length = length.to_be_bytes();
    let sent = sendmsg(
        stream,
        &[IoSlice::new(&length)],
        &mut ancillary,
        SendFlags::empty(),
    )?;
    stream.write_all(&length[sent..])?;
    stream.write_all(&connection.state)
}

/// Sends a message like that of a connection, but without a socket.
fn write_begin(mut stream: &UnixStream) -> io::Result<()> {
    let length = u32::try_from(BEGIN.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), BEGIN].concat())
}

/// Receives the connections of clients, until the old process lets this one begin or has stopped.
///
/// # Errors
/// Those of the socket. The connections that are complete are kept.
pub fn receive_connections(
    mut stream: &UnixStream,
    connections: &mut Vec<MovedConnection>,
) -> io::Result<()> {
    loop {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        let mut length = [0; size_of::<u32>()];
        let parts = &mut [IoSliceMut::new(&mut length)];
        let received = recvmsg(stream, parts, &mut ancillary, RECEIVE_FLAGS)?;
        if received.bytes == 0 {
            return Ok(());
        }
        let sockets = ancillary.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut sockets) => sockets.next(),
            _ => None,
        });
        stream.read_exact(&mut length[received.bytes..])?;
        let mut state = Vec::new();
        let mut part = stream.take(u32::from_be_bytes(length).into());
        part.read_to_end(&mut state)?;
        if let Some(socket) = sockets {
            connections.push(MovedConnection { socket, state });
        } else if state == BEGIN {
            return Ok(());
        }
    }
}

/// The state of a connection is never like this. It also arrives without a socket if this process has too many files.
const BEGIN: &[u8] = b"\0begin";
const SEND_MAX: Duration = Duration::from_secs(1);
/// The longest list in `resp_listen`, the Unix socket, the Sentinel, and HTTP.
const SOCKETS_MAX: usize = 16 + 3;

#[cfg(target_os = "linux")]
const RECEIVE_FLAGS: RecvFlags = RecvFlags::CMSG_CLOEXEC;
/// Not all systems have that flag. A node starts no programs that could inherit the sockets.
#[cfg(not(target_os = "linux"))]
const RECEIVE_FLAGS: RecvFlags = RecvFlags::empty();

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_new_process_begins_before_the_connection_has_ended() {
        let (old, new) = UnixStream::pair().unwrap();
        let connection = MovedConnection {
            socket: UnixStream::pair().unwrap().0.into(),
            state: b"state".to_vec(),
        };
        send_connection(&old, &connection).unwrap();
        write_begin(&old).unwrap();
        new.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let mut connections = Vec::new();
        receive_connections(&new, &mut connections).unwrap();
        assert_eq!(connections[0].state, b"state");
    }

    #[test]
    fn other_messages_without_a_socket_are_ignored() {
        let (mut old, new) = UnixStream::pair().unwrap();
        old.write_all(b"\0\0\0\x05state").unwrap();
        new.set_nonblocking(true).unwrap();
        let waits = receive_connections(&new, &mut Vec::new()).unwrap_err();
        assert_eq!(waits.kind(), io::ErrorKind::WouldBlock);
    }
}

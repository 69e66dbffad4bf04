//! The streams of connections: TCP, TLS and Unix sockets.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::server::TlsStream;

use quorate_env::ByteBudget;

/// The stream of a connection, of any kind.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Unpin + Send + Sync {
    /// Sets the memory for input that arrives while a write waits, if the stream can take any.
    fn read_ahead(&mut self, _memory: Option<Arc<ByteBudget>>) {}

    /// Whether the stream holds input that it has read ahead, which another process would not get.
    fn has_read_ahead(&self) -> bool {
        false
    }

    /// Reads ahead until the client has closed its side, if the stream can.
    fn poll_end(&mut self, _context: &mut Context<'_>) -> Poll<()> {
        Poll::Pending
    }

    /// Holds what is written from now on back until the stream is shut down, but not for long: the other side then gets
    /// it together with the end of the connection. `false`: sends it at once after all. Only if the stream can do this.
    fn hold_back(&self, _is_held: bool) {}

    /// Whether another process can take over the stream.
    fn can_move(&self) -> bool {
        false
    }

    /// The socket, for another process.
    fn into_descriptor(self: Box<Self>) -> Option<OwnedFd> {
        None
    }
}

impl Socket for TcpStream {
    fn hold_back(&self, is_held: bool) {
        // An error: the connection has ended.
        #[cfg(target_os = "linux")]
        let _ended = socket2::SockRef::from(self).set_tcp_cork(is_held);
    }

    fn can_move(&self) -> bool {
        true
    }

    fn into_descriptor(self: Box<Self>) -> Option<OwnedFd> {
        Some(self.into_std().ok()?.into())
    }
}

impl Socket for TlsStream<TcpStream> {
    fn hold_back(&self, is_held: bool) {
        self.get_ref().0.hold_back(is_held);
    }
}

impl Socket for UnixStream {
    fn can_move(&self) -> bool {
        true
    }

    fn into_descriptor(self: Box<Self>) -> Option<OwnedFd> {
        Some(self.into_std().ok()?.into())
    }
}

#[cfg(any(debug_assertions, feature = "testing"))]
impl Socket for tokio::io::DuplexStream {}

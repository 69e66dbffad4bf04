//! Counts the bytes that clients send and receive.

use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::socket::Socket;

/// The bytes of all connections, without the overhead of TLS.
#[derive(Debug, Default)]
pub(crate) struct NetBytes {
    pub(crate) input: AtomicU64,
    pub(crate) output: AtomicU64,
}

/// A stream whose bytes are counted.
pub(crate) struct Metered<S>(pub(crate) S, pub(crate) Arc<NetBytes>);

impl<S: Socket> AsyncRead for Metered<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = out.filled().len();
        ready!(Pin::new(&mut self.0).poll_read(context, out))?;
        let count = out.filled().len() - before;
        self.1.input.fetch_add(count as u64, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl<S: Socket> AsyncWrite for Metered<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let count = ready!(Pin::new(&mut self.0).poll_write(context, bytes))?;
        self.1.output.fetch_add(count as u64, Ordering::Relaxed);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

impl<S: Socket> Socket for Metered<S> {
    fn hold_back(&self, is_held: bool) {
        self.0.hold_back(is_held);
    }

    fn can_move(&self) -> bool {
        self.0.can_move()
    }

    fn into_descriptor(self: Box<Self>) -> Option<OwnedFd> {
        Box::new(self.0).into_descriptor()
    }
}

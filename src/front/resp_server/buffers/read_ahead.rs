//! Takes a client's commands while it does not read its replies.
//!
//! Most client libraries send a whole pipeline before they read the first reply. If the node only waited for such a client
//! to read, each would wait for the other as soon as the buffers of the kernel are full.

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::coop::poll_proceed;
use tokio::time::{Sleep, sleep};

use super::socket::Socket;
use quorate_env::{BudgetShare, ByteBudget};

/// A stream that reads while a write waits, as far as there is shared memory for it.
pub(crate) struct ReadAhead<S> {
    stream: S,
    /// The budget for input that is read ahead. `None`: the stream does not read ahead.
    memory: Option<Arc<ByteBudget>>,
    parts: VecDeque<Part>,
    /// When to try again to get memory.
    retry: Option<Pin<Box<Sleep>>>,
}

/// Input that the connection has not asked for yet. It is never empty.
struct Part {
    bytes: BytesMut,
    _share: BudgetShare,
}

impl<S: Socket> ReadAhead<S> {
    pub(crate) const fn new(stream: S) -> Self {
        Self {
            stream,
            memory: None,
            parts: VecDeque::new(),
            retry: None,
        }
    }

    /// Reads what has arrived. Returns whether the stream has ended or failed, which the next read or write finds again.
    #[cold]
    fn fill(&mut self, context: &mut Context<'_>) -> bool {
        let Some(memory) = &self.memory else {
            return false;
        };
        let mut buffer = [0; PART_BYTES];
        loop {
            let room = self
                .parts
                .back()
                .map_or_default(|last| last.bytes.capacity() - last.bytes.len());
            let share = match room {
                0 if self.parts.len() < FIRST_PARTS => memory.take(PART_BYTES),
                // A quarter stays free: one client must not slow down the pipelines of all others.
                0 => memory.take_within(PART_BYTES, memory.limit() / 4 * 3),
                _ => None,
            };
            let room = if share.is_some() { PART_BYTES } else { room };
            if room == 0 {
                // Nothing else wakes this task when other clients return memory.
                let _pending = self
                    .retry
                    .insert(Box::pin(sleep(RETRY_AFTER)))
                    .as_mut()
                    .poll(context);
                return false;
            }
            let mut read = ReadBuf::new(&mut buffer[..room]);
            let polled = Pin::new(&mut self.stream).poll_read(context, &mut read);
            let (Poll::Ready(Ok(())), read @ [_, ..]) = (&polled, read.filled()) else {
                return polled.is_ready();
            };
            self.parts.extend(share.map(|share| Part {
                bytes: BytesMut::with_capacity(PART_BYTES),
                _share: share,
            }));
            if let Some(last) = self.parts.back_mut() {
                last.bytes.extend_from_slice(read);
            }
        }
    }
}

impl<S: Socket> AsyncRead for ReadAhead<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.parts.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, out);
        }
        // Like a socket, it lets other tasks run from time to time.
        ready!(poll_proceed(context)).made_progress();
        while out.remaining() > 0
            && let Some(Part { bytes, .. }) = self.parts.front_mut()
        {
            let count = bytes.len().min(out.remaining());
            out.put_slice(&bytes[..count]);
            bytes.advance(count);
            self.parts.pop_front_if(|part| part.bytes.is_empty());
        }
        if self.parts.is_empty() {
            self.parts = VecDeque::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: Socket> AsyncWrite for ReadAhead<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(context, bytes);
        if polled.is_pending() {
            self.fill(context);
        }
        polled
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(context);
        if polled.is_pending() {
            self.fill(context);
        }
        polled
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl<S: Socket> Socket for ReadAhead<S> {
    fn read_ahead(&mut self, memory: Option<Arc<ByteBudget>>) {
        self.memory = memory;
    }

    fn has_read_ahead(&self) -> bool {
        !self.parts.is_empty()
    }

    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.fill(context) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    fn hold_back(&self, is_held: bool) {
        self.stream.hold_back(is_held);
    }

    fn can_move(&self) -> bool {
        self.stream.can_move()
    }

    fn into_descriptor(self: Box<Self>) -> Option<OwnedFd> {
        Box::new(self.stream).into_descriptor()
    }
}

const PART_BYTES: usize = 16 * 1024;
/// How many parts of one connection may use the last quarter of the budget, which longer pipelines must leave free.
const FIRST_PARTS: usize = 4;
const RETRY_AFTER: Duration = Duration::from_millis(100);

//! Numbers messages so that a proxy can tell when one has been overtaken by a later one of the same connection.
//!
//! A number has a flag, the node's count of messages, and the connection's stream. So it grows with each message.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tokio::task::futures::TaskLocalFuture;

use quorate_core::model::{NodeTag, lock};
use quorate_core::wire::MessageId;

tokio::task_local! {
    static STREAM: StreamId;
}

/// Stands for one connection among those that are open on a node. 0: none, and no order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(u16);

/// The numbers and the streams of a node.
#[derive(Debug, Default)]
pub(super) struct MessageNumbers {
    count: AtomicU64,
    streams: Arc<Mutex<Streams>>,
}

#[derive(Debug, Default)]
struct Streams {
    opened: u16,
    free: Vec<StreamId>,
}

/// The ID of a message of an order, by the hash of its ledger and its number in that. A runner publishes it, and after a fault the
/// sender does so again.
pub(crate) const fn repeatable_id(ledger: u64, number: u64) -> MessageId {
    (
        NodeTag(ledger),
        HAS_STREAM | REPEATABLE | number << u16::BITS | 1,
    )
}

/// Whether the message with this ID may be published twice.
pub(super) const fn is_repeatable(id: MessageId) -> bool {
    id.1 & REPEATABLE != 0
}

/// The stream of a connection, until this is dropped.
#[derive(Debug)]
pub struct MessageStream {
    /// The stream's ID.
    pub id: StreamId,
    of: Arc<Mutex<Streams>>,
}

impl MessageNumbers {
    /// The number of the next message that the running task publishes.
    pub(super) fn next(&self) -> u64 {
        let count = self.count.fetch_add(1, Ordering::Relaxed);
        HAS_STREAM | count << u16::BITS | u64::from(StreamId::current().0)
    }

    /// Beyond 65,535 open streams, it is the one without an order.
    pub(super) fn open(&self) -> MessageStream {
        let mut streams = lock(&self.streams);
        let id = streams.free.pop().or_else(|| {
            streams.opened = streams.opened.checked_add(1)?;
            Some(StreamId(streams.opened))
        });
        MessageStream {
            id: id.unwrap_or_default(),
            of: Arc::clone(&self.streams),
        }
    }
}

impl StreamId {
    /// The stream of the running task.
    pub(crate) fn current() -> Self {
        STREAM.try_with(|id| *id).unwrap_or_default()
    }

    /// The stream of a message with this number, if it has one.
    pub(super) fn of(number: u64) -> Option<Self> {
        let [.., high, low] = number.to_be_bytes();
        let id = u16::from_be_bytes([high, low]);
        (number & HAS_STREAM != 0 && id != 0).then_some(Self(id))
    }

    /// Puts the messages that some work publishes into this stream. It must publish one after the other.
    pub fn scope<F: Future>(self, work: F) -> TaskLocalFuture<Self, F> {
        STREAM.scope(self, work)
    }
}

impl Drop for MessageStream {
    fn drop(&mut self) {
        if self.id != StreamId::default() {
            lock(&self.of).free.push(self.id);
        }
    }
}

const HAS_STREAM: u64 = 1 << 63;
const REPEATABLE: u64 = 1 << 62;

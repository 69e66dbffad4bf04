//! The queues of messages that wait for clients.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use quorate_core::model::lock;
use quorate_env::ByteBudget;

/// Counts the messages that wait for clients.
pub(super) type Waiting = ByteBudget;

/// The sending end of a client's queue of messages.
#[derive(Debug, Clone)]
pub struct Mailbox(Arc<Queue>);

/// The receiving end of a client's queue of messages.
#[derive(Debug)]
pub struct Mail {
    queue: Arc<Queue>,
    messages: mpsc::UnboundedReceiver<Delivery>,
}

#[derive(Debug)]
struct Queue {
    /// Bounded by `bytes`.
    sender: mpsc::UnboundedSender<Delivery>,
    /// The bytes that wait in it.
    bytes: AtomicUsize,
    /// Since when `bytes` has been above the soft limit.
    over_soft: Mutex<Option<Instant>>,
    /// A message did not fit. No more messages are added.
    is_behind: AtomicBool,
    /// Disconnects the client.
    close: watch::Sender<bool>,
}

/// What a client receives.
#[derive(Debug, Clone)]
pub enum Delivery {
    /// A message on a channel.
    Message(Arc<Message>),
    /// A message on a channel that matches a pattern.
    Matched(Bytes, Arc<Message>),
    /// A message on a sharded channel.
    Sharded(Arc<Message>),
    /// A command of another client, for `MONITOR`.
    Seen(Arc<Line>),
}

/// A published message, shared by all its receivers.
#[derive(Debug)]
pub struct Message {
    /// The channel.
    pub channel: Bytes,
    /// The content.
    pub text: Bytes,
    waiting: Arc<Waiting>,
}

/// A command as `MONITOR` shows it, shared by all its receivers.
#[derive(Debug)]
pub struct Line {
    /// The line of text.
    pub text: String,
    waiting: Arc<Waiting>,
}

/// How much memory is left for waiting messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Room {
    Enough,
    /// Only clients with a short queue get more messages.
    Tight,
    /// Only clients whose queue is empty get more messages, and only short ones.
    None,
}

impl Room {
    const fn of(waiting: usize, limit: usize) -> Self {
        if waiting > 2 * limit {
            Self::None
        } else if waiting > limit {
            Self::Tight
        } else {
            Self::Enough
        }
    }
}

impl Mailbox {
    /// Creates the queue of a client. `close` disconnects the client when a message does not fit.
    pub fn new(close: watch::Sender<bool>) -> (Self, Mail) {
        let (sender, messages) = mpsc::unbounded_channel();
        let queue = Arc::new(Queue {
            sender,
            bytes: AtomicUsize::new(0),
            over_soft: Mutex::default(),
            is_behind: AtomicBool::new(false),
            close,
        });
        let mailbox = Self(Arc::clone(&queue));
        (mailbox, Mail { queue, messages })
    }

    /// Adds a message. Returns whether it was accepted. With `now`, the soft limit applies: the client is
    /// disconnected if it has been above that limit for too long.
    pub(super) fn send(&self, delivery: Delivery, room: Room, now: Option<Instant>) -> bool {
        let queue = &*self.0;
        if queue.is_behind.load(Ordering::Relaxed) {
            return false;
        }
        let bytes = delivery.bytes();
        let before = queue.bytes.fetch_add(bytes, Ordering::Relaxed);
        let is_late = now.is_some_and(|now| queue.is_late(before + bytes, now));
        let is_seen = matches!(delivery, Delivery::Seen(_));
        let bytes_max = if is_seen {
            MONITOR_BYTES_MAX
        } else {
            MAILBOX_BYTES_MAX
        };
        let fits = match room {
            Room::Enough => before == 0 || (!is_late && before + bytes <= bytes_max),
            Room::Tight => !is_seen && (before == 0 || before + bytes <= SHORT_QUEUE_BYTES),
            Room::None => before == 0 && !is_seen && bytes <= SHORT_BYTES_MAX,
        };
        if fits {
            return queue.sender.send(delivery).is_ok();
        }
        queue.bytes.fetch_sub(bytes, Ordering::Relaxed);
        if !is_seen {
            self.disconnect();
        }
        false
    }

    /// Disconnects the client, which does not read fast enough.
    pub(super) fn disconnect(&self) {
        self.0.is_behind.store(true, Ordering::Relaxed);
        self.0.close.send_replace(true);
    }

    /// How many bytes wait in it, and whether the client is being disconnected.
    pub(super) fn waiting(&self) -> (usize, bool) {
        let bytes = self.0.bytes.load(Ordering::Relaxed);
        (bytes, self.0.is_behind.load(Ordering::Relaxed))
    }
}

impl Mail {
    /// Waits for the next message. `None` if there will be no more.
    pub async fn next(&mut self) -> Option<Delivery> {
        let delivery = self.messages.recv().await?;
        Some(self.taken(delivery))
    }

    /// The next message if there is one already.
    pub fn take(&mut self) -> Option<Delivery> {
        let delivery = self.messages.try_recv().ok()?;
        Some(self.taken(delivery))
    }

    /// Whether a message did not fit.
    pub fn is_behind(&self) -> bool {
        self.queue.is_behind.load(Ordering::Relaxed)
    }

    fn taken(&self, delivery: Delivery) -> Delivery {
        let bytes = delivery.bytes();
        let before = self.queue.bytes.fetch_sub(bytes, Ordering::Relaxed);
        if before > MAILBOX_SOFT_BYTES && before - bytes <= MAILBOX_SOFT_BYTES {
            *self.queue.over_soft() = None;
        }
        delivery
    }
}

impl Queue {
    /// Whether the queue has been above the soft limit for too long.
    fn is_late(&self, bytes: usize, now: Instant) -> bool {
        if bytes <= MAILBOX_SOFT_BYTES {
            return false;
        }
        let since = *self.over_soft().get_or_insert(now);
        now.saturating_duration_since(since) > MAILBOX_SOFT_MAX
    }

    // std Mutex: never held across an await.
    fn over_soft(&self) -> MutexGuard<'_, Option<Instant>> {
        lock(&self.over_soft)
    }
}

impl Delivery {
    /// The bytes that the delivery takes in a queue.
    pub fn bytes(&self) -> usize {
        let bytes = match self {
            Self::Message(message) | Self::Sharded(message) => message.bytes(),
            Self::Matched(pattern, message) => pattern.len() + message.bytes(),
            Self::Seen(line) => line.bytes(),
        };
        bytes + size_of::<Self>()
    }
}

impl Message {
    /// Creates a message and counts it as waiting. Also returns how much memory was left before it.
    pub(super) fn new(channel: Bytes, text: Bytes, waiting: &Arc<Waiting>) -> (Arc<Self>, Room) {
        let message = Self {
            channel,
            text,
            waiting: Arc::clone(waiting),
        };
        let room = Room::of(waiting.add(message.bytes()), waiting.limit());
        (Arc::new(message), room)
    }

    fn bytes(&self) -> usize {
        self.channel.len() + self.text.len() + size_of::<Self>()
    }
}

impl Drop for Message {
    fn drop(&mut self) {
        self.waiting.release(self.bytes());
    }
}

impl Line {
    pub(super) fn new(text: String, waiting: &Arc<Waiting>) -> (Arc<Self>, Room) {
        let line = Self {
            text,
            waiting: Arc::clone(waiting),
        };
        let room = Room::of(waiting.add(line.bytes()), waiting.limit());
        (Arc::new(line), room)
    }

    fn bytes(&self) -> usize {
        self.text.capacity() + size_of::<Self>()
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        self.waiting.release(self.bytes());
    }
}

/// The maximum number of bytes that wait for one client: the hard limit of Redis for the class `pubsub`.
pub const MAILBOX_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The soft limit, also as in Redis. If more than this has been waiting for a client for longer than
/// [`MAILBOX_SOFT_MAX`], the next message disconnects it.
pub const MAILBOX_SOFT_BYTES: usize = 8 * 1024 * 1024;
/// See [`MAILBOX_SOFT_BYTES`].
pub const MAILBOX_SOFT_MAX: Duration = Duration::from_secs(60);
/// Bytes of messages that wait for all clients. A message for several clients counts once. Above this limit, the client
/// with the longest queue is disconnected, and only those with a short one get more messages; above twice the limit, only
/// clients with an empty queue, and only short messages.
pub const WAITING_BYTES_MAX: usize = 128 * 1024 * 1024;
/// A message up to this length is always accepted by an empty queue, whatever waits for other clients.
pub const SHORT_BYTES_MAX: usize = 4 * 1024;
/// A queue up to this length is short.
pub(super) const SHORT_QUEUE_BYTES: usize = 64 * 1024;
/// About one second of commands on a busy node. Lines that do not fit are dropped.
pub(super) const MONITOR_BYTES_MAX: usize = 1024 * 1024;

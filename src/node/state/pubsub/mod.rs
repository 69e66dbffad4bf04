//! Pub/sub: the subscriptions of this node's clients.
//!
//! A message is delivered to the clients that are subscribed when it is published, on every reachable node.
//! Messages are not stored. The bytes that wait for delivery are limited, per client and in total. As in
//! Redis, a client that does not read fast enough is disconnected.

mod arrivals;
pub mod interest;
mod key_events;
mod mailbox;
mod relaying;
mod relays;
mod streams;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::Instant;

use self::arrivals::Arrivals;
use self::interest::{ChannelFilter, FilterBit, FilterTicket, OwnInterest, PeerInterests};
pub use self::key_events::{Audience, KeyEvents};
pub use self::mailbox::{
    Delivery, Line, MAILBOX_BYTES_MAX, MAILBOX_SOFT_BYTES, MAILBOX_SOFT_MAX, Mail, Mailbox,
    Message, SHORT_BYTES_MAX, WAITING_BYTES_MAX,
};
use self::mailbox::{Room, SHORT_QUEUE_BYTES, Waiting};
use self::relays::Relays;
use self::streams::MessageNumbers;
pub(crate) use self::streams::repeatable_id;
pub use self::streams::{MessageStream, StreamId};
use quorate_command::{CHANNEL_BYTES_MAX, PATTERN_BYTES_MAX, Pattern};
pub use quorate_command::{EventClasses, KeyEvent};
use quorate_core::model::{
    ChannelKind, MemoryLimit, MemoryPart, MemoryShare, NodeTag, Published, lock, read_lock,
    write_lock,
};

/// The subscriptions, and the clients that run `MONITOR`.
#[derive(Debug)]
pub struct Channels {
    /// Locked for reading to publish, and for writing to subscribe. Not locked while messages are delivered.
    listeners: RwLock<Listeners>,
    /// The number of clients that run `MONITOR`, to check without a lock whether there are any.
    monitors: AtomicUsize,
    waiting: Arc<Waiting>,
    subscriptions_max: MemoryPart,
    key_events: KeyEvents,
    peer_interests: Mutex<PeerInterests>,
    numbers: MessageNumbers,
    arrivals: Mutex<Arrivals>,
    relays: watch::Sender<Relays>,
}

/// What a client subscribes to.
#[derive(Debug, Clone, Copy)]
pub struct Channel<'a> {
    /// A channel, a sharded channel or a pattern.
    pub kind: ChannelKind,
    /// The channel's name, or the pattern.
    pub name: &'a [u8],
}

#[derive(Debug, Default)]
struct Listeners {
    channels: Names,
    patterns: Names,
    shards: Names,
    interest: OwnInterest,
    /// The compiled patterns.
    compiled: BTreeMap<Bytes, Arc<Pattern>>,
    /// A snapshot of `compiled`, so that publishers can match without the lock. Empty after a change.
    snapshot: OnceLock<Snapshot>,
    monitors: BTreeMap<u64, Mailbox>,
    clients: BTreeMap<u64, Subscribed>,
    /// The memory of all subscriptions.
    bytes: usize,
    /// The maximum number of steps to match all patterns against a channel.
    steps: usize,
}

/// The subscribers of each channel or pattern, by client.
type Names = BTreeMap<Bytes, BTreeMap<u64, Mailbox>>;

type Snapshot = Arc<[(Bytes, Arc<Pattern>)]>;

/// The subscriptions of one client.
#[derive(Debug, Default)]
struct Subscribed {
    channels: BTreeSet<Bytes>,
    patterns: BTreeSet<Bytes>,
    shards: BTreeSet<Bytes>,
    bytes: usize,
    /// The maximum number of steps to match its patterns against a channel.
    steps: usize,
    mailbox: Option<Mailbox>,
}

/// How many subscriptions a client has. In replies, Redis counts channels and patterns together, and sharded channels
/// by themselves.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Subscriptions {
    /// To channels.
    pub channels: usize,
    /// To patterns.
    pub patterns: usize,
    /// To sharded channels.
    pub shards: usize,
}

impl Subscriptions {
    /// Whether there is one.
    #[must_use]
    pub const fn any(self) -> bool {
        self.all() > 0
    }

    /// The total number of subscriptions to channels, patterns and sharded channels.
    #[must_use]
    pub(crate) const fn all(self) -> usize {
        self.channels + self.patterns + self.shards
    }

    /// The number that a client gets in the reply when it subscribes to a channel of this kind.
    #[must_use]
    pub const fn with(self, kind: ChannelKind) -> usize {
        match kind {
            ChannelKind::Channel | ChannelKind::Pattern => self.channels + self.patterns,
            ChannelKind::Shard => self.shards,
        }
    }
}

/// Why a client cannot subscribe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum SubscribeError {
    /// The name of the channel or pattern is too long.
    #[error(
        "ERR a channel has at most {CHANNEL_BYTES_MAX} bytes and a pattern {PATTERN_BYTES_MAX}"
    )]
    TooLong,
    /// The client has too many subscriptions.
    #[error("ERR this client listens to too many channels for max_memory, or to too many patterns")]
    TooMany,
    /// All clients together have too many subscriptions.
    #[error("ERR the clients of this node listen to too many channels")]
    NodeFull,
    /// Too many clients run `MONITOR`. Each of them gets every command.
    #[error("ERR at most {MONITORS_MAX} clients monitor a node")]
    Monitors,
}

impl Default for Channels {
    fn default() -> Self {
        Self::new(&Arc::default())
    }
}

impl Channels {
    /// Starts without subscriptions. Subscriptions and their messages may use a part of this limit.
    #[must_use]
    pub fn new(limit: &Arc<MemoryLimit>) -> Self {
        Self {
            listeners: RwLock::default(),
            monitors: AtomicUsize::new(0),
            waiting: Arc::new(Waiting::new(MemoryPart::new(
                limit,
                MemoryShare::Messages,
                WAITING_BYTES_MAX,
            ))),
            subscriptions_max: MemoryPart::new(
                limit,
                MemoryShare::Subscriptions,
                SUBSCRIPTION_BYTES_MAX,
            ),
            key_events: KeyEvents::default(),
            peer_interests: Mutex::default(),
            numbers: MessageNumbers::default(),
            arrivals: Mutex::default(),
            relays: watch::Sender::default(),
        }
    }

    /// The events of keys, which become messages.
    #[must_use]
    pub const fn key_events(&self) -> &KeyEvents {
        &self.key_events
    }

    /// The memory of subscriptions and of messages that subscribers have not received yet, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let subscriptions = self.listeners().bytes;
        (subscriptions + self.waiting.bytes()) as u64
    }

    /// Delivers a message to the subscribers on this node. Returns how many there are. The channel may be a sharded
    /// one, but not a pattern.
    pub fn publish(&self, kind: ChannelKind, channel: &Bytes, text: &Bytes, now: Instant) -> usize {
        let to = self.mailboxes(kind, channel);
        let is_sharded = kind == ChannelKind::Shard;
        if to.is_empty() {
            return 0;
        }
        let (message, room) = Message::new(channel.clone(), text.clone(), &self.waiting);
        if room != Room::Enough {
            self.disconnect_slowest();
        }
        let sent = to.into_iter().filter(|(pattern, mailbox)| {
            let message = Arc::clone(&message);
            mailbox.send(
                match pattern {
                    None if is_sharded => Delivery::Sharded(message),
                    None => Delivery::Message(message),
                    Some(pattern) => Delivery::Matched(pattern.clone(), message),
                },
                room,
                Some(now),
            )
        });
        sent.count()
    }

    /// Delivers a short message to one client. Returns whether it has subscribed to the channel, or to a pattern for it.
    pub fn publish_to(&self, client: u64, channel: &Bytes, text: &Bytes, now: Instant) -> bool {
        let listeners = self.listeners();
        let Some(subscribed) = listeners.clients.get(&client) else {
            return false;
        };
        let Some(mailbox) = &subscribed.mailbox else {
            return false;
        };
        let (message, room) = Message::new(channel.clone(), text.clone(), &self.waiting);
        let matches = |pattern: &&Bytes| {
            listeners
                .compiled
                .get(*pattern)
                .is_some_and(|compiled| compiled.matches(channel))
        };
        let matched = subscribed.patterns.iter().filter(matches);
        let deliveries =
            matched.map(|pattern| Delivery::Matched(pattern.clone(), Arc::clone(&message)));
        let named = subscribed
            .channels
            .contains(channel)
            .then(|| Delivery::Message(Arc::clone(&message)));
        let sent = named
            .into_iter()
            .chain(deliveries)
            .map(|delivery| mailbox.send(delivery, room, Some(now)));
        sent.filter(|is_sent| *is_sent).count() > 0
    }

    /// How many clients of this node would receive a message.
    pub(crate) fn receivers(&self, message: &Published) -> usize {
        self.mailboxes(message.kind, &message.channel).len()
    }

    /// Counts the receivers of a message, and delivers it unless it is a probe.
    pub fn reach(&self, message: &Published, is_probe: bool, now: Instant) -> usize {
        if is_probe {
            self.receivers(message)
        } else {
            self.publish(message.kind, &message.channel, &message.text, now)
        }
    }

    /// The subscribers of a channel, each with the pattern that matched, if any.
    fn mailboxes(&self, kind: ChannelKind, channel: &Bytes) -> Vec<(Option<Bytes>, Mailbox)> {
        if channel.len() > CHANNEL_BYTES_MAX {
            // Nobody can subscribe to it, and matching it against all patterns would take long.
            return Vec::new();
        }
        if kind == ChannelKind::Shard {
            self.listeners().of_shard(channel)
        } else {
            let patterns = self.listeners().snapshot();
            // Without the lock, because this takes a while.
            let matched = patterns
                .iter()
                .filter(|(_, compiled)| compiled.matches(channel));
            let matched: Vec<&Bytes> = matched.map(|(pattern, _)| pattern).collect();
            self.listeners().of_message(channel, &matched)
        }
    }

    /// Disconnects the client with the longest queue, unless another one is being disconnected.
    fn disconnect_slowest(&self) {
        let listeners = self.listeners();
        let clients = listeners.clients.values();
        let mailboxes = clients.filter_map(|client| client.mailbox.as_ref());
        let mut slowest = (SHORT_QUEUE_BYTES, None);
        for mailbox in mailboxes {
            match mailbox.waiting() {
                (1.., true) => return,
                (bytes, _) if bytes > slowest.0 => slowest = (bytes, Some(mailbox)),
                _ => {}
            }
        }
        if let Some(slowest) = slowest.1 {
            slowest.disconnect();
        }
    }

    /// Subscribes a client to a channel or pattern. Returns the number of its subscriptions: see
    /// [`Self::subscriptions`].
    pub fn listen(
        &self,
        client: u64,
        Channel { kind, name }: Channel<'_>,
        mailbox: &Mailbox,
    ) -> Result<usize, SubscribeError> {
        let is_pattern = kind == ChannelKind::Pattern;
        let bytes_max = match is_pattern {
            true => PATTERN_BYTES_MAX,
            false => CHANNEL_BYTES_MAX,
        };
        if name.len() > bytes_max {
            return Err(SubscribeError::TooLong);
        }
        let compiled = match is_pattern {
            true => Some(Pattern::new(name).map_err(|_| SubscribeError::TooLong)?),
            false => None,
        };
        let Cost { bytes, steps } = Cost::of(name, compiled.as_ref());
        let mut listeners = self.listeners_mut();
        let listeners = &mut *listeners;
        let subscribed = listeners.clients.entry(client).or_default();
        if subscribed.of(kind).contains(name) {
            return Ok(subscribed.count().with(kind));
        }
        if subscribed.bytes + bytes > self.subscriptions_max.bytes() / 8 * CLIENT_EIGHTHS
            || subscribed.steps + steps > CLIENT_STEPS_MAX
        {
            return Err(SubscribeError::TooMany);
        }
        let is_new = compiled.is_some() && !listeners.compiled.contains_key(name);
        let new_steps = if is_new { steps } else { 0 };
        if listeners.bytes + bytes > self.subscriptions_max.bytes()
            || listeners.steps + new_steps > STEPS_MAX
        {
            return Err(SubscribeError::NodeFull);
        }
        let name = Bytes::copy_from_slice(name);
        subscribed.of(kind).insert(name.clone());
        subscribed.mailbox.get_or_insert_with(|| mailbox.clone());
        subscribed.bytes += bytes;
        subscribed.steps += steps;
        listeners.bytes += bytes;
        listeners.steps += new_steps;
        let count = subscribed.count().with(kind);
        if !listeners.all(kind).contains_key(&name) {
            listeners
                .interest
                .add(FilterBit::of(kind, &name, compiled.as_ref()));
        }
        if let Some(compiled) = compiled.filter(|_| is_new) {
            listeners.compiled.insert(name.clone(), Arc::new(compiled));
            listeners.snapshot = OnceLock::new();
        }
        let clients = listeners.of(kind).entry(name).or_default();
        clients.insert(client, mailbox.clone());
        Ok(count)
    }

    /// Unsubscribes a client from a channel or pattern. Returns the number of its remaining subscriptions: see
    /// [`Self::subscriptions`].
    pub fn leave(&self, client: u64, Channel { kind, name }: Channel<'_>) -> usize {
        let mut listeners = self.listeners_mut();
        let listeners = &mut *listeners;
        let Some(subscribed) = listeners.clients.get_mut(&client) else {
            return 0;
        };
        if subscribed.of(kind).remove(name) {
            let is_pattern = kind == ChannelKind::Pattern;
            let compiled = listeners.compiled.get(name).filter(|_| is_pattern);
            let Cost { bytes, steps } = Cost::of(name, compiled.map(Arc::as_ref));
            subscribed.bytes -= bytes;
            subscribed.steps -= steps;
            listeners.bytes -= bytes;
            listeners.remove(client, name, kind);
        }
        let subscribed = listeners.clients.get(&client);
        subscribed.map_or_default(|subscribed| subscribed.count().with(kind))
    }

    /// The channels of one kind, or the patterns, that a client is subscribed to.
    pub fn of_client(&self, client: u64, kind: ChannelKind) -> Vec<Bytes> {
        let listeners = self.listeners();
        let subscribed = listeners.clients.get(&client);
        let of = subscribed.map(|subscribed| match kind {
            ChannelKind::Channel => &subscribed.channels,
            ChannelKind::Pattern => &subscribed.patterns,
            ChannelKind::Shard => &subscribed.shards,
        });
        of.into_iter().flatten().cloned().collect()
    }

    /// To how many channels, patterns and sharded channels a client is subscribed.
    pub fn subscriptions(&self, client: u64) -> Subscriptions {
        let listeners = self.listeners();
        let subscribed = listeners.clients.get(&client);
        subscribed.map_or_default(Subscribed::count)
    }

    /// How many channels, patterns and sharded channels have subscribers, and how many clients these are.
    pub fn totals(&self) -> (Subscriptions, usize) {
        let listeners = read_lock(&self.listeners);
        let names = Subscriptions {
            channels: listeners.channels.len(),
            patterns: listeners.patterns.len(),
            shards: listeners.shards.len(),
        };
        let listens = |subscribed: &&Subscribed| {
            subscribed.channels.len() + subscribed.patterns.len() + subscribed.shards.len() > 0
        };
        (names, listeners.clients.values().filter(listens).count())
    }

    /// Removes a client that has disconnected.
    pub fn forget(&self, client: u64) {
        let mut listeners = self.listeners_mut();
        let Some(subscribed) = listeners.clients.remove(&client) else {
            let was_monitor = listeners.monitors.remove(&client).is_some();
            if was_monitor {
                self.count_monitors(&listeners);
            }
            return;
        };
        listeners.bytes -= subscribed.bytes;
        for (names, kind) in [
            (subscribed.channels, ChannelKind::Channel),
            (subscribed.patterns, ChannelKind::Pattern),
            (subscribed.shards, ChannelKind::Shard),
        ] {
            for name in names {
                listeners.remove(client, &name, kind);
            }
        }
        listeners.monitors.remove(&client);
        self.count_monitors(&listeners);
    }

    /// Adds the channels that have subscribers and match `pattern` to `names`, beginning after `behind`; or the patterns
    /// that have subscribers. Examines and returns a limited number, because it holds the lock. Returns where to
    /// continue if there are more.
    pub fn names(
        &self,
        kind: ChannelKind,
        pattern: &Pattern,
        behind: Option<&[u8]>,
        names: &mut Vec<Bytes>,
    ) -> Option<Bytes> {
        let listeners = self.listeners();
        let of = listeners.all(kind);
        if let Some(exact) = pattern.exact() {
            let found = of.get_key_value(exact);
            names.extend(found.map(|(name, _)| name.clone()));
            return None;
        }
        let prefix = pattern.prefix();
        let from = match behind {
            Some(behind) => Bound::Excluded(behind),
            None => Bound::Included(prefix),
        };
        let mut steps = 0;
        let mut bytes = 0;
        let channels = of.range::<[u8], _>((from, Bound::Unbounded));
        for (name, _) in channels.take_while(|(name, _)| name.starts_with(prefix)) {
            if pattern.matches_counted(name, &mut steps) {
                names.push(name.clone());
                bytes += name.len();
            }
            if steps >= NAMES_STEPS_MAX || bytes >= NAMES_BYTES_MAX {
                return Some(name.clone());
            }
        }
        None
    }

    /// The number of subscribers of a channel.
    pub fn count(&self, kind: ChannelKind, channel: &[u8]) -> usize {
        let listeners = self.listeners();
        listeners
            .all(kind)
            .get(channel)
            .map_or_default(BTreeMap::len)
    }

    /// Issues the filter of this node's subscriptions to a peer.
    pub fn issue_filter(&self, peer: NodeTag) -> ChannelFilter {
        self.listeners_mut().interest.issue(peer)
    }

    /// The issued filters that must be recalled before a subscription is confirmed.
    pub(crate) fn outdated_filters(&self) -> Vec<FilterTicket> {
        self.listeners().interest.outdated()
    }

    /// Notes that a peer no longer uses a filter that was issued to it.
    pub(crate) fn on_filter_recalled(&self, ticket: FilterTicket) {
        self.listeners_mut().interest.on_recalled(ticket);
    }

    /// The filters of the peers.
    pub fn peer_interests(&self) -> MutexGuard<'_, PeerInterests> {
        lock(&self.peer_interests)
    }

    /// Starts `MONITOR` for a client.
    pub fn monitor(&self, client: u64, mailbox: &Mailbox) -> Result<(), SubscribeError> {
        let mut listeners = self.listeners_mut();
        let is_full = listeners.monitors.len() >= MONITORS_MAX;
        if is_full && !listeners.monitors.contains_key(&client) {
            return Err(SubscribeError::Monitors);
        }
        listeners.monitors.insert(client, mailbox.clone());
        self.count_monitors(&listeners);
        Ok(())
    }

    /// Whether any client runs `MONITOR`.
    pub fn is_monitored(&self) -> bool {
        self.monitors.load(Ordering::Relaxed) > 0
    }

    /// Sends a command to the clients that run `MONITOR`. Lines that do not fit into their queues are dropped.
    pub fn show(&self, line: String) {
        let (line, room) = Line::new(line, &self.waiting);
        let monitors: Vec<Mailbox> = self.listeners().monitors.values().cloned().collect();
        for mailbox in monitors {
            mailbox.send(Delivery::Seen(Arc::clone(&line)), room, None);
        }
    }

    fn count_monitors(&self, listeners: &Listeners) {
        self.monitors
            .store(listeners.monitors.len(), Ordering::Relaxed);
    }

    // std RwLock: never held across an await.
    fn listeners(&self) -> RwLockReadGuard<'_, Listeners> {
        read_lock(&self.listeners)
    }

    fn listeners_mut(&self) -> RwLockWriteGuard<'_, Listeners> {
        write_lock(&self.listeners)
    }
}

impl Listeners {
    const fn all(&self, kind: ChannelKind) -> &Names {
        match kind {
            ChannelKind::Channel => &self.channels,
            ChannelKind::Pattern => &self.patterns,
            ChannelKind::Shard => &self.shards,
        }
    }

    const fn of(&mut self, kind: ChannelKind) -> &mut Names {
        match kind {
            ChannelKind::Channel => &mut self.channels,
            ChannelKind::Pattern => &mut self.patterns,
            ChannelKind::Shard => &mut self.shards,
        }
    }

    /// The subscribers of a sharded channel.
    fn of_shard(&self, channel: &Bytes) -> Vec<(Option<Bytes>, Mailbox)> {
        let clients = self.shards.get(channel).into_iter();
        clients
            .flat_map(|clients| clients.values().map(|to| (None, to.clone())))
            .collect()
    }

    /// The subscribers of a channel, each with the pattern that matched, if any.
    fn of_message(&self, channel: &Bytes, matched: &[&Bytes]) -> Vec<(Option<Bytes>, Mailbox)> {
        let clients = self.channels.get(channel).into_iter();
        let named = clients.flat_map(|clients| clients.values().map(|to| (None, to.clone())));
        // A pattern may have lost its last subscriber since it was matched.
        let patterns = matched
            .iter()
            .filter_map(|pattern| self.patterns.get_key_value(*pattern));
        let matched = patterns.flat_map(|(pattern, clients)| {
            clients
                .values()
                .map(|to| (Some(pattern.clone()), to.clone()))
        });
        named.chain(matched).collect()
    }

    fn snapshot(&self) -> Snapshot {
        let patterns = self.compiled.iter();
        let all = || {
            patterns
                .map(|(pattern, c)| (pattern.clone(), Arc::clone(c)))
                .collect()
        };
        Arc::clone(self.snapshot.get_or_init(all))
    }

    fn remove(&mut self, client: u64, name: &[u8], kind: ChannelKind) {
        let of = self.of(kind);
        if let Some(clients) = of.get_mut(name) {
            clients.remove(&client);
            if clients.is_empty() {
                of.remove(name);
                let compiled = self
                    .compiled
                    .get(name)
                    .filter(|_| kind == ChannelKind::Pattern);
                self.interest
                    .remove(FilterBit::of(kind, name, compiled.map(Arc::as_ref)));
                if kind == ChannelKind::Pattern
                    && let Some(compiled) = self.compiled.remove(name)
                {
                    self.steps -= Cost::of(name, Some(&compiled)).steps;
                    self.snapshot = OnceLock::new();
                }
            }
        }
    }
}

/// The cost of a subscription.
struct Cost {
    bytes: usize,
    steps: usize,
}

impl Cost {
    fn of(name: &[u8], compiled: Option<&Pattern>) -> Self {
        Self {
            bytes: name.len() + SUBSCRIPTION_BYTES + compiled.map_or_default(Pattern::memory),
            steps: compiled.map_or_default(|compiled| compiled.steps_max(CHANNEL_BYTES_MAX)),
        }
    }
}

impl Subscribed {
    const fn of(&mut self, kind: ChannelKind) -> &mut BTreeSet<Bytes> {
        match kind {
            ChannelKind::Channel => &mut self.channels,
            ChannelKind::Pattern => &mut self.patterns,
            ChannelKind::Shard => &mut self.shards,
        }
    }

    fn count(&self) -> Subscriptions {
        Subscriptions {
            channels: self.channels.len(),
            patterns: self.patterns.len(),
            shards: self.shards.len(),
        }
    }
}

/// The maximum memory for all subscriptions of a node.
pub const SUBSCRIPTION_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// One client leaves some of that to the others.
const CLIENT_EIGHTHS: usize = 7;
/// The memory that the maps take for each subscription.
const SUBSCRIPTION_BYTES: usize = 256;
const MONITORS_MAX: usize = 16;
/// About a millisecond to match the longest channel name. Enough for a thousand patterns like `*news*`, or more
/// than ten thousand like `news:*`.
const STEPS_MAX: usize = 1024 * 1024;
/// One client cannot use up the limit for all.
const CLIENT_STEPS_MAX: usize = STEPS_MAX / 4;
/// Matching steps while the lock is held, when channels are listed.
const NAMES_STEPS_MAX: usize = 100_000;
/// Names that are listed together: they fit into a frame between nodes.
const NAMES_BYTES_MAX: usize = 1024 * 1024;

#[cfg(test)]
mod tests;

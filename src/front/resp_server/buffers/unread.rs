//! Memory of long replies until their clients have read them, for all clients together.
//!
//! Room for a long value is reserved before the value is read from the ring. If there is none, the client waits and
//! its reply is produced later. While clients wait, those that hold room and have read nothing for some seconds are
//! disconnected, the longest idle first. A client that reads, however slowly, is never disconnected.
//!
//! If the length of a reply is not known in advance, no room is reserved for it. It is counted when its client reads
//! it more slowly than it is sent. There is as much room again for such replies; beyond that, further ones are held
//! back, and clients that have read nothing for a second are disconnected.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::resp_server::clients::Client;
use quorate_core::model::{MemoryLimit, MemoryPart, MemoryShare, lock};
use quorate_env::Clock;
use quorate_net::LARGE_BYTES;

/// The room for long replies.
#[derive(Debug)]
pub(crate) struct Unread {
    rooms: Mutex<Rooms>,
    /// Whether the replies without reserved room exceed their limit.
    is_overdrawn: AtomicBool,
    /// Limit for the reserved room, and again for the rest.
    limit: MemoryPart,
    /// A reply up to this length only waits if there is no room of either kind, so that clients with long values do
    /// not delay the others.
    short_bytes_max: usize,
}

#[derive(Debug, Default)]
struct Rooms {
    held: BTreeMap<u64, Held>,
    /// The clients that wait for room, in order of arrival.
    waiting: VecDeque<Waiting>,
    reserved_bytes: usize,
    other_bytes: usize,
    last: u64,
    /// The time of the last search for clients to disconnect.
    looked: Option<Instant>,
}

#[derive(Debug)]
struct Held {
    client: Arc<Client>,
    bytes: usize,
    is_reserved: bool,
    /// Since when the client has been reading more slowly than the reply is sent.
    slow_since: Option<Instant>,
    /// When the client last read something; `None`: nothing waits for it now.
    read_last: Option<Instant>,
    is_closed: bool,
}

#[derive(Debug)]
struct Waiting {
    client: Arc<Client>,
    bytes: usize,
    grant: oneshot::Sender<Reserved>,
}

/// Room that one client has, until this is dropped.
pub(crate) struct Reserved {
    unread: Arc<Unread>,
    number: u64,
}

impl Unread {
    /// Creates the room as a share of the node's memory limit.
    pub(crate) fn new(limit: &Arc<MemoryLimit>) -> Self {
        let limit = MemoryPart::new(limit, MemoryShare::Replies, UNREAD_BYTES_MAX / 2);
        Self::with(limit, LARGE_BYTES)
    }

    fn with(limit: MemoryPart, short_bytes_max: usize) -> Self {
        Self {
            rooms: Mutex::default(),
            is_overdrawn: AtomicBool::new(false),
            limit,
            short_bytes_max,
        }
    }

    /// Waits for room for so many bytes. A reply of any length gets room if no other has any.
    pub(crate) async fn reserve(
        self: &Arc<Self>,
        client: &Arc<Client>,
        bytes: usize,
        clock: &dyn Clock,
    ) -> Reserved {
        let (grant, mut granted) = oneshot::channel();
        let missed = {
            let mut rooms = self.rooms();
            if bytes <= self.short_bytes_max && rooms.other_bytes + bytes <= self.limit.bytes() {
                return self.take(&mut rooms, client, bytes, false);
            }
            let client = Arc::clone(client);
            rooms.waiting.push_back(Waiting {
                client,
                bytes,
                grant,
            });
            self.grant(&mut rooms)
        };
        drop(missed);
        loop {
            match timeout(LOOK_INTERVAL, &mut granted).await {
                Ok(Ok(reserved)) => return reserved,
                // The sender is never dropped unused.
                Ok(Err(_dropped)) => return self.hold(client, bytes),
                Err(_elapsed) => self.make_room(clock.monotonic()),
            }
        }
    }

    /// Counts a reply that exists already.
    pub(crate) fn hold(self: &Arc<Self>, client: &Arc<Client>, bytes: usize) -> Reserved {
        self.take(&mut self.rooms(), client, bytes, false)
    }

    pub(super) fn is_overdrawn(&self) -> bool {
        self.is_overdrawn.load(Ordering::Relaxed)
    }

    /// Waits until the replies without reserved room are within their limit, or only clients that read are left.
    pub(super) async fn await_room(&self, clock: &dyn Clock) {
        let end = clock.monotonic() + OVERDRAWN_IDLE_MIN + LOOK_INTERVAL;
        loop {
            self.check_others(&mut self.rooms(), clock.monotonic());
            if !self.is_overdrawn() || clock.monotonic() >= end {
                return;
            }
            tokio::time::sleep(LOOK_INTERVAL / 10).await;
        }
    }

    /// Disconnects idle clients if the replies without reserved room exceed their limit. One reply may have any length.
    fn check_others(&self, rooms: &mut Rooms, now: Instant) {
        let lengths = rooms
            .held
            .values()
            .filter(|held| !held.is_reserved)
            .map(|held| held.bytes);
        let allowed = self.limit.bytes();
        let longest = (rooms.other_bytes > allowed)
            .then(|| lengths.max())
            .flatten();
        let rest = longest.map_or_default(|longest| rooms.other_bytes - longest);
        self.is_overdrawn.store(rest > allowed, Ordering::Relaxed);
        if rest > 0 {
            rooms.close(false, allowed, OVERDRAWN_IDLE_MIN, now);
        }
    }

    fn take(
        self: &Arc<Self>,
        rooms: &mut Rooms,
        client: &Arc<Client>,
        bytes: usize,
        is_reserved: bool,
    ) -> Reserved {
        rooms.last += 1;
        *rooms.bytes(is_reserved) += bytes;
        let held = Held {
            client: Arc::clone(client),
            bytes,
            is_reserved,
            slow_since: None,
            read_last: None,
            is_closed: false,
        };
        rooms.held.insert(rooms.last, held);
        Reserved {
            unread: Arc::clone(self),
            number: rooms.last,
        }
    }

    /// Gives room to waiting clients, in their order. Returns the room of clients that no longer wait: the caller must
    /// drop it without the lock.
    fn grant(self: &Arc<Self>, rooms: &mut Rooms) -> Vec<Reserved> {
        let mut missed = Vec::new();
        while let Some(first) = rooms.waiting.front() {
            let fits = rooms.reserved_bytes == 0
                || rooms.reserved_bytes.saturating_add(first.bytes) <= self.limit.bytes();
            if !fits && !first.grant.is_closed() {
                break;
            }
            let Some(first) = rooms.waiting.pop_front() else {
                break;
            };
            if first.grant.is_closed() {
                continue;
            }
            let reserved = self.take(rooms, &first.client, first.bytes, true);
            missed.extend(first.grant.send(reserved).err());
        }
        missed
    }

    /// Disconnects clients to make room for the first one that waits.
    fn make_room(self: &Arc<Self>, now: Instant) {
        let mut rooms = self.rooms();
        let looked = rooms.looked.replace(now);
        // One waiting client does this for all.
        if looked.is_some_and(|looked| now.saturating_duration_since(looked) < LOOK_INTERVAL / 2) {
            rooms.looked = looked;
            return;
        }
        // Clients that no longer wait need no room: remove them first.
        let missed = self.grant(&mut rooms);
        if let Some(first) = rooms.waiting.front() {
            let limit = self.limit.bytes();
            let allowed = limit - first.bytes.min(limit);
            rooms.close(true, allowed, IDLE_MIN, now);
            rooms.set_aside_slow(limit, now);
        }
        drop(rooms);
        drop(missed);
    }

    /// The memory of all replies that are not read yet.
    pub(crate) fn bytes(&self) -> usize {
        let rooms = self.rooms();
        rooms.reserved_bytes + rooms.other_bytes
    }

    fn rooms(&self) -> MutexGuard<'_, Rooms> {
        // std Mutex: never held across an await.
        lock(&self.rooms)
    }
}

impl Rooms {
    /// Moves the replies of slow readers out of the reserved room, as far as the other room takes them.
    fn set_aside_slow(&mut self, limit: usize, now: Instant) {
        for held in self
            .held
            .values_mut()
            .filter(|held| held.is_reserved && !held.is_closed)
        {
            let is_slow = held
                .slow_since
                .is_some_and(|since| now >= since + 2 * IDLE_MIN);
            if is_slow && (self.other_bytes == 0 || self.other_bytes + held.bytes <= limit) {
                held.is_reserved = false;
                self.reserved_bytes -= held.bytes;
                self.other_bytes += held.bytes;
            }
        }
    }

    const fn bytes(&mut self, is_reserved: bool) -> &mut usize {
        match is_reserved {
            true => &mut self.reserved_bytes,
            false => &mut self.other_bytes,
        }
    }

    /// Disconnects clients until the others of this kind hold no more than is allowed. Only those go that have read
    /// nothing for `idle_min`, the longest idle first.
    fn close(&mut self, is_reserved: bool, allowed: usize, idle_min: Duration, now: Instant) {
        let of_kind = |held: &&mut Held| held.is_reserved == is_reserved && !held.is_closed;
        let mut left = 0;
        let mut first: Vec<(Instant, &mut Held)> = Vec::new();
        for held in self.held.values_mut().filter(of_kind) {
            left += held.bytes;
            if let Some(since) = held.read_last.filter(|since| now >= *since + idle_min) {
                first.push((since, held));
            }
        }
        first.sort_by_key(|(since, _)| *since);
        for (_, held) in first {
            if left <= allowed {
                break;
            }
            left -= held.bytes;
            held.is_closed = true;
            warn!(
                client = held.client.address(),
                bytes = held.bytes,
                "closed a client that does not read its replies: others need the memory"
            );
            held.client.kill();
        }
    }
}

impl Reserved {
    /// Records a wait for the client. `has_read`: whether it has read anything since the last one.
    pub(super) fn on_slow(&self, has_read: bool, now: Instant) {
        let mut rooms = self.unread.rooms();
        let rooms = &mut *rooms;

        let Some(held) = rooms.held.get_mut(&self.number) else {
            return;
        };
        held.slow_since = held.slow_since.or(Some(now));
        if has_read || held.read_last.is_none() {
            held.read_last = Some(now);
        }
        self.unread.check_others(rooms, now);
    }

    /// Records that the client has read all that was sent.
    pub(super) fn on_read(&self) {
        if let Some(held) = self.unread.rooms().held.get_mut(&self.number) {
            held.read_last = None;
        }
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        let missed = {
            let mut rooms = self.unread.rooms();
            if let Some(held) = rooms.held.remove(&self.number) {
                *rooms.bytes(held.is_reserved) -= held.bytes;
            }
            self.unread.grant(&mut rooms)
        };
        drop(missed);
    }
}

impl fmt::Debug for Reserved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reserved").finish_non_exhaustive()
    }
}

/// The memory limit for the long replies of all clients: one half for reserved room, the other for the rest.
pub const UNREAD_BYTES_MAX: usize = 256 * 1024 * 1024;
/// A client that reads nothing for so long may be disconnected if others wait. Only links below 13 KB/s need longer for
/// 64 KiB (see `UNSENT_BYTES_MAX`).
const IDLE_MIN: Duration = Duration::from_secs(5);
/// Replaces [`IDLE_MIN`] while the replies without reserved room exceed their limit.
const OVERDRAWN_IDLE_MIN: Duration = Duration::from_secs(1);
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp_server::clients::Clients;
    use quorate_core::model::Millis;
    use quorate_env::SystemClock;

    struct Server {
        unread: Arc<Unread>,
        clients: Clients,
    }

    fn server(bytes_max: usize) -> Server {
        Server {
            unread: Arc::new(Unread::with(
                MemoryPart::new(&Arc::default(), MemoryShare::Plans, bytes_max),
                0,
            )),
            clients: Clients::default(),
        }
    }

    impl Server {
        fn client(&self) -> Arc<Client> {
            self.clients
                .register("a".to_owned(), "b".to_owned(), Millis(0))
        }

        async fn reserve(&self, client: &Arc<Client>, bytes: usize) -> Reserved {
            self.unread.reserve(client, bytes, &SystemClock).await
        }
    }

    fn is_closed(client: &Client) -> bool {
        *client.killed().borrow()
    }

    /// The client with the oldest read used to be closed, even if all clients were reading.
    #[tokio::test(start_paused = true)]
    async fn a_new_client_waits_and_a_reading_one_is_not_closed() {
        let server = server(100);
        let steady = server.client();
        let idle = server.client();
        let late = server.client();
        let of_steady = server.reserve(&steady, 50).await;
        let of_idle = server.reserve(&idle, 50).await;
        let begun = SystemClock.monotonic();
        of_steady.on_slow(true, begun);
        of_idle.on_slow(true, begun + Duration::from_secs(1));
        let reading = async {
            while !is_closed(&idle) {
                tokio::time::sleep(Duration::from_secs(1)).await;
                of_steady.on_slow(true, SystemClock.monotonic());
            }
            assert!(!is_closed(&steady) && !is_closed(&late));
            drop(of_idle);
        };
        let (of_late, ()) = tokio::join!(server.reserve(&late, 50), reading);
        let waited = SystemClock.monotonic() - begun;
        assert!(waited >= IDLE_MIN && waited < 2 * IDLE_MIN, "{waited:?}");
        assert!(!is_closed(&steady));
        drop((of_steady, of_late));
        let rooms = server.unread.rooms();
        assert_eq!((rooms.reserved_bytes, rooms.held.len()), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn room_is_given_in_order_and_not_to_clients_that_are_gone() {
        let server = server(100);
        let client = server.client();
        let first = server.reserve(&client, 80).await;
        // More than the limit: it only gets room when no other reply has any.
        let mut large = Box::pin(server.reserve(&client, 1_000));
        let mut gone = Box::pin(server.reserve(&client, 10));
        let mut small = Box::pin(server.reserve(&client, 10));
        for waiting in [&mut large, &mut gone, &mut small] {
            assert!(timeout(Duration::ZERO, waiting).await.is_err());
        }
        drop(gone);
        drop(first);
        let large = large.await;
        assert!(timeout(Duration::ZERO, &mut small).await.is_err());
        drop(large);
        drop(small.await);
        assert!(!is_closed(&client));
        assert_eq!(server.unread.rooms().reserved_bytes, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_trickle_does_not_keep_room_for_ever() {
        let server = server(100);
        let trickle = server.client();
        let late = server.client();
        let of_trickle = server.reserve(&trickle, 100).await;
        let begun = SystemClock.monotonic();
        let reading = async {
            while SystemClock.monotonic() < begun + 20 * IDLE_MIN {
                of_trickle.on_slow(true, SystemClock.monotonic());
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            drop(of_trickle);
        };
        let waiting = async {
            drop(server.reserve(&late, 50).await);
            SystemClock.monotonic() - begun
        };
        let (waited, ()) = tokio::join!(waiting, reading);
        assert!(waited < 3 * IDLE_MIN && !is_closed(&trickle), "{waited:?}");
    }

    #[test]
    fn without_reservations_the_longest_idle_client_is_closed() {
        let server = server(100);
        let first = server.client();
        let second = server.client();
        let third = server.client();
        let start = SystemClock.monotonic();
        let later = |seconds| start + Duration::from_secs(seconds);
        let of_first = server.unread.hold(&first, 50);
        of_first.on_slow(true, start);
        let of_second = server.unread.hold(&second, 40);
        of_second.on_slow(true, later(1));
        // It has read meanwhile.
        of_first.on_slow(true, later(2));
        let of_third = server.unread.hold(&third, 50);
        of_third.on_slow(true, later(3));
        assert_eq!(
            [&first, &second, &third].map(|client| is_closed(client)),
            [false, true, false]
        );
        // A single reply may have any length.
        drop((of_first, of_second, of_third));
        let of_first = server.unread.hold(&first, 1_000);
        of_first.on_slow(true, later(4));
        assert!(!is_closed(&first));
    }
}

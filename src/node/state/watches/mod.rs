//! The watches of a node, as a home and as a watcher. `protocol::watch` has the argument, and the coordinator makes the calls.
//!
//! Locks are taken in this order: a key in the store; the host or the log; the table; a follower.

mod home;
pub(crate) mod prefixes;

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, RwLock, Weak};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

use self::prefixes::PrefixFollowers;
use quorate_core::model::{MemoryPart, Millis, NodeTag, Quorum, lock, read_lock, write_lock};
use quorate_core::ring::View;
use quorate_env::Clock;
pub use quorate_protocol::WatchEnd;
use quorate_protocol::{PrefixLog, SESSION_AT_HOME, Uptime, WatchHost, WatchRing, WatchTable};

/// Wants to know when a key may have changed.
pub trait Follower: Send + Sync {
    /// Called on any thread, and perhaps under the lock of the key. It must not wait, or use the store, leases or watches.
    fn ended(&self, key: &Bytes, why: WatchEnd);

    /// Whether the follower outlasts long locks, silent homes, and the flush of a missing key: see [`WatchTable`].
    fn is_patient(&self) -> bool {
        false
    }
}

#[derive(Debug)]
pub(crate) struct WeakFollower(pub(crate) Weak<dyn Follower>);

impl WeakFollower {
    pub(crate) fn of(follower: &Arc<dyn Follower>) -> Self {
        Self(Arc::downgrade(follower))
    }

    pub(crate) fn is_there(&self) -> bool {
        self.0.strong_count() > 0
    }

    pub(crate) fn is_patient(&self) -> bool {
        self.0
            .upgrade()
            .is_some_and(|follower| follower.is_patient())
    }

    pub(crate) fn ended(&self, key: &Bytes, why: WatchEnd) {
        if let Some(follower) = self.0.upgrade() {
            follower.ended(key, why);
        }
    }
}

impl PartialEq for WeakFollower {
    fn eq(&self, other: &Self) -> bool {
        self.0.ptr_eq(&other.0)
    }
}

/// The state of both roles.
pub struct Watches {
    writer: NodeTag,
    quorum: Quorum,
    clock: Arc<dyn Clock>,
    started: Instant,
    /// Shared with the leases.
    memory: MemoryPart,
    host: Mutex<WatchHost<oneshot::Sender<()>>>,
    log: Mutex<PrefixLog>,
    table: Mutex<WatchTable<WeakFollower>>,
    pub(crate) prefixes: PrefixFollowers,
    /// This node and a recent ring: to wait for the ring's own lock under that of a key could deadlock.
    ring: RwLock<Option<(NodeTag, Arc<View>)>>,
    /// What requests check without a lock.
    host_bytes: AtomicUsize,
    table_bytes: AtomicUsize,
    has_open: AtomicBool,
    has_locked: AtomicBool,
    is_logging: AtomicBool,
    pub(crate) is_stopping: AtomicBool,
    /// Wakes the task that makes the calls and keeps the time.
    pub(crate) wake: Notify,
    /// Signals that the table has changed.
    pub(crate) changed: Notify,
    acknowledged: Notify,
    logged: Notify,
}

impl Watches {
    pub(crate) fn new(
        writer: NodeTag,
        quorum: Quorum,
        clock: Arc<dyn Clock>,
        memory: MemoryPart,
    ) -> Self {
        let seed = writer.0 ^ clock.wall_micros();
        Self {
            writer,
            quorum,
            started: clock.monotonic(),
            clock,
            memory,
            host: Mutex::new(WatchHost::new(writer, seed)),
            log: Mutex::new(PrefixLog::new(seed)),
            table: Mutex::default(),
            prefixes: PrefixFollowers::default(),
            ring: RwLock::default(),
            host_bytes: AtomicUsize::new(0),
            table_bytes: AtomicUsize::new(0),
            has_open: AtomicBool::new(false),
            has_locked: AtomicBool::new(false),
            is_logging: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            wake: Notify::new(),
            changed: Notify::new(),
            acknowledged: Notify::new(),
            logged: Notify::new(),
        }
    }

    pub(crate) fn set_ring(&self, own: NodeTag, view: Arc<View>) {
        *write_lock(&self.ring) = Some((own, view));
    }

    /// Looks at the table.
    pub(crate) fn table<T>(&self, look: impl FnOnce(&WatchTable<WeakFollower>) -> T) -> T {
        look(&lock(&self.table))
    }

    /// Changes the table. Followers learn of it under the lock, so before any notice is acknowledged.
    pub(crate) fn with_table<T: Default>(
        &self,
        clock: Millis,
        change: impl FnOnce(&mut WatchTable<WeakFollower>, &WatchRing<'_>) -> T,
    ) -> T {
        let mut table = lock(&self.table);
        let result = self.with_ring(clock, |ring| change(&mut table, ring));
        for (key, followers, why) in table.take_ended() {
            followers
                .iter()
                .for_each(|follower| follower.ended(&key, why));
        }
        self.table_bytes.store(table.bytes(), Ordering::Relaxed);
        self.has_locked.store(
            table.last_lock(None, Uptime::MAX).is_some(),
            Ordering::SeqCst,
        );
        drop(table);
        self.changed.notify_waiters();
        result
    }

    pub(crate) fn with_ring<T: Default>(
        &self,
        clock: Millis,
        look: impl FnOnce(&WatchRing<'_>) -> T,
    ) -> T {
        let Some((own, view)) = read_lock(&self.ring).clone() else {
            return T::default();
        };
        look(&WatchRing {
            view: &view,
            quorum: self.quorum,
            own,
            clock,
            now: self.now(),
        })
    }

    /// Whether a transaction has locked a key that a cache follows.
    #[must_use]
    pub fn has_locked(&self) -> bool {
        self.has_locked.load(Ordering::SeqCst)
    }

    /// Resolves when a follower, or each one, knows what the transactions have done that hold its keys now.
    pub fn unlocked<'f>(&'f self, follower: Option<&'f Arc<dyn Follower>>) -> BoxFuture<'f, ()> {
        Box::pin(async move {
            let begun = self.now();
            let follower = follower.map(WeakFollower::of);
            loop {
                let changed = self.changed.notified();
                let since = self.table(|table| table.last_lock(follower.as_ref(), begun));
                let left = since
                    .map_or_default(|since| (since + SESSION_AT_HOME).saturating_sub(self.now()));
                if left.is_zero() || timeout(left, changed).await.is_err() {
                    return;
                }
            }
        })
    }

    /// A follower is gone, so some watches may be of no use.
    pub fn on_follower_left(&self) {
        lock(&self.table).review_soon(self.now());
        self.wake.notify_one();
    }

    /// The memory that the table may take, and the host too.
    pub(crate) fn bytes_max(&self) -> usize {
        self.memory.bytes() / 2
    }

    /// The memory that the changes of keys with a prefix may take.
    pub(crate) fn changes_bytes_max(&self) -> usize {
        self.memory.bytes() / 8
    }

    pub(crate) fn bytes(&self) -> usize {
        self.host_bytes.load(Ordering::Relaxed) + self.table_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn now(&self) -> Uptime {
        self.clock.monotonic() - self.started
    }
}

impl fmt::Debug for Watches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watches")
            .field("bytes", &self.bytes())
            .finish_non_exhaustive()
    }
}

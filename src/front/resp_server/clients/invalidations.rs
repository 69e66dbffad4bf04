//! Invalidations that wait to be sent on one connection.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;

use bytes::Bytes;
use futures_util::task::AtomicWaker;

use quorate_core::model::lock;
use quorate_env::{BudgetShare, ByteBudget};

/// The invalidations that wait for one connection. Any thread adds to the queue without waiting. If it overflows, the
/// client's whole cache is invalidated instead.
#[derive(Debug, Default)]
pub(crate) struct InvalidationQueue {
    waiting: Mutex<Invalidations>,
    /// Whether anything is waiting. Checked for each command, without the lock.
    has_any: AtomicBool,
    waker: AtomicWaker,
    /// Some `REDIRECT` has named this connection.
    is_target: AtomicBool,
    /// Whether the connection gets invalidations for prefixes (`BCAST`). One such message may name several keys.
    pub(crate) is_broadcast: AtomicBool,
    last_cause: AtomicU64,
}

/// What a client has not been sent yet.
#[derive(Debug, Default)]
pub(crate) struct Invalidations {
    /// The keys to invalidate, in the form that the ring uses.
    pub(crate) keys: BTreeSet<Bytes>,
    pub(crate) is_all: bool,
    /// The ID of the closed connection to which this one redirects.
    pub(crate) broken_redirect: Option<i64>,
    bytes: usize,
    share: Option<BudgetShare>,
}

impl InvalidationQueue {
    /// Queues the invalidation of a key. A long queue takes its memory from `budget`.
    pub(crate) fn push(&self, key: &[u8], budget: &Arc<ByteBudget>) {
        self.change(|waiting| {
            // A copy, because the key may be a part of a large message.
            if waiting.is_all || !waiting.keys.insert(Bytes::copy_from_slice(key)) {
                return;
            }
            waiting.bytes += key.len() + ENTRY_BYTES;
            if waiting.bytes > OWN_BYTES {
                waiting.share = waiting.share.take().or_else(|| budget.take(BYTES_MAX));
                if waiting.share.is_none() || waiting.bytes > BYTES_MAX {
                    waiting.set_all();
                }
            }
        });
    }

    pub(crate) fn push_all(&self) {
        self.change(Invalidations::set_all);
    }

    /// Queues the invalidation of the client's whole cache, unless the previous call had the same `cause`.
    pub(crate) fn push_all_once(&self, cause: u64) {
        if self.last_cause.swap(cause, Ordering::SeqCst) != cause {
            self.push_all();
        }
    }

    pub(crate) fn push_broken_redirect(&self, id: i64) {
        self.change(|waiting| waiting.broken_redirect = Some(id));
    }

    pub(crate) fn take(&self) -> Invalidations {
        let mut waiting = lock(&self.waiting);
        self.has_any.store(false, Ordering::Release);
        std::mem::take(&mut waiting)
    }

    pub(crate) fn set_target(&self) {
        self.is_target.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_target(&self) -> bool {
        self.is_target.load(Ordering::Relaxed)
    }

    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Acquire)
    }

    /// Resolves when there is something to take. Only the connection's own task may wait.
    pub(crate) fn filled(&self) -> impl Future<Output = ()> {
        poll_fn(|context| {
            self.waker.register(context.waker());
            if self.has_any() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
    }

    fn change(&self, change: impl FnOnce(&mut Invalidations)) {
        let mut waiting = lock(&self.waiting);
        change(&mut waiting);
        self.has_any.store(true, Ordering::Release);
        drop(waiting);
        self.waker.wake();
    }
}

impl Invalidations {
    fn set_all(&mut self) {
        *self = Self {
            is_all: true,
            broken_redirect: self.broken_redirect,
            ..Self::default()
        };
    }
}

/// The memory of a queued key besides its bytes.
const ENTRY_BYTES: usize = 64;
/// What every connection may queue, however little memory is left.
const OWN_BYTES: usize = 2 * 1024;
/// The memory limit of one queue: about 3,000 short keys.
const BYTES_MAX: usize = 256 * 1024;

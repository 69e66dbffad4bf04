//! Memory that all connections share. A connection that gets none of it works with small buffers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::unread::Unread;
use crate::model::{MemoryLimit, MemoryPart, MemoryShare};

/// Memory beyond the small buffers that every connection has.
#[derive(Debug, Clone)]
pub(crate) struct Memory {
    /// Long replies, until they are read.
    pub(crate) unread: Arc<Unread>,
    /// Replies that are collected before they are sent.
    pub(super) buffers: Arc<Budget>,
    /// Commands that were read ahead, copies of those that run together, and the values that they read.
    pub(crate) plans: Arc<Budget>,
}

impl Memory {
    /// Parts of this limit.
    pub(crate) fn new(limit: &Arc<MemoryLimit>) -> Self {
        Self {
            unread: Arc::new(Unread::new(limit)),
            buffers: Budget::new(MemoryPart::new(
                limit,
                MemoryShare::Buffers,
                BUFFERS_BYTES_MAX,
            )),
            plans: Budget::new(MemoryPart::new(limit, MemoryShare::Plans, PLANS_BYTES_MAX)),
        }
    }

    /// Bytes of commands in progress.
    pub(crate) fn of_commands(&self) -> usize {
        self.plans.taken.load(Ordering::Relaxed)
    }

    /// Bytes of replies.
    pub(crate) fn of_replies(&self) -> usize {
        self.unread.bytes() + self.buffers.taken.load(Ordering::Relaxed)
    }
}

/// Bytes that connections take as long as there are any left.
#[derive(Debug)]
pub(crate) struct Budget {
    taken: AtomicUsize,
    limit: MemoryPart,
}

/// The part of one connection, returned on drop.
#[derive(Debug)]
pub(crate) struct BudgetShare {
    of: Arc<Budget>,
    bytes: usize,
}

impl Budget {
    pub(crate) fn new(limit: MemoryPart) -> Arc<Self> {
        let taken = AtomicUsize::new(0);
        Arc::new(Self { taken, limit })
    }

    /// Takes so many bytes, if they are left.
    pub(crate) fn take(self: &Arc<Self>, bytes: usize) -> Option<BudgetShare> {
        self.take_below(bytes, self.limit.bytes())
    }

    /// The same if a quarter stays free: one client must not slow down the pipelines of all others.
    pub(super) fn take_spare(self: &Arc<Self>, bytes: usize) -> Option<BudgetShare> {
        self.take_below(bytes, self.limit.bytes() / 4 * 3)
    }

    fn take_below(self: &Arc<Self>, bytes: usize, limit: usize) -> Option<BudgetShare> {
        let more = |taken: usize| Some(taken.saturating_add(bytes)).filter(|taken| *taken <= limit);
        let taken = self
            .taken
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, more);
        taken.ok().map(|_before| BudgetShare {
            of: Arc::clone(self),
            bytes,
        })
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.of.taken.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Enough for 512 busy connections; further ones have small buffers.
pub const BUFFERS_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Enough for hundreds of connections with long pipelines and long values; further ones run fewer commands together.
pub const PLANS_BYTES_MAX: usize = 128 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_returned_on_drop_and_the_limit_holds() {
        let budget = Budget::new(MemoryPart::new(&Arc::default(), MemoryShare::Plans, 100));
        let (first, second) = (budget.take(60), budget.take(60));
        assert!(first.is_some() && second.is_none());
        drop(first);
        assert!(budget.take(100).is_some());
        assert_eq!(budget.taken.load(Ordering::Relaxed), 0);
    }
}

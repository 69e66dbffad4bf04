//! The two kinds of limit on bytes in use: a [`ByteSemaphore`] waits, a [`ByteBudget`] counts and refuses.
//!
//! They know nothing of what the bytes are for, how long to wait, or what follows a refusal.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use quorate_core::model::{MemoryLimit, MemoryPart, MemoryShare};

/// Hands out bytes in order of arrival: a request does not overtake a larger one. A request above the limit takes
/// all bytes, so it runs alone.
#[derive(Debug)]
pub struct ByteSemaphore {
    free: Arc<Semaphore>,
    /// The number of permits, which together stand for the limit. Each is one KiB, or less under a low memory limit.
    permits: usize,
    limit: Limit,
}

/// Bytes of a [`ByteSemaphore`], returned on drop.
#[derive(Debug)]
pub struct BytePermit {
    _permits: Option<OwnedSemaphorePermit>,
}

impl ByteSemaphore {
    /// A limit that follows the memory limit of the node, and is at most `bytes_max`.
    pub fn new(memory: &Arc<MemoryLimit>, share: MemoryShare, bytes_max: usize) -> Self {
        Self {
            limit: Limit::Part(MemoryPart::new(memory, share, bytes_max)),
            ..Self::fixed(bytes_max)
        }
    }

    /// A limit that never changes.
    pub fn fixed(bytes_max: usize) -> Self {
        let permits = bytes_max.div_ceil(KIB);
        Self {
            free: Arc::new(Semaphore::new(permits)),
            permits,
            limit: Limit::Fixed(bytes_max),
        }
    }

    /// Waits until so many bytes are free.
    pub async fn acquire(&self, bytes: usize) -> BytePermit {
        let permits = Arc::clone(&self.free)
            .acquire_many_owned(self.permits_for(bytes))
            .await;
        // The semaphore is never closed.
        BytePermit {
            _permits: permits.ok(),
        }
    }

    /// Takes so many bytes, if they are free now.
    pub fn try_acquire(&self, bytes: usize) -> Option<BytePermit> {
        let permits = Arc::clone(&self.free).try_acquire_many_owned(self.permits_for(bytes));
        Some(BytePermit {
            _permits: Some(permits.ok()?),
        })
    }

    /// The bytes that are taken, in whole permits.
    pub fn bytes(&self) -> usize {
        self.limit.bytes() / self.permits * (self.permits - self.free.available_permits())
    }

    fn permits_for(&self, bytes: usize) -> u32 {
        match &self.limit {
            Limit::Part(part) => part.permits(bytes, self.permits),
            Limit::Fixed(_) => u32::try_from(bytes.div_ceil(KIB).min(self.permits))
                .expect("a fixed limit is below 4 TiB"),
        }
    }
}

/// Counts bytes in use, and refuses those that do not fit. It never waits.
#[derive(Debug)]
pub struct ByteBudget {
    taken: AtomicUsize,
    limit: Limit,
}

/// Bytes of a [`ByteBudget`], returned on drop.
#[derive(Debug)]
pub struct BudgetShare {
    of: Arc<ByteBudget>,
    bytes: usize,
}

impl ByteBudget {
    /// A limit that follows the memory limit of the node.
    pub const fn new(limit: MemoryPart) -> Self {
        Self {
            taken: AtomicUsize::new(0),
            limit: Limit::Part(limit),
        }
    }

    /// A limit that never changes.
    pub const fn fixed(bytes_max: usize) -> Self {
        Self {
            taken: AtomicUsize::new(0),
            limit: Limit::Fixed(bytes_max),
        }
    }

    /// Takes so many bytes, if they are left.
    pub fn take(self: &Arc<Self>, bytes: usize) -> Option<BudgetShare> {
        self.take_within(bytes, self.limit())
    }

    /// Takes so many bytes, if at most `limit` are taken afterwards.
    pub fn take_within(self: &Arc<Self>, bytes: usize, limit: usize) -> Option<BudgetShare> {
        let more = |taken: usize| Some(taken.saturating_add(bytes)).filter(|taken| *taken <= limit);
        self.taken
            .try_update(Ordering::Relaxed, Ordering::Relaxed, more)
            .ok()?;
        let of = Arc::clone(self);
        Some(BudgetShare { of, bytes })
    }

    /// Counts bytes that are in use already, whether or not they fit. Returns how many were taken before.
    pub fn add(&self, bytes: usize) -> usize {
        self.taken.fetch_add(bytes, Ordering::Relaxed)
    }

    /// Returns bytes that [`Self::add`] has counted.
    pub fn release(&self, bytes: usize) {
        let taken = self.taken.fetch_sub(bytes, Ordering::Relaxed);
        debug_assert!(taken >= bytes, "no more is returned than was taken");
    }

    /// The bytes that are taken.
    pub fn bytes(&self) -> usize {
        self.taken.load(Ordering::Relaxed)
    }

    /// The present limit in bytes.
    pub fn limit(&self) -> usize {
        self.limit.bytes()
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.of.release(self.bytes);
    }
}

#[derive(Debug)]
enum Limit {
    Fixed(usize),
    Part(MemoryPart),
}

impl Limit {
    fn bytes(&self) -> usize {
        match self {
            Self::Fixed(bytes) => *bytes,
            Self::Part(part) => part.bytes(),
        }
    }
}

const KIB: usize = 1024;

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_request_above_the_limit_runs_alone_and_is_not_overtaken() {
        let semaphore = ByteSemaphore::fixed(4 * KIB);
        let first = semaphore.try_acquire(KIB + 1).unwrap();
        assert_eq!(semaphore.bytes(), 2 * KIB);
        let mut huge = pin!(semaphore.acquire(usize::MAX));
        assert!(huge.as_mut().now_or_never().is_none());
        assert!(semaphore.try_acquire(1).is_none());
        drop(first);
        let huge = huge.now_or_never().unwrap();
        assert_eq!(semaphore.bytes(), 4 * KIB);
        drop(huge);
        assert_eq!(semaphore.bytes(), 0);
    }

    #[test]
    fn both_kinds_follow_the_memory_limit() {
        let memory = Arc::default();
        let share = MemoryShare::Plans;
        let most = 1 << 30;
        let semaphore = ByteSemaphore::new(&memory, share, most);
        let budget = Arc::new(ByteBudget::new(MemoryPart::new(&memory, share, most)));
        let halves = || [(); 2].map(|()| semaphore.try_acquire(most / 2));
        assert!(halves()[1].is_some() && budget.take(most).is_some());
        memory.set(Some(256 << 20));
        assert!(halves()[1].is_none() && budget.take(most).is_none());
    }

    #[test]
    fn a_share_is_returned_on_drop_and_the_limit_holds() {
        let budget = Arc::new(ByteBudget::fixed(100));
        let first = budget.take(60);
        let second = budget.take(60);
        assert!(first.is_some() && second.is_none());
        assert!(budget.take_within(20, 75).is_none());
        drop(first);
        assert!(budget.take(100).is_some());
        assert_eq!(budget.bytes(), 0);
    }

    #[test]
    fn added_bytes_count_beyond_the_limit() {
        let budget = Arc::new(ByteBudget::fixed(100));
        assert_eq!([budget.add(90), budget.add(30)], [0, 90]);
        assert!(budget.take(1).is_none());
        budget.release(30);
        assert!(budget.take(10).is_some());
    }
}

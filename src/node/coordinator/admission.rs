//! Admission control for large requests: limits how many of their bytes are in progress at once.
//!
//! If many large writes ran at the same time, they would share the network and the processors, and each of
//! them would miss its deadline. So they take turns, in order of arrival. The timeout of a request starts
//! with its turn and grows with its size ([`quorate_net::time_budget`]). The turn ends when the last home
//! node has acknowledged or has failed, not when the client gets its reply. So data that is still being sent
//! to the slowest home is counted.
//!
//! Small requests (below [`LARGE_BYTES`]) are limited in number. If all that arrive were begun at once, each would get
//! slower until none met its deadline. So those beyond a limit wait, and their timeout starts with their turn.
//! If the queue stays long ([`Backlog`]), or a request has waited for the timeout, more arrive than this node can serve, and
//! it refuses them before it has done any work for them. Atomic updates have a limit of their own: they take longer, and
//! must not hold up reads.
//!
//! Large requests that wait are limited in bytes, and in time by [`Admission::wait_max`]. A request beyond these
//! limits fails with [`Overloaded`] before anything was sent.
//!
//! Other limits apply elsewhere. The RESP server limits what clients have sent and is not processed yet. The
//! queue of a lane limits what waits for one peer (64 MiB), and its flow control window limits what is in
//! flight to that peer. The peer server limits what a node accepts from its peers at once.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use thiserror::Error;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::backlog::Backlog;
use crate::peers::pace::Pace;
use crate::replica::Replica;
use quorate_core::model::{MemoryLimit, MemoryShare, lock};
use quorate_env::{ByteBudget, BytePermit, ByteSemaphore, Clock, Tasks, pool_threads, trim_memory};
use quorate_net::{LARGE_BYTES, time_budget};

/// Admits large requests in order of arrival.
#[derive(Debug)]
pub(crate) struct Admission {
    under_way: ByteSemaphore,
    waiting: Arc<ByteBudget>,
    small: Turns,
    small_updates: Turns,
    memory: Arc<MemoryLimit>,
    /// Of writes, while the memory is nearly used up.
    slowed: Pace,
    /// One permit.
    making_room: Semaphore,
    /// Of refused batches.
    refusals: Pace,
    clock: Arc<dyn Clock>,
}

/// Limits how many small requests are in progress.
#[derive(Debug)]
struct Turns {
    /// One permit per request.
    free: Semaphore,
    all: usize,
    // std Mutex: never held across an await.
    backlog: Mutex<Backlog>,
}

impl Turns {
    fn new(per_processor: usize) -> Self {
        let all = per_processor * pool_threads();
        Self {
            free: Semaphore::new(all),
            all,
            backlog: Mutex::default(),
        }
    }

    /// Waits until so many requests may start. Refuses them at once in overload, and otherwise after `wait_max`.
    async fn take(
        &self,
        count: usize,
        wait_max: Duration,
        clock: &dyn Clock,
    ) -> Result<SemaphorePermit<'_>, Overloaded> {
        let count = count.min(self.all);
        let permits = u32::try_from(count).unwrap_or(u32::MAX);
        if let Ok(permit) = self.free.try_acquire_many(permits) {
            return Ok(permit);
        }
        let (backlog, now) = (&self.backlog, clock.monotonic());
        if !lock(backlog).enter(count, now, wait_max) {
            return Err(Overloaded);
        }
        let mut queued = Queued {
            backlog,
            count,
            is_served: false,
        };
        // Boxed because it is rarely needed.
        let turn = Box::pin(timeout(wait_max, self.free.acquire_many(permits)));
        // The semaphore is never closed.
        let turn = turn.await.ok().and_then(Result::ok);
        queued.is_served = turn.is_some();
        drop(queued);
        turn.ok_or(Overloaded)
    }
}

/// Counts a batch in a [`Backlog`] until it is dropped.
struct Queued<'a> {
    backlog: &'a Mutex<Backlog>,
    count: usize,
    is_served: bool,
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        lock(self.backlog).leave(self.count, self.is_served);
    }
}

/// The permit of requests, held until all clones are dropped.
#[derive(Debug, Default, Clone)]
pub(crate) struct Admitted {
    _permit: Option<Arc<BytePermit>>,
}

/// Too much is waiting already, or the request has waited for too long. Nothing was done for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("too many requests are waiting")]
pub(crate) struct Overloaded;

impl Admission {
    /// Requests may use a part of this limit.
    pub(crate) fn new(limit: &Arc<MemoryLimit>, clock: &Arc<dyn Clock>) -> Self {
        Self {
            under_way: ByteSemaphore::new(limit, MemoryShare::Requests, UNDER_WAY_BYTES_MAX),
            waiting: Arc::new(ByteBudget::fixed(WAITING_BYTES_MAX)),
            small: Turns::new(REQUESTS_PER_PROCESSOR),
            small_updates: Turns::new(UPDATES_PER_PROCESSOR),
            memory: Arc::clone(limit),
            slowed: Pace::new(0),
            making_room: Semaphore::new(1),
            refusals: Pace::new(REFUSALS_PER_PROCESSOR_S * pool_threads() as u64),
            clock: Arc::clone(clock),
        }
    }

    /// Until when a client whose requests were refused should not be read from. A refusal is not free, and clients that
    /// retry at once would take the processors from those that are served. The more are refused, the longer the pause.
    pub(super) fn back_off_until(&self) -> Instant {
        let now = self.clock.monotonic();
        self.refusals.take_within(1, now, BACK_OFF_MAX)
    }

    /// Waits until the memory of this node allows writes of so many bytes to begin: see [`Self::slowed_until`] and
    /// [`Self::make_room_ahead`]. It never fails, and takes about a second at most.
    pub(super) async fn wait_for_memory(&self, bytes: usize, replica: &Replica, tasks: &Tasks) {
        // Boxed because they are rarely needed.
        if Self::is_slowed(bytes, replica) {
            Box::pin(sleep_until(self.slowed_until(bytes))).await;
        }
        if bytes >= LARGE_BYTES {
            let room = self.make_room_ahead(bytes, replica, tasks);
            let _timed_out = Box::pin(timeout(ROOM_WAIT_MAX, room)).await;
        }
    }

    /// Whether writes of so many bytes are slowed, because the memory is nearly used up.
    pub(super) fn is_slowed(bytes: usize, replica: &Replica) -> bool {
        bytes >= SLOWED_BYTES_MIN && replica.slows(bytes)
    }

    /// Until when slowed writes of so many bytes wait. Their copies for a slow peer can grow faster than the memory of
    /// evicted records is returned.
    fn slowed_until(&self, bytes: usize) -> Instant {
        let limit = self.memory.bytes().unwrap_or(u64::MAX);
        self.slowed.set(limit / SLOWED_PART);
        let now = self.clock.monotonic();
        self.slowed.take_within(bytes as u64, now, SLOWED_MAX)
    }

    /// Evicts records for the copies that are made of a large write, if the spare memory of a full node is too little
    /// for them. The other homes follow the evictions, so they get room too.
    async fn make_room_ahead(&self, bytes: usize, replica: &Replica, tasks: &Tasks) {
        let Some(copies) = self.memory.room_for_copies(bytes) else {
            return;
        };
        // One at a time: each would evict for the same lack.
        let _alone = self.making_room.acquire().await;
        if replica.evict_ahead(copies, &*self.clock).await > 0 {
            // An error means that the node is stopping.
            let _ended = tasks.offload(trim_memory).await;
            sleep(MEASURED_WITHIN).await;
        }
    }

    /// Waits until so many reads and plain writes may start, unless they are large together: then [`Self::admit`] is
    /// enough, and they must not hold up small ones.
    pub(super) async fn admit_small(
        &self,
        count: usize,
        bytes: usize,
        request_timeout: Duration,
    ) -> Result<SemaphorePermit<'_>, Overloaded> {
        let count = if bytes < LARGE_BYTES { count } else { 0 };
        self.small.take(count, request_timeout, &*self.clock).await
    }

    /// The same for atomic updates. A request that has this permit may wait for the one of [`Self::admit_small`], never
    /// the other way round: they could wait for each other.
    pub(super) async fn admit_small_updates(
        &self,
        count: usize,
        bytes: usize,
        request_timeout: Duration,
    ) -> Result<SemaphorePermit<'_>, Overloaded> {
        let count = if bytes < LARGE_BYTES { count } else { 0 };
        self.small_updates
            .take(count, request_timeout, &*self.clock)
            .await
    }

    /// Waits until a request of this size may start. `request_timeout` is the timeout of small requests.
    pub(crate) async fn admit(
        &self,
        bytes: usize,
        request_timeout: Duration,
    ) -> Result<Admitted, Overloaded> {
        if bytes < LARGE_BYTES {
            return Ok(Admitted::default());
        }
        // A single request may always wait, whatever its size. Otherwise it could never be admitted.
        let waiting_max = self.waiting.limit().max(bytes);
        let _waiting = self
            .waiting
            .take_within(bytes, waiting_max)
            .ok_or(Overloaded)?;
        let wait_max = Self::wait_max(request_timeout, bytes);
        let permit = timeout(wait_max, self.under_way.acquire(bytes)).await;
        Ok(Admitted {
            _permit: Some(Arc::new(permit.or(Err(Overloaded))?)),
        })
    }

    /// The longest time that a request waits for its turn.
    fn wait_max(request_timeout: Duration, bytes: usize) -> Duration {
        time_budget(request_timeout, bytes).saturating_mul(TURNS_WAITED_MAX)
    }
}

/// More in progress do not raise the throughput: on two processors it was highest with about 1,600.
const REQUESTS_PER_PROCESSOR: usize = 1_024;
/// An update takes about ten times as long as a read.
const UPDATES_PER_PROCESSOR: usize = 1_024;
/// Refused batches per second. Each costs about a hundred microseconds, because nothing of its connection is in the
/// processor's cache any more.
const REFUSALS_PER_PROCESSOR_S: u64 = 100;
const BACK_OFF_MAX: Duration = Duration::from_secs(3);
/// Two values of the default maximum size: one is prepared while the other is being sent.
pub const UNDER_WAY_BYTES_MAX: usize = 32 * 1024 * 1024;
/// 64 clients with values of the default maximum size. These are copies: the data that clients have sent has
/// a limit of its own.
pub(crate) const WAITING_BYTES_MAX: usize = 1024 * 1024 * 1024;
const TURNS_WAITED_MAX: u32 = 10;
/// While writes are slowed, this part of the memory limit may be written in a second.
const SLOWED_PART: u64 = 16;
/// Less is not worth a timer.
const SLOWED_BYTES_MIN: usize = 1024;
const SLOWED_MAX: Duration = Duration::from_millis(100);
/// Enough to evict a million records.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(1);
/// Close to its limit, a node measures its memory every 20 ms.
const MEASURED_WITHIN: Duration = Duration::from_millis(25);

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const MIB: usize = 1024 * 1024;

    fn admission(limit: &Arc<MemoryLimit>) -> Admission {
        let clock: Arc<dyn Clock> = Arc::new(quorate_env::SystemClock);
        Admission::new(limit, &clock)
    }

    /// The result of a future if it is ready now.
    fn now<T>(future: &mut Pin<Box<impl Future<Output = T>>>) -> Option<T> {
        match future
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            Poll::Ready(value) => Some(value),
            Poll::Pending => None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn more_small_requests_than_can_be_served_are_refused_in_time() {
        let admission = admission(&Arc::default());
        let most = admission.small.all;
        let first = admission.admit_small(most - 1, 0, SECOND).await.unwrap();
        let last = admission.admit_small(1, 0, SECOND).await.unwrap();
        // The next ones wait for a turn, in their order.
        let mut next = Box::pin(admission.admit_small(1, 0, SECOND));
        assert!(now(&mut next).is_none());
        drop(last);
        let next = next.await.unwrap();
        let clock = || quorate_env::SystemClock.monotonic();
        let begun = clock();
        assert!(admission.admit_small(most, 0, SECOND).await.is_err());
        assert_eq!(clock() - begun, SECOND);
        // Large ones have a limit of their own.
        assert!(admission.admit_small(9, LARGE_BYTES, SECOND).await.is_ok());
        drop((first, next));
        // A batch above the limit runs alone.
        assert!(admission.admit_small(2 * most, 0, SECOND).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn in_overload_requests_are_refused_at_once_and_their_clients_pause() {
        let admission = admission(&Arc::default());
        let all = admission.admit_small(usize::MAX, 0, SECOND).await;
        let mut waiting = Vec::new();
        let refused = loop {
            assert!(waiting.len() < 2_000, "none is refused");
            let mut next = Box::pin(admission.admit_small(1, 0, SECOND));
            match now(&mut next) {
                None => waiting.push(next),
                Some(refused) => break refused,
            }
            tokio::time::advance(SECOND / 1_000).await;
        };
        assert!(refused.is_err());
        let begun = admission.clock.monotonic();
        assert!(admission.back_off_until() <= begun + SECOND / 100);
        let last = (0..REFUSALS_PER_PROCESSOR_S * pool_threads() as u64 * 4)
            .map(|_| admission.back_off_until());
        assert_eq!(last.max(), Some(begun + BACK_OFF_MAX));
        // Cancelled requests leave the queue.
        drop(waiting);
        let mut next = Box::pin(admission.admit_small(1, 0, SECOND));
        assert!(now(&mut next).is_none());
        drop(all);
        assert!(next.await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn large_requests_take_turns_in_the_order_in_which_they_came() {
        let admission = admission(&Arc::default());
        let first = admission.admit(UNDER_WAY_BYTES_MAX, SECOND).await;
        let sizes = [LARGE_BYTES, UNDER_WAY_BYTES_MAX, LARGE_BYTES, 16 * MIB];
        let mut waiting: Vec<_> = sizes
            .into_iter()
            .map(|bytes| Box::pin(admission.admit(bytes, SECOND)))
            .collect();
        for admitted in &mut waiting {
            assert!(now(admitted).is_none());
        }
        drop(first);
        // A request that would fit does not overtake one that needs all permits.
        for later in [3, 2, 1] {
            assert!(now(&mut waiting[later]).is_none(), "{later}");
        }
        let [a, b, c, d] = &mut waiting[..] else {
            panic!("four of them");
        };
        let a = now(a).unwrap().unwrap();
        assert!(now(b).is_none());
        drop(a);
        let b = now(b).unwrap().unwrap();
        assert!(now(c).is_none());
        drop(b);
        // These two fit together.
        let _both = (now(c).unwrap().unwrap(), now(d).unwrap().unwrap());
        assert_eq!(admission.waiting.bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_under_way_are_bounded_and_small_requests_are_not_held_up() {
        let admission = admission(&Arc::default());
        let mut under_way = Vec::new();
        while let Some(admitted) = now(&mut Box::pin(admission.admit(16 * MIB, SECOND))) {
            under_way.push(admitted.unwrap());
        }
        assert_eq!(under_way.len(), UNDER_WAY_BYTES_MAX / (16 * MIB));
        let small = now(&mut Box::pin(admission.admit(LARGE_BYTES - 1, SECOND)));
        assert!(small.is_some_and(|small| small.is_ok()));
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_bytes_are_bounded_and_cancelled_requests_are_not_counted() {
        let admission = admission(&Arc::default());
        let _all = admission.admit(usize::MAX / 2, SECOND).await.unwrap();
        let mut waiting = Vec::new();
        loop {
            let mut admitted = Box::pin(admission.admit(64 * MIB, SECOND));
            match now(&mut admitted) {
                None => waiting.push(admitted),
                Some(refused) => break assert!(refused.is_err()),
            }
        }
        assert_eq!(waiting.len(), WAITING_BYTES_MAX / (64 * MIB));
        waiting.pop();
        assert!(now(&mut Box::pin(admission.admit(64 * MIB, SECOND))).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn slowed_writes_share_a_rate_and_wait_for_a_limited_time() {
        let limit = Arc::new(MemoryLimit::new(Some(256 << 20)));
        let (admission, now) = (admission(&limit), quorate_env::SystemClock.monotonic());
        assert_eq!(admission.slowed_until(MIB), now + SECOND / 16);
        let last = (0..20).map(|_| admission.slowed_until(MIB)).max();
        assert_eq!(last, Some(now + SLOWED_MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_for_a_turn_times_out() {
        let admission = admission(&Arc::default());
        let _all = admission.admit(usize::MAX / 2, SECOND).await.unwrap();
        assert!(admission.admit(16 * MIB, SECOND).await.is_err());
    }
}

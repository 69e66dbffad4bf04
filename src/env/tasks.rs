//! Groups of tasks, and a thread pool for work that needs much processor time.

use std::any::Any;
use std::future::{Future, poll_fn};
use std::num::NonZeroUsize;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::runtime::{EnterGuard, Handle};
use tokio::sync::{Semaphore, TryAcquireError};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::activity::Activity;
use super::failure::Panics;
use super::watchdog::{LongScript, Watchdog};
use super::when_woken::WhenWoken;
use quorate_core::model::Panic;

/// A group of tasks that is stopped together. Clones share the group.
///
/// A task ends when its future completes, or at its next await after the group was stopped. Its panic ends the node: see [`Panics`].
#[derive(Debug, Clone)]
pub struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
    pool: Arc<Pool>,
}

/// Why work was not completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ComputeError {
    /// Too much work is queued already. This work was not begun.
    #[error("too much work is queued for the processors")]
    Busy,
    /// The process is shutting down.
    #[error("the work ended before it was complete")]
    Ended,
}

/// The thread pool for long computations, shared by all groups of a node.
#[derive(Debug)]
struct Pool {
    turns: Arc<Semaphore>,
    /// Long scripts have threads of their own, so that they hold up no other work.
    long_turns: Arc<Semaphore>,
    waiting: AtomicUsize,
    /// Bytes whose memory is about to be freed: see [`Tasks::free_aside`].
    freeing: AtomicUsize,
    watchdog: Watchdog,
    activity: Activity,
    panics: Panics,
    is_inline: bool,
    runtimes: OnceLock<Runtimes>,
}

/// One type for all work and all results, so that the runtime's code for it is compiled once.
type AnyWork = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

/// The threads for requests and those for background work.
#[derive(Debug)]
struct Runtimes {
    requests: Handle,
    background: Handle,
}

impl Default for Tasks {
    fn default() -> Self {
        Self::with(Pool::default())
    }
}

impl Tasks {
    fn with(pool: Pool) -> Self {
        Self {
            tracker: TaskTracker::new(),
            stop: pool.panics.stop.clone(),
            pool: Arc::new(pool),
        }
    }

    /// An empty group.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty group that runs computations in the calling task instead of the pool, so that runs are reproducible.
    #[cfg(any(debug_assertions, feature = "testing"))]
    #[must_use]
    pub fn inline() -> Self {
        Self::with(Pool {
            is_inline: true,
            ..Pool::default()
        })
    }

    /// The input of the node that these tasks belong to.
    #[must_use]
    pub fn activity(&self) -> &Activity {
        &self.pool.activity
    }

    /// Starts a task of this group.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed("a short task", Box::pin(task));
    }

    /// Starts a task that the node needs for as long as it runs. The name is for the log.
    pub fn spawn_named(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let task: BoxFuture<'static, ()> = Box::pin(task);
        #[cfg(any(debug_assertions, feature = "testing"))]
        let task = {
            let provoked = self.panics().when_provoked(name);
            Box::pin(async move {
                tokio::select! { biased; () = provoked => {} () = task => {} }
            })
        };
        self.spawn_boxed(name, task);
    }

    /// Starts the task of one client. A panic ends only that task, unless it leaves shared state in doubt.
    pub fn spawn_for_client(&self, task: impl Future<Output = ()> + Send + 'static) {
        let pool = Arc::clone(&self.pool);
        let mut task: BoxFuture<'static, ()> = Box::pin(task);
        self.spawn(poll_fn(move |context| {
            let polled = pool.panics.contain(|| task.as_mut().poll(context));
            polled.unwrap_or(Poll::Ready(()))
        }));
    }

    /// The panics of the node that these tasks belong to.
    #[must_use]
    pub fn panics(&self) -> &Panics {
        &self.pool.panics
    }

    /// Not generic, because the runtime's code for a task is compiled again for each type of future.
    fn spawn_boxed(&self, name: &'static str, mut task: BoxFuture<'static, ()>) {
        let stop = self.stop.clone();
        let pool = Arc::clone(&self.pool);
        let task = poll_fn(move |context| {
            Panic::catch(|| task.as_mut().poll(context)).unwrap_or_else(|panic| {
                pool.panics.fail(name, &panic);
                Poll::Ready(())
            })
        });
        #[expect(
            clippy::disallowed_methods,
            reason = "this is the only place that starts tasks"
        )]
        tokio::spawn(self.tracker.track_future(async move {
            let stopped = pin!(stop.cancelled());
            // Stopping has priority: after the group is stopped, no task continues.
            tokio::select! { biased; () = WhenWoken::new(stopped) => {} () = task => {} }
        }));
    }

    /// Sets the threads for background work; the calling one belongs to those for requests. Without this, background work
    /// runs like everything else. Only the first call has an effect.
    pub fn set_background(&self, background: Handle) {
        let requests = Handle::current();
        self.pool.runtimes.get_or_init(|| Runtimes {
            requests,
            background,
        });
    }

    /// While the calling thread has the guard, the tasks that it starts and the sockets that it opens belong to the threads
    /// for background work.
    #[must_use]
    pub fn in_background(&self) -> Option<EnterGuard<'_>> {
        let runtimes = self.pool.runtimes.get()?;
        Some(runtimes.background.enter())
    }

    /// While the calling thread has the guard, the tasks that it starts and the sockets that it opens belong to the threads
    /// that serve requests.
    pub(crate) fn in_foreground(&self) -> Option<EnterGuard<'_>> {
        let runtimes = self.pool.runtimes.get()?;
        Some(runtimes.requests.enter())
    }

    /// Runs work that needs much processor time (scripts, large hashes, passwords) on a pool with
    /// about one thread per processor.
    ///
    /// Waits until a thread is free. If [`WAITING_MAX`] callers are waiting already, it fails with `Busy` at once. If
    /// the returned future is dropped before the work has begun, the work never begins. Once begun, the work cannot
    /// be interrupted, so it must limit itself.
    pub async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ComputeError> {
        let pool = &self.pool;
        let turn = match Arc::clone(&pool.turns).try_acquire_owned() {
            Ok(turn) => turn,
            Err(TryAcquireError::Closed) => return Err(ComputeError::Ended),
            Err(TryAcquireError::NoPermits) => {
                let _waiting = Waiting::begin(&pool.waiting)?;
                let turn = Arc::clone(&pool.turns).acquire_owned().await;
                turn.map_err(|_| ComputeError::Ended)?
            }
        };
        self.offload(move || {
            let done = work();
            drop(turn);
            done
        })
        .await
    }

    /// Runs a long script when its turn has come. Admission control limits how many wait.
    pub(crate) async fn compute_long<T: Send + 'static>(
        &self,
        until: Instant,
        work: impl FnOnce(LongScript) -> T + Send + 'static,
    ) -> Result<T, ComputeError> {
        let script = self.pool.watchdog.begin_long(self.stop.clone());
        let turn = Arc::clone(&self.pool.long_turns).acquire_owned();
        let turn = timeout_at(until, turn)
            .await
            .map_err(|_| ComputeError::Busy)?;
        self.offload(move || {
            let done = work(script);
            drop(turn);
            done
        })
        .await
    }

    /// Whether computations run in the calling task, where virtual time stands still.
    pub(crate) fn is_inline(&self) -> bool {
        self.pool.is_inline
    }

    /// Runs work on its own thread, without waiting for the pool. Only for work whose concurrency
    /// the caller limits: copies of large values that were admitted, logins.
    pub async fn offload<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ComputeError> {
        if self.pool.is_inline {
            return Ok(work());
        }
        self.run_on(&Handle::current(), work).await
    }

    /// Runs work like `offload`, but on a thread for background work, which gives way to requests whenever the work calls
    /// [`give_way`](super::give_way).
    pub async fn offload_background<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ComputeError> {
        match self.pool.runtimes.get() {
            Some(runtimes) => self.run_on(&runtimes.background, work).await,
            None => self.offload(work).await,
        }
    }

    async fn run_on<T: Send + 'static>(
        &self,
        runtime: &Handle,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ComputeError> {
        let done = self
            .run_any(runtime, Box::new(move || Box::new(work())))
            .await?;
        done.downcast()
            .map(|done| *done)
            .or(Err(ComputeError::Ended))
    }

    /// A panic of the work goes on in the task that waits for it.
    async fn run_any(
        &self,
        runtime: &Handle,
        work: AnyWork,
    ) -> Result<Box<dyn Any + Send>, ComputeError> {
        let pool = Arc::clone(&self.pool);
        let working = runtime.spawn_blocking(move || {
            // Nobody may be waiting any more.
            Panic::catch(work).inspect_err(|panic| {
                if panic.is_in_doubt {
                    pool.panics.fail("a computation", panic);
                }
            })
        });
        match self.tracker.track_future(working).await {
            Ok(Ok(done)) => Ok(done),
            Ok(Err(panic)) => panic.resume(),
            Err(_) => Err(ComputeError::Ended),
        }
    }

    /// Runs a task and blocks the calling thread until it has ended. Only for work of [`Self::compute`]. `None`: it takes
    /// longer than `wait_max`, or computations have no threads of their own.
    pub fn block_on<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
        wait_max: Duration,
    ) -> Option<T> {
        if self.pool.is_inline {
            return None;
        }
        let (result_to, result) = std::sync::mpsc::sync_channel(1);
        self.spawn(async move {
            let _too_late = result_to.try_send(task.await);
        });
        result.recv_timeout(wait_max).ok()
    }

    /// Wraps bytes so that their memory is freed on a background thread: for large ones this takes milliseconds. If the
    /// processors are busy, many may wait for that. Above a limit, they are freed at once.
    #[must_use]
    pub fn free_aside(&self, bytes: Vec<u8>) -> Bytes {
        match self.pool.is_inline {
            _ if bytes.len() < FREED_ASIDE_MIN => bytes.into(),
            true => bytes.into(),
            false => Bytes::from_owner(FreedAside(bytes, Arc::clone(&self.pool))),
        }
    }

    /// The number of processors that limits are scaled to. A simulation gets the same on every machine.
    #[must_use]
    pub fn processors(&self) -> usize {
        if self.pool.is_inline {
            2
        } else {
            pool_threads()
        }
    }

    /// The time limit for scripts.
    #[must_use]
    pub fn watchdog(&self) -> &Watchdog {
        &self.pool.watchdog
    }

    /// A group that is stopped together with this one, but can also be stopped alone.
    #[must_use]
    pub fn child(&self) -> Self {
        Self {
            tracker: self.tracker.clone(),
            stop: self.stop.child_token(),
            pool: Arc::clone(&self.pool),
        }
    }

    /// Stops all tasks. Does not wait for them.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Stops all tasks when the guard is dropped, unless it is disarmed.
    #[must_use]
    pub fn stop_on_drop(&self) -> DropGuard {
        self.stop.clone().drop_guard()
    }

    /// Waits until the group is stopped.
    pub async fn stopped(&self) {
        self.stop.cancelled().await;
    }

    /// Stops the group and waits for its tasks, for `wait_max` at most. Returns whether all have
    /// ended.
    pub async fn shutdown(&self, wait_max: Duration) -> bool {
        self.stop();
        self.tracker.close();
        tokio::time::timeout(wait_max, self.tracker.wait())
            .await
            .is_ok()
    }
}

impl Default for Pool {
    fn default() -> Self {
        Self {
            turns: Arc::new(Semaphore::new(pool_threads())),
            long_turns: Arc::new(Semaphore::new(long_threads())),
            waiting: AtomicUsize::new(0),
            freeing: AtomicUsize::new(0),
            watchdog: Watchdog::default(),
            activity: Activity::default(),
            panics: Panics::default(),
            is_inline: false,
            runtimes: OnceLock::new(),
        }
    }
}

/// The number of threads in the pool. There are at least two, so that one long computation does not block all others.
#[must_use]
pub fn pool_threads() -> usize {
    let processors = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    processors.max(2)
}

/// How many long scripts run at the same time.
#[must_use]
pub fn long_threads() -> usize {
    (pool_threads() / 2).max(2)
}

/// See [`Tasks::free_aside`].
struct FreedAside(Vec<u8>, Arc<Pool>);

impl AsRef<[u8]> for FreedAside {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for FreedAside {
    fn drop(&mut self) {
        let Self(bytes, pool) = self;
        let bytes = std::mem::take(bytes);
        let pool = Arc::clone(pool);
        let length = bytes.len();
        let before = pool.freeing.fetch_add(length, Ordering::Relaxed);
        let free = move || {
            drop(bytes);
            pool.freeing.fetch_sub(length, Ordering::Relaxed);
        };
        // Without a runtime there is nothing to delay.
        match Handle::try_current() {
            Ok(scheduler) if before < FREEING_MAX => drop(scheduler.spawn_blocking(free)),
            Ok(_) | Err(_) => free(),
        }
    }
}

/// A caller that waits for a thread.
struct Waiting<'a>(&'a AtomicUsize);

impl<'a> Waiting<'a> {
    fn begin(waiting: &'a AtomicUsize) -> Result<Self, ComputeError> {
        if waiting.fetch_add(1, Ordering::Relaxed) >= WAITING_MAX {
            waiting.fetch_sub(1, Ordering::Relaxed);
            return Err(ComputeError::Busy);
        }
        Ok(Self(waiting))
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Shorter allocations are freed in less than half a millisecond.
const FREED_ASIDE_MIN: usize = 4 * 1024 * 1024;
/// One value of the default maximum size, and what follows meanwhile.
const FREEING_MAX: usize = 32 * 1024 * 1024;
/// How many callers may wait for a thread. More would wait for longer than their clients do.
pub const WAITING_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn work_beyond_the_queue_limit_is_refused_at_once() {
        let tasks = Tasks::new();
        let turns = tasks.pool.turns.available_permits();
        let (begun, has_begun) = mpsc::channel();
        let mut ends = Vec::new();
        for _ in 0..turns {
            let (end, until_end) = mpsc::channel::<()>();
            ends.push(end);
            let tasks = tasks.clone();
            let begun = begun.clone();
            tasks.clone().spawn(async move {
                let work = move || {
                    let _sent = begun.send(());
                    let _ended = until_end.recv();
                };
                assert_eq!(tasks.compute(work).await, Ok(()));
            });
        }
        // Must not block this thread, because the tasks need it to begin.
        let mut count = 0;
        while count < turns {
            match has_begun.try_recv() {
                Ok(()) => count += 1,
                Err(_not_yet) => tokio::task::yield_now().await,
            }
        }
        let (done, is_done) = mpsc::channel();
        for _ in 0..WAITING_MAX {
            let tasks = tasks.clone();
            let done = done.clone();
            tasks.clone().spawn(async move {
                let _sent = done.send(tasks.compute(|| ()).await);
            });
        }
        while tasks.pool.waiting.load(Ordering::Relaxed) < WAITING_MAX {
            tokio::task::yield_now().await;
        }
        assert_eq!(tasks.compute(|| ()).await, Err(ComputeError::Busy));
        drop((ends, done));
        while tasks.pool.waiting.load(Ordering::Relaxed) > 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(tasks.compute(|| 7).await, Ok(7));
        let mut count = 0;
        while count < WAITING_MAX {
            match is_done.try_recv() {
                Ok(done) => {
                    assert_eq!(done, Ok(()));
                    count += 1;
                }
                Err(_not_yet) => tokio::task::yield_now().await,
            }
        }
    }

    #[tokio::test]
    async fn a_panic_for_a_client_is_counted_and_releases_its_thread() {
        let tasks = Tasks::new();
        let turns = tasks.pool.turns.available_permits() as u64;
        for _ in 0..=turns {
            let (alive, ended) = tokio::sync::oneshot::channel::<()>();
            let own = tasks.clone();
            tasks.spawn_for_client(async move {
                let _alive = alive;
                own.compute(|| panic!("on purpose")).await.unwrap();
            });
            ended.await.unwrap_err();
        }
        assert_eq!(tasks.compute(|| 7).await, Ok(7));
        assert_eq!(tasks.panics().contained(), turns + 1);
        assert_eq!(tasks.panics().failure(), None);
    }

    #[tokio::test]
    async fn any_other_panic_stops_all_tasks() {
        let tasks = Tasks::new();
        tasks
            .child()
            .spawn_named("the sweeper", async { panic!("on purpose") });
        let why = tasks.panics().failed().await;
        assert_eq!(why, "a panic in the sweeper has ended the node: on purpose");
        tasks.stopped().await;

        let tasks = Tasks::new();
        tasks.spawn_for_client(async {
            let _guard = quorate_core::model::Changing(Box::new(0));
            panic!("half way");
        });
        assert!(tasks.panics().failed().await.ends_with("half way"));
    }
}

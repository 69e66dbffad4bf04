//! Lets the requests of a node's clients wait for their turn. [`Gate`] decides when that is.
//!
//! Other limits apply elsewhere. The RESP server limits what clients have sent and is not processed yet. The queue of a lane
//! limits what waits for one peer, and the peer server what a node accepts from its peers at once.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::BoxFuture;
use thiserror::Error;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::peers::pace::Pace;
use crate::trace::{self, Wait};
use quorate_core::model::{MemoryLimit, MemoryPart, MemoryShare, Metric, NodeTag, lock};
use quorate_env::Env;
use quorate_net::{LARGE_BYTES, Lane, QUEUES_BYTES_MAX, QUEUES_PER_ADMITTED, time_budget};
use quorate_protocol::{CallSize, Demand, Gate, GateLoad, GateTicket, TimedCall};

/// The admission of one node.
#[derive(Debug)]
pub struct Admission {
    /// Never held across an await, or while an [`Admitted`] is dropped.
    state: Mutex<State>,
    /// About how many bytes a read has returned lately.
    read_bytes: AtomicUsize,
    pub(crate) is_probing: AtomicBool,
    /// Paces the back-off after refused batches: the more are refused, the longer the pause.
    refusals: Pace,
    refused: AtomicU64,
    /// How many bytes may be in flight in small frames, and in large ones, unless `queues` allows fewer.
    bytes_max: [usize; 2],
    /// The room for frames that wait for the network. It must hold each admitted value once for each home.
    queues: MemoryPart,
    env: Env,
}

#[derive(Debug)]
struct State {
    gate: Gate<Instant, Waker>,
    is_ticking: bool,
    /// How many batches are admitted now.
    in_flight: usize,
    batches: u64,
    bytes: u64,
    waited: Duration,
    /// When a batch last waited for long, and for how long.
    last_long_wait: Option<(Instant, Duration)>,
}

type Waker = oneshot::Sender<Result<Admitted, Overloaded>>;

/// Requests in flight, until this is dropped.
#[derive(Debug)]
pub(crate) struct Admitted {
    of: Arc<Admission>,
    ticket: GateTicket,
    /// When the timeout of the admitted requests begins.
    pub(crate) at: Instant,
    /// Whether no other requests were in flight at that time.
    pub(crate) is_alone: bool,
}

/// Too much is waiting already, or the request has waited for too long. Nothing was done for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("too many requests are waiting")]
pub(crate) struct Overloaded;

/// A call whose time tells the admission how busy a home is.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MeasuredCall {
    pub(crate) peer: NodeTag,
    size: CallSize,
    sent: Instant,
    pub(crate) bytes: usize,
}

/// The demand of reads and plain writes whose values total `bytes`.
pub(crate) const fn of_plain(requests: usize, bytes: usize) -> Demand {
    Demand {
        requests,
        bytes,
        is_large: bytes >= LARGE_BYTES,
        is_update: false,
    }
}

/// The demand of atomic updates whose values total `bytes`.
pub(crate) const fn of_updates(requests: usize, bytes: usize) -> Demand {
    Demand {
        is_update: true,
        ..of_plain(requests, bytes)
    }
}

impl Admission {
    /// Requests may use a part of this limit. `timeout`: of a small request. `writer`: the ID of this process.
    #[must_use]
    pub fn new(
        limit: &Arc<MemoryLimit>,
        env: &Env,
        timeout: Duration,
        writer: NodeTag,
    ) -> Arc<Self> {
        let processors = env.tasks.processors();
        Arc::new(Self {
            state: Mutex::new(State {
                gate: Gate::new(timeout, writer.0, env.clock.monotonic()),
                is_ticking: false,
                in_flight: 0,
                batches: 0,
                bytes: 0,
                waited: Duration::ZERO,
                last_long_wait: None,
            }),
            read_bytes: AtomicUsize::new(0),
            is_probing: AtomicBool::new(false),
            refusals: Pace::new(REFUSALS_PER_PROCESSOR_S * processors as u64),
            refused: AtomicU64::new(0),
            bytes_max: [BYTES_PER_PROCESSOR * processors, UNDER_WAY_BYTES_MAX],
            queues: MemoryPart::new(limit, MemoryShare::Queues, QUEUES_BYTES_MAX),
            env: env.clone(),
        })
    }

    /// Waits until requests may begin.
    pub(crate) async fn admit(self: &Arc<Self>, demand: Demand) -> Result<Admitted, Overloaded> {
        match self.enter(demand) {
            Ok(admitted) => Ok(admitted),
            Err(turn) => turn.await,
        }
    }

    fn enter(
        self: &Arc<Self>,
        demand: Demand,
    ) -> Result<Admitted, BoxFuture<'static, Result<Admitted, Overloaded>>> {
        let now = self.env.clock.monotonic();
        let mut state = self.lock();
        if let Some(ticket) = state.gate.try_enter(demand, now) {
            return Ok(self.admitted(&mut state, ticket, now));
        }
        // The window grows only while requests wait, and the memory limit may have changed.
        let bytes_max = self.bytes_max[usize::from(demand.is_large)]
            .min(self.queues.bytes() / QUEUES_PER_ADMITTED);
        state.gate.set_bytes_max(demand.is_large, bytes_max);
        let (waker, turn) = oneshot::channel();
        if state.gate.wait(demand, waker, now).is_err() {
            self.refused.fetch_add(1, Ordering::Relaxed);
        } else if !std::mem::replace(&mut state.is_ticking, true) {
            self.env.tasks.spawn(Arc::clone(self).tick());
        }
        let clock = Arc::clone(&self.env.clock);
        Err(Box::pin(async move {
            let turn = turn.await.unwrap_or(Err(Overloaded));
            let end = turn
                .as_ref()
                .map_or_else(|_| clock.monotonic(), |admitted| admitted.at);
            trace::note_wait(Wait::Admission, end.saturating_duration_since(now));
            turn
        }))
    }

    fn admitted(self: &Arc<Self>, state: &mut State, ticket: GateTicket, at: Instant) -> Admitted {
        state.in_flight += 1;
        state.batches += 1;
        state.bytes = state.bytes.wrapping_add(ticket.cost() as u64);
        Admitted {
            of: Arc::clone(self),
            ticket,
            at,
            is_alone: state.in_flight == 1,
        }
    }

    /// Runs for as long as requests wait.
    async fn tick(self: Arc<Self>) {
        loop {
            sleep(TICK).await;
            let now = self.env.clock.monotonic();
            let mut state = self.lock();
            state.gate.on_tick(now);
            if state.gate.load(now).waiting == 0 {
                state.is_ticking = false;
                return;
            }
            self.wake(state, now);
        }
    }

    /// Wakes the batches whose wait is over.
    fn wake(self: &Arc<Self>, mut state: MutexGuard<'_, State>, now: Instant) {
        let mut turns = Vec::new();
        while let Some(woken) = state.gate.next_woken(now, Waker::is_closed) {
            state.waited += woken.waited;
            if woken.waited >= LONG_WAIT {
                state.last_long_wait = Some((now, woken.waited));
            }
            let admitted = woken
                .ticket
                .map(|ticket| self.admitted(&mut state, ticket, now));
            if admitted.is_none() {
                self.refused.fetch_add(1, Ordering::Relaxed);
            }
            turns.push((woken.waker, admitted.ok_or(Overloaded)));
        }
        drop(state);
        for (waker, turn) in turns {
            // The caller may have given up since.
            drop(waker.send(turn));
        }
    }

    /// About how many bytes the given number of reads will return.
    pub(crate) fn expected_bytes(&self, reads: usize) -> usize {
        reads.saturating_mul(self.read_bytes.load(Ordering::Relaxed))
    }

    /// Updates the estimated size of a read, after `reads` reads have returned `bytes` in total.
    pub(crate) fn on_read(&self, reads: usize, bytes: usize) {
        let usual = self.read_bytes.load(Ordering::Relaxed);
        let next = (7 * usual + bytes / reads.max(1)) / 8;
        // Most changes are not worth a write to memory that all threads read.
        if next.abs_diff(usual) >= READ_BYTES_STEP {
            self.read_bytes.store(next, Ordering::Relaxed);
        }
    }

    /// A call is sent that its peer will answer at once. `None`: no client waits for calls of this lane.
    pub(crate) fn on_sent(
        &self,
        peer: NodeTag,
        lane: Lane,
        bytes: usize,
        sent: Instant,
    ) -> Option<MeasuredCall> {
        let size = match lane {
            Lane::Foreground => CallSize::Small,
            Lane::Medium => CallSize::Medium,
            Lane::Large => CallSize::Large,
            Lane::Bulk => return None,
        };
        self.lock().gate.on_sent(peer, size, sent);
        Some(MeasuredCall {
            peer,
            size,
            sent,
            bytes,
        })
    }

    /// Notes that a measured call has received a response of length `bytes`.
    pub(crate) fn on_answer(&self, call: MeasuredCall, bytes: usize, now: Instant) {
        let call = TimedCall {
            peer: call.peer,
            sent: call.sent,
            size: call.size,
            transfer: time_budget(Duration::ZERO, call.bytes.saturating_add(bytes)),
        };
        self.lock().gate.on_answer(call, now);
    }

    /// Until when a client whose requests were refused should not be read from. A refusal is not free, and clients that
    /// retry at once would take the processors from those that are served. The more are refused, the longer the pause.
    pub(crate) fn back_off_until(&self) -> Instant {
        let now = self.env.clock.monotonic();
        self.refusals.take_within(1, now, BACK_OFF_MAX)
    }

    /// What is admitted and what waits.
    #[must_use]
    pub fn load(&self) -> GateLoad {
        self.lock().gate.load(self.env.clock.monotonic())
    }

    /// How long ago a request last waited noticeably, and for how long. One that still waits counts too.
    #[must_use]
    pub fn last_long_wait(&self) -> Option<(Duration, Duration)> {
        let now = self.env.clock.monotonic();
        let state = self.lock();
        let waits = state.gate.load(now).longest_wait;
        if waits >= LONG_WAIT {
            return Some((Duration::ZERO, waits));
        }
        state.last_long_wait.map(|(at, waited)| (now - at, waited))
    }

    pub(crate) fn metrics(&self) -> [Metric; 6] {
        let load = self.load();
        let state = self.lock();
        [
            Metric::count(
                "admitted_batches",
                "Requests that have begun, where those of one pipeline that run together count once",
                state.batches,
            ),
            Metric::count(
                "admitted_bytes",
                "Their values and expected replies, with 256 bytes for each request",
                state.bytes,
            ),
            Metric::total(
                "admission_wait_seconds",
                "How long they have waited before they began, in all",
                state.waited.as_secs_f64(),
            ),
            Metric::gauge(
                "admission_bytes_in_flight",
                "The admitted bytes of the requests that have not ended",
                load.admitted_bytes as u64,
            ),
            Metric::gauge(
                "admission_waiting_batches",
                "Batches of requests that wait to begin",
                load.waiting as u64,
            ),
            Metric::counter(
                "admission_refused_batches",
                "Batches of requests that got BUSY instead of a turn",
                &self.refused,
            ),
        ]
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let now = self.of.env.clock.monotonic();
        trace::note_admitted(now.saturating_duration_since(self.at));
        let mut state = self.of.lock();
        state.in_flight -= 1;
        state.gate.leave(self.ticket, now);
        self.of.wake(state, now);
    }
}

/// The most bytes in flight for large reads and writes, and separately for large updates. This is two values of the
/// default maximum size: one is prepared while the other is being sent.
pub const UNDER_WAY_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The most that may be in flight of each kind of smaller requests.
const BYTES_PER_PROCESSOR: usize = 2 * 1024 * 1024;
const TICK: Duration = Duration::from_millis(10);
const LONG_WAIT: Duration = Duration::from_millis(100);
const READ_BYTES_STEP: usize = 16;
/// Refused batches per second. Each costs about a hundred microseconds, because nothing of its connection is in the
/// processor's cache any more.
const REFUSALS_PER_PROCESSOR_S: u64 = 100;
const BACK_OFF_MAX: Duration = Duration::from_secs(3);

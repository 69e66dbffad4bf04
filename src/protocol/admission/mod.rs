//! Decides when the requests of a node's clients begin.
//!
//! If all requests that arrive began at once, they would share the network and the processors until none met its deadline.
//! So only a window of bytes is in flight, and the others wait before their timeout begins. The window follows the delays
//! of the homes' answers: see `window.rs`.
//!
//! Requests wait in order of arrival. A connection has one batch of requests here at a time, so connections take turns.
//! Each size of batch has a line and a window's worth of bytes to itself, so that small ones never wait for large ones. So
//! do updates: one that was admitted may wait for the admission of a read or a plain write, but never the other way round.

mod delays;
mod window;

use std::collections::VecDeque;
use std::time::Duration;

pub use self::delays::{CallSize, TimedCall};
use self::window::Window;
use super::time_point::TimePoint;
use quorate_core::model::NodeTag;

/// The admission of one node. `W` wakes a batch that waits.
#[derive(Debug)]
pub struct Gate<T, W> {
    /// For frames below the size of a large one, and for large ones.
    windows: [Window<T>; 2],
    lines: [Line<T, W>; LINES],
    waiting_bytes: usize,
    wait_max: Duration,
}

/// What a batch of requests needs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Demand {
    /// The number of requests in the batch.
    pub requests: usize,
    /// The length of the values that the requests send, and of the replies that they are expected to get.
    pub bytes: usize,
    /// The batch travels in large frames.
    pub is_large: bool,
    /// The batch's requests are atomic updates.
    pub is_update: bool,
}

/// A batch in flight. It must be given to [`Gate::leave`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GateTicket {
    line: usize,
    cost: usize,
}

/// Why a batch does not begin. Nothing was done for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TooMuchWaits;

/// The end of a wait.
#[derive(Debug)]
pub struct Woken<W> {
    /// Wakes the batch.
    pub waker: W,
    /// The batch's admission; `None`: it has waited for too long, and is refused.
    pub ticket: Option<GateTicket>,
    /// How long the batch has waited.
    pub waited: Duration,
}

/// What is admitted and what waits, for operators.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GateLoad {
    /// Bytes in flight, with a fixed amount for each request.
    pub admitted_bytes: usize,
    /// Batches that wait.
    pub waiting: usize,
    /// How long the oldest waiting batch has waited.
    pub longest_wait: Duration,
}

#[derive(Debug)]
struct Line<T, W> {
    in_flight: usize,
    waiting: VecDeque<Waiting<T, W>>,
}

#[derive(Debug)]
struct Waiting<T, W> {
    cost: usize,
    since: T,
    waker: W,
}

impl Demand {
    const fn ticket(self) -> GateTicket {
        let cost = self
            .bytes
            .saturating_add(self.requests.saturating_mul(REQUEST_BYTES));
        let size = match cost {
            _ if self.is_large => LARGE,
            ..=SMALL_BYTES_MAX => SMALL,
            _ => MEDIUM,
        };
        GateTicket {
            line: 2 * size + self.is_update as usize,
            cost,
        }
    }
}

impl GateTicket {
    /// The bytes in flight that the ticket stands for.
    #[must_use]
    pub const fn cost(self) -> usize {
        self.cost
    }
}

impl<T: TimePoint, W> Gate<T, W> {
    /// `timeout`: of a small request. `seed` should differ between nodes.
    #[must_use]
    pub fn new(timeout: Duration, seed: u64, now: T) -> Self {
        Self {
            windows: [(); 2].map(|()| Window::new(timeout, seed, now)),
            lines: std::array::from_fn(|_| Line {
                in_flight: 0,
                waiting: VecDeque::new(),
            }),
            waiting_bytes: 0,
            wait_max: timeout.saturating_mul(TIMEOUTS_WAITED_MAX),
        }
    }

    /// Sets how many bytes of each kind may ever be in flight in large frames, and in others.
    pub fn set_bytes_max(&mut self, is_large: bool, bytes: usize) {
        self.windows[usize::from(is_large)].set_bytes_max(bytes);
    }

    /// Admits a batch, if it need not wait.
    pub fn try_enter(&mut self, demand: Demand, now: T) -> Option<GateTicket> {
        let ticket = demand.ticket();
        (self.lines[ticket.line].waiting.is_empty() && self.take(ticket, now)).then_some(ticket)
    }

    /// Puts a batch at the end of its line. While any waits, the driver must call [`Self::on_tick`] regularly.
    pub fn wait(&mut self, demand: Demand, waker: W, now: T) -> Result<(), TooMuchWaits> {
        let GateTicket { line, cost } = demand.ticket();
        let waiting = &mut self.lines[line].waiting;
        // The first one of a line may always wait, or else large batches could shut out small ones.
        if !waiting.is_empty() && self.waiting_bytes.saturating_add(cost) > WAITING_BYTES_MAX {
            return Err(TooMuchWaits);
        }
        self.waiting_bytes += cost;
        waiting.push_back(Waiting {
            cost,
            since: now,
            waker,
        });
        Ok(())
    }

    /// A batch has ended.
    pub fn leave(&mut self, ticket: GateTicket, now: T) {
        self.lines[ticket.line].in_flight -= ticket.cost;
        if ticket.line / 2 != SMALL {
            self.window(ticket.line).on_bulk_end(now);
        }
    }

    /// A call was sent whose time will be passed to [`Self::on_answer`].
    pub fn on_sent(&mut self, peer: NodeTag, size: CallSize, now: T) {
        self.windows[usize::from(size == CallSize::Large)].on_sent(peer, size, now);
    }

    /// A home has answered such a call.
    pub fn on_answer(&mut self, call: TimedCall<T>, now: T) {
        self.windows[usize::from(call.size == CallSize::Large)].on_answer(call, now);
    }

    /// Some time has passed.
    pub fn on_tick(&mut self, now: T) {
        self.windows
            .iter_mut()
            .for_each(|window| window.on_tick(now));
    }

    /// The next batch whose wait is over. Those for which `is_gone` holds are dropped.
    pub fn next_woken(&mut self, now: T, is_gone: impl Fn(&W) -> bool) -> Option<Woken<W>> {
        if self.waiting_bytes == 0 {
            return None;
        }
        for line in 0..LINES {
            while let Some(first) = self.lines[line].waiting.front() {
                let ticket = GateTicket {
                    line,
                    cost: first.cost,
                };
                let waited = now - first.since;
                let is_wanted = !is_gone(&first.waker);
                let is_admitted = is_wanted && self.take(ticket, now);
                if is_wanted && !is_admitted && waited < self.wait_max {
                    break;
                }
                self.waiting_bytes -= ticket.cost;
                let waker = self.lines[line].waiting.pop_front()?.waker;
                if is_wanted {
                    return Some(Woken {
                        waker,
                        ticket: is_admitted.then_some(ticket),
                        waited,
                    });
                }
            }
        }
        None
    }

    /// What is admitted and what waits.
    #[must_use]
    pub fn load(&self, now: T) -> GateLoad {
        let lines = || self.lines.iter();
        let firsts = lines().filter_map(|line| line.waiting.front());
        GateLoad {
            admitted_bytes: lines().map(|line| line.in_flight).sum(),
            waiting: lines().map(|line| line.waiting.len()).sum(),
            longest_wait: firsts
                .map(|first| now - first.since)
                .max()
                .unwrap_or_default(),
        }
    }

    fn take(&mut self, ticket: GateTicket, now: T) -> bool {
        let in_flight = self.lines[ticket.line].in_flight;
        let is_bulk = ticket.line / 2 != SMALL;
        let fits = self
            .window(ticket.line)
            .admits(in_flight, ticket.cost, is_bulk, now);
        if fits {
            self.lines[ticket.line].in_flight += ticket.cost;
        }
        fits
    }

    const fn window(&mut self, line: usize) -> &mut Window<T> {
        &mut self.windows[(line / 2 == LARGE) as usize]
    }
}

/// The sizes of batches. Each has a line for updates and one for other requests.
const SMALL: usize = 0;
const MEDIUM: usize = 1;
const LARGE: usize = 2;
const LINES: usize = 6;
/// What a request counts besides its values.
const REQUEST_BYTES: usize = 256;
const SMALL_BYTES_MAX: usize = 2 * 1024;
/// 64 clients with values of the default maximum size. What Redis clients have sent has a lower limit of its own.
const WAITING_BYTES_MAX: usize = 1024 * 1024 * 1024;
const TIMEOUTS_WAITED_MAX: u32 = 30;

#[cfg(test)]
mod tests;

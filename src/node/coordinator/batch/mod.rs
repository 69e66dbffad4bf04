//! Requests that are sent together: their state machines, and the code that carries out their actions.
//!
//! This is the routes `Quorum` and `StandIns`, and the reads and writes of other routes. The requests of one caller are a *part*
//! of a batch.

mod ages;
mod answer;
mod conclude;
mod frames;
mod gather;
mod item;
mod leases;
mod nearest;
mod partial;
mod perform;
mod reply;
mod run;
mod send;
mod stand_in;
mod states;
mod timers;

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use smallvec::SmallVec;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use self::frames::{Expected, Purpose, Unsent};
pub(super) use self::gather::Gathering;
use self::item::{Entry, ExpireOp, Item, Op, Start};
pub(super) use self::item::{Mode, beyond_majority};
use self::nearest::Distances;
use self::reply::ReplicaReply;
pub(super) use self::run::{run, run_admitted};
use super::Inner;
use super::slot::Slot;
use crate::state::handoff::Owed;
use quorate_core::model::{HlcTime, Millis, NodeTag, PartitionId, Prior, Summary, lock};
use quorate_core::ring::View;
use quorate_core::wire::Refusal;
use quorate_env::Now;
use quorate_net::{LARGE_BYTES, Lane};
use quorate_protocol::{ReadAction, ReadOp, WriteAction, WriteSample};

/// A batch in progress. It outlives the reply to the client, for late replies and the repairs they
/// cause: the calls that wait for them keep it alive.
struct Batch {
    shared: Arc<Inner>,
    view: Arc<View>,
    owed: Arc<Owed>,
    mode: Mode,
    /// Nodes that are unreachable or silent, and not waited for.
    down: SmallVec<NodeTag, 2>,
    /// The timeout of the requests, which grows with their size.
    timeout: Duration,
    deadline: Instant,
    /// The batch reads a value that is known to be large, and was admitted for that.
    takes_large: bool,
    /// The values do not travel in the foreground lane, so later requests may overtake them.
    is_bulk: bool,
    state: Mutex<State>,
    /// Wakes the timer when every item has an outcome.
    answered: Notify,
    /// Wakes the callers that wait for leases to run out when a further reply has come.
    late_reply: Notify,
}

struct State {
    /// When the current step began, or its frames were sent: the clock is read once for all of them.
    now: Now,
    items: Vec<Item>,
    parts: SmallVec<Part, 1>,
    unanswered: usize,
    unsent: Unsent,
    sample: Option<Sample>,
    /// Empty lists for the actions of the next reply, so that not each reply allocates one.
    spare_reads: Vec<ReadAction>,
    spare_writes: Vec<WriteAction>,
}

/// The requests of one caller.
struct Part {
    items: Range<usize>,
    unanswered: usize,
    room: Room,
    /// The caller, unless it runs the timer of the batch itself.
    waiter: Option<oneshot::Sender<Arc<Batch>>>,
}

/// The requests of a batch that has not started.
#[derive(Default)]
struct Gathered {
    entries: SmallVec<Entry, 1>,
    parts: SmallVec<Part, 1>,
}

/// How the requests of a batch are run, and what they were admitted for.
#[derive(Clone, Copy)]
pub(super) struct Turn {
    pub(super) mode: Mode,
    /// Bytes of the values that are written, or of the large value that is read.
    pub(super) bytes: usize,
    /// The lane that the values and the expected replies call for.
    pub(super) lane: Lane,
    pub(super) takes_large: bool,
}

/// How many more bytes of values may be held. If this is [`LARGE_BYTES`] or more at first, one
/// value may always be held, however long.
#[derive(Debug, Clone, Copy)]
struct Room {
    bytes: usize,
    is_untouched: bool,
    /// A value did not fit: no further one is read.
    is_full: bool,
}

impl Room {
    const fn of(bytes: usize) -> Self {
        Self {
            bytes,
            is_untouched: bytes >= LARGE_BYTES,
            is_full: false,
        }
    }

    /// Whether a value fits. If not, none does from now on.
    const fn fits(&mut self, bytes: usize) -> bool {
        self.is_full |= !self.is_untouched && bytes > self.bytes;
        !self.is_full
    }

    /// A value is held from now on.
    const fn keep(&mut self, bytes: usize) {
        self.is_untouched = false;
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

/// One write of the batch, for which the time of each home's acknowledgement is measured.
struct Sample {
    item: usize,
    sent: Instant,
    arrivals: WriteSample,
}

impl Gathered {
    /// Adds the requests of one caller, who can hold `room` bytes of values. Returns the number of their part.
    fn add(
        &mut self,
        slots: &mut [&mut Slot],
        room: usize,
        waiter: Option<oneshot::Sender<Arc<Batch>>>,
    ) -> usize {
        let part = self.parts.len();
        let first = self.entries.len();
        self.entries
            .extend(slots.iter_mut().map(|slot| Entry::of(slot, part)));
        self.parts.push(Part {
            items: first..self.entries.len(),
            unanswered: slots.len(),
            room: Room::of(room),
            waiter,
        });
        part
    }
}

impl State {
    /// The room of an item's caller.
    fn room(&mut self, item: usize) -> &mut Room {
        &mut self.parts[self.items[item].part].room
    }

    /// Whether the caller of an item has a write of the same key after it.
    fn has_later_write(&self, item: usize) -> bool {
        let end = self.parts[self.items[item].part].items.end;
        has_later_write(&self.items[..end], item)
    }

    /// An item has its outcome.
    fn on_answered(&mut self, item: usize) {
        self.unanswered -= 1;
        self.parts[self.items[item].part].unanswered -= 1;
    }
}

impl Batch {
    /// Sends the first operations of all requests. Without a `deadline`, their `timeout` begins now.
    fn start(
        shared: &Arc<Inner>,
        gathered: Gathered,
        turn: Turn,
        timeout: Duration,
        deadline: Option<Instant>,
    ) -> Arc<Self> {
        let node = &shared.node;
        let now = node.env.clock.now();
        let owed = Arc::clone(&shared.owed.borrow());
        let view = Arc::clone(&node.view.borrow());
        let count = gathered.entries.len();
        node.hedging.earn(count);
        let start = Start {
            mode: turn.mode,
            shared,
            takes_large: turn.takes_large,
            view: &view,
            wall: now.wall,
            moment: now.monotonic,
            now: node.clock.read(now.wall).millis(),
            owed: &owed,
            distances: Distances::new(node, &view, now.monotonic),
        };
        let items = Vec::from_iter(
            gathered
                .entries
                .into_iter()
                .map(|entry| Item::new(&start, entry)),
        );
        drop(start);
        let state = State {
            sample: Sample::of(shared, &items, now.monotonic),
            now,
            items,
            parts: gathered.parts,
            unanswered: count,
            unsent: Unsent::new(count, turn),
            spare_reads: Vec::new(),
            spare_writes: Vec::new(),
        };
        let batch = Arc::new(Self {
            shared: Arc::clone(shared),
            down: node.liveness(&view, now.monotonic).missing(),
            view,
            owed,
            mode: turn.mode,
            timeout,
            deadline: deadline.unwrap_or(now.monotonic + timeout),
            takes_large: turn.takes_large,
            is_bulk: turn.lane != Lane::Foreground,
            state: Mutex::new(state),
            answered: Notify::new(),
            late_reply: Notify::new(),
        });
        batch.with_state(now, batch.deadline, Self::start_all);
        batch
    }

    /// Changes the state, sends the resulting operations, and wakes each caller whose requests all have outcomes.
    fn with_state(
        self: &Arc<Self>,
        now: Now,
        deadline: Instant,
        change: impl FnOnce(&Self, &mut State),
    ) {
        let mut state = self.lock();
        state.now = now;
        let was_answered = state.unanswered == 0;
        change(self, &mut state);
        self.send_frames(&mut state, deadline);
        let mut waiters = SmallVec::<_, 8>::new();
        if !was_answered {
            let answered = state.parts.iter_mut().filter(|part| part.unanswered == 0);
            waiters.extend(answered.filter_map(|part| part.waiter.take()));
        }
        let is_answered = state.unanswered == 0;
        drop(state);
        for waiter in waiters {
            // The caller may have given up.
            drop(waiter.send(Arc::clone(self)));
        }
        if is_answered && !was_answered {
            self.answered.notify_one();
        }
        if self.shared.node.recalls.has_restarted() {
            self.late_reply.notify_waiters();
        }
    }

    fn on_finished(&self, state: &mut State, number: usize) {
        state.on_answered(number);
        let stats = &self.shared.stats;
        let item = &state.items[number];
        if item.has_failed() {
            if let Op::Write { op, .. } = &item.operation {
                count(&stats.superseded_writes, op.is_refused().into());
            }
            // Counted when it is not retried any more.
            return;
        }
        let outcomes = match item.operation {
            Op::Read(_) => &stats.reads,
            Op::Write { .. } | Op::Expire(_) => &stats.writes,
        };
        let outcome = match item.was_sloppy() {
            true => &outcomes.sloppy,
            false => &outcomes.met,
        };
        count(outcome, 1);
        if let Op::Read(op) = &item.operation {
            self.count_reach(op, |replica| self.replica(state, number, replica));
        }
        if item.read().is_some_and(ReadOp::was_incomplete) {
            count(&stats.incomplete_reads, 1);
        }
        if item.was_sloppy() {
            match &item.operation {
                Op::Read(_) => count(&stats.sloppy_reads, 1),
                Op::Write { .. } | Op::Expire(_) => count(&stats.sloppy_writes, 1),
            }
        }
    }

    fn observe(&self, held: Option<Summary>) -> Result<(), Refusal> {
        held.map_or(Ok(()), |summary| {
            self.observe_time(summary.stamp.newest().hlc)
        })
    }

    fn observe_time(&self, seen: HlcTime) -> Result<(), Refusal> {
        let clock = &self.shared.node.clock;
        if clock.hlc.has_passed(seen) {
            // This is the usual case, and reading the wall clock costs more than all the rest.
            return Ok(());
        }
        clock
            .hlc
            .observe(seen, self.now())
            .map_err(|_| Refusal::ClockDrift)
    }

    /// Reports what was measured, once no more replies can come.
    fn report(&self, state: &mut State) {
        let meter = &self.shared.staleness;
        let of_read = |item: &Item| match &item.operation {
            Op::Read(op) => Some(u64::from(op.has_disagreed())),
            _ => None,
        };
        let (reads, disagreed) = state
            .items
            .iter()
            .filter_map(of_read)
            .fold((0, 0), |(reads, sum), disagreed| {
                (reads + 1, sum + disagreed)
            });
        if reads > 0 {
            meter.on_reads(reads, disagreed);
        }
        if let Some(sample) = state.sample.take() {
            meter.on_write_sample(sample.arrivals);
        }
    }

    fn is_sane(&self, held: Prior) -> bool {
        let newest = held.stamp.unwrap_or_default().newest();
        self.shared
            .node
            .clock
            .hlc
            .check(newest.hlc, self.now())
            .is_ok()
    }

    fn homes(&self, partition: PartitionId) -> &[NodeTag] {
        self.view.homes(partition)
    }

    /// The homes that an operation is sent to.
    fn homes_of(&self, item: &Item) -> &[NodeTag] {
        let homes = match &item.operation {
            Op::Write { op, .. } => op.homes(),
            Op::Read(op) | Op::Expire(ExpireOp { read: op, .. }) => op.homes(),
        };
        // Those that reads ask come first.
        &self.view.writers(item.partition)[..homes]
    }

    fn is_self(&self, home: NodeTag) -> bool {
        home == self.shared.node.self_tag
    }

    fn now(&self) -> Millis {
        self.shared.node.env.clock.wall()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        // std Mutex: never held across an await.
        lock(&self.state)
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        // No call waits for a reply any more.
        let mut state = self.lock();
        self.report(&mut state);
    }
}

impl Sample {
    fn of(shared: &Inner, items: &[Item], sent: Instant) -> Option<Self> {
        let is_write = |item: &Item| matches!(item.operation, Op::Write { .. });
        let item = items.iter().position(is_write)?;
        let Op::Write { op, .. } = &items[item].operation else {
            return None;
        };
        shared.staleness.wants_sample(sent).then(|| Self {
            item,
            sent,
            arrivals: WriteSample(std::iter::repeat_n(None, op.homes()).collect()),
        })
    }

    fn on_arrival(&mut self, replica: usize, now: Instant) {
        if let Some(arrival) = self.arrivals.0.get_mut(replica) {
            *arrival = Some(now.saturating_duration_since(self.sent));
        }
    }
}

/// True if a later item writes the key of the item at `earlier`.
fn has_later_write(items: &[Item], earlier: usize) -> bool {
    let is_same = |later: &Item| {
        matches!(later.operation, Op::Write { .. }) && later.key == items[earlier].key
    };
    items[earlier + 1..].iter().any(is_same)
}

fn count(counter: &AtomicU64, more: usize) {
    if more > 0 {
        counter.fetch_add(more as u64, Ordering::Relaxed);
    }
}

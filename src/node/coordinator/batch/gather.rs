//! Gathers the small requests of callers that are ready at the same time into one batch.
//!
//! They share its frames, its timer and its readings of the clock. Each caller is woken as soon as its own requests have their
//! outcomes, so none waits for the homes of another.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;

use super::item::Mode;
use super::{Batch, Gathered, Turn};
use crate::admission::Admitted;
use crate::coordinator::Inner;
use crate::coordinator::slot::Slot;
use quorate_core::model::lock;
use quorate_net::{Lane, time_budget};

/// The requests that wait for their batch to start.
#[derive(Default)]
pub(in crate::coordinator) struct Gathering {
    /// Each has a task that starts it, and the bytes that its requests send and expect. Never held across an await.
    open: Mutex<VecDeque<(Gathered, usize)>>,
    /// Whether the last gathered batch had several callers.
    was_shared: AtomicBool,
    /// How many requests the last gathered batch had. The next one reserves room for as many.
    last_count: AtomicUsize,
}

impl Gathering {
    /// Whether a caller's requests, which send and expect `bytes` in total, should wait for others. A caller that has
    /// the node to itself starts at once.
    pub(super) fn takes(
        &self,
        turn: Turn,
        requests: usize,
        bytes: usize,
        admitted: &Admitted,
    ) -> bool {
        turn.mode == Mode::Ordered
            && turn.lane == Lane::Foreground
            && requests <= REQUESTS_MAX / 2
            && bytes <= BYTES_MAX / 2
            && (!admitted.is_alone || self.was_shared.load(Ordering::Relaxed))
    }
}

/// Adds requests to the next batch. Resolves to that batch and to the number of their part in it, once they have their outcomes.
/// `None`: the node is stopping.
pub(super) fn join_gathered(
    shared: &Arc<Inner>,
    slots: &mut [&mut Slot],
    room: usize,
    bytes: usize,
) -> impl Future<Output = Option<(Arc<Batch>, usize)>> + use<> {
    let (waiter, answered) = oneshot::channel();
    let mut open = lock(&shared.gathering.open);
    let fits = |(last, taken): &&mut (Gathered, usize)| {
        last.entries.len() + slots.len() <= REQUESTS_MAX && taken + bytes <= BYTES_MAX
    };
    let last = open.back_mut().filter(fits);
    let is_first = last.is_none();
    let (gathered, taken) = match last {
        Some(last) => last,
        None => open.push_back_mut(Default::default()),
    };
    if is_first {
        gathered
            .entries
            .reserve(shared.gathering.last_count.load(Ordering::Relaxed));
    }
    *taken += bytes;
    let part = gathered.add(slots, room, Some(waiter));
    drop(open);
    if is_first {
        shared
            .node
            .env
            .tasks
            .spawn(run_gathered(Starter(Some(Arc::clone(shared)))));
    }
    async move { Some((answered.await.ok()?, part)) }
}

/// The duty to take the oldest gathered requests. If its task is stopped, they are dropped, which wakes their callers.
struct Starter(Option<Arc<Inner>>);

impl Starter {
    fn take(&mut self) -> Option<(Arc<Inner>, Gathered)> {
        let shared = self.0.take()?;
        let (gathered, _) = lock(&shared.gathering.open).pop_front()?;
        Some((shared, gathered))
    }
}

impl Drop for Starter {
    fn drop(&mut self) {
        self.take();
    }
}

async fn run_gathered(mut starter: Starter) {
    // Lets all connections that are ready add their requests first.
    tokio::task::yield_now().await;
    let Some((shared, gathered)) = starter.take() else {
        return;
    };
    let gathering = &shared.gathering;
    gathering
        .was_shared
        .store(gathered.parts.len() > 1, Ordering::Relaxed);
    gathering
        .last_count
        .store(gathered.entries.len(), Ordering::Relaxed);
    let bytes = gathered
        .entries
        .iter()
        .map(|entry| entry.request.action.bytes())
        .sum();
    let turn = Turn {
        mode: Mode::Ordered,
        bytes,
        lane: Lane::Foreground,
        takes_large: false,
    };
    let batch = Batch::start(
        &shared,
        gathered,
        turn,
        time_budget(shared.node.timeout, bytes),
        None,
    );
    batch.wait().await;
}

/// The most requests in one gathered batch: a home serves that many in well under a millisecond.
const REQUESTS_MAX: usize = 128;
/// The most bytes that the requests of one gathered batch send and expect. Their frames must not hold up the small
/// requests behind them.
const BYTES_MAX: usize = 32 * 1024;

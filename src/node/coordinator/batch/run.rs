//! Runs requests as a batch: waits for their turn, and repeats those that found too few homes connected.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::Instant;

use super::gather::join_gathered;
use super::item::Mode;
use super::{Batch, Gathered, Turn};
use crate::admission::{Admitted, of_plain};
use crate::consensus::work_time;
use crate::coordinator::Inner;
use crate::coordinator::request::{Action, Outcome, RequestError};
use crate::coordinator::retries::Retries;
use crate::coordinator::slot::{Next, Slot, Slots, reborrow, refuse_all};
use quorate_command::Update;
use quorate_core::wire::RESPONSE_VALUES_BYTES_MAX;
use quorate_env::pin_in_place;
use quorate_net::{LARGE_BYTES, Lane, time_budget};

/// Sends requests to their homes, and fills their slots or names their next routes. About `room` bytes of values are held, and
/// at least one value if that is [`LARGE_BYTES`]; the other reads are deferred.
///
/// Returns their turn, for the next route. `None`: they were refused.
pub(in crate::coordinator) async fn run(
    shared: &Arc<Inner>,
    slots: &mut [&mut Slot],
    mode: Mode,
    room: usize,
) -> Option<Admitted> {
    let admission = &shared.node.admission;
    let large_bytes = slots.first().and_then(|slot| slot.large_bytes);
    let reads_value =
        |slot: &Slot| slot.request.is_read() && !matches!(slot.request.action, Action::Summary);
    let bytes = slots.iter().map(|slot| slot.request.action.bytes()).sum();
    let mut demand = of_plain(
        slots.len(),
        large_bytes.map_or(bytes, |large| large.max(LARGE_BYTES)),
    );
    if large_bytes.is_none() {
        shared.wait_for_memory(bytes).await;
        let reads = slots.iter().filter(|slot| reads_value(slot)).count();
        demand.bytes += admission
            .expected_bytes(reads)
            .min(RESPONSE_VALUES_BYTES_MAX);
    }
    let Ok(admitted) = admission.admit(demand).await else {
        refuse_all(slots, RequestError::Overloaded);
        return None;
    };
    let turn = Turn {
        mode,
        bytes: large_bytes.unwrap_or(bytes),
        lane: Lane::for_requests(slots.len(), demand.bytes),
        takes_large: large_bytes.is_some(),
    };
    let shared_bytes = shared
        .gathering
        .takes(turn, slots.len(), demand.bytes, &admitted)
        .then_some(demand.bytes);
    run_admitted(shared, reborrow(slots), turn, room, shared_bytes).await;
    let reads = slots.iter().filter(|slot| reads_value(slot));
    if !turn.takes_large && reads.clone().next().is_some() {
        let outcomes = reads.filter_map(|slot| slot.outcome.as_ref());
        admission.on_read(
            outcomes.clone().count(),
            outcomes.map(Outcome::value_bytes).sum(),
        );
    }
    Some(admitted)
}

/// Runs requests that have their turn. With `shared_bytes`, which they send and expect, the first attempt is shared with the
/// requests of other callers.
pub(in crate::coordinator) async fn run_admitted(
    shared: &Arc<Inner>,
    mut slots: Slots<'_>,
    turn: Turn,
    mut room: usize,
    shared_bytes: Option<usize>,
) {
    if turn.takes_large || (slots.len() == 1 && room >= LARGE_BYTES) {
        // A single value is always read, however long it is.
        room = usize::MAX;
    }
    let mut retries: Option<Retries<'_>> = None;
    loop {
        let is_retry = retries.is_some();
        let (batch, part) = if let Some(bytes) = shared_bytes.filter(|_| !is_retry) {
            let Some(answered) = join_gathered(shared, &mut slots, room, bytes).await else {
                // The node is stopping.
                return slots
                    .iter_mut()
                    .for_each(|slot| slot.fail(super::item::no_reply(&slot.request)));
            };
            answered
        } else {
            let deadline = retries.as_ref().map(Retries::deadline);
            // Boxed: most requests under load are gathered, and need none of this state.
            (
                pin_in_place(|| attempt(shared, &mut slots, turn, room, deadline)).await,
                0,
            )
        };
        let concluded = batch.conclude(part, &mut slots, room, is_retry);
        if let Some(end) = concluded.leases_run_out {
            Box::pin(batch.wait_out_leases(part, end)).await;
        }
        if let Some(time) = concluded.outdated_by {
            Box::pin(shared.node.await_correction(time)).await;
        }
        let retries = retries.get_or_insert_with(|| Retries::until(&shared.node, batch.deadline));
        let is_again = slots.iter().any(|slot| slot.earlier.is_some())
            && Box::pin(retries.pause_in(batch.view.version())).await;
        slots.retain_mut(|slot| {
            slot.earlier.take_if(|_| !is_again);
            if slot.earlier.is_none() {
                room =
                    room.saturating_sub(slot.outcome.as_ref().map_or_default(Outcome::value_bytes));
                count_failure(shared, slot);
            }
            slot.earlier.is_some()
        });
        if slots.is_empty() {
            return;
        }
    }
}

/// Runs a batch of one caller's requests. Without a `deadline`, their timeout begins now.
async fn attempt(
    shared: &Arc<Inner>,
    slots: &mut [&mut Slot],
    turn: Turn,
    room: usize,
    mut deadline: Option<Instant>,
) -> Arc<Batch> {
    let node = &shared.node;
    let mut timeout = time_budget(node.timeout, turn.bytes);
    let is_work = |read: &Update| !read.reads_all() && read.is_slow(turn.bytes);
    if turn.takes_large
        && let Some(Action::Query(reads)) = slots.first().map(|slot| &slot.request.action)
        && reads.iter().any(is_work)
    {
        // A home has to sort or compress the value.
        let longer = timeout + work_time(turn.bytes);
        deadline.get_or_insert_with(|| node.env.clock.monotonic() + longer);
        if reads.iter().any(Update::returns_payload) && 2 * turn.bytes > node.dumped_bytes_max() {
            // A second home is asked only after half of this time, or if the first fails: two replies would not fit.
            timeout = longer;
        }
    }
    let mut alone = Gathered::default();
    alone.add(slots, room, None);
    let batch = Batch::start(shared, alone, turn, timeout, deadline);
    batch.wait().await;
    batch
}

/// Counts a request that has failed for good.
fn count_failure(shared: &Inner, slot: &Slot) {
    if slot.next == Next::Done && slot.error().is_some() {
        let stats = &shared.stats;
        let outcomes = if slot.request.is_read() {
            &stats.reads
        } else {
            &stats.writes
        };
        outcomes.not_met.fetch_add(1, Ordering::Relaxed);
        stats.quorums_not_met.fetch_add(1, Ordering::Relaxed);
    }
}

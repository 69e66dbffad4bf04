//! Passes what a batch has achieved to the slots of its requests.

use tokio::time::Instant;

use super::item::{Item, Mode, Op};
use super::{Batch, Room, has_later_write};
use crate::coordinator::request::{Action, Outcome, RequestError};
use crate::coordinator::slot::{Deferred, Next, Slot};
use quorate_core::model::Millis;
use quorate_protocol::{QuorumNotMet, Route};

/// What the requests of one part must wait for before they go on.
pub(super) struct Concluded {
    /// See [`Batch::leases_run_out`].
    pub(super) leases_run_out: Option<Instant>,
    /// See [`Item::outdated_by`]. The next try must not compute its expiry before this time.
    pub(super) outdated_by: Option<Millis>,
}

impl Batch {
    /// Fills the slots of one part, with as many values as there is `room` for, or names their next routes.
    pub(super) fn conclude(
        &self,
        part: usize,
        slots: &mut [&mut Slot],
        room: usize,
        is_retry: bool,
    ) -> Concluded {
        let mut state = self.lock();
        // Later than the clock of any replica when it replied.
        let now = self.shared.node.clock.read(state.now.wall).millis();
        let moment = state.now.monotonic;
        let range = state.parts[part].items.clone();
        let items = &mut state.items[range];
        let mut room = Room::of(room);
        let mut outdated_by = None;
        for (number, slot) in slots.iter_mut().enumerate() {
            let item = &items[number];
            let outcome = item.outcome(now);
            slot.was_sloppy |= !matches!(item.operation, Op::Read(_)) && item.was_sloppy();
            let has_failed = matches!(outcome, Outcome::Failed(_));
            if let Some(why) = item.deferred.or_else(|| room.hold(outcome.value_bytes())) {
                // Outcomes are taken in order, so no later value would be taken before this one, and a large one may have to wait.
                room.is_full = true;
                slot.defer(
                    why,
                    (self.mode == Mode::Unordered).then_some(Route::StandIns),
                );
            } else if has_failed {
                let before = slot.error().filter(|_| is_retry);
                self.pass_on(item, has_later_write(items, number), slot, outcome, before);
                if slot.next != Next::Done {
                    self.note_large(item);
                    outdated_by = outdated_by.max(item.outdated_by());
                }
            } else {
                slot.fill(outcome);
                if let Some(read) = &mut slot.observed {
                    self.observe_read(item, read, now);
                }
                slot.written = self.leasable_write(item).map(|(stamp, _)| stamp.value);
                // No recall can concern a state that a home serves by itself.
                slot.has_reached_homes &= !item.is_final();
                self.keep_records(&mut items[number], slot);
                continue;
            }
            if matches!(slot.request.action, Action::Query(_)) && item.reads_whole() {
                slot.request.action = Action::Get;
            }
        }
        self.note_reads(items);
        let leases_run_out = self.leases_run_out(items, moment);
        if !self.takes_large {
            // The batch stays until the last home has replied, and meanwhile only the memory of large values is counted.
            items
                .iter_mut()
                .filter_map(Item::read_mut)
                .for_each(|op| op.release_record());
        }
        Concluded {
            leases_run_out,
            outdated_by,
        }
    }

    /// Decides what follows a failure. `before`: the error of the attempt before this one.
    fn pass_on(
        &self,
        item: &Item,
        is_replaced: bool,
        slot: &mut Slot,
        outcome: Outcome,
        before: Option<RequestError>,
    ) {
        // A retry must not replace a later write.
        slot.earlier = item.again().filter(|_| !is_replaced).map(Box::new);
        let first_try = item.first_try(&outcome);
        slot.fill(latest(before, outcome));
        if let Some(first_try) = first_try {
            slot.first_try = first_try;
            slot.next = Next::Take(match self.mode {
                _ if is_replaced && matches!(item.operation, Op::Write { .. }) => Route::Shared,
                // Only an update can do it, for example because the key is locked.
                Mode::Unordered => Route::Update,
                Mode::Ordered | Mode::WritingBack => Route::AsUpdate,
            });
        }
    }

    /// Hands over what a read has fetched for this node itself: the states of a mergeable value, or a record to write back.
    fn keep_records(&self, item: &mut Item, slot: &mut Slot) {
        if let Some((states, read)) = slot.states.as_mut().zip(item.states.as_mut()) {
            states.need = read.need;
            states.replies = std::mem::take(&mut read.replies);
        } else if self.mode == Mode::WritingBack
            && let Op::Read(op) = &item.operation
            && let Some(record) = op.answered()
        {
            slot.request.action = Action::Merge(Box::new(record.clone()));
            slot.next = Next::Take(Route::WriteBack);
        }
    }
}

impl Room {
    /// Holds a value of length `bytes`, or returns why that is not possible.
    const fn hold(&mut self, bytes: usize) -> Option<Deferred> {
        if bytes > 0 {
            if !self.fits(bytes) {
                return Some(Deferred::NoRoom);
            }
            self.keep(bytes);
        }
        None
    }
}

/// The outcome after a retry. Homes that acknowledged an earlier attempt hold the write, even if
/// the last attempt had no time left for their replies.
fn latest(before: Option<RequestError>, outcome: Outcome) -> Outcome {
    match (before, outcome) {
        (Some(RequestError::Write(before)), Outcome::Failed(RequestError::Write(now)))
            if before.got > now.got =>
        {
            Outcome::Failed(RequestError::Write(QuorumNotMet {
                got: before.got,
                ..now
            }))
        }
        (_, outcome) => outcome,
    }
}

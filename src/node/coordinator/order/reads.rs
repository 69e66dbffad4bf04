//! Keeps the reads of a pipeline in their order, although they are sent together: see [`quorate_protocol::snapshot`].

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::context::NodeContext;
use crate::coordinator::Coordinator;
use crate::coordinator::request::{CommandPart, Outcome, Request};
use crate::coordinator::slot::{Deferred, Next, ObservedRead, Slot};
use quorate_core::model::{Flushes, Level, lock};
use quorate_protocol::Combination;
use quorate_protocol::snapshot::{Moment, Observation, ReadOrder};

/// The source of this node's [moments](Moment).
#[derive(Debug)]
pub(in crate::coordinator) struct Moments {
    started: Instant,
    // std Mutex: never held across an await.
    state: Mutex<MomentsState>,
}

#[derive(Debug, Default)]
struct MomentsState {
    number: u64,
    /// The flushes and the epoch at the last moment. They change keys without making them young on their homes.
    known: (Flushes, u64),
    /// The first moment that had these.
    known_from: Moment,
}

impl Moments {
    pub(in crate::coordinator) fn new(started: Instant) -> Self {
        Self {
            started,
            state: Mutex::default(),
        }
    }

    pub(in crate::coordinator) fn since_start(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.started)
    }

    /// The present moment, and the first one since this node has learned of a flush or an epoch.
    pub(in crate::coordinator) fn now(&self, node: &NodeContext) -> (Moment, Moment) {
        let mut state = lock(&self.state);
        let known = (node.flushes.all(), node.view.borrow().version());
        state.number += 1;
        let now = Moment::new(self.since_start(node.env.clock.monotonic()), state.number);
        if state.known != known {
            state.known = known;
            state.known_from = now;
        }
        (now, state.known_from)
    }
}

impl Coordinator {
    /// Whether a request is a read whose level promises an order.
    pub(in crate::coordinator) fn is_ordered_read(&self, request: &Request) -> bool {
        request.is_read()
            && !matches!(request.level, Level::One | Level::LocalQuorum)
            && !self.is_mergeable(&request.key)
    }

    /// Lets those of these requests report their times that have to keep an order. Returns whether there are any.
    pub(in crate::coordinator) fn observe_reads(&self, slots: &mut [&mut Slot]) -> bool {
        // A combined read cannot be repeated: later writes of its key have run with it.
        let is_due = |slot: &Slot| {
            slot.combination == Combination::Single && self.is_ordered_read(&slot.request)
        };
        let mut due = slots.iter().filter(|slot| is_due(slot));
        if due
            .next()
            .is_none_or(|first| first.part == CommandPart::Only && due.next().is_none())
        {
            return false;
        }
        for slot in slots.iter_mut() {
            let earlier = slot.observed.take();
            slot.observed = is_due(slot).then(|| ObservedRead {
                latest: Observation::UNKNOWN,
                earlier: earlier.map_or(Observation::UNKNOWN, |read| read.latest),
                expires_at: None,
            });
        }
        true
    }

    /// After requests have run, lets those reads be repeated that may have overtaken an earlier one.
    pub(in crate::coordinator) fn keep_read_order(&self, slots: &mut [&mut Slot]) {
        let (now, floor) = self.0.moments.now(self.node());
        let mut order = ReadOrder::default();
        let mut last = None;
        // Some read is still to come, and whether it waits for room.
        let mut is_behind = false;
        let mut lacks_room = false;
        let mut is_command_behind = false;
        for slot in slots.iter_mut() {
            let Some(read) = &mut slot.observed else {
                continue;
            };
            let continues = slot.part == CommandPart::Later;
            is_behind |= is_command_behind && !continues;
            if slot.next != Next::Done {
                lacks_room |= !is_behind && matches!(slot.next, Next::Deferred(..));
                is_command_behind = true;
            } else if !matches!(slot.outcome, Some(Outcome::Failed(_))) {
                read.latest.complete(floor, now, read.earlier);
                // Equal reads of one key take effect together, unless a command has other keys too.
                let this = (slot.part == CommandPart::Only).then_some((slot.hash, read.latest));
                let repeats_last =
                    slot.combination == Combination::Repeated && this.is_some() && last == this;
                is_behind |= !order.admits(read.latest, continues || repeats_last);
                last = this;
            }
            match slot.next {
                _ if !is_behind => {}
                Next::Done if lacks_room => slot.defer(Deferred::NoRoom, None),
                _ if lacks_room => {}
                _ => repeat(slot),
            }
        }
    }
}

/// Lets a read that has run wait for a new place in its pipeline. One of a large value runs by itself anyway.
pub(in crate::coordinator) fn repeat(slot: &mut Slot) {
    if matches!(slot.next, Next::Done | Next::Deferred(Deferred::NoRoom, _)) {
        slot.leave_out();
    }
}

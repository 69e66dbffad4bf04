//! The route `Shared`: a request takes the outcome of another one of its pipeline, and is not sent itself.

use std::collections::BTreeMap;

use crate::coordinator::Coordinator;
use crate::coordinator::order::Reread;
use crate::coordinator::request::{Action, Outcome};
use crate::coordinator::slot::{Deferred, Next, Slot};
use quorate_protocol::{Combination, Route};

/// The reads of a schedule that follow another read of their key.
pub(in crate::coordinator) struct SharedReads<'a> {
    rereads: &'a [Reread],
    /// For each of `rereads`, how many queries the read before it has of its own.
    queries_before: Vec<usize>,
}

impl<'a> SharedReads<'a> {
    /// Marks the reads that are not sent, and adds their queries to those of the one that is.
    pub(in crate::coordinator) fn join(slots: &mut [&mut Slot], rereads: &'a [Reread]) -> Self {
        let queries_before = rereads
            .iter()
            .map(|reread| queries(slots[reread.follows]).map_or_default(|all| all.len()))
            .collect();
        let mut senders = BTreeMap::new();
        for reread in rereads.iter().filter(|reread| reread.is_shared) {
            let sender = senders.remove(&reread.follows).unwrap_or(reread.follows);
            senders.insert(reread.place, sender);
            slots[reread.place].combination = Combination::Repeated;
            if let Ok([sender, read]) = slots.get_disjoint_mut([sender, reread.place])
                && let Some((all, more)) = queries(sender).zip(queries(read))
            {
                all.extend_from_slice(more);
            }
        }
        Self {
            rereads,
            queries_before,
        }
    }

    /// Passes on to each read what has become of the one before it.
    pub(in crate::coordinator) fn fill(self, coordinator: &Coordinator, slots: &mut [&mut Slot]) {
        for (reread, own_queries) in self.rereads.iter().zip(self.queries_before) {
            let Ok([before, read]) = slots.get_disjoint_mut([reread.follows, reread.place]) else {
                continue;
            };
            if let Some(all) = queries(before) {
                all.truncate(own_queries);
            }
            match (before.next, &mut before.outcome) {
                (Next::Done, _) if !reread.is_shared => {}
                (Next::Done, Some(outcome)) => {
                    coordinator.count_route(Route::Shared, 1);
                    if let Some((read, sent)) = read.observed.as_mut().zip(before.observed.as_ref())
                    {
                        read.latest = sent.latest;
                        read.expires_at = sent.expires_at;
                    }
                    read.fill(if let Outcome::Answered(replies) = outcome {
                        Outcome::Answered(replies.split_off(own_queries.min(replies.len())))
                    } else {
                        outcome.clone()
                    });
                }
                // The read before it is repeated, and may then find a newer value.
                (Next::Deferred(why, route), _) if reread.is_shared => read.defer(why, route),
                (Next::Deferred(..), _) => read.defer(Deferred::NoRoom, None),
                (Next::Unplaced | Next::Take(_), _) | (Next::Done, None) => read.leave_out(),
            }
        }
    }
}

/// Gives each write that a later write of its key has replaced the outcome of the last one.
pub(in crate::coordinator) fn fill_replaced_writes(
    coordinator: &Coordinator,
    slots: &mut [&mut Slot],
) {
    let is_replaced = |slot: &Slot| slot.route() == Some(Route::Shared) && !slot.request.is_read();
    if !slots.iter().any(|slot| is_replaced(slot)) {
        return;
    }
    let mut last_errors = BTreeMap::new();
    for slot in slots
        .iter_mut()
        .rev()
        .filter(|slot| !slot.request.is_read())
    {
        let last_error = *last_errors
            .entry(slot.request.key.clone())
            .or_insert_with(|| slot.error());
        if is_replaced(slot) {
            coordinator.count_route(Route::Shared, 1);
            slot.fill(last_error.map_or(Outcome::Written, Outcome::Failed));
        }
    }
}

const fn queries(slot: &mut Slot) -> Option<&mut Vec<quorate_command::Update>> {
    if let Action::Query(reads) = &mut slot.request.action {
        Some(reads)
    } else {
        None
    }
}

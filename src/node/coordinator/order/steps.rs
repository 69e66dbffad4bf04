//! The steps of a pipeline. The requests of a step are sent together, and a step begins when the one before it has its outcomes.
//!
//! - Reads are one step, because [their ages](super::reads) show whether they have kept their order. Writes that promise no order
//!   join them.
//! - Requests on one key are one step, if their route keeps their order or they can be fused into one update.
//! - Consecutive messages are one step. A transaction, or a script that may become one, is a step by itself.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::{OrderFacts, OrderRules, Schedule};
use crate::coordinator::request::{Action, Barrier, CommandPart, Request};
use crate::coordinator::slot::Slot;
use quorate_command::{Change, Update};
use quorate_core::model::Level;
use quorate_protocol::Combination;

/// A read that follows another read of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::coordinator) struct Reread {
    pub(in crate::coordinator) place: usize,
    /// The place of the read before it.
    pub(in crate::coordinator) follows: usize,
    /// True if this read takes the outcome of the read before it instead of being sent.
    pub(in crate::coordinator) is_shared: bool,
}

/// The step that these requests begin with.
pub(super) fn first_step(
    slots: &[&mut Slot],
    rules: OrderRules,
    node: &impl OrderFacts,
) -> Schedule {
    if Class::of(&slots[0].request) == Class::Transaction {
        let is_message =
            |slot: &&&mut Slot| matches!(slot.request.barrier(), Some(Barrier::Publish(_)));
        return Schedule::of(slots.iter().take_while(is_message).count().max(1));
    }
    let unordered = unordered(slots, rules, node);
    let first = &slots[0].request;
    let of_key = slots.iter().take_while(|slot| {
        slot.request.key == first.key
            && slot.part == CommandPart::Only
            && Class::of(&slot.request) != Class::Transaction
    });
    let of_key = &slots[..of_key.count()];
    if unordered.count >= of_key.len().max(1) || node.is_merged(&first.key) {
        return unordered;
    }
    let travels = |slot: &&&mut Slot| Class::of(first).travels_with(Class::of(&slot.request));
    let alike = of_key.iter().take_while(travels).count().max(1);
    match fused(of_key, rules, node) {
        Some(count) if count > alike.max(unordered.count) => Schedule {
            combination: Combination::WithItsKey,
            ..Schedule::of(count)
        },
        _ if unordered.count > 0 => unordered,
        _ => Schedule::of(alike),
    }
}

/// How many of these requests on one key become one update. Plain reads and `SET`s need no consensus, so they do not.
fn fused(of_key: &[&mut Slot], rules: OrderRules, node: &impl OrderFacts) -> Option<usize> {
    (rules.combines && node.may_fuse()).then_some(())?;
    let is_script =
        |request: &Request| matches!(&request.action, Action::Update(change) if change.is_script());
    let requests = of_key.iter().map(|slot| &slot.request);
    let fit = requests
        .clone()
        .take_while(|request| !is_script(request) && node.may_combine(request));
    let count = fit.count();
    let needs_consensus = |request: &Request| {
        !request.is_read()
            && !matches!(request.action, Action::Set(_))
            && !node.is_unordered(request)
    };
    requests.take(count).any(needs_consensus).then_some(count)
}

/// The first requests that need not wait for each other. There may be none. Takes O(n log n) time for n of them.
fn unordered(slots: &[&mut Slot], rules: OrderRules, node: &impl OrderFacts) -> Schedule {
    let is_merging = node.is_merged(&slots[0].request.key);
    let count_max = if is_merging {
        MERGED_AT_ONCE
    } else {
        usize::MAX
    };
    // A read of several keys may have to be repeated, and its earlier keys are not known any more.
    let may_write = slots[0].part != CommandPart::Later;
    let mut schedule = Schedule::of(0);
    let mut keys = LastPlaces::default();
    for (place, slot) in slots.iter().enumerate().take(count_max) {
        let request = &slot.request;
        let class = Class::of(request);
        let is_free = || !rules.keeps_order || is_merging || node.is_unordered(request);
        if class == Class::Transaction
            || node.is_merged(&request.key) != is_merging
            || !(request.is_read() || (may_write && is_free()))
        {
            break;
        }
        if let Some(follows) = keys.entry(slot.hash).replace(place) {
            let before = &slots[follows].request;
            let travels = !is_merging && Class::of(before).travels_with(class);
            if before.is_read()
                && request.is_read()
                && !is_merging
                && (travels || rules.keeps_order)
            {
                schedule.rereads.push(Reread {
                    place,
                    follows,
                    // Different keys may have the same hash.
                    is_shared: travels
                        && request.key == before.key
                        && request.is_sloppy == before.is_sloppy,
                });
            } else if !travels {
                break;
            }
        }
        schedule.count += 1;
    }
    schedule
}

/// Which operations on one key keep their order within a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Class {
    Get(Level),
    Dump(Level),
    Summary(Level),
    Query(Level),
    Write,
    /// Updates have a queue of their own.
    Update,
    /// An operation whose result depends on the current value.
    Alone,
    /// A barrier, or a script that may use other keys or publish. Then that runs again, as a transaction.
    Transaction,
}

impl Class {
    fn of(request: &Request) -> Self {
        match &request.action {
            Action::Get => Self::Get(request.level),
            Action::Dump => Self::Dump(request.level),
            Action::Summary => Self::Summary(request.level),
            Action::Query(_) => Self::Query(request.level),
            Action::Barrier(_) => Self::Transaction,
            Action::Update(Change::Update(Update::Script(script))) if !script.is_confined() => {
                Self::Transaction
            }
            Action::Update(_) => Self::Update,
            Action::Set(_) => Self::Write,
            Action::Delete | Action::Expire { .. } | Action::Merge(_) => Self::Alone,
        }
    }

    fn travels_with(self, other: Self) -> bool {
        self == other && self != Self::Alone
    }
}

/// The place of the last request on each key.
#[derive(Debug, Default)]
struct LastPlaces {
    first_hashes: SmallVec<u64, SCANNED_MAX>,
    first: SmallVec<Option<usize>, SCANNED_MAX>,
    further: BTreeMap<u64, Option<usize>>,
}

impl LastPlaces {
    fn entry(&mut self, key_hash: u64) -> &mut Option<usize> {
        if let Some(place) = self.first_hashes.iter().position(|hash| *hash == key_hash) {
            return &mut self.first[place];
        }
        let place = self.first.len();
        if place == SCANNED_MAX {
            return self.further.entry(key_hash).or_default();
        }
        self.first_hashes.push(key_hash);
        self.first.push(None);
        &mut self.first[place]
    }
}

/// Requests for mergeable values that run together. Each may hold a state that is almost large.
const MERGED_AT_ONCE: usize = 8;
/// Up to this many keys, a linear search is faster than a map.
const SCANNED_MAX: usize = 32;

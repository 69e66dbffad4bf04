//! Makes the requests of a pipeline take effect in their order.
//!
//! They run in [steps], one after the other. Where these would be many, they become one transaction, which takes effect at one
//! instant.

mod facts;
mod failure;
mod reads;
mod steps;

pub(super) use self::facts::RingFacts;
pub(super) use self::reads::{Moments, repeat};
pub(super) use self::steps::Reread;
use self::steps::first_step;
use super::request::{Action, CommandPart, Request};
use super::slot::Slot;
use quorate_protocol::Combination;

/// How the first requests of a pipeline are run.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Schedule {
    /// How many requests are sent together.
    pub(super) count: usize,
    pub(super) combination: Combination,
    /// The reads that follow another read of their key, in the order of their places.
    pub(super) rereads: Vec<Reread>,
    /// How many steps a group would take otherwise, up to [`STEPS_COUNTED`].
    pub(super) steps: u8,
}

/// What the caller of a stream wants.
#[derive(Debug, Clone, Copy)]
pub(super) struct OrderRules {
    /// Whether requests on different keys keep their order.
    pub(super) keeps_order: bool,
    /// Whether requests may become one update or one transaction.
    pub(super) combines: bool,
}

/// What the order of a pipeline needs to know of its node.
pub(super) trait OrderFacts {
    /// Whether the value of a key is mergeable.
    fn is_merged(&self, key: &[u8]) -> bool;
    /// Whether a write is one for which its client has chosen another quorum than a majority of the homes.
    fn is_unordered(&self, write: &Request) -> bool;
    /// Whether requests may become a transaction now.
    fn may_group(&self) -> bool;
    /// Whether requests on one key may become one update now.
    fn may_fuse(&self) -> bool;
    /// Whether consensus gives a request what its level promises, and is possible now.
    fn may_combine(&self, request: &Request) -> bool;
}

impl Schedule {
    const fn of(count: usize) -> Self {
        Self {
            count,
            combination: Combination::Single,
            rereads: Vec::new(),
            steps: 1,
        }
    }

    /// Schedules as many of the first requests as possible, and at least one.
    pub(super) fn of_first(slots: &[&mut Slot], rules: OrderRules, node: &impl OrderFacts) -> Self {
        if slots.len() == 1 {
            return Self::of(1);
        }
        let step = first_step(slots, rules, node);
        if step.count < slots.len() && rules.combines && node.may_group() {
            return group(slots, rules, node).unwrap_or(step);
        }
        step
    }
}

/// The first requests as one transaction, if that takes fewer round trips than their steps.
fn group(slots: &[&mut Slot], rules: OrderRules, node: &impl OrderFacts) -> Option<Schedule> {
    let members = members(slots, node)?;
    let mut steps = 0;
    let mut writing = 0;
    let mut rest = members;
    while !rest.is_empty() && steps < STEPS_COUNTED {
        let step;
        (step, rest) = rest.split_at(first_step(rest, rules, node).count);
        steps += 1;
        writing += u8::from(step.iter().any(|slot| !slot.request.is_read()));
    }
    let only_sets = members
        .iter()
        .all(|slot| matches!(slot.request.action, Action::Set(_)));
    let takes_longer = writing > ROUND_TRIPS || steps > ROUND_TRIPS + 1 || (only_sets && steps > 1);
    takes_longer.then(|| Schedule {
        combination: Combination::WithOtherKeys,
        steps,
        ..Schedule::of(members.len())
    })
}

/// The first requests that a transaction can take. Reads before and after all writes are cheaper by themselves, unless some
/// between the writes make it ask the homes anyway.
fn members<'a, 's>(
    slots: &'a [&'s mut Slot],
    node: &impl OrderFacts,
) -> Option<&'a [&'s mut Slot]> {
    let mut count = slots
        .iter()
        .take_while(|slot| node.may_combine(&slot.request))
        .count();
    let is_write = |slot: &&mut Slot| !slot.request.is_read();
    let first = slots[..count].iter().position(is_write)?;
    let last = slots[..count].iter().rposition(is_write)?;
    if slots[first..last].iter().all(is_write) {
        return (first == 0).then(|| &slots[..=last]);
    }
    // All keys of a command are read together. Those after the last request are not known yet.
    let part_at = |place: usize| {
        slots
            .get(place)
            .map_or(CommandPart::Later, |slot| slot.part)
    };
    while part_at(count) == CommandPart::Later && part_at(count - 1) != CommandPart::Only {
        count -= 1;
    }
    (part_at(0) != CommandPart::Later).then(|| &slots[..count])
}

/// The round trips of a transaction that takes pins.
const ROUND_TRIPS: u8 = 2;
/// More steps take longer than any transaction.
const STEPS_COUNTED: u8 = 17;

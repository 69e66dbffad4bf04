//! Orders the requests of a pipeline. Knows nothing of time or of the network.
//!
//! Requests run in [waves](waves). Where these would be many, requests are combined into one update or one transaction.

mod reads;
mod waves;

use std::collections::BTreeSet;

pub(super) use self::reads::{Moments, apart_from_writes, repeat};
use self::waves::is_full_barrier;
pub(super) use self::waves::{Reread, Schedule};
use super::request::{Action, Barrier, Request};
use super::slot::Slot;
use quorate_command::Commands;

/// Decides which requests of a pipeline run next, in which waves, and which of them are combined.
#[derive(Debug, Default)]
pub(super) struct PipelineOrder {
    /// How many of the next requests are known to form no group.
    ungrouped: usize,
}

/// What the order of a pipeline needs to know of its node.
pub(super) trait OrderFacts {
    /// Whether the value of a key is mergeable.
    fn is_merged(&self, key: &[u8]) -> bool;
    /// Whether requests may become a transaction now.
    fn may_group(&self) -> bool;
    /// Whether requests on one key may become one update now.
    fn may_fuse(&self) -> bool;
    /// Whether consensus gives a request what its level promises, and is possible now.
    fn may_combine(&self, request: &Request) -> bool;
    /// Whether commands that are executed together run as one update.
    fn is_one_update(&self, commands: &Commands) -> bool;
}

impl PipelineOrder {
    /// Schedules as many of the first requests as possible, and at least one.
    pub(super) fn schedule(
        &mut self,
        slots: &[&mut Slot],
        may_combine: bool,
        node: &impl OrderFacts,
    ) -> Schedule {
        let mut schedule = in_waves(slots, may_combine, node);
        if may_combine && (schedule.count < slots.len() || schedule.wave_count() > FEW_WAVES) {
            if self.ungrouped == 0 {
                match group(slots, node) {
                    Ok(members) => return Schedule::of_group(&members),
                    Err(ungrouped) => self.ungrouped = ungrouped,
                }
            }
            if schedule.count > self.ungrouped && schedule.wave_count() > FEW_WAVES {
                schedule = in_waves(&slots[..self.ungrouped], true, node);
            }
        }
        self.ungrouped = self.ungrouped.saturating_sub(schedule.count);
        schedule
    }
}

fn in_waves(slots: &[&mut Slot], may_fuse: bool, node: &impl OrderFacts) -> Schedule {
    let fused = if may_fuse {
        fused(slots, node)
    } else {
        Vec::new()
    };
    Schedule::of_slots(slots, &fused, |key| node.is_merged(key))
}

/// For each request before the first full barrier, whether it is fused with the others on its key. Empty if none is.
fn fused(slots: &[&mut Slot], node: &impl OrderFacts) -> Vec<bool> {
    let requests = || slots.iter().map(|slot| &slot.request);
    if !are_mixed(requests()) || !node.may_fuse() {
        return Vec::new();
    }
    let mut places = Vec::from_iter(0..requests().position(is_full_barrier).unwrap_or(slots.len()));
    let key = |place: &usize| &slots[*place].request.key;
    places.sort_unstable_by_key(key);
    let is_script =
        |request: &Request| matches!(&request.action, Action::Update(change) if change.is_script());
    let mut fused = Vec::new();
    for of_key in places.chunk_by(|a, b| key(a) == key(b)) {
        let mut all = of_key.iter().map(|place| &slots[*place].request);
        if are_mixed(all.clone())
            && all.all(|request| !is_script(request) && node.may_combine(request))
        {
            fused.resize(places.len(), false);
            of_key.iter().for_each(|place| fused[*place] = true);
        }
    }
    fused
}

/// Which of the first requests are a group. The others among them are reads that have no order with it, and need no lock.
/// `Err`: so many of the first requests run in waves.
fn group(slots: &[&mut Slot], node: &impl OrderFacts) -> Result<Vec<bool>, usize> {
    if !node.may_group() || !take_many_waves(slots, node) {
        return Err(slots.len());
    }
    let requests = || slots.iter().map(|slot| &slot.request);
    let has_barrier = requests().any(is_full_barrier);
    let written = BTreeSet::from_iter(
        requests()
            .filter(|request| !request.is_read())
            .map(|request| &request.key),
    );
    let members = Vec::from_iter(requests().map_while(|request| {
        let is_member = has_barrier || written.contains(&request.key);
        (!is_member || node.may_combine(request)).then_some(is_member)
    }));
    if members.contains(&true)
        && (members.len() == slots.len() || take_many_waves(&slots[..members.len()], node))
    {
        return Ok(members);
    }
    let unfit = requests()
        .skip(members.len())
        .take_while(|request| !node.may_combine(request));
    Err((members.len() + unfit.count()).max(1))
}

/// True if a single transaction takes less time than running these requests in waves.
fn take_many_waves(mut slots: &[&mut Slot], node: &impl OrderFacts) -> bool {
    let few = FEW_WAVES + slots.len() / LOCKS_PER_WAVE;
    let mut waves = 0;
    while let [first, ..] = slots
        && waves <= few
    {
        let schedule = in_waves(slots, true, node);
        waves += match first.request.barrier() {
            Some(Barrier::Fence) => 0,
            Some(Barrier::Commands(commands)) if !node.is_one_update(commands) => TRANSACTION_WAVES,
            Some(_) | None => schedule.wave_count(),
        };
        slots = &slots[schedule.count..];
    }
    waves > few
}

/// Whether several requests would not be decided together, although one of them needs consensus.
fn are_mixed<'a, R: ExactSizeIterator<Item = &'a Request> + Clone>(mut requests: R) -> bool {
    let needs_consensus = |request: &Request| {
        request.is_update() || matches!(request.action, Action::Delete | Action::Expire { .. })
    };
    requests.len() > 1 && requests.clone().any(needs_consensus) && !requests.all(Request::is_update)
}

/// A transaction takes the round trips of this many waves of updates.
const TRANSACTION_WAVES: usize = 3;
const FEW_WAVES: usize = TRANSACTION_WAVES + 1;
/// Locking this many keys takes about as long as one more wave.
const LOCKS_PER_WAVE: usize = 32;

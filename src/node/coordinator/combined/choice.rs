//! Which requests of a pipeline are combined.

use std::collections::BTreeSet;

use crate::coordinator::Coordinator;
use crate::coordinator::batch::item::beyond_majority;
use crate::coordinator::order::is_full_barrier;
use crate::coordinator::request::{Action, Barrier, Request, is_update};
use crate::coordinator::together::only_key;
use quorate_command::{Change, Update};
use quorate_core::model::{LARGE_COLLECTION_BYTES, Level};
use quorate_core::ring::View;

/// What becomes of the first requests.
#[derive(Debug)]
pub(in crate::coordinator) enum Choice {
    /// They are a group. Those marked `false` are reads that have no order with it, and need no lock.
    Group(Vec<bool>),
    /// So many run in waves.
    Waves(usize),
}

impl Coordinator {
    /// For each request before the first full barrier, whether it is fused with the others on its key. Empty if none is.
    pub(in crate::coordinator) fn fused(&self, requests: &[Request]) -> Vec<bool> {
        if !are_mixed(requests.iter()) || !self.combines() || self.is_notifying() {
            return Vec::new();
        }
        let mut places = Vec::from_iter(
            0..requests
                .iter()
                .position(is_full_barrier)
                .unwrap_or(requests.len()),
        );
        places.sort_unstable_by_key(|place| &requests[*place].key);
        let (view, mut fused) = (self.view(), Vec::new());
        for of_key in places.chunk_by(|a, b| requests[*a].key == requests[*b].key) {
            let mut all = of_key.iter().map(|place| &requests[*place]);
            let is_script = |request: &Request| matches!(&request.action, Action::Update(change) if change.is_script());
            if are_mixed(all.clone())
                && all.all(|request| !is_script(request) && self.may_combine(request, &view))
            {
                fused.resize(places.len(), false);
                of_key.iter().for_each(|place| fused[*place] = true);
            }
        }
        fused
    }

    pub(in crate::coordinator) fn choose(&self, requests: &[Request]) -> Choice {
        if !self.combines() || !self.take_many_waves(requests) {
            return Choice::Waves(requests.len());
        }
        let has_barrier = requests.iter().any(is_full_barrier);
        let written = BTreeSet::from_iter(
            requests
                .iter()
                .filter(|request| !request.is_read())
                .map(|request| &request.key),
        );
        let view = self.view();
        let members = Vec::from_iter(requests.iter().map_while(|request| {
            let is_member = has_barrier || written.contains(&request.key);
            (!is_member || self.may_combine(request, &view)).then_some(is_member)
        }));
        if members.contains(&true)
            && (members.len() == requests.len() || self.take_many_waves(&requests[..members.len()]))
        {
            return Choice::Group(members);
        }
        let unfit = requests[members.len()..]
            .iter()
            .take_while(|request| !self.may_combine(request, &view));
        Choice::Waves((members.len() + unfit.count()).max(1))
    }

    fn combines(&self) -> bool {
        let clock = &self.0.node.clock;
        clock.trust.is_set() && clock.refused_ahead_ms().is_none()
    }

    /// Whether one transaction takes less time than the waves of these requests.
    fn take_many_waves(&self, mut requests: &[Request]) -> bool {
        let (mut waves, few) = (0, FEW_WAVES + requests.len() / LOCKS_PER_WAVE);
        while let [first, ..] = requests
            && waves <= few
        {
            let schedule = self.schedule(requests, true);
            waves += match first.barrier() {
                Some(Barrier::Fence) => 0,
                Some(Barrier::Commands(commands)) if only_key(commands, &[]).is_none() => {
                    TRANSACTION_WAVES
                }
                Some(_) | None => schedule.wave_count(),
            };
            requests = &requests[schedule.count..];
        }
        waves > few
    }

    /// Whether consensus gives a request what its level promises, and is possible now.
    fn may_combine(&self, request: &Request, view: &View) -> bool {
        let has_voters =
            |key: &[u8]| !self.is_mergeable(key) && self.0.node.presence(key, false).has_voters();
        let fits = match (&request.action, request.barrier()) {
            (_, Some(Barrier::Commands(commands))) => {
                return commands
                    .iter()
                    .flat_map(|(database, joint)| joint.ring_keys(*database))
                    .all(|key| has_voters(&key));
            }
            (_, Some(Barrier::Fence | Barrier::Publish(_))) => return true,
            (Action::Update(Change::Update(update)), _) => {
                !matches!(update, Update::Fill(_) | Update::Siblings(_))
            }
            (Action::Update(_) | Action::Merge(_), _) => false,
            _ => {
                !matches!(request.level, Level::One | Level::All)
                    && beyond_majority(&self.0, view, request) == Some(0)
            }
        };
        fits && request.action.bytes() < REQUEST_BYTES_MAX && has_voters(&request.key)
    }
}

/// Whether several requests would not be decided together, although one of them needs consensus.
fn are_mixed<'a, R: ExactSizeIterator<Item = &'a Request> + Clone>(mut requests: R) -> bool {
    let needs_consensus = |request: &Request| {
        is_update(request) || matches!(request.action, Action::Delete | Action::Expire { .. })
    };
    requests.len() > 1 && requests.clone().any(needs_consensus) && !requests.all(is_update)
}

/// A transaction takes the round trips of so many waves of updates.
const TRANSACTION_WAVES: usize = 3;
pub(in crate::coordinator) const FEW_WAVES: usize = TRANSACTION_WAVES + 1;
/// To lock so many keys takes about as long as one more wave.
const LOCKS_PER_WAVE: usize = 32;
/// The transfer of a longer request takes more time than its round trips.
const REQUEST_BYTES_MAX: usize = 8 * LARGE_COLLECTION_BYTES;

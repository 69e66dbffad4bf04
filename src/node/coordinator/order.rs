//! Which requests of a pipeline can run at the same time.

use std::collections::BTreeMap;

use super::merge::TOGETHER_MAX;
use super::{Action, Coordinator, Request, is_update};

impl Coordinator {
    /// How many of the first requests can be sent together.
    ///
    /// Replicas process a frame in order, so writes of one key keep their order. But a write may be
    /// retried with a newer version, and a read of the same key may then return something else. So
    /// reads and writes of one key wait for each other. Mergeable values are not mixed with others.
    pub(super) fn independent(&self, requests: &[Request]) -> usize {
        if requests.len() == 1 {
            return 1;
        }
        let is_merging = requests
            .first()
            .is_some_and(|first| self.is_mergeable(&first.key));
        let mut seen: BTreeMap<u64, Class> = BTreeMap::new();
        let mut recent: smallvec::SmallVec<[(u64, Class); SCANNED_MAX]> = smallvec::SmallVec::new();
        for (position, request) in requests.iter().enumerate() {
            let hash = self.0.hasher.hash(&request.key);
            if self.is_mergeable(&request.key) != is_merging
                || (is_merging && position == TOGETHER_MAX)
            {
                return position;
            }
            let class = match is_merging {
                true => Class::Alone,
                false => Class::of(request),
            };
            let earlier = if requests.len() <= SCANNED_MAX {
                let earlier = recent
                    .iter()
                    .find(|(h, _)| *h == hash)
                    .map(|&(_, class)| class);
                recent.push((hash, class));
                earlier
            } else {
                seen.insert(hash, class)
            };
            if earlier.is_some_and(|earlier| !earlier.travels_with(class)) {
                return position;
            }
        }
        requests.len()
    }
}

/// Which operations on one key may be sent in one frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Class {
    Read,
    Write,
    /// Updates have a queue of their own.
    Update,
    /// Its result depends on the current value.
    Alone,
}

impl Class {
    fn of(request: &Request) -> Self {
        match request.action {
            Action::Get | Action::Summary => Self::Read,
            _ if is_update(request) => Self::Update,
            Action::Set { .. } | Action::Delete => Self::Write,
            Action::Expire { .. } | Action::Update(_) | Action::Merge(_) => Self::Alone,
        }
    }

    fn travels_with(self, other: Self) -> bool {
        self == other && self != Self::Alone
    }
}

/// Up to this many requests, a linear search is faster than a map.
const SCANNED_MAX: usize = 32;

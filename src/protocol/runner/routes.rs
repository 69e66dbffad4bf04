//! Which member runs the transactions on a busy key. Safety depends on none of this.

use std::collections::BTreeMap;
use std::time::Duration;

use super::TERM_MAX;
use crate::TimePoint;
use quorate_core::model::NodeTag;

/// What a node remembers of busy keys, by their hashes.
#[derive(Debug)]
pub struct Runners<T> {
    /// The runner of each key, and when that was last busy.
    routes: BTreeMap<u64, (NodeTag, T)>,
    /// Members that have been silent or unwilling, and until when they are passed over.
    shunned: BTreeMap<NodeTag, T>,
    last_busy: Option<T>,
}

impl<T> Default for Runners<T> {
    fn default() -> Self {
        Self {
            routes: BTreeMap::new(),
            shunned: BTreeMap::new(),
            last_busy: None,
        }
    }
}

impl<T: TimePoint> Runners<T> {
    /// The runner of a transaction on these keys, and the key that leads to it.
    pub fn find(&self, keys: &[u64], now: T) -> Option<(NodeTag, u64)> {
        let of_key = |key: &u64| {
            let (runner, busy_at) = self.routes.get(key)?;
            (now < *busy_at + BUSY_FOR).then_some((*runner, *key))
        };
        keys.iter().filter_map(of_key).min()
    }

    /// Transactions have met on these keys, and this member is to run them.
    pub fn on_busy(&mut self, keys: &[u64], runner: NodeTag, now: T) {
        if self.routes.len() + keys.len() > ROUTES_MAX {
            // Those that are really busy are back in a moment.
            self.routes.clear();
        }
        let routes = keys.iter().map(|key| (*key, (runner, now)));
        self.routes.extend(routes);
        self.last_busy = Some(now);
    }

    /// Whether a key was busy so lately that a term probably holds it.
    pub fn is_in_terms(&self, key: u64, now: T) -> bool {
        let route = self.routes.get(&key);
        route.is_some_and(|(_, busy_at)| now < *busy_at + TERM_MAX)
    }

    /// Whether that is true of no key.
    pub fn are_idle(&self, now: T) -> bool {
        self.last_busy.is_none_or(|at| now >= at + TERM_MAX)
    }

    /// Gives the busy keys among these another runner.
    pub fn redirect(&mut self, keys: &[u64], runner: NodeTag) {
        for key in keys {
            self.routes.entry(*key).and_modify(|route| route.0 = runner);
        }
    }

    /// A member has been silent, or has refused an order.
    pub fn shun(&mut self, member: NodeTag, now: T) {
        self.shunned.retain(|_, until| now < *until);
        self.shunned.insert(member, now + SHUNNED_FOR);
    }

    /// The members that get no orders now.
    pub fn shunned(&self, now: T) -> Vec<NodeTag> {
        let shunned = self.shunned.iter().filter(|(_, until)| now < **until);
        shunned.map(|(member, _)| *member).collect()
    }
}

/// Whether a runner that meets the lock of another one leaves the keys to that. All pairs agree on the answer.
#[must_use]
pub fn defers_to(own: NodeTag, other: NodeTag) -> bool {
    other < own
}

const BUSY_FOR: Duration = Duration::from_secs(1);
const SHUNNED_FOR: Duration = Duration::from_secs(1);
const ROUTES_MAX: usize = 4_096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_lasts_while_its_key_is_busy() {
        let mut runners = Runners::default();
        runners.on_busy(&[1], NodeTag(8), Duration::ZERO);
        runners.on_busy(&[2], NodeTag(7), BUSY_FOR / 2);
        assert_eq!(
            runners.find(&[1, 2, 3], BUSY_FOR / 2),
            Some((NodeTag(7), 2))
        );
        runners.redirect(&[1, 2, 3], NodeTag(6));
        assert_eq!(runners.find(&[1, 3], BUSY_FOR), None);
        assert_eq!(runners.find(&[2], BUSY_FOR), Some((NodeTag(6), 2)));
    }
}

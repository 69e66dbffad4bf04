//! Which members are passed over as runners. Safety depends on none of this.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::TimePoint;
use quorate_core::model::NodeTag;

/// Members that have been silent or unwilling as runners, and until when they are passed over.
#[derive(Debug)]
pub struct ShunnedRunners<T>(BTreeMap<NodeTag, T>);

impl<T> Default for ShunnedRunners<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: TimePoint> ShunnedRunners<T> {
    /// A member has been silent, or has refused a transaction.
    pub fn shun(&mut self, member: NodeTag, now: T) {
        self.0.retain(|_, until| now < *until);
        self.0.insert(member, now + SHUNNED_FOR);
    }

    /// The members that get no transactions now.
    pub fn members(&self, now: T) -> Vec<NodeTag> {
        let shunned = self.0.iter().filter(|(_, until)| now < **until);
        shunned.map(|(member, _)| *member).collect()
    }
}

/// Whether a runner that meets the lock of another one leaves the keys to that. All pairs agree on the answer.
#[must_use]
pub fn defers_to(own: NodeTag, other: NodeTag) -> bool {
    other < own
}

const SHUNNED_FOR: Duration = Duration::from_secs(1);

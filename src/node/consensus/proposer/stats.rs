//! What a proposer counts.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::model::counters;
use crate::protocol::{Updated, Updates};

counters! {
    /// What a proposer counts.
    pub struct ProposerStats {
        applied = "updates_applied", "Atomic updates that this node has applied, or that changed nothing";
        not_applied = "updates_not_applied", "Atomic updates that this node could not apply";
        prepares = "update_prepares", "Round trips in which home nodes were to promise a ballot";
        accepts = "update_accepts", "Round trips in which home nodes were to accept a result";
        fast_accepts = "update_fast_accepts", "Accepts that needed no prepare, because their ballot was promised in advance";
        retries = "update_retries", "Rounds of updates that were retried";
        preemptions = "update_preemptions", "Rounds of this node's clients that another proposer has preempted";
        handovers = "update_handovers", "Contended keys that were handed over to their first home node";
    } and {
        /// Updates of which it is not known whether they were applied.
        pub uncertain: AtomicU64,
    }
}

impl ProposerStats {
    /// Counts the outcome of updates.
    pub(in crate::node::consensus) fn count(&self, updates: &Updates, updated: &Updated) {
        let counter = match updated {
            Updated::Applied(_) | Updated::Lost(_) => &self.applied,
            Updated::NotApplied(_) => &self.not_applied,
            Updated::Unknown => &self.uncertain,
            Updated::TooOld => return,
        };
        counter.fetch_add(updates.changes.len() as u64, Ordering::Relaxed);
    }
}

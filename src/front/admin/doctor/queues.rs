//! The keys that clients use as queues.

use super::{Doctor, Finding, quantity};
use quorate_core::model::Database;
use quorate_core::text::excerpt;

/// What stands before the name of a key in the finding.
pub(in crate::admin) const EXAMPLE: &str = ", such as ";

impl Doctor {
    pub(super) fn queues(&self) -> Option<Finding> {
        let replica = &self.status.replica;
        let mut keys = self.status.gateway.pops.awaited_keys();
        keys.retain(|key| replica.may_evict_lasting(key));
        let example = Database::split(keys.first()?).1.escape_ascii().to_string();
        Some(Finding::warning(
            "queues",
            format!(
                "clients wait for elements of {} that can be evicted{EXAMPLE}`{}`",
                quantity(keys.len(), "key"),
                excerpt(&example)
            ),
            "on all nodes, add the prefix to keyspace_evict as PREFIX=never, or set eviction = \"volatile\": docs/commands.md#queues",
        ))
    }
}

//! Values that are close to their size limit. The finding names no key, because the status page shows it.

use super::{Doctor, Finding};
use quorate_cluster::status::NEAR_LIMIT_PERCENT;
use quorate_core::text::format_size;

impl Doctor {
    pub(super) fn value_sizes(&self) -> Option<Finding> {
        let status = &self.status;
        let replica = &status.replica;
        let view = status.coordinator.view();
        let others = status
            .membership
            .loads()
            .into_iter()
            .filter(|(id, _)| *id != status.self_id && view.is_reachable(id.tag()));
        let others = others.filter_map(|(id, load)| Some((load.details.largest_percent?, id)));
        let (percent, node) = others
            .chain([(replica.measure_values(), status.self_id.clone())])
            .max()?;
        (percent >= NEAR_LIMIT_PERCENT).then(|| {
            Finding::warning(
                "values",
                format!(
                    "a value on {node} has reached {percent} % of its size limit, which is {} for a collection and {} for a string",
                    format_size(replica.collections.of_ring(replica.memory()).grown as u64),
                    format_size(replica.memory().longest_value(replica.value_bytes_max()) as u64),
                ),
                "find it with `redis-cli --memkeys` and trim it, or raise max_memory or max_value_bytes on all members: docs/reference/limits.md",
            )
        })
    }
}

//! The settings that clients have changed for the whole ring.

use super::{Doctor, Finding};
use quorate_core::model::EvictionPolicy;
use quorate_net::utc_text;

impl Doctor {
    pub(super) fn overrides(&self) -> Vec<Finding> {
        let policy = &self.status.policy;
        let overrides = policy.overrides();
        let configured = policy.configured();
        let eviction =
            |policy: Option<EvictionPolicy>| policy.map_or("auto", EvictionPolicy::name).to_owned();
        let overridden = overrides
            .eviction
            .value
            .and_then(|place| EvictionPolicy::EVERY.get(usize::from(place)));
        let settings = [
            (
                "maxmemory-policy",
                "eviction",
                overrides.eviction,
                [overridden.copied(), configured.eviction].map(eviction),
            ),
            (
                "notify-keyspace-events",
                "notify_keyspace_events",
                overrides.events,
                [policy.own_events(), configured.events].map(|classes| classes.to_string()),
            ),
        ];
        let changed = settings
            .into_iter()
            .filter(|(_, _, change, [value, configured])| {
                change.value.is_some() && value != configured
            });
        changed.map(|(name, key, change, [value, configured])| Finding::warning(
            "overrides",
            format!("{key} is \"{value}\" in the whole ring, not \"{configured}\": a client ran CONFIG SET {name} at {}", utc_text(change.at)),
            format!("to keep it, set {key} in the configuration; any new value there ends the override"),
        )).collect()
    }
}

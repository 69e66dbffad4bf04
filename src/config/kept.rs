//! What follows from the settings that declare a cache.

use super::cache::CacheDatabases;
use super::{PrefixRule, Settings};
use quorate_core::model::{CacheRules, EvictionPolicy, EvictionTurn};

impl Settings {
    /// The rules of `keyspace_evict`.
    #[must_use]
    pub fn eviction_turns(&self) -> Vec<(String, EvictionTurn)> {
        turns(&self.keyspace_evict)
    }
}

/// Whether there are rules, and they protect keys that would be kept anyway.
pub(super) fn has_needless_rules(
    cache: CacheDatabases,
    eviction: Option<EvictionPolicy>,
    rules: &[PrefixRule<EvictionTurn>],
) -> bool {
    let (declared, _) = CacheRules::of_settings(cache.set(), eviction, turns(rules));
    !rules.is_empty() && declared.keeps_all()
}

fn turns(rules: &[PrefixRule<EvictionTurn>]) -> Vec<(String, EvictionTurn)> {
    Vec::from_iter(rules.iter().map(|rule| (rule.prefix.clone(), rule.setting)))
}

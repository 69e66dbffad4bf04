//! Members that fill up with keys which they may not evict.

use super::{Doctor, Finding};

impl Doctor {
    pub(super) fn kept_keys(&self) -> Vec<Finding> {
        const CHECK: &str = "kept keys";
        let filling = self.status.filling_members();
        let names = |is_full: bool| {
            let fitting = filling.iter().filter(|member| member.is_full == is_full);
            Vec::from_iter(fitting.map(|member| member.id.as_str())).join(", ")
        };
        let mut findings = Vec::new();
        if filling.iter().any(|member| member.is_full) {
            let found = format!(
                "writes are refused with OOM, because kept keys have filled {}",
                names(true)
            );
            findings.push(Finding::problem(CHECK, found, ADVICE));
        }
        let percents = filling.iter().filter(|member| !member.is_full);
        if let Some(percent) = percents.filter_map(|member| member.kept_percent).max() {
            let found = format!(
                "kept keys fill up to {percent} % of max_memory on {}; from 95 % on, writes are refused",
                names(false)
            );
            findings.push(Finding::warning(CHECK, found, ADVICE));
        }
        let configured = self.status.policy.configured();
        if !configured.turns.is_empty() && self.status.replica.cache_rules().keeps_all() {
            findings.push(Finding::warning(
                CHECK,
                "keyspace_evict has no effect, because all keys are kept",
                "if other keys should be evicted, set `cache`; otherwise remove the rules",
            ));
        }
        findings
    }
}

const ADVICE: &str = "name the databases that hold only a cache in `cache` on all members, or run \
    `CONFIG SET maxmemory-policy allkeys-lru` if all do; otherwise delete keys, raise max_memory or add members";

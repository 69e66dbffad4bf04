//! What `CONFIG SET` has changed for the whole ring. Every node keeps and passes on the latest change, so none owns it.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use quorate_core::model::Millis;

/// The last change of each setting.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Overrides {
    /// `maxmemory-policy`
    #[serde(skip_serializing_if = "Override::is_unused")]
    pub eviction: Override,
    /// `notify-keyspace-events`
    #[serde(skip_serializing_if = "Override::is_unused")]
    pub events: Override,
}

/// The last change of one setting.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Override {
    /// When a client made the change.
    pub at: Millis,
    /// `None`: the configuration applies. An override that has ended stays, so that no node brings it back.
    pub value: Option<u16>,
    /// The values that members had in their configuration at that time.
    over: BTreeSet<u16>,
}

impl Override {
    /// A change at this time.
    #[must_use]
    pub(crate) const fn new(at: Millis, value: u16) -> Self {
        Self {
            at,
            value: Some(value),
            over: BTreeSet::new(),
        }
    }

    /// A client sets a value. It wins over the known one, even if that came from a clock that is ahead.
    pub fn set(&mut self, value: u16, now: Millis) {
        *self = Self::new(now.max(Millis(self.at.0.saturating_add(1))), value);
    }

    /// Takes over what another node knows.
    pub fn merge(&mut self, other: &Self) {
        let rank = |entry: &Self| (entry.at, entry.value.is_none(), entry.value);
        match rank(other).cmp(&rank(self)) {
            Ordering::Less => {}
            Ordering::Equal => self.over.extend(&other.over),
            Ordering::Greater => self.clone_from(other),
        }
        self.over = self.over.iter().copied().take(CONFIGURED_MAX).collect();
    }

    /// Compares the override with a member's configuration. If that has started since with a value that no member had, the
    /// configuration was changed. A new pod has no other way to tell.
    pub fn check(&mut self, configured: u16, started_at: Millis) {
        if self.value.is_none()
            || self.over.contains(&configured)
            || self.over.len() >= CONFIGURED_MAX
        {
            return;
        }
        if started_at <= self.at || self.over.is_empty() {
            self.over.insert(configured);
        } else {
            self.value = None;
        }
    }

    const fn is_unused(&self) -> bool {
        self.at.0 == 0
    }
}

/// Usually there is one.
const CONFIGURED_MAX: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_override_lasts_until_a_later_one_or_a_new_configured_value() {
        let mut known = Override::new(Millis(100), 7);
        for (configured, started) in [(1, 50), (2, 50), (1, 200), (2, 200)] {
            known.check(configured, Millis(started));
            assert_eq!(known.value, Some(7));
        }
        let mut ended = known.clone();
        ended.check(3, Millis(200));
        ended.merge(&known);
        known.merge(&ended);
        assert_eq!([known.value, ended.value], [None; 2]);
        known.set(8, Millis(90));
        ended.merge(&known);
        assert_eq!(ended.value, Some(8));
    }
}

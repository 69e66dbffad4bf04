//! Compares the settings that must be the same on all nodes.

use std::collections::BTreeMap;
use std::fmt;

use xxhash_rust::xxh3::xxh3_64;

use super::NodeStatus;
use crate::membership::{Load, Shared};
use quorate_core::model::{NodeId, lock};
use quorate_core::ring::{Member, Role};
use quorate_core::text::excerpt;

/// A setting that has another value on a reachable member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mismatch {
    /// The name of the setting.
    pub key: String,
    node: NodeId,
    theirs: String,
    ours: String,
}

impl Mismatch {
    /// The key whose value is a fingerprint of the users. That is never shown: it could confirm a guessed password.
    pub const USERS: &str = "acl_file";

    /// The key that says whether clients must log in.
    pub const LOGIN: &str = "login";

    /// Whether the ring works despite the mismatch, so that an operator may have meant it.
    #[must_use]
    pub fn may_be_meant(&self) -> bool {
        self.key == Self::LOGIN
            || self.key == "notify_keyspace_events"
            || OF_STORES.contains(&self.key.as_str())
    }

    /// How the operator can end the mismatch.
    #[must_use]
    pub fn advice(&self) -> String {
        match self.key.as_str() {
            Self::USERS => "give all nodes the same acl_file, and send them SIGHUP".to_owned(),
            Self::LOGIN => {
                "every node serves all keys: set resp_password_file or acl_file on each".to_owned()
            }
            key if self.may_be_meant() => {
                format!("give all nodes the same {key}, and send them SIGHUP")
            }
            key => format!(
                "set {key} to the same value on all nodes, and restart those that you change"
            ),
        }
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.key == Self::USERS {
            return write!(f, "acl_file differs between {} and this node", self.node);
        }
        write!(
            f,
            "{} is {} on {} and {} here",
            self.key, self.theirs, self.node, self.ours
        )
    }
}

impl NodeStatus {
    /// Sets the values that this node publishes and compares.
    pub fn set_compared(&self, settings: Vec<(&str, String)>) {
        let published = settings.into_iter().map(|(key, value)| {
            let start = excerpt(&value);
            let short = if start == value {
                value
            } else {
                format!("{start} (hash {:016x})", xxh3_64(value.as_bytes()))
            };
            (key.to_owned(), short)
        });
        *lock(&self.compared) = published.collect();
    }

    /// The settings that differ, given what the nodes have published.
    #[must_use]
    pub fn mismatches(&self, loads: &BTreeMap<NodeId, Load>) -> Vec<Mismatch> {
        let view = self.coordinator.view();
        let own = lock(&self.compared).clone();
        let mut found = Vec::new();
        let proxies = self.attached_proxies();
        let members = view.members().iter().filter(|member| member.reachable);
        let nodes = members.filter_map(|member| Some((member, loads.get(&member.id)?)));
        let nodes = nodes.chain(proxies.iter().map(|proxy| (&proxy.node, &proxy.load.0)));
        // A node that has just started has published none yet.
        for (member, load) in nodes.filter(|(_, load)| load.settings != Shared::default()) {
            let mut add = |key: &str, theirs, ours| {
                found.push(Mismatch {
                    key: key.to_owned(),
                    node: member.id.clone(),
                    theirs,
                    ours,
                });
            };
            for ((key, theirs), (_, ours)) in numbers(load.settings)
                .into_iter()
                .zip(numbers(self.settings))
            {
                if theirs != ours {
                    add(key, theirs.to_string(), ours.to_string());
                }
            }
            let stores = |member: &Member| member.role != Role::Proxy;
            let both_store = stores(member) && view.member(self.self_id.tag()).is_some_and(stores);
            for (key, ours) in own
                .iter()
                .filter(|(key, _)| both_store || !OF_STORES.contains(&key.as_str()))
            {
                if let Some(theirs) = load
                    .details
                    .settings
                    .get(key)
                    .filter(|theirs| *theirs != ours)
                {
                    add(key, theirs.clone(), ours.clone());
                }
            }
        }
        found
    }
}

fn numbers(of: Shared) -> [(&'static str, u64); 4] {
    [
        ("r", of.r.into()),
        ("w", of.w.into()),
        ("hint_window (ms)", of.hint_window_ms),
        ("max_clock_drift (ms)", of.clock_drift_ms),
    ]
}

/// Settings that mean nothing on a proxy.
const OF_STORES: [&str; 3] = ["persist", "cache", "eviction"];

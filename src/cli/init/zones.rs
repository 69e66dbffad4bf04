//! The zones of the machines of `quorate init`. Reads no files.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use quorate_config::{Settings, Sources};
use quorate_core::model::NodeId;

/// The zone of each machine that has one.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Zones(BTreeMap<NodeId, String>);

impl Zones {
    /// An empty zone is none.
    pub(super) fn set(&mut self, name: &NodeId, zone: &str) {
        if zone.is_empty() {
            self.0.remove(name);
        } else {
            self.0.insert(name.clone(), zone.to_owned());
        }
    }

    /// Takes the zone from the configuration in a bundle, which may have been edited. One that is not TOML changes nothing.
    pub(super) fn on_bundle(&mut self, name: &NodeId, config: &Sources) {
        if config.named().is_some() {
            self.set(name, config.given("zone").unwrap_or_default().trim());
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn of(&self, name: &NodeId) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// What may be wrong with a new machine whose zone was left to the defaults, beside these members.
    pub(super) fn doubt(&self, settings: &Settings, members: &[&NodeId]) -> Option<String> {
        let used = BTreeSet::from_iter(members.iter().filter_map(|name| self.of(name)));
        if used.iter().all(|zone| *zone == settings.zone) || !settings.fallback_zone.is_empty() {
            return None;
        }
        let used = abridged(&Vec::from_iter(used));
        Some(match settings.zone.as_str() {
            "" => format!("has no zone, while members are in {used}"),
            zone => format!("gets the zone {zone} of the first call, while members are in {used}"),
        })
    }
}

/// The first few names, with the number of the others.
pub(super) fn abridged(names: &[&str]) -> String {
    let (shown, others) = names.split_at(names.len().min(NAMED_MAX));
    let shown = shown.join(", ");
    match others.len() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

const NAMED_MAX: usize = 5;

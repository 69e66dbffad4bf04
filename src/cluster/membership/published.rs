//! What a node publishes about itself through gossip: a few keys with short text values.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use quorate_core::model::{CacheRules, CollectionSizes, Millis, NodeId, NodeTag};
use quorate_core::ring::{MemberEntry, RingParams};
use quorate_core::wire::{ClientAddresses, OlderClient, WIRE_VERSION, WIRE_VERSION_OLDEST};
use quorate_net::CertificateEnd;
use quorate_protocol::Overrides;

/// A node's entry in the member table, as JSON.
pub(super) const RING_KEY: &str = "ring";
/// The ID of the node's ring, once it has one. Nodes that were released without this key ignore it, and do not publish it.
pub(super) const RING_ID_KEY: &str = "ring-id";
/// Whom the node needs in order to begin a ring: see [`Claim`](super::birth::Claim).
pub(super) const BIRTH_KEY: &str = "birth";
/// The parameters that all members must share.
pub(super) const PARAMS_KEY: &str = "params";
/// The digest of the node's member table: peers whose own differs fetch the table.
pub(super) const TABLE_KEY: &str = "table";
/// [`Load`], as JSON.
pub(super) const LOAD_KEY: &str = "load";
/// [`Details`], as JSON. Nodes that were released without this key ignore it.
pub(super) const DETAILS_KEY: &str = "details";
/// The node's port for large values and background work.
pub(super) const BACKGROUND_KEY: &str = "background";
/// The epoch of the digests, and the number of their pages.
pub(super) const DIGESTS_KEY: &str = "digests";
/// The nodes whose replies are late. A node without this key needs frequent heartbeats of all others.
pub(super) const SUSPECTS_KEY: &str = "suspects";
/// A number that changes with each [urgent change](Load::differs_urgently) of the load.
pub(super) const URGENT_KEY: &str = "urgent";
/// Whether the node needs the digests of every epoch: `true` or `false`.
pub(super) const COMPARING_KEY: &str = "comparing";

/// One page of digests.
pub(super) fn page_key(number: usize) -> String {
    format!("d{number}")
}

/// The load and state of a node, as it last published them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// Values held.
    pub keys: u64,
    /// Bytes of records.
    pub bytes: u64,
    /// How many complete partitions the node's records belong to, including partitions that it is about to delete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u32>,
    /// Bytes of memory that the process uses.
    #[serde(default)]
    pub memory: u64,
    /// The limit for that, if there is one.
    #[serde(default)]
    pub max_memory: Option<u64>,
    /// Hints held for other nodes.
    pub hints_held: u64,
    /// The home nodes that the node holds hints for.
    #[serde(default)]
    pub hints_for: Vec<NodeTag>,
    /// When the node started.
    pub started_at: Millis,
    /// The version of the node's software.
    pub version: String,
    /// The version of the node's messages.
    pub wire_version: u32,
    /// The version of the node's ring: equal on all nodes that agree on the placement of keys.
    #[serde(default)]
    pub ring: u64,
    /// The [fingerprint](quorate_core::ring::RingRecord::fingerprint) of that epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ring_hash: Option<u32>,
    /// When the node's certificate expires.
    #[serde(default)]
    pub certificate_until: Option<Millis>,
    /// The node's values of the settings that should be the same on all nodes.
    #[serde(default)]
    pub settings: Shared,
    /// Partitions that the node gets by the present change of the ring, and has not copied yet.
    #[serde(default)]
    pub missing: u64,
    /// The flushes that the node knows of: database, and clock and node of the version up to which that database was
    /// flushed.
    #[serde(default)]
    pub flushes: Vec<(u8, u64, u64)>,
    /// Whether the node is about to stop: peers should send it no more requests.
    #[serde(default)]
    pub is_stopping: bool,
    /// Whether some of the node's partitions are not complete yet.
    #[serde(default)]
    pub is_syncing: bool,
    /// The keyspace notifications that the node's clients want, one bit for each class.
    #[serde(default, skip_serializing_if = "is_none")]
    pub key_events: u16,
    /// The number of the node's data directory, if the ring names another one. Until the ring names this one, the node
    /// cannot vote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new_disk: Option<u64>,
    /// The part of the load that is published under a key of its own: it seldom changes, and released nodes cannot read a
    /// load that is any longer.
    #[serde(skip)]
    pub details: Details,
}

/// The part of a [`Load`] that seldom changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent of each other")]
pub struct Details {
    /// See [`CertificateEnd::due`].
    pub certificate_due: Option<Millis>,
    /// Whether the node has just started, and does not vote on updates yet.
    pub abstains: bool,
    /// How many of the node's partitions are still in a sealed image.
    pub restoring: usize,
    /// Further settings that must be the same on all nodes. A long value ends in its hash.
    pub settings: BTreeMap<String, String>,
    /// The hashes of the node's rules in `keyspace_conflict`; `None`: the rules are not known, or too many.
    pub conflict_rules: Option<Vec<u32>>,
    /// The node's native clients that speak an older protocol, the oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub older_clients: Vec<OlderClient>,
    /// Since when the node's ring has served without a break, and the ID of that ring. `None` unless the node has a permit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serving: Option<(Millis, u64)>,
    /// What clients have changed for the whole ring.
    pub overrides: Overrides,
    /// There are more older clients than gossip has room for.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_more_clients: bool,
    /// Whether the member is due to stop. It may still serve until the other homes can do without it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub wants_stop: bool,
    /// How large the node lets collections be.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub collections: Option<CollectionSizes>,
    /// How much of its size limit the node's largest value uses, if that is worth a warning.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub largest_percent: Option<u64>,
    /// Whether the node is close to its memory limit, and cannot evict.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_nearly_full: bool,
    /// Whether the node refuses writes for lack of memory.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_full: bool,
    /// How much of the node's memory limit eviction cannot free, if that is worth a warning.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept_percent: Option<u8>,
    /// Whether the node's disk refuses the write log.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cannot_save: bool,
    /// When partitions of the node last came back with too few of their copies, in civil time, and how many have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_loss: Option<(Millis, usize)>,
    /// See [`Replica::takes_last_copies`](quorate_node::replica::Replica::takes_last_copies).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub takes_last_copies: bool,
    /// Which keys the node may evict.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache_rules: Option<CacheRules>,
    /// Where clients in cluster or Sentinel mode reach the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub addresses: Option<ClientAddresses>,
    /// Whether the node stays in an old epoch, because it cannot write to its disk.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cannot_store: bool,
}

/// The nodes that act by this version of the ring, and are not syncing.
pub(super) fn complete_in(loads: BTreeMap<NodeId, Load>, version: u64) -> BTreeSet<NodeTag> {
    let loads = loads.into_iter();
    let complete = loads.filter(|(_, load)| load.ring == version && !load.is_syncing);
    complete.map(|(id, _)| id.tag()).collect()
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde needs it")]
const fn is_none(key_events: &u16) -> bool {
    *key_events == 0
}

/// Settings that should be the same on all nodes. Nodes that differ are not refused.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shared {
    /// Replies a read needs.
    pub r: u8,
    /// Acknowledgements a write needs.
    pub w: u8,
    /// How long hints are stored, in milliseconds.
    pub hint_window_ms: u64,
    /// How far a clock may be ahead, in milliseconds.
    pub clock_drift_ms: u64,
}

/// The parameters that all members of a ring must share. They are published as text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Params {
    wire_version: u32,
    partitions: u32,
    n: u8,
    wire_oldest: u32,
}

impl Params {
    /// Whether nodes with these parameters can be in one ring.
    pub(super) const fn works_with(&self, other: &Self) -> bool {
        self.partitions == other.partitions
            && self.n == other.n
            && self.wire_version >= other.wire_oldest
            && other.wire_version >= self.wire_oldest
    }

    pub(super) fn of(ring: &RingParams) -> Self {
        Self {
            wire_version: WIRE_VERSION,
            partitions: ring.partitions.count(),
            n: ring.n,
            wire_oldest: WIRE_VERSION_OLDEST,
        }
    }
}

impl fmt::Display for Params {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "wire={} partitions={} n={} wire-oldest={}",
            self.wire_version, self.partitions, self.n, self.wire_oldest
        )
    }
}

impl FromStr for Params {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut words = text.split(' ');
        let mut number = |name: &str| -> Result<u32, ()> {
            let (key, value) = words.next().and_then(|w| w.split_once('=')).ok_or(())?;
            if key == name {
                value.parse().map_err(drop)
            } else {
                Err(())
            }
        };
        let wire_version = number("wire")?;
        let partitions = number("partitions")?;
        let n = u8::try_from(number("n")?).map_err(drop)?;
        let wire_oldest = number("wire-oldest")?;
        Ok(Self {
            wire_version,
            partitions,
            n,
            wire_oldest,
        })
    }
}

pub(super) fn entry_text(entry: &MemberEntry) -> String {
    // This cannot fail: the struct contains only text and numbers.
    serde_json::to_string(entry).unwrap_or_default()
}

pub(super) fn parse_entry(text: &str) -> Option<MemberEntry> {
    (text.len() <= ENTRY_BYTES_MAX)
        .then(|| serde_json::from_str(text).ok())
        .flatten()
}

pub(super) fn details_text(details: &Details) -> String {
    let mut details = details.clone();
    loop {
        let text = serde_json::to_string(&details).unwrap_or_default();
        if text.len() <= ENTRY_BYTES_MAX {
            return text;
        }
        if details.older_clients.is_empty() {
            if details.cache_rules.take().is_some() || details.addresses.take().is_some() {
                continue;
            }
            return text;
        }
        details
            .older_clients
            .truncate(details.older_clients.len() / 2);
        details.has_more_clients = true;
    }
}

pub(super) fn parse_details(text: &str) -> Option<Details> {
    (text.len() <= ENTRY_BYTES_MAX)
        .then(|| serde_json::from_str(text).ok())
        .flatten()
}

impl Load {
    /// When the node's certificate expires, if the node has one.
    #[must_use]
    pub fn certificate_end(&self) -> Option<CertificateEnd> {
        Some(CertificateEnd::published(
            self.certificate_until?,
            self.details.certificate_due,
        ))
    }

    /// Whether requests on other nodes depend on something that is different in `other`.
    pub(super) fn differs_urgently(&self, other: &Self) -> bool {
        self.hints_for != other.hints_for
            || self.flushes != other.flushes
            || self.key_events != other.key_events
            || self.details.is_nearly_full != other.details.is_nearly_full
            || self.details.is_full != other.details.is_full
            || self.details.cannot_save != other.details.cannot_save
            || self.details.cannot_store != other.details.cannot_store
            || self.details.cache_rules != other.details.cache_rules
            || self.details.overrides != other.details.overrides
            || self.details.addresses != other.details.addresses
    }

    /// Whether proxies must learn at once of something that is different in `other`.
    pub(crate) fn concerns_proxies(&self, other: &Self) -> bool {
        let state = |load: &Self| {
            (
                load.is_stopping,
                load.is_syncing,
                load.details.abstains,
                load.ring,
            )
        };
        self.differs_urgently(other)
            || state(self) != state(other)
            || self.details.settings != other.details.settings
            || self.details.kept_percent != other.details.kept_percent
            || self.details.last_loss != other.details.last_loss
            || self.details.collections != other.details.collections
            || self.details.largest_percent.is_some() != other.details.largest_percent.is_some()
    }

    /// What a node publishes before it has measured anything. The others act on its wire version at once.
    pub(super) fn at_start() -> Self {
        Self {
            wire_version: WIRE_VERSION,
            ..Self::default()
        }
    }
}

pub(super) fn load_text(load: &Load) -> String {
    serde_json::to_string(load).unwrap_or_default()
}

pub(super) fn parse_load(text: &str) -> Option<Load> {
    (text.len() <= ENTRY_BYTES_MAX)
        .then(|| serde_json::from_str(text).ok())
        .flatten()
}

/// The most homes that a node lists in `hints_for`: so many tags of up to twenty digits fit into its gossip entry. If more
/// homes are down at once, reads may miss the hints of some.
pub(crate) const HINTS_FOR_MAX: usize = 37;
/// The size limit of a value that a node publishes: enough for a name, a zone and three addresses of reasonable length.
const ENTRY_BYTES_MAX: usize = 2_048;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_load_can_be_read() {
        let number = u64::MAX;
        let load = Load {
            keys: 1 << 30,
            bytes: 1 << 40,
            memory: 1 << 40,
            max_memory: Some(1 << 40),
            missing: 32_768,
            partitions: Some(32_768),
            hints_held: 1 << 24,

            hints_for: vec![NodeTag(number); HINTS_FOR_MAX],
            started_at: Millis(1 << 41),
            version: "0.10.10".to_owned(),
            ring: number,
            ring_hash: Some(u32::MAX),
            new_disk: Some(number),
            certificate_until: Some(Millis(1 << 41)),
            flushes: vec![(15, 1 << 57, number); 16],
            key_events: u16::MAX,
            settings: Shared {
                r: 10,
                w: 10,
                hint_window_ms: 1 << 32,
                clock_drift_ms: 1 << 22,
            },
            ..Load::default()
        };
        assert_eq!(parse_load(&load_text(&load)), Some(load));
    }

    #[test]
    fn many_clients_do_not_make_the_details_unreadable() {
        let client = OlderClient {
            wire_version: 12,
            name: "shop".to_owned(),
            address: [127, 0, 0, 1].into(),
        };
        let details = Details {
            older_clients: vec![client; 1_000],
            abstains: true,
            ..Details::default()
        };
        let read = parse_details(&details_text(&details)).unwrap();
        assert!(read.abstains && read.has_more_clients && read.older_clients.len() > 10);
    }

    #[test]
    fn neighbouring_versions_work_together_if_both_say_so() {
        let params = |text: &str| text.parse::<Params>().unwrap();
        let works = |some: &str, other: &str| {
            let some = params(some);
            let other = params(other);
            assert_eq!(some.works_with(&other), other.works_with(&some));
            some.works_with(&other)
        };
        let old = "wire=8 partitions=64 n=3 wire-oldest=8";
        assert!(works(old, "wire=9 partitions=64 n=3 wire-oldest=8"));
        assert!(!works(old, "wire=9 partitions=64 n=3 wire-oldest=9"));
        assert!(!works(old, "wire=8 partitions=64 n=2 wire-oldest=8"));
        assert!(!works(old, "wire=8 partitions=32 n=3 wire-oldest=8"));
        assert!("wire=7 partitions=64 n=3".parse::<Params>().is_err());
        assert_eq!(params(old).to_string(), old);
    }
}

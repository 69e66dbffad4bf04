//! One sample for `quorate top`: the traffic and the keys of all nodes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt;
use serde::{Deserialize, Serialize};

use crate::resp_server::RespServer;
use quorate_cluster::status::{NodeRow, NodeState, NodeStatus};
use quorate_core::model::{HotKey, KeyLabel, LargeKey, NodeId, TOP_KEYS};
use quorate_core::wire::{NodeTraffic, SurveyTopic};
use quorate_node::ring_wide::RingSurvey;

/// One sample of the traffic and the keys of all nodes. This is the JSON of `quorate top`: its names must stay stable.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TopSample {
    /// The cluster's name.
    pub cluster: String,
    /// The node that has collected the sample.
    #[serde(rename = "self")]
    pub self_id: String,
    /// When the sample was taken, in milliseconds since 1970.
    pub at_ms: u64,
    /// All nodes, by name.
    pub nodes: Vec<TopNode>,
    /// The keys with the most requests, the hottest first.
    pub hottest: Vec<TopHotKey>,
    /// The keys with the longest values, the largest first.
    pub largest: Vec<TopLargeKey>,
}

/// One node of a [`TopSample`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TopNode {
    /// The node's name.
    pub id: String,
    /// The node's zone.
    pub zone: String,
    /// The node's role.
    pub role: String,
    /// Whether the node serves requests, and if not, why.
    pub state: NodeState,
    /// Whether the sample includes the node's traffic.
    pub report: TopReport,
    /// Commands per second; `null` without a report.
    pub ops_per_s: Option<f64>,
    /// The part of the node's recent reads that found a value; `null` without a report or without reads.
    pub hit_ratio: Option<f64>,
    /// The number of the node's Redis connections; `null` without a report.
    pub clients: Option<u64>,
    /// The values that the node holds, as in `quorate ring status`.
    pub keys: u64,
    /// Bytes of memory that the node's process uses.
    pub memory: u64,
    /// The limit for that; `null` if there is none.
    pub max_memory: Option<u64>,
}

/// Whether a node has reported, and if not, why.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TopReport {
    /// The node has reported.
    Ok,
    /// The node was not asked, because it cannot be reached.
    Unreachable,
    /// The node has not replied in time.
    NoReply,
}

/// A key in a [`TopSample`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopKey {
    /// The key's name. Bytes that are not UTF-8 are written as `\xff`.
    pub key: String,
    /// Whether `key` is only the start of a long name.
    pub truncated: bool,
    /// The key's database.
    pub db: usize,
}

/// One of the hottest keys.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TopHotKey {
    /// The key.
    #[serde(flatten)]
    pub name: TopKey,
    /// Reads per second, on all nodes together.
    pub reads_per_s: f64,
    /// Writes per second, on all nodes together.
    pub writes_per_s: f64,
}

/// One of the largest keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopLargeKey {
    /// The key.
    #[serde(flatten)]
    pub name: TopKey,
    /// The type of the key's value, as in `TYPE`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The length of the key's value.
    pub bytes: u64,
}

/// Asks all nodes. Those that do not reply delay it by two seconds at most.
pub(super) async fn sample(status: &NodeStatus, resp: &RespServer) -> TopSample {
    let coordinator = &status.coordinator;
    let mut traffic_replies = RingSurvey(coordinator).survey::<NodeTraffic>(SurveyTopic::Traffic);
    let mut large_replies = RingSurvey(coordinator).survey::<Vec<LargeKey>>(SurveyTopic::Largest);
    let mut traffic = BTreeMap::from([(status.self_id.tag(), resp.traffic())]);
    let mut large = RingSurvey(coordinator).largest().await.largest.clone();
    while let Some((node, report)) = traffic_replies.next().await {
        traffic.extend(report.map(|report| (node, report)));
    }
    while let Some((_, report)) = large_replies.next().await {
        large.extend(report.into_iter().flatten());
    }
    let ring = status.ring().await;
    let nodes = ring.nodes.into_iter().map(|row| {
        let id = row.id.parse::<NodeId>().ok();
        node(row, id.and_then(|id| traffic.get(&id.tag())))
    });
    TopSample {
        nodes: nodes.collect(),
        cluster: ring.cluster,
        self_id: ring.self_id,
        at_ms: status.env.clock.civil().0,
        hottest: hottest(traffic.into_values().flat_map(|traffic| traffic.hottest)),
        largest: largest(large),
    }
}

fn node(row: NodeRow, traffic: Option<&NodeTraffic>) -> TopNode {
    TopNode {
        report: match traffic {
            Some(_) => TopReport::Ok,
            None if !row.reachable => TopReport::Unreachable,
            None => TopReport::NoReply,
        },
        id: row.id,
        zone: row.zone,
        role: row.role,
        state: row.state,
        ops_per_s: traffic.map(|traffic| rounded(traffic.commands)),
        hit_ratio: traffic.and_then(|traffic| traffic.hit_ratio),
        clients: traffic.map(|traffic| traffic.clients),
        keys: row.keys,
        memory: row.memory,
        max_memory: row.max_memory,
    }
}

/// Each request is counted by the node that its client is connected to, so the rates of the nodes add up.
fn hottest(keys: impl Iterator<Item = HotKey>) -> Vec<TopHotKey> {
    let mut sums = BTreeMap::<KeyLabel, HotKey>::new();
    for key in keys {
        let sum = sums.entry(key.label).or_default();
        sum.reads += key.reads;
        sum.writes += key.writes;
    }
    let mut sums = Vec::from_iter(sums);
    sums.sort_by(|a, b| b.1.rate().total_cmp(&a.1.rate()));
    let rows = sums.iter().take(TOP_KEYS).map(|(label, sum)| TopHotKey {
        name: name(label),
        reads_per_s: rounded(sum.reads),
        writes_per_s: rounded(sum.writes),
    });
    rows.collect()
}

/// The largest of the reported keys, each listed once although each of its homes reports it.
fn largest(mut keys: Vec<LargeKey>) -> Vec<TopLargeKey> {
    keys.sort_by(|a, b| (Reverse(a.bytes), &a.label).cmp(&(Reverse(b.bytes), &b.label)));
    let mut seen = BTreeSet::new();
    let distinct = keys.iter().filter(|key| seen.insert(key.label.hash));
    let rows = distinct.take(TOP_KEYS).map(|key| TopLargeKey {
        name: name(&key.label),
        kind: key.kind.name().to_owned(),
        bytes: key.bytes,
    });
    rows.collect()
}

fn name(label: &KeyLabel) -> TopKey {
    let mut key = String::new();
    for chunk in label.start.utf8_chunks() {
        key.push_str(chunk.valid());
        key.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    TopKey {
        key,
        truncated: label.length > label.start.len(),
        db: label.database,
    }
}

fn rounded(rate: f64) -> f64 {
    (rate * 100.0).round() / 100.0
}

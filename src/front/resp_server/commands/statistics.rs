//! The figures for `INFO`, `OBJECT FREQ` and `quorate top` that need a scan, the sketch or other nodes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use futures_util::StreamExt;
use tokio::time::Instant;

use crate::resp_server::stats::DENIAL_REASONS;
use crate::resp_server::stats::recent::{RecentState, TrafficTotals};
use crate::resp_server::{RespServer, Shared};
use quorate_core::model::{Database, KeyLabel, Metric, TOP_KEYS};
use quorate_core::wire::{ClientAddresses, NamedClient, NodeTraffic, SurveyTopic};
use quorate_env::Rationed;
use quorate_node::replica::survey::{Holding, TrafficSource};
use quorate_node::ring_wide::RingKeys;
use quorate_node::ring_wide::RingSurvey;
use quorate_store::Inventory;

/// What was last found out about the ring.
#[derive(Debug, Default)]
pub(crate) struct Surveys {
    pub(super) keys: Rationed<RingKeys>,
    /// The recent requests on other nodes, by the hash of their key.
    frequencies: Rationed<BTreeMap<u64, f64>>,
    /// The most memory that `INFO` has seen in use.
    pub(super) memory_peak: AtomicU64,
}

impl RespServer {
    /// How often access was denied, by reason.
    #[must_use]
    pub(crate) fn denial_metrics(&self) -> Vec<Metric> {
        let help = "Logins and commands that were denied. Reason: auth, command, key or channel";
        let row = |(reason, _)| {
            Metric::count("acl_denied", help, self.0.denials.count(reason)).of("reason", reason)
        };
        DENIAL_REASONS.map(row).into()
    }

    /// What the clients of this node do.
    #[must_use]
    pub(crate) fn traffic(&self) -> NodeTraffic {
        self.0.traffic()
    }
}

impl Shared {
    #[inline]
    pub(crate) fn advance_traffic(&self, now: Instant) {
        self.recent.advance(now, || TrafficTotals {
            commands: self.stats.calls.total(),
            hits: self.stats.hits.load(Ordering::Relaxed),
            misses: self.stats.misses.load(Ordering::Relaxed),
            input_bytes: self.stats.net.input.load(Ordering::Relaxed),
            output_bytes: self.stats.net.output.load(Ordering::Relaxed),
        });
    }

    pub(super) fn present_traffic(&self) -> MutexGuard<'_, RecentState> {
        self.advance_traffic(self.env.clock.monotonic());
        self.recent.state()
    }

    /// Reads the counters that other parts of the node keep. Returns what this node holds.
    pub(super) async fn collect_counters(&self) -> Inventory {
        let own = RingSurvey(&self.coordinator).inventory().await;
        let evictions = self.facts.evictions();
        self.stats.expired.fetch_max(own.expired, Ordering::Relaxed);
        self.stats
            .evicted
            .fetch_max(evictions.evicted + evictions.followed, Ordering::Relaxed);
        for ((reason, _), counter) in DENIAL_REASONS.iter().zip(&self.stats.denied) {
            counter.fetch_max(self.denials.count(reason), Ordering::Relaxed);
        }
        own
    }

    pub(super) async fn ring_keys(&self, own: &Inventory) -> Arc<RingKeys> {
        let is_valid = |last: &RingKeys| !last.is_outdated(&self.coordinator);
        let survey = RingSurvey(&self.coordinator);
        let count = Box::pin(survey.ring_keys(own));
        self.surveys
            .keys
            .get(&*self.env.clock, self.survey_interval(), is_valid, count)
            .await
    }

    /// Counts the keys again if only this node's writes have outdated the last count. Some clients send `INFO` on each of their short
    /// connections, and the next one then need not wait.
    pub(crate) async fn recount_after_writes(&self) {
        let keys = &self.surveys.keys;
        if !keys.is_busy()
            && keys
                .last()
                .is_some_and(|last| last.is_overtaken(&self.coordinator))
        {
            self.ring_keys(&self.collect_counters().await).await;
        }
    }

    /// For `OBJECT FREQ`: a logarithmic count of a key's recent requests on all nodes, up to 255. 0 if there were few.
    pub(crate) async fn key_frequency(&self, database: Database, key: &[u8]) -> u8 {
        let survey = async {
            let mut replies =
                RingSurvey(&self.coordinator).survey::<Vec<(u64, f64)>>(SurveyTopic::Frequencies);
            let mut all = BTreeMap::new();
            while let Some((_, report)) = replies.next().await {
                for (hash, requests) in report.into_iter().flatten() {
                    *all.entry(hash).or_default() += requests;
                }
            }
            all
        };
        let others = self
            .surveys
            .frequencies
            .get(&*self.env.clock, self.survey_interval(), |_| true, survey)
            .await;
        let hash = KeyLabel::hash_of(database, key);
        let requests =
            self.present_traffic().sketch.requests(hash) + others.get(&hash).unwrap_or(&0.0);
        (STEPS_PER_DOUBLING * (requests / FEW_REQUESTS).log2()) as u8
    }

    /// How long the result of a survey is reused. The interval grows with the ring, so that the number of surveys that
    /// each node answers does not.
    fn survey_interval(&self) -> Duration {
        Duration::from_millis(INTERVAL_MS_PER_NODE * self.coordinator.view().members().len() as u64)
    }
}

impl TrafficSource for Shared {
    fn traffic(&self) -> NodeTraffic {
        let recent = self.present_traffic();
        NodeTraffic {
            clients: self.stats.connections_open.load(Ordering::Relaxed),
            commands: recent.commands_per_second(),
            hit_ratio: recent.hit_ratio(),
            // A key can be among the hottest of the ring without being so on each node.
            hottest: recent.sketch.hottest(2 * TOP_KEYS),
        }
    }

    fn frequencies(&self) -> Vec<(u64, f64)> {
        self.present_traffic().sketch.frequencies()
    }

    fn holding(&self) -> Holding {
        self.own_holding()
    }

    fn addresses(&self) -> Option<ClientAddresses> {
        self.public_addresses()
    }

    fn named_clients(&self) -> Vec<NamedClient> {
        self.clients.named(self.facts.name(), self.env.clock.wall())
    }
}

const INTERVAL_MS_PER_NODE: u64 = 20;
/// The number of recent requests up to which a key's frequency is 0. Eviction's own count tells such keys apart.
const FEW_REQUESTS: f64 = 4.0;
/// How much a key's frequency grows when its requests double. 255 then stands for about two hundred million requests.
const STEPS_PER_DOUBLING: f64 = 10.0;

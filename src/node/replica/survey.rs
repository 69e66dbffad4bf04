//! What this node reports in surveys. Nothing here runs unless somebody asks.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde_bytes::ByteBuf;

use super::Replica;
use quorate_core::model::{Flushes, Millis, NodeTag, PartitionKeys};
use quorate_core::ring::View;
use quorate_core::wire::{ClientAddresses, NamedClient, NodeTraffic};
use quorate_env::{Clock, Rationed, Tasks};
use quorate_store::{Inventory, Store};

/// Knows what the Redis clients of this node do.
pub trait TrafficSource: Debug + Send + Sync {
    /// The clients' present rates and hottest keys.
    fn traffic(&self) -> NodeTraffic;

    /// The hashes of the clients' hot keys, each with its recent requests.
    fn frequencies(&self) -> Vec<(u64, f64)>;

    /// What may have become of the keys that the clients have written to the node.
    fn holding(&self) -> Holding;

    /// Where clients reach the node. `None`: the node is not offered to the clients of other nodes.
    fn addresses(&self) -> Option<ClientAddresses>;

    /// The node's clients that have a name, up to a limit.
    fn named_clients(&self) -> Vec<NamedClient>;
}

/// The facts from which others see whether a member has lost keys.
#[derive(Debug, Clone, Copy)]
pub struct Holding {
    /// How many keys the member has evicted since its start.
    pub evicted: u64,
    /// A number that differs with each start.
    pub start: u64,
    /// Whether none of its partitions is syncing.
    pub is_complete: bool,
}

/// Encoded reports, each with its node.
pub type SurveyReports = Vec<(NodeTag, ByteBuf)>;

/// The sources of this node's reports.
#[derive(Debug, Default)]
pub struct SurveySources {
    /// Set when the RESP server has started.
    pub traffic: OnceLock<Weak<dyn TrafficSource>>,
    /// Wakes the publisher when [`Self::addresses`] may have changed.
    pub addresses_changed: tokio::sync::Notify,
    scans: Rationed<Scan>,
}

impl SurveySources {
    /// See [`TrafficSource::addresses`].
    #[must_use]
    pub fn addresses(&self) -> Option<ClientAddresses> {
        self.traffic.get()?.upgrade()?.addresses()
    }
}

#[derive(Debug, Default)]
struct Scan {
    inventory: Arc<Inventory>,
    begun: Millis,
    /// The flushes that were known, and the partitions that were complete. A change of either outdates the scan.
    basis: (Flushes, Vec<u8>),
}

impl Replica {
    /// How many keys the store holds.
    pub fn inventory(&self, wall: Millis) -> BoxFuture<'_, Inventory> {
        Box::pin(async move {
            self.await_new_terms().await;
            self.go_through_groups(wall, Store::take_inventory).await
        })
    }

    pub(super) async fn go_through_groups(
        &self,
        wall: Millis,
        visit: fn(&Store, u16, Millis, &mut Inventory),
    ) -> Inventory {
        let mut inventory = Inventory::default();
        let mut yielded_at = 0;
        for group in 0..self.store.groups() {
            visit(
                &self.store,
                group,
                self.clock.read(wall).millis(),
                &mut inventory,
            );
            if inventory.records >= yielded_at + RECORDS_PER_TURN {
                yielded_at = inventory.records;
                tokio::task::yield_now().await;
            }
        }
        inventory
    }

    /// The largest keys in the store. Frequent callers share a scan, and nobody waits for the scan of a large store if
    /// there is a recent one.
    pub fn largest<'f>(
        self: &'f Arc<Self>,
        clock: &'f Arc<dyn Clock>,
        tasks: &'f Tasks,
    ) -> BoxFuture<'f, Arc<Inventory>> {
        Box::pin(async move {
            let replica = Arc::clone(self);
            let own_clock = Arc::clone(clock);
            let scanning = async move { replica.scan_if_due(&*own_clock).await };
            let recent = self.survey.scans.last().filter(|last| {
                last.inventory.records.min(self.store.keys()) > AWAITED_RECORDS_MAX
                    && clock.wall() < last.begun.saturating_add(AGE_MAX)
                    && last.basis == self.scan_basis()
            });
            let Some(recent) = recent else {
                return scanning.await;
            };
            if !self.survey.scans.is_busy() {
                tasks.spawn(async move { drop(scanning.await) });
            }
            Arc::clone(&recent.inventory)
        })
    }

    /// For a caller that cannot wait: the inventory of as many partitions as can be counted in a few milliseconds.
    #[must_use]
    pub(crate) fn partial_inventory(&self, wall: Millis) -> Inventory {
        let now = self.clock.read(wall).millis();
        let mut inventory = Inventory::default();
        for group in 0..self.store.groups() {
            if inventory.records < PARTIAL_RECORDS {
                self.store.take_inventory(group, now, &mut inventory);
            }
        }
        inventory
    }

    /// The partitions of an inventory of which this node, with this tag, is a complete home.
    pub fn complete_keys<'a>(
        &self,
        inventory: &'a Inventory,
        view: &View,
        own: NodeTag,
    ) -> impl Iterator<Item = &'a PartitionKeys> {
        let all = inventory.partitions.iter();
        all.filter(move |keys| {
            view.homes(keys.partition).contains(&own) && self.is_complete(keys.partition)
        })
    }

    /// Like [`Self::complete_keys`], but partitions with the same homes are added up under the first of them, and come with their number.
    /// They are left out unless all of them are complete.
    #[must_use]
    pub fn key_sums(
        &self,
        inventory: &Inventory,
        view: &View,
        own: NodeTag,
    ) -> Vec<(PartitionKeys, u32)> {
        let mut sums = BTreeMap::<u64, (PartitionKeys, u32, bool)>::new();
        for keys in &inventory.partitions {
            let homes = view.homes(keys.partition);
            if !homes.contains(&own) {
                continue;
            }
            let first = || PartitionKeys {
                partition: keys.partition,
                databases: Vec::new(),
            };
            // Tags are hashes.
            let id = homes
                .iter()
                .fold(0, |id: u64, home| id.wrapping_add(home.0));
            let (sum, count, is_complete) = sums.entry(id).or_insert_with(|| (first(), 0, true));
            sum.add(keys);
            *count += 1;
            *is_complete &= self.is_complete(keys.partition);
        }
        let sums = sums.into_values();
        sums.filter_map(|(sum, count, is_complete)| is_complete.then_some((sum, count)))
            .collect()
    }

    async fn scan_if_due(&self, clock: &dyn Clock) -> Arc<Inventory> {
        let records = self.store.keys() + self.store.tombstones();
        let interval = INTERVAL_MIN + Duration::from_micros(records * INTERVAL_US_PER_RECORD);
        let scan = async {
            let begun = clock.wall();
            let basis = self.scan_basis();
            self.await_new_terms().await;
            let inventory = Arc::new(self.go_through_groups(begun, Store::find_largest).await);
            Scan {
                inventory,
                begun,
                basis,
            }
        };
        let is_valid = |last: &Scan| last.basis == self.scan_basis();
        let scan = self
            .survey
            .scans
            .get(clock, interval, is_valid, Box::pin(scan))
            .await;
        Arc::clone(&scan.inventory)
    }

    fn scan_basis(&self) -> (Flushes, Vec<u8>) {
        (self.store.flushes.all(), self.complete_bits())
    }
}

/// The time between scans grows with their cost, so that constant polling takes a small, fixed part of one processor.
const INTERVAL_US_PER_RECORD: u64 = 2;
const INTERVAL_MIN: Duration = Duration::from_millis(10);
/// A survey must not wait for a longer scan.
const AWAITED_RECORDS_MAX: u64 = 2_000_000;
/// Longer than the usual intervals between scrapes.
const AGE_MAX: Duration = Duration::from_secs(150);
const PARTIAL_RECORDS: u64 = 50_000;
const RECORDS_PER_TURN: u64 = 2_000;

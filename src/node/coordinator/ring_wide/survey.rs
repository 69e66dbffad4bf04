//! Collects statistics from the nodes of the ring.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use crate::model::{Database, KeyCounts, NodeTag, PartitionKeys};
use crate::node::coordinator::Coordinator;
use crate::node::peers::call::Collector;
use crate::node::replica::survey::TrafficSource;
use crate::store::Inventory;
use crate::wire::{Answer, FrameReader, Operation, SurveyTopic};

/// The live keys of the ring. Each partition is counted on one of its homes.
#[derive(Debug, Default)]
pub struct RingKeys {
    counts: [KeyCounts; Database::COUNT],
    is_counted: Vec<bool>,
    counted: usize,
    flushes: Option<Bytes>,
}

impl RingKeys {
    /// The keys of each database. Keys are spread evenly, so partitions that no home has reported are estimated from the
    /// others. `None`: no partition was reported.
    #[must_use]
    pub fn databases(&self) -> Option<[KeyCounts; Database::COUNT]> {
        let scaled = |count: u64| {
            let whole = u128::from(count) * self.is_counted.len() as u128 / self.counted as u128;
            u64::try_from(whole).unwrap_or(u64::MAX)
        };
        (self.counted > 0).then(|| {
            self.counts.map(|counts| KeyCounts {
                keys: scaled(counts.keys),
                expires: scaled(counts.expires),
                ttl_ms: scaled(counts.ttl_ms),
            })
        })
    }

    /// Whether a database was flushed since they were counted.
    #[must_use]
    pub fn is_outdated(&self, coordinator: &Coordinator) -> bool {
        self.flushes != coordinator.own_flushes()
    }

    const fn is_whole(&self) -> bool {
        self.counted == self.is_counted.len()
    }

    fn add(&mut self, keys: &PartitionKeys) {
        let Some(is_counted @ false) = self.is_counted.get_mut(usize::from(keys.partition.0))
        else {
            return;
        };
        *is_counted = true;
        self.counted += 1;
        for (database, counts) in &keys.databases {
            if let Some(sum) = self.counts.get_mut(*database) {
                sum.add(*counts);
            }
        }
    }
}

impl Coordinator {
    /// Sets what answers the surveys of other nodes about this node's clients. Only the first source is used.
    pub fn report_traffic(&self, source: &Arc<dyn TrafficSource>) {
        if let Some(replica) = self.node().replica() {
            replica
                .survey
                .traffic
                .get_or_init(|| Arc::downgrade(source));
        }
    }

    /// Asks the other reachable nodes that know surveys. The receiver ends when all have replied, or after two seconds at
    /// the latest.
    #[must_use]
    pub fn survey<T>(&self, topic: SurveyTopic) -> mpsc::Receiver<(NodeTag, Option<T>)>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let (node, view) = (self.node(), self.view());
        let now = node.env.clock.now();
        let mut operations = node.frame(now.wall);
        operations.push(&Operation::Survey(topic));
        let (collector, replies) = Collector::new(view.members().len(), |response| {
            Ok(match response.answers.read()? {
                Answer::Survey(report) => Some(FrameReader::new(report).read()?),
                _ => None,
            })
        });
        let deadline = now.monotonic + node.timeout.min(WAIT_MAX);
        let is_about_records = matches!(topic, SurveyTopic::Keyspace | SurveyTopic::Largest);
        for member in view.members() {
            if member.reachable
                && member.tag != node.self_tag
                && (!is_about_records || view.homes_held(member.tag) > 0)
            {
                collector.call(&node.transport, member.tag, &operations, deadline);
            }
        }
        replies
    }

    /// What this node holds.
    pub async fn inventory(&self) -> Arc<Inventory> {
        let env = &self.node().env;
        match &self.node().service {
            Some(service) => service.replica.inventory(&env.clock, &env.tasks).await,
            None => Arc::default(),
        }
    }

    /// Counts the keys of the ring. Other nodes are asked only if `own` lacks partitions, and awaited only until none is
    /// missing.
    pub async fn ring_keys(&self, own: &Inventory) -> RingKeys {
        let mut keys = self.own_keys(own);
        if !keys.is_whole() {
            let mut replies = self.survey::<Vec<PartitionKeys>>(SurveyTopic::Keyspace);
            while !keys.is_whole()
                && let Some((_, report)) = replies.recv().await
            {
                report.iter().flatten().for_each(|of| keys.add(of));
            }
        }
        keys
    }

    /// For a caller that cannot wait: the keys of the ring, judged by some of this node's partitions.
    #[must_use]
    pub fn ring_keys_at_once(&self) -> RingKeys {
        let (replica, wall) = (self.node().replica(), self.node().env.clock.wall());
        self.own_keys(
            &replica
                .map(|own| own.partial_inventory(wall))
                .unwrap_or_default(),
        )
    }

    fn own_keys(&self, own: &Inventory) -> RingKeys {
        let (node, view) = (self.node(), self.view());
        let mut keys = RingKeys {
            is_counted: vec![false; view.params().partitions.count() as usize],
            flushes: self.own_flushes(),
            ..RingKeys::default()
        };
        if let Some(replica) = node.replica().filter(|_| !node.is_barred()) {
            replica
                .complete_keys(own, &view, node.self_tag)
                .for_each(|of| keys.add(of));
        }
        keys
    }

    fn own_flushes(&self) -> Option<Bytes> {
        self.node().flushes.encoded()
    }
}

/// Well below the time for which commands wait on the admin socket.
const WAIT_MAX: Duration = Duration::from_secs(2);

//! Collects statistics from the nodes of the ring.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt, stream};
use serde::de::DeserializeOwned;
use serde_bytes::ByteBuf;
use tokio::time::Instant;

use crate::calls::collector::Collector;
use crate::coordinator::Coordinator;
use crate::drivers::pubsub::Respondents;
use crate::replica::survey::TrafficSource;
use quorate_core::model::{Database, KeyCounts, NodeTag, PartitionKeys};
use quorate_core::wire::{Answer, FrameReader, Operation, SurveyTopic, call};
use quorate_store::Inventory;

/// The live keys of the ring. Each partition is counted on one of its homes.
#[derive(Debug, Default)]
pub struct RingKeys {
    counts: [KeyCounts; Database::COUNT],
    is_counted: Vec<bool>,
    counted: usize,
    flushes: Option<Bytes>,
    /// If other nodes were asked: when, and how far this node's writes were by then.
    asked: Option<(Instant, u64)>,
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
        self.flushes != RingSurvey(coordinator).own_flushes()
    }

    /// Whether other nodes need not be asked again for a rough count: they were within a second, and this node has not written since.
    #[must_use]
    pub fn is_recent(&self, coordinator: &Coordinator) -> bool {
        self.has_writes_since(coordinator) == Some(false) && !self.is_outdated(coordinator)
    }

    /// Whether the count would be [recent](Self::is_recent) if this node had not written since.
    #[must_use]
    pub fn is_overtaken(&self, coordinator: &Coordinator) -> bool {
        self.has_writes_since(coordinator) == Some(true)
    }

    /// `None`: no other node was asked within a second.
    fn has_writes_since(&self, coordinator: &Coordinator) -> Option<bool> {
        let (at, writes) = self.asked?;
        let now = coordinator.node().env.clock.monotonic();
        (now < at + RECENT_FOR).then(|| writes != coordinator.writes_ended())
    }

    const fn is_whole(&self) -> bool {
        self.counted >= self.is_counted.len()
    }

    /// Adds the keys of so many partitions, unless that was done already.
    fn add(&mut self, keys: &PartitionKeys, partitions: u32) {
        let Some(is_counted @ false) = self.is_counted.get_mut(usize::from(keys.partition.0))
        else {
            return;
        };
        *is_counted = true;
        self.counted += partitions as usize;
        for (database, counts) in &keys.databases {
            if let Some(sum) = self.counts.get_mut(*database) {
                sum.add(*counts);
            }
        }
    }
}

/// Asks the nodes of a coordinator's ring for their statistics.
#[derive(Debug, Clone, Copy)]
pub struct RingSurvey<'a>(pub &'a Coordinator);

impl RingSurvey<'_> {
    /// Sets what answers the surveys of other nodes about this node's clients. Only the first source is used.
    pub fn report_traffic(&self, source: &Arc<dyn TrafficSource>) {
        if let Some(replica) = self.0.node().replica() {
            replica
                .survey
                .traffic
                .get_or_init(|| Arc::downgrade(source));
        }
    }

    /// Asks the other nodes. The stream ends when all have replied, or after two seconds at the latest.
    pub fn survey<T: DeserializeOwned>(
        &self,
        topic: SurveyTopic,
    ) -> impl Stream<Item = (NodeTag, Option<T>)> + Unpin + use<T> {
        self.encoded_survey(Respondents::Others, topic)
            .map(|(node, report)| (node, FrameReader::new(&report).read_own().ok()))
    }

    /// Like [`Self::survey`], but asks the nodes in `whom`, and does not decode their reports.
    pub fn encoded_survey(
        &self,
        whom: Respondents,
        topic: SurveyTopic,
    ) -> impl Stream<Item = (NodeTag, ByteBuf)> + Unpin + use<> {
        let node = self.0.node();
        let view = self.0.view();
        let inquiry = self
            .0
            .broadcast()
            .inquiry(whom, &Operation::Survey(call::Survey { topic }));
        let mut frames = inquiry.to_peers;
        frames.push(inquiry.to_proxies);
        if !topic.is_about_clients() {
            frames.truncate(1);
            frames[0]
                .0
                .retain(|peer| view.is_reachable(*peer) && view.homes_held(*peer) > 0);
        }
        let (collector, mut replies) =
            Collector::new(frames.iter().map(|(to, _)| to.len()).sum(), |response| {
                let answer: Answer<'_> = response.answers.read()?;
                if let Ok(call::Gathered::Surveys { reports }) =
                    answer.reply_to::<call::Gather<'_>>()
                {
                    return FrameReader::new(reports).read_own();
                }
                let own = answer.reply_to::<call::Survey>().ok();
                Ok(Vec::from_iter(
                    own.map(|own| (None, ByteBuf::from(own.encoded.to_vec()))),
                ))
            });
        // A proxy that has asked must get the reports before it gives up.
        let wait = node.timeout.min(WAIT_MAX) / if whom == Respondents::Others { 1 } else { 2 };
        let deadline = node.env.clock.monotonic() + wait;
        for (receivers, frame) in frames {
            for to in receivers {
                collector.call(node, to, &frame, deadline);
            }
        }
        stream::poll_fn(move |context| replies.poll_recv(context)).flat_map(|(from, reports)| {
            stream::iter(reports).map(move |(node, report)| (node.unwrap_or(from), report))
        })
    }

    /// How many keys this node holds.
    pub fn inventory(&self) -> BoxFuture<'_, Inventory> {
        Box::pin(async move {
            match self.0.node().replica() {
                Some(replica) => replica.inventory(self.0.node().env.clock.wall()).await,
                None => Inventory::default(),
            }
        })
    }

    /// The largest keys that this node holds.
    pub fn largest(&self) -> BoxFuture<'_, Arc<Inventory>> {
        Box::pin(async move {
            let env = &self.0.node().env;
            match &self.0.node().service {
                Some(service) => service.replica.largest(&env.clock, &env.tasks).await,
                None => Arc::default(),
            }
        })
    }

    /// Counts the keys of the ring. Other nodes are asked only if `own` lacks partitions, and awaited only until none is
    /// missing.
    pub fn ring_keys<'f>(&'f self, own: &'f Inventory) -> BoxFuture<'f, RingKeys> {
        Box::pin(async move {
            let mut keys = self.own_keys(own);
            if !keys.is_whole() {
                keys.asked = Some((self.0.node().env.clock.monotonic(), self.0.writes_ended()));
                if let Some(summed) = self.summed_keys(own, &keys).await {
                    return summed;
                }
                let mut replies = self.survey::<Vec<PartitionKeys>>(SurveyTopic::Keyspace);
                while !keys.is_whole()
                    && let Some((_, report)) = replies.next().await
                {
                    report
                        .iter()
                        .flatten()
                        .for_each(|counted| keys.add(counted, 1));
                }
            }
            keys
        })
    }

    /// Counts with short reports, which is possible while all nodes have the same ring. `begun` has this node's keys.
    async fn summed_keys(&self, own: &Inventory, begun: &RingKeys) -> Option<RingKeys> {
        let node = self.0.node();
        let view = self.0.view();
        view.is_whole().then_some(())?;
        let mut keys = RingKeys {
            is_counted: vec![false; begun.is_counted.len()],
            flushes: begun.flushes.clone(),
            asked: begun.asked,
            ..RingKeys::default()
        };
        let mut replies = self.survey::<(u64, Vec<(PartitionKeys, u32)>)>(SurveyTopic::KeySums);
        let replica = node.replica().filter(|_| !node.withholds_counts());
        let mut sums =
            replica.map_or_default(|replica| replica.key_sums(own, &view, node.self_tag));
        loop {
            sums.iter()
                .for_each(|(sum, partitions)| keys.add(sum, *partitions));
            if keys.is_whole() {
                return Some(keys);
            }
            let report = replies.next().await?.1;
            let of_this_ring = report.filter(|(ring, _)| *ring == view.version());
            sums = of_this_ring.map_or_default(|(_, sums)| sums);
        }
    }

    /// For a caller that cannot wait: the keys of the ring, judged by some of this node's partitions.
    #[must_use]
    pub fn ring_keys_at_once(&self) -> RingKeys {
        let replica = self.0.node().replica();
        let wall = self.0.node().env.clock.wall();
        self.own_keys(&replica.map_or_default(|own| own.partial_inventory(wall)))
    }

    fn own_keys(&self, own: &Inventory) -> RingKeys {
        let node = self.0.node();
        let view = self.0.view();
        let mut keys = RingKeys {
            is_counted: vec![false; view.params().partitions.count() as usize],
            flushes: self.own_flushes(),
            ..RingKeys::default()
        };
        if let Some(replica) = node.replica().filter(|_| !node.withholds_counts()) {
            replica
                .complete_keys(own, &view, node.self_tag)
                .for_each(|counted| keys.add(counted, 1));
        }
        keys
    }

    fn own_flushes(&self) -> Option<Bytes> {
        self.0.node().flushes.encoded()
    }
}

/// Well below the time for which commands wait on the admin socket.
const WAIT_MAX: Duration = Duration::from_secs(2);
const RECENT_FOR: Duration = Duration::from_secs(1);

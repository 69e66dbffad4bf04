//! How many bytes it takes to copy each partition, for the plan of a change of the ring.
//!
//! A node measures the partitions that it holds. For the others it lists the keys on their sources, as `SCAN` does: nodes
//! of all versions answer that, and with the length of each value.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use serde_bytes::Bytes as ByteSlice;

use quorate_core::model::{Database, Expiry, PartitionId, RecordRef, Summary};
use quorate_core::wire::{KeyQuery, KeysRequest, ListedKeys, WireRecord, encode_to};
use quorate_env::give_way;

use quorate_store::Store;

/// The sizes of some partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CopySizes {
    /// The bytes of each partition's [pages](crate::sync::record_pages), before compression.
    pub(crate) sent: BTreeMap<PartitionId, u64>,
    /// The bytes that all records of the measured partitions take in the store.
    pub(crate) stored: u64,
    /// As `sent`, for partitions whose keys other nodes have listed.
    listed: BTreeMap<PartitionId, u64>,
}

/// Listing ends after this time. The command waits for five seconds, and measuring may take one of them.
pub(crate) const LISTING_MAX: Duration = Duration::from_secs(2);

impl CopySizes {
    /// Measures the partitions that a store holds, or as many of them as it can in about a second. It reads no values, but it
    /// must not run on a thread that serves requests.
    #[must_use]
    pub(crate) fn measure(store: &Store, is_held: impl Fn(PartitionId) -> bool) -> Self {
        let mut sizes = Self::default();
        let mut records = 0;
        for group in 0..store.groups() {
            if records >= RECORDS_MAX {
                break;
            }
            give_way();
            let held = Store::partitions_of(group).filter(|partition| is_held(*partition));
            let mut sent: BTreeMap<_, _> = held.map(|partition| (partition, Length(0))).collect();
            store.sizes(group, |sized| {
                records += 1;
                if let Some(length) = sent.get_mut(&sized.partition) {
                    length.add(sized.key, sized.record, sized.collection_bytes);
                    sizes.stored += sized.stored_bytes;
                }
            });
            let sent = sent
                .into_iter()
                .map(|(partition, length)| (partition, length.0));
            sizes.sent.extend(sent);
        }
        sizes
    }

    /// Adds the sizes of partitions that another node holds. `request` gets its keys, and must fail once the time is up.
    /// Partitions that were not listed to their end stay unknown.
    pub(crate) async fn list<F: Future<Output = Option<ListedKeys>>>(
        &mut self,
        mut partitions: Vec<PartitionId>,
        request: impl Fn(&KeysRequest) -> F,
    ) {
        partitions.sort_unstable();
        for some in partitions.chunks(PARTITIONS_AT_ONCE) {
            let mut lengths = Vec::from_iter(some.iter().map(|_| Length(0)));
            let first = |database: Database| KeysRequest {
                query: KeyQuery {
                    database: database.number(),
                    ..KeyQuery::default()
                },
                partitions: some.to_vec(),
                from: 0,
                count: usize::MAX,
            };
            let mut unfinished = Vec::from_iter(Database::all().map(first));
            while !unfinished.is_empty() {
                let replies = join_all(unfinished.iter().map(&request)).await;
                for (wanted, listed) in unfinished.iter_mut().zip(replies) {
                    let left = wanted.partitions.len();
                    let Some(listed) = listed.filter(|listed| (1..=left).contains(&listed.covered))
                    else {
                        return;
                    };
                    for (place, key, summary) in &listed.keys {
                        if let Some(length) = lengths[some.len() - left..].get_mut(*place) {
                            length.add_summary(key, summary);
                        }
                    }
                    wanted
                        .partitions
                        .drain(..listed.covered - usize::from(listed.until.is_some()));
                    wanted.from = listed.until.map_or_default(|until| until.saturating_add(1));
                }
                unfinished.retain(|wanted| !wanted.partitions.is_empty());
            }
            self.listed.extend(
                some.iter()
                    .copied()
                    .zip(lengths.iter().map(|length| length.0)),
            );
        }
    }

    /// Whether a partition was measured or listed.
    pub(crate) fn is_known(&self, partition: PartitionId) -> bool {
        self.sent.contains_key(&partition) || self.listed.contains_key(&partition)
    }

    /// The bytes of any partition, if `partitions` of them take `stored_each` in a store on average. One that is not known
    /// gets the average of those that this node has not measured.
    pub(super) fn of_each(&self, partitions: u32, stored_each: f64) -> impl Fn(PartitionId) -> f64 {
        let partitions = f64::from(partitions);
        let stored = self.stored as f64;
        let sent_per_stored = match self.stored {
            0 => 1.0,
            _ => self.sent.values().sum::<u64>() as f64 / stored,
        };
        let rest = (partitions * stored_each - stored).max(0.0) * sent_per_stored;
        let usual = rest / (partitions - self.sent.len() as f64).max(1.0);
        move |partition| {
            let known = self
                .sent
                .get(&partition)
                .or_else(|| self.listed.get(&partition));
            known.map_or(usual, |sent| *sent as f64)
        }
    }
}

/// Counts the bytes that are written to it.
struct Length(u64);

impl Length {
    /// Adds a record of a page. `left_out`: the length of its value, if that is empty in `record`.
    fn add(&mut self, key: &[u8], record: RecordRef<'_>, left_out: u64) {
        self.0 = self.0.max(PAGE_END_BYTES).saturating_add(left_out);
        encode_to(&(ByteSlice::new(key), WireRecord::from(record)), self);
    }

    fn add_summary(&mut self, key: &[u8], summary: &Summary) {
        let record = RecordRef {
            version: summary.stamp.value,
            expiry: Expiry {
                version: summary.stamp.expiry,
                at: summary.expires_at,
            },
            value: summary.value_bytes.map(|_| &[][..]),
            kind: summary.kind,
            covers: false,
        };
        self.add(key, record, summary.value_bytes.unwrap_or(0));
    }
}

impl io::Write for Length {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 = self.0.saturating_add(bytes.len() as u64);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// What follows the records of a page: an empty string and a digest.
const PAGE_END_BYTES: u64 = 11;
/// Each takes about 200 ns.
const RECORDS_MAX: u64 = 5_000_000;
/// So few that little is half done when the time is up.
const PARTITIONS_AT_ONCE: usize = 32;

#[cfg(test)]
mod tests {
    use std::future::ready;

    use bytes::Bytes;

    use super::*;
    use quorate_core::model::{Kind, Stamp};

    /// Lists partitions 0 to 2 on a node that answers so many requests, each for a part of one partition. Partitions 0 and 2 have a
    /// value of 200 bytes in each of two databases.
    async fn listed(replies: usize) -> Vec<(u16, u64)> {
        let summary = Summary {
            stamp: Stamp::default(),
            expires_at: None,
            value_bytes: Some(200),
            kind: Kind::String,
        };
        let mut sizes = CopySizes::default();
        let left = std::cell::RefCell::new(0..replies);
        let request = |wanted: &KeysRequest| {
            let has_key =
                wanted.query.database % 8 == 1 && wanted.partitions[0].0 != 1 && wanted.from == 0;
            let listed = ListedKeys {
                keys: Vec::from_iter(has_key.then(|| (0, Bytes::from_static(b"key"), summary))),
                covered: 1,
                until: has_key.then_some(7),
            };
            ready(left.borrow_mut().next().map(|_| listed))
        };
        sizes.list([0, 1, 2].map(PartitionId).into(), request).await;
        sizes
            .listed
            .iter()
            .map(|(partition, sent)| (partition.0, *sent))
            .collect()
    }

    #[tokio::test]
    async fn only_partitions_that_a_node_lists_to_their_end_are_known() {
        let stamp = Stamp::default();
        let record = RecordRef {
            version: stamp.value,
            expiry: Expiry {
                version: stamp.expiry,
                at: None,
            },
            value: Some(&[0; 200]),
            kind: Kind::String,
            covers: false,
        };
        let mut two = Length(0);
        two.add(b"key", record, 0);
        two.add(b"key", record, 0);
        let requests = 3 * Database::all().count() + 4;
        assert_eq!(listed(requests).await, [(0, two.0), (1, 0), (2, two.0)]);
        assert_eq!(listed(requests - 1).await, []);
    }

    #[test]
    fn partitions_that_are_not_known_get_the_average_of_the_rest() {
        let sizes = CopySizes {
            sent: [(PartitionId(0), 1_400), (PartitionId(1), 0)].into(),
            stored: 700,
            listed: [(PartitionId(3), 450)].into(),
        };
        let bytes_of = sizes.of_each(4, 250.0);
        let all = [0, 1, 2, 3].map(|number| bytes_of(PartitionId(number)).to_string());
        assert_eq!(all, ["1400", "0", "300", "450"]);
    }
}

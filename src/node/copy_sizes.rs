//! How many bytes it takes to copy each partition, for the plan of a change of the ring.

use std::collections::BTreeMap;
use std::io;

use serde_bytes::Bytes as ByteSlice;

use crate::env::give_way;
use crate::model::PartitionId;
use crate::store::Store;
use crate::wire::{WireRecord, encode_to};

/// The sizes of some partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopySizes {
    /// The bytes of their [pages](super::record_pages), before compression.
    pub(super) sent: BTreeMap<PartitionId, u64>,
    /// The bytes of all their records in the store.
    pub(super) stored: u64,
}

impl CopySizes {
    /// Measures the partitions that a store holds, or as many of them as it can in about a second. It reads no values, but it
    /// must not run on a thread that serves requests.
    #[must_use]
    pub fn measure(store: &Store, is_held: impl Fn(PartitionId) -> bool) -> Self {
        let (mut sizes, mut records) = (Self::default(), 0);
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
                    let record = (ByteSlice::new(sized.key), WireRecord::from(sized.record));
                    length.0 = length.0.max(PAGE_END_BYTES) + sized.collection_bytes;
                    encode_to(&record, length);
                    sizes.stored += sized.stored_bytes;
                }
            });
            let sent = sent.into_iter().map(|(of, length)| (of, length.0));
            sizes.sent.extend(sent);
        }
        sizes
    }

    /// The bytes of any partition, if `partitions` of them take `stored_each` in a store on average. Those that were not
    /// measured share the rest equally.
    #[expect(clippy::cast_precision_loss, reason = "an estimate")]
    pub(super) fn of_each(&self, partitions: u32, stored_each: f64) -> impl Fn(PartitionId) -> f64 {
        let (partitions, stored) = (f64::from(partitions), self.stored as f64);
        let sent_per_stored = match self.stored {
            0 => 1.0,
            _ => self.sent.values().sum::<u64>() as f64 / stored,
        };
        let rest = (partitions * stored_each - stored).max(0.0) * sent_per_stored;
        let usual = rest / (partitions - self.sent.len() as f64).max(1.0);
        move |partition| self.sent.get(&partition).map_or(usual, |sent| *sent as f64)
    }
}

/// Counts the bytes that are written to it.
struct Length(u64);

impl io::Write for Length {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_that_were_not_measured_share_the_rest() {
        let sizes = CopySizes {
            sent: [(PartitionId(0), 1_400), (PartitionId(1), 0)].into(),
            stored: 700,
        };
        let bytes_of = sizes.of_each(4, 250.0);
        let all = [0, 1, 2, 3].map(|number| bytes_of(PartitionId(number)).to_string());
        assert_eq!(all, ["1400", "0", "300", "300"]);
    }
}

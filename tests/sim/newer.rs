//! An eviction never drops a newer version than it names. Clients cannot check this: for them, any value may be missing.

use std::sync::Arc;

use bytes::Bytes;
use quorate::model::{PartitionId, Version};
use quorate::store::Store;
use quorate::wire::{Operation, from_wire};

use crate::broken::parse;
use crate::cluster::PARTITIONS;

/// The records of a home that are newer than all evictions in a request.
pub(crate) struct Newer {
    store: Arc<Store>,
    than: Version,
    count: usize,
}

impl Newer {
    /// Counts them before the request is served. `None`: it has other operations too, which may change records.
    pub(crate) fn before(request: &Bytes, store: Arc<Store>) -> Option<Self> {
        let mut than = None;
        for operation in parse(request).1 {
            let Operation::Evict(eviction) = operation else {
                return None;
            };
            than = than.max(Some(from_wire(eviction.up_to)));
        }
        Some(Self {
            than: than?,
            count: count(&store, than?),
            store,
        })
    }

    /// How many of them are gone.
    pub(crate) fn dropped(&self) -> usize {
        self.count - count(&self.store, self.than)
    }
}

fn count(store: &Store, than: Version) -> usize {
    let mut count = 0;
    for partition in (0..).map(PartitionId).take(PARTITIONS as usize) {
        store.scan(partition, None, |_, record| {
            count += usize::from(record.stamp().newest() > than);
            true
        });
    }
    count
}

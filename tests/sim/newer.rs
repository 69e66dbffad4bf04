//! Rules of eviction that are checked at the homes. An eviction never drops a newer version than it names, and nothing at a
//! home with much more memory: clients cannot check this, because for them any value may be missing. And a home takes no
//! write, hint or repair below its floor: clients notice that only if a second home holds the same old value, once in
//! hundreds of seeds.

use std::sync::Arc;

use bytes::Bytes;
use quorate::model::{HashedKey, KeyHasher, PartitionId, RecordRef, Version};
use quorate::ring::Partitions;
use quorate::store::Store;
use quorate::wire::{Operation, call, from_wire};

use crate::broken::parse;
use crate::cluster::PARTITIONS;

/// The records of a home that are newer than all evictions in a request. Those of a much smaller home do not count.
pub(crate) struct Newer {
    store: Arc<Store>,
    than: Version,
    count: usize,
}

impl Newer {
    /// Counts them before the request is served. `None`: it has other operations too, which may change records.
    /// `memory` is the limit of the home.
    pub(crate) fn before(request: &Bytes, store: Arc<Store>, memory: u64) -> Option<Self> {
        let mut than = None;
        for operation in parse(request).1 {
            let Operation::Evict(eviction) = operation else {
                return None;
            };
            let is_of_smaller = (1..=memory / 2).contains(&eviction.memory);
            let up_to = (!is_of_smaller).then(|| from_wire(eviction.up_to));
            than = than.max(Some(up_to.unwrap_or_default()));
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

/// The writes of a request that a home must refuse: it holds nothing of their keys, and has evicted versions as new.
/// Only a repair may name the floor at which a majority held its record.
pub(crate) struct BelowFloor {
    store: Arc<Store>,
    keys: Vec<(Vec<u8>, Version)>,
}

impl BelowFloor {
    /// Finds them before the request is served.
    pub(crate) fn before(request: &Bytes, store: Arc<Store>) -> Self {
        let below = |operation| {
            let (key, record, confirmed_at) = match operation {
                Operation::Write(call::Write { key, record })
                | Operation::WriteOnce(call::WriteOnce { key, record }) => (key, record, None),
                Operation::Restore(call::Restore { key, record, floor }) => {
                    (key, record, Some(from_wire(floor)))
                }
                _ => return None,
            };
            let (hashed, version) = (hashed(key), RecordRef::from(record).version);
            let floor = store.eviction_floor(hashed.partition);
            let is_below = version <= floor && confirmed_at != Some(floor);
            (is_below && store.usage(hashed).is_none()).then(|| (key.to_vec(), version))
        };
        let keys = parse(request).1.into_iter().filter_map(below).collect();
        Self { store, keys }
    }

    /// How many of them the home holds.
    pub(crate) fn taken(&self) -> usize {
        let is_held = |(key, version): &&(Vec<u8>, Version)| {
            let held = self.store.usage(hashed(key));
            held.is_some_and(|held| held.summary.stamp.value == *version)
        };
        self.keys.iter().filter(is_held).count()
    }
}

fn hashed(bytes: &[u8]) -> HashedKey<'_> {
    let hash = KeyHasher::new("sim").hash(bytes);
    let partition = Partitions::new(PARTITIONS)
        .expect("a power of two")
        .of(hash);
    HashedKey {
        bytes,
        hash,
        partition,
    }
}

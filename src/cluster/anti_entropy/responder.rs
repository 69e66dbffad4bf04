//! The responding side of a comparison: it lists the states of this node's records, and sends the records that differ.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use serde_bytes::Bytes as ByteSlice;

use quorate_core::model::{Digest, Epoch, PartitionId, lock};
use quorate_core::wire::call::{self, Call};
use quorate_core::wire::{WireRecord, encode};
use quorate_protocol::STATE_BYTES;
use quorate_store::{States, Store};

/// Serves the comparisons that peers request from this node.
#[derive(Debug)]
pub struct Responder {
    store: Arc<Store>,
    /// The group of the last requested partition: its neighbours are usually requested next.
    neighbours: Mutex<Neighbours>,
}

#[derive(Debug, Default)]
struct Neighbours {
    epoch: Epoch,
    /// Each with the digest of the partition at the time of reading.
    states: BTreeMap<PartitionId, (Digest, States)>,
}

impl Responder {
    /// Responds with the contents of this store.
    #[must_use]
    pub fn new(store: Arc<Store>) -> Self {
        Self {
            store,
            neighbours: Mutex::default(),
        }
    }

    /// A page of states in their order, beginning after `after`.
    ///
    /// The whole group is read at once, and again only for the first page of a partition that has changed. Otherwise, under
    /// writes, each page would cost a pass over the group.
    pub fn states(&self, call: call::States, out: &mut Vec<u8>) {
        // std Mutex: never held across an await.
        let mut neighbours = lock(&self.neighbours);
        let is_usable = |(as_of, _): &(Digest, States)| {
            call.after.is_some() || *as_of == self.store.present(call.partition)
        };
        let known = neighbours.states.get(&call.partition);
        if neighbours.epoch != call.epoch || !known.is_some_and(is_usable) {
            *neighbours = self.read(Store::group(call.partition), call.epoch);
        }
        let states = neighbours.states.get_mut(&call.partition);
        let states = states.map_or_default(|(_, states)| states.as_mut_slice());
        // Linear for later pages, which find them sorted.
        states.sort_unstable();
        let from = states.partition_point(|state| Some(*state) <= call.after);
        let page = &states[from..states.len().min(from + STATES_A_PAGE)];
        let mut bytes = Vec::with_capacity(page.len() * STATE_BYTES);
        for (key, state) in page {
            bytes.extend_from_slice(&key.to_le_bytes());
            bytes.extend_from_slice(&state.to_le_bytes());
        }
        let has_more = from + page.len() < states.len();
        let states = ByteSlice::new(&bytes);
        encode(&call.answer(Ok(call::StatePage { states, has_more })), out);
    }

    /// The records whose key has this hash and that are newer than `than`.
    pub fn fetch(&self, call: call::Fetch, has_stubs: bool, out: &mut Vec<u8>) {
        let call::Fetch {
            partition,
            hash,
            than,
        } = call;
        let mut count = 0;
        let mut page = Vec::new();
        self.store.find(partition, hash, has_stubs, |key, record| {
            // The stamps of mergeable values do not show which one contains the other.
            if record.kind.is_mergeable() || than.is_none_or(|than| record.stamp() > than) {
                encode(&(ByteSlice::new(key), WireRecord::from(record)), &mut page);
                count += 1;
            }
        });
        let records = ByteSlice::new(&page);
        encode(
            &call.answer(Ok(call::Fetched {
                count,
                records,
                next: None,
            })),
            out,
        );
    }

    fn read(&self, group: u16, epoch: Epoch) -> Neighbours {
        // Read the digests before the states, so that a change in between is noticed and causes a new read.
        let as_of: Vec<_> = Store::partitions_of(group)
            .map(|partition| (partition, self.store.present(partition)))
            .collect();
        let mut states = self.store.group_states(group, epoch);
        let states = as_of.into_iter().map(|(partition, as_of)| {
            let states = states.remove(&partition).unwrap_or_default();
            (partition, (as_of, states))
        });
        Neighbours {
            epoch,
            states: states.collect(),
        }
    }
}

/// Pages of 64 kB.
const STATES_A_PAGE: usize = 4_096;

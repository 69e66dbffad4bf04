//! The near cache: values that are kept in the client's process.
//!
//! Every [`POLL_INTERVAL`] the client sends each node the partitions that it has values of, and gets the keys that have
//! changed in them. Each reply renews that node's time limit. A value is served while the time limits of all its homes
//! last, or else for one time limit from its read. So it is never staler than [`STALENESS_MAX`], whatever is cut off.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use hashlink::LinkedHashMap;
use tokio::time::Instant;

use quorate_core::model::{Flushes, KeyHasher, Millis, NodeTag, PartitionId, lock};
use quorate_core::ring::View;
use quorate_env::Now;

#[derive(Debug)]
pub(super) struct NearCache {
    hasher: KeyHasher,
    bytes_max: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The slots by the hash of their key, the least recently used first.
    slots: LinkedHashMap<u64, Slot>,
    bytes: usize,
    /// Counts the slots that were ever made.
    made: u64,
    /// One bit for each partition that was ever read.
    interest: Vec<u8>,
    /// For each partition that was ever read: slots up to this number may have missed a change.
    valid_after: BTreeMap<PartitionId, u64>,
    /// For each node: all its changes before this time are known.
    confirmed: BTreeMap<NodeTag, Instant>,
    flushes: Flushes,
}

/// A slot is made before its key is read, so that a change during the read removes it.
#[derive(Debug)]
struct Slot {
    number: u64,
    /// The version of the ring in which it was made.
    ring: u64,
    cached: Option<Cached>,
}

#[derive(Debug)]
struct Cached {
    key: Bytes,
    value: Option<Bytes>,
    expires_at: Option<Millis>,
    read_at: Instant,
    may_be_stale: bool,
}

/// The permission to fill a slot with what a read returns.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ticket {
    key_hash: u64,
    number: u64,
    read_at: Instant,
    /// Whether the read may have missed a write that no home will report again. If so, replies of the homes do not renew the
    /// time limit of its result.
    pub(super) may_be_stale: bool,
}

/// What a node has replied.
#[derive(Debug)]
pub(super) struct Invalidation {
    /// When the node was asked for its changes. `interest` says for which partitions.
    pub(super) requested_at: Instant,
    pub(super) interest: Vec<u8>,
    /// The hashes of the changed keys. `None`: any key may have changed.
    pub(super) changed: Option<Vec<u64>>,
    pub(super) flushes: Flushes,
}

impl NearCache {
    pub(super) fn new(hasher: KeyHasher, bytes_max: usize) -> Self {
        Self {
            hasher,
            bytes_max,
            state: Mutex::default(),
        }
    }

    /// The value of a key, or its absence. `Err`: it has to be read.
    pub(super) fn get(&self, key: &[u8], view: &View, now: Now) -> Result<Option<Bytes>, Ticket> {
        let key_hash = self.hasher.hash(key);
        let partition = view.params().partitions.of(key_hash);
        let mut state = lock(&self.state);
        let confirmed = view
            .writers(partition)
            .iter()
            .map(|home| state.confirmed.get(home).copied());
        let confirmed_at = confirmed.min().flatten();
        let valid_after = state.register(partition);
        let slot = state.slots.to_back(&key_hash);
        let slot = slot.filter(|slot| slot.ring == view.version() && slot.number > valid_after);
        if let Some(cached) = slot.as_ref().and_then(|slot| slot.cached.as_ref())
            && cached.key == key
            && cached.expires_at.is_none_or(|at| now.wall < at)
            && let confirmed_at = confirmed_at.filter(|_| !cached.may_be_stale)
            && now.monotonic
                < confirmed_at.map_or(cached.read_at, |at| at.max(cached.read_at)) + STALENESS_MAX
        {
            return Ok(cached.value.clone());
        }
        let number = slot.map(|slot| slot.number);
        let number = number.unwrap_or_else(|| {
            state.made += 1;
            let number = state.made;
            let ring = view.version();
            state.put(
                key_hash,
                Slot {
                    number,
                    ring,
                    cached: None,
                },
                self.bytes_max,
            );
            number
        });
        Err(Ticket {
            key_hash,
            number,
            read_at: now.monotonic,
            may_be_stale: false,
        })
    }

    /// Keeps what a read has returned, unless its key has changed since it began.
    pub(super) fn fill(
        &self,
        ticket: Ticket,
        key: Bytes,
        value: Option<&[u8]>,
        expires_at: Option<Millis>,
    ) {
        if value.is_some_and(|value| value.len() > self.bytes_max / VALUE_PART) {
            return;
        }
        let cached = Some(Cached {
            key,
            // Copied: a slice would keep its whole frame in memory.
            value: value.map(Bytes::copy_from_slice),
            expires_at,
            read_at: ticket.read_at,
            may_be_stale: ticket.may_be_stale,
        });
        let mut state = lock(&self.state);
        if let Some(&Slot { number, ring, .. }) = state.slots.get(&ticket.key_hash)
            && number == ticket.number
        {
            state.put(
                ticket.key_hash,
                Slot {
                    number,
                    ring,
                    cached,
                },
                self.bytes_max,
            );
        }
    }

    pub(super) fn forget(&self, key: &[u8]) {
        lock(&self.state).remove(self.hasher.hash(key));
    }

    /// One bit for each partition whose changes matter.
    pub(super) fn interest(&self) -> Vec<u8> {
        lock(&self.state).interest.clone()
    }

    pub(super) fn on_invalidation(&self, node: NodeTag, reply: Invalidation) {
        let state = &mut *lock(&self.state);
        let flushes = state.flushes;
        state.flushes.merge(&reply.flushes);
        let is_all = reply.changed.is_none() || state.flushes != flushes;
        if is_all || reply.interest != state.interest {
            for (partition, valid_after) in &mut state.valid_after {
                let (place, bit) = bit_of(*partition);
                if is_all || reply.interest.get(place).is_none_or(|bits| bits & bit == 0) {
                    *valid_after = state.made;
                }
            }
        }
        for key_hash in reply.changed.into_iter().flatten() {
            state.remove(key_hash);
        }
        state.confirmed.insert(node, reply.requested_at);
    }

    /// A node has left the ring.
    pub(super) fn on_left(&self, node: NodeTag) {
        lock(&self.state).confirmed.remove(&node);
    }
}

impl State {
    /// Adds a partition to those whose changes matter. Returns the number above which its slots are valid.
    fn register(&mut self, partition: PartitionId) -> u64 {
        *self.valid_after.entry(partition).or_insert_with(|| {
            let (place, bit) = bit_of(partition);
            self.interest.resize(self.interest.len().max(place + 1), 0);
            self.interest[place] |= bit;
            0
        })
    }

    fn put(&mut self, key_hash: u64, slot: Slot, bytes_max: usize) {
        self.remove(key_hash);
        self.bytes += slot.bytes();
        self.slots.insert(key_hash, slot);
        while self.bytes > bytes_max
            && let Some((_, oldest)) = self.slots.pop_front()
        {
            self.bytes -= oldest.bytes();
        }
    }

    fn remove(&mut self, key_hash: u64) {
        self.bytes -= self
            .slots
            .remove(&key_hash)
            .map_or_default(|slot| slot.bytes());
    }
}

impl Slot {
    fn bytes(&self) -> usize {
        let bytes =
            |cached: &Cached| cached.key.len() + cached.value.as_ref().map_or_default(Bytes::len);
        SLOT_BYTES + self.cached.as_ref().map_or_default(bytes)
    }
}

fn bit_of(PartitionId(number): PartitionId) -> (usize, u8) {
    (usize::from(number / 8), 1 << (number % 8))
}

/// Two polls fit into 100 ms, so that one may be lost.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(40);
pub(super) const STALENESS_MAX: Duration = Duration::from_secs(2);
/// A slot with its links, its share of the table, and the overhead of its allocations.
const SLOT_BYTES: usize = 200;
/// One value must not displace all others.
const VALUE_PART: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::ring::{Partitions, RingParams};
    use quorate_env::{Clock, SystemClock};

    fn empty() -> (NearCache, View, Now) {
        let params = RingParams {
            cluster: "test".to_owned(),
            partitions: Partitions::new(16).unwrap(),
            n: 3,
        };
        let near = NearCache::new(KeyHasher::new("test"), 10_000);
        (near, View::new(params, Vec::new()), SystemClock.now())
    }

    #[test]
    fn a_read_is_not_kept_if_a_change_may_have_passed_it() {
        let hash = KeyHasher::new("test").hash(b"key");
        for (interest, changed, is_kept) in [
            (vec![0xff; 2], Some(vec![]), true),
            (vec![0xff; 2], Some(vec![hash]), false),
            (vec![0xff; 2], None, false),
            (vec![], Some(vec![]), false),
        ] {
            let (near, view, now) = empty();
            let ticket = near.get(b"key", &view, now).unwrap_err();
            let requested_at = now.monotonic;
            let flushes = Flushes::default();
            near.on_invalidation(
                NodeTag(1),
                Invalidation {
                    requested_at,
                    interest,
                    changed,
                    flushes,
                },
            );
            near.fill(ticket, "key".into(), Some(b"old"), None);
            assert_eq!(near.get(b"key", &view, now).is_ok(), is_kept);
        }
    }

    #[test]
    fn its_memory_is_bounded_and_a_key_in_use_stays() {
        let (near, view, now) = empty();
        let mut misses = 0;
        for key in (0..1_000).flat_map(|number| [number.to_string(), "hot".to_owned()]) {
            if let Err(ticket) = near.get(key.as_bytes(), &view, now) {
                near.fill(ticket, key.into(), Some(&[0; 800]), None);
                misses += 1;
            }
        }
        assert_eq!((misses, lock(&near.state).slots.len()), (1_001, 9));
    }
}

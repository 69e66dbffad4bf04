//! The keys of a batch, and their homes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::transactions::Transactions;
use crate::transactions::work::{Need, Work};
use quorate_command::MultiKeyCommand;
use quorate_core::model::{LARGE_COLLECTION_BYTES, NodeTag, lock};
use quorate_core::ring::View;
use quorate_core::wire::pack_hashes;
use quorate_protocol::batch::HomeSet;

/// Where the keys of a batch are in one ring.
pub(super) struct BatchLayout {
    pub(super) view: Arc<View>,
    pub(super) keys: Vec<KeyUse>,
    /// For each key, the place of its home set.
    set_places: Vec<usize>,
    pub(super) sets: Vec<HomeSet>,
    /// The places of each home's keys.
    pub(super) homes: BTreeMap<NodeTag, Vec<usize>>,
    /// The size of the commands.
    pub(super) bytes: usize,
}

/// A key of a batch.
pub(super) struct KeyUse {
    pub(super) key: Bytes,
    pub(super) hash: u64,
    pub(super) access: BatchAccess,
    pub(super) wants_value: bool,
}

/// What the commands of a batch do with a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BatchAccess {
    Read,
    /// The commands replace the key, and nothing depends on what it held.
    Set,
    Change,
}

impl BatchAccess {
    /// `compares`: what a key held matters even if it is replaced, for an event or for the memory that a write adds.
    fn of(multi_key: &MultiKeyCommand, compares: bool) -> Self {
        if multi_key.is_read() {
            Self::Read
        } else if multi_key.only_sets() && !compares {
            Self::Set
        } else {
            Self::Change
        }
    }

    fn and(self, other: Self) -> Self {
        if self == other { self } else { Self::Change }
    }
}

impl BatchLayout {
    /// The layout of a group of transactions.
    pub(super) fn of(transactions: &Transactions, works: &[&Work]) -> Option<Self> {
        let node = &transactions.0.node;
        let hasher = node.hasher;
        let uses = uses(works, node.has_full_member())
            .into_iter()
            .map(|(key, access, need)| KeyUse {
                hash: hasher.hash(&key),
                key,
                access,
                wants_value: need > Need::Version,
            });
        Self::new(
            transactions,
            uses,
            works.iter().map(|work| work.bytes).sum(),
        )
    }

    /// `None`: a key is moving, lent, large or without a majority.
    pub(super) fn new(
        transactions: &Transactions,
        keys: impl Iterator<Item = KeyUse>,
        bytes: usize,
    ) -> Option<Self> {
        transactions.has_pins().then_some(())?;
        let node = &transactions.0.node;
        let proposer = transactions.0.updater.proposer();
        let now = node.env.clock.monotonic();
        let view = Arc::clone(&node.view.borrow());
        let liveness = node.liveness(&view, now);
        let keys = Vec::from_iter(keys);
        let mut set_places = Vec::with_capacity(keys.len());
        let mut sets = Vec::<HomeSet>::new();
        let mut known = BTreeMap::new();
        let mut homes = BTreeMap::new();
        for (place, key) in keys.iter().enumerate() {
            let partition = view.params().partitions.of(key.hash);
            if view.others(partition).is_some()
                || view.loan(partition).is_some()
                || (key.wants_value
                    && proposer.known_bytes(&key.key, now) >= LARGE_COLLECTION_BYTES)
            {
                return None;
            }
            let mut own_homes = SmallVec::<_, 5>::from_iter(view.homes(partition).iter().copied());
            own_homes.sort_unstable();
            for home in &own_homes {
                homes
                    .entry(*home)
                    .or_insert_with(|| Vec::with_capacity(keys.len().min(64)))
                    .push(place);
            }
            let set = *known.entry(own_homes.clone()).or_insert(sets.len());
            set_places.push(set);
            if set == sets.len() {
                let reach = liveness.reach(partition);
                (reach.got >= reach.need).then_some(())?;
                sets.push(HomeSet {
                    homes: own_homes.to_vec(),
                    need: reach.need,
                    witness: key.hash,
                });
            }
        }
        Some(Self {
            view,
            keys,
            set_places,
            sets,
            homes,
            bytes,
        })
    }

    /// The home set of the key at this place.
    pub(super) fn set_of(&self, place: usize) -> &HomeSet {
        &self.sets[self.set_places[place]]
    }

    /// The batch writes the key at this place, so that shows whether a home has stored it.
    pub(super) fn on_written(&mut self, place: usize) {
        self.sets[self.set_places[place]].witness = self.keys[place].hash;
    }

    /// The hashes of all keys.
    pub(super) fn hashes(&self) -> Vec<u64> {
        self.keys.iter().map(|key| key.hash).collect()
    }

    /// The packed hashes of the keys at these places.
    pub(super) fn packed(&self, places: impl Iterator<Item = usize>) -> Vec<u8> {
        pack_hashes(&Vec::from_iter(places.map(|place| self.keys[place].hash)))
    }
}

/// Each key of these transactions once.
fn uses(works: &[&Work], has_full_member: bool) -> Vec<(Bytes, BatchAccess, Need)> {
    let mut uses = Vec::new();
    for work in works {
        let compares = has_full_member || lock(&work.notes).host.wants_events();
        let on_keys = || {
            let commands = work.slices.iter().flatten();
            commands.filter(|(_, multi_key)| multi_key.message().is_none())
        };
        let mut accesses = on_keys().map(|(_, multi_key)| BatchAccess::of(multi_key, compares));
        let first = accesses.next().unwrap_or(BatchAccess::Read);
        if accesses.all(|access| access == first) {
            uses.extend(work.needs().map(|(key, need)| (key.clone(), first, need)));
            continue;
        }
        for (database, multi_key) in on_keys() {
            let access = BatchAccess::of(multi_key, compares);
            let with_need = |key| {
                let need = work.keys.get(&key).copied().unwrap_or(Need::Value);
                (key, access, need)
            };
            uses.extend(multi_key.ring_keys(*database).into_iter().map(with_need));
        }
    }
    uses.sort_by(|a, b| a.0.cmp(&b.0));
    uses.dedup_by(|later, first| {
        let is_same = later.0 == first.0;
        if is_same {
            first.1 = first.1.and(later.1);
            first.2 = first.2.max(later.2);
        }
        is_same
    });
    uses
}

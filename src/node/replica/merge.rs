//! This node as a replica of mergeable values.

use std::fmt;
use std::sync::Mutex;

use serde_bytes::Bytes as ByteSlice;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Replica, Written, written};
use crate::clock::NodeClock;
use quorate_core::model::{
    Conflicts, Database, DotRange, HashedKey, Keyspaces, Kind, Mergeable, Millis, NodeTag, Record,
    RecordRef, Stamp, Version, lock,
};
use quorate_core::ring::Partitions;
use quorate_core::wire::{DotsWanted, Refusal, StatePart, StateWanted, call};
use quorate_net::LARGE_BYTES;
use quorate_protocol::{ContextKey, Issuer, reduce};
use quorate_store::Merge;

/// What a node needs for mergeable values, besides their records.
pub struct Merging {
    /// Which keys have mergeable values.
    pub conflicts: Conflicts,
    writer: NodeTag,
    partitions: Partitions,
    ring_id: RingIdSource,
    issuer: Mutex<Issuer>,
    /// For each rule, whether a member lacks it.
    disputed: Mutex<Keyspaces<bool>>,
}

/// Returns [`Merging::ring_id`].
type RingIdSource = Box<dyn Fn() -> u64 + Send + Sync>;

impl fmt::Debug for Merging {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Merging")
            .field("conflicts", &self.conflicts)
            .finish_non_exhaustive()
    }
}

impl Merging {
    /// The state for the node with this writer ID, in this ring.
    #[must_use]
    pub fn new(
        conflicts: Conflicts,
        writer: NodeTag,
        partitions: Partitions,
        ring_id: RingIdSource,
    ) -> Self {
        Self {
            conflicts,
            writer,
            partitions,
            ring_id,
            issuer: Mutex::default(),
            disputed: Mutex::default(),
        }
    }

    /// The random number that the ring drew when it was created; 0 before that.
    #[must_use]
    pub(crate) fn ring_id(&self) -> u64 {
        (self.ring_id)()
    }

    /// The hashes of the rules, unless they are too many to be gossiped.
    #[must_use]
    pub fn published_rules(&self) -> Option<Vec<u32>> {
        let hashes: Vec<_> = self
            .conflicts
            .keyspaces
            .iter()
            .map(|(prefix, kind)| rule_hash(prefix, kind))
            .collect();
        (hashes.len() <= PUBLISHED_RULES_MAX).then_some(hashes)
    }

    /// Takes the [`Self::published_rules`] of the other members.
    pub fn compare_rules(&self, of_members: &[&[u32]]) {
        let is_missing = |rule: u32| of_members.iter().any(|theirs| !theirs.contains(&rule));
        *lock(&self.disputed) = self
            .conflicts
            .keyspaces
            .iter()
            .map(|(prefix, kind)| (prefix, is_missing(rule_hash(prefix, kind))))
            .collect();
    }

    /// Whether some member lacks the rule for a key, and so could not use a mergeable value there.
    #[must_use]
    pub(crate) fn is_disputed(&self, key: &[u8]) -> bool {
        lock(&self.disputed).of(Database::split(key).1) == Some(true)
    }

    /// What authenticates the contexts of a key.
    #[must_use]
    pub(crate) fn context_key(&self, key: &[u8]) -> ContextKey {
        ContextKey::new(self.ring_id(), key)
    }

    /// Issues dots for a write of the key with this hash.
    ///
    /// # Errors
    /// If they would be too far ahead of the clock.
    pub(crate) fn issue(
        &self,
        clock: &NodeClock,
        replica: Option<&Replica>,
        key_hash: u64,
        wanted: DotsWanted,
        wall: Millis,
    ) -> Result<DotRange, Refusal> {
        // std Mutex: never held across an await. The clock is read under it, so that ranges never overlap.
        let mut issuer = lock(&self.issuer);
        let node = clock.writer(self.writer);
        let pass = |hlc| clock.admit(Stamp::fresh(Version { hlc, node }), wall);
        pass(wanted.after)?;
        let hlc = clock.tick(wall);
        let range = issuer.issue(key_hash, wanted, Version { hlc, node });
        let limit = replica
            .and_then(|replica| replica.memory.bytes())
            .unwrap_or(u64::MAX)
            / ISSUER_PART;
        let bytes_max = usize::try_from(limit).unwrap_or(usize::MAX);
        issuer.prune(bytes_max.max(ISSUER_BYTES_MIN), wall, |hash| {
            replica.is_some_and(|replica| replica.store.has_hash(self.partitions.of(hash), hash))
        });
        pass(range.last.time).map(|()| range)
    }
}

impl Replica {
    /// Merges a state or a delta into the record of a key; see [`Store::merge`](quorate_store::Store::merge).
    pub(super) fn merge(
        &self,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        confirmed_at: Option<Version>,
        wall: Millis,
    ) -> Result<Written, Refusal> {
        self.admit(record, wall)?;
        // Nobody sends a malformed one. If it is a hint, this refusal drops it.
        let state = Mergeable::of(record).ok_or(Refusal::TooBig)?;
        let bytes = match state.entries() {
            [] => 0,
            [..] => self.mergeable_bytes(key) + record.value_bytes(),
        };
        self.check_room(key, record, bytes, wall)?;
        let merge = Merge {
            state,
            bytes_max: self.value_bytes_max,
            confirmed_at,
        };
        let merged = self.store.merge(key, merge, self.clock.read(wall).millis());
        merged.map(written).ok_or(Refusal::TooBig)
    }

    /// The length of the mergeable value of a key; 0: there is none.
    pub(crate) fn mergeable_bytes(&self, key: HashedKey<'_>) -> usize {
        let held = self.summary(key).filter(|held| held.kind.is_mergeable());
        let bytes = held.and_then(|held| held.value_bytes).unwrap_or(0);
        bytes as usize
    }

    /// A clone of the mergeable record of a key. `Err`: there is none, and this is the newest version that may have been
    /// evicted.
    pub(crate) fn mergeable(&self, key: HashedKey<'_>) -> Result<Record, Version> {
        self.read_with_floor(key, |record, floor| match record {
            Some(record) => Ok(record.to_record()),
            None if self.store.is_exempt(key.bytes) => Err(Version::default()),
            None => Err(floor),
        })
    }
}

fn rule_hash(prefix: &[u8], kind: Option<Kind>) -> u32 {
    (xxh3_64_with_seed(prefix, kind.map_or_default(|kind| kind as u64)) >> 32) as u32
}

/// Replies with the requested part of a record.
pub(crate) fn reply_with_state<T>(
    record: &Record,
    wanted: StateWanted<'_>,
    reply: impl FnOnce(call::StateReply<'_>) -> T,
) -> T {
    let mut value = record.whole().cloned().unwrap_or_default();
    if wanted.part != StatePart::Whole
        && let Some(mut state) = Mergeable::decode(record.kind, value.clone())
    {
        reduce(&mut state, wanted.part);
        value = state.to_record().whole().cloned().unwrap_or_default();
    }
    reply(match value.len() {
        bytes @ LARGE_BYTES.. if !wanted.takes_large => call::StateReply::Larger {
            bytes: bytes as u64,
        },
        _ => call::StateReply::State {
            part: ByteSlice::new(&value),
            held: record.summary(),
        },
    })
}

/// The issuer may use this part of the memory limit. That is enough for all keys, even if they are short.
const ISSUER_PART: u64 = 4;
const ISSUER_BYTES_MIN: usize = 1024 * 1024;

const PUBLISHED_RULES_MAX: usize = 100;

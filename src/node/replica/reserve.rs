//! A replica that is full and may not evict.
//!
//! Requests are refused before they begin, by the [`Headroom`] that their homes report. What was admitted, a replica takes
//! out of its reserve: if it refused what another home has taken, the two would differ. Only when the reserve is used up
//! does it refuse records itself.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tracing::{debug, warn};

use super::Replica;
use quorate_core::model::{Database, HashedKey, Headroom, Kind, Millis, RecordRef, WriteRole};
use quorate_core::wire::Refusal;

impl Replica {
    /// What requests may still add to this replica.
    #[inline]
    #[must_use]
    pub fn headroom(&self) -> Headroom {
        if self.can_evict() {
            Headroom::UNLIMITED
        } else {
            self.memory.headroom(self.store.bytes())
        }
    }

    /// Whether producers are refused, or are about to be.
    #[must_use]
    pub fn refuses_producers(&self) -> bool {
        let margin = self.memory.bytes().unwrap_or(0) / 64;
        !self.headroom().admits(WriteRole::Producer, margin as usize)
    }

    /// Whether tombstones take an eighth of the memory of a node that cannot evict, while there is still room for the share of
    /// another member.
    #[must_use]
    pub fn is_crowded_by_tombstones(&self) -> bool {
        !self.memory.has_victims()
            && !self.headroom().is_limited()
            && self.store.tombstone_bytes() >= self.memory.bytes().unwrap_or(u64::MAX) / 8
    }

    /// Whether there is memory to copy records from other nodes.
    #[must_use]
    pub fn has_room_for_copies(&self) -> bool {
        let margin = self.memory.bytes().unwrap_or(0) / 128;
        self.can_evict()
            || self
                .memory
                .has_room_for_repairs(self.store.bytes() + margin)
    }

    /// Whether records cannot grow by so many bytes at once, because too many others would have to be evicted.
    pub(crate) fn is_beyond_eviction(&self, growth: usize) -> bool {
        self.can_evict() && self.memory.is_too_big(growth) && !self.has_room(growth)
    }

    /// Counts and logs a write that was refused for lack of memory, here or on one of its homes.
    pub(crate) fn count_refusal(&self) {
        let refused = self.room.refusals.fetch_add(1, Ordering::Relaxed) + 1;
        // 1, 2, 4, 8, ...: clients may try again at once.
        if refused.is_power_of_two() {
            warn!(
                refused,
                "refused a write: a home node uses all the memory that it may (max_memory)"
            );
        }
    }

    /// Checks that there is memory for a record, and evicts others if necessary.
    #[inline]
    pub(crate) fn check_room(
        &self,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        packed_bytes: usize,
        wall: Millis,
    ) -> Result<(), Refusal> {
        self.check_room_as(false, key, record, packed_bytes, wall)
    }

    /// Like [`Self::check_room`]. `is_copy`: another home is known to hold the record.
    pub(super) fn check_room_as(
        &self,
        is_copy: bool,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        packed_bytes: usize,
        wall: Millis,
    ) -> Result<(), Refusal> {
        let value_bytes = record.value_bytes().max(packed_bytes);
        // A collection that was changed shares its memory with the one that it replaces, and for a copy there is room.
        let is_edit =
            packed_bytes > 0 && (record.value_bytes() == 0 || record.kind != Kind::String);
        let shared = is_edit
            .then(|| self.summary(key)?.value_bytes?.try_into().ok())
            .flatten();
        let needed = value_bytes.saturating_sub(shared.unwrap_or(0)) + key.bytes.len();
        let Err(reason) = self.try_make_room(needed, wall) else {
            return Ok(());
        };
        let is_repair = is_copy
            || record.version.hlc.millis().saturating_add(REPAIR_AGE)
                < self.clock.read(wall).millis();
        if self.fits_reserve(key, record, value_bytes as u64, is_repair) {
            return Ok(());
        }
        if self.memory.is_too_big(needed) {
            return Err(Refusal::ExceedsMemory);
        }
        debug!(%reason, "the reserve is used up");
        self.count_refusal();
        Err(Refusal::OutOfMemory)
    }

    #[cold]
    fn fits_reserve(
        &self,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        value_bytes: u64,
        is_repair: bool,
    ) -> bool {
        let held = self.summary(key);
        let growth = match held {
            Some(held) if held.stamp >= record.stamp() => 0,
            Some(held) => value_bytes.saturating_sub(held.value_bytes.unwrap_or(0)),
            None => value_bytes + key.bytes.len() as u64,
        };
        let is_update = record.version.node == record.version.node.of_updates();
        let is_decision = Database::split(key.bytes).0 == Database::SYSTEM;
        // Without these, a key would stay locked. There are only a few at a time.
        let unlocks = (is_update && held.is_some_and(|held| held.kind == Kind::Locked))
            || (is_decision && growth <= ABORT_BYTES_MAX);
        let records = self.store.bytes().saturating_add(growth);
        // Tombstones are purged only if all homes hold them.
        if growth == 0 || unlocks || (is_repair && record.value.is_none()) {
            true
        } else if is_repair || is_decision || record.kind == Kind::Locked {
            self.memory.has_room_for_repairs(records)
        } else if is_update && record.value.is_some() {
            self.memory.has_room_for_updates(records)
        } else {
            self.memory.has_room_for_writes(records)
        }
    }
}

/// A record of this age is a repair, or a long value on a slow connection.
const REPAIR_AGE: Duration = Duration::from_secs(1);
/// A record that says that a transaction was aborted is shorter.
const ABORT_BYTES_MAX: u64 = 512;

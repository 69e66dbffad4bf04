//! Finds each value that has expired once, for keyspace notifications: by a scan, or when it is overwritten before the
//! next scan.

use std::fmt::Debug;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::packed::Packed;
use super::{Store, group_of};
use quorate_core::model::{FieldExpiries, HashedKey, Kind, Millis, PartitionId, RecordRef};

/// Learns of expired values that are overwritten before a scan has found them.
pub trait ExpiryObserver: Debug + Send + Sync {
    /// Called under the lock of the key.
    fn on_overwritten(&self, key: HashedKey<'_>);
}

/// A key whose value has expired.
#[derive(Debug, Clone)]
pub struct ExpiredKey {
    /// The partition of the key.
    pub partition: PartitionId,
    /// The key.
    pub key: Bytes,
    /// When the value expired.
    pub at: Millis,
}

#[derive(Debug, Default)]
pub(super) struct ExpiryWatch(OnceLock<Observed>);

#[derive(Debug)]
struct Observed {
    observer: Box<dyn ExpiryObserver>,
    /// For each group, up to which time scans have returned its expired values.
    scanned: Vec<AtomicU64>,
}

impl Store {
    /// Sets the observer. Only the first one is used.
    pub fn observe_expiries(&self, observer: Box<dyn ExpiryObserver>) {
        let scanned = (0..self.groups()).map(|_| AtomicU64::new(0)).collect();
        self.expiries
            .0
            .get_or_init(|| Observed { observer, scanned });
    }

    /// The keys of a group that have expired after one time, up to another. If there are very many, only some of them.
    #[must_use]
    pub fn expired(&self, number: u16, after: Millis, until: Millis) -> Vec<ExpiredKey> {
        let Some(group) = self.groups.get(&number) else {
            return Vec::new();
        };
        // Under the lock, so that a write comes before both this and the scan, or after both.
        if let Some(scanned) = self.scanned(number) {
            scanned.store(until.0, Ordering::Relaxed);
        }
        let expired = group.slab.iter().filter_map(|packed| {
            let at = self.expiry_between(packed, after, until)?;
            let partition = self.partition_of(self.hasher.hash(packed.key()));
            let key = Bytes::copy_from_slice(packed.key());
            Some(ExpiredKey { partition, key, at })
        });
        let mut bytes = 0;
        let expired = expired.take_while(|found| {
            bytes += found.key.len() + size_of::<ExpiredKey>();
            bytes <= EXPIRED_BYTES_MAX
        });
        expired.collect()
    }

    /// Visits the keys of a group in whose hashes a field has expired after one time, up to another.
    pub fn visit_expired_fields(
        &self,
        number: u16,
        after: Millis,
        until: Millis,
        visit: impl Fn(&[u8]),
    ) {
        let Some(group) = self.groups.get(&number) else {
            return;
        };
        for packed in group
            .slab
            .iter()
            .filter(|packed| packed.kind() == Kind::TimedHash)
        {
            let next = match packed.entries() {
                Some(large) => large.expiries.as_ref().and_then(|all| all.next(after)),
                None => packed
                    .record()
                    .value
                    .and_then(|value| FieldExpiries::next_in(value, after)),
            };
            // With the last one, the key itself expires.
            if next.is_some_and(|at| at <= until) && !packed.is_expired(until) {
                visit(packed.key());
            }
        }
    }

    /// Call it before a record without a live value is replaced.
    pub(super) fn note_overwritten(
        &self,
        key: HashedKey<'_>,
        old: Packed<'_>,
        new: RecordRef<'_>,
        now: Millis,
    ) {
        let Some((observed, scanned)) = self
            .expiries
            .0
            .get()
            .zip(self.scanned(group_of(key.partition)))
        else {
            return;
        };
        // A write from before the expiry may arrive after it. Then the value never expired.
        let written = now.min(new.stamp().newest().hlc.millis());
        let at = self.expiry_between(old, Millis(scanned.load(Ordering::Relaxed)), written);
        // A record that keeps the expiry is found later.
        if at.is_some() && at != new.expiry.at {
            observed.observer.on_overwritten(key);
        }
    }

    fn scanned(&self, group: u16) -> Option<&AtomicU64> {
        self.expiries.0.get()?.scanned.get(usize::from(group))
    }

    fn expiry_between(&self, packed: Packed<'_>, after: Millis, until: Millis) -> Option<Millis> {
        packed.expires_at().filter(|at| {
            *at > after
                && *at <= until
                && packed.is_value()
                && packed.kind() != Kind::Pending
                && !self.flushes.covers(packed.key(), packed.stamp())
        })
    }
}

/// The most keys that are found at once, in bytes.
const EXPIRED_BYTES_MAX: usize = 2 * 1024 * 1024;

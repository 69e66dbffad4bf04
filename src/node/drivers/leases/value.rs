//! A value that this node may serve by itself: from its cached values, or from its store.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::service::ReplicaService;
use quorate_core::model::{Body, HashedKey, Kind, Summary};
use quorate_net::LARGE_BYTES;

/// A valid cached value of a key.
pub(crate) struct LocalValue<'a> {
    pub(super) service: &'a ReplicaService,
    pub(super) key: HashedKey<'a>,
    /// The state of the key, which may be a tombstone. `None`: it has no record.
    pub(crate) held: Option<Summary>,
    /// `None`: the value is in this node's store, or only on other nodes.
    pub(super) value: Option<Body>,
}

impl<'a> LocalValue<'a> {
    /// A state whose value is in this node's store.
    pub(super) const fn stored(
        service: &'a ReplicaService,
        key: HashedKey<'a>,
        held: Summary,
    ) -> Self {
        Self {
            service,
            key,
            held: Some(held),
            value: None,
        }
    }

    /// The summary of a string that is too long to be copied at once.
    pub(crate) fn long_string(&self) -> Option<Summary> {
        self.summary().filter(|held| {
            held.kind == Kind::String && held.value_bytes >= Some(LARGE_BYTES as u64)
        })
    }

    /// Whether there is a value, and it is not large.
    pub(crate) fn is_short(&self) -> bool {
        self.summary()
            .is_some_and(|held| held.value_bytes < Some(LARGE_BYTES as u64))
    }

    /// The summary of the value, if there is one.
    pub(crate) fn summary(&self) -> Option<Summary> {
        self.held.filter(|held| held.value_bytes.is_some())
    }

    /// Shows the value. `None`: it is large, or has just changed.
    pub(crate) fn show<T>(&self, show: impl FnOnce(Option<(&[u8], Kind)>) -> T) -> Option<T> {
        match (self.summary(), &self.value) {
            (None, _) => Some(show(None)),
            (Some(held), _) if held.value_bytes >= Some(LARGE_BYTES as u64) => None,
            (Some(held), Some(Body::Value(value))) => Some(show(Some((value, held.kind)))),
            (Some(held), _) => self.service.replica.read(self.key, |record| {
                let value = record
                    .filter(|record| record.stamp() == held.stamp)?
                    .value?;
                Some(show(Some((value, held.kind))))
            }),
        }
    }

    /// The value, shared rather than copied where that is possible. `None`: it is not here, or is a long string in the store.
    pub(crate) fn body(&self) -> Option<Body> {
        let Some(held) = self.summary() else {
            return Some(Body::Tombstone);
        };
        if self.value.is_some() {
            return self.value.clone();
        }
        let shared = (held.kind != Kind::String).then(|| self.shared());
        shared
            .flatten()
            .or_else(|| self.show(|found| Some(Body::Value(Bytes::copy_from_slice(found?.0))))?)
    }

    /// A large value that is not copied.
    pub(crate) fn shared(&self) -> Option<Body> {
        let held = self.summary()?;
        match &self.value {
            Some(value) => matches!(value, Body::Large(_)).then(|| value.clone()),
            None => {
                let record = self.service.replica.collection(self.key)?;
                (record.stamp() == held.stamp).then_some(record.body)
            }
        }
    }

    /// Whether the value is among the cached values. Otherwise it is in the store, or missing.
    pub(crate) const fn is_kept(&self) -> bool {
        self.value.is_some()
    }

    /// Whether the value is anywhere on this node, or there is none.
    pub(crate) fn is_here(&self) -> bool {
        self.is_kept()
            || self
                .summary()
                .is_none_or(|held| self.service.replica.summary(self.key) == Some(held))
    }

    /// A read was answered with it.
    pub(crate) fn count(&self) {
        self.service
            .leases
            .stats
            .local_reads
            .fetch_add(1, Ordering::Relaxed);
    }
}

//! Promises of home nodes that hold a large value. They contain only its stamp and length; the
//! value is fetched once, from the first home that promised.

use std::sync::Arc;

use quorate_core::model::{MemoryLimit, MemoryShare, Record, Stamp, Summary};
use quorate_env::{BytePermit, ByteSemaphore};
use quorate_net::LARGE_BYTES;
use quorate_protocol::Lineage;

/// Limits the updates of large values at one time: each holds the old value and the new one.
#[derive(Debug)]
pub(crate) struct LargeTurns(ByteSemaphore);

impl LargeTurns {
    /// Updates may use a part of this limit.
    pub(crate) fn new(limit: &Arc<MemoryLimit>) -> Self {
        Self(ByteSemaphore::new(
            limit,
            MemoryShare::Updates,
            UPDATED_BYTES_MAX,
        ))
    }

    /// Waits until a value of this length may be updated. A small one need not wait.
    pub(crate) async fn take(&self, bytes: usize) -> Option<BytePermit> {
        if bytes < LARGE_BYTES {
            return None;
        }
        Some(self.0.acquire(bytes).await)
    }
}

/// The total length of the values that are updated at one time. Twice as much is held in memory.
pub const UPDATED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The promise of a home that holds a large value.
#[derive(Debug)]
pub struct LargePromise {
    pub(crate) home: usize,
    pub(crate) held: Summary,
    /// The length of the value.
    pub(crate) bytes: usize,
    pub(crate) lineage: Lineage,
}

/// Promises for one ballot whose value has not arrived yet, and the value that has arrived last.
#[derive(Debug, Default)]
pub(crate) struct LargePromises(Vec<LargePromise>, Option<Record>);

impl LargePromises {
    /// Adds a promise. Returns the home to fetch the value from, unless the same value is already requested.
    pub(super) fn add(&mut self, promise: LargePromise) -> Option<usize> {
        let is_same = |other: &LargePromise| other.held.stamp == promise.held.stamp;
        let is_fetched = self.0.iter().any(is_same);
        let home = promise.home;
        self.0.push(promise);
        (!is_fetched).then_some(home)
    }

    /// The value of a promise, if it has arrived with an earlier one.
    pub(super) fn value_of(&self, promise: &LargePromise) -> Option<&Record> {
        let is_same = |record: &&Record| record.stamp() == promise.held.stamp;
        self.1.as_ref().filter(is_same)
    }

    /// A value has arrived.
    pub(super) fn keep(&mut self, record: Record) {
        self.1 = Some(record);
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The stamp of a home's record whose value has not arrived yet.
    pub(super) fn stamp_of(&self, home: usize) -> Option<Stamp> {
        let of_home = self.0.iter().find(|promise| promise.home == home);
        of_home.map(|promise| promise.held.stamp)
    }

    /// Removes and returns the promises with this stamp: their value has arrived.
    pub(crate) fn take(&mut self, stamp: Stamp) -> Vec<LargePromise> {
        let (taken, left) = std::mem::take(&mut self.0)
            .into_iter()
            .partition(|promise| promise.held.stamp == stamp);
        self.0 = left;
        taken
    }

    /// A home no longer holds the record that it promised with, or did not send it. Returns another
    /// home to fetch it from, and its length.
    pub(crate) fn on_failed(&mut self, home: usize) -> Option<(usize, usize)> {
        let stamp = self.stamp_of(home)?;
        self.0.retain(|promise| promise.home != home);
        let other = self.0.iter().find(|promise| promise.held.stamp == stamp)?;
        Some((other.home, other.bytes))
    }

    /// Drops all promises: they were for another ballot.
    pub(crate) fn clear(&mut self) {
        self.0.clear();
        self.1 = None;
    }
}

//! Tells read leases of each change, and lets them look at a key that cannot change meanwhile.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;

use super::Store;
use quorate_core::model::{HashedKey, Stamp, Summary, Version};

/// Learns of each key that is written or evicted.
pub trait ChangeObserver: Debug + Send + Sync {
    /// Called under the lock of the key, so before anybody can read the new state. It must not use the store.
    /// Other homes must stop serving records below `outdates`.
    fn on_change(&self, key: HashedKey<'_>, outdates: Option<Stamp>);

    /// Like [`Self::on_change`], when a batch with this ballot has pinned a key, or has ended. `held` looks up its record, and the
    /// newest version that this home has held or may have forgotten.
    fn on_pin(
        &self,
        key: HashedKey<'_>,
        held: &dyn Fn() -> (Option<Summary>, Version),
        ballot: Version,
        is_pinned: bool,
    );

    /// Whether the observer wants calls to [`Self::on_record`].
    fn compares(&self) -> bool;

    /// Called after [`Self::on_change`], with the records before and after it.
    fn on_record(&self, key: HashedKey<'_>, before: Option<Summary>, after: Option<Summary>);
}

impl Store {
    /// Sets the observer. Later calls have no effect.
    pub fn observe_changes(&self, observer: Arc<dyn ChangeObserver>) {
        let _set = self.observer.set(observer);
    }

    pub(super) fn tell_observer(&self, key: HashedKey<'_>, outdates: Option<Stamp>) {
        if let Some(observer) = self.observer.get() {
            observer.on_change(key, outdates);
        }
    }

    /// The observer, if it compares records. Ask under the lock of the key.
    pub(super) fn comparer(&self) -> Option<&dyn ChangeObserver> {
        self.observer
            .get()
            .map(Arc::as_ref)
            .filter(|observer| observer.compares())
    }

    /// Shows the observer a record before and after a change, and returns the latter.
    pub(super) fn show_change(
        &self,
        key: HashedKey<'_>,
        before: Summary,
        after: Summary,
    ) -> Summary {
        if let Some(observer) = self.comparer() {
            observer.on_record(key, Some(before), Some(after));
        }
        after
    }

    /// Passes the state of a key to `look`, with a way to copy its value and whether it is pinned. The key is locked even if it has no record.
    /// This does not count as a use.
    pub fn hold_still<T>(
        &self,
        key: HashedKey<'_>,
        look: impl FnOnce(Option<Summary>, &dyn Fn() -> Option<Bytes>, bool) -> T,
    ) -> T {
        let group = self.group_mut(key.partition);
        let found = self.find_in(&group, key);
        let copy = || found?.show(|record| record.value.map(Bytes::copy_from_slice));
        let is_pinned = group.pins.of(key.hash).is_some();
        look(found.map(|packed| packed.summary()), &copy, is_pinned)
    }
}

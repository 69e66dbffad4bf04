//! Follows the keys of a `WATCH` whose changes may leave no trace: a missing key can be created and vanish again, and the fields of
//! a hash expire without a write.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::Watching;
use crate::state::watches::{Follower, WatchEnd, WeakFollower};
use crate::transactions::{WatchedKey, Witness};
use quorate_core::model::Version;

/// The follower of the keys of one `WATCH`. That a watch has ended shows in the table.
#[derive(Debug)]
struct Lookout;

impl Follower for Lookout {
    fn ended(&self, _: &Bytes, _: WatchEnd) {}

    fn is_patient(&self) -> bool {
        true
    }
}

#[derive(Debug)]
struct KeyWitness {
    watching: Arc<Watching>,
    lookout: Arc<Lookout>,
    key: Bytes,
    /// The content versions that `WATCH` and the homes have shown. They differ if only some homes hold an old tombstone.
    first: [Option<Version>; 2],
}

impl Watching {
    /// Gives a witness to each of these keys that needs one.
    pub(super) async fn witness(self: &Arc<Self>, watched: &mut [WatchedKey]) {
        let mut elusive = Vec::from_iter(watched.iter_mut().filter(|watched| watched.is_elusive));
        if elusive.is_empty() {
            return;
        }
        let lookout = Arc::new(Lookout);
        let keys = Vec::from_iter(elusive.iter().map(|watched| watched.key.clone()));
        let follower = Arc::<Lookout>::clone(&lookout) as _;
        self.follow(&keys, None, &follower).await;
        for watched in &mut elusive {
            let content = self.content(&watched.key, &lookout);
            watched.witness = Some(Arc::new(KeyWitness {
                watching: Arc::clone(self),
                lookout: Arc::clone(&lookout),
                key: watched.key.clone(),
                first: [watched.seen.version, content.ok().flatten()],
            }));
        }
    }

    fn content(&self, key: &[u8], lookout: &Arc<Lookout>) -> Result<Option<Version>, WatchEnd> {
        let follower = WeakFollower::of(&(Arc::<Lookout>::clone(lookout) as _));
        let id = self.id(key, false);
        let clock = self.clock();
        self.watches()
            .table(|table| table.content(id, &follower, clock))
    }
}

impl KeyWitness {
    fn is_behind(&self) -> bool {
        let id = self.watching.id(&self.key, false);
        let watches = self.watching.watches();
        let clock = self.watching.clock();
        watches.table(|table| watches.with_ring(clock, |ring| table.is_behind(id, ring)))
    }
}

impl Witness for KeyWitness {
    fn caught_up(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            loop {
                let changed = self.watching.watches().changed.notified();
                if !self.is_behind() {
                    return;
                }
                changed.await;
            }
        })
    }

    fn has_seen_nothing(&self) -> bool {
        // First, because another thread may apply the missing notices between the two looks.
        if self.is_behind() {
            return false;
        }
        let content = self.watching.content(&self.key, &self.lookout);
        // A write and a delete that were decided together change nothing but the version.
        content.is_ok_and(|content| content.is_none() || self.first.contains(&content))
    }
}

impl Drop for KeyWitness {
    fn drop(&mut self) {
        let follower = WeakFollower::of(&(Arc::<Lookout>::clone(&self.lookout) as _));
        let id = self.watching.id(&self.key, false);
        self.watching
            .change(|table, ring| table.unfollow(id, &follower, ring));
    }
}

//! The followers of all keys with a prefix.

use std::collections::BTreeSet;
use std::sync::Mutex;

use bytes::Bytes;
use tokio::sync::watch;

use super::WeakFollower;
use quorate_core::model::lock;
use quorate_core::wire::ChangedKey;
use quorate_protocol::{PrefixLog, WatchEnd};

/// One node's followers of all keys with a prefix.
#[derive(Debug, Default)]
pub(crate) struct PrefixFollowers {
    all: Mutex<Vec<(WeakFollower, Vec<Bytes>)>>,
    /// The prefixes of all followers, after a number that grows with each change.
    pub(crate) wanted: watch::Sender<(u64, Vec<Bytes>)>,
}

impl PrefixFollowers {
    /// Sets the prefixes of a follower, unless that would make too many.
    pub(crate) fn set(&self, follower: WeakFollower, prefixes: Vec<Bytes>) -> bool {
        let mut all = lock(&self.all);
        let fits = BTreeSet::from_iter(self.wanted.borrow().1.iter().chain(&prefixes)).len()
            <= PREFIXES_MAX;
        if fits {
            all.retain(|(other, _)| *other != follower);
            all.push((follower, prefixes));
            self.publish(&all);
        }
        fits
    }

    /// Forgets the followers that are gone.
    pub(crate) fn sweep(&self) {
        let mut all = lock(&self.all);
        if all
            .extract_if(.., |(follower, _)| !follower.is_there())
            .count()
            > 0
        {
            self.publish(&all);
        }
    }

    pub(crate) fn deliver(&self, changes: &[ChangedKey]) {
        for (follower, prefixes) in &*lock(&self.all) {
            for (key, state) in changes
                .iter()
                .filter(|(key, _)| PrefixLog::matches(prefixes, key))
            {
                follower.ended(key, state.map_or(WatchEnd::Other, WatchEnd::Changed));
            }
        }
    }

    /// See [`WatchEnd::Everything`].
    pub(crate) fn deliver_everything(&self, cause: u64) {
        for (follower, _) in &*lock(&self.all) {
            follower.ended(&Bytes::new(), WatchEnd::Everything(cause));
        }
    }

    fn publish(&self, all: &[(WeakFollower, Vec<Bytes>)]) {
        let prefixes = Vec::from_iter(BTreeSet::from_iter(
            all.iter().flat_map(|(_, prefixes)| prefixes.clone()),
        ));
        let number = self.wanted.borrow().0;
        if self.wanted.borrow().1 != prefixes {
            self.wanted.send_replace((number + 1, prefixes));
        }
    }
}

/// Each poll names all.
const PREFIXES_MAX: usize = 256;

//! Turns the end of a watch into an invalidation for one client.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};
use xxhash_rust::xxh3::xxh3_64;

use bytes::Bytes;

use crate::resp_server::clients::Client;
use crate::resp_server::clients::invalidations::InvalidationQueue;
use quorate_command::{Sighting, TrackingMode};
use quorate_core::model::{Version, lock};
use quorate_env::ByteBudget;
use quorate_node::state::watches::{Follower, WatchEnd};

/// Follows the keys that a client has read. A key is *held* from its read until the reply is on its way: an invalidation
/// that arrived first would leave the old value in the client's cache for good.
#[derive(Debug)]
pub(crate) struct Tracker {
    client: Arc<Client>,
    budget: Arc<ByteBudget>,
    state: Mutex<TrackerState>,
    own: Mutex<OwnChanges>,
}

#[derive(Debug, Default)]
struct TrackerState {
    /// The connection that gets the invalidations.
    target: Weak<Client>,
    /// For each held key, whether it is to be invalidated at its release.
    held: BTreeMap<Bytes, bool>,
    has_deferred: bool,
    /// How often a key was held since the last release. Repeated keys count too, to limit the time for one command.
    holds: usize,
    /// The whole cache is to be invalidated at the release.
    is_all_deferred: bool,
}

impl Tracker {
    pub(crate) fn new(client: Arc<Client>, budget: Arc<ByteBudget>) -> Self {
        Self {
            client,
            budget,
            state: Mutex::default(),
            own: Mutex::default(),
        }
    }

    pub(crate) fn set_target(&self, target: &Arc<Client>) {
        lock(&self.state).target = Arc::downgrade(target);
    }

    /// Defers invalidations of a key. Returns `false` if too many are held.
    pub(crate) fn hold(&self, key: &Bytes) -> bool {
        let mut state = lock(&self.state);
        state.holds += 1;
        state.is_all_deferred |= state.holds > HELD_MAX;
        if !state.is_all_deferred {
            state.held.entry(key.clone()).or_default();
        }
        !state.is_all_deferred
    }

    /// Invalidates all held keys at their release.
    pub(crate) fn defer_held(&self) {
        for is_deferred in lock(&self.state).held.values_mut() {
            *is_deferred = true;
        }
    }

    /// Invalidates the client's whole cache at the release. For reads whose keys are not known.
    pub(crate) fn defer_all(&self) {
        lock(&self.state).is_all_deferred = true;
    }

    /// Keeps back all changes until it is known which are the client's own.
    pub(crate) fn begin_write(&self) {
        lock(&self.own).unsorted = Some(Vec::new());
    }

    /// The client has made these changes. Returns those that were kept back.
    pub(crate) fn end_write(&self, written: &BTreeMap<Bytes, Sighting>) -> Vec<Bytes> {
        let mut own = lock(&self.own);
        let (skipped, others): (Vec<_>, Vec<_>) = own
            .unsorted
            .take()
            .into_iter()
            .flatten()
            .partition(|(key, version)| {
                written
                    .get(key)
                    .is_some_and(|seen| seen.version == *version)
            });
        if self.is_broadcast() {
            own.expected.extend(
                written
                    .iter()
                    .map(|(key, seen)| (seen.version, xxh3_64(key))),
            );
            while own.expected.len() > EXPECTED_MAX {
                own.expected.pop_first();
            }
        }
        drop(own);
        others.iter().for_each(|(key, _)| self.invalidate(key));
        skipped.into_iter().map(|(key, _)| key).collect()
    }

    fn is_broadcast(&self) -> bool {
        self.client
            .tracking()
            .is_some_and(|options| options.mode == TrackingMode::Broadcast)
    }

    fn invalidate(&self, key: &Bytes) {
        let mut state = lock(&self.state);
        if let Some(is_deferred) = state.held.get_mut(key) {
            *is_deferred = true;
            state.has_deferred = true;
        } else {
            self.queue(&state.target, |queue| queue.push(key, &self.budget));
        }
    }

    /// Releases all keys, and queues what was deferred.
    pub(crate) fn release(&self) {
        let mut state = lock(&self.state);
        let released = std::mem::take(&mut *state);
        state.target = Weak::clone(&released.target);
        drop(state);
        if released.is_all_deferred {
            return self.queue(&released.target, InvalidationQueue::push_all);
        }
        for (key, _) in released
            .held
            .iter()
            .filter(|(_, is_deferred)| **is_deferred)
        {
            self.queue(&released.target, |queue| queue.push(key, &self.budget));
        }
    }

    pub(crate) fn is_held(&self, key: &[u8]) -> bool {
        lock(&self.state).held.contains_key(key)
    }

    pub(crate) fn holds_any(&self) -> bool {
        let state = lock(&self.state);
        state.holds > 0 || state.is_all_deferred
    }

    /// Whether an invalidation was deferred since the last release.
    pub(crate) fn has_deferred(&self) -> bool {
        lock(&self.state).has_deferred
    }

    fn queue(&self, target: &Weak<Client>, push: impl FnOnce(&InvalidationQueue)) {
        if let Some(target) = target.upgrade() {
            push(&target.invalidations);
        } else if let Some(id) = self.client.break_redirect() {
            self.client.invalidations.push_broken_redirect(id);
        }
    }
}

impl Follower for Tracker {
    fn ended(&self, key: &Bytes, why: WatchEnd) {
        match why {
            WatchEnd::Changed(state) if lock(&self.own).takes(key, state.stamp.content()) => {}
            WatchEnd::Everything(cause) => {
                let state = lock(&self.state);
                self.queue(&state.target, |queue| queue.push_all_once(cause));
                // That may overtake the reply.
                if state.held.contains_key(key) {
                    drop(state);
                    self.invalidate(key);
                }
            }
            WatchEnd::Changed(_) | WatchEnd::Other => self.invalidate(key),
        }
    }
}

/// Changes that may be the client's own.
#[derive(Debug, Default)]
struct OwnChanges {
    /// The changes that have arrived during the client's current write. `None`: no write is in progress.
    unsorted: Option<Vec<(Bytes, Option<Version>)>>,
    /// The versions of the client's latest writes, with the hashes of their keys. With `BCAST`, these writes are
    /// reported after their replies.
    expected: BTreeSet<(Option<Version>, u64)>,
}

impl OwnChanges {
    fn takes(&mut self, key: &Bytes, version: Option<Version>) -> bool {
        if self.expected.contains(&(version, xxh3_64(key))) {
            return true;
        }
        let unsorted = self.unsorted.as_mut().filter(|all| all.len() < HELD_MAX);
        unsorted
            .map(|all| all.push((key.clone(), version)))
            .is_some()
    }
}

const EXPECTED_MAX: usize = 1_024;

/// The most keys that are held at once: more than the pipelined commands of one input usually have. Holding that many
/// takes milliseconds.
const HELD_MAX: usize = 16_384;

//! Requests of a node that is alone in its ring.
//!
//! This node's own copy is the whole quorum. The rules of a replica are the same, but there are no
//! peers to wait for, no hints to store and no batches to build.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Inner;
use super::memory_waits::MemoryWaits;
use crate::replica::{Replica, Written};
use quorate_command::{Context, Limit, Reply, State, Update};
use quorate_core::model::{
    Body, Database, Expiry, HashedKey, Kind, LARGE_COLLECTION_BYTES, LargeCollection, Lead, Millis,
    Record, RecordRef, Summary, Version, WriteRole,
};
use quorate_core::ring::View;
use quorate_core::wire::Refusal;
use quorate_store::{ExpiryChange, Replacement};

/// Runs requests at once. It is valid for one batch only: get a new one for the next, as the ring may have changed.
#[derive(Debug)]
pub struct Local<'a> {
    inner: &'a Inner,
    replica: &'a Replica,
    view: Arc<View>,
    wall: Millis,
    database: Database,
}

/// A key of a client.
#[derive(Debug, Clone, Copy)]
pub struct LocalKey<'a> {
    /// The key's name in the selected database.
    pub name: &'a [u8],
    /// The key's hash, if [`Replica::prefetch`] has returned that since the database was selected.
    pub hash: Option<u64>,
}

impl<'a> From<&'a [u8]> for LocalKey<'a> {
    fn from(name: &'a [u8]) -> Self {
        Self { name, hash: None }
    }
}

impl<'a> Local<'a> {
    pub(super) fn new(inner: &'a Inner) -> Option<Self> {
        let view = Arc::clone(&inner.node.view.borrow());
        Some(Self {
            inner,
            replica: &inner.node.alone_in(&view)?.replica,
            view,
            wall: inner.node.env.clock.wall(),
            database: Database::default(),
        })
    }

    /// Selects the database of the requests that follow.
    pub const fn select(&mut self, database: Database) {
        self.database = database;
    }

    /// Whether a command of the given size must take the usual path, which slows writes near the memory limit.
    #[must_use]
    pub fn is_slowed(&self, bytes: usize) -> bool {
        MemoryWaits::is_slowed(bytes, self.replica)
    }

    /// Whether plain writes of this size certainly fit. Otherwise they must take the usual path.
    #[inline]
    #[must_use]
    pub fn takes(&self, bytes: usize) -> bool {
        self.replica.headroom().admits(WriteRole::Producer, bytes)
    }

    fn hashed<'k>(&self, bytes: &'k [u8], known: Option<u64>) -> HashedKey<'k> {
        let hasher = &self.inner.node.hasher;
        debug_assert!(known.is_none_or(|hash| hash == hasher.hash(bytes)));
        let hash = known.unwrap_or_else(|| hasher.hash(bytes));
        HashedKey {
            bytes,
            hash,
            partition: self.view.params().partitions.of(hash),
        }
    }

    /// Reads a live value in place: `read` runs under a lock and must be short.
    pub fn get<T>(&self, key: LocalKey<'_>, read: impl FnOnce(Option<(&[u8], Kind)>) -> T) -> T {
        self.get_stored(&self.database.key(key.name), key.hash, read)
    }

    /// Like [`Self::get`], for a key as the ring names it.
    #[inline]
    pub(crate) fn get_stored<T>(
        &self,
        key: &[u8],
        hash: Option<u64>,
        read: impl FnOnce(Option<(&[u8], Kind)>) -> T,
    ) -> T {
        let key = self.hashed(key, hash);
        let now = self.now();
        self.replica.read(key, |record| {
            let live =
                record.filter(|record| !record.is_expired(now) && record.kind != Kind::Pending);
            read(live.and_then(|record| Some((record.value?, record.kind))))
        })
    }

    /// The value, if it is a large collection.
    #[must_use]
    pub fn collection(&self, key: &[u8]) -> Option<LargeCollection> {
        let key = self.database.key(key);
        let key = self.inner.node.hashed(&self.view, &key);
        let record = self.replica.collection(key)?;
        match record.body {
            Body::Large(large) if record.expiry.at.is_none_or(|at| at > self.now()) => Some(*large),
            _ => None,
        }
    }

    /// Everything but the value, if there is a live one.
    #[must_use]
    pub fn summary(&self, key: &[u8]) -> Option<Summary> {
        let key = self.database.key(key);
        let key = self.inner.node.hashed(&self.view, &key);
        let (summary, _floor) = self.replica.summary_with_floor(key);
        summary.filter(|summary| summary.is_live(self.now()))
    }

    /// Writes a value, or deletes it (`None`). Returns whether there was a live value. `None`: it has to wait for a
    /// transaction or an update, and nothing was done.
    pub fn write(
        &self,
        key: LocalKey<'_>,
        value: Option<&[u8]>,
        expires_at: Option<Millis>,
    ) -> Result<Option<bool>, Refusal> {
        let bytes = self.database.key(key.name);
        let key = self.hashed(&bytes, key.hash);
        let is_held = |held: Summary| held.is_live(self.now()) || held.kind == Kind::Pending;
        if value.is_none() && !self.replica.summary(key).is_some_and(is_held) {
            // No other copy needs a tombstone, and `WATCH` would take one for a change.
            return Ok(Some(false));
        }
        loop {
            let version = self.stamp();
            let expiry = Expiry {
                version,
                at: expires_at,
            };
            let record = RecordRef {
                version,
                expiry,
                value,
                kind: Kind::String,
                covers: false,
            };
            match self.replica.write_once(key, record, None, self.wall)? {
                Written::Applied(prior) => return Ok(Some(prior.live)),
                // Another connection wrote a newer version first: retry with a version above that.
                // Each retry means that some other write took effect.
                Written::Superseded(by) => self.pass(by.stamp.unwrap_or_default().newest())?,
                Written::Promised(_) => return Ok(None),
            }
        }
    }

    /// Writes or deletes (`None`) several keys at one moment. Returns how many had a live value. `None`: nothing was done,
    /// because that needs a transaction.
    pub fn write_together<'k>(
        &self,
        writes: impl Iterator<Item = (&'k [u8], Option<&'k [u8]>)>,
    ) -> Option<usize> {
        // The last value of a key counts.
        let writes =
            BTreeMap::from_iter(writes.map(|(key, value)| (self.database.key(key), value)));
        let now = self.now();
        let mut found = Vec::with_capacity(writes.len());
        let mut newest = Version::default();
        for (key, value) in &writes {
            let key = self.hashed(key, None);
            let held = self.replica.summary(key);
            if held.is_some_and(|held| !held.kind.is_clear(false) || held.kind == Kind::Pending) {
                return None;
            }
            newest = newest.max(held.map_or_default(|held| held.stamp.newest()));
            found.push((key, held, *value));
        }
        self.pass(newest).ok()?;
        let version = self.stamp();
        let mut live = 0;
        let mut growth = 0;
        let all = Vec::from_iter(found.into_iter().map(|(key, held, value)| {
            let is_live = held.is_some_and(|held| held.is_live(now));
            live += usize::from(is_live);
            growth += value.map_or_default(|value| key.bytes.len() + value.len());
            let record = RecordRef {
                version,
                expiry: Expiry { version, at: None },
                value,
                kind: Kind::String,
                covers: false,
            };
            Replacement {
                key,
                held: held.map(|held| held.stamp),
                // As in `write`, a missing key gets no tombstone.
                record: (value.is_some() || is_live).then(|| record.to_record()),
            }
        }));
        let is_written = self.replica.replace_together(&all, growth, self.wall)?;
        is_written.then_some(live)
    }

    /// Updates a key and returns the reply. `None`: it may take long, and nothing was done.
    pub fn update(&self, key: LocalKey<'_>, update: &Update) -> Option<Result<Reply, Refusal>> {
        let bytes = self.database.key(key.name);
        let key = self.hashed(&bytes, key.hash);
        let replica = self.replica;
        let headroom = replica.headroom();
        let context = Context {
            now: self.now(),
            lead: self.lead(),
            database: self.database,
            value_bytes_max: self.inner.node.result_bytes_max(),
            bounds: &self.inner.node.bounds(headroom),
            seed: self.random(),
            limit: &Limit::at_once(),
        };
        let may_be_large = replica.longest() >= LARGE_COLLECTION_BYTES as u64;
        if may_be_large
            && !headroom.is_limited()
            && let Some(reply) = self.update_in_place(key, update, context)
        {
            return Some(Ok(reply));
        }
        loop {
            let read = || {
                replica.read(key, |record| {
                    let bytes =
                        |record: RecordRef<'_>| record.kind.work_bytes(record.value_bytes());
                    let bytes = record.map(bytes);
                    let is_short = !update.is_slow(bytes.unwrap_or(0));
                    is_short.then(|| record.map(|record| record.to_record()))
                })
            };
            let is_quick = |record: &Record| match &record.body {
                Body::Large(large) => update.is_quick_on(large.entries()),
                Body::Value(_) | Body::Tombstone => false,
            };
            let held = match may_be_large.then(|| replica.collection(key)).flatten() {
                Some(large) if large.kind == Kind::Locked => return None,
                Some(large) if is_quick(&large) => Some(large),
                Some(large) if update.is_slow(large.kind.work_bytes(large.value_bytes())) => {
                    return None;
                }
                Some(large) => Some(large),
                None => read()?,
            };
            let mut state = State::of(held.as_ref(), context.now);
            // It has to wait for the transaction.
            if state.lock().is_some() {
                return None;
            }
            let reply = state.within_headroom(
                context,
                || update.role(),
                |state| update.apply(state, context),
            );
            if reply.is_out_of_memory() {
                replica.count_refusal();
                return Some(Err(Refusal::OutOfMemory));
            }
            if !state.is_changed() {
                return Some(Ok(reply));
            }
            match self.replace(key, held.as_ref(), &state) {
                Ok(true) => return Some(Ok(reply)),
                // Another write came first: apply the update to the new value. Each retry means
                // that some other write took effect.
                Ok(false) => {}
                Err(refusal) => return Some(Err(refusal)),
            }
        }
    }

    /// Applies a short change to a large collection in place. `None`: the update is not such a change.
    fn update_in_place(
        &self,
        key: HashedKey<'_>,
        update: &Update,
        context: Context<'_>,
    ) -> Option<Reply> {
        if !matches!(
            update,
            Update::Hash(_)
                | Update::Set(_)
                | Update::SortedSet(_)
                | Update::Geo(_)
                | Update::List(_)
        ) {
            return None;
        }
        let mut reply = None;
        let change = |held: Record, version| {
            let mut state = State::of(Some(&held), context.now);
            let before = held.version;
            drop(held);
            reply = Some(update.apply(&mut state, context));
            state.record(if state.is_changed() { version } else { before })
        };
        let store = self
            .replica
            .store_with_room(update.bytes() + key.bytes.len(), self.wall)?;
        store.change_in_place(
            key,
            || self.stamp(),
            context.now,
            |entries| update.is_quick_on(entries),
            change,
        );
        reply
    }

    /// Replaces a record by the result of an update. Returns `false` if the record has changed meanwhile.
    fn replace(
        &self,
        key: HashedKey<'_>,
        held: Option<&Record>,
        state: &State,
    ) -> Result<bool, Refusal> {
        let stamp = held.map(Record::stamp);
        self.pass(stamp.unwrap_or_default().newest())?;
        let record = state.record(self.stamp());
        let replica = self.replica;
        replica.replace(key, stamp, &record, self.wall)
    }

    /// Changes when a live value expires. Returns what is held now, and the expiry before.
    pub fn change_expiry(
        &self,
        key: &[u8],
        at: Option<Millis>,
    ) -> Result<(Option<Summary>, Option<Millis>), Refusal> {
        let key = self.database.key(key);
        let key = self.inner.node.hashed(&self.view, &key);
        loop {
            let expiry = Expiry {
                version: self.stamp(),
                at,
            };
            match self.replica.change_expiry(key, expiry, self.wall)? {
                ExpiryChange::Done {
                    now_held,
                    expired_at_before,
                } => {
                    return Ok((now_held, expired_at_before));
                }
                ExpiryChange::Superseded { by } => self.pass(by.newest())?,
            }
        }
    }

    /// The seed for a command that needs random numbers. It changes with each write, and each millisecond.
    #[must_use]
    pub fn random(&self) -> u64 {
        self.inner.node.clock.read(self.wall).0
    }

    fn stamp(&self) -> Version {
        Version {
            hlc: self.inner.node.clock.tick(self.wall),
            node: self.inner.node.clock.writer(self.inner.node.writer),
        }
    }

    /// The time by which TTLs are computed and judged.
    #[must_use]
    pub fn now(&self) -> Millis {
        self.inner.node.clock.read(self.wall).millis()
    }

    /// See [`NodeContext::lead`](crate::context::NodeContext::lead).
    #[must_use]
    pub fn lead(&self) -> Lead {
        self.inner.node.lead()
    }

    /// Executes a read on a value.
    #[must_use]
    pub fn answer(&self, read: &Update, found: State, now: Millis) -> Reply {
        let room = self.inner.node.memory.reply_bytes();
        read.answer(found, now, self.lead(), self.random(), room)
    }

    fn pass(&self, version: Version) -> Result<(), Refusal> {
        let clock = &self.inner.node.clock;
        clock
            .hlc
            .observe(version.hlc, self.wall)
            .map_err(|_| Refusal::ClockDrift)
    }
}

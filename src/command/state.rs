//! The state of a key while commands are executed on it.

use bytes::Bytes;

use super::draw::Draw;
use super::{Held, Known, Limit, Reply, Show, Shown};
use crate::model::{
    Body, Collected, Collection, Database, FieldExpiries, Fields, KeyLock, Kind,
    LARGE_COLLECTION_BYTES, LargeCollection, LockedValue, Millis, Record, Version, difference,
    encode_expiries, expiries_bytes, own_expiry, split_expiries,
};

/// The state of a key while commands work on it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "they are independent of each other"
)]
pub struct State {
    /// If `is_apart`, its `value` is outdated.
    held: Option<Held>,
    /// The entries of a hash, set, sorted set or list. They are kept so that several commands find them only once.
    collection: Option<Collection>,
    /// `collection` is newer than the value in `held`.
    is_apart: bool,
    /// `collection` was found in a value, whose memory it shares.
    is_borrowed: bool,
    /// The version of the record at the beginning.
    version: Option<Version>,
    /// The state was changed since the beginning, by another operation in the same batch.
    is_another: bool,
    is_changed: bool,
    /// How many commands have used random numbers.
    draws: u64,
    /// When fields of a hash expire.
    expiries: FieldExpiries,
    /// The transaction that has locked the key.
    lock: Option<KeyLock>,
    /// The expiry was changed since the key was locked.
    has_new_expiry: bool,
}

/// The conditions under which a command is executed.
#[derive(Debug, Clone, Copy)]
pub struct Context<'a> {
    /// The current time.
    pub now: Millis,
    /// The database of the key.
    pub database: Database,
    /// The maximum size of a value.
    pub value_bytes_max: usize,
    /// The source of random numbers, for commands like `SPOP`.
    pub seed: u64,
    /// How long scripts may run.
    pub limit: &'a Limit,
}

impl From<Option<Held>> for State {
    /// The result of a read, which has no version.
    fn from(held: Option<Held>) -> Self {
        Self {
            held,
            ..Self::default()
        }
    }
}

impl From<LargeCollection> for State {
    /// The result of a read, which has no version.
    fn from(large: LargeCollection) -> Self {
        let held = Held {
            value: Bytes::new(),
            kind: large.entries().kind(),
            expires_at: None,
        };
        Self {
            held: Some(held),
            collection: Some(large.entries().clone()),
            is_apart: true,
            ..Self::default()
        }
    }
}

impl Held {
    /// A hash as if none of its fields could expire; any other value is returned as it is.
    #[must_use]
    pub fn without_expired_fields(self, now: Millis) -> Option<Self> {
        State::seen(Some(self), None, now).held().cloned()
    }
}

impl State {
    /// All fields of a hash, as a reply.
    pub(super) fn show_fields(&mut self) -> Result<Reply, Reply> {
        let fields = self.take::<Fields>()?;
        let reply = Reply::Entries(Shown::all(&fields, Show::Map));
        self.keep(fields);
        Ok(reply)
    }

    /// The state of a record at a point in time.
    #[must_use]
    pub fn of(record: Option<&Record>, now: Millis) -> Self {
        let live = record.filter(|record| !record.is_expired(now) && record.is_value());
        if let Some(record) = live.filter(|record| record.kind == Kind::Locked) {
            return Self::of_locked(record, now);
        }
        let large = live.and_then(|record| match &record.body {
            Body::Large(large) => Some(large.entries().clone()),
            Body::Value(_) | Body::Tombstone => None,
        });
        let held = live.map(|record| Held {
            value: match &record.body {
                Body::Value(value) => value.clone(),
                Body::Large(_) | Body::Tombstone => Bytes::new(),
            },
            kind: record.kind,
            expires_at: match &record.body {
                // The record expires with the last field, if that is earlier.
                Body::Value(value)
                    if record.kind == Kind::TimedHash
                        && record.expiry.version == record.version =>
                {
                    own_expiry(value)
                }
                Body::Value(_) | Body::Large(_) | Body::Tombstone => record.expiry.at,
            },
        });
        let mut state = Self {
            version: record.map(|record| record.stamp().newest()),
            is_apart: large.is_some(),
            collection: large,
            ..held.into()
        };
        state.drop_expired_fields(now);
        state
    }

    /// The state of a key that another node has returned, with the version of its record.
    pub(super) fn seen(held: Option<Held>, version: Option<Version>, now: Millis) -> Self {
        let mut state = Self {
            version,
            ..held.and_then(|held| held.unless_expired(now)).into()
        };
        state.drop_expired_fields(now);
        state
    }

    /// The value behind a lock, and the lock.
    fn of_locked(record: &Record, now: Millis) -> Self {
        let version = Some(record.stamp().newest());
        let Some(LockedValue { lock, value }) = record.whole().and_then(LockedValue::decode) else {
            // It is damaged: the same as no value.
            return Self {
                version,
                ..Self::default()
            };
        };
        // The expiry of a locked record does not count, unless a client has set it since.
        let has_new_expiry = record.expiry.version != record.version;
        let held = value.map(|(value, kind, expires_at)| Held {
            value,
            kind,
            expires_at: match has_new_expiry {
                true => record.expiry.at,
                false => expires_at,
            },
        });
        let mut state = Self {
            version,
            lock: Some(lock),
            has_new_expiry,
            ..held.and_then(|held| held.unless_expired(now)).into()
        };
        state.drop_expired_fields(now);
        state
    }

    /// The transaction that has locked the key.
    #[must_use]
    pub const fn lock(&self) -> Option<KeyLock> {
        self.lock
    }

    /// Locks the key.
    pub(super) const fn set_lock(&mut self, lock: KeyLock) {
        self.lock = Some(lock);
        self.is_changed = true;
        self.is_another = true;
    }

    /// Removes the lock, and writes a value; `None`: the old one stays.
    pub(super) fn unlock(&mut self, written: Option<Option<Held>>, now: Millis) {
        self.lock = None;
        self.is_changed = true;
        self.is_another = true;
        let Some(mut written) = written else {
            return;
        };
        if let (true, Some(held), Some(written)) = (self.has_new_expiry, &self.held, &mut written) {
            written.expires_at = held.expires_at;
        }
        self.set(written.and_then(|written| written.unless_expired(now)));
    }

    /// The current value.
    #[must_use]
    pub fn held(&mut self) -> Option<&Held> {
        self.encode();
        self.held.as_ref()
    }

    /// The current value, or only its type and expiry: a collection is encoded only if `needs_value`.
    pub(super) fn held_if(&mut self, needs_value: bool) -> Option<&Held> {
        match needs_value {
            true => self.held(),
            false => self.held.as_ref(),
        }
    }

    /// The metadata of the current value.
    pub(super) fn known(&self) -> Option<Known> {
        self.held.as_ref().map(|held| Known {
            kind: held.kind,
            bytes: self.held_bytes(),
            expires_at: held.expires_at,
        })
    }

    /// The size of the current value.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        match (&self.held, &self.collection) {
            (Some(_), Some(collection)) if self.is_apart => collection.bytes(),
            (Some(held), _) => held.value.len(),
            (None, _) => 0,
        }
    }

    /// See [`Kind::work_bytes`].
    #[must_use]
    pub fn work_bytes(&self) -> usize {
        let kind = self.held.as_ref().map_or(Kind::String, |held| held.kind);
        kind.work_bytes(self.held_bytes())
    }

    /// Whether it is a collection that is newer than its value.
    #[cfg(test)]
    pub(super) const fn is_apart(&self) -> bool {
        self.is_apart
    }

    /// Whether it must be written.
    #[must_use]
    pub const fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// Sets whether it must be written.
    pub const fn set_changed(&mut self, is_changed: bool) {
        self.is_changed = is_changed;
    }

    /// The version at the beginning; `None` if the state was changed since.
    pub(super) const fn unchanged_version(&self) -> Option<Option<Version>> {
        match self.is_another {
            true => None,
            false => Some(self.version),
        }
    }

    /// Whether the key is as a client has seen it: the record had this version, and a value if `is_live`.
    #[must_use]
    pub fn is_as_seen(&self, version: Option<Version>, is_live: bool) -> bool {
        self.version == version && (!is_live || self.held.is_some())
    }

    /// Whether the key does not exist.
    #[must_use]
    pub const fn is_missing(&self) -> bool {
        self.held.is_none()
    }

    /// The version at the beginning.
    pub(super) const fn version(&self) -> Option<Version> {
        self.version
    }

    /// Converts it to a record with this version.
    #[must_use]
    pub fn record(&self, version: Version) -> Record {
        if self.lock.is_some() {
            return self.locked_record(version);
        }
        let Some(held) = &self.held else {
            return Record::tombstone(version);
        };
        if !self.expiries.is_empty() {
            return self.timed_record(held, version);
        }
        let body = match &self.collection {
            Some(entries) if self.is_apart && entries.bytes() >= LARGE_COLLECTION_BYTES => {
                let entries = match self.is_borrowed {
                    true => entries.owned(),
                    false => entries.clone(),
                };
                Body::Large(Box::new(entries.into()))
            }
            Some(entries) if self.is_apart => Body::Value(entries.encode()),
            _ => Body::Value(held.value.clone()),
        };
        Record {
            kind: held.kind,
            body,
            ..Record::value(version, held.expires_at, Bytes::new())
        }
    }

    /// The record of a hash with fields that expire. It expires with the last of them, if all do.
    fn timed_record(&self, held: &Held, version: Version) -> Record {
        let fields = self.fields().map_or(0, |fields| fields.len());
        let last = self.expiries.values().max().copied();
        let last = last.filter(|_| self.expiries.len() >= fields);
        let expires_at = held.expires_at.into_iter().chain(last).min();
        Record {
            kind: Kind::TimedHash,
            ..Record::value(version, expires_at, self.parts().concat().into())
        }
    }

    /// The fields of a hash.
    fn fields(&self) -> Option<Fields> {
        match (&self.collection, &self.held) {
            (Some(collection), _) => Fields::of(collection.clone()).ok(),
            (None, Some(held)) if held.kind == Kind::Hash => Fields::decode(&held.value).ok(),
            (None, _) => None,
        }
    }

    /// Finds out when fields expire, if some do, and removes those that have expired.
    pub(super) fn drop_expired_fields(&mut self, now: Millis) {
        if let Some(held) = self
            .held
            .as_mut()
            .filter(|held| held.kind == Kind::TimedHash)
        {
            // If it is damaged, the hash is, too, which the next command notices.
            let (expiries, fields) = split_expiries(&held.value).unwrap_or_default();
            (held.kind, held.value, self.expiries) = (Kind::Hash, fields, expiries);
        }
        if !self.expiries.values().any(|at| *at <= now) {
            return;
        }
        let Some(fields) = self.fields() else {
            return;
        };
        let is_live = |name: &[u8]| self.expiries.get(name).is_none_or(|at| *at > now);
        let fields = fields.retained(is_live);
        self.expiries.retain(|_, at| *at > now);
        if fields.is_empty() {
            (self.held, self.collection, self.is_apart) = (None, None, false);
        } else {
            (self.collection, self.is_apart) = (Some(fields.into()), true);
        }
    }

    /// How many bytes the value has in addition to its fields, because some of them expire.
    pub(super) fn expiries_bytes(&self) -> usize {
        match self.expiries.is_empty() {
            true => 0,
            false => expiries_bytes(&self.expiries),
        }
    }

    /// When a field expires.
    pub(super) fn field_expiry(&self, field: &[u8]) -> Option<Millis> {
        self.expiries.get(field).copied()
    }

    /// Sets when a field expires that exists; `None`: never.
    pub(super) fn expire_field(&mut self, field: &[u8], at: Option<Millis>) {
        match at {
            Some(at) => _ = self.expiries.insert(Bytes::copy_from_slice(field), at),
            None => _ = self.expiries.remove(field),
        }
        (self.is_changed, self.is_another) = (true, true);
    }

    /// A field was written or deleted.
    pub(super) fn forget_expiry(&mut self, field: &[u8]) {
        if !self.expiries.is_empty() {
            self.expiries.remove(field);
        }
    }

    /// Sets when the value expires.
    pub(super) fn expire(&mut self, expires_at: Option<Millis>, now: Millis) {
        if expires_at.is_some_and(|at| at <= now) {
            return self.set(None);
        }
        if let Some(held) = &mut self.held {
            held.expires_at = expires_at;
            (self.is_changed, self.is_another) = (true, true);
        }
    }

    /// The current value as it is stored: for a hash, with the times at which fields expire.
    #[must_use]
    pub fn whole(&mut self) -> Option<Held> {
        let held = self.held()?.clone();
        if self.expiries.is_empty() {
            return Some(held);
        }
        let expiries = encode_expiries(held.expires_at, &self.expiries);
        Some(Held {
            value: [expiries, held.value].concat().into(),
            kind: Kind::TimedHash,
            ..held
        })
    }

    /// The record of a locked key. If nobody ever unlocks it, it does not exist for much longer than without the lock.
    fn locked_record(&self, version: Version) -> Record {
        let expires_at = match &self.held {
            Some(held) => held.expires_at,
            None => Some(Millis(0)),
        };
        let least = Millis(version.hlc.millis().0.saturating_add(LOCKED_MS_MAX));
        let expires_at = expires_at.map(|at| at.max(least));
        Record {
            kind: Kind::Locked,
            ..Record::value(version, expires_at, self.parts().concat().into())
        }
    }

    /// The kind of the value as it is stored, and when it expires.
    pub(super) fn stored(&self) -> Option<(Kind, Option<Millis>)> {
        let held = self.held.as_ref()?;
        let kind = match self.expiries.is_empty() {
            true => held.kind,
            false => Kind::TimedHash,
        };
        Some((kind, held.expires_at))
    }

    /// The value in parts: those that were not changed still have the memory of the old value.
    fn parts(&self) -> Vec<Bytes> {
        let mut parts = match (&self.held, &self.collection) {
            (Some(_), Some(collection)) if self.is_apart => collection.parts(),
            (Some(held), _) => vec![held.value.clone()],
            (None, _) => Vec::new(),
        };
        if !self.expiries.is_empty() {
            let own = self.held.as_ref().and_then(|held| held.expires_at);
            parts.insert(0, encode_expiries(own, &self.expiries));
        }
        if let Some(lock) = &self.lock {
            parts.insert(0, LockedValue::header(lock, self.stored()));
        }
        parts
    }

    /// How the value differs from the one at the beginning, if that is long and most of it has stayed.
    #[must_use]
    pub fn difference(&self, before: &Record) -> Option<Bytes> {
        match &before.body {
            Body::Large(large) => {
                let is_whole = self.lock.is_none() && self.expiries.is_empty();
                if let (true, Some(_), Some(entries)) =
                    (is_whole && self.is_apart, &self.held, &self.collection)
                {
                    return entries.difference(large.entries());
                }
                self.difference_from(&large.entries().parts())
            }
            Body::Value(value) => self.difference_from_value(before.kind, value),
            Body::Tombstone => None,
        }
    }

    /// The same, where this was the value at the beginning.
    #[must_use]
    pub(super) fn difference_from_value(&self, kind: Kind, value: &Bytes) -> Option<Bytes> {
        if value.len() < LARGE_COLLECTION_BYTES {
            return None;
        }
        let entries = Collection::decode(kind, value);
        let parts = entries.map_or_else(|| vec![value.clone()], |entries| entries.parts());
        self.difference_from(&parts)
    }

    fn difference_from(&self, old: &[Bytes]) -> Option<Bytes> {
        let new = self.parts();
        (!new.is_empty()).then(|| difference(old, &new)).flatten()
    }

    /// Sets the value; `None` deletes it.
    pub(super) fn set(&mut self, held: Option<Held>) {
        self.held = held;
        self.collection = None;
        self.is_apart = false;
        self.expiries.clear();
        self.drop_expired_fields(Millis(0));
        self.is_changed = true;
        self.is_another = true;
    }

    /// The value as a string, if there is one.
    ///
    /// # Errors
    /// The error reply, if the value has another type.
    pub(super) fn string(&self) -> Result<Option<Bytes>, Reply> {
        match &self.held {
            None => Ok(None),
            Some(held) if held.kind == Kind::String => Ok(Some(held.value.clone())),
            Some(_) => Err(Reply::wrong_type()),
        }
    }

    /// Sets a string.
    ///
    /// # Errors
    /// The error reply, if it is too large.
    pub(super) fn write(
        &mut self,
        value: &[u8],
        expires_at: Option<Millis>,
        context: Context<'_>,
    ) -> Result<(), Reply> {
        if value.len() > context.value_bytes_max {
            return Err(Reply::too_long(context.value_bytes_max));
        }
        let held = Held {
            value: Bytes::copy_from_slice(value),
            kind: Kind::String,
            expires_at,
        };
        self.set(held.unless_expired(context.now));
        Ok(())
    }

    /// Sets a string and keeps the current expiry.
    pub(super) fn rewrite(&mut self, value: &[u8], context: Context<'_>) -> Result<(), Reply> {
        let expires_at = self.held.as_ref().and_then(|held| held.expires_at);
        self.write(value, expires_at, context)
    }

    /// Takes the value as a collection, which must be returned with `keep` or `put`. Without a value it is empty.
    ///
    /// # Errors
    /// The error reply, if the value has another type.
    pub(super) fn take<C: Collected>(&mut self) -> Result<C, Reply> {
        if let Some(collection) = self.collection.take() {
            return C::of(collection).map_err(|other| {
                self.collection = Some(other);
                Reply::wrong_type()
            });
        }
        match &self.held {
            None => Ok(C::default()),
            Some(held) if held.kind == C::KIND => {
                self.is_borrowed = true;
                C::decode(&held.value).map_err(|damaged| Reply::Error(damaged.to_string()))
            }
            Some(_) => Err(Reply::wrong_type()),
        }
    }

    /// Returns a collection that was not changed.
    pub(super) fn keep(&mut self, collection: impl Collected) {
        // Without a value nothing is kept: it would look like an existing one.
        self.collection = (!collection.is_empty()).then(|| collection.into());
    }

    /// Sets a collection and keeps the expiry. An empty one is deleted.
    pub(super) fn put<C: Collected>(&mut self, collection: C, now: Millis) {
        let held = Held {
            value: Bytes::new(),
            kind: C::KIND,
            expires_at: self.held.as_ref().and_then(|held| held.expires_at),
        };
        let expiries = std::mem::take(&mut self.expiries);
        self.set(held.unless_expired(now).filter(|_| !collection.is_empty()));
        if self.held.is_some() {
            if C::KIND == Kind::Hash {
                self.expiries = expiries;
            }
            self.collection = Some(collection.into());
            self.is_apart = true;
        }
    }

    /// Random numbers for the next command.
    pub(super) const fn draws(&mut self, context: Context<'_>) -> Draw {
        self.draws += 1;
        Draw::new(context.seed.rotate_left(32) ^ self.draws)
    }

    /// Encodes the collection if it is newer than the value.
    fn encode(&mut self) {
        if let (true, Some(held), Some(collection)) =
            (self.is_apart, &mut self.held, &self.collection)
        {
            held.value = collection.encode();
        }
        self.is_apart = false;
    }
}

/// How long a locked key stays at least if it would expire: longer than transactions are decided.
pub(super) const LOCKED_MS_MAX: u64 = 3_600_000;

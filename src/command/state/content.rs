//! The value of a key with its expiries, and its forms: encoded, or as a collection that can be changed.

use bytes::Bytes;

use super::call_log::RemoteValue;
use crate::Held;
use quorate_core::model::{
    Body, Collected, Collection, FieldExpiries, Fields, KeyLock, Kind, LARGE_COLLECTION_BYTES,
    LockedValue, Millis, StoredCollection, difference, patched,
};

/// What clients can see of a key. Knows nothing of versions. Clones share the value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Content {
    /// If `is_apart`, its `value` is outdated.
    pub(crate) held: Option<Held>,
    /// The entries of a hash, set, sorted set or list, or the pages of a long string. They are kept so that several commands find them only once.
    pub(crate) collection: Option<Collection>,
    /// `collection` is newer than the value in `held`.
    pub(crate) is_apart: bool,
    /// `collection` was found in a value, whose memory it shares.
    pub(super) is_borrowed: bool,
    /// When fields of a hash expire; never empty. Fields that have expired may still be there.
    pub(crate) expiries: Option<Box<FieldExpiries>>,
    /// The value is on other nodes, and that in `held` is empty.
    pub(super) remote: Option<Box<RemoteValue>>,
}

impl From<Option<Held>> for Content {
    fn from(mut held: Option<Held>) -> Self {
        let mut content = Self::default();
        if let Some(held) = held.as_mut().filter(|held| held.kind == Kind::TimedHash) {
            // If it is damaged, the hash is, too, which the next command notices.
            let (expiries, fields) = FieldExpiries::split(&held.value).unwrap_or_default();
            content.collection = Collection::decode(Kind::Hash, &fields);
            content.expiries = (!expiries.is_empty()).then(|| Box::new(expiries));
            content.is_borrowed = true;
            held.kind = Kind::Hash;
            held.value = fields;
        }
        Self { held, ..content }
    }
}

impl Content {
    /// The content of a record that has arrived in one piece. A long string is prepared for changes.
    pub(super) fn of_stored(held: Held) -> Self {
        if held.kind != Kind::String || held.value.len() < LARGE_COLLECTION_BYTES {
            return Some(held).into();
        }
        Self {
            collection: Collection::decode(held.kind, &held.value),
            is_borrowed: true,
            ..Some(held).into()
        }
    }
    /// A collection, without its lock.
    pub(super) fn of_collection(stored: StoredCollection, expires_at: Option<Millis>) -> Self {
        let held = Held {
            value: Bytes::new(),
            kind: stored.collection.kind(),
            expires_at,
        };
        Self {
            held: Some(held),
            collection: Some(stored.collection),
            is_apart: true,
            is_borrowed: false,
            remote: None,
            expiries: stored.expiries.filter(|expiries| !expiries.is_empty()),
        }
    }

    /// What results from a [`Write::Change`](crate::Write::Change); `None`: that is from another value.
    pub(super) fn patched(&self, change: &Held) -> Option<Self> {
        let stored = self.as_collection(None);
        if let Some(stored) = stored.and_then(|stored| stored.patched(change.kind, &change.value)) {
            return Some(Self {
                is_borrowed: self.is_borrowed || self.collection.is_none(),
                ..Self::of_collection(stored, change.expires_at)
            });
        }
        let value = patched(&self.whole()?.value, &change.value)?.into();
        Some(Some(Held { value, ..*change }).into())
    }

    /// Sets when a field expires; `None`: never.
    pub(crate) fn expire_field(&mut self, field: &[u8], at: Option<Millis>) {
        if at.is_some() || self.expiries.is_some() {
            self.expiries.get_or_insert_default().set(field, at);
            self.expiries.take_if(|expiries| expiries.is_empty());
        }
    }

    /// Removes a field and its expiry.
    pub(super) fn remove_field(&mut self, field: &[u8]) {
        if let Some(Collection::Hash(fields)) = &mut self.collection {
            fields.remove(field);
            self.is_apart = true;
            self.expire_field(field, None);
        }
    }

    /// Removes all fields that have expired, in time proportional to the hash.
    pub(super) fn retain_live_fields(&mut self, now: Millis) {
        if let (Some(Collection::Hash(fields)), Some(expiries)) =
            (&mut self.collection, &mut self.expiries)
        {
            let mut passed: Vec<_> = expiries.passed(now).collect();
            passed.sort_unstable();
            *fields = fields.retained(|name| passed.binary_search(&name).is_err());
            **expiries = expiries.later_than(now);
            self.expiries.take_if(|expiries| expiries.is_empty());
            self.is_apart = true;
        }
    }

    /// The fields of a hash in which some expire.
    pub(crate) const fn fields(&self) -> Option<&Fields> {
        if let Some(Collection::Hash(fields)) = &self.collection {
            Some(fields)
        } else {
            None
        }
    }

    /// When the key ceases to exist: with its own expiry, or with its last field.
    pub(super) fn ends_at(&self) -> Option<Millis> {
        let own = self.held.as_ref()?.expires_at;
        let Some((expiries, fields)) = self.expiries.as_ref().zip(self.fields()) else {
            return own;
        };
        let last = expiries.last().filter(|_| expiries.len() >= fields.len());
        own.into_iter().chain(last).min()
    }

    /// The size of the value, without the expiries of fields.
    pub(crate) fn bytes(&self) -> usize {
        match (&self.held, &self.collection) {
            (Some(_), Some(collection)) if self.is_apart => collection.bytes(),
            (Some(held), _) => self
                .remote
                .as_ref()
                .map_or(held.value.len(), |remote| remote.bytes),
            (None, _) => 0,
        }
    }

    /// The size of the value as it is stored.
    pub(super) fn stored_bytes(&self) -> usize {
        self.bytes()
            + self
                .expiries
                .as_ref()
                .map_or_default(|expiries| expiries.bytes())
    }

    /// The kind of the value as it is stored, and when it expires.
    pub(crate) fn stored(&self) -> Option<(Kind, Option<Millis>)> {
        let held = self.held.as_ref()?;
        let kind = self.expiries.as_ref().map(|_| Kind::TimedHash);
        Some((kind.unwrap_or(held.kind), held.expires_at))
    }

    /// The value as it is stored. A collection is copied.
    pub(crate) fn whole(&self) -> Option<Held> {
        let (kind, expires_at) = self.stored()?;
        Some(Held {
            value: self.encode(None),
            kind,
            expires_at,
        })
    }

    /// The body of a record with this lock. A large collection is not copied.
    pub(super) fn body(&self, lock: Option<&KeyLock>) -> Body {
        let is_large = self.collection.is_some() && self.stored_bytes() >= LARGE_COLLECTION_BYTES;
        match is_large.then(|| self.as_collection(lock)).flatten() {
            Some(stored) if self.is_borrowed => Body::Large(Box::new(stored.owned().into())),
            Some(stored) => Body::Large(Box::new(stored.into())),
            None => Body::Value(self.encode(lock)),
        }
    }

    /// How the value with this lock differs from a stored one, if that is long and most of it has stayed.
    pub(super) fn difference(
        &self,
        lock: Option<&KeyLock>,
        kind: Kind,
        before: &Bytes,
    ) -> Option<Bytes> {
        if before.len() < LARGE_COLLECTION_BYTES {
            return None;
        }
        match StoredCollection::decode(kind, before) {
            Some(before) => self.difference_from(lock, &before),
            None => difference(std::slice::from_ref(before), &[self.encode(lock)]),
        }
    }

    /// How the value with this lock differs from a stored collection that is already decoded; `None` if the value is short.
    pub(super) fn difference_from(
        &self,
        lock: Option<&KeyLock>,
        before: &StoredCollection,
    ) -> Option<Bytes> {
        if self.stored_bytes() < LARGE_COLLECTION_BYTES {
            return None;
        }
        self.as_collection(lock)?.difference(before)
    }

    /// The value with this lock, if it is a collection.
    pub(super) fn as_collection(&self, lock: Option<&KeyLock>) -> Option<StoredCollection> {
        let (held, (kind, _)) = self.held.as_ref().zip(self.stored())?;
        let decode = || Collection::decode(held.kind, &held.value);
        Some(StoredCollection {
            collection: self.collection.clone().or_else(decode)?,
            kind: lock.map_or(kind, |_| Kind::Locked),
            head: self.head(lock),
            expiries: self.expiries.clone(),
        })
    }

    fn encode(&self, lock: Option<&KeyLock>) -> Bytes {
        let value = match (&self.held, &self.collection) {
            (Some(_), Some(collection)) if self.is_apart => collection.encode(),
            (Some(held), _) => held.value.clone(),
            (None, _) => Bytes::new(),
        };
        if lock.is_none() && self.expiries.is_none() {
            return value;
        }
        let mut parts = vec![self.head(lock)];
        parts.extend(self.expiries.iter().flat_map(|expiries| expiries.parts()));
        parts.push(value);
        parts.concat().into()
    }

    /// See [`StoredCollection::head`].
    fn head(&self, lock: Option<&KeyLock>) -> Bytes {
        let lock = lock.map_or_default(|lock| LockedValue::header(lock, self.stored()));
        match self.expiries.as_ref().zip(self.held.as_ref()) {
            Some((expiries, held)) => [&lock[..], &expiries.head(held.expires_at)].concat().into(),
            None => lock,
        }
    }
}

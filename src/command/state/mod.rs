//! The state of a key while commands are executed on it.

mod call_log;
pub(crate) mod content;
pub(crate) mod content_version;
pub(crate) mod decision;
pub(crate) mod given;
pub(crate) mod held;
pub(crate) mod known;
pub(crate) mod locks;

mod placeholder;
pub(crate) mod remote;
mod strings;

use bytes::Bytes;

use self::content::Content;
use self::content_version::{ContentVersion, Sighting, is_unchanged};

use super::draw::Draw;
use super::{Held, Known, Limit, Reply, StepReply, Write};
use crate::Bounds;
use quorate_core::model::{
    Body, Collected, Collection, Damaged, Database, Fields, KeyLock, Kind, LARGE_COLLECTION_BYTES,
    LargeCollection, Lead, LockedValue, Millis, Record, Stamp, Summary, Version, difference,
    own_expiry,
};

/// The state of a key while commands work on it. Clones share the value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent of each other")]
pub struct State {
    content: Content,
    /// The content as it was last written, if something has expired and was removed since. Only a write changes the stored
    /// bytes, so that a transaction can write its difference from them.
    written: Option<Box<Content>>,
    version: ContentVersion,
    is_changed: bool,
    /// A command has created, overwritten or removed the key.
    is_replaced: bool,
    /// How many commands have used random numbers.
    draws: u64,
    /// The transaction that has locked the key.
    lock: Option<KeyLock>,
    /// The expiry was changed since the key was locked.
    has_new_expiry: bool,
    /// A record of the kind [`Kind::Pending`]. Any write or lock removes it.
    placeholder: Option<Box<Held>>,
    /// About how much of the value the present transaction has written. The rest is shared with the stored value.
    pub(crate) fresh_bytes: usize,
    /// The value has come from another key without a copy: see [`given`].
    is_given: bool,
}

/// The conditions under which a command is executed.
#[derive(Debug, Clone, Copy)]
pub struct Context<'a> {
    /// The ring's time now.
    pub now: Millis,
    /// Converts the points in time that clients send or get.
    pub lead: Lead,
    /// The database of the key.
    pub database: Database,
    /// The maximum size of a string.
    pub value_bytes_max: usize,
    /// The other limits.
    pub bounds: &'a Bounds,
    /// The source of random numbers, for commands like `SPOP`.
    pub seed: u64,
    /// How long scripts may run.
    pub limit: &'a Limit,
}

impl From<Option<Held>> for State {
    /// The result of a read, which has no version. It is not decoded before [`Update::answer`](super::Update::answer).
    fn from(held: Option<Held>) -> Self {
        Self {
            content: Content {
                held,
                ..Content::default()
            },
            ..Self::default()
        }
    }
}

impl From<LargeCollection> for State {
    /// The result of a read, which has no version.
    fn from(large: LargeCollection) -> Self {
        Self {
            content: Content::of_collection(large.entries().clone(), None),
            ..Self::default()
        }
    }
}

impl Held {
    /// A hash as if none of its fields could expire; any other value is returned as it is.
    #[must_use]
    pub fn without_expired_fields(self, now: Millis) -> Option<Self> {
        let mut state = State::seen(Some(self), None, now);
        state.drop_expired_fields(now);
        state.held().cloned()
    }
}

impl State {
    /// Finds out when the fields in the result of a read expire.
    pub(super) fn decode(&mut self, now: Millis) {
        let held = &mut self.content.held;
        if let Some(timed) = held.take_if(|held| held.kind == Kind::TimedHash) {
            self.content = Some(timed).into();
        }
        self.drop_if_expired(now);
    }

    /// The state of a record at a point in time.
    #[must_use]
    pub fn of(record: Option<&Record>, now: Millis) -> Self {
        let mut state = Self {
            version: ContentVersion::new(record.and_then(|record| record.stamp().content())),

            ..Self::default()
        };
        if let Some(record) = record.filter(|record| !record.is_expired(now)) {
            state.content = state.open(record).unwrap_or_default();
            state.drop_if_expired(now);
        }
        state
    }

    /// Notes the lock of a record, and returns its content. `None`: it has no value, or a damaged lock.
    fn open(&mut self, record: &Record) -> Option<Content> {
        let (mut value, large) = match &record.body {
            Body::Value(value) => (value.clone(), None),
            Body::Large(large) => (large.entries().head.clone(), Some(large.entries())),
            Body::Tombstone => return None,
        };
        let mut kind = record.kind;
        let mut expires_at = record.expiry.at;
        // The expiry of such records is not that of the key, unless a client has set it since.
        let has_new_expiry = record.expiry.version > record.version;
        if kind == Kind::Locked {
            let locked = LockedValue::decode(&value)?;
            self.lock = Some(locked.lock);
            self.has_new_expiry = has_new_expiry;
            (value, kind, expires_at) = locked.value?;
        } else if kind == Kind::TimedHash {
            expires_at = own_expiry(&value);
        } else if kind == Kind::Pending {
            self.placeholder = Some(Box::new(Held {
                value,
                kind,
                expires_at,
            }));
            return None;
        }
        if has_new_expiry {
            expires_at = record.expiry.at;
        }
        Some(match large {
            Some(stored) => Content::of_collection(stored.clone(), expires_at),
            None => Content::of_stored(Held {
                value,
                kind,
                expires_at,
            }),
        })
    }

    /// The state of a key that another node has returned, with its content version.
    #[must_use]
    pub(crate) fn seen(held: Option<Held>, version: Option<Version>, now: Millis) -> Self {
        let mut state = Self {
            version: ContentVersion::new(version),
            content: held.into(),
            ..Self::default()
        };
        state.drop_if_expired(now);
        state
    }

    /// The state in the reply to a read or a lock. A value that the reply omits is taken from `own`, a record of the same key.
    /// `None`: it is another reply, or that record has other content.
    #[must_use]
    pub fn of_reply(reply: &Reply, own: Option<&Record>) -> Option<Self> {
        if let Reply::Seen(seen, version) = reply {
            let held = seen.clone().map(|(value, kind, expires_at)| Held {
                value,
                kind,
                expires_at,
            });
            return Some(Self::seen(held, *version, Millis(0)));
        }
        let omitted = reply.omitted()?;
        let mut state = Self::of(own, Millis(0)).keeping_content(true);
        state.lock = None;
        (state.summary()? == omitted).then_some(state)
    }

    /// A key whose value is not known, for commands that only replace it, delete it or ask whether it exists.
    #[must_use]
    pub fn without_value(summary: &Summary) -> Self {
        let held = summary.value_bytes.map(|_| Held {
            value: Bytes::new(),
            kind: summary.kind,
            expires_at: summary.expires_at,
        });
        Self::seen(held, summary.stamp.content(), Millis(0))
    }

    /// Prepares the state for changes whose result gets this ballot. For `is_kept`, see [`Self::keeping_content`].
    #[must_use]
    pub const fn under(mut self, ballot: Version, is_kept: bool) -> Self {
        self.version.ballot = Some(ballot);
        self.keeping_content(is_kept)
    }

    /// Sets whether the state keeps its content version until it is written. The epochs of a ring do without that.
    #[must_use]
    pub const fn keeping_content(mut self, is_kept: bool) -> Self {
        self.version.is_kept = is_kept;
        self
    }

    /// The transaction that has locked the key.
    #[must_use]
    pub const fn lock(&self) -> Option<KeyLock> {
        self.lock
    }

    /// Locks the key.
    pub(super) fn set_lock(&mut self, lock: KeyLock) {
        if self.is_missing() {
            self.written = None;
            self.placeholder = None;
        }
        self.lock = Some(lock);
        self.has_new_expiry = false;
        self.is_changed = true;
    }

    /// Removes the lock, and writes what its transaction has decided.
    ///
    /// # Errors
    /// If that is a difference from another value. Then nothing is changed.
    pub(super) fn unlock(&mut self, write: &Write, now: Millis) -> Result<(), Damaged> {
        let content = match write {
            Write::Nothing => None,
            // Its proposer puts the value in its place.
            Write::Staged(_) => return Err(Damaged),
            Write::Change(change) | Write::Replace(_, Some(change))
                if *change == Held::NO_VALUE && self.is_missing() =>
            {
                None
            }
            Write::Delete | Write::Replace(_, None) => Some(Content::default()),
            Write::Set(written) | Write::Replace(_, Some(written)) => {
                Some(Some(written.clone()).into())
            }
            // An expiry that was set since the key was locked has passed.
            Write::Change(_) if self.is_missing() && self.has_new_expiry => {
                Some(Content::default())
            }
            Write::Change(_) if self.stored().held.is_none() => Some(Content::default()),
            Write::Change(change) => Some(self.stored().patched(change).ok_or(Damaged)?),
        };
        self.lock = None;
        self.is_changed = true;
        if let Some(mut content) = content {
            if self.has_new_expiry
                && let Some((held, new)) = self.content.held.as_ref().zip(content.held.as_mut())
            {
                new.expires_at = held.expires_at;
            }
            self.content = content;
            self.on_write();
            self.drop_if_expired(now);
        }
        Ok(())
    }

    /// The reply to a read or a lock. A value that is longer than `bytes_max` is omitted.
    pub(super) fn show(&mut self, bytes_max: u32) -> Reply {
        let is_long = |summary: &Summary| summary.value_bytes > Some(bytes_max.into());
        if let Some(summary) = self.summary().filter(is_long) {
            return Reply::Step(StepReply::Omitted(Box::new(summary)));
        }
        let seen = self
            .whole()
            .map(|held| (held.value, held.kind, held.expires_at));
        Reply::Seen(seen, self.version.show())
    }

    /// See [`StepReply::Omitted`].
    fn summary(&mut self) -> Option<Summary> {
        let (kind, expires_at) = self.stored().stored().filter(|_| !self.is_missing())?;
        Some(Summary {
            stamp: Stamp::fresh(self.version.show().unwrap_or_default()),
            expires_at,
            value_bytes: Some(self.stored().stored_bytes() as u64),
            kind,
        })
    }

    /// The current value.
    #[must_use]
    pub fn held(&mut self) -> Option<&Held> {
        self.encode();
        self.content.held.as_ref()
    }

    /// The current value, cut off after so many entries if it is large.
    pub(super) fn beginning(&self, entries: usize) -> Option<Held> {
        let mut held = self.content.held.clone()?;
        if let Some(collection) = &self.content.collection {
            held.value = collection.first_bytes(entries);
        }
        Some(held)
    }

    /// The metadata of the current value.
    pub(super) fn known(&self) -> Option<Known> {
        self.content.held.as_ref().map(|held| Known {
            kind: held.kind,
            bytes: self.held_bytes(),
            expires_at: held.expires_at,
        })
    }

    /// What listings and counts show of the key: its kind, and whether it expires.
    #[must_use]
    pub fn listed(&self) -> Option<(Kind, bool)> {
        self.content
            .held
            .as_ref()
            .map(|held| (held.kind, held.expires_at.is_some()))
    }

    /// The size of the current value.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.content.bytes()
    }

    /// About how much memory the key takes on a home.
    #[must_use]
    pub fn footprint(&self) -> usize {
        let has_record = !self.is_missing() || self.placeholder.is_some();
        self.content.stored_bytes() + usize::from(has_record) * RECORD_BYTES
    }

    /// The size of the value, unless that has stayed on its homes or shares the memory of this node's store.
    #[must_use]
    pub fn copied_bytes(&self) -> usize {
        if self.is_remote() || (self.content.is_apart && !self.content.is_borrowed) {
            0
        } else {
            self.held_bytes()
        }
    }

    /// Notes that a command may have written so many bytes into the value.
    pub(crate) fn add_fresh(&mut self, bytes: usize) {
        if self.is_replaced && !self.is_given {
            self.fresh_bytes = self.held_bytes();
        } else if self.is_changed {
            self.fresh_bytes = self.held_bytes().min(self.fresh_bytes + bytes);
        }
    }

    /// The value if it is large and decoded, and whether fields of it expire.
    pub(super) fn large(&self) -> Option<(&Collection, bool)> {
        let collection = self.content.collection.as_ref()?;
        let is_large = collection.bytes() >= LARGE_COLLECTION_BYTES;
        is_large.then_some((collection, self.content.expiries.is_some()))
    }

    /// See [`Kind::work_bytes`].
    #[must_use]
    pub fn work_bytes(&self) -> usize {
        let kind = self.content.stored().map_or(Kind::String, |(kind, _)| kind);
        kind.work_bytes(self.held_bytes())
    }

    /// Whether the state holds a decoded collection that is newer than its encoded value.
    #[cfg(test)]
    pub(super) const fn is_apart(&self) -> bool {
        self.content.is_apart
    }

    /// Whether the state has changed and must be written.
    #[must_use]
    pub const fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// Whether a command has deleted the key. Even if it found no value, a tombstone must hide older writes that wait in hints.
    #[must_use]
    pub const fn needs_tombstone(&self) -> bool {
        self.is_replaced && self.is_missing()
    }

    /// The changes so far are committed, and the key stays locked for further ones.
    pub(crate) const fn on_commit(&mut self) {
        self.is_changed = false;
        self.is_replaced = false;
    }

    /// Sets whether it must be written.
    pub const fn set_changed(&mut self, is_changed: bool) {
        self.is_changed = is_changed;
    }

    /// The content version at the beginning, and whether the key exists.
    #[must_use]
    pub const fn sighting(&self) -> Sighting {
        Sighting {
            version: self.version.first,
            is_live: !self.is_missing(),
        }
    }

    /// Whether the key is as a client has seen it: with this content version, and with a value if `is_live`.
    #[must_use]
    pub(crate) fn is_as_seen(&self, version: Option<Version>, is_live: bool) -> bool {
        !self.version.is_written() && is_unchanged(Sighting { version, is_live }, self.sighting())
    }

    /// Whether the key does not exist.
    #[must_use]
    pub(crate) const fn is_missing(&self) -> bool {
        self.content.held.is_none()
    }

    /// Converts it to a record with this version.
    #[must_use]
    pub fn record(&self, version: Version) -> Record {
        let content = self.stored();
        let mut record = Record::tombstone(version);
        record.expiry.version = self.version.stamp(version).expiry;

        if let Some(placeholder) = &self.placeholder {
            record.kind = placeholder.kind;
            record.expiry.at = placeholder.expires_at;
            record.body = Body::Value(placeholder.value.clone());
            return record;
        }
        (record.kind, record.expiry.at) = match (self.lock, content.stored()) {
            // Its transaction may have given it another expiry.
            (Some(_), _) => (Kind::Locked, None),
            (None, Some((kind, _))) if !self.is_missing() => (kind, content.ends_at()),
            (None, _) => return record,
        };
        record.body = content.body(self.lock.as_ref());
        record
    }

    /// The current value as it is stored: for a hash, with the times at which fields expire.
    #[must_use]
    pub fn whole(&self) -> Option<Held> {
        self.content
            .held
            .as_ref()
            .and_then(|_| self.stored().whole())
    }

    /// How the value differs from the one at the beginning, if that is long and most of it has stayed.
    #[must_use]
    pub fn difference(&self, before: &Record) -> Option<Bytes> {
        let content = self.stored();
        let lock = self.lock.as_ref();
        if self.is_missing() && lock.is_none() {
            return None;
        }
        match &before.body {
            Body::Large(large) => content.difference_from(lock, large.entries()),
            Body::Value(value) => content.difference(lock, before.kind, value),
            Body::Tombstone => None,
        }
    }

    /// Whether a transaction that has locked this value may write its difference from it.
    pub(super) fn is_base(&self) -> bool {
        let content = self.stored();
        let stays =
            self.version.is_kept || (content.expiries.is_none() && content.ends_at().is_none());
        !self.is_remote() && stays && content.stored_bytes() >= LARGE_COLLECTION_BYTES
    }

    /// What a transaction writes to leave this state. `base`: the state that it has locked, if a difference may refer to it.
    #[must_use]
    pub fn to_write(&self, base: Option<&Self>) -> Write {
        if self.is_remote() {
            debug_assert!(self.remote_write().is_some(), "see `lack_of_write`");
            return self.remote_write().unwrap_or(Write::Nothing);
        }
        if self.needs_tombstone() && !self.is_changed {
            // `Delete` would be a change for `WATCH`.
            return Write::Change(Held::NO_VALUE);
        }

        let change = base.map(Self::stored).and_then(|base| {
            let (kind, expires_at) = self.content.stored()?;
            let value = match base.as_collection(None) {
                Some(base) => self.content.difference_from(None, &base),
                None => difference(&[base.whole()?.value], &[self.content.whole()?.value]),
            }?;
            Some(Write::Change(Held {
                value,
                kind,
                expires_at,
            }))
        });
        change.unwrap_or_else(|| self.whole().map_or(Write::Delete, Write::Set))
    }

    /// Removes the value if it has expired, or all of its fields have.
    pub(super) fn drop_if_expired(&mut self, now: Millis) {
        if self.content.ends_at().is_some_and(|at| at <= now) {
            *self.expiring() = Content::default();
        }
    }

    /// Removes all fields that have expired, in time proportional to their number.
    pub(super) fn drop_expired_fields(&mut self, now: Millis) {
        self.drop_if_expired(now);
        let expired = self.expired_fields(now);
        let all = self.content.fields();
        if expired > all.map_or_default(Fields::len) / REMOVAL_COST {
            self.expiring().retain_live_fields(now);
        } else {
            self.drop_earliest_fields(expired, now);
        }
    }

    /// Removes up to `count` fields that have expired.
    pub(super) fn drop_earliest_fields(&mut self, count: usize, now: Millis) {
        if let Some(expiries) = &self.content.expiries {
            let names: Vec<_> = expiries
                .passed(now)
                .take(count)
                .map(<[u8]>::to_vec)
                .collect();
            self.drop_expired_among(names.iter().map(Vec::as_slice), now);
        }
    }

    /// Removes those of these fields that have expired, and the hash if all others have, too.
    pub(super) fn drop_expired_among<'a, N: Iterator<Item = &'a [u8]>>(
        &mut self,
        names: N,
        now: Millis,
    ) {
        if self.expired_fields(now) == 0 {
            return;
        }
        self.drop_if_expired(now);
        for name in names {
            if self.field_expiry(name).is_some_and(|at| at <= now) {
                self.expiring().remove_field(name);
            }
        }
    }

    /// How many fields have expired, but are not removed yet.
    pub(super) fn expired_fields(&self, now: Millis) -> usize {
        let expiries = self.content.expiries.as_ref();
        expiries.map_or_default(|expiries| expiries.count_passed(now))
    }

    /// How many bytes the value has in addition to its fields, because some of them expire.
    pub(super) fn expiries_bytes(&self) -> usize {
        self.content
            .expiries
            .as_ref()
            .map_or_default(|expiries| expiries.bytes())
    }

    /// When a field expires.
    pub(super) fn field_expiry(&self, field: &[u8]) -> Option<Millis> {
        self.content.expiries.as_ref()?.get(field)
    }

    /// Sets when a field expires that exists; `None`: never.
    pub(super) fn expire_field(&mut self, field: &[u8], at: Option<Millis>) {
        self.content.expire_field(field, at);
        self.on_write();
    }

    /// A field was written or deleted.
    pub(super) fn forget_expiry(&mut self, field: &[u8]) {
        self.content.expire_field(field, None);
    }

    /// Sets when the value expires.
    pub(super) fn expire(&mut self, expires_at: Option<Millis>, now: Millis) {
        if expires_at.is_some_and(|at| at <= now) {
            return self.set(None);
        }
        if let Some(held) = &mut self.content.held {
            held.expires_at = expires_at;
            self.on_write();
        }
    }

    /// Replaces the value; `None` deletes it.
    pub(super) fn set(&mut self, held: Option<Held>) {
        self.is_replaced = true;
        self.is_given = false;
        self.edit(held);
    }

    /// Sets a value that was made from the present one.
    pub(super) fn edit(&mut self, held: Option<Held>) {
        if self.is_missing() || held.is_none() {
            self.is_replaced = true;
            self.is_given = false;
        }
        self.content = held.into();
        self.on_write();
    }

    /// Takes the value as a collection, which must be returned with `keep` or `put`. Without a value it is empty.
    ///
    /// # Errors
    /// The error reply, if the value has another type.
    pub(super) fn take<C: Collected>(&mut self) -> Result<C, Reply> {
        if let Some(collection) = self
            .content
            .collection
            .take_if(|collection| collection.kind() == C::KIND)
        {
            return C::of(collection).ok_or_else(Reply::wrong_type);
        }
        match &self.content.held {
            None => Ok(C::default()),
            Some(held) if held.kind == C::KIND => {
                self.content.is_borrowed = true;
                C::decode(&held.value).map_err(|damaged| Reply::Error(damaged.to_string()))
            }
            Some(_) => Err(Reply::wrong_type()),
        }
    }

    /// Returns a collection that was not changed.
    pub(super) fn keep(&mut self, collection: impl Collected) {
        // Without a value nothing is kept: it would look like an existing one.
        self.content.collection = (!collection.is_empty()).then(|| collection.into());
    }

    /// Sets a collection and keeps the expiry. An empty one is deleted.
    pub(super) fn put<C: Collected>(&mut self, collection: C, now: Millis) {
        let held = Held {
            value: Bytes::new(),
            kind: C::KIND,
            expires_at: self.content.held.as_ref().and_then(|held| held.expires_at),
        };
        let expiries = self.content.expiries.take();
        let is_borrowed = self.content.is_borrowed;
        self.edit(held.unless_expired(now).filter(|_| !collection.is_empty()));
        if self.content.held.is_some() {
            if C::KIND == Kind::Hash {
                self.content.expiries = expiries;
            }
            self.content.collection = Some(collection.into());
            self.content.is_apart = true;
            self.content.is_borrowed = is_borrowed;
        }
    }

    /// Random numbers for the next command.
    pub(super) const fn draws(&mut self, context: Context<'_>) -> Draw {
        self.draws += 1;
        Draw::new(context.seed.rotate_left(32) ^ self.draws)
    }

    fn on_write(&mut self) {
        self.is_changed = true;
        self.written = None;
        self.placeholder = None;
        self.version.on_write();
    }

    /// The content that a record gets.
    fn stored(&self) -> &Content {
        self.written.as_deref().unwrap_or(&self.content)
    }

    /// The content, to remove something from it that has expired.
    fn expiring(&mut self) -> &mut Content {
        if self.written.is_none() && !self.version.is_private() {
            self.written = Some(Box::new(self.content.clone()));
        }
        &mut self.content
    }

    /// Encodes the collection if it is newer than the value.
    fn encode(&mut self) {
        if let (true, Some(held), Some(collection)) = (
            self.content.is_apart,
            &mut self.content.held,
            &self.content.collection,
        ) {
            held.value = collection.encode();
        }
        self.content.is_apart = false;
    }
}

/// To remove one field takes about as long as to copy this many.
const REMOVAL_COST: usize = 16;
/// About what a record takes besides its value.
const RECORD_BYTES: usize = 64;

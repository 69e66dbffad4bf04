//! The encoding of one record in memory.
//!
//! A map of keys to records would need two allocations and about 80 bytes for each. Here a record is a
//! sequence of bytes: a header, the key and the value. The header leaves out fields that are not
//! needed:
//!
//! ```text
//! flags 1 | key length - 1: 1, or 2 if long | value length 2, if short
//!         | kind 1, unless it is a string | checksum 4
//!         | value version 16 | expires at 8, if any | expiry version 16, if it differs
//!         | key | value
//! ```
//!
//! The checksum detects records that a memory fault has altered (Bairavasundaram et al., *An Analysis
//! of Data Corruption in the Storage Stack*, FAST 2008, explains why to check for this). Its first byte
//! covers what comes before it, the flags and the lengths. It is cheap enough to be checked at each
//! access, because a wrong length would lead into the neighbouring records. The other three bytes cover
//! the rest.
//!
//! A value that is not short has no length field: such a record has an allocation of its own, whose
//! length gives that of the value.

use bytes::Bytes;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use quorate_core::model::{
    Body, Collection, Expiry, HlcTime, KEY_BYTES_MAX, KeyLock, Kind, LARGE_COLLECTION_BYTES,
    LockedValue, Millis, NodeTag, PagedString, Record, RecordRef, Stamp, StoredCollection, Summary,
    Version,
};

/// A record in place.
#[derive(Debug, Clone, Copy)]
pub(super) struct Packed<'a> {
    bytes: &'a [u8],
    head: Head,
    /// The value, if that is a large collection or a long string. Then the one in `bytes` is empty.
    entries: Option<&'a StoredCollection>,
}

impl<'a> Packed<'a> {
    /// The record at the beginning of `bytes`, which [`Layout::write`] wrote. If its flags or lengths
    /// are damaged, this is a record without a key, and [`Packed::is_intact`] is `false`.
    #[inline(always)]
    pub(super) fn at(bytes: &'a [u8]) -> Self {
        Self::read(bytes).unwrap_or(DAMAGED)
    }

    /// The record at the beginning of `bytes`; `None`: its flags or lengths are damaged, so that its end is unknown.
    #[inline(always)]
    pub(super) fn read(bytes: &'a [u8]) -> Option<Self> {
        let head = Head::of(bytes)?;
        Some(Self {
            bytes: bytes.get(..head.end)?,
            head,
            entries: None,
        })
    }

    /// Attaches the collection that is this record's value, which is stored apart from its header.
    #[inline]
    pub(super) const fn with(self, entries: Option<&'a StoredCollection>) -> Self {
        Self { entries, ..self }
    }

    /// The value, if it is a large collection.
    pub(super) const fn entries(self) -> Option<&'a StoredCollection> {
        self.entries
    }

    /// The key.
    #[inline]
    pub(super) fn key(self) -> &'a [u8] {
        &self.bytes[self.head.key_at..self.head.value_at]
    }

    /// Everything but the value.
    pub(super) fn summary(self) -> Summary {
        let summary = Summary::of(self.record());
        match self.entries {
            Some(entries) => Summary {
                value_bytes: Some(entries.bytes() as u64),
                ..summary
            },
            None => summary,
        }
    }

    /// Shows the record with its whole value. A large collection is copied for that.
    #[inline]
    pub(super) fn show<T>(self, show: impl FnOnce(RecordRef<'_>) -> T) -> T {
        let Some(entries) = self.entries else {
            return show(self.record());
        };
        let value = entries.encode();
        show(RecordRef {
            value: Some(&value),
            ..self.record()
        })
    }

    /// Like [`Self::show`], but if `has_stubs`, a long collection is shown as a [stub](RecordRef::is_stub).
    pub(super) fn show_or_stub<T>(
        self,
        has_stubs: bool,
        show: impl FnOnce(RecordRef<'_>) -> T,
    ) -> T {
        if has_stubs && self.is_long_collection() {
            show(self.record())
        } else {
            self.show(show)
        }
    }

    /// Whether the value is a collection that takes too long to be copied under a lock.
    #[inline]
    pub(super) fn is_long_collection(self) -> bool {
        self.entries.is_some_and(|entries| {
            entries.kind != Kind::String && entries.bytes() >= STUB_BYTES_MIN
        })
    }

    /// The record, borrowed. The value of a large collection is empty here: see [`Packed::show`].
    #[inline(always)]
    pub(super) fn record(self) -> RecordRef<'a> {
        let Stamp { value, expiry } = self.stamp();
        RecordRef {
            version: value,
            expiry: Expiry {
                version: expiry,
                at: self.expires_at(),
            },
            value: self.is_value().then(|| &self.bytes[self.head.value_at..]),
            kind: self.kind(),
            covers: self.has(COVERS),
        }
    }

    #[inline]
    pub(super) fn kind(self) -> Kind {
        let number = usize::from(self.kind_byte());
        Kind::ALL.get(number).copied().unwrap_or_default()
    }

    #[inline]
    fn kind_byte(self) -> u8 {
        if self.has(HAS_KIND) {
            self.bytes[self.head.check_at() - KIND_BYTES]
        } else {
            0
        }
    }

    /// The stamp, which orders records.
    #[inline]
    pub(super) fn stamp(self) -> Stamp {
        let at = self.head.version_at;
        let value = self.version_at(at);
        let expiry = if self.has(HAS_EXPIRY_VERSION) {
            let expires_at = if self.has(HAS_EXPIRY) { 8 } else { 0 };
            self.version_at(at + VERSION_BYTES + expires_at)
        } else {
            value
        };
        Stamp { value, expiry }
    }

    /// When the record expires; `None`: never.
    pub(super) fn expires_at(self) -> Option<Millis> {
        self.has(HAS_EXPIRY)
            .then(|| Millis(self.u64_at(self.head.version_at + VERSION_BYTES)))
    }

    /// Whether the record has expired at `now`.
    pub(super) fn is_expired(self, now: Millis) -> bool {
        self.expires_at().is_some_and(|at| at <= now)
    }

    /// Whether the record holds a value, as opposed to a tombstone.
    pub(super) fn is_value(self) -> bool {
        !self.has(IS_TOMBSTONE)
    }

    /// Whether the key exists at `now`. A locked record may stand for a missing key.
    #[inline]
    pub(super) fn is_live(self, now: Millis) -> bool {
        self.live_until().is_some_and(|until| until > now)
    }

    /// When the key ceases to exist, which is the greatest time if it has no expiry. `None`: it does not exist.
    #[inline]
    pub(super) fn live_until(self) -> Option<Millis> {
        let until = self.expires_at().unwrap_or(Millis(u64::MAX));
        match self.kind() {
            Kind::Locked => Some(self.locked()?.value?.2.map_or(until, |at| at.min(until))),
            kind => (self.is_value() && kind != Kind::Pending).then_some(until),
        }
    }

    /// The summary of the value, also if that is behind a lock.
    pub(super) fn unlocked_summary(self) -> Summary {
        let summary = self.summary();
        match (summary.kind == Kind::Locked).then(|| self.locked()?.value) {
            None => summary,
            Some(None) => Summary {
                value_bytes: None,
                ..summary
            },
            Some(Some((_, kind, expires_at))) => Summary {
                kind,
                expires_at,
                ..summary
            },
        }
    }

    /// The lock of a transaction, if it has one.
    pub(super) fn lock(self) -> Option<KeyLock> {
        Some(self.locked()?.lock)
    }

    /// The lock, with an empty value behind it.
    #[cold]
    fn locked(self) -> Option<LockedValue> {
        let value = self
            .record()
            .value
            .filter(|_| self.kind() == Kind::Locked)?;
        let value = self.entries.map_or(value, |stored| &stored.head[..]);
        let header = value.get(..Kind::Locked.added_bytes())?;
        LockedValue::decode(&Bytes::copy_from_slice(header))
    }

    /// The memory that the record takes, without its share of the table.
    #[inline]
    pub(super) fn bytes(self) -> u64 {
        (self.bytes.len() + self.entries.map_or_default(StoredCollection::memory)) as u64
    }

    /// The length of the packed record in bytes, without a collection that is stored apart.
    pub(super) const fn len(self) -> usize {
        self.bytes.len()
    }

    /// Whether [`kill`] was called on it.
    pub(super) fn is_dead(self) -> bool {
        self.has(IS_DEAD)
    }

    /// Whether the record is a value without an expiry, with a single version.
    #[inline]
    pub(super) fn is_plain(self) -> bool {
        !self.has(IS_TOMBSTONE | HAS_EXPIRY | HAS_EXPIRY_VERSION)
    }

    /// Whether the record's flags or lengths are damaged: then none of its content can be trusted.
    pub(super) const fn is_unreadable(self) -> bool {
        self.head.key_at == self.head.value_at
    }

    /// The whole record.
    pub(super) const fn as_bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// Whether the record still matches its checksum. The check of the header was verified when the record was read.
    pub(super) fn is_intact(self) -> bool {
        let (checks, body) = self.bytes[self.head.check_at()..].split_at(CHECKSUM_BYTES);
        let value = self.entries.map(|stored| &stored.collection);
        checks[1..] == body_check(xxh3_64(body))
            && !matches!(value, Some(Collection::String(string)) if !string.is_intact())
    }

    fn has(self, flag: u8) -> bool {
        self.bytes[0] & flag != 0
    }

    fn version_at(self, at: usize) -> Version {
        Version {
            hlc: HlcTime(self.u64_at(at)),
            node: NodeTag(self.u64_at(at + 8)),
        }
    }

    #[inline]
    fn u64_at(self, at: usize) -> u64 {
        let mut bytes = [0; 8];
        bytes.copy_from_slice(&self.bytes[at..at + 8]);
        u64::from_le_bytes(bytes)
    }
}

/// A record that is packed before it is applied. Applying it copies nothing, so the lock of its
/// partition is held no longer than for a small record.
#[derive(Debug)]
pub struct ReadyRecord {
    bytes: Vec<u8>,
    entries: Option<Box<StoredCollection>>,
}

/// A record with an allocation of its own.
#[derive(Debug)]
pub(super) struct Long {
    pub(super) bytes: Box<[u8]>,
    /// See [`Packed::entries`].
    pub(super) entries: Option<Box<StoredCollection>>,
}

impl ReadyRecord {
    /// Packs a record: copies it and computes its checksum.
    #[must_use]
    pub(crate) fn new(key: &[u8], record: RecordRef<'_>) -> Self {
        Self::in_parts(key, record, || {})
    }

    /// Packs a record like `new`, and calls `pause` after each part of a long value.
    #[must_use]
    pub fn in_parts(key: &[u8], record: RecordRef<'_>, pause: impl Fn()) -> Self {
        let value = record.value.unwrap_or_default();
        if Self::is_kept_apart(record) && record.kind == Kind::String {
            let mut bytes = Vec::with_capacity(value.len());
            let mut hash = Xxh3Default::new();
            copy_in_parts(value, &mut bytes, &mut hash, pause);
            let string = Collection::String(PagedString::checked(bytes, hash.digest()));
            return Self::of_collection(key, record, string.into());
        }
        if Self::is_kept_apart(record)
            && let Some(entries) =
                StoredCollection::decode(record.kind, &Bytes::copy_from_slice(value))
        {
            return Self::of_collection(key, record, entries.owned().indexed());
        }
        let layout = Layout::of(key, record);
        let mut bytes = Vec::with_capacity(layout.total());
        let check_at = layout.write_head(key, record, &mut bytes);
        let mut hash = Xxh3Default::new();
        hash.update(&bytes[check_at + CHECKSUM_BYTES..]);
        copy_in_parts(value, &mut bytes, &mut hash, pause);
        put_checks(&mut bytes, check_at, hash.digest());
        Self {
            bytes,
            entries: None,
        }
    }

    /// Like [`Self::in_parts`], but copies a collection only once.
    #[must_use]
    pub fn of_shared(key: &[u8], record: &Record, pause: impl Fn()) -> Self {
        let borrowed = RecordRef::from(record);
        let value = record
            .whole()
            .filter(|_| record.kind != Kind::String && Self::is_kept_apart(borrowed));
        match value.and_then(|value| StoredCollection::decode(record.kind, value)) {
            Some(entries) => Self::of_collection(key, borrowed, entries.owned().indexed()),
            None => Self::in_parts(key, borrowed, pause),
        }
    }

    /// Whether the value of a record is stored apart from its header, so that either can change without a copy of the whole.
    #[inline]
    pub(super) fn is_kept_apart(record: RecordRef<'_>) -> bool {
        record.value.is_some_and(|value| {
            value.len() >= LARGE_COLLECTION_BYTES && StoredCollection::is_in(record.kind, value)
        })
    }

    /// Packs a record whose value is the collection `entries`. The collection must have its own memory.
    #[must_use]
    pub fn of_collection(key: &[u8], record: RecordRef<'_>, entries: StoredCollection) -> Self {
        let record = RecordRef {
            value: Some(&[]),
            ..record
        };
        Self {
            entries: Some(Box::new(entries)),
            ..Self::new(key, record)
        }
    }

    /// The record, packed if its value is a large collection.
    #[must_use]
    pub fn if_large<'a>(key: &[u8], record: &'a Record) -> (RecordRef<'a>, Option<Self>) {
        match &record.body {
            Body::Large(large) => {
                let header = record.header();
                let entries = large.entries().clone();
                let ready = Self::of_collection(key, header, entries);
                (header, Some(ready))
            }
            Body::Value(_) | Body::Tombstone => (record.into(), None),
        }
    }

    /// The length of its value, if that is a large collection; otherwise 0.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        self.entries
            .as_ref()
            .map_or_default(|entries| entries.bytes())
    }

    /// The memory that it takes.
    pub(super) fn bytes(&self) -> u64 {
        let entries = self
            .entries
            .as_ref()
            .map_or_default(|entries| entries.memory());
        (self.bytes.len() + entries) as u64
    }

    /// The packed record; whether it covers others is known only when it is applied.
    pub(super) fn into_long(self, covers: bool) -> Long {
        let mut bytes = self.bytes;
        if covers {
            set_flag(&mut bytes, COVERS);
        }
        Long {
            bytes: bytes.into_boxed_slice(),
            entries: self.entries,
        }
    }
}

fn copy_in_parts(value: &[u8], out: &mut Vec<u8>, hash: &mut Xxh3Default, pause: impl Fn()) {
    for part in value.chunks(PART_BYTES) {
        out.extend_from_slice(part);
        hash.update(part);
        pause();
    }
}

/// Marks the record at the beginning of `bytes` as one that nothing points to any more.
pub(super) fn kill(bytes: &mut [u8]) {
    set_flag(bytes, IS_DEAD);
}

/// Sets a flag of a record, and updates its check.
fn set_flag(bytes: &mut [u8], flag: u8) {
    let head = Head::of(bytes);
    if let Some(flags) = bytes.first_mut() {
        *flags |= flag;
    }
    if let Some(head) = head {
        let (checked, check) = bytes.split_at_mut(head.check_at());
        check[0] = head_check(checked);
    }
}

/// The offsets of the parts of a record.
#[derive(Debug, Clone, Copy)]
struct Head {
    version_at: usize,
    key_at: usize,
    value_at: usize,
    end: usize,
}

impl Head {
    /// `None`: this is not the start of a record.
    #[inline(always)]
    fn of(bytes: &[u8]) -> Option<Self> {
        // All reads below are within this length.
        if bytes.len() < RECORD_BYTES_MIN {
            return None;
        }
        let flags = bytes[0];
        let u16_at = |at: usize| usize::from(u16::from_le_bytes([bytes[at], bytes[at + 1]]));
        let (key_len, mut at) = if flags & HAS_LONG_KEY == 0 {
            (usize::from(bytes[1]) + 1, 2)
        } else {
            (u16_at(1) + 1, 3)
        };
        let mut value_len = None;
        if flags & HAS_SHORT_VALUE != 0 {
            value_len = Some(u16_at(at));
            at += VALUE_LENGTH_BYTES;
        } else if flags & IS_TOMBSTONE != 0 {
            value_len = Some(0);
        }
        if flags & HAS_KIND != 0 {
            at += KIND_BYTES;
        }
        let check_at = at;
        let version_at = check_at + CHECKSUM_BYTES;
        let key_at = version_at + stamp_bytes(flags);
        let value_at = key_at + key_len;
        // A value that is not short extends to the end of the allocation.
        let end = value_len.map_or(bytes.len(), |len| value_at + len);
        let is_whole = value_at <= end
            && end <= bytes.len()
            && head_check(&bytes[..check_at]) == bytes[check_at];
        is_whole.then_some(Self {
            version_at,
            key_at,
            value_at,
            end,
        })
    }

    const fn check_at(self) -> usize {
        self.version_at - CHECKSUM_BYTES
    }
}

/// The layout of a record that is to be written.
#[derive(Debug, Clone, Copy)]
pub(super) struct Layout {
    flags: u8,
    kind: u8,
    total: usize,
}

impl Layout {
    /// The key was checked when it was received: 1 to 64 KiB.
    pub(super) fn of(key: &[u8], record: RecordRef<'_>) -> Self {
        debug_assert!(
            !key.is_empty() && key.len() <= KEY_BYTES_MAX,
            "checked when it was received"
        );
        let mut flags = 0;
        match record.value {
            None => flags |= IS_TOMBSTONE,
            Some(value) if value.len() <= SHORT_VALUE_BYTES_MAX => flags |= HAS_SHORT_VALUE,
            Some(_) => {}
        }
        if record.expiry.at.is_some() {
            flags |= HAS_EXPIRY;
        }
        if record.expiry.version != record.version {
            flags |= HAS_EXPIRY_VERSION;
        }
        if record.covers {
            flags |= COVERS;
        }
        let mut lengths = 1;
        let kind = record.kind as u8;
        if kind != 0 {
            flags |= HAS_KIND;
            lengths += KIND_BYTES;
        }
        if key.len() > SHORT_KEY_BYTES_MAX {
            flags |= HAS_LONG_KEY;
            lengths += 1;
        }
        if flags & HAS_SHORT_VALUE != 0 {
            lengths += VALUE_LENGTH_BYTES;
        }
        let value_len = record.value.map_or_default(<[u8]>::len);
        Self {
            flags,
            kind,
            total: 1 + lengths + CHECKSUM_BYTES + stamp_bytes(flags) + key.len() + value_len,
        }
    }

    /// The length of the record.
    pub(super) const fn total(self) -> usize {
        self.total
    }

    /// Whether the packed record contains its own length, so that other records can follow it in a segment.
    pub(super) const fn tells_its_length(self) -> bool {
        self.flags & (HAS_SHORT_VALUE | IS_TOMBSTONE) != 0
    }

    /// Appends the record.
    pub(super) fn write(self, key: &[u8], record: RecordRef<'_>, out: &mut Vec<u8>) {
        let before = out.len();
        let checksum_at = self.write_head(key, record, out);
        out.extend_from_slice(record.value.unwrap_or_default());
        set_checks(&mut out[before..], checksum_at - before);
        debug_assert_eq!(out.len() - before, self.total);
    }

    /// Appends all that comes before the value. Returns where the checksum belongs.
    #[inline]
    fn write_head(self, key: &[u8], record: RecordRef<'_>, out: &mut Vec<u8>) -> usize {
        out.push(self.flags);
        let length_less_one = key.len().saturating_sub(1) as u16;
        let [low, high] = length_less_one.to_le_bytes();
        out.push(low);
        if self.flags & HAS_LONG_KEY != 0 {
            out.push(high);
        }
        let value = record.value.unwrap_or_default();
        if self.flags & HAS_SHORT_VALUE != 0 {
            let length = value.len() as u16;
            out.extend_from_slice(&length.to_le_bytes());
        }
        if self.flags & HAS_KIND != 0 {
            out.push(self.kind);
        }
        let checksum_at = out.len();
        out.extend_from_slice(&[0; CHECKSUM_BYTES]);
        self.for_each_number(record, |number| {
            out.extend_from_slice(&number.to_le_bytes());
        });
        out.extend_from_slice(key);
        checksum_at
    }

    /// Overwrites a record of the same key if the layouts are the same; returns whether they were.
    pub(super) fn write_over(self, record: RecordRef<'_>, bytes: &mut [u8]) -> bool {
        let Some(before) = Packed::read(bytes) else {
            return false;
        };
        if before.bytes[0] != self.flags
            || before.kind_byte() != self.kind
            || before.len() != self.total
        {
            return false;
        }
        let head = before.head;
        let version_at = head.version_at;
        let value_at = head.value_at;
        let mut at = version_at;
        self.for_each_number(record, |number| {
            bytes[at..at + 8].copy_from_slice(&number.to_le_bytes());
            at += 8;
        });
        bytes[value_at..self.total].copy_from_slice(record.value.unwrap_or_default());
        set_checks(&mut bytes[..self.total], head.check_at());
        true
    }

    fn for_each_number(self, record: RecordRef<'_>, mut put: impl FnMut(u64)) {
        put(record.version.hlc.0);
        put(record.version.node.0);
        if let Some(expires_at) = record.expiry.at {
            put(expires_at.0);
        }
        if self.flags & HAS_EXPIRY_VERSION != 0 {
            put(record.expiry.version.hlc.0);
            put(record.expiry.version.node.0);
        }
    }
}

/// Writes the checksum of a record.
fn set_checks(record: &mut [u8], check_at: usize) {
    put_checks(
        record,
        check_at,
        xxh3_64(&record[check_at + CHECKSUM_BYTES..]),
    );
}

/// Writes the checksum of a record, given the hash of all that follows the checksum.
fn put_checks(record: &mut [u8], check_at: usize, body_hash: u64) {
    let (head, checks) = record.split_at_mut(check_at);
    checks[0] = head_check(head);
    checks[1..CHECKSUM_BYTES].copy_from_slice(&body_check(body_hash));
}

/// Each byte enters the check by a bijection: every change of a single byte is detected.
#[inline(always)]
fn head_check(head: &[u8]) -> u8 {
    head.iter()
        .fold(HEAD_CHECK_START, |check, byte| check.rotate_left(3) ^ byte)
}

const fn body_check(body_hash: u64) -> [u8; CHECKSUM_BYTES - 1] {
    let [a, b, c, ..] = body_hash.to_le_bytes();
    [a, b, c]
}

const fn stamp_bytes(flags: u8) -> usize {
    let expiry = if flags & HAS_EXPIRY != 0 { 8 } else { 0 };
    let expiry_version = if flags & HAS_EXPIRY_VERSION != 0 {
        VERSION_BYTES
    } else {
        0
    };
    VERSION_BYTES + expiry + expiry_version
}

const IS_TOMBSTONE: u8 = 1;
const HAS_EXPIRY: u8 = 2;
const HAS_EXPIRY_VERSION: u8 = 4;
const HAS_LONG_KEY: u8 = 8;
const HAS_SHORT_VALUE: u8 = 16;
const IS_DEAD: u8 = 32;
const COVERS: u8 = 64;
const HAS_KIND: u8 = 128;

/// A part of a value that is hashed while it is still in the processor's cache.
const PART_BYTES: usize = 128 * 1024;
const VERSION_BYTES: usize = 16;
const KIND_BYTES: usize = 1;
const VALUE_LENGTH_BYTES: usize = 2;
const CHECKSUM_BYTES: usize = 4;
/// Flags, the length of the key, the checksum, a version, a key of one byte.
const RECORD_BYTES_MIN: usize = 1 + 1 + CHECKSUM_BYTES + VERSION_BYTES + 1;
/// Not zero, so that memory overwritten with zeros is not taken for a record.
const HEAD_CHECK_START: u8 = 0x5a;
/// Stands for a record that cannot be read: a tombstone of version 0, without a key and with a wrong
/// checksum.
const DAMAGED: Packed<'static> = Packed {
    bytes: &[
        IS_TOMBSTONE,
        0,
        0,
        0,
        0,
        0,
        0,
        0,
        0,
        0,
        0,
        0,
        0,
        0,
        0,
        0,
        0,
        0,
        0,
        0,
        0,
        0,
    ],
    head: Head {
        version_at: 2 + CHECKSUM_BYTES,
        key_at: 2 + CHECKSUM_BYTES + VERSION_BYTES,
        value_at: 2 + CHECKSUM_BYTES + VERSION_BYTES,
        end: 2 + CHECKSUM_BYTES + VERSION_BYTES,
    },
    entries: None,
};
const SHORT_KEY_BYTES_MAX: usize = 256;
/// Longer values have an allocation each: its overhead is small in comparison, and moving them with
/// other records would cost more.
const SHORT_VALUE_BYTES_MAX: usize = 1_024;
const STUB_BYTES_MIN: usize = 1024 * 1024;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use quorate_core::model::{Body, Record};

    fn record() -> impl Strategy<Value = Record> {
        let version = || (any::<u64>(), any::<u64>());
        let body = prop::option::of(prop_oneof![
            4 => prop::collection::vec(any::<u8>(), 0..4),
            1 => prop::collection::vec(any::<u8>(), 0..2_000),
        ]);
        (
            version(),
            prop::option::of(version()),
            prop::option::of(any::<u64>()),
            body,
        )
            .prop_map(|((hlc, node), expiry, at, body)| {
                let version = Version {
                    hlc: HlcTime(hlc),
                    node: NodeTag(node),
                };
                let expiry_version = expiry.map_or(version, |(hlc, node)| Version {
                    hlc: HlcTime(hlc),
                    node: NodeTag(node),
                });
                let body = body.map_or(Body::Tombstone, |value| Body::Value(value.into()));
                let expiry = Expiry {
                    version: expiry_version,
                    at: at.map(Millis),
                };
                Record {
                    version,
                    expiry,
                    body,
                    kind: Kind::ALL[usize::try_from(hlc % 5).unwrap()],
                    covers: at.is_some(),
                }
            })
    }

    proptest! {
        #[test]
        fn a_packed_record_is_read_back_unchanged(key in prop::collection::vec(any::<u8>(), 1..300), a in record(), b in record()) {
            let layout = Layout::of(&key, (&a).into());
            let mut bytes = Vec::new();
            layout.write(&key, (&a).into(), &mut bytes);
            prop_assert_eq!(bytes.len(), layout.total());
            if layout.tells_its_length() {
                bytes.extend([7; 9]);
            }
            let packed = Packed::at(&bytes);
            prop_assert_eq!(packed.len(), layout.total());
            prop_assert_eq!(packed.key(), &key[..]);
            prop_assert_eq!(packed.stamp(), a.stamp());
            prop_assert_eq!(packed.record().to_record(), a.clone());
            let is_over = Layout::of(&key, (&b).into()).write_over((&b).into(), &mut bytes);
            let packed = Packed::at(&bytes);
            prop_assert_eq!(packed.key(), &key[..]);
            prop_assert_eq!(packed.record().to_record(), if is_over { b } else { a });
        }
    }

    #[test]
    fn a_record_that_cannot_be_read_is_not_intact() {
        for bytes in [&[][..], &[0; 9], &[0; 64], &[0xff; 64]] {
            let packed = Packed::at(bytes);
            assert!(Packed::read(bytes).is_none() && !packed.is_intact());
            assert_eq!((packed.key(), packed.record().value), (&b""[..], None));
            assert_eq!(packed.stamp(), Stamp::fresh(Version::default()));
        }
    }

    proptest! {
        #[test]
        fn an_altered_byte_is_detected_anywhere(
            key in prop::collection::vec(any::<u8>(), 1..300), a in record(), at in any::<prop::sample::Index>(), flip in 1u8..,
        ) {
            let mut bytes = Vec::new();
            Layout::of(&key, (&a).into()).write(&key, (&a).into(), &mut bytes);
            prop_assert!(Packed::at(&bytes).is_intact());
            let at = at.index(bytes.len());
            bytes[at] ^= flip;
            // A neighbour that a wrong length would reach into.
            bytes.extend([7; 2_000]);
            prop_assert!(!Packed::at(&bytes).is_intact());
            kill(&mut bytes);
        }
    }

    #[test]
    fn the_longest_key_fits() {
        let key = vec![b'k'; KEY_BYTES_MAX];
        let tombstone = Record::tombstone(Version::default());
        let mut bytes = Vec::new();
        Layout::of(&key, (&tombstone).into()).write(&key, (&tombstone).into(), &mut bytes);
        let packed = Packed::at(&bytes);
        assert_eq!(packed.key(), key);
        assert_eq!(packed.record().value, None);
    }
}

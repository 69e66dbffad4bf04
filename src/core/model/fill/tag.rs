//! A tag is one small record with an ID. Entries name their tags, and a tag knows none of its entries.

use std::time::Duration;

use bytes::Bytes;

use super::id::{FillId, take_number};
use crate::model::{Kind, Millis, RecordRef, put_part, split_part};

/// The record of a tag. It must outlive its entries and their tokens, but not by much.
///
/// A token may live much longer than the entry that it fills. So it only *pins* the tag, until it is used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tag {
    /// An entry with another ID for this tag is invalid.
    pub id: FillId,
    created: Millis,
    kept_until: Millis,
    pinned_until: Millis,
    /// The hashes of the keys whose tokens have pinned it.
    pins: Vec<u64>,
}

impl Tag {
    /// A tag that nothing keeps alive yet.
    #[must_use]
    pub const fn new(id: FillId, now: Millis) -> Self {
        Self {
            id,
            created: now,
            kept_until: Millis(0),
            pinned_until: Millis(0),
            pins: Vec::new(),
        }
    }

    /// Keeps it for the token of a key. Its record does not grow beyond `bytes_max`.
    pub fn pin(&mut self, key_hash: u64, until: Millis, now: Millis, bytes_max: usize) {
        if self.outlives(until) {
            return;
        }
        let with_slack = now.saturating_add(self.slack(now));
        if with_slack >= until {
            self.kept_until = with_slack;
            return;
        }
        self.pinned_until = self.pinned_until.max(until);
        if self.pins.len() >= PINS_MAX.min(bytes_max.saturating_sub(HEAD_BYTES) / size_of::<u64>())
        {
            self.pins.clear();
            self.kept_until = self.pinned_until;
        } else if !self.is_pinned_by(key_hash) {
            self.pins.push(key_hash);
        }
    }

    /// Removes the pin of a key, and keeps the tag for an entry that expires at `until`.
    pub fn keep(&mut self, key_hash: u64, until: Millis, now: Millis) {
        if !self.outlives(until) {
            self.kept_until = until.saturating_add(self.slack(now));
        }
        self.pins.retain(|pin| *pin != key_hash);
        if self.pins.is_empty() || self.outlives(self.pinned_until) {
            self.pins = Vec::new();
            self.pinned_until = Millis(0);
        }
    }

    /// Whether the tag is kept until `moment` even without a pin.
    #[must_use]
    pub fn outlives(&self, moment: Millis) -> bool {
        self.kept_until >= moment
    }

    /// Whether the token of a key keeps it.
    #[must_use]
    pub fn is_pinned_by(&self, key_hash: u64) -> bool {
        self.pins.contains(&key_hash)
    }

    /// When the record of the tag expires.
    #[must_use]
    pub fn expires_at(&self) -> Millis {
        self.kept_until.max(self.pinned_until)
    }

    /// The value of its record.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.id.put(&mut out);
        let times = [self.created.0, self.kept_until.0, self.pinned_until.0];
        out.extend(
            times
                .iter()
                .chain(&self.pins)
                .flat_map(|number| number.to_le_bytes()),
        );
        out.into()
    }

    /// `None`: it is damaged.
    #[must_use]
    pub fn decode(mut input: &[u8]) -> Option<Self> {
        Some(Self {
            id: FillId::take(&mut input)?,
            created: Millis(take_number(&mut input)?),
            kept_until: Millis(take_number(&mut input)?),
            pinned_until: Millis(take_number(&mut input)?),
            pins: std::iter::from_fn(|| take_number(&mut input))
                .take(PINS_MAX)
                .collect(),
        })
    }

    /// Decodes only the ID.
    #[must_use]
    pub fn id_in(mut input: &[u8]) -> Option<FillId> {
        FillId::take(&mut input)
    }

    /// Whether two records are tags with one ID. If the older one came back, it would undo no invalidation, so the newer one
    /// needs no tombstone when it expires.
    #[inline]
    #[must_use]
    pub fn is_same(one: RecordRef<'_>, other: RecordRef<'_>) -> bool {
        let id =
            |record: RecordRef<'_>| Self::id_in(record.value.filter(|_| record.kind == Kind::Tag)?);
        id(one).is_some_and(|own| id(other) == Some(own))
    }

    /// Each write of a tag invalidates its cached values on all nodes. So the older it is, the further it is extended in
    /// advance.
    fn slack(&self, now: Millis) -> Duration {
        Duration::from_millis(now.0.saturating_sub(self.created.0) / 4).min(SLACK_MAX)
    }
}

/// Encoded tags: the key of each, as the ring names it, and the ID that it had when a token was given out.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TagList<'a>(pub &'a [u8]);

impl<'a> TagList<'a> {
    /// The most tags of one entry. Each is read for every hit.
    pub const TAGS_MAX: usize = 16;

    /// Adds a tag to an encoded list.
    pub fn put(key: &[u8], id: FillId, out: &mut Vec<u8>) {
        id.put(out);
        put_part(key, out);
    }

    /// The keys and IDs.
    #[inline]
    pub fn iter(mut self) -> impl Iterator<Item = (&'a [u8], FillId)> {
        let next = move || {
            let id = FillId::take(&mut self.0)?;
            let key;
            (key, self.0) = split_part(self.0)?;
            Some((key, id))
        };
        std::iter::from_fn(next).take(Self::TAGS_MAX)
    }

    /// Whether any tag in the list has one of `ids`.
    #[must_use]
    pub fn has_any(self, ids: &[FillId]) -> bool {
        self.iter().any(|(_, id)| ids.contains(&id))
    }
}

/// With more open tokens, the tag stays for as long as any of them could.
const PINS_MAX: usize = 1_024;
const HEAD_BYTES: usize = size_of::<FillId>() + 3 * size_of::<Millis>();
const SLACK_MAX: Duration = Duration::from_secs(600);

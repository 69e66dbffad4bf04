//! The consumer groups of a stream: their consumers, and the entries that these have not acknowledged.

use std::ops::{Range, RangeInclusive};

use bytes::{Buf, BufMut};

use super::{CONSUMER, EntryId, GROUP, OWNED, PENDING, StreamLog};
use crate::model::Millis;

/// How far a consumer group has read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GroupProgress {
    /// The ID of the last entry that was delivered.
    pub last: EntryId,
    /// How many entries were ever added up to that one; `None`: it is not known.
    pub read: Option<u64>,
}

/// The times of a consumer's latest activity.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ConsumerTimes {
    /// The consumer's last attempt to read or claim.
    pub seen: Millis,
    /// The last attempt that gave it an entry.
    pub active: Option<Millis>,
}

/// An entry that was delivered, but not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingEntry<'a> {
    /// The ID of the entry.
    pub id: EntryId,
    /// The consumer that has the entry.
    pub consumer: &'a [u8],
    /// The time of the last delivery.
    pub delivered_at: Millis,
    /// The number of deliveries.
    pub deliveries: u64,
}

impl StreamLog {
    /// The group with this name.
    #[must_use]
    pub fn group(&self, name: &[u8]) -> Option<GroupProgress> {
        GroupProgress::decode(self.value(&[&[GROUP], name].concat())?)
    }

    /// The places of all groups.
    #[must_use]
    pub fn group_places(&self) -> Range<usize> {
        self.within(&[GROUP])
    }

    /// All groups, sorted by name.
    pub fn groups(&self) -> impl Iterator<Item = (&[u8], GroupProgress)> {
        self.records(self.group_places())
            .filter_map(|(name, value)| Some((name.get(1..)?, GroupProgress::decode(value)?)))
    }

    /// Creates or changes a group.
    pub fn set_group(&mut self, name: &[u8], progress: GroupProgress) {
        let read = progress.read.unwrap_or(UNKNOWN).to_be_bytes();
        let value = [&progress.last.encode()[..], &read].concat();
        self.set(&[&[GROUP], name].concat(), &value);
    }

    /// Removes a group with its consumers and pending entries. Returns whether it existed.
    pub fn remove_group(&mut self, name: &[u8]) -> bool {
        for tag in [CONSUMER, PENDING, OWNED] {
            self.remove_places(self.within(&prefix(tag, &[name])));
        }
        self.remove(&[&[GROUP], name].concat())
    }

    /// A consumer of a group.
    #[must_use]
    pub fn consumer(&self, group: &[u8], name: &[u8]) -> Option<ConsumerTimes> {
        ConsumerTimes::decode(self.value(&consumer_name(group, name))?)
    }

    /// The places of the consumers of a group.
    #[must_use]
    pub fn consumer_places(&self, group: &[u8]) -> Range<usize> {
        self.within(&prefix(CONSUMER, &[group]))
    }

    /// The consumers of a group, sorted by name.
    pub fn consumers(&self, group: &[u8]) -> impl Iterator<Item = (&[u8], ConsumerTimes)> {
        let skipped = prefix(CONSUMER, &[group]).len();
        self.records(self.consumer_places(group))
            .filter_map(move |(name, value)| {
                Some((name.get(skipped..)?, ConsumerTimes::decode(value)?))
            })
    }

    /// Creates or changes a consumer.
    pub fn set_consumer(&mut self, group: &[u8], name: &[u8], times: ConsumerTimes) {
        let value = [times.seen.0, times.active.map_or(UNKNOWN, |at| at.0)].map(u64::to_be_bytes);
        self.set(&consumer_name(group, name), value.as_flattened());
    }

    /// Removes a consumer and its pending entries. Returns their number; `None`: there is no such consumer.
    pub fn remove_consumer(&mut self, group: &[u8], name: &[u8]) -> Option<usize> {
        let places = self.within(&prefix(OWNED, &[group, name]));
        let ids = self.records(places.clone());
        let ids = Vec::from_iter(ids.map(|(name, _)| EntryId::at_end(name)));
        self.remove_places(places);
        for id in &ids {
            self.remove(&with_id(PENDING, &[group], *id));
        }
        self.remove(&consumer_name(group, name))
            .then_some(ids.len())
    }

    /// The pending entry with this ID.
    #[must_use]
    pub fn pending(&self, group: &[u8], id: EntryId) -> Option<PendingEntry<'_>> {
        PendingEntry::decode(id, self.value(&with_id(PENDING, &[group], id))?)
    }

    /// The places of the pending entries with these IDs: those of a group, or of one of its consumers.
    #[must_use]
    pub fn pending_places(
        &self,
        group: &[u8],
        consumer: Option<&[u8]>,
        ids: RangeInclusive<EntryId>,
    ) -> Range<usize> {
        let prefix = match consumer {
            Some(consumer) => prefix(OWNED, &[group, consumer]),
            None => prefix(PENDING, &[group]),
        };
        self.between(&prefix, ids)
    }

    /// The pending entries of a group at these places.
    pub fn pending_at<'a>(
        &'a self,
        group: &'a [u8],
        places: Range<usize>,
    ) -> impl Iterator<Item = PendingEntry<'a>> {
        self.records(places).filter_map(|(name, value)| {
            let id = EntryId::at_end(name);
            PendingEntry::decode(id, value).or_else(|| self.pending(group, id))
        })
    }

    /// Makes an entry pending, or changes its delivery.
    pub fn set_pending(&mut self, group: &[u8], entry: PendingEntry<'_>) {
        let owned = with_id(OWNED, &[group, entry.consumer], entry.id);
        let before = self.owned_name(group, entry.id);
        if before.as_ref() != Some(&owned) {
            before.inspect(|name| _ = self.remove(name));
            self.set(&owned, &[]);
        }
        let numbers = [entry.delivered_at.0, entry.deliveries].map(u64::to_be_bytes);
        let value = [numbers.as_flattened(), entry.consumer].concat();
        self.set(&with_id(PENDING, &[group], entry.id), &value);
    }

    /// Acknowledges an entry. Returns whether it was pending.
    pub fn remove_pending(&mut self, group: &[u8], id: EntryId) -> bool {
        self.owned_name(group, id).is_some_and(|owned| {
            self.remove(&owned);
            self.remove(&with_id(PENDING, &[group], id))
        })
    }

    /// By at most how many bytes one of the changes above makes a stream grow.
    #[must_use]
    pub const fn growth_max(group: &[u8], consumer: &[u8]) -> usize {
        2 * (group.len() + consumer.len()) + 96
    }

    fn owned_name(&self, group: &[u8], id: EntryId) -> Option<Vec<u8>> {
        let consumer = self.pending(group, id)?.consumer;
        Some(with_id(OWNED, &[group, consumer], id))
    }
}

impl GroupProgress {
    fn decode(mut value: &[u8]) -> Option<Self> {
        Some(Self {
            last: EntryId::of_number(value.try_get_u128().ok()?),
            read: Some(value.try_get_u64().ok()?).filter(|read| *read != UNKNOWN),
        })
    }
}

impl ConsumerTimes {
    fn decode(mut value: &[u8]) -> Option<Self> {
        Some(Self {
            seen: Millis(value.try_get_u64().ok()?),
            active: Some(Millis(value.try_get_u64().ok()?)).filter(|at| at.0 != UNKNOWN),
        })
    }
}

impl<'a> PendingEntry<'a> {
    fn decode(id: EntryId, mut value: &'a [u8]) -> Option<Self> {
        Some(Self {
            id,
            delivered_at: Millis(value.try_get_u64().ok()?),
            deliveries: value.try_get_u64().ok()?,
            consumer: value,
        })
    }
}

/// A tag, and names with their lengths.
fn prefix(tag: u8, names: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    out.push(tag);
    for name in names {
        // Arguments are far below 4 GiB.
        out.put_u32(name.len() as u32);
        out.put_slice(name);
    }
    out
}

fn with_id(tag: u8, names: &[&[u8]], id: EntryId) -> Vec<u8> {
    let mut out = prefix(tag, names);
    out.put_slice(&id.encode());
    out
}

fn consumer_name(group: &[u8], name: &[u8]) -> Vec<u8> {
    let mut out = prefix(CONSUMER, &[group]);
    out.put_slice(name);
    out
}

const UNKNOWN: u64 = u64::MAX;

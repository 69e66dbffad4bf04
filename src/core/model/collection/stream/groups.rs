//! The consumer groups of a stream: their consumers, and the entries that these have not acknowledged.

use std::ops::{Range, RangeInclusive};

use bytes::{Buf, BufMut};

use super::{CONSUMER, ENTRY, EntryId, GROUP, OWNED, PENDING, StreamLog, StreamName};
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
    pub consumer: StreamName<'a>,
    /// The time of the last delivery.
    pub delivered_at: Millis,
    /// The number of deliveries.
    pub deliveries: u64,
}

impl StreamLog {
    /// The group with this name.
    #[must_use]
    pub fn group<'n>(&self, name: &'n [u8]) -> Option<(StreamName<'n>, GroupProgress)> {
        GroupProgress::decode(name, self.value(&[&[GROUP], name].concat())?)
    }

    /// The places of all groups.
    #[must_use]
    pub fn group_places(&self) -> Range<usize> {
        self.within(&[GROUP])
    }

    /// All groups, sorted by name.
    pub fn groups(&self) -> impl Iterator<Item = (StreamName<'_>, GroupProgress)> {
        self.records(self.group_places())
            .filter_map(|(name, value)| GroupProgress::decode(name.get(1..)?, value))
    }

    /// The size of all groups, with their consumers and pending entries.
    #[must_use]
    pub fn groups_bytes(&self) -> usize {
        self.runs.offset(self.runs.find_name(&[ENTRY]))
    }

    /// Creates or changes a group.
    pub fn set_group(&mut self, name: StreamName<'_>, progress: GroupProgress) {
        let read = progress.read.unwrap_or(UNKNOWN).to_be_bytes();
        let value = [&progress.last.encode()[..], &read].concat();
        self.set_named(&[GROUP], name, &value);
    }

    /// Removes a group with its consumers and pending entries.
    pub fn remove_group(&mut self, name: StreamName<'_>) {
        let consumers = self.consumers(name).filter_map(|(name, _)| name.number);
        for number in Vec::from_iter(consumers.chain(name.number)) {
            self.remove_number(number);
        }
        for tag in [CONSUMER, PENDING, OWNED] {
            self.remove_places(self.within(&prefix(tag, &[name])));
        }
        self.remove(&[&[GROUP], name.text].concat());
    }

    /// A consumer of a group.
    #[must_use]
    pub fn consumer<'n>(
        &self,
        group: StreamName<'_>,
        name: &'n [u8],
    ) -> Option<(StreamName<'n>, ConsumerTimes)> {
        ConsumerTimes::decode(name, self.value(&consumer_name(group, name))?)
    }

    /// The places of the consumers of a group.
    #[must_use]
    pub fn consumer_places(&self, group: StreamName<'_>) -> Range<usize> {
        self.within(&prefix(CONSUMER, &[group]))
    }

    /// The consumers of a group, sorted by name.
    pub fn consumers(
        &self,
        group: StreamName<'_>,
    ) -> impl Iterator<Item = (StreamName<'_>, ConsumerTimes)> {
        let skipped = prefix(CONSUMER, &[group]).len();
        self.records(self.consumer_places(group))
            .filter_map(move |(name, value)| ConsumerTimes::decode(name.get(skipped..)?, value))
    }

    /// Creates or changes a consumer.
    pub fn set_consumer(
        &mut self,
        group: StreamName<'_>,
        name: StreamName<'_>,
        times: ConsumerTimes,
    ) {
        let value = [times.seen.0, times.active.map_or(UNKNOWN, |at| at.0)].map(u64::to_be_bytes);
        self.set_named(&prefix(CONSUMER, &[group]), name, value.as_flattened());
    }

    /// Removes a consumer and its pending entries. Returns their number.
    pub fn remove_consumer(&mut self, group: StreamName<'_>, name: StreamName<'_>) -> usize {
        let places = self.within(&prefix(OWNED, &[group, name]));
        let ids = self.records(places.clone());
        let ids = Vec::from_iter(ids.map(|(name, _)| EntryId::at_end(name)));
        self.remove_places(places);
        for id in &ids {
            self.remove(&with_id(PENDING, &[group], *id));
        }
        name.number.inspect(|number| self.remove_number(*number));
        self.remove(&consumer_name(group, name.text));
        ids.len()
    }

    /// The pending entry with this ID.
    #[must_use]
    pub fn pending(&self, group: StreamName<'_>, id: EntryId) -> Option<PendingEntry<'_>> {
        self.decode_pending(id, self.value(&with_id(PENDING, &[group], id))?)
    }

    /// The places of the pending entries with these IDs: those of a group, or of one of its consumers.
    #[must_use]
    pub fn pending_places(
        &self,
        group: StreamName<'_>,
        consumer: Option<StreamName<'_>>,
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
        group: StreamName<'a>,
        places: Range<usize>,
    ) -> impl Iterator<Item = PendingEntry<'a>> {
        self.records(places).filter_map(move |(name, value)| {
            let id = EntryId::at_end(name);
            self.decode_pending(id, value)
                .or_else(|| self.pending(group, id))
        })
    }

    /// Makes an entry pending, or changes its delivery.
    pub fn set_pending(&mut self, group: StreamName<'_>, entry: PendingEntry<'_>) {
        let owned = with_id(OWNED, &[group, entry.consumer], entry.id);
        let before = self.owned_name(group, entry.id);
        if before.as_ref() != Some(&owned) {
            before.inspect(|name| _ = self.remove(name));
            self.set(&owned, &[]);
        }
        self.set(&with_id(PENDING, &[group], entry.id), &entry.encode());
    }

    /// Acknowledges an entry. Returns whether it was pending.
    pub fn remove_pending(&mut self, group: StreamName<'_>, id: EntryId) -> bool {
        self.owned_name(group, id).is_some_and(|owned| {
            self.remove(&owned);
            self.remove(&with_id(PENDING, &[group], id))
        })
    }

    /// By at most how many bytes a pending entry makes a stream grow.
    #[must_use]
    pub const fn pending_bytes_max(group: StreamName<'_>, consumer: StreamName<'_>) -> usize {
        2 * (group.reference_bytes() + consumer.reference_bytes()) + RECORDS_BYTES_MAX
    }

    /// By at most how many bytes a new consumer of a group makes a stream grow, or a new group.
    #[must_use]
    pub fn named_bytes_max(group: Option<StreamName<'_>>, name: &[u8]) -> usize {
        group.map_or_default(StreamName::reference_bytes) + 2 * name.len() + RECORDS_BYTES_MAX
    }

    fn owned_name(&self, group: StreamName<'_>, id: EntryId) -> Option<Vec<u8>> {
        let consumer = self.pending(group, id)?.consumer;
        Some(with_id(OWNED, &[group, consumer], id))
    }

    fn decode_pending<'a>(&'a self, id: EntryId, mut value: &'a [u8]) -> Option<PendingEntry<'a>> {
        let mut number = None;
        if value.len() == NUMBERED_PENDING_BYTES && value.starts_with(&UNKNOWN.to_be_bytes()) {
            value.advance(size_of::<u64>());
            number = Some(value.get_u64());
        }
        Some(PendingEntry {
            id,
            delivered_at: Millis(value.try_get_u64().ok()?),
            deliveries: value.try_get_u64().ok()?,
            consumer: match number {
                Some(number) => self.name_of(number)?,
                None => StreamName::new(value, None),
            },
        })
    }
}

impl GroupProgress {
    fn decode<'n>(name: &'n [u8], mut value: &[u8]) -> Option<(StreamName<'n>, Self)> {
        let progress = Self {
            last: EntryId::of_number(value.try_get_u128().ok()?),
            read: Some(value.try_get_u64().ok()?).filter(|read| *read != UNKNOWN),
        };
        Some((StreamName::stored(name, value), progress))
    }
}

impl ConsumerTimes {
    fn decode<'n>(name: &'n [u8], mut value: &[u8]) -> Option<(StreamName<'n>, Self)> {
        let times = Self {
            seen: Millis(value.try_get_u64().ok()?),
            active: Some(Millis(value.try_get_u64().ok()?)).filter(|at| at.0 != UNKNOWN),
        };
        Some((StreamName::stored(name, value), times))
    }
}

impl PendingEntry<'_> {
    fn encode(&self) -> Vec<u8> {
        let mut value = Vec::with_capacity(NUMBERED_PENDING_BYTES);
        if let Some(number) = self.consumer.number {
            value.put_u64(UNKNOWN);
            value.put_u64(number);
        }
        value.put_u64(self.delivered_at.0.min(UNKNOWN - 1));
        value.put_u64(self.deliveries);
        if self.consumer.number.is_none() {
            value.put_slice(self.consumer.text);
        }
        value
    }
}

/// A tag, and references to names.
fn prefix(tag: u8, names: &[StreamName<'_>]) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    out.push(tag);
    names.iter().for_each(|name| name.put_reference(&mut out));
    out
}

fn with_id(tag: u8, names: &[StreamName<'_>], id: EntryId) -> Vec<u8> {
    let mut out = prefix(tag, names);
    out.put_slice(&id.encode());
    out
}

fn consumer_name(group: StreamName<'_>, name: &[u8]) -> Vec<u8> {
    let mut out = prefix(CONSUMER, &[group]);
    out.put_slice(name);
    out
}

const UNKNOWN: u64 = u64::MAX;
/// The value of a pending entry whose consumer has a number.
const NUMBERED_PENDING_BYTES: usize = 4 * size_of::<u64>();
/// What the two records of a pending entry, a consumer or a group take at most besides names.
const RECORDS_BYTES_MAX: usize = 96;

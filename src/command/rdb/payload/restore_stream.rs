//! From the pieces of a stream to its value.
//!
//! What commands can bring about is accepted: a group or a pending entry beyond the last ID, and more entries read than added.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::entry_buffer::EntryBuffer;
use super::error::{PayloadError, check_size, require};
use super::terms::RestoreTerms;
use crate::rdb::{EntryFields, StreamCounters, StreamPiece};
use quorate_core::model::{
    Collected, Collection, ConsumerTimes, Entries, EntryId, Form, GroupProgress, Millis, Packed,
    PendingEntry, StreamLog, StreamName,
};

/// A stream that is being read.
pub(super) struct RestoredStream {
    terms: RestoreTerms,
    /// Whether the format has pending entries without a consumer, as that of Redis 8.8 does.
    has_rejections: bool,
    /// The entries and the head.
    log: StreamLog,
    /// The records of groups, consumers and pending entries. In a value, they precede those of `log`.
    records: EntryBuffer,
    group: OpenGroup,
}

/// The group that is being read.
#[derive(Default)]
struct OpenGroup {
    name: OwnName,
    /// The pending entries that have no consumer yet.
    unowned: BTreeMap<EntryId, LastDelivery>,
    /// The name of the consumer that is being read.
    consumer: OwnName,
    has_nameless_consumer: bool,
}

#[derive(Default)]
struct OwnName {
    text: Vec<u8>,
    number: Option<u64>,
}

impl OwnName {
    fn get(&self) -> StreamName<'_> {
        StreamName::new(&self.text, self.number)
    }
}

struct LastDelivery {
    at: Millis,
    count: u64,
}

impl RestoredStream {
    pub(super) fn new(terms: RestoreTerms, has_rejections: bool) -> Self {
        Self {
            terms,
            has_rejections,
            log: StreamLog::default(),
            records: EntryBuffer::new(StreamLog::FORM),
            group: OpenGroup::default(),
        }
    }

    pub(super) fn take(&mut self, piece: StreamPiece<'_>) -> Result<(), PayloadError> {
        let lead = self.terms.lead;
        match piece {
            StreamPiece::Entry { id, fields } => self.append(id, fields),
            StreamPiece::Counters(counters) => self.set_counters(counters),
            StreamPiece::Group { name, last, read } => {
                self.end_group()?;
                self.group.name = self.new_name(name);
                self.add(|log, group| log.set_group(group.name.get(), GroupProgress { last, read }))
            }
            StreamPiece::Pending {
                id,
                delivered_at,
                deliveries,
            } => {
                let previous = self.group.unowned.last_key_value();
                require(id > previous.map_or(EntryId::MIN, |(id, _)| *id))?;
                let delivery = LastDelivery {
                    at: lead.to_ring(Millis(delivered_at)),
                    count: deliveries,
                };
                self.group.unowned.insert(id, delivery);
                Ok(())
            }
            StreamPiece::Consumer {
                name,
                seen_at,
                active_at,
            } => {
                let times = ConsumerTimes {
                    seen: lead.to_ring(Millis(seen_at)),
                    active: active_at.map(|at| lead.to_ring(Millis(at))),
                };
                self.add_consumer(name, times)
            }
            StreamPiece::Owned(id) => {
                let delivery = self.group.unowned.remove(&id);
                self.add_pending(id, &delivery.ok_or(PayloadError::BadData)?)
            }
        }
    }

    /// The value. Fails if a group, or a consumer of one, has come twice.
    pub(super) fn finish(mut self) -> Result<Bytes, PayloadError> {
        self.end_group()?;
        let mut parts = vec![self.records.into_sorted()?];
        parts.extend(Collection::from(self.log).parts());
        Ok(parts.concat().into())
    }

    fn append(&mut self, id: EntryId, fields: EntryFields<'_>) -> Result<(), PayloadError> {
        require(id > self.log.head().last)?;
        let mut parts = EntryBuffer::new(Form::Names);
        for part in fields {
            parts.push((&part, &[]))?;
        }
        require(parts.count() > 0)?;
        let parts = parts.into_bytes();
        let fields = Packed::new(Entries::of(Form::Names, &parts).map(|(part, _)| part));
        self.log.append(id, &fields);
        check_size(self.log.bytes(), self.terms.collection_bytes_max)
    }

    fn set_counters(&mut self, counters: StreamCounters) -> Result<(), PayloadError> {
        let mut head = self.log.head();
        let added = counters.added.unwrap_or(counters.length);
        require(counters.length == head.added && counters.length <= added)?;
        require(head.last <= counters.last && counters.last_deleted <= counters.last)?;
        head.last = counters.last;
        head.last_deleted = counters.last_deleted;
        head.added = added;
        self.log.set_head(&head);
        Ok(())
    }

    /// Rejected entries must not be lost, so they get a consumer without a name.
    fn end_group(&mut self) -> Result<(), PayloadError> {
        let rejected = std::mem::take(&mut self.group.unowned);
        require(rejected.is_empty() || self.has_rejections)?;
        if !rejected.is_empty() && !self.group.has_nameless_consumer {
            let times = ConsumerTimes {
                seen: self.terms.now,
                active: None,
            };
            self.add_consumer(b"", times)?;
        }
        self.group.consumer = OwnName::default();
        for (id, delivery) in &rejected {
            self.add_pending(*id, delivery)?;
        }
        self.group = OpenGroup::default();
        Ok(())
    }

    /// Each name adds a record, so the count of records is an unused number.
    fn new_name(&self, text: &[u8]) -> OwnName {
        OwnName {
            text: text.to_vec(),
            number: self
                .terms
                .numbers_names
                .then_some(self.records.count() as u64),
        }
    }

    fn add_consumer(&mut self, name: &[u8], times: ConsumerTimes) -> Result<(), PayloadError> {
        self.group.consumer = self.new_name(name);
        self.group.has_nameless_consumer |= name.is_empty();
        self.add(|log, group| log.set_consumer(group.name.get(), group.consumer.get(), times))
    }

    fn add_pending(&mut self, id: EntryId, delivery: &LastDelivery) -> Result<(), PayloadError> {
        self.add(|log, group| {
            let entry = PendingEntry {
                id,
                consumer: group.consumer.get(),
                delivered_at: delivery.at,
                deliveries: delivery.count,
            };
            log.set_pending(group.name.get(), entry);
        })
    }

    /// Adds the records that a change makes in an empty stream.
    fn add(&mut self, change: impl FnOnce(&mut StreamLog, &OpenGroup)) -> Result<(), PayloadError> {
        let mut log = StreamLog::default();
        change(&mut log, &self.group);
        log.entries()
            .try_for_each(|record| self.records.push(record))?;
        check_size(self.records.bytes(), self.terms.collection_bytes_max)?;
        check_size(
            self.records.bytes() + self.log.bytes(),
            self.terms.stream_bytes_max,
        )
    }
}

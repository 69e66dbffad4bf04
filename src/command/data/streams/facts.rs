//! The properties of the operations on a stream. They name no events: the evaluation reports those.

use super::claims::TRIES_FOR_ONE;
use super::operation::{GroupName, GroupOperation, Ids, StreamOperation, StreamUpdate};
use super::touched::{TouchedInGroup, TouchedRecords};
use crate::facts::{Cost, Returns, Touched, UpdateFacts};

impl StreamUpdate {
    #[inline(always)]
    pub(crate) const fn facts(&self) -> UpdateFacts<'_> {
        use {StreamOperation as S, TouchedRecords as T, UpdateFacts as F};
        let (facts, records) = match &*self.operation {
            S::Add(_, fields, None, _) => (F::producer(fields.bytes(), &[]).appending(), None),
            S::Add(_, fields, Some(trim), _) => {
                (F::producer(fields.bytes(), &[]), Some(T::Trimmed(trim)))
            }
            S::Trim(trim) => (F::consumer(0, &[]), Some(T::Trimmed(trim))),
            S::Delete(ids) => (F::consumer(bytes_of(ids), &[]), None),
            S::SetLast(..) => (F::consumer(0, &[]), None),
            S::Length | S::LastId => (F::read(0), None),
            S::Range(interval, is_reversed) => (F::read(0), Some(T::Range(interval, *is_reversed))),
            S::Read(key, from, count) => (F::read(key.len()), Some(T::From(from, *count))),
            S::Info(None) => (F::read(0), Some(T::Ends)),
            S::Info(Some(count)) => (F::read(0), Some(T::Full(*count))),
            S::Groups => (F::read(0), Some(T::Groups)),
            S::Group(name, operation) => (operation.facts(name), None),
        };
        let facts = facts.doing(Cost::Editing);
        match records {
            Some(records) => facts.touching(Touched::Records(records)),
            None => facts,
        }
    }
}

impl GroupOperation {
    #[inline(always)]
    const fn facts<'a>(&'a self, name: &'a GroupName) -> UpdateFacts<'a> {
        use {TouchedInGroup as T, UpdateFacts as F};
        let (mut facts, records) = match self {
            Self::Create(..) | Self::Move(_) => (F::consumer(0, &[]), None),
            Self::Destroy => (F::consumer(0, &[]), Some(T::All)),
            Self::AddConsumer(consumer) => (F::consumer(consumer.len(), &[]), None),
            Self::RemoveConsumer(consumer) => (
                F::consumer(consumer.len(), &[]),
                Some(T::Pending(Some(consumer), u64::MAX)),
            ),
            Self::Read(reader, None, count) => {
                (delivery(reader.consumer.len()), Some(T::New(*count)))
            }
            Self::Read(reader, Some(_), count) => (
                delivery(reader.consumer.len()),
                Some(T::Redelivered(Some(&reader.consumer), *count)),
            ),
            Self::Check => (F::read(0), None),
            Self::Acknowledge(ids) => (F::consumer(bytes_of(ids), &[]).with_misses(1), None),
            Self::Claim(claim, ids) => (
                delivery(claim.consumer.len() + size_of_val(ids.as_slice())),
                Some(T::Claimed(ids.len())),
            ),
            Self::AutoClaim(claim, _, count) => (
                delivery(claim.consumer.len()),
                Some(T::Redelivered(None, count.saturating_mul(TRIES_FOR_ONE))),
            ),
            Self::Summary | Self::Consumers => (F::read(0), Some(T::Consumers)),
            Self::Pending(interval, idle_min, consumer) => {
                let bytes = match consumer {
                    Some(consumer) => consumer.len(),
                    None => 0,
                };
                // Entries that were not idle for long enough are skipped, however many there are.
                let count = if *idle_min == 0 {
                    interval.count
                } else {
                    u64::MAX
                };
                (F::read(bytes), Some(T::Pending(consumer.as_ref(), count)))
            }
        };
        facts.bytes += name.key.len() + name.group.len();
        match records {
            Some(records) => facts.touching(Touched::Records(TouchedRecords::OfGroup(
                &name.group,
                records,
            ))),
            None => facts,
        }
    }
}

/// The properties of a write that delivers entries to a consumer. To Redis that is a read, which may miss.
#[inline(always)]
const fn delivery(bytes: usize) -> UpdateFacts<'static> {
    UpdateFacts::consumer(bytes, &[])
        .returning(Returns::Part)
        .with_misses(1)
}

const fn bytes_of(ids: &Ids) -> usize {
    match ids {
        Some(ids) => size_of_val(ids.as_slice()),
        None => 0,
    }
}

//! Counts the records of a stream that an operation touches.

use bytes::Bytes;

use super::info::{ALL_IDS, name_in};
use super::operation::{Interval, ReadFrom, Trim};
use crate::data::positions::at_most;
use quorate_core::model::StreamLog;

/// The records of a stream that an operation touches besides those that it names.
#[derive(Debug, Clone, Copy)]
pub(crate) enum TouchedRecords<'a> {
    /// The entries that are trimmed.
    Trimmed(&'a Trim),
    /// The entries of an interval; from its end with `true`.
    Range(&'a Interval, bool),
    /// Up to this many entries.
    From(&'a ReadFrom, u64),
    /// The first and the last entry.
    Ends,
    /// The groups.
    Groups,
    /// Up to this many entries, and all records of all groups.
    Full(u64),
    /// Records of the group with this name.
    OfGroup(&'a Bytes, TouchedInGroup<'a>),
}

/// The records of a consumer group that an operation touches. Counts are upper limits.
#[derive(Debug, Clone, Copy)]
pub(crate) enum TouchedInGroup<'a> {
    /// New entries, which are delivered.
    New(u64),
    /// Pending entries of one consumer or of all, which are delivered again.
    Redelivered(Option<&'a Bytes>, u64),
    /// Entries that are named, and delivered again.
    Claimed(usize),
    /// The records of the pending entries of one consumer or of all.
    Pending(Option<&'a Bytes>, u64),
    Consumers,
    All,
}

impl TouchedRecords<'_> {
    /// How many records of this stream are touched: next to each other, and anywhere.
    pub(crate) fn count_in(self, stream: &StreamLog) -> (usize, usize) {
        match self {
            Self::Trimmed(trim) => (trim.places(stream).len(), 0),
            Self::Range(interval, is_reversed) => (interval.places(stream, is_reversed).len(), 0),
            Self::From(from, count) => (from.places(stream, count).len(), 0),
            Self::Ends => (2, 0),
            Self::Groups => (0, stream.group_places().len()),
            Self::Full(count) => {
                let entries = stream.all_places();
                (at_most(count).min(entries.len()), entries.start)
            }
            Self::OfGroup(group, records) => records.count_in(group, stream),
        }
    }
}

impl TouchedInGroup<'_> {
    fn count_in(self, group: &[u8], stream: &StreamLog) -> (usize, usize) {
        let Some((group, progress)) = stream.group(group) else {
            return (0, 0);
        };
        let pending = |consumer: Option<&Bytes>, count| {
            let consumer = consumer.map(|name| name_in(stream, group, name));
            let places = stream.pending_places(group, consumer, ALL_IDS);
            places.len().min(at_most(count))
        };
        // Each delivery also changes two records.
        let delivered = |count: usize| (count, count.saturating_mul(2));
        match self {
            Self::New(count) => {
                delivered(ReadFrom::After(progress.last).places(stream, count).len())
            }
            Self::Redelivered(consumer, count) => delivered(pending(consumer, count)),
            Self::Claimed(count) => delivered(count),
            Self::Pending(consumer, count) => (0, pending(consumer, count)),
            Self::Consumers => (0, stream.consumer_places(group).len()),
            Self::All => (
                2 * pending(None, u64::MAX) + stream.consumer_places(group).len(),
                0,
            ),
        }
    }
}

//! The names of groups and consumers, and how other records refer to them.

use bytes::{Buf, BufMut};

use super::{NUMBERED, StreamLog};
use crate::model::Kind;

/// The name of a group or a consumer in one stream. Other records have a number in place of a long one, so that their size
/// does not depend on it.
///
/// Release 0.4.0 gave no numbers. A name that it has stored stays without one, however long it is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StreamName<'a> {
    /// What clients see.
    pub text: &'a [u8],
    pub(super) number: Option<u64>,
}

impl<'a> StreamName<'a> {
    /// A name that is not stored yet. If it is long, it gets the number, which no other name of its stream may have.
    #[must_use]
    pub fn new(text: &'a [u8], number: Option<u64>) -> Self {
        Self {
            text,
            number: number.filter(|_| text.len() > SHORT_BYTES_MAX),
        }
    }

    /// A name, with what follows the other fields in the value of its record.
    pub(super) fn stored(text: &'a [u8], mut rest: &[u8]) -> Self {
        Self {
            text,
            number: rest.try_get_u64().ok(),
        }
    }

    /// The size of a reference to the name, besides a length.
    #[must_use]
    pub const fn reference_bytes(self) -> usize {
        match self.number {
            Some(_) => NUMBER_BYTES,
            None => self.text.len(),
        }
    }

    pub(super) fn put_reference(self, out: &mut Vec<u8>) {
        if let Some(number) = self.number {
            out.put_u32(NO_LENGTH);
            out.put_u64(number);
        } else {
            // Arguments are far below 4 GiB.
            out.put_u32(self.text.len() as u32);
            out.put_slice(self.text);
        }
    }
}

impl StreamLog {
    /// A number that no name has.
    #[must_use]
    pub fn unused_number(&self) -> u64 {
        let last = self.within(&[NUMBERED]).end.checked_sub(1);
        let last = last.and_then(|place| self.records(place..place + 1).next());
        let last = last.and_then(|(name, _)| name.get(1..)?.try_get_u64().ok());
        last.map_or(0, |last| last.wrapping_add(1))
    }

    /// Whether a value is a stream in which a name has a number. For 0.4.0; goes in 0.6.0.
    #[must_use]
    pub fn has_numbers(kind: Kind, beginning: &[u8]) -> bool {
        kind == Kind::Stream && beginning.get(1) == Some(&NUMBERED)
    }

    pub(super) fn name_of(&self, number: u64) -> Option<StreamName<'_>> {
        Some(StreamName {
            text: self.value(&number_record(number))?,
            number: Some(number),
        })
    }

    /// Writes the record of a group or a consumer, and that of its number if it is new.
    pub(super) fn set_named(&mut self, prefix: &[u8], name: StreamName<'_>, fields: &[u8]) {
        let mut value = fields.to_vec();
        if let Some(number) = name.number {
            value.put_u64(number);
            if self.name_of(number).is_none() {
                self.set(&number_record(number), name.text);
            }
        }
        self.set(&[prefix, name.text].concat(), &value);
    }

    pub(super) fn remove_number(&mut self, number: u64) {
        self.remove(&number_record(number));
    }
}

fn number_record(number: u64) -> [u8; 9] {
    let mut name = [NUMBERED; 9];
    name[1..].copy_from_slice(&number.to_be_bytes());
    name
}

/// Host names, process IDs and UUIDs fit. So nearly all streams have the form that proxies and native clients of 0.4.0 read.
const SHORT_BYTES_MAX: usize = 128;
/// A name of this length takes as much room in the records of a pending entry as a number does.
const NUMBER_BYTES: usize = 12;
/// In place of the length of a name: a number follows.
const NO_LENGTH: u32 = u32::MAX;

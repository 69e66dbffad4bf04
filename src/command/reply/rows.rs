//! Long arrays of short replies.

use bytes::Bytes;
use serde::ser::{Serialize, SerializeSeq, Serializer};

use super::Reply;
use quorate_core::wire::{FrameReader, encode};

/// The elements of an array. They stay encoded, because decoded they would take ten times as much memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rows {
    encoded: Bytes,
    count: usize,
}

impl Rows {
    /// An array of these replies, which stay encoded if they are many.
    pub(crate) fn reply(mut rows: impl Iterator<Item = Reply>) -> Reply {
        let first = Vec::from_iter(rows.by_ref().take(DECODED_MAX));
        if first.len() < DECODED_MAX {
            return Reply::Array(first);
        }
        let mut encoded = Vec::new();
        let mut count = 0;
        for row in first.into_iter().chain(rows) {
            encode(&row, &mut encoded);
            count += 1;
        }
        Reply::Rows(Self {
            encoded: encoded.into(),
            count,
        })
    }

    /// Decodes one element after the other.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Reply> {
        let mut reader = FrameReader::new(&self.encoded);
        (0..self.count).map(move |_| reader.read_own().expect("the rows were encoded here"))
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.encoded.len()
    }
}

impl Serialize for Rows {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut array = serializer.serialize_seq(Some(self.count))?;
        self.iter()
            .try_for_each(|row| array.serialize_element(&row))?;
        array.end()
    }
}

const DECODED_MAX: usize = 32;

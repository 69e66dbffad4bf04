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
    /// The memory of all elements if they were decoded.
    pub(super) decoded_memory: usize,
}

impl Rows {
    /// An array of these replies, which stay encoded if they are many. The first error takes its place.
    pub(super) fn reply(
        mut rows: impl Iterator<Item = Result<Reply, Reply>>,
    ) -> Result<Reply, Reply> {
        let first: Vec<_> = rows.by_ref().take(DECODED_MAX).collect::<Result<_, _>>()?;
        if first.len() < DECODED_MAX {
            return Ok(Reply::Array(first));
        }
        let mut encoded = Vec::new();
        let mut count = 0;
        let mut decoded_memory = 0;
        for row in first.into_iter().map(Ok).chain(rows) {
            let row = row?;
            encode(&row, &mut encoded);
            count += 1;
            decoded_memory += row.decoded_memory();
        }
        Ok(Reply::Rows(Self {
            encoded: encoded.into(),
            count,
            decoded_memory,
        }))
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

//! The IDs of the entries of streams.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The ID of an entry of a stream. Later entries have greater ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EntryId {
    /// Usually the Unix time in milliseconds at which the entry was added.
    pub ms: u64,
    /// Tells entries of the same millisecond apart.
    pub sequence: u64,
}

impl EntryId {
    /// `0-0`, which no entry has.
    pub const MIN: Self = Self::of_number(0);
    /// The greatest ID.
    pub const MAX: Self = Self::of_number(u128::MAX);

    /// Parses `ms-sequence`, or `ms` alone, which gets the sequence number `missing`.
    #[must_use]
    pub fn parse(text: &[u8], missing: u64) -> Option<Self> {
        let text = (text.len() <= TEXT_BYTES_MAX).then_some(text)?;
        let text = str::from_utf8(text).ok()?;
        let (ms, sequence) = match text.split_once('-') {
            Some((ms, sequence)) => (ms, sequence.parse().ok()?),
            None => (text, missing),
        };
        Some(Self {
            ms: ms.parse().ok()?,
            sequence,
        })
    }

    /// The least ID that is greater.
    #[must_use]
    pub fn next(self) -> Option<Self> {
        self.number().checked_add(1).map(Self::of_number)
    }

    /// The greatest ID that is less.
    #[must_use]
    pub fn previous(self) -> Option<Self> {
        self.number().checked_sub(1).map(Self::of_number)
    }

    /// Sixteen bytes that sort as the IDs do. Redis stores IDs in this form too.
    #[must_use]
    pub const fn encode(self) -> [u8; 16] {
        self.number().to_be_bytes()
    }

    /// The ID at the end of these bytes.
    #[must_use]
    pub fn at_end(bytes: &[u8]) -> Self {
        Self::of_number(
            bytes
                .last_chunk()
                .map_or_default(|id| u128::from_be_bytes(*id)),
        )
    }

    const fn number(self) -> u128 {
        (self.ms as u128) << 64 | self.sequence as u128
    }

    pub(super) const fn of_number(number: u128) -> Self {
        Self {
            ms: (number >> 64) as u64,
            sequence: number as u64,
        }
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.sequence)
    }
}

/// As in Redis.
const TEXT_BYTES_MAX: usize = 127;

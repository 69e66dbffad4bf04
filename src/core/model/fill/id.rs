//! Tokens, and the identities of tags and callers.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::model::HlcTime;

/// A time and a random number, which never repeat. A counter would: it begins again when its record is evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FillId(u64, u64);

impl FillId {
    /// An ID from a tick of the hybrid clock.
    #[must_use]
    pub const fn new(tick: HlcTime, random: u64) -> Self {
        Self(tick.0, random)
    }

    /// Another ID for each evaluation of an update, so that a retry cannot bring back an invalidated one.
    #[must_use]
    pub const fn salted(self, seed: u64) -> Self {
        Self(self.0, self.1 ^ seed)
    }

    /// Marks the ID as that of a fill token without tags. The mark is the top bit of the time, which no clock reaches.
    #[must_use]
    pub const fn untagged(self) -> Self {
        Self(self.0 | 1 << 63, self.1)
    }

    /// Whether this fill token is marked as having no tags. An unmarked token may or may not have some.
    #[must_use]
    pub const fn is_untagged(self) -> bool {
        self.0 == self.untagged().0
    }

    /// Reads the form that clients see: 32 hexadecimal digits.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        if text.len() != 32 || !text.iter().all(u8::is_ascii_hexdigit) {
            return None;
        }
        let half = |digits| u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
        Some(Self(half(&text[..16])?, half(&text[16..])?))
    }

    pub(super) fn put(self, out: &mut Vec<u8>) {
        out.extend(self.0.to_le_bytes());
        out.extend(self.1.to_le_bytes());
    }

    #[inline]
    pub(super) fn take(input: &mut &[u8]) -> Option<Self> {
        Some(Self(take_number(input)?, take_number(input)?))
    }
}

impl fmt::Display for FillId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:016x}", self.0, self.1)
    }
}

#[inline]
pub(super) fn take_number(input: &mut &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*input.split_off(..8)?.first_chunk()?))
}

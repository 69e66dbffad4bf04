//! The parts of operations on mergeable values.

use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

use crate::model::HlcTime;

/// A read of a mergeable value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateWanted<'a> {
    /// Which part of it.
    #[serde(borrow)]
    pub part: StatePart<'a>,
    /// The replica is a stand-in, and returns its hints.
    pub is_hinted: bool,
    /// The answer may be large.
    pub takes_large: bool,
}

/// A part of the state of a mergeable value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatePart<'a> {
    /// All of it.
    #[serde(rename = "w")]
    Whole,
    /// The length of each entry in place of its bytes.
    #[serde(rename = "l")]
    Lengths,
    /// Only the members with these hashes: eight bytes each, in order.
    #[serde(rename = "m", borrow)]
    Members(&'a Bytes),
}

/// The dots that a write needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DotsWanted {
    /// How many siblings or members the write adds.
    pub count: u16,
    /// The amount that the write adds to a counter.
    pub amount: Option<i64>,
    /// The floor of the value.
    pub floor: HlcTime,
    /// The issued dots must be later than this time.
    pub after: HlcTime,
}

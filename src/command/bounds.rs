//! The limits of commands that depend on memory.

use quorate_core::model::{COLLECTION_BYTES_MAX, Headroom};

/// The limits that follow the memory of the homes, and of the node that runs the commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// The size to which a collection may grow; `None`: that of a string.
    pub collection_bytes: Option<usize>,
    /// The size that a stream may have together with its consumer groups; `None`: that of a string.
    pub record_bytes: Option<usize>,
    /// Whether new groups and consumers with long names get numbers. For 0.4.0; goes in 0.6.0.
    pub numbers_names: bool,
    /// The memory that one reply may take. A command may use as much again to compute it.
    pub reply_bytes: usize,
    /// How much a transaction may read, if that is more than two strings.
    pub read_bytes: usize,
    /// How much new data a transaction may have in memory; `None`: the commands are on one key, whose limit is enough.
    pub written_bytes: Option<usize>,
    /// How much a transaction may give to other keys through stages; 0: it copies such values like any that it writes.
    pub given_bytes: usize,
    /// What the fullest home of the keys still takes.
    pub headroom: Headroom,
}

impl Bounds {
    /// Only the limit of strings applies, to all values.
    pub const PLAIN: Self = Self {
        collection_bytes: None,
        record_bytes: None,
        numbers_names: true,
        reply_bytes: COLLECTION_BYTES_MAX,
        read_bytes: 0,
        written_bytes: None,
        given_bytes: 0,
        headroom: Headroom::UNLIMITED,
    };
}

//! A script as a client sends it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_core::model::Packed;

/// A script and its arguments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Script {
    /// The Lua source.
    pub source: Bytes,
    /// Whether it may only read.
    pub is_read_only: bool,
    /// Its key as sent by the client, if it has one.
    pub key: Option<Bytes>,
    /// Its other arguments.
    pub args: Packed,
    /// `source` is its name, and the source is not known yet.
    #[serde(skip)]
    pub is_named: bool,
    /// The encoded rights of its user; `None`: all. Boxed, to keep every update small.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rights: Option<Box<Bytes>>,
}

impl Script {
    /// Whether it may run other commands. `false` is certain.
    #[must_use]
    pub fn calls_commands(&self) -> bool {
        self.source.windows(4).any(|part| part == b"call")
    }

    /// Its approximate size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.source.len()
            + self.key.as_ref().map_or(0, Bytes::len)
            + self.args.bytes()
            + self.rights.as_deref().map_or(0, Bytes::len)
    }
}

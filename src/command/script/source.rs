//! A script as a client sends it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::facts::{Access, Cost, Returns, Touched, UpdateFacts};
use quorate_core::model::Packed;

/// A script and its arguments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Script {
    /// The Lua source.
    pub source: Bytes,
    /// Whether the script may only read.
    pub is_read_only: bool,
    /// The script's key as sent by the client, if it has one.
    pub key: Option<Bytes>,
    /// The script's arguments other than keys: its `ARGV`.
    pub args: Packed,
    /// `source` holds the script's SHA-1 name, and the source is not known yet.
    #[serde(skip)]
    pub is_named: bool,
    /// The encoded rights of the script's user; `None`: all. Boxed, to keep every update small.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rights: Option<Box<Bytes>>,
}

impl Script {
    /// Whether the script may call commands. Only `false` is certain.
    #[must_use]
    pub fn calls_commands(&self) -> bool {
        self.source.windows(4).any(|part| part == b"call")
    }

    #[inline(always)]
    pub(crate) const fn facts(&self) -> UpdateFacts<'static> {
        UpdateFacts {
            access: Access::Indirect,
            ..UpdateFacts::consumer(self.bytes(), &[])
                .touching(Touched::All)
                .returning(Returns::Part)
                .doing(Cost::Unbounded)
                .keeping_placeholder()
        }
    }

    pub(crate) const fn bytes(&self) -> usize {
        let key = match &self.key {
            Some(key) => key.len(),
            None => 0,
        };
        let rights = match &self.rights {
            Some(rights) => rights.len(),
            None => 0,
        };
        self.source.len() + key + self.args.bytes() + rights
    }
}

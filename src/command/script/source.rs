//! A script as a client sends it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::CommandKind;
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

    /// Whether the script names no command that writes or publishes where it calls one. Only a run can tell for certain.
    #[must_use]
    pub fn seems_to_read(&self) -> bool {
        let names_write = |at: usize| {
            let rest = self.source[at + CALL.len()..].trim_ascii_start();
            let name = rest.get(1..).unwrap_or_default();
            let name = name.split(|byte| matches!(byte, b'"' | b'\'')).next();
            matches!(rest, [b'"' | b'\'', ..])
                && name.and_then(CommandKind::of).is_some_and(|kind| {
                    kind.is_write() || matches!(kind, CommandKind::Publish | CommandKind::SPublish)
                })
        };
        self.is_read_only || !memchr::memmem::find_iter(&self.source, CALL).any(names_write)
    }

    /// The approximate size of the script and its arguments in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.source.len()
            + self.key.as_ref().map_or(0, Bytes::len)
            + self.args.bytes()
            + self.rights.as_deref().map_or(0, Bytes::len)
    }
}

/// Also the end of `pcall(`, and of the short names that libraries give these.
const CALL: &[u8] = b"call(";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_seems_to_read_unless_it_calls_a_write_by_name() {
        for (source, is_reader) in [
            ("return redis.call('GET', KEYS[1]) .. 'set'", true),
            ("return redis.call(ARGV[1], KEYS[1])", true),
            ("redis.call(", true),
            ("redis.call('get', 'a') redis.pcall( \"hSet\", 'a')", false),
            ("rcall('PUBLISH', 'a', 'b')", false),
        ] {
            let script = |is_read_only| Script {
                source: source.into(),
                is_read_only,
                key: None,
                args: Packed::default(),
                is_named: false,
                rights: None,
            };
            assert_eq!(script(false).seems_to_read(), is_reader, "{source}");
            assert!(script(true).seems_to_read());
        }
    }
}

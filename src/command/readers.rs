//! Tells the scripts that probably only read from those that write, without running them.

use std::cell::LazyCell;

use crate::{CommandKind, MultiKeyCommand, Script};

impl Script {
    /// Whether the script names no command that writes or publishes where it calls one. Only a run can tell for certain.
    #[must_use]
    pub fn seems_to_read(&self) -> bool {
        let may_store = LazyCell::new(|| {
            let mut words = self.source.windows(STORE.len());
            words.any(|word| word.eq_ignore_ascii_case(STORE))
        });
        let names_write = |at: usize| {
            let rest = self.source[at + CALL.len()..].trim_ascii_start();
            let name = rest.get(1..).unwrap_or_default();
            let name = name.split(|byte| matches!(byte, b'"' | b'\'')).next();
            matches!(rest, [b'"' | b'\'', ..])
                && name.and_then(CommandKind::of).is_some_and(|kind| {
                    if kind == CommandKind::Sort {
                        return *may_store;
                    }
                    kind.is_write() || matches!(kind, CommandKind::Publish | CommandKind::SPublish)
                })
        };
        self.is_read_only || !memchr::memmem::find_iter(&self.source, CALL).any(names_write)
    }
}

impl MultiKeyCommand {
    /// Whether the command is a read, or a script that [seems to be one](Script::seems_to_read).
    #[must_use]
    pub fn seems_to_read(&self) -> bool {
        self.is_read() || self.script().is_some_and(Script::seems_to_read)
    }
}

/// Also the end of `pcall(`, and of the short names that libraries give these.
const CALL: &[u8] = b"call(";
/// Without this option, `SORT` only reads.
const STORE: &[u8] = b"store";

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::model::Packed;

    #[test]
    fn a_script_seems_to_read_unless_it_calls_a_write_by_name() {
        for (source, is_reader) in [
            ("return redis.call('GET', KEYS[1]) .. 'set'", true),
            ("return redis.call(ARGV[1], KEYS[1])", true),
            ("redis.call(", true),
            ("return redis.call('SORT', 'ids', 'BY', '*->n')", true),
            ("return redis.call('SORT', 'ids', 'Store', 'd')", false),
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

//! Commands as `MONITOR` shows them: one line each, of limited length.

use std::fmt::{self, Write as _};
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::{command_info, info};
use crate::resp_server::Shared;
use crate::resp_server::state::acl_log::Offence;
use quorate_command::{CallTally, Denial, Reply, ServerCommand};
use quorate_core::model::{Database, Millis};
use quorate_core::resp::Args;
use quorate_env::{CallObserver, Clock};
use quorate_node::state::pubsub::Channels;

/// Shows the commands that scripts call, and answers those about this node.
pub(crate) struct ScriptCalls {
    pub(crate) shared: Weak<Shared>,
    pub(crate) channels: Arc<Channels>,
    pub(crate) clock: Arc<dyn Clock>,
}

impl CallObserver for ScriptCalls {
    fn line(&self, database: Database, words: Args<'_>) -> Option<String> {
        let is_monitored = self.channels.is_monitored();
        is_monitored.then(|| line(words, database, "lua", self.clock.civil()))
    }

    fn answer(&self, command: ServerCommand<'_>) -> Option<Reply> {
        let shared = &*self.shared.upgrade()?;
        Some(match command {
            ServerCommand::Command(query) => command_info::whole(query),
            ServerCommand::Info { sections } => {
                let wanted: Vec<&[u8]> = sections.iter().collect();
                Reply::Bulk(info::text_at_once(shared, &wanted).into())
            }
            ServerCommand::SlowLog(query) => shared.slow.answer(query),
            ServerCommand::MemoryStats => shared.memory_stats(),
            ServerCommand::WaitAof { is_local, .. } => {
                super::persistence::without_waiting(shared, is_local)
            }
            ServerCommand::LastSave => Reply::integer(super::persistence::last_save(shared)),
            ServerCommand::Wait { .. } => super::server::acknowledgements(shared),
            _ => return None,
        })
    }

    fn on_denial(&self, denial: &Denial) {
        if let Some(shared) = self.shared.upgrade() {
            // Its client may be connected to another node.
            let client = format!("cmd=eval user={}", denial.user);
            shared.denials.push(
                Offence::of_denial(denial, "lua"),
                &client,
                self.clock.civil(),
            );
        }
    }

    fn count_calls(&self, calls: &CallTally) {
        if let Some(shared) = self.shared.upgrade() {
            shared.stats.calls.add(calls, Duration::ZERO);
        }
    }

    fn show(&self, line: String) {
        self.channels.show(line);
    }
}

impl fmt::Debug for ScriptCalls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScriptCalls").finish_non_exhaustive()
    }
}

/// The line of a command that a client has sent.
pub(crate) fn line(words: Args<'_>, database: Database, client: &str, now: Millis) -> String {
    let seconds = now.0 / 1_000;
    let ms = now.0 % 1_000;
    let mut line = format!("{seconds}.{ms:03}000 [{} {client}]", database.number());
    show_words(words, &mut line);
    line
}

/// The words of a command as `MONITOR` shows them: as many as fit.
fn show_words(words: Args<'_>, line: &mut String) {
    let count = words.len();
    for (place, word) in words.iter().enumerate() {
        if line.len() >= SHOWN_LINE_BYTES_MAX {
            // Writing to a String cannot fail.
            let _written = write!(line, " ... ({} more arguments)", count - place);
            return;
        }
        let shown = &word[..word.len().min(SHOWN_WORD_BYTES_MAX)];
        line.push_str(" \"");
        shown.iter().for_each(|&byte| show_byte(byte, line));
        line.push_str(if shown.len() < word.len() {
            "...\""
        } else {
            "\""
        });
    }
}

/// A byte as Redis quotes it.
fn show_byte(byte: u8, line: &mut String) {
    match byte {
        b'\n' => line.push_str("\\n"),
        b'\r' => line.push_str("\\r"),
        b'\t' => line.push_str("\\t"),
        0x07 => line.push_str("\\a"),
        0x08 => line.push_str("\\b"),
        b'\\' | b'"' => {
            line.push('\\');
            line.push(char::from(byte));
        }
        b' '..=b'~' => line.push(char::from(byte)),
        _ => {
            // Writing to a String cannot fail.
            let _written = write!(line, "\\x{byte:02x}");
        }
    }
}

/// How many bytes of a word are shown.
const SHOWN_WORD_BYTES_MAX: usize = 1_024;
/// Length of a line. A word that begins within it is still shown, with up to four characters for each byte.
const SHOWN_LINE_BYTES_MAX: usize = 4_096;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::resp::KeptRequest;

    #[test]
    fn bytes_are_quoted_as_in_redis() {
        let mut line = String::new();
        let request = KeptRequest::of_words(&[b"it's \"\\\n\r\t\x07\x08\x00\xff~"]);
        show_words(request.args(), &mut line);
        assert_eq!(line, r#" "it's \"\\\n\r\t\a\b\x00\xff~""#);
    }

    #[test]
    fn a_line_of_monitor_is_bounded_whatever_the_command() {
        let word = [0u8; 2_000];
        let request = KeptRequest::of_words(&[&word[..]; 1_000]);
        let mut line = String::new();
        show_words(request.args(), &mut line);
        assert!(line.len() < 3 * SHOWN_LINE_BYTES_MAX, "{}", line.len());
        assert!(line.ends_with(" ... (999 more arguments)"), "{line}");
    }
}

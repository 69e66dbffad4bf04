//! What is known of commands by their kind.

use super::error::OPTIONS_MAX;
use super::table::{CommandFacts, CommandKind, FACTS, Length};

impl CommandKind {
    /// The command with this name, in upper or lower case.
    #[must_use]
    pub fn of(name: &[u8]) -> Option<Self> {
        let mut lower = [0; NAME_BYTES_MAX];
        let lower = lower.get_mut(..name.len())?;
        for (lower, byte) in lower.iter_mut().zip(name) {
            *lower = byte.to_ascii_lowercase();
        }
        Self::of_lower(lower)
    }

    /// Its properties.
    #[must_use]
    pub const fn facts(self) -> &'static CommandFacts {
        const ALL: &[CommandFacts] = &FACTS;
        &ALL[self as usize]
    }

    /// Whether it may create a key. Others only delete keys, or change when they expire.
    #[must_use]
    pub const fn may_create(self) -> bool {
        !matches!(
            self,
            Self::Del | Self::Unlink | Self::GetDel | Self::DelEx | Self::DelIfEq | Self::Persist
        ) && !matches!(
            self,
            Self::Expire | Self::PExpire | Self::ExpireAt | Self::PExpireAt | Self::GetEx
        )
    }

    /// Its name, in lower case.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.facts().name
    }

    /// Whether it may change the value of a key.
    #[must_use]
    pub fn is_write(self) -> bool {
        self.facts().flags.contains(&"write")
    }

    /// Whether it accepts this number of arguments, including its name.
    pub(super) fn takes(self, args: usize) -> bool {
        let arity = self.facts().arity;
        let count = usize::from(arity.unsigned_abs());
        args == count || (arity < 0 && args > count)
    }

    /// Whether there are too many arguments to parse all at once.
    pub(super) fn is_too_long(self, args: usize) -> bool {
        args > OPTIONS_MAX && self.facts().length == Length::Few
    }

    /// Whether its arguments are stored with it. If there are many, they are packed before it is
    /// parsed.
    #[must_use]
    pub fn has_list(self) -> bool {
        self.facts().length == Length::List
    }
}

/// The properties of all commands.
pub fn commands() -> impl ExactSizeIterator<Item = &'static CommandFacts> + Clone {
    CommandKind::ALL.iter().map(|kind| kind.facts())
}

const NAME_BYTES_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_found_by_their_names_in_any_case() {
        for (kind, facts) in CommandKind::ALL.into_iter().zip(commands()) {
            assert_eq!(facts.name, kind.name());
            assert_eq!(CommandKind::of(facts.name.as_bytes()), Some(kind));
            let upper = facts.name.to_ascii_uppercase();
            assert_eq!(CommandKind::of(upper.as_bytes()), Some(kind));
        }
        assert_eq!(CommandKind::of(b"gEt"), Some(CommandKind::Get));
        assert_eq!(CommandKind::of(b"nosuchcommand-that-is-long"), None);
    }

    #[test]
    fn every_command_is_documented() {
        let page = include_str!("COMMANDS.md");
        let table: String = page.lines().filter(|line| line.starts_with('|')).collect();
        for facts in commands() {
            let name = format!("`{}`", facts.name.to_ascii_uppercase());
            assert!(table.contains(&name), "{name} is not in COMMANDS.md");
        }
    }
}

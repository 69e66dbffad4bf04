//! What is known of commands by their kind.

use super::{CommandFacts, CommandKind, FACTS, Length};
use crate::DataCommand;
use crate::error::{CommandError, OPTIONS_MAX};
use quorate_core::resp::{Args, integer};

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

    /// The properties of the command.
    #[must_use]
    pub const fn facts(self) -> &'static CommandFacts {
        const ALL: &[CommandFacts] = &FACTS;
        &ALL[self as usize]
    }

    /// The name of the command, in lower case.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.facts().name
    }

    /// Whether the command may change the value of a key.
    #[must_use]
    pub fn is_write(self) -> bool {
        // All its subcommands write, but as in Redis only they have the flag.
        self.facts().flags.contains(&"write") || self == Self::XGroup
    }

    /// Whether `CLIENT TRACKING` applies to the keys of this command. For a script, it applies to the commands that it
    /// calls.
    #[must_use]
    pub fn is_tracked(self, command: &DataCommand<'_>) -> bool {
        let is_script = matches!(
            self,
            Self::Eval | Self::EvalRo | Self::EvalSha | Self::EvalShaRo
        );
        let is_read =
            self.facts().flags.contains(&"readonly") || (command.is_read() && !self.is_write());
        is_read && !is_script
    }

    /// Whether the command accepts this number of arguments, including its name.
    pub fn takes(self, args: usize) -> bool {
        let arity = self.facts().arity;
        let count = usize::from(arity.unsigned_abs());
        args == count || (arity < 0 && args > count)
    }

    /// The positions of the keys among the command's arguments.
    pub(crate) fn key_places(self, args: Args<'_>) -> impl Iterator<Item = usize> + use<> {
        let facts = self.facts();
        let last = match facts.last_key {
            last @ ..0 => args.len().saturating_sub(usize::from(last.unsigned_abs())),
            last => usize::from(last.unsigned_abs()),
        };
        let step = usize::from(facts.key_step.unsigned_abs()).max(1);
        let places = match facts.numkeys {
            Some(place) => {
                let count = integer(args.word(place)).and_then(|count| usize::try_from(count).ok());
                // As in Redis, a wrong number means that there are no keys.
                let words = count.and_then(|count| count.checked_mul(step));
                let words = words.filter(|words| *words < args.len().saturating_sub(place));
                place + 1..place + 1 + words.unwrap_or(0)
            }
            None if facts.first_key == 0 => super::subcommands::key_places(self, args),
            None => usize::from(facts.first_key.unsigned_abs())..last + 1,
        };
        // The one that gets the result, if there are others.
        let target = (facts.numkeys.is_some() && facts.first_key > 0).then_some(1);
        let of_options = super::targets::places(self, args);
        let fixed = target.into_iter().chain(places.step_by(step));
        fixed.chain(of_options)
    }

    /// The maximum number of arguments that the command accepts.
    pub(crate) const fn args_max(self) -> usize {
        match self.facts().length {
            Length::Few => OPTIONS_MAX,
            Length::Wide => WIDE_ARGS_MAX,
            Length::Many | Length::List => usize::MAX,
        }
    }

    /// Whether the command's arguments are stored with it. If there are many, they are packed before the command is parsed.
    #[must_use]
    pub fn has_list(self) -> bool {
        self.facts().length == Length::List
    }
}

/// The properties of all commands.
pub fn commands() -> impl ExactSizeIterator<Item = &'static CommandFacts> + Clone {
    CommandKind::ALL.iter().map(|kind| kind.facts())
}

/// The keys in the arguments of a command.
///
/// # Errors
/// If there is no such command, it has no keys, or too few arguments.
pub fn keys_in(args: Args<'_>) -> Result<Vec<&[u8]>, CommandError> {
    let kind = CommandKind::of(args.word(0)).ok_or(CommandError::GetKeys(NO_COMMAND))?;
    let facts = kind.facts();
    if facts.first_key == 0 && facts.numkeys.is_none() && kind.key_places(args).next().is_none() {
        return Err(CommandError::GetKeys(NO_KEYS));
    }
    if !kind.takes(args.len()) {
        return Err(CommandError::GetKeys(WRONG_COUNT));
    }
    Ok(kind
        .key_places(args)
        .map(|place| args.word(place))
        .collect())
}

/// More than the keys of the largest transaction, each with a weight.
const WIDE_ARGS_MAX: usize = 100_000;
const NAME_BYTES_MAX: usize = 20;

const NO_COMMAND: &str = "Invalid command specified";
const NO_KEYS: &str = "The command has no key arguments";
const WRONG_COUNT: &str = "Invalid number of arguments specified for command";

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
}

//! Finds the name that a request is counted under.

use super::CommandKind;
use super::call_counts::CallName;
use super::table::subcommands::SUBCOMMANDS;
use quorate_core::resp::Args;

impl CallName {
    /// The name that a request counts for. `None`: there is no such command or subcommand.
    #[must_use]
    pub fn of(args: Args<'_>) -> Option<Self> {
        Self::of_kind(CommandKind::of(args.word(0))?, args)
    }

    /// Like [`Self::of`], for a request whose command is known.
    #[must_use]
    pub fn of_kind(kind: CommandKind, args: Args<'_>) -> Option<Self> {
        // Most requests name a key, and need no search.
        if args.len() < 2 || kind.facts().first_key > 0 || kind.subcommands().is_empty() {
            return Some(kind.into());
        }
        let place = kind.subcommands().find(|place| {
            args.word(1)
                .eq_ignore_ascii_case(SUBCOMMANDS[*place].name.as_bytes())
        });
        Some(Self(CommandKind::COUNT + place?))
    }

    /// All names, in the order of their indexes.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..CommandKind::COUNT + SUBCOMMANDS.len()).map(Self)
    }

    /// The position of this name in [`Self::all`].
    #[must_use]
    pub const fn index(self) -> usize {
        self.0
    }

    /// The name in lower case.
    #[must_use]
    pub fn text(self) -> String {
        let Some(place) = self.0.checked_sub(CommandKind::COUNT) else {
            return CommandKind::ALL[self.0].name().to_owned();
        };
        let subcommand = &SUBCOMMANDS[place];
        format!("{}|{}", subcommand.parent.name(), subcommand.name)
    }
}

impl From<CommandKind> for CallName {
    fn from(kind: CommandKind) -> Self {
        Self(kind as usize)
    }
}

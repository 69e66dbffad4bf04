//! What a user may do.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::commands::{rule_name, subcommand};
use super::needs::KeyAccess;
use super::selector::Selector;
use crate::command::joint::JointOperation;
use crate::command::{Command, CommandError, CommandKind, DataCommand};
use crate::resp::Args;

/// The name and the rights of a user. Clones are cheap.
///
/// They travel with each script, so the node that runs it needs no file of users, and its own file does not matter.
#[derive(Debug, Clone)]
pub struct Rights(Arc<Granted>);

#[derive(Debug)]
struct Granted {
    user: String,
    /// There is at least one.
    selectors: Vec<Selector>,
    /// The rules of each selector.
    rules: Vec<String>,
}

/// What a user has no right to. Of several selectors, the one that got furthest gives the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denied {
    /// The command.
    Command,
    /// One of its keys.
    Key,
    /// One of its channels.
    Channel,
}

/// Why a request is not allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Denial {
    /// The name of the user.
    pub user: String,
    /// The command of the request.
    pub command: CommandKind,
    /// What is denied.
    pub what: Denied,
    /// Its name, or the beginning of a long one.
    pub name: Bytes,
}

impl Rights {
    pub(super) fn new(user: String, selectors: Vec<Selector>) -> Self {
        let rules = selectors.iter().map(Selector::to_string).collect();
        Self(Arc::new(Granted {
            user,
            selectors,
            rules,
        }))
    }

    /// The name of the user.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.0.user
    }

    /// Whether everything is allowed, so that nothing has to be checked.
    #[must_use]
    pub fn are_unlimited(&self) -> bool {
        self.0.selectors.iter().any(Selector::has_all)
    }

    /// Checks the words of a request for this command.
    pub fn check(&self, command: CommandKind, args: Args<'_>) -> Result<(), Box<Denial>> {
        let mut furthest = (Denied::Command, 0);
        for selector in &self.0.selectors {
            match selector.denies(command, args) {
                Some(denied) => furthest = furthest.max(denied),
                None => return Ok(()),
            }
        }
        let (what, word) = (furthest.0, args.word(furthest.1));
        let name = match what {
            Denied::Command => rule_name(command, args).into(),
            Denied::Key | Denied::Channel => {
                Bytes::copy_from_slice(&word[..word.len().min(NAME_BYTES_MAX)])
            }
        };
        Err(Box::new(Denial {
            user: self.0.user.clone(),
            command,
            what,
            name,
        }))
    }

    /// Checks a request that was parsed from `args`. As in Redis, a wrong name or number of arguments is reported first.
    #[inline]
    pub fn check_parsed(
        &self,
        parsed: &Result<Command<'_>, CommandError>,
        args: Args<'_>,
    ) -> Result<(), Box<Denial>> {
        let first = &self.0.selectors[0];
        let kind = match parsed {
            Ok(Command::Data(kind @ CommandKind::Get, DataCommand::Get { key }))
                if first.allows_plain(*kind, key, KeyAccess::READ) =>
            {
                None
            }
            Ok(Command::Data(kind @ CommandKind::Set, DataCommand::Set { key, .. }))
                if first.allows_plain(*kind, key, KeyAccess::WRITE) =>
            {
                None
            }
            Ok(command) => Some(command.kind()),
            Err(CommandError::Arity(_)) => None,
            Err(_) => CommandKind::of(args.word(0)).filter(|kind| {
                kind.subcommands().is_empty() || subcommand(*kind, args.word(1)).is_some()
            }),
        };
        kind.map_or(Ok(()), |kind| self.check(kind, args))
    }

    /// If the command is a script, limits it to these rights.
    #[inline]
    pub fn confine(&self, parsed: &mut Result<Command<'_>, CommandError>) {
        let Ok(Command::Data(_, command)) = parsed else {
            return;
        };
        if let DataCommand::Script { script, .. }
        | DataCommand::NamedScript { script, .. }
        | DataCommand::Joint(crate::command::Joint {
            operation: JointOperation::Script(script),
            ..
        }) = command
        {
            script.rights = Some(self.clone());
        }
    }

    /// Whether a subscription to a channel or a pattern may go on.
    #[must_use]
    pub fn has_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.0
            .selectors
            .iter()
            .any(|selector| selector.has_channel(name, is_pattern))
    }

    /// The rules of each selector for commands, keys and channels.
    pub fn parts(&self) -> impl Iterator<Item = [String; 3]> {
        self.0.selectors.iter().map(Selector::parts)
    }

    /// About how long they are on the wire.
    pub(in crate::command) fn bytes(&self) -> usize {
        self.0
            .rules
            .iter()
            .chain([&self.0.user])
            .map(String::len)
            .sum()
    }
}

impl PartialEq for Rights {
    fn eq(&self, other: &Self) -> bool {
        self.0.user == other.0.user && self.0.rules == other.0.rules
    }
}

impl Eq for Rights {}

/// The rules, as in a file.
impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.rules[0])?;
        self.0.rules[1..]
            .iter()
            .try_for_each(|rules| write!(f, " ({rules})"))
    }
}

impl Serialize for Rights {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.0.user, self.0.rules.join("\n")).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Rights {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (user, text) = <(String, String)>::deserialize(deserializer)?;
        // A selector is written with up to two more rules than it was given.
        if text.split([' ', '\n']).count() > 3 * RULES_MAX + 2 {
            return Err(de::Error::custom("too many rules"));
        }
        let mut selectors = Vec::new();
        for rules in text.split('\n') {
            let mut selector = Selector::new(false);
            rules
                .split(' ')
                .try_for_each(|rule| selector.apply(rule))
                .map_err(de::Error::custom)?;
            selectors.push(selector);
        }
        Ok(Self::new(user, selectors))
    }
}

impl Denied {
    /// The word for it in `ACL LOG`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Key => "key",
            Self::Channel => "channel",
        }
    }
}

/// The text of Redis. Only the alternate form names a key or a channel.
impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (user, what, name) = (
            &self.user,
            self.what.name(),
            String::from_utf8_lossy(&self.name),
        );
        match (self.what, f.alternate()) {
            (Denied::Command, _) => write!(
                f,
                "User {user} has no permissions to run the '{name}' command"
            ),
            (_, true) => write!(
                f,
                "User {user} has no permissions to access the '{name}' {what}"
            ),
            (_, false) => write!(f, "No permissions to access a {what}"),
        }
    }
}

/// The most rules of one user. Each key of a request may be compared with all of them.
pub(super) const RULES_MAX: usize = 1_024;
const NAME_BYTES_MAX: usize = 1_024;

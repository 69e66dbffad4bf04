//! What a user may do.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::commands::rule_name;
use super::denial::{Denial, Denied};
use super::needs::KeyAccess;
use super::selector::Selector;
use crate::multi_key::MultiKeyOperation;
use crate::{Command, CommandError, CommandKind, DataCommand};
use quorate_core::resp::Args;

/// The name and the rights of a user. Clones are cheap.
///
/// They travel with each script, so the node that runs it needs no file of users, and its own file does not matter.
#[derive(Debug, Clone)]
pub struct Rights(Arc<Granted>);

#[derive(Debug)]
struct Granted {
    user: String,
    /// The user's selectors. There is at least one.
    selectors: Vec<Selector>,
    /// See [`Rights::encoded`].
    encoded: Bytes,
}

impl Rights {
    pub(super) fn new(user: String, selectors: Vec<Selector>) -> Self {
        let lines = std::iter::once(user.clone()).chain(selectors.iter().map(Selector::to_string));
        let encoded = Vec::from_iter(lines).join("\n").into();
        Self(Arc::new(Granted {
            user,
            selectors,
            encoded,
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
        let what = furthest.0;
        let word = args.word(furthest.1);
        let name = match what {
            Denied::Command => rule_name(command, args).into(),
            Denied::Key | Denied::Channel => {
                Bytes::copy_from_slice(&word[..word.len().min(NAME_BYTES_MAX)])
            }
        };
        Err(Box::new(Denial {
            user: self.0.user.clone(),
            command: command.name(),
            what,
            name,
        }))
    }

    /// The fast path for a plain `GET` or `SET`. `false`: [`Self::check_parsed`] has to decide.
    #[inline]
    #[must_use]
    pub fn allows_plain(&self, parsed: &Result<Command<'_>, CommandError>) -> bool {
        let (kind, key, access) = match parsed {
            Ok(Command::Data(kind @ CommandKind::Get, DataCommand::Get { key })) => {
                (kind, key, KeyAccess::READ)
            }
            Ok(Command::Data(kind @ CommandKind::Set, DataCommand::Set { key, .. })) => {
                (kind, key, KeyAccess::WRITE)
            }
            Ok(_) | Err(_) => return false,
        };
        self.0.selectors[0].allows_plain(*kind, key, access)
    }

    /// Checks a request that was parsed from `args`. As in Redis, a wrong name or number of arguments is reported first.
    pub fn check_parsed(
        &self,
        parsed: &Result<Command<'_>, CommandError>,
        args: Args<'_>,
    ) -> Result<(), Box<Denial>> {
        let kind = match parsed {
            Ok(command) => Some(command.kind()),
            Err(CommandError::Arity(_)) => None,
            Err(_) => CommandKind::of(args.word(0)).filter(|kind| {
                kind.subcommands().is_empty() || kind.subcommand(args.word(1)).is_some()
            }),
        };
        kind.map_or(Ok(()), |kind| self.check(kind, args))
    }

    /// Applies these rights to the keys that a command finds only while it runs. A script carries the rights along. A `SORT`
    /// with patterns becomes an error, unless a selector allows both the request and reads of all keys.
    pub fn confine(&self, parsed: &mut Result<Command<'_>, CommandError>, args: Args<'_>) {
        let Ok(Command::Data(kind, command)) = parsed else {
            return;
        };
        if let DataCommand::MultiKey(multi_key) = command
            && let MultiKeyOperation::Sort(sort) = &multi_key.operation
            && let Some(option) = sort.first_pattern
        {
            let allows = |selector: &Selector| {
                selector.reads_all_keys() && selector.denies(*kind, args).is_none()
            };
            if !self.0.selectors.iter().any(allows) {
                *parsed = Err(CommandError::SortDenied(option));
            }
            return;
        }
        if let DataCommand::Script { script, .. }
        | DataCommand::NamedScript { script, .. }
        | DataCommand::MultiKey(crate::MultiKeyCommand {
            operation: MultiKeyOperation::Script(script),
            ..
        }) = command
        {
            script.rights = Some(Box::new(self.encoded().clone()));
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

    /// The rights as a script carries them: a line with the user's name, and one line for each selector.
    #[must_use]
    pub fn encoded(&self) -> &Bytes {
        &self.0.encoded
    }

    /// Decodes the rights that a script carries. `None`: they are malformed, or have rules of a later version.
    #[must_use]
    pub fn decode(encoded: &[u8]) -> Option<Self> {
        let (user, text) = str::from_utf8(encoded).ok()?.split_once('\n')?;
        // A selector is written with up to two more rules than it was given.
        if text.split([' ', '\n']).count() > 3 * RULES_MAX + 2 {
            return None;
        }
        let mut selectors = Vec::new();
        for rules in text.split('\n') {
            let mut selector = Selector::new(false);
            rules
                .split(' ')
                .try_for_each(|rule| selector.apply(rule))
                .ok()?;
            selectors.push(selector);
        }
        Some(Self::new(user.to_owned(), selectors))
    }
}

impl PartialEq for Rights {
    fn eq(&self, other: &Self) -> bool {
        self.encoded() == other.encoded()
    }
}

impl Eq for Rights {}

/// The rules, as in a file.
impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.selectors[0].fmt(f)?;
        self.0.selectors[1..]
            .iter()
            .try_for_each(|rules| write!(f, " ({rules})"))
    }
}

/// The most rules of one user. Each key of a request may be compared with all of them.
pub(super) const RULES_MAX: usize = 1_024;
const NAME_BYTES_MAX: usize = 1_024;

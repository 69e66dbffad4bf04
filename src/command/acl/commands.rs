//! The commands that a user may run: rules such as `+@read`, `-keys` and `+client|id`.

use std::fmt;

use super::{AclFault, foreign};
use crate::CommandKind;
use crate::table::subcommands::SUBCOMMANDS;
use quorate_core::resp::Args;
use quorate_core::text::excerpt;

/// A set of commands, and the rules that have made it.
#[derive(Debug, Clone)]
pub(super) struct CommandSet {
    /// Whether each command is allowed, indexed by its number.
    commands: [bool; CommandKind::COUNT],
    /// Whether each subcommand is allowed, indexed by its position in [`SUBCOMMANDS`].
    subcommands: Vec<bool>,
    /// Commands that are allowed only with this first argument, as by `+select|0`.
    first_arguments: Vec<(CommandKind, String)>,
    rules: String,
}

impl CommandSet {
    /// All commands, or none.
    pub(super) fn new(has_all: bool) -> Self {
        Self {
            commands: [has_all; CommandKind::COUNT],
            subcommands: vec![has_all; SUBCOMMANDS.len()],
            first_arguments: Vec::new(),
            rules: if has_all { "+@all" } else { "-@all" }.to_owned(),
        }
    }

    pub(super) fn has_all(&self) -> bool {
        self.commands
            .iter()
            .chain(&self.subcommands)
            .all(|has| *has)
    }

    /// Adds or removes a command, a subcommand or a category, whose name is in lower case.
    pub(super) fn change(&mut self, name: &str, allows: bool) -> Result<(), AclFault> {
        let rule = format!("{}{name}", if allows { '+' } else { '-' });
        let known = match name.strip_prefix('@') {
            Some("all") => {
                *self = Self::new(allows);
                return Ok(());
            }
            Some(category) => self.change_category(category, allows),
            None => self.change_command(name, allows),
        };
        known.ok_or_else(|| AclFault::Command(excerpt(&rule)))?;
        self.rules.extend([" ", &rule]);
        Ok(())
    }

    fn change_category(&mut self, category: &str, allows: bool) -> Option<()> {
        kinds_in(category).for_each(|kind| self.set(kind, allows));
        subcommands_in(category).for_each(|place| self.subcommands[place] = allows);
        (ACL_CATEGORIES.contains(&category) || foreign::is_category(category)).then_some(())
    }

    fn change_command(&mut self, name: &str, allows: bool) -> Option<()> {
        let (command, rest) = name
            .split_once('|')
            .map_or((name, None), |(command, rest)| (command, Some(rest)));
        if rest.is_some_and(|rest| rest.is_empty() || rest.contains('|')) {
            return None;
        }
        if foreign::is_command(command) || foreign::is_subcommand(name) {
            return Some(());
        }
        let kind = CommandKind::of(command.as_bytes())?;
        match rest {
            None => {
                self.set(kind, allows);
                self.subcommands[kind.subcommands()].fill(allows);
            }
            Some(first) if allows && kind.subcommands().is_empty() => {
                self.first_arguments.push((kind, first.to_owned()));
            }
            Some(name) => self.subcommands[kind.subcommand(name.as_bytes())?] = allows,
        }
        Some(())
    }

    fn set(&mut self, kind: CommandKind, allows: bool) {
        self.commands[kind as usize] = allows;
        self.first_arguments
            .retain(|(allowed_kind, _)| *allowed_kind != kind);
    }

    /// Whether a command without subcommands is allowed with any arguments.
    pub(super) const fn has(&self, kind: CommandKind) -> bool {
        self.commands[kind as usize]
    }

    pub(super) fn allows(&self, kind: CommandKind, args: Args<'_>) -> bool {
        let is_open = || kind.facts().flags.contains(&"no_auth");
        let Some(first) = args.get(1) else {
            return self.has(kind) || is_open();
        };
        // A command with a key in a fixed place has no subcommands.
        let places = if kind.facts().first_key == 0 {
            kind.subcommands()
        } else {
            0..0
        };
        if places.is_empty() {
            let is_it = |(allowed_kind, allowed): &(_, String)| {
                *allowed_kind == kind && first.eq_ignore_ascii_case(allowed.as_bytes())
            };
            return self.has(kind) || is_open() || self.first_arguments.iter().any(is_it);
        }
        match kind.subcommand(first) {
            Some(place) => self.subcommands[place],
            None => self.subcommands[places].iter().all(|has| *has),
        }
    }
}

impl fmt::Display for CommandSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.rules)
    }
}

/// The names of the commands and subcommands in one of [`ACL_CATEGORIES`].
pub fn commands_in(category: &str) -> impl Iterator<Item = String> {
    kinds_in(category)
        .map(|kind| kind.name().to_owned())
        .chain(subcommands_in(category).map(subcommand_name))
}

/// The name of a request's command as rules write it, such as `client|list`.
pub(super) fn rule_name(kind: CommandKind, args: Args<'_>) -> String {
    kind.subcommand(args.word(1))
        .map_or_else(|| kind.name().to_owned(), subcommand_name)
}

fn subcommand_name(place: usize) -> String {
    let of = &SUBCOMMANDS[place];
    format!("{}|{}", of.parent.name(), of.name)
}

fn kinds_in(category: &str) -> impl Iterator<Item = CommandKind> {
    let is_it = move |own: &&str| own.strip_prefix('@') == Some(category);
    CommandKind::ALL
        .into_iter()
        .filter(move |kind| kind.facts().categories.iter().any(is_it))
}

fn subcommands_in(category: &str) -> impl Iterator<Item = usize> {
    (0..SUBCOMMANDS.len()).filter(move |&place| {
        SUBCOMMANDS[place]
            .categories
            .split(' ')
            .any(|own| own == category)
    })
}

/// The categories of commands, in the order of Redis.
#[rustfmt::skip]
pub const ACL_CATEGORIES: [&str; 21] = [
    "keyspace", "read", "write", "set", "sortedset", "list", "hash", "string", "bitmap", "hyperloglog", "geo", "stream",
    "pubsub", "admin", "fast", "slow", "blocking", "dangerous", "connection", "transaction", "scripting",
];

//! One set of commands, keys and channels. A request must fit a single selector as a whole.

use std::fmt;

use super::commands::CommandSet;
use super::needs::{self, KeyAccess};
use super::{AclFault, Denied};
use crate::{CommandKind, PATTERN_BYTES_MAX, Pattern};
use quorate_core::resp::Args;
use quorate_core::text::excerpt;

#[derive(Debug)]
pub(super) struct Selector {
    commands: CommandSet,
    keys: Names,
    channels: Names,
}

/// Keys or channels.
#[derive(Debug)]
enum Names {
    All,
    Matching(Vec<NameRule>),
}

#[derive(Debug)]
struct NameRule {
    text: String,
    pattern: Pattern,
    /// The pattern is a plain text and a star, as most are.
    is_prefix: bool,
    access: KeyAccess,
}

impl Selector {
    /// A selector that allows everything if `has_all` is true, and otherwise nothing.
    pub(super) fn new(has_all: bool) -> Self {
        let names = || if has_all { Names::All } else { Names::NONE };
        Self {
            commands: CommandSet::new(has_all),
            keys: names(),
            channels: names(),
        }
    }

    pub(super) fn apply(&mut self, rule: &str) -> Result<(), AclFault> {
        match rule.to_ascii_lowercase().as_str() {
            "allkeys" | "~*" => self.keys = Names::All,
            "resetkeys" => self.keys = Names::NONE,
            "allchannels" | "&*" => self.channels = Names::All,
            "resetchannels" => self.channels = Names::NONE,
            "allcommands" => self.commands = CommandSet::new(true),
            "nocommands" => self.commands = CommandSet::new(false),
            // Valkey writes it. Rights always hold in all databases.
            "alldbs" => {}
            _ => match rule.split_at_checked(1) {
                Some((sign @ ("+" | "-"), name)) => self
                    .commands
                    .change(&name.to_ascii_lowercase(), sign == "+")?,
                Some(("~", pattern)) => self.keys.add(rule, pattern, KeyAccess::BOTH)?,
                Some(("&", pattern)) => self.channels.add(rule, pattern, KeyAccess::BOTH)?,
                Some(("%", rest)) => {
                    let (letters, pattern) = rest.split_once('~').unwrap_or_default();
                    if letters.is_empty() || letters.contains(|letter| !"rRwW".contains(letter)) {
                        return Err(AclFault::Access(excerpt(rule)));
                    }
                    let access =
                        KeyAccess::new(letters.contains(['r', 'R']), letters.contains(['w', 'W']));
                    self.keys.add(rule, pattern, access)?;
                }
                _ => return Err(AclFault::Rule),
            },
        }
        Ok(())
    }

    pub(super) fn has_all(&self) -> bool {
        matches!((&self.keys, &self.channels), (Names::All, Names::All)) && self.commands.has_all()
    }

    pub(super) fn reads_all_keys(&self) -> bool {
        match &self.keys {
            Names::All => true,
            Names::Matching(rules) => rules
                .iter()
                .any(|rule| rule.text == "*" && rule.access.reads),
        }
    }

    /// The first part of a request that this selector denies, and the position of that word in the request.
    pub(super) fn denies(&self, kind: CommandKind, args: Args<'_>) -> Option<(Denied, usize)> {
        // An export lists the names of all keys, as `SCAN` does.
        let lists_keys = kind == CommandKind::Quorate
            && args
                .get(1)
                .is_some_and(|name| name.eq_ignore_ascii_case(b"export"));
        if !self.commands.allows(kind, args)
            || (lists_keys && !self.commands.has(CommandKind::Scan))
        {
            return Some((Denied::Command, 0));
        }
        if let Some((place, _)) = needs::keys(kind, args)
            .find(|&(place, access)| !self.keys.has(args.word(place), access))
        {
            return Some((Denied::Key, place));
        }
        let is_denied =
            |place: &usize| !self.has_channel(args.word(*place), kind == CommandKind::PSubscribe);
        Some((
            Denied::Channel,
            needs::channels(kind, args).find(is_denied)?,
        ))
    }

    /// Whether this selector allows a command without subcommands on one key. Only `true` is certain.
    #[inline]
    pub(super) fn allows_plain(&self, kind: CommandKind, key: &[u8], access: KeyAccess) -> bool {
        self.commands.has(kind) && self.keys.has(key, access)
    }

    /// A client's pattern must be one of the user's, letter for letter.
    pub(super) fn has_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        match &self.channels {
            Names::Matching(rules) if is_pattern => {
                rules.iter().any(|rule| rule.text.as_bytes() == name)
            }
            Names::All | Names::Matching(_) => self.channels.has(name, KeyAccess::BOTH),
        }
    }

    /// The selector's rules for commands, keys and channels, as text.
    pub(super) fn parts(&self) -> [String; 3] {
        [
            self.commands.to_string(),
            self.keys.rules('~'),
            self.channels.rules('&'),
        ]
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [commands, keys, channels] = self.parts();
        let reset = if matches!(self.channels, Names::All) {
            ""
        } else {
            "resetchannels"
        };
        for part in [&keys, reset, &channels]
            .into_iter()
            .filter(|part| !part.is_empty())
        {
            write!(f, "{part} ")?;
        }
        f.write_str(&commands)
    }
}

impl Names {
    const NONE: Self = Self::Matching(Vec::new());

    fn add(&mut self, rule: &str, text: &str, access: KeyAccess) -> Result<(), AclFault> {
        let Self::Matching(rules) = self else {
            return Err(AclFault::AfterAll(excerpt(rule)));
        };
        if let Some(same) = rules.iter_mut().find(|rule| rule.text == text) {
            same.access.reads |= access.reads;
            same.access.writes |= access.writes;
            return Ok(());
        }
        let pattern = Pattern::new(text.as_bytes())
            .map_err(|_| AclFault::Limit(PATTERN_BYTES_MAX, "bytes for a pattern"))?;
        let is_prefix = text
            .strip_suffix('*')
            .is_some_and(|rest| !rest.contains(['*', '?', '[', '\\']));
        rules.push(NameRule {
            text: text.to_owned(),
            pattern,
            is_prefix,
            access,
        });
        Ok(())
    }

    #[inline]
    fn has(&self, name: &[u8], needed: KeyAccess) -> bool {
        let Self::Matching(rules) = self else {
            return true;
        };
        rules
            .iter()
            .filter(|rule| rule.access.covers(needed))
            .any(|rule| match rule.is_prefix {
                true => has_prefix(name, rule.pattern.prefix()),
                false => rule.pattern.matches(name),
            })
    }

    fn rules(&self, sign: char) -> String {
        let Self::Matching(rules) = self else {
            return format!("{sign}*");
        };
        let rule = |NameRule { text, access, .. }: &NameRule| match *access {
            KeyAccess::READ => format!("%R~{text}"),
            KeyAccess::WRITE => format!("%W~{text}"),
            // No pattern may follow `~*`.
            _ if text == "*" => "%RW~*".to_owned(),
            _ => format!("{sign}{text}"),
        };
        Vec::from_iter(rules.iter().map(rule)).join(" ")
    }
}

/// Prefixes are short, so a loop costs less than the call of `memcmp` in `starts_with`.
#[inline]
fn has_prefix(name: &[u8], prefix: &[u8]) -> bool {
    name.len() >= prefix.len() && prefix.iter().zip(name).all(|(a, b)| a == b)
}

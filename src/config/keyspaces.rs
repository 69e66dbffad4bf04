//! Settings by key prefix: `lock:=never`.

use std::fmt;

use super::value::{Raw, Value, ValueRefusal, bad, list, list_to_toml};
use quorate_core::model::{EvictionTurn, Kind, Levels};
use quorate_core::text::{excerpt, is_word, parse_bool, unquoted};

/// A setting for the keys with a prefix.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PrefixRule<T> {
    /// What the keys begin with.
    pub prefix: String,
    /// What applies to them.
    pub setting: T,
}

/// What can follow the `=` of a rule.
trait Setting: Sized + PartialOrd {
    const FORM: &'static str;

    fn read(text: &str) -> Option<Self>;

    fn name(&self) -> String;
}

impl Setting for Levels {
    const FORM: &'static str = "a list of \"PREFIX=LEVEL\" or \"PREFIX=READ/WRITE\"";

    fn read(text: &str) -> Option<Self> {
        text.parse().ok()
    }

    fn name(&self) -> String {
        self.to_string()
    }
}

impl Setting for bool {
    const FORM: &'static str = "a list of \"PREFIX=true\" or \"PREFIX=false\"";

    fn read(text: &str) -> Option<Self> {
        parse_bool(text)
    }

    fn name(&self) -> String {
        self.to_string()
    }
}

impl Setting for EvictionTurn {
    const FORM: &'static str = "a list of \"PREFIX=never\", \"PREFIX=first\" or \"PREFIX=usual\"";

    fn read(text: &str) -> Option<Self> {
        named(text, [Self::Never, Self::First, Self::Usual])
    }

    fn name(&self) -> String {
        String::from(match self {
            Self::Never => "never",
            Self::First => "first",
            Self::Usual => "usual",
        })
    }
}

/// The mergeable type. `None`: the newest write wins.
impl Setting for Option<Kind> {
    const FORM: &'static str =
        "a list of \"PREFIX=siblings\", \"PREFIX=counter\", \"PREFIX=set\" or \"PREFIX=newest\"";

    fn read(text: &str) -> Option<Self> {
        named(
            text,
            [
                None,
                Some(Kind::Siblings),
                Some(Kind::Counter),
                Some(Kind::MergeableSet),
            ],
        )
    }

    fn name(&self) -> String {
        String::from(match self {
            Some(Kind::Siblings) => "siblings",
            Some(Kind::Counter) => "counter",
            Some(Kind::MergeableSet) => "set",
            _ => "newest",
        })
    }
}

fn named<T: Setting>(text: &str, all: impl IntoIterator<Item = T>) -> Option<T> {
    all.into_iter()
        .find(|setting| is_word(text, &setting.name()))
}

impl<T: Setting> fmt::Display for PrefixRule<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = &self.prefix;
        let quote = if read_prefix(prefix) == prefix {
            ""
        } else if prefix.contains('\'') {
            "\""
        } else {
            "'"
        };
        write!(f, "{quote}{prefix}{quote}={}", self.setting.name())
    }
}

impl<T: Setting> Value for Vec<PrefixRule<T>> {
    const FORM: &'static str = T::FORM;

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        list(raw, split::<T>, read_rule)
    }

    fn explain(&self) -> Vec<String> {
        self.iter()
            .map(|rule| {
                format!(
                    "{} for keys that begin with {:?}",
                    rule.setting.name(),
                    rule.prefix
                )
            })
            .collect()
    }

    fn to_toml(&self) -> String {
        list_to_toml(self)
    }
}

fn read_rule<T: Setting>(text: &str) -> Result<PrefixRule<T>, ValueRefusal> {
    let refuse = |why: &str| bad(format!("`{}` {why}: expected {}", excerpt(text), T::FORM));
    let (prefix, setting) = text.rsplit_once('=').ok_or_else(|| refuse("has no `=`"))?;
    let prefix = read_prefix(prefix).to_owned();
    if prefix.is_empty() {
        return Err(refuse("names no prefix"));
    }
    let setting = T::read(setting.trim_end_matches([',', ';']))
        .ok_or_else(|| refuse("has an unknown word after the `=`"))?;
    Ok(PrefixRule { prefix, setting })
}

/// Spaces around a prefix and a final `*` are no part of it, unless it is in quotes.
fn read_prefix(text: &str) -> &str {
    let text = text.trim();
    unquoted(text).unwrap_or_else(|| text.trim_end_matches('*'))
}

/// Splits `a=first b=never`. A prefix may contain `=` and spaces, so a rule ends only after a valid setting.
fn split<T: Setting>(text: &str) -> Vec<&str> {
    let mut rules = Vec::new();
    let mut start = 0;
    let signs = || text.match_indices('=').map(|(at, _)| at);
    for (sign, next) in signs().zip(signs().skip(1)) {
        let between = text.get(sign + 1..next).unwrap_or_default().trim_end();
        let parts = between
            .split_once([',', ';'])
            .or_else(|| between.rsplit_once([' ', '\t', '\n']));
        if let Some((setting, _)) = parts
            && T::read(setting).is_some()
        {
            let end = sign + 1 + setting.len();
            rules.extend(text.get(start..end));
            start = end + 1;
        }
    }
    rules.extend(text.get(start..));
    rules
}

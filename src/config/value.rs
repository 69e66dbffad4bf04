//! The types of configuration values: how each is parsed, and how it is written as TOML.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use toml::de::{DeInteger, DeValue};

use quorate_command::EventClasses;
use quorate_core::model::{COLLECTION_BYTES_MAX, Levels, MEMORY_MIN, NodeId, majority_u8};
use quorate_core::ring::{Role, VOTERS_MAX};
use quorate_core::text::{self, ByteSize, SizeUnits, UnitError, is_word, unquoted};

/// The value as given for a key, before it is parsed as the key's type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Raw {
    /// Text from the environment or the command line, where numbers are text as well; or a truth value
    /// or a fraction in a file.
    Word(String),
    /// A string in a file.
    Text(String),
    /// A whole number in a file.
    Integer(i128),
    /// A list in a file.
    List(Vec<Self>),
    /// What no key accepts: a date, an integer of more than 127 bits.
    Other,
}

/// Why a value was refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ValueRefusal {
    /// The value is empty, but the key is required.
    Missing,
    /// The value is of another type than the key takes.
    WrongType,
    /// The value is a number that the type cannot hold.
    OutOfRange,
    /// The value has the right type, but is invalid for this reason.
    Bad(String),
    /// The value is a host name that cannot be looked up now, for this reason.
    Unresolved(String),
}

/// A type of configuration value.
pub(super) trait Value: Sized + PartialOrd {
    /// A description of valid values, for messages and comments.
    const FORM: &'static str;

    /// Reads what was given.
    fn parse(raw: &Raw) -> Result<Self, ValueRefusal>;

    /// Reads a value for a key whose addresses have this port by default.
    fn parse_with_port(raw: &Raw, _port: u16) -> Result<Self, ValueRefusal> {
        Self::parse(raw)
    }

    /// What the value means, in lines for `config check`, if its spelling leaves room for doubt.
    fn explain(&self) -> Vec<String> {
        Vec::new()
    }

    /// Writes it as TOML, so that [`Value::parse`] reads the same value.
    fn to_toml(&self) -> String;
}

/// How many of n replies or acknowledgements to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Replies {
    /// More than half of n.
    Majority,
    /// A fixed number of replies or acknowledgements.
    Exactly(u8),
}

impl Replies {
    /// The number of replies to wait for if there are n replicas.
    #[must_use]
    pub(crate) const fn of(self, n: u8) -> u8 {
        match self {
            Self::Majority => majority_u8(n),
            Self::Exactly(replies) => replies,
        }
    }
}

/// How the log is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogFormat {
    /// For people.
    Text,
    /// For log collectors.
    Json,
}

/// How much memory a node may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemorySize {
    /// A fixed size; 0: no limit.
    Bytes(ByteSize),
    /// A share of the available memory, in hundredths of a percent.
    Percent(u16),
}

impl MemorySize {
    /// The limit in bytes where `available` bytes can be used; `None`: no limit.
    #[must_use]
    pub fn bytes(self, available: Option<u64>) -> Option<u64> {
        match self {
            Self::Bytes(ByteSize(0)) => None,
            Self::Bytes(ByteSize(bytes)) => Some(bytes),
            Self::Percent(hundredths) => {
                let part = (available? / 100).saturating_mul(hundredths.into()) / 100;
                Some(part.max(MEMORY_MIN))
            }
        }
    }
}

/// The setting `max_value_bytes`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ValueLimit {
    /// Strings have a fixed limit, and that of collections follows memory.
    Auto,
    /// One limit for all values.
    Bytes(ByteSize),
}

impl ValueLimit {
    /// The longest string, or element of a collection.
    #[must_use]
    pub const fn of_strings(self) -> u64 {
        match self {
            Self::Auto => 16 * 1024 * 1024,
            Self::Bytes(bytes) => bytes.0,
        }
    }

    /// The longest collection, memory allowing.
    #[must_use]
    pub const fn of_collections(self) -> u64 {
        match self {
            Self::Auto => COLLECTION_BYTES_MAX as u64,
            Self::Bytes(bytes) => bytes.0,
        }
    }
}

/// When a hint is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum HintSync {
    /// After it is synced to disk: it survives a power failure.
    Always,
    /// After it is written to the operating system; it is synced within 200 ms.
    Interval,
}

/// What a node does when it is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OnShutdown {
    /// The node stays in the ring.
    Stay,
    /// The node leaves the ring.
    Leave,
}

/// When a node writes its records to disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Persist {
    /// Never.
    Off,
    /// At a clean stop.
    Shutdown,
    /// Kept keys all the time, and cache keys at a clean stop.
    Log,
}

/// What a node says to the commands of Redis Cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterMode {
    /// The node refuses the commands of Redis Cluster.
    Off,
    /// The node presents itself as a Redis Cluster of one node.
    Emulated,
}

/// What a ring does when it has lost a majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OnLoss {
    /// The ring waits for the lost nodes, or for an administrator.
    Wait,
    /// The ring gives up what is lost, and continues.
    Continue,
}

impl Raw {
    /// Parses a TOML value such as `3`, `"1s"` or `["a", "b"]`.
    pub(super) fn from_toml(text: &str) -> Self {
        DeValue::parse(text).map_or(Self::Other, |value| Self::from(value.get_ref()))
    }

    /// Text from the environment or the command line. Files of variables often leave quotes or a carriage return in it.
    pub(super) fn word(text: &str) -> Self {
        let text = text.trim();
        Self::Word(unquoted(text).unwrap_or(text).to_owned())
    }

    fn is_among(&self, words: &[&str]) -> bool {
        self.text()
            .is_ok_and(|text| words.iter().any(|word| is_word(text, word)))
    }

    pub(super) fn text(&self) -> Result<&str, ValueRefusal> {
        match self {
            Self::Word(text) | Self::Text(text) => Ok(text),
            _ => Err(ValueRefusal::WrongType),
        }
    }

    fn integer(&self) -> Result<i128, ValueRefusal> {
        match self {
            Self::Integer(number) => Ok(*number),
            _ => text::parse_integer(self.text()?).ok_or(ValueRefusal::WrongType),
        }
    }
}

impl From<&DeValue<'_>> for Raw {
    fn from(value: &DeValue<'_>) -> Self {
        match value {
            DeValue::String(text) => Self::Text(text.clone().into_owned()),
            DeValue::Float(number) => Self::Word(number.as_str().to_owned()),
            DeValue::Boolean(truth) => Self::Word(truth.to_string()),
            DeValue::Integer(number) => integer(number).map_or(Self::Other, Self::Integer),
            DeValue::Array(items) => Self::List(
                items
                    .iter()
                    .map(|item| Self::from(item.get_ref()))
                    .collect(),
            ),
            _ => Self::Other,
        }
    }
}

/// Settings that are one of a few words.
macro_rules! one_of_words {
    ($($kind:ident = $form:literal { $($word:literal $(| $synonym:literal)* => $variant:ident),* })*) => {
        $(impl Value for $kind {
            const FORM: &'static str = $form;

            fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
                $(if raw.is_among(&[$word $(, $synonym)*]) {
                    return Ok(Self::$variant);
                })*
                Err(bad(format!("it must be {}", Self::FORM)))
            }

            fn to_toml(&self) -> String {
                quote(match self {
                    $(Self::$variant => $word,)*
                })
            }
        })*
    };
}

one_of_words! {
    LogFormat = "\"text\" or \"json\"" { "text" | "plain" => Text, "json" => Json }
    HintSync = "\"always\" or \"interval\"" { "always" => Always, "interval" | "everysec" => Interval }
    ClusterMode = "\"off\" or \"emulated\"" { "off" | "no" => Off, "emulated" => Emulated }
    OnLoss = "\"wait\" or \"continue\"" { "wait" => Wait, "continue" => Continue }
    OnShutdown = "\"stay\" or \"leave\"" { "stay" => Stay, "leave" => Leave }
    Persist = "\"log\", \"shutdown\" or \"off\"" { "log" => Log, "shutdown" => Shutdown, "off" => Off }

    Role = "\"member\" or \"proxy\"" { "member" => Member, "proxy" => Proxy }
}

impl Value for EventClasses {
    const FORM: &'static str = "letters of Ag$lshzxeKEtmdn";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        Self::from_letters(raw.text()?.trim().as_bytes())
            .ok_or_else(|| bad(format!("it must be {}", Self::FORM)))
    }

    fn to_toml(&self) -> String {
        let mut letters = self.to_string();
        // Redis does not show it beside `A`, which does not include it.
        letters.extend((self.has(b'n') && !letters.contains('n')).then_some('n'));
        quote(&letters)
    }
}

impl Value for String {
    const FORM: &'static str = "text";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        Ok(raw.text()?.trim().to_owned())
    }

    fn to_toml(&self) -> String {
        quote(self)
    }
}

impl Value for NodeId {
    const FORM: &'static str = "1 to 63 of a-z A-Z 0-9 . _ -";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        match raw.text()?.trim() {
            "" => Err(ValueRefusal::Missing),
            name => name.parse().map_err(bad),
        }
    }

    fn to_toml(&self) -> String {
        quote(self.as_str())
    }
}

/// Whole numbers of one Rust type.
macro_rules! whole_number {
    ($($type:ty),+) => { $(
        impl Value for $type {
            const FORM: &'static str = "a whole number";

            fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
                Self::try_from(raw.integer()?).or(Err(ValueRefusal::OutOfRange))
            }

            fn to_toml(&self) -> String {
                self.to_string()
            }
        }
    )+ };
}
whole_number!(u8, u32, usize);

impl Value for Replies {
    const FORM: &'static str = "a whole number or \"majority\"";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        if raw.is_among(&["majority", "quorum"]) {
            return Ok(Self::Majority);
        }
        u8::parse(raw).map(Self::Exactly)
    }

    fn to_toml(&self) -> String {
        match self {
            Self::Majority => quote("majority"),
            Self::Exactly(replies) => replies.to_toml(),
        }
    }
}

impl Value for bool {
    const FORM: &'static str = "true or false";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        match raw {
            Raw::Integer(number @ (0 | 1)) => Ok(*number == 1),
            _ => text::parse_bool(raw.text()?).ok_or(ValueRefusal::WrongType),
        }
    }

    fn to_toml(&self) -> String {
        self.to_string()
    }
}

impl Value for Duration {
    const FORM: &'static str = "a duration in ms, s, m, h, d";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        match raw {
            // The unit parser requires a unit unless the number is 0.
            Raw::Integer(number) => text::parse_duration(&number.to_string()),
            _ => text::parse_duration(raw.text()?),
        }
        .map_err(bad_unit)
    }

    fn to_toml(&self) -> String {
        quote(&text::format_duration(*self))
    }

    fn explain(&self) -> Vec<String> {
        vec![text::format_duration(*self)]
    }
}

impl Value for ByteSize {
    const FORM: &'static str = "a size in bytes, or in KB, MB, GB (1000), KiB, MiB, GiB (1024)";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        match raw {
            Raw::Integer(number) => u64::try_from(*number)
                .map(ByteSize)
                .or(Err(ValueRefusal::OutOfRange)),
            _ => text::parse_size(raw.text()?, SizeUnits::Standard).map_err(bad_unit),
        }
    }

    fn explain(&self) -> Vec<String> {
        let bytes = self.0.to_string();
        let short = self.to_string();
        vec![if short == bytes {
            format!("{bytes} bytes")
        } else {
            format!("{bytes} bytes ({short})")
        }]
    }

    fn to_toml(&self) -> String {
        quote(&self.to_string())
    }
}

impl Value for MemorySize {
    const FORM: &'static str = "a size such as \"4GiB\", or a part such as \"80%\"";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        if let Ok(part) = raw.text()
            && part.contains('%')
        {
            return text::parse_percent(part)
                .map(Self::Percent)
                .ok_or_else(|| bad("a part must be 1% to 100%"));
        }
        if raw.is_among(&["unlimited", "none", "off"]) {
            return Ok(Self::Bytes(ByteSize(0)));
        }
        match ByteSize::parse(raw)? {
            ByteSize(bytes @ 1..MEMORY_MIN) => Err(ValueRefusal::Bad(format!(
                "{bytes} bytes are less than a node needs: it must be at least {}, or 0 for no limit",
                ByteSize(MEMORY_MIN)
            ))),
            bytes => Ok(Self::Bytes(bytes)),
        }
    }

    fn to_toml(&self) -> String {
        match self {
            Self::Bytes(bytes) => bytes.to_toml(),
            Self::Percent(hundredths) => quote(&format!("{}%", f64::from(*hundredths) / 100.0)),
        }
    }

    fn explain(&self) -> Vec<String> {
        match self {
            Self::Bytes(ByteSize(0)) => vec!["no limit".to_owned()],
            Self::Bytes(bytes) => bytes.explain(),
            Self::Percent(hundredths) => vec![format!(
                "{}% of the available memory",
                f64::from(*hundredths) / 100.0
            )],
        }
    }
}

impl Value for ValueLimit {
    const FORM: &'static str = "\"auto\", or a size from 1B to 512MiB";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        if raw.is_among(&["auto"]) {
            return Ok(Self::Auto);
        }
        let bytes = ByteSize::parse(raw)?;
        let is_allowed = (1..=Self::Auto.of_collections()).contains(&bytes.0);
        is_allowed
            .then_some(Self::Bytes(bytes))
            .ok_or_else(|| bad("a size must be 1B to 512MiB"))
    }

    fn to_toml(&self) -> String {
        match self {
            Self::Auto => quote("auto"),
            Self::Bytes(bytes) => bytes.to_toml(),
        }
    }

    fn explain(&self) -> Vec<String> {
        match self {
            Self::Auto => vec!["16MiB for strings; collections grow with memory".to_owned()],
            Self::Bytes(bytes) => bytes.explain(),
        }
    }
}

impl Value for PathBuf {
    const FORM: &'static str = "a path";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        match raw.text()? {
            "" => Err(ValueRefusal::Missing),
            path if path == "~" || path.starts_with("~/") => Err(bad(
                "only a shell expands `~`: use the full path, or `./~` for a directory of that name",
            )),
            path => Ok(Self::from(path)),
        }
    }

    fn to_toml(&self) -> String {
        // The path was parsed from text, so the conversion loses nothing.
        quote(&self.to_string_lossy())
    }
}

impl Value for Option<PathBuf> {
    const FORM: &'static str = "a path or \"\"";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        optional(PathBuf::parse(raw))
    }

    fn to_toml(&self) -> String {
        self.as_ref().map_or_else(|| quote(""), Value::to_toml)
    }
}

impl Value for Vec<NodeId> {
    const FORM: &'static str = "a list of node names";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        let names = list(raw, names, |name| name.parse().map_err(bad))?;
        match names.len() <= VOTERS_MAX {
            true => Ok(names),
            false => Err(bad(format!("at most {VOTERS_MAX} nodes can vote"))),
        }
    }

    fn to_toml(&self) -> String {
        list_to_toml(self)
    }
}

impl Value for Vec<String> {
    const FORM: &'static str = "a list of names";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        list(raw, names, |name| {
            if name.bytes().all(|byte| byte.is_ascii_graphic()) {
                Ok(name.to_owned())
            } else {
                Err(bad("a name has only letters, digits and punctuation"))
            }
        })
    }

    fn to_toml(&self) -> String {
        list_to_toml(self)
    }
}

impl Value for Levels {
    const FORM: &'static str =
        "one of one, quorum, all, local_quorum, linearizable, or two of them as \"READ/WRITE\"";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        raw.text()?.parse().map_err(bad)
    }

    fn to_toml(&self) -> String {
        quote(&self.to_string())
    }
}

/// `None` for an empty value.
pub(super) fn optional<T>(parsed: Result<T, ValueRefusal>) -> Result<Option<T>, ValueRefusal> {
    match parsed {
        Err(ValueRefusal::Missing) => Ok(None),
        other => other.map(Some),
    }
}

/// Reads a TOML list, or a text with commas or line breaks. `split` divides each of their parts into items.
pub(super) fn list<T>(
    raw: &Raw,
    split: fn(&str) -> Vec<&str>,
    item: impl Fn(&str) -> Result<T, ValueRefusal>,
) -> Result<Vec<T>, ValueRefusal> {
    let as_toml = raw.text().map(|text| Raw::from_toml(text.trim()));
    let parts: Vec<&str> = match (raw, &as_toml) {
        (Raw::List(parts), _) | (_, Ok(Raw::List(parts))) => {
            parts.iter().map(Raw::text).collect::<Result<_, _>>()?
        }
        _ => {
            let parts = without_brackets(raw.text()?.trim())
                .split([',', '\n'])
                .map(str::trim);
            parts.map(|part| unquoted(part).unwrap_or(part)).collect()
        }
    };
    let items = parts
        .into_iter()
        .flat_map(split)
        .map(str::trim)
        .filter(|text| !text.is_empty());
    let items: Vec<&str> = items.take(ITEMS_MAX + 1).collect();
    if items.len() > ITEMS_MAX {
        return Err(bad(format!("a list can have at most {ITEMS_MAX} items")));
    }
    items.into_iter().map(item).collect()
}

/// Splits names or addresses, which contain no spaces.
pub(super) fn names(text: &str) -> Vec<&str> {
    text.split(|c: char| matches!(c, ',' | ';') || c.is_whitespace())
        .collect()
}

/// The inside of `[a, b]`, as YAML has it, and as a shell leaves it of TOML. The brackets of addresses stay.
fn without_brackets(text: &str) -> &str {
    let inside = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let is_list = |inside: &&str| {
        inside
            .split(']')
            .next()
            .is_some_and(|first| first.parse::<IpAddr>().is_err())
    };
    inside.filter(is_list).unwrap_or(text)
}

pub(super) fn list_to_toml(items: &[impl fmt::Display]) -> String {
    let items: Vec<_> = items.iter().map(|item| quote(&item.to_string())).collect();
    format!("[{}]", items.join(", "))
}

fn integer(number: &DeInteger<'_>) -> Option<i128> {
    i128::from_str_radix(number.as_str(), number.radix()).ok()
}

pub(super) fn bad(error: impl fmt::Display) -> ValueRefusal {
    ValueRefusal::Bad(error.to_string())
}

fn bad_unit(error: UnitError) -> ValueRefusal {
    match error {
        UnitError::TooLarge => ValueRefusal::OutOfRange,
        other => bad(other),
    }
}

/// A TOML basic string.
pub(super) fn quote(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            c if c.is_control() => quoted.push_str(&format!("\\u{:04X}", u32::from(c))),
            c => quoted.push(c),
        }
    }
    quoted.push('"');
    quoted
}

const ITEMS_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn word(text: &str) -> Raw {
        Raw::Word(text.to_owned())
    }

    #[test]
    fn numbers_come_as_numbers_in_a_file_and_as_text_elsewhere() {
        assert_eq!(u8::parse(&Raw::from_toml("3")), Ok(3));
        assert_eq!(u32::parse(&Raw::from_toml("1_000")), Ok(1_000));
        assert_eq!(u32::parse(&Raw::from_toml("0x10")), Ok(16));
        assert_eq!(u8::parse(&word(" 3 ")), Ok(3));
        assert_eq!(u8::parse(&Raw::from_toml("\"3\"")), Ok(3));
        assert_eq!(
            u8::parse(&Raw::from_toml("3.0")),
            Err(ValueRefusal::WrongType)
        );
        assert_eq!(
            u8::parse(&Raw::from_toml("true")),
            Err(ValueRefusal::WrongType)
        );
        assert_eq!(u8::parse(&word("three")), Err(ValueRefusal::WrongType));
        assert_eq!(
            u8::parse(&Raw::from_toml("256")),
            Err(ValueRefusal::OutOfRange)
        );
        assert_eq!(u8::parse(&word("-1")), Err(ValueRefusal::OutOfRange));
    }

    #[test]
    fn sizes_and_durations_come_as_numbers_or_text() {
        let size = |toml| ByteSize::parse(&Raw::from_toml(toml));
        assert_eq!(size("1048576"), Ok(ByteSize(1 << 20)));
        assert_eq!(size("\"1MiB\""), Ok(ByteSize(1 << 20)));
        assert_eq!(size("-1"), Err(ValueRefusal::OutOfRange));
        let duration = |toml| Duration::parse(&Raw::from_toml(toml));
        assert_eq!(duration("0"), Ok(Duration::ZERO));
        assert_eq!(duration("\"1s\""), Ok(Duration::from_secs(1)));
        std::assert_matches!(duration("5"), Err(ValueRefusal::Bad(why)) if why.contains("unit"));
    }

    proptest! {
        #[test]
        fn any_text_survives_quoting(text: String) {
            prop_assert_eq!(Raw::from_toml(&quote(&text)), Raw::Text(text));
        }
    }
}

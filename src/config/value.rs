//! The types of configuration values: how each is parsed, and how it is written as TOML.

use std::fmt;
use std::net::{Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::str::{FromStr, ParseBoolError};
use std::time::Duration;

use toml::de::{DeInteger, DeValue};

use super::units::{self, ByteSize, UnitError};
use crate::model::{
    EvictionPolicy, EvictionTurn, LevelError, Levels, MEMORY_MIN, NodeId, majority_u8,
};
use crate::ring::{Role, VOTERS_MAX};

/// The value as given for a key, before it is parsed as the key's type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Raw {
    /// Text from the environment or the command line, where numbers are text as well; or `true` or
    /// `false` in a file.
    Word(String),
    /// A string in a file.
    Text(String),
    /// A whole number in a file.
    Integer(i128),
    /// A list in a file.
    List(Vec<Self>),
    /// What no key accepts: a float, a date, an integer of more than 127 bits.
    Other,
}

/// Why a value was refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ValueRefusal {
    /// It is empty, but the key is required.
    Missing,
    /// It is of another type.
    WrongType,
    /// It is a number that the type cannot hold.
    OutOfRange,
    /// It has the right type, but is invalid for this reason.
    Bad(String),
}

/// A type of configuration value.
pub(super) trait Value: Sized + PartialOrd {
    /// A description of valid values, for messages and comments.
    const FORM: &'static str;

    /// Reads what was given.
    fn parse(raw: &Raw) -> Result<Self, ValueRefusal>;

    /// Writes it as TOML, so that [`Value::parse`] reads the same value.
    fn to_toml(&self) -> String;
}

/// How many of n replies or acknowledgements to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Replies {
    /// More than half of n.
    Majority,
    /// This many.
    Exactly(u8),
}

impl Replies {
    /// The number if there are n copies.
    #[must_use]
    pub const fn of(self, n: u8) -> u8 {
        match self {
            Self::Majority => majority_u8(n),
            Self::Exactly(replies) => replies,
        }
    }
}

/// The order in which pipelined commands on different keys take effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PipelineOrder {
    /// Only writes that commonly announce others wait for them.
    Barriers,
    /// Each command waits for the one before it.
    Strict,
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
    /// This much; 0: no limit.
    Bytes(ByteSize),
    /// This part of what is available, in percent.
    Percent(u8),
}

impl MemorySize {
    /// The limit in bytes where `available` bytes can be used; `None`: no limit.
    #[must_use]
    pub fn bytes(self, available: Option<u64>) -> Option<u64> {
        match self {
            Self::Bytes(ByteSize(0)) => None,
            Self::Bytes(ByteSize(bytes)) => Some(bytes),
            Self::Percent(percent) => {
                let part = available? / 100 * u64::from(percent);
                Some(part.max(MEMORY_MIN))
            }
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
    /// It stays in the ring.
    Stay,
    /// It leaves the ring.
    Leave,
}

/// Whether other nodes may accept writes for home nodes that are down, for keys with a prefix:
/// `lock:=false`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SloppyKeyspace {
    /// What the keys begin with.
    pub prefix: String,
    /// Whether this is allowed.
    pub is_sloppy: bool,
}

impl fmt::Display for SloppyKeyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.prefix, self.is_sloppy)
    }
}

/// When the keys with a prefix are evicted: `lock:=never`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct EvictionKeyspace {
    /// What the keys begin with.
    pub prefix: String,
    /// When they are evicted.
    pub turn: EvictionTurn,
}

impl fmt::Display for EvictionKeyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let turn = match self.turn {
            EvictionTurn::Never => "never",
            EvictionTurn::Usual => "usual",
            EvictionTurn::First => "first",
        };
        write!(f, "{}={turn}", self.prefix)
    }
}

/// A host, by name or address, and a port: `cache-1.example:7479`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    /// A name to be looked up, or an IP address (an IPv6 address without brackets).
    pub host: String,
    /// Never 0.
    pub port: u16,
}

/// The consistency levels of all keys with a prefix: `lock:=linearizable`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Keyspace {
    /// What the keys begin with.
    pub prefix: String,
    /// The levels of requests for them.
    pub levels: Levels,
}

impl fmt::Display for Keyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.prefix, self.levels)
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

impl Raw {
    /// Parses a TOML value such as `3`, `"1s"` or `["a", "b"]`.
    pub(super) fn from_toml(text: &str) -> Self {
        DeValue::parse(text).map_or(Self::Other, |value| Self::from(value.get_ref()))
    }

    fn text(&self) -> Result<&str, ValueRefusal> {
        match self {
            Self::Word(text) | Self::Text(text) => Ok(text),
            _ => Err(ValueRefusal::WrongType),
        }
    }

    fn integer(&self) -> Result<i128, ValueRefusal> {
        match self {
            Self::Integer(number) => Ok(*number),
            Self::Word(text) => text.trim().parse().or(Err(ValueRefusal::WrongType)),
            _ => Err(ValueRefusal::WrongType),
        }
    }
}

impl From<&DeValue<'_>> for Raw {
    fn from(value: &DeValue<'_>) -> Self {
        match value {
            DeValue::String(text) => Self::Text(text.clone().into_owned()),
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
    ($($kind:ident = $form:literal { $($word:literal => $variant:ident),* })*) => {
        $(impl Value for $kind {
            const FORM: &'static str = $form;

            fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
                match raw.text()? {
                    $($word => Ok(Self::$variant),)*
                    _ => Err(ValueRefusal::Bad(format!("it must be {}", Self::FORM))),
                }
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
    LogFormat = "\"text\" or \"json\"" { "text" => Text, "json" => Json }
    EvictionPolicy = "\"s3-fifo\", \"volatile\" or \"none\"" { "s3-fifo" => All, "volatile" => Volatile, "none" => None }
    HintSync = "\"always\" or \"interval\"" { "always" => Always, "interval" => Interval }
    OnShutdown = "\"stay\" or \"leave\"" { "stay" => Stay, "leave" => Leave }
    PipelineOrder = "\"barriers\" or \"strict\"" { "barriers" => Barriers, "strict" => Strict }
    Role = "\"member\" or \"proxy\"" { "member" => Member, "proxy" => Proxy }
}

impl Value for String {
    const FORM: &'static str = "text";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        Ok(raw.text()?.to_owned())
    }

    fn to_toml(&self) -> String {
        quote(self)
    }
}

impl Value for NodeId {
    const FORM: &'static str = "1 to 63 of a-z A-Z 0-9 . _ -";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        match raw.text()? {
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
        match raw.text() {
            Ok("majority") => Ok(Self::Majority),
            _ => u8::parse(raw).map(Self::Exactly),
        }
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
            Raw::Word(word) => word.trim().parse().or(Err(ValueRefusal::WrongType)),
            _ => Err(ValueRefusal::WrongType),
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
            Raw::Integer(number) => units::parse_duration(&number.to_string()),
            _ => units::parse_duration(raw.text()?),
        }
        .map_err(bad_unit)
    }

    fn to_toml(&self) -> String {
        quote(&units::format_duration(*self))
    }
}

impl Value for ByteSize {
    const FORM: &'static str = "a size in bytes, or in KB, MB, GB (1000), KiB, MiB, GiB (1024)";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        match raw {
            Raw::Integer(number) => u64::try_from(*number)
                .map(ByteSize)
                .or(Err(ValueRefusal::OutOfRange)),
            _ => units::parse_size(raw.text()?).map_err(bad_unit),
        }
    }

    fn to_toml(&self) -> String {
        quote(&self.to_string())
    }
}

impl Value for MemorySize {
    const FORM: &'static str = "a size such as \"4GiB\", or a part such as \"80%\"";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        if let Some(percent) = raw
            .text()
            .ok()
            .and_then(|text| text.trim().strip_suffix('%'))
        {
            return match percent.trim_end().parse() {
                Ok(percent @ 1..=100) => Ok(Self::Percent(percent)),
                _ => Err(ValueRefusal::Bad("a part must be 1% to 100%".to_owned())),
            };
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
            Self::Percent(percent) => quote(&format!("{percent}%")),
        }
    }
}

impl Value for PathBuf {
    const FORM: &'static str = "a path";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        match raw.text()? {
            "" => Err(ValueRefusal::Missing),
            path => Ok(Self::from(path)),
        }
    }

    fn to_toml(&self) -> String {
        // The path was parsed from text, so the conversion loses nothing.
        quote(&self.to_string_lossy())
    }
}

impl Value for SocketAddr {
    const FORM: &'static str = "an IP address and a port";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        match raw.text()? {
            "" => Err(ValueRefusal::Missing),
            text => match text.parse() {
                Ok(address) => Ok(address),
                Err(_) => Err(ValueRefusal::Bad(format!("not {}", Self::FORM))),
            },
        }
    }

    fn to_toml(&self) -> String {
        quote(&self.to_string())
    }
}

/// Types whose value may be empty.
macro_rules! optional {
    ($($type:ty, $form:literal);+) => { $(
        impl Value for Option<$type> {
            const FORM: &'static str = $form;

            fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
                match <$type>::parse(raw) {
                    Err(ValueRefusal::Missing) => Ok(None),
                    other => other.map(Some),
                }
            }

            fn to_toml(&self) -> String {
                self.as_ref().map_or_else(|| quote(""), Value::to_toml)
            }
        }
    )+ };
}
optional!(PathBuf, "a path or \"\""; SocketAddr, "an IP address and a port, or \"\"");

impl Value for Vec<HostPort> {
    const FORM: &'static str = "a list of \"host:port\"";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        list(raw, host_port)
    }

    fn to_toml(&self) -> String {
        list_to_toml(self)
    }
}

impl Value for Vec<NodeId> {
    const FORM: &'static str = "a list of node names";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        let names = list(raw, |name| name.parse().map_err(bad))?;
        match names.len() <= VOTERS_MAX {
            true => Ok(names),
            false => Err(bad(format!("at most {VOTERS_MAX} nodes can vote"))),
        }
    }

    fn to_toml(&self) -> String {
        list_to_toml(self)
    }
}

impl Value for Vec<Keyspace> {
    const FORM: &'static str = "a list of \"PREFIX=LEVEL\" or \"PREFIX=READ/WRITE\"";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        list(raw, keyspace)
    }

    fn to_toml(&self) -> String {
        list_to_toml(self)
    }
}

impl Value for Vec<SloppyKeyspace> {
    const FORM: &'static str = "a list of \"PREFIX=true\" or \"PREFIX=false\"";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        list(raw, sloppy_keyspace)
    }

    fn to_toml(&self) -> String {
        list_to_toml(self)
    }
}

impl Value for Vec<EvictionKeyspace> {
    const FORM: &'static str = "a list of \"PREFIX=never\", \"PREFIX=first\" or \"PREFIX=usual\"";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        list(raw, eviction_keyspace)
    }

    fn to_toml(&self) -> String {
        list_to_toml(self)
    }
}

impl Value for Levels {
    const FORM: &'static str =
        "one of one, quorum, all, local_quorum, linearizable, or two of them as \"READ/WRITE\"";

    fn parse(raw: &Raw) -> Result<Self, ValueRefusal> {
        levels(raw.text()?)
    }

    fn to_toml(&self) -> String {
        quote(&self.to_string())
    }
}

/// A list in a file, or comma-separated items on the command line.
pub(super) fn list<T>(
    raw: &Raw,
    item: impl Fn(&str) -> Result<T, ValueRefusal>,
) -> Result<Vec<T>, ValueRefusal> {
    match raw {
        Raw::List(items) => items.iter().map(|raw| item(raw.text()?)).collect(),
        Raw::Word(text) if text.starts_with('[') => list(&Raw::from_toml(text), item),
        Raw::Word(text) if text.is_empty() => Ok(Vec::new()),
        Raw::Word(text) => text.split(',').map(item).collect(),
        _ => Err(ValueRefusal::WrongType),
    }
}

pub(super) fn list_to_toml(items: &[impl fmt::Display]) -> String {
    let items: Vec<_> = items.iter().map(|item| quote(&item.to_string())).collect();
    format!("[{}]", items.join(", "))
}

fn levels(text: &str) -> Result<Levels, ValueRefusal> {
    text.parse()
        .map_err(|error: LevelError| ValueRefusal::Bad(error.to_string()))
}

fn keyspace(text: &str) -> Result<Keyspace, ValueRefusal> {
    let (prefix, named) = text.rsplit_once('=').ok_or_else(|| {
        ValueRefusal::Bad(format!("`{text}` is not PREFIX=LEVEL: the `=` is missing"))
    })?;
    if prefix.is_empty() {
        let why = format!("`{text}` names no prefix; for all keys set `resp_level`");
        return Err(ValueRefusal::Bad(why));
    }
    Ok(Keyspace {
        prefix: prefix.to_owned(),
        levels: levels(named)?,
    })
}

fn sloppy_keyspace(text: &str) -> Result<SloppyKeyspace, ValueRefusal> {
    let refuse = |why: &str| {
        ValueRefusal::Bad(format!(
            "`{text}` is not PREFIX=true or PREFIX=false: {why}"
        ))
    };
    let (prefix, truth) = text
        .rsplit_once('=')
        .ok_or_else(|| refuse("the `=` is missing"))?;
    if prefix.is_empty() {
        return Err(refuse("it names no prefix; for all keys set `sloppy`"));
    }
    Ok(SloppyKeyspace {
        prefix: prefix.to_owned(),
        is_sloppy: truth.parse().map_err(|_error: ParseBoolError| {
            refuse("the value after the `=` is neither true nor false")
        })?,
    })
}

fn eviction_keyspace(text: &str) -> Result<EvictionKeyspace, ValueRefusal> {
    let refuse = |why: &str| {
        ValueRefusal::Bad(format!(
            "`{text}` is not PREFIX=never, PREFIX=first or PREFIX=usual: {why}"
        ))
    };
    let (prefix, turn) = text
        .rsplit_once('=')
        .ok_or_else(|| refuse("the `=` is missing"))?;
    if prefix.is_empty() {
        return Err(refuse("it names no prefix; for all keys set `eviction`"));
    }
    Ok(EvictionKeyspace {
        prefix: prefix.to_owned(),
        turn: match turn {
            "never" => EvictionTurn::Never,
            "first" => EvictionTurn::First,
            "usual" => EvictionTurn::Usual,
            _ => return Err(refuse("the value after the `=` is none of them")),
        },
    })
}

fn host_port(text: &str) -> Result<HostPort, ValueRefusal> {
    let refuse = |why: &str| ValueRefusal::Bad(format!("`{text}` is not host:port: {why}"));
    let (host, port) = text
        .trim()
        .rsplit_once(':')
        .ok_or_else(|| refuse("the port is missing"))?;
    let in_brackets = host
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let is_host = match in_brackets {
        Some(address) => Ipv6Addr::from_str(address).is_ok(),
        None => !host.is_empty() && host.chars().all(is_host_character),
    };
    if !is_host {
        return Err(refuse("the host is neither a name nor an IP address"));
    }
    match port.parse() {
        Ok(port) if port > 0 => Ok(HostPort {
            host: in_brackets.unwrap_or(host).to_owned(),
            port,
        }),
        _ => Err(refuse("the port must be 1 to 65535")),
    }
}

const fn is_host_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_')
}

fn integer(number: &DeInteger<'_>) -> Option<i128> {
    i128::from_str_radix(number.as_str(), number.radix()).ok()
}

fn bad(error: impl fmt::Display) -> ValueRefusal {
    ValueRefusal::Bad(error.to_string())
}

fn bad_unit(error: UnitError) -> ValueRefusal {
    match error {
        UnitError::TooLarge => ValueRefusal::OutOfRange,
        other => bad(other),
    }
}

/// A TOML basic string.
fn quote(text: &str) -> String {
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
        assert_eq!(
            u8::parse(&Raw::from_toml("\"3\"")),
            Err(ValueRefusal::WrongType)
        );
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
        assert!(matches!(duration("5"), Err(ValueRefusal::Bad(why)) if why.contains("unit")));
    }

    #[test]
    fn hosts_are_names_or_addresses_with_a_port() {
        let read = |text: &str| host_port(text).map(|parsed| parsed.to_string());
        for good in ["cache-1.example:7479", "10.0.0.1:1", "[::1]:65535"] {
            assert_eq!(read(good), Ok(good.to_owned()));
        }
        for wrong in [
            "", "a", ":1", "a:", "a:0", "a:65536", "::1:1", "[a]:1", "a b:1",
        ] {
            assert!(matches!(read(wrong), Err(ValueRefusal::Bad(_))), "{wrong}");
        }
    }

    #[test]
    fn lists_come_from_a_file_or_with_commas() {
        let expected = Vec::parse(&Raw::from_toml("[\"a:1\", \"b:2\"]"));
        assert_eq!(expected.as_ref().map(Vec::len), Ok(2));
        assert_eq!(Vec::<HostPort>::parse(&word("a:1, b:2")), expected);
        assert_eq!(
            Vec::<HostPort>::parse(&word("[\"a:1\", \"b:2\"]")),
            expected
        );
        assert_eq!(Vec::<HostPort>::parse(&word("")), Ok(Vec::new()));
        assert_eq!(
            Vec::<HostPort>::parse(&Raw::from_toml("\"a:1\"")),
            Err(ValueRefusal::WrongType)
        );
    }

    #[test]
    fn empty_is_none_where_it_may_be() {
        assert_eq!(Option::<PathBuf>::parse(&word("")), Ok(None));
        assert_eq!(PathBuf::parse(&word("")), Err(ValueRefusal::Missing));
        assert_eq!(SocketAddr::parse(&word("")), Err(ValueRefusal::Missing));
        assert!(matches!(
            Option::<SocketAddr>::parse(&word("localhost:1")),
            Err(ValueRefusal::Bad(_))
        ));
    }

    proptest! {
        #[test]
        fn any_text_survives_quoting(text: String) {
            prop_assert_eq!(Raw::from_toml(&quote(&text)), Raw::Text(text));
        }
    }
}

//! Commands on keys with any type of value, and on the names of keys.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::facts::{Cost, Input, Returns, Touched, UpdateFacts};
use crate::glob::Pattern;
use crate::{
    Call, CommandError, DataCommand, Held, KeyEvent, KeyOrNode, MetadataQuery, Reply, RingCommand,
    ServerCommand, State,
};
use quorate_core::model::{Entries, Form, Kind};
use quorate_core::resp::integer;

/// An operation on a key with any type of value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyUpdate {
    /// `DELEX`, `DELIFEQ`, and `DEL` in transactions and scripts
    #[serde(rename = "d")]
    Delete(Condition),
    /// `OBJECT`
    #[serde(rename = "o")]
    Object(ObjectQuery),
}

/// A condition on the current value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// No condition.
    #[serde(rename = "y")]
    Always,
    /// There is no value.
    #[serde(rename = "a")]
    Absent,
    /// There is a value.
    #[serde(rename = "p")]
    Present,
    /// The value is equal to this one.
    #[serde(rename = "e")]
    Equal(Bytes),
    /// The value is different from this one, or there is none.
    #[serde(rename = "n")]
    NotEqual(Bytes),
}

/// A subcommand of `OBJECT`: a query on how a value is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectQuery {
    /// The encoding that Redis would use.
    #[serde(rename = "e")]
    Encoding,
    /// See [`quorate_core::model::KeyUsage::idle_seconds`].
    #[serde(rename = "i")]
    IdleTime,
    /// The number of references.
    #[serde(rename = "r")]
    References,
    /// See [`quorate_core::model::KeyUsage::frequency`].
    #[serde(rename = "f")]
    Frequency,
}

/// A query on the keys of the whole ring.
#[derive(Debug, Clone, Copy)]
pub enum KeysQuery<'a> {
    /// `SCAN`
    Scan {
        /// Where to continue; 0 for the beginning.
        cursor: u64,
        /// The requested number of keys.
        count: usize,
        /// Returns only keys that match this pattern.
        pattern: Option<&'a [u8]>,
        /// Returns only keys whose values have this type.
        kind: Option<&'a [u8]>,
    },
    /// `KEYS`: all keys that match.
    All {
        /// The pattern.
        pattern: &'a [u8],
    },
    /// `RANDOMKEY`
    Random,
}

impl ObjectQuery {
    /// Whether eviction knows the answer.
    #[must_use]
    pub const fn is_about_use(self) -> bool {
        matches!(self, Self::IdleTime | Self::Frequency)
    }
}

impl Condition {
    /// Whether the condition compares the value, which must then be a string.
    pub(crate) const fn compares(&self) -> bool {
        match self {
            Self::Equal(_) | Self::NotEqual(_) => true,
            Self::Always | Self::Absent | Self::Present => false,
        }
    }

    pub(crate) fn is_met_by(&self, state: &State) -> Result<bool, Reply> {
        let is = |value: &Bytes| {
            state
                .string_up_to(value.len() + 1)
                .map(|held| held.as_ref() == Some(value))
        };
        Ok(match self {
            Self::Always => true,
            Self::Absent => state.is_missing(),
            Self::Present => !state.is_missing(),
            Self::Equal(value) => is(value)?,
            Self::NotEqual(value) => !is(value)?,
        })
    }

    pub(crate) const fn bytes(&self) -> usize {
        match self {
            Self::Equal(value) | Self::NotEqual(value) => value.len(),
            Self::Always | Self::Absent | Self::Present => 0,
        }
    }
}

impl KeyUpdate {
    #[inline(always)]
    pub(crate) const fn facts(&self) -> UpdateFacts<'_> {
        use {KeyEvent as E, UpdateFacts as F};
        match self {
            Self::Delete(condition) => {
                F::consumer(condition.bytes(), &[E::Del]).depending_on(match condition {
                    Condition::Always => Input::Existence,
                    Condition::Absent | Condition::Present => Input::Metadata,
                    Condition::Equal(_) | Condition::NotEqual(_) => Input::Content,
                })
            }
            Self::Object(_) => F::read(0)
                .returning(Returns::Short)
                .doing(Cost::Scanning)
                .with_misses(0),
        }
    }

    pub(crate) fn apply(&self, state: &mut State) -> Result<Reply, Reply> {
        match self {
            Self::Delete(condition) => {
                if !condition.compares() {
                    return Ok(state.delete().into());
                }
                let is_deleted = condition.is_met_by(state)? && !state.is_missing();
                if is_deleted {
                    state.set(None);
                }
                Ok(is_deleted.into())
            }
            Self::Object(query) => match (
                state.beginning(if *query == ObjectQuery::Encoding {
                    PACKED_FIELDS_MAX + 1
                } else {
                    0
                }),
                query,
            ) {
                (None, _) => Ok(Reply::Nil),
                (Some(held), ObjectQuery::Encoding) => Ok(Reply::bulk(encoding(&held).as_bytes())),
                // The script or transaction that asks has just used the key.
                (Some(_), ObjectQuery::IdleTime) => Ok(Reply::Integer(0)),
                (Some(_), ObjectQuery::References | ObjectQuery::Frequency) => {
                    Ok(Reply::Integer(1))
                }
            },
        }
    }
}

/// The encoding that Redis 7.0 would use for a value. Some clients use it to recognise numbers.
fn encoding(held: &Held) -> &'static str {
    match held.kind {
        Kind::String => string_encoding(&held.value),
        Kind::Hash | Kind::TimedHash => {
            match is_packed(Form::Fields, &held.value, PACKED_FIELDS_MAX) {
                true => "listpack",
                false => "hashtable",
            }
        }
        Kind::Set => set_encoding(&held.value),
        Kind::SortedSet => match is_packed(Form::Pairs, &held.value, PACKED_SCORES_MAX) {
            true => "listpack",
            false => "skiplist",
        },
        Kind::List | Kind::Locked => "quicklist",
        Kind::Stream => "stream",
        Kind::Siblings | Kind::Counter | Kind::MergeableSet => "raw",
        Kind::Cached | Kind::Pending | Kind::Tag => "raw",
    }
}

fn set_encoding(value: &[u8]) -> &'static str {
    let is_integer = |name: &[u8]| integer(name).is_some_and(|n| n.to_string().as_bytes() == name);
    let mut members = Entries::of(Form::Names, value).enumerate();
    match members.all(|(place, (name, _))| place < PACKED_FIELDS_MAX && is_integer(name)) {
        true => "intset",
        false => "hashtable",
    }
}

fn string_encoding(value: &[u8]) -> &'static str {
    let is_integer = integer(value).is_some_and(|number| number.to_string().as_bytes() == value);
    if is_integer {
        "int"
    } else if value.len() <= EMBEDDED_BYTES_MAX {
        "embstr"
    } else {
        "raw"
    }
}

/// Whether there are at most so many entries, and all of them are short.
fn is_packed(form: Form, value: &[u8], entries_max: usize) -> bool {
    let mut entries = Entries::of(form, value).enumerate();
    entries.all(|(place, (name, value))| {
        place < entries_max && name.len() <= PACKED_BYTES_MAX && value.len() <= PACKED_BYTES_MAX
    })
}

/// `DEL key...`, `UNLINK`
pub(crate) fn delete(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let keys = call.keys()?;
    Ok(DataCommand::Del { keys })
}

/// `EXISTS key...`, `TOUCH`
pub(crate) fn exists(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let keys = call.keys()?;
    Ok(DataCommand::Exists { keys })
}

/// `TYPE key`
pub(crate) fn kind(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(MetadataQuery::Type)
}

/// `DELIFEQ key value`
pub(crate) fn delete_if_equal(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let condition = Condition::Equal(call.bytes(2));
    call.update(KeyUpdate::Delete(condition))
}

/// `DELEX key [IFEQ value | IFNE value]`
pub(crate) fn delete_conditionally(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let condition = match (call.len(), call.upper(2).as_slice()) {
        (2, _) => Condition::Always,
        (4, b"IFEQ") => Condition::Equal(call.bytes(3)),
        (4, b"IFNE") => Condition::NotEqual(call.bytes(3)),
        _ => return Err(CommandError::Syntax),
    };
    call.update(KeyUpdate::Delete(condition))
}

/// `OBJECT ENCODING | FREQ | IDLETIME | REFCOUNT key`
pub(crate) fn object(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let query = match call.upper(1).as_slice() {
        b"ENCODING" => ObjectQuery::Encoding,
        b"IDLETIME" => ObjectQuery::IdleTime,
        b"REFCOUNT" => ObjectQuery::References,
        b"FREQ" => ObjectQuery::Frequency,
        _ => return Err(call.unknown_subcommand()),
    };
    if call.len() != 3 {
        return Err(call.subcommand_arity());
    }
    let key = call.key(2)?;
    let update = KeyUpdate::Object(query);
    Ok(DataCommand::Update {
        key,
        update: update.into(),
    })
}

/// `MEMORY STATS | USAGE key [SAMPLES count]`
pub(crate) fn memory(call: Call<'_>) -> Result<KeyOrNode<'_>, CommandError> {
    match (call.upper(1).as_slice(), call.len()) {
        (b"USAGE", _) => {}
        (b"STATS", 2) => return Ok(KeyOrNode::Node(ServerCommand::MemoryStats)),
        (b"STATS", _) => return Err(call.subcommand_arity()),
        _ => return Err(call.unknown_subcommand()),
    }
    match (call.len(), call.upper(3).as_slice()) {
        (2, _) => return Err(call.subcommand_arity()),
        (3, _) => {}
        (5, b"SAMPLES") if call.integer(4)? >= 0 => {}
        _ => return Err(CommandError::Syntax),
    }
    let key = call.key(2)?;
    let update = MetadataQuery::Usage(key.len());
    Ok(KeyOrNode::Key(DataCommand::Update {
        key,
        update: update.into(),
    }))
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
pub(crate) fn scan(call: Call<'_>) -> Result<RingCommand<'_>, CommandError> {
    let options = ScanOptions::of(call, 1)?;
    Ok(RingCommand::Keys(KeysQuery::Scan {
        cursor: options.cursor,
        count: options.count.min(SCAN_COUNT_MAX),
        pattern: options.pattern,
        kind: options.kind,
    }))
}

/// `QUORATE EXPORT [MOMENT] cursor pattern | INFO`. `None`: it is another subcommand.
pub(crate) fn transfer(call: Call<'_>) -> Result<Option<RingCommand<'_>>, CommandError> {
    match (call.upper(1).as_slice(), call.len()) {
        (b"EXPORT", 4) => Ok(Some(RingCommand::Export {
            cursor: cursor(call.word(2))?,
            pattern: checked(call.word(3))?,
        })),
        (b"EXPORT", 5) if call.word(2).eq_ignore_ascii_case(b"moment") => {
            Ok(Some(RingCommand::Backup {
                cursor: call.word(3),
                pattern: checked(call.word(4))?,
            }))
        }
        (b"INFO", 2) => Ok(Some(RingCommand::TransferFacts)),
        (b"EXPORT" | b"INFO", _) => Err(call.subcommand_arity()),
        _ => Ok(None),
    }
}

fn cursor(word: &[u8]) -> Result<u64, CommandError> {
    let text = str::from_utf8(word).ok();
    text.filter(|text| !text.starts_with('+'))
        .and_then(|text| text.parse().ok())
        .ok_or(CommandError::Cursor)
}

/// The requested page of a collection, for `HSCAN` and similar commands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanPage {
    /// Where to continue; 0 for the beginning.
    pub(crate) cursor: u64,
    /// The approximate number of elements on the page.
    pub(crate) count: usize,
    /// Returns only elements whose names match this pattern.
    pub(crate) pattern: Option<Bytes>,
    /// Returns only the names, without values.
    pub(super) is_without_values: bool,
}

impl ScanPage {
    /// The properties of a scan of this page.
    #[inline(always)]
    pub(crate) const fn facts(&self) -> UpdateFacts<'static> {
        let bytes = match &self.pattern {
            Some(pattern) => pattern.len(),
            None => 0,
        };
        UpdateFacts::read(bytes).touching(Touched::Scanned(self.count))
    }

    /// Parses the arguments `key cursor [MATCH pattern] [COUNT count] [NOVALUES]`.
    pub(crate) fn of(call: Call<'_>) -> Result<Self, CommandError> {
        let options = ScanOptions::of(call, 2)?;
        Ok(Self {
            cursor: options.cursor,
            count: options.count,
            pattern: options.pattern.map(Bytes::copy_from_slice),
            is_without_values: options.is_without_values,
        })
    }
}

/// The cursor and the options of `SCAN` and similar commands.
struct ScanOptions<'a> {
    cursor: u64,
    count: usize,
    pattern: Option<&'a [u8]>,
    /// Only for `SCAN`.
    kind: Option<&'a [u8]>,
    /// Only for the other commands.
    is_without_values: bool,
}

impl<'a> ScanOptions<'a> {
    /// Parses the options of a command whose cursor is at this position.
    fn of(call: Call<'a>, cursor_at: usize) -> Result<Self, CommandError> {
        let mut options = Self {
            cursor: cursor(call.word(cursor_at))?,
            count: SCAN_COUNT,
            pattern: None,
            kind: None,
            is_without_values: false,
        };
        let mut place = cursor_at + 1;
        while place < call.len() {
            let value = call.args.get(place + 1).ok_or(CommandError::Syntax);
            match call.upper(place).as_slice() {
                b"NOVALUES" if cursor_at > 1 => {
                    options.is_without_values = true;
                    place += 1;
                    continue;
                }
                b"TYPE" if cursor_at == 1 => options.kind = Some(value?),
                b"MATCH" => options.pattern = Some(checked(value?)?),
                b"COUNT" => {
                    value?;
                    options.count = match call.integer(place + 1)? {
                        ..1 => return Err(CommandError::Syntax),
                        count => usize::try_from(count).unwrap_or(usize::MAX),
                    }
                }
                _ => return Err(CommandError::Syntax),
            }
            place += 2;
        }
        Ok(options)
    }
}

/// `KEYS pattern`
pub(crate) fn all(call: Call<'_>) -> Result<RingCommand<'_>, CommandError> {
    let pattern = checked(call.word(1))?;
    Ok(RingCommand::Keys(KeysQuery::All { pattern }))
}

/// `RANDOMKEY`
#[expect(
    clippy::unnecessary_wraps,
    reason = "all parsers have the same signature"
)]
pub(crate) const fn random(_: Call<'_>) -> Result<RingCommand<'_>, CommandError> {
    Ok(RingCommand::Keys(KeysQuery::Random))
}

/// Checks the length of a pattern.
pub(crate) fn checked(pattern: &[u8]) -> Result<&[u8], CommandError> {
    Pattern::check(pattern)?;
    Ok(pattern)
}

/// Redis stores longer strings separately from their header.
const EMBEDDED_BYTES_MAX: usize = 44;
/// The defaults of Redis.
const PACKED_FIELDS_MAX: usize = 512;
const PACKED_SCORES_MAX: usize = 128;
const PACKED_BYTES_MAX: usize = 64;
/// The default of Redis, and the maximum for one page.
const SCAN_COUNT: usize = 10;
const SCAN_COUNT_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodings_are_those_of_redis() {
        assert_eq!(string_encoding(b"123"), "int");
        assert_eq!(string_encoding(b"-9223372036854775808"), "int");
        assert_eq!(string_encoding(b"9223372036854775808"), "embstr");
        assert_eq!(string_encoding(b"+1"), "embstr");
        assert_eq!(string_encoding(b"01"), "embstr");
        assert_eq!(string_encoding(&[b'x'; 44]), "embstr");
        assert_eq!(string_encoding(&[b'x'; 45]), "raw");
    }
}

//! Errors in commands, with the texts of Redis 7.

use thiserror::Error;

use super::glob::PatternTooLong;
use super::table::refused::refused;
use quorate_core::model::{KeyError, LevelError};
use quorate_core::resp::Args;

/// A command that cannot be executed. The text is the whole reply without the leading `-`.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CommandError {
    /// No command has this name.
    #[error("ERR unknown command '{name}', with args beginning with: {args}")]
    Unknown {
        /// The name.
        name: String,
        /// The first arguments, quoted.
        args: String,
    },
    /// No subcommand has this name.
    #[error("ERR unknown subcommand '{name}'. Try {command} HELP.")]
    UnknownSubcommand {
        /// The command, in upper case.
        command: String,
        /// The name.
        name: String,
    },
    /// Too few or too many arguments.
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(String),
    /// The user has no right to the command, or to one of its keys or channels.
    #[error("NOPERM {0}")]
    Denied(Box<super::Denial>),
    /// A client in cluster mode is sent to another node: a slot, and an address.
    #[error("MOVED {0} {1}")]
    Moved(u16, String),
    /// `CLIENT KILL` with a wrong age.
    #[error("ERR maxage {0}")]
    MaxAge(&'static str),
    /// Options that do not exist or cannot be combined.
    #[error("ERR syntax error")]
    Syntax,
    /// `EXPIRE` with an option that does not exist.
    #[error("ERR Unsupported option {0}")]
    Unsupported(String),
    /// An argument that is not a number.
    #[error("ERR value is not an integer or out of range")]
    NotAnInteger,
    /// A number that does not fit into 32 bits.
    #[error("ERR value is out of range, value must between -2147483648 and 2147483647")]
    NotAnInt,
    /// An invalid expiry time.
    #[error("ERR invalid expire time in '{0}' command")]
    InvalidExpire(&'static str),
    /// `SCAN` with an invalid cursor.
    #[error("ERR invalid cursor")]
    Cursor,
    /// A timeout that is not a number.
    #[error("ERR timeout is not an integer or out of range")]
    TimeoutNumber,
    /// No subcommand has this name, or the number of arguments is wrong. For some commands Redis
    /// does not distinguish the two.
    #[error(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try {command} HELP."
    )]
    SubcommandOrArity {
        /// The command, in upper case.
        command: &'static str,
        /// The name.
        name: String,
    },
    /// A timeout below zero.
    #[error("ERR timeout is negative")]
    NegativeTimeout,
    /// `WAITAOF` with a number of local files that cannot be waited for.
    #[error("ERR {0}")]
    WaitAof(&'static str),
    /// An unsupported version of RESP.
    #[error("NOPROTO unsupported protocol version")]
    Protocol,
    /// `HELLO` with a version that is not a number.
    #[error("ERR Protocol version is not an integer or out of range")]
    ProtocolNumber,
    /// `HELLO` with an option that does not exist.
    #[error("ERR Syntax error in HELLO option '{0}'")]
    HelloOption(String),
    /// An invalid key.
    #[error("ERR {0}")]
    Key(#[from] KeyError),
    /// `QUORATE LEVEL` with a level that does not exist.
    #[error("ERR {0}")]
    Level(#[from] LevelError),
    /// `SLOWLOG GET` with a negative count other than -1.
    #[error("ERR count should be greater than or equal to -1")]
    SlowLogCount,
    /// An invalid bit offset.
    #[error("ERR bit offset is not an integer or out of range")]
    BitOffset,
    /// A script that is too long.
    #[error("ERR Error compiling script: it has more than {SCRIPT_SOURCE_BYTES_MAX} bytes")]
    ScriptTooLong,
    /// More keys than arguments.
    #[error("ERR Number of keys can't be greater than number of args")]
    TooManyKeys,
    /// A negative number of keys.
    #[error("ERR Number of keys can't be negative")]
    NegativeKeys,
    /// `SCRIPT FLUSH` with an invalid option.
    #[error("ERR SCRIPT FLUSH only support SYNC|ASYNC option")]
    ScriptFlush,
    /// `CLIENT PAUSE` with an invalid mode.
    #[error("ERR CLIENT PAUSE mode must be WRITE or ALL")]
    PauseMode,
    /// `CLIENT KILL` with an invalid client id.
    #[error("ERR client-id should be greater than 0")]
    ClientId,
    /// `CLIENT LIST` with an invalid client id.
    #[error("ERR Invalid client ID")]
    ListedId,
    /// `CLIENT LIST` or `CLIENT KILL` with a type of clients that does not exist.
    #[error("ERR Unknown client type '{0}'")]
    ClientType(String),
    /// `CLIENT KILL` with a user that does not exist.
    #[error("ERR No such user '{0}'")]
    User(String),
    /// `COMMAND GETKEYS` of a command without keys.
    #[error("ERR {0}")]
    GetKeys(&'static str),
    /// A command with far more options than exist. All options are checked at once, so their number is limited.
    #[error("ERR '{0}' takes at most {1} arguments")]
    TooManyOptions(&'static str, usize),
    /// `LMPOP` or `ZMPOP` with a wrong count.
    #[error("ERR count should be greater than 0")]
    NoCount,
    /// The timeout of a blocking pop is no number of seconds; with the reason.
    #[error("ERR timeout is {0}")]
    BlockingTimeout(&'static str),
    /// `CLIENT UNBLOCK` with an unknown reason.
    #[error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")]
    UnblockReason,
    /// Options of `CLIENT TRACKING` that cannot be combined.
    #[error("ERR {0}")]
    Tracking(&'static str),
    /// A command of Redis that Quorate does not support. The text begins like that of [`Self::Unknown`], by which clients
    /// know that they must do without a feature.
    #[error("ERR unknown command '{sent}': {name} is not for Quorate: {why}")]
    Lacking {
        /// The name as the client has spelt it.
        sent: String,
        /// The name in upper case.
        name: &'static str,
        /// The reason, or what to use instead.
        why: &'static str,
    },
    /// A subcommand of Redis that Quorate does not support, with the reason.
    #[error("ERR {0} is not for Quorate: {1}")]
    Refused(&'static str, &'static str),
    /// A decrement that cannot be negated.
    #[error("ERR decrement would overflow")]
    DecrementOverflow,
    /// `SETRANGE` with a negative offset.
    #[error("ERR offset is out of range")]
    Offset,
    /// `SETBIT` with a value other than 0 or 1.
    #[error("ERR bit is not an integer or out of range")]
    Bit,
    /// `BITPOS` of another value than 0 or 1.
    #[error("ERR The bit argument must be 1 or 0.")]
    PositionBit,
    /// `BITFIELD` with a type of fields that does not exist.
    #[error(
        "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
    )]
    FieldType,
    /// `BITFIELD` with an unknown way to handle numbers that do not fit.
    #[error("ERR Invalid OVERFLOW type specified")]
    Overflow,
    /// `BITFIELD_RO` with an operation that writes.
    #[error("ERR BITFIELD_RO only supports the GET subcommand")]
    FieldsReadOnly,
    /// An incomplete pair of arguments, such as `MSET` with a key without a value.
    #[error("ERR wrong number of arguments for '{0}' command")]
    Unpaired(&'static str),
    /// A pattern that is too long.
    #[error("ERR {0}")]
    Pattern(#[from] PatternTooLong),
    /// `CONFIG GET` with too many patterns.
    #[error("ERR CONFIG GET takes at most {CONFIG_PATTERNS_MAX} patterns")]
    TooManyPatterns,
    /// `PUBLISH` to a channel whose name is too long.
    #[error("ERR a channel has at most {CHANNEL_BYTES_MAX} bytes")]
    Channel,
    /// `EXPIRE` or `ZADD` with options that exclude each other.
    #[error("ERR {0} options at the same time are not compatible")]
    ExpireOptions(&'static str),
    /// `ZRANGE` with options that exclude each other.
    #[error("ERR syntax error, {0}")]
    RangeOptions(&'static str),
    /// `ZADD` with INCR and several members.
    #[error("ERR INCR option supports a single increment-element pair")]
    SingleIncrement,
    /// A range of scores whose ends are not numbers.
    #[error("ERR min or max is not a float")]
    ScoreRange,
    /// A range of names whose ends do not begin with `[` or `(`.
    #[error("ERR min or max not valid string range item")]
    NameRange,
    /// A number that is too large or too small.
    #[error("ERR value is out of range")]
    OutOfRange,
    /// `SRANDMEMBER` or a similar command with a count that only Redis takes.
    #[error("ERR value is out of range")]
    TooManyPicks,
    /// A number outside its limits: what it is, the least and the most.
    #[error("ERR {0} must be between {1} and {2}")]
    Bounds(&'static str, u64, u64),
    /// A count below zero, or no number.
    #[error("ERR value is out of range, must be positive")]
    NotPositive,
    /// `LPOS` with an option below zero.
    #[error("ERR {0} can't be negative")]
    Negative(&'static str),
    /// `LPOS` with rank 0.
    #[error(
        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start \
         from the end of the list"
    )]
    RankZero,
    /// `SINTERCARD` without keys.
    #[error("ERR numkeys should be greater than 0")]
    NoKeys,
    /// `ZUNION` and similar commands without keys.
    #[error("ERR at least 1 input key is needed for '{0}' command")]
    NoInput(&'static str),
    /// `ZUNION` with a weight that is not a number.
    #[error("ERR weight value is not a float")]
    Weight,
    /// `BITOP` NOT of several keys.
    #[error("ERR BITOP NOT must be called with a single source key.")]
    BitsNot,
    /// `LCS` with both LEN and IDX.
    #[error("ERR If you want both the length and indexes, please just use IDX.")]
    LengthAndPlaces,
    /// `HEXPIRE` and similar commands without FIELDS.
    #[error("ERR Mandatory argument FIELDS is missing or not at the right position")]
    NoFields,
    /// `HEXPIRE` and similar commands with a number of fields that is not positive.
    #[error("ERR Parameter `numFields` should be greater than 0")]
    FieldCount,
    /// `HEXPIRE` and similar commands with more or fewer fields than their `FIELDS` count states.
    #[error("ERR The `numfields` parameter must match the number of arguments")]
    FieldsMismatch,
    /// A database that does not exist.
    #[error("ERR DB index is out of range")]
    Database,
    /// A longitude and a latitude that are not on the map.
    #[error("ERR invalid longitude,latitude pair {0}")]
    Position(String),
    /// A search for places that lacks one of these options; with the command as the client has spelt it.
    #[error("ERR exactly one of {0} can be specified for {1}")]
    ExactlyOne(&'static str, String),
    /// A search for places that should store more than their scores.
    #[error("ERR {0} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")]
    StoredColumns(&'static str),
    /// `SORT` with a pattern in this option, by a user who may not read all keys.
    #[error("ERR {0} option of SORT denied due to insufficient ACL permissions.")]
    SortDenied(&'static str),
    /// A wrong argument that only one command can have, with the whole text.
    #[error("{0}")]
    Fixed(&'static str),
    /// A wrong argument of a command on streams, with the whole text.
    #[error("{0}")]
    Stream(&'static str),
    /// An unknown option of `XCLAIM`.
    #[error("ERR Unrecognized XCLAIM option '{0}'")]
    ClaimOption(String),
    /// An option of `XREADGROUP` in `XREAD`.
    #[error("ERR The {0} option is only supported by XREADGROUP. You called XREAD instead.")]
    OnlyForGroups(&'static str),
    /// An ID of `XREAD` in `XREADGROUP`.
    #[error(
        "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
         specifying a proper ID, or use the > ID to get new messages. The {0} ID would just return an empty result set."
    )]
    NotForGroups(char),
}

impl CommandError {
    /// The error for an unknown or unsupported command.
    pub(super) fn unknown(args: Args<'_>) -> Self {
        let name = args.word(0);
        if let Some((name, why)) = refused(name) {
            let sent = lossy(args.word(0));
            return Self::Lacking { sent, name, why };
        }
        let mut shown = String::new();
        for arg in args.from(1).iter() {
            if shown.len() >= ARGS_SHOWN_BYTES_MAX {
                break;
            }
            let room = ARGS_SHOWN_BYTES_MAX - shown.len();
            shown.push('\'');
            shown.push_str(&lossy(&arg[..arg.len().min(room)]));
            shown.push_str("' ");
        }
        Self::Unknown {
            name: lossy(&name[..name.len().min(ARGS_SHOWN_BYTES_MAX)]),
            args: shown,
        }
    }

    /// No command has this name.
    #[must_use]
    #[cfg(feature = "scripts")]
    pub(crate) const fn is_unknown(&self) -> bool {
        matches!(self, Self::Unknown { .. })
    }

    /// Whether there are too few or too many arguments.
    #[must_use]
    #[cfg(feature = "scripts")]
    pub(crate) const fn is_arity(&self) -> bool {
        matches!(self, Self::Arity(_))
    }

    /// Whether the command exceeds a limit that Redis lacks.
    #[must_use]
    #[cfg(feature = "scripts")]
    pub(crate) const fn is_limit(&self) -> bool {
        matches!(
            self,
            Self::Key(_)
                | Self::Pattern(_)
                | Self::Channel
                | Self::TooManyOptions(..)
                | Self::TooManyPicks
        )
    }

    /// Whether this error discards a transaction at once: the command does not exist, has a wrong number of
    /// arguments, or exceeds a limit. Other errors are returned as the reply to the command when the transaction is executed, as in
    /// Redis.
    #[must_use]
    #[expect(clippy::too_many_lines, reason = "a table")]
    pub const fn discards_transaction(&self) -> bool {
        match self {
            Self::Unknown { .. }
            | Self::UnknownSubcommand { .. }
            | Self::Arity(_)
            | Self::Denied(_)
            | Self::Moved(..)
            | Self::TooManyOptions(..)
            | Self::Key(_)
            | Self::ScriptTooLong
            | Self::Pattern(_)
            | Self::Channel
            | Self::TooManyPicks
            | Self::Lacking { .. }
            | Self::Refused(..) => true,
            Self::Syntax
            | Self::Stream(_)
            | Self::Position(_)
            | Self::ExactlyOne(..)
            | Self::StoredColumns(_)
            | Self::SortDenied(_)
            | Self::Fixed(_)
            | Self::ClaimOption(_)
            | Self::OnlyForGroups(_)
            | Self::NotForGroups(_)
            | Self::ListedId
            | Self::MaxAge(_)
            | Self::Tracking(_)
            | Self::GetKeys(_)
            | Self::PositionBit
            | Self::FieldType
            | Self::Overflow
            | Self::FieldsReadOnly
            | Self::ClientType(_)
            | Self::User(_)
            | Self::Unsupported(_)
            | Self::NotAnInteger
            | Self::NotAnInt
            | Self::InvalidExpire(_)
            | Self::Cursor
            | Self::TimeoutNumber
            | Self::SubcommandOrArity { .. }
            | Self::NegativeTimeout
            | Self::WaitAof(_)
            | Self::Protocol
            | Self::ProtocolNumber
            | Self::HelloOption(_)
            | Self::Level(_)
            | Self::SlowLogCount
            | Self::BitOffset
            | Self::TooManyKeys
            | Self::NegativeKeys
            | Self::ScriptFlush
            | Self::PauseMode
            | Self::ClientId
            | Self::DecrementOverflow
            | Self::Offset
            | Self::Bit
            | Self::Unpaired(_)
            | Self::TooManyPatterns
            | Self::ExpireOptions(_)
            | Self::RangeOptions(_)
            | Self::SingleIncrement
            | Self::ScoreRange
            | Self::NameRange
            | Self::OutOfRange
            | Self::Bounds(..)
            | Self::NotPositive
            | Self::Negative(_)
            | Self::RankZero
            | Self::NoKeys
            | Self::NoCount
            | Self::BlockingTimeout(_)
            | Self::UnblockReason
            | Self::NoInput(_)
            | Self::Weight
            | Self::BitsNot
            | Self::LengthAndPlaces
            | Self::NoFields
            | Self::FieldCount
            | Self::FieldsMismatch
            | Self::Database => false,
        }
    }
}

/// Converts an argument for an error message. It ends at a zero byte, as in Redis.
pub(super) fn lossy(bytes: &[u8]) -> String {
    let shown = bytes.split(|byte| *byte == 0).next().unwrap_or_default();
    String::from_utf8_lossy(shown).into_owned()
}

/// How many bytes of the arguments an error message shows at most, as in Redis.
const ARGS_SHOWN_BYTES_MAX: usize = 128;

/// The maximum length of a channel's name. It is limited because it is matched with all subscribed
/// patterns.
pub const CHANNEL_BYTES_MAX: usize = 1_024;
/// The maximum length of a script's source text. Limited because the Lua compiler cannot be interrupted.
pub(crate) const SCRIPT_SOURCE_BYTES_MAX: usize = 1024 * 1024;
/// More than the number of settings.
pub(super) const CONFIG_PATTERNS_MAX: usize = 128;
/// The maximum number of options of a command. This many can be checked in a few microseconds.
pub(super) const OPTIONS_MAX: usize = 1_024;

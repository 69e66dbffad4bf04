//! Commands on this node and on databases.

use std::time::Duration;

use crate::error::CONFIG_PATTERNS_MAX;
use crate::glob::Pattern;
use crate::{Args, Call, CommandError, RingCommand, ServerCommand, SessionCommand};
use quorate_core::resp::integer;

/// A subcommand of `SLOWLOG`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlowLogQuery {
    /// `SLOWLOG GET`: the number of entries; `None` for all.
    Get(Option<usize>),
    /// `SLOWLOG LEN`
    Len,
    /// `SLOWLOG RESET`
    Reset,
}

/// A subcommand of `COMMAND`.
#[derive(Debug, Clone, Copy)]
pub enum CommandQuery<'a> {
    /// `COMMAND`
    All,
    /// `COMMAND COUNT`
    Count,
    /// `COMMAND DOCS`
    Docs(Args<'a>),
    /// `COMMAND INFO`
    Info(Args<'a>),
    /// `COMMAND LIST`
    List(CommandFilter<'a>),
    /// `COMMAND GETKEYS`
    Keys(Args<'a>),
    /// `COMMAND GETKEYSANDFLAGS`
    KeysAndFlags(Args<'a>),
}

/// Which commands `COMMAND LIST` returns.
#[derive(Debug, Clone, Copy)]
pub enum CommandFilter<'a> {
    /// All commands.
    All,
    /// Commands in this ACL category.
    Category(&'a [u8]),
    /// Commands whose names match this pattern.
    Pattern(&'a [u8]),
    /// The commands of a module: none, because Quorate has no modules.
    Module,
}

type Parsed<'a> = Result<ServerCommand<'a>, CommandError>;

/// `INFO [section...]`
pub(crate) fn info(call: Call<'_>) -> Parsed<'_> {
    let sections = call.args.from(1);
    Ok(ServerCommand::Info { sections })
}

/// `CONFIG GET | SET | RESETSTAT`
pub(crate) fn config(call: Call<'_>) -> Parsed<'_> {
    match (call.upper(1).as_slice(), call.len()) {
        (b"GET", 3..) => {
            let patterns = call.args.from(2);
            if patterns.len() > CONFIG_PATTERNS_MAX {
                return Err(CommandError::TooManyPatterns);
            }
            patterns.iter().try_for_each(Pattern::check)?;
            Ok(ServerCommand::ConfigGet { patterns })
        }
        (b"SET", 4..) if call.len().is_multiple_of(2) => {
            let pairs = call.args.from(2);
            Ok(ServerCommand::ConfigSet { pairs })
        }
        (b"RESETSTAT", 2) => Ok(ServerCommand::ConfigResetStat),
        (b"GET" | b"SET" | b"RESETSTAT", _) => Err(call.subcommand_arity()),
        (b"REWRITE", _) => Err(CommandError::Refused("CONFIG REWRITE", NO_REWRITE)),
        _ => Err(call.unknown_subcommand()),
    }
}

/// `COMMAND [COUNT | DOCS | INFO | LIST]`
pub(crate) fn command(call: Call<'_>) -> Parsed<'_> {
    use CommandQuery as Q;
    let query = match (call.upper(1).as_slice(), call.len()) {
        (_, 1) => Q::All,
        (b"COUNT", 2) => Q::Count,
        (b"DOCS", _) => Q::Docs(call.args.from(2)),
        (b"INFO", _) => Q::Info(call.args.from(2)),
        (b"LIST", 2) => Q::List(CommandFilter::All),
        (b"LIST", 5) if call.word(2).eq_ignore_ascii_case(b"filterby") => {
            Q::List(match call.upper(3).as_slice() {
                b"ACLCAT" => CommandFilter::Category(call.word(4)),
                b"PATTERN" => CommandFilter::Pattern(crate::data::keys::checked(call.word(4))?),
                b"MODULE" => CommandFilter::Module,
                _ => return Err(CommandError::Syntax),
            })
        }
        (b"GETKEYS", 4..) => Q::Keys(call.args.from(2)),
        (b"GETKEYSANDFLAGS", 4..) => Q::KeysAndFlags(call.args.from(2)),
        (b"COUNT" | b"GETKEYS" | b"GETKEYSANDFLAGS", _) => return Err(call.subcommand_arity()),
        (b"LIST", _) => return Err(CommandError::Syntax),
        _ => return Err(call.unknown_subcommand()),
    };
    Ok(ServerCommand::Command(query))
}

/// `SLOWLOG GET [count] | LEN | RESET`
pub(crate) fn slow_log(call: Call<'_>) -> Parsed<'_> {
    use SlowLogQuery as Q;
    let query = match (call.upper(1).as_slice(), call.len()) {
        (b"GET", 2) => Q::Get(Some(SLOW_ENTRIES)),
        (b"GET", 3) => match integer(call.word(2)) {
            Some(-1) => Q::Get(None),
            count => {
                let count = count.and_then(|count| usize::try_from(count).ok());
                Q::Get(Some(count.ok_or(CommandError::SlowLogCount)?))
            }
        },
        (b"GET", _) => {
            return Err(CommandError::SubcommandOrArity {
                command: "SLOWLOG",
                name: crate::error::lossy(call.word(1)),
            });
        }
        (b"LEN", 2) => Q::Len,
        (b"RESET", 2) => Q::Reset,
        (b"LEN" | b"RESET", _) => return Err(call.subcommand_arity()),
        _ => return Err(call.unknown_subcommand()),
    };
    Ok(ServerCommand::SlowLog(query))
}

/// `LATENCY LATEST | HISTORY event | RESET [event...] | DOCTOR`
pub(crate) fn latency(call: Call<'_>) -> Parsed<'_> {
    match (call.upper(1).as_slice(), call.len()) {
        (b"LATEST", 2) | (b"HISTORY", 3) => Ok(ServerCommand::LatencyEvents),
        (b"RESET", _) => Ok(ServerCommand::LatencyReset),
        (b"DOCTOR", 2) => Ok(ServerCommand::LatencyDoctor),
        (b"LATEST" | b"HISTORY" | b"DOCTOR", _) => Err(call.subcommand_arity()),
        _ => Err(call.unknown_subcommand()),
    }
}

/// `MODULE LIST`
pub(crate) fn module(call: Call<'_>) -> Parsed<'_> {
    match (call.upper(1).as_slice(), call.len()) {
        (b"LIST", 2) => Ok(ServerCommand::ModuleList),
        (b"LIST", _) => Err(call.subcommand_arity()),
        _ => Err(call.unknown_subcommand()),
    }
}

/// `TIME`
pub(crate) const fn time(_: Call<'_>) -> Parsed<'_> {
    Ok(ServerCommand::Time)
}

/// `WAIT replicas timeout`
pub(crate) fn wait(call: Call<'_>) -> Parsed<'_> {
    let replicas = usize::try_from(call.integer(1)?).unwrap_or_default();
    let timeout = match timeout_ms(call.word(2))? {
        WAIT_MS_MAX.. => return Err(CommandError::BlockingTimeout("out of range")),
        0 => None,
        ms => Some(Duration::from_millis(ms)),
    };
    Ok(ServerCommand::Wait { replicas, timeout })
}

/// `WAITAOF local replicas timeout`
pub(crate) fn wait_for_fsync(call: Call<'_>) -> Parsed<'_> {
    let local = call.integer(1)?;
    if !(0..=1).contains(&local) {
        return Err(CommandError::WaitAof(NOT_ZERO_OR_ONE));
    }
    let replicas = call.count(2)?;
    let timeout = match timeout_ms(call.word(3))? {
        WAIT_MS_MAX.. => return Err(CommandError::BlockingTimeout("out of range")),
        0 => None,
        ms => Some(Duration::from_millis(ms)),
    };
    // The first copy on disk counts as the local one.
    let copies = match replicas.map_or(usize::MAX, |count| {
        usize::try_from(count).unwrap_or(usize::MAX)
    }) {
        0 => usize::from(local == 1),
        replicas => replicas.saturating_add(1),
    };
    Ok(ServerCommand::WaitAof {
        is_local: local == 1,
        copies,
        timeout,
    })
}

/// `BGSAVE [SCHEDULE]`
pub(crate) fn save(call: Call<'_>) -> Parsed<'_> {
    match call.len() {
        1 => {}
        2 if call.word(1).eq_ignore_ascii_case(b"schedule") => {}
        _ => return Err(CommandError::Syntax),
    }
    Ok(ServerCommand::Compact("Background saving started"))
}

/// `BGREWRITEAOF`
pub(crate) const fn rewrite_log(_: Call<'_>) -> Parsed<'_> {
    Ok(ServerCommand::Compact(
        "Background append only file rewriting started",
    ))
}

/// `LASTSAVE`
pub(crate) const fn last_save(_: Call<'_>) -> Parsed<'_> {
    Ok(ServerCommand::LastSave)
}

fn timeout_ms(word: &[u8]) -> Result<u64, CommandError> {
    let ms = integer(word).ok_or(CommandError::TimeoutNumber)?;
    u64::try_from(ms).map_err(|_| CommandError::NegativeTimeout)
}

/// `MONITOR`
pub(crate) const fn monitor(_: Call<'_>) -> Result<SessionCommand<'_>, CommandError> {
    Ok(SessionCommand::Monitor)
}

/// `DBSIZE`
pub(crate) const fn database_size(_: Call<'_>) -> Result<RingCommand<'_>, CommandError> {
    Ok(RingCommand::DatabaseSize)
}

/// `FLUSHDB [SYNC | ASYNC]`, `FLUSHALL`
pub(crate) fn flush<'a>(call: Call<'a>, is_all: bool) -> Result<RingCommand<'a>, CommandError> {
    match (call.upper(1).as_slice(), call.len()) {
        (_, 1) | (b"SYNC" | b"ASYNC", 2) => Ok(RingCommand::Flush { is_all }),
        _ => Err(CommandError::Syntax),
    }
}

const NOT_ZERO_OR_ONE: &str = "value is out of range, value must between 0 and 1";
/// Redis refuses a timeout that overflows when the time since 1970 is added, which is below 2^41 ms.
const WAIT_MS_MAX: u64 = (1 << 63) - (1 << 41);
const NO_REWRITE: &str = "the configuration is a file of yours";
/// How many entries `SLOWLOG GET` returns by default, as in Redis.
const SLOW_ENTRIES: usize = 10;

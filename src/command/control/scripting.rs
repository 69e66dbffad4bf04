//! Commands that run and store scripts.

use bytes::Bytes;

use crate::error::lossy;
use crate::multi_key::{MultiKeyOperation, keys_from};
use crate::{
    Args, Call, CommandError, DataCommand, SCRIPT_SOURCE_BYTES_MAX, Script, ServerCommand,
};

/// Whether a script may write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// `EVAL`, `EVALSHA`
    Any,
    /// `EVAL_RO`, `EVALSHA_RO`
    ReadOnly,
}

/// A command on the script cache of a node.
#[derive(Debug, Clone, Copy)]
pub enum ScriptQuery<'a> {
    /// `SCRIPT LOAD`
    Load(&'a [u8]),
    /// `SCRIPT EXISTS`
    Exists(Args<'a>),
    /// `SCRIPT FLUSH`
    Flush,
    /// `SCRIPT KILL`
    Kill,
}

/// `EVAL script numkeys [key] [arg]...`, `EVAL_RO`
pub(crate) fn eval<'a>(call: Call<'a>, access: Access) -> Result<DataCommand<'a>, CommandError> {
    Ok(match script_of(call, access)? {
        (Ok(key), script) => DataCommand::Script { key, script },
        (Err(keys), script) => MultiKeyOperation::Script(script).on(keys),
    })
}

/// `EVALSHA name numkeys [key] [arg]...`, `EVALSHA_RO`
pub(crate) fn eval_named<'a>(
    call: Call<'a>,
    access: Access,
) -> Result<DataCommand<'a>, CommandError> {
    Ok(match script_of(call, access)? {
        (Ok(key), script) => DataCommand::NamedScript { key, script },
        (Err(keys), script) => {
            let script = Script {
                is_named: true,
                ..script
            };
            MultiKeyOperation::Script(script).on(keys)
        }
    })
}

/// At most one key, or several.
type ScriptKeys<'a> = Result<Option<&'a [u8]>, Vec<Bytes>>;

fn script_of<'a>(call: Call<'a>, access: Access) -> Result<(ScriptKeys<'a>, Script), CommandError> {
    checked(call.word(1))?;
    let count = call.integer(2)?;
    if count < 0 {
        return Err(CommandError::NegativeKeys);
    }
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    if count > call.len() - 3 {
        return Err(CommandError::TooManyKeys);
    }
    let keys = match count {
        0 => Ok(None),
        1 => Ok(Some(call.key(3)?)),
        _ => Err(keys_from(call, 3, count)?),
    };
    let script = Script {
        source: call.bytes(1),
        is_read_only: access == Access::ReadOnly,
        key: (count == 1).then(|| call.bytes(3)),
        args: call.args.pack(3 + count),
        is_named: false,
        rights: None,
    };
    Ok((keys, script))
}

/// `SCRIPT LOAD | EXISTS | FLUSH | KILL`
pub(crate) fn script(call: Call<'_>) -> Result<ServerCommand<'_>, CommandError> {
    use ScriptQuery as Q;
    let query = match (call.upper(1).as_slice(), call.len()) {
        (b"LOAD", 3) => Q::Load(checked(call.word(2))?),
        (b"EXISTS", 3..) => Q::Exists(call.args.from(2)),
        (b"FLUSH", 2) => Q::Flush,
        (b"FLUSH", 3) => match call.upper(2).as_slice() {
            b"SYNC" | b"ASYNC" => Q::Flush,
            _ => return Err(CommandError::ScriptFlush),
        },
        (b"KILL", 2) => Q::Kill,
        (b"LOAD" | b"EXISTS" | b"FLUSH" | b"KILL", _) => return Err(call.subcommand_arity()),
        _ => return Err(call.unknown_subcommand()),
    };
    Ok(ServerCommand::Script(query))
}

/// `FUNCTION FLUSH`, which has nothing to do: functions are not supported. `FUNCTION LIST` fails too, because applications
/// take any list as a sign that they can load functions.
pub(crate) fn function(call: Call<'_>) -> Result<ServerCommand<'_>, CommandError> {
    match (call.upper(1).as_slice(), call.len()) {
        (b"FLUSH", 2 | 3) => Ok(ServerCommand::FunctionFlush),
        _ => Err(CommandError::Lacking {
            sent: lossy(call.word(0)),
            name: "FUNCTION",
            why: NO_FUNCTIONS,
        }),
    }
}

/// Checks the length of a script's source or name, before it is hashed and stored.
const fn checked(source: &[u8]) -> Result<&[u8], CommandError> {
    match source.len() > SCRIPT_SOURCE_BYTES_MAX {
        true => Err(CommandError::ScriptTooLong),
        false => Ok(source),
    }
}

const NO_FUNCTIONS: &str = "send scripts with EVAL";

//! Why a script is refused before it runs.

use thiserror::Error;

use super::limit::Ended;
use crate::CommandError;

/// Why a script cannot be run. The text is the error reply, as in Redis.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ScriptError {
    /// Its source is too long.
    #[error("{}", CommandError::ScriptTooLong)]
    TooLong,
    /// It has nothing but a shebang line.
    #[error("ERR Invalid script shebang")]
    Shebang,
    /// Its shebang line has quotes.
    #[error("ERR Invalid engine in script shebang")]
    QuotedEngine,
    /// Its shebang line names another engine than Lua.
    #[error("ERR Unexpected engine in script shebang: {0}")]
    Engine(String),
    /// Its shebang line has an unknown option.
    #[error("ERR Unknown lua shebang option: {0}")]
    Option(String),
    /// Its shebang line has an unknown flag.
    #[error("ERR Unexpected flag in script shebang: {0}")]
    Flag(String),
    /// It is not valid Lua; the message of the compiler.
    #[error("ERR Error compiling script (new function): {0}")]
    Syntax(String),
    /// Compiling it exceeded a limit.
    #[error("ERR {0}")]
    Limit(Ended),
}

//! Why a script is refused before it runs.

use thiserror::Error;

use super::limit::Ended;
use crate::CommandError;

/// Why a script cannot be run. The text is the error reply, as in Redis.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ScriptError {
    /// The script's source is too long.
    #[error("{}", CommandError::ScriptTooLong)]
    TooLong,
    /// The script has nothing but a shebang line.
    #[error("ERR Invalid script shebang")]
    Shebang,
    /// The shebang line contains quotes.
    #[error("ERR Invalid engine in script shebang")]
    QuotedEngine,
    /// The shebang line names an engine other than Lua.
    #[error("ERR Unexpected engine in script shebang: {0}")]
    Engine(String),
    /// The shebang line has an unknown option.
    #[error("ERR Unknown lua shebang option: {0}")]
    Option(String),
    /// The shebang line has an unknown flag.
    #[error("ERR Unexpected flag in script shebang: {0}")]
    Flag(String),
    /// The script is not valid Lua. Contains the compiler's message.
    #[error("ERR Error compiling script (new function): {0}")]
    Syntax(String),
    /// Compiling the script exceeded a limit.
    #[error("ERR {0}")]
    Limit(Ended),
}

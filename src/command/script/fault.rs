//! The texts of errors in scripts.

use mlua::{Error, Lua};

/// An error reply to a command of the script, with the line number if it is known.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Raised(pub(super) String, pub(super) Option<usize>);

pub(super) fn lua_line(lua: &Lua) -> usize {
    let line = lua.inspect_stack(1, |debug| debug.current_line());
    line.flatten().unwrap_or(0)
}

/// The original cause of an error.
pub(super) fn root(error: &Error) -> &Error {
    match error {
        Error::CallbackError { cause, .. } => root(cause),
        error => error,
    }
}

pub(super) fn error_text(error: &Error, name: &str) -> String {
    let at = |line: Option<usize>| line.map_or_default(|line| format!(":{line}"));
    if let Some(Raised(text, line)) = root(error).downcast_ref::<Raised>() {
        return format!("{text} script: {name}, on @user_script{}.", at(*line));
    }
    let (text, line) = placed(error);
    format!("ERR {text} script: {name}, on @user_script{}.", at(line))
}

/// The message of an error, beginning with its position in the script as in Lua, and the line number, if it is known.
pub(super) fn placed(error: &Error) -> (String, Option<usize>) {
    let text = message(root(error));
    // The first line number of the script in the message or in the stack trace.
    let whole = error.to_string();
    let line = whole.split("user_script:").skip(1).find_map(|rest| {
        let end = rest.find(|letter: char| !letter.is_ascii_digit())?;
        rest.get(..end)?.parse().ok()
    });
    match line {
        Some(at) if !text.starts_with("user_script:") => {
            (format!("user_script:{at}: {text}"), line)
        }
        _ => (text, line),
    }
}

/// The message of an error, without the stack trace.
pub(super) fn message(error: &Error) -> String {
    let text = error.to_string();
    let text = text.split("\nstack traceback:").next().unwrap_or_default();
    let text = text
        .get(..text.floor_char_boundary(ERROR_BYTES_MAX))
        .unwrap_or_default();
    let text = text.trim_prefix("runtime error: ");
    let text = text.trim_prefix("syntax error: ");
    String::from_utf8_lossy(without_prelude(text.as_bytes())).into_owned()
}

/// The first line of an error.
pub(super) fn first_line(error: &Error) -> String {
    let mut text = message(error);
    text.truncate(text.find('\n').unwrap_or(text.len()));
    text
}

/// Removes a position in the prelude from a message: authors of scripts cannot see the prelude.
pub(super) fn without_prelude(text: &[u8]) -> &[u8] {
    let rest = text.strip_prefix(b"prelude:").and_then(|rest| {
        let digits = rest.iter().take_while(|byte| byte.is_ascii_digit());
        rest[digits.count()..].strip_prefix(b": ")
    });
    rest.unwrap_or(text)
}

/// The maximum length of an error message of a script.
pub(super) const ERROR_BYTES_MAX: usize = 4 * 1024;

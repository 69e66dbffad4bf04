//! The table `redis` for scripts, except for the functions that call commands.

use std::rc::Rc;

use mlua::{Error, Lua, MultiValue, Result, Table, Value};

use super::fault::{Raised, lua_line};
use super::meter::Meter;
use super::script_name;
use crate::REDIS_VERSION;

/// The table, without `call` and `pcall`.
pub(super) fn library(lua: &Lua, meter: &Rc<Meter>) -> Result<Table> {
    let redis = lua.create_table()?;
    for (name, level) in [
        ("LOG_DEBUG", 0),
        ("LOG_VERBOSE", 1),
        ("LOG_NOTICE", 2),
        ("LOG_WARNING", 3),
        // Accepted without effect: scripts cannot control replication.
        ("REPL_NONE", 0),
        ("REPL_AOF", 1),
        ("REPL_SLAVE", 2),
        ("REPL_REPLICA", 2),
        ("REPL_ALL", 3),
    ] {
        redis.raw_set(name, level)?;
    }
    redis.raw_set("REDIS_VERSION", REDIS_VERSION)?;
    let parts = REDIS_VERSION.split('.').map(str::parse::<u32>);
    let number = parts.fold(0, |number, part| number << 8 | part.unwrap_or(0));
    redis.raw_set("REDIS_VERSION_NUM", number)?;
    redis.raw_set("log", lua.create_function(log)?)?;
    let own = Rc::clone(meter);
    let set_protocol = move |lua: &Lua, args: MultiValue| set_protocol(lua, &args, &own);
    redis.raw_set("setresp", lua.create_function(set_protocol)?)?;
    let set_repl = |lua: &Lua, args: MultiValue| match args.len() {
        1 => Ok(()),
        _ => Err(raise(lua, "ERR redis.set_repl() requires two arguments.")),
    };
    redis.raw_set("set_repl", lua.create_function(set_repl)?)?;
    let replicate = |_: &Lua, _: MultiValue| Ok(true);
    redis.raw_set("replicate_commands", lua.create_function(replicate)?)?;
    // There is no debugger, and these do nothing without one.
    redis.raw_set("breakpoint", lua.create_function(|_, ()| Ok(false))?)?;
    redis.raw_set("debug", lua.create_function(|_, ()| Ok(()))?)?;
    let own = Rc::clone(meter);
    let sha1hex = lua.create_function(move |lua, mut args: MultiValue| {
        let (1, Some(value)) = (args.len(), args.pop_front()) else {
            return Err(raise(lua, "ERR wrong number of arguments"));
        };
        // Values that are neither strings nor numbers are treated as an empty string.
        let text = match value {
            Value::String(_) | Value::Integer(_) | Value::Number(_) => lua.coerce_string(value)?,
            _ => None,
        };
        let text = text.as_ref().map(mlua::LuaString::as_bytes);
        let text = text.as_deref().unwrap_or_default();
        own.spend_bytes(text.len() * 16).map_err(Error::external)?;
        Ok(script_name(text))
    })?;
    redis.raw_set("sha1hex", sha1hex)?;
    for (name, field) in [("error_reply", "err"), ("status_reply", "ok")] {
        let reply = lua.create_function(move |lua, args: MultiValue| {
            let reply = lua.create_table()?;
            match (args.len(), args.front()) {
                (1, Some(Value::String(text))) if field == "err" => {
                    reply.raw_set(field, lua.create_string(error(&text.as_bytes()))?)?;
                }
                (1, Some(Value::String(text))) => reply.raw_set(field, text)?,
                _ => reply.raw_set("err", "ERR wrong number or type of arguments")?,
            }
            Ok(reply)
        })?;
        redis.raw_set(name, reply)?;
    }
    Ok(redis)
}

/// An error at the current line of the script.
pub(super) fn raise(lua: &Lua, text: &str) -> Error {
    Error::external(Raised(text.to_owned(), Some(lua_line(lua))))
}

/// Formats an error text as Redis does: it begins with an error code and has no line break at the
/// end.
fn error(text: &[u8]) -> Vec<u8> {
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    let end = text.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n'));
    let text = &text[..end.map_or_default(|end| end + 1)];
    let text = text.trim_prefix(b"-");
    if text.contains(&b' ') {
        text.to_vec()
    } else {
        [b"ERR ", text].concat()
    }
}

/// `redis.log`: checks its arguments as Redis does, but logs nothing.
fn log(lua: &Lua, args: MultiValue) -> Result<()> {
    let level = args.front().map(|level| lua.coerce_number(level.clone()));
    let text = match (args.len(), level.transpose()?.flatten()) {
        (0 | 1, _) => "ERR redis.log() requires two arguments or more.",
        (_, None) => "ERR First argument must be a number (log level).",
        (_, Some(level)) if !(0.0..4.0).contains(&level.trunc()) => "ERR Invalid debug level.",
        _ => return Ok(()),
    };
    Err(raise(lua, text))
}

/// `redis.setresp`: whether the script gets replies with the types of RESP3.
fn set_protocol(lua: &Lua, args: &MultiValue, meter: &Meter) -> Result<()> {
    let protocol = args.front().cloned().unwrap_or(Value::Nil);
    let text = match (args.len(), lua.coerce_number(protocol)?.map(f64::trunc)) {
        (1, Some(version @ (2.0 | 3.0))) => {
            meter.set_resp3(version > 2.0);
            return Ok(());
        }
        (1, _) => "ERR RESP version must be 2 or 3.",
        _ => "ERR redis.setresp() requires one argument.",
    };
    Err(raise(lua, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_a_word_in_front() {
        for (text, expected) in [
            ("oops", "ERR oops"),
            ("oops\r\n", "ERR oops"),
            ("MY oops", "MY oops"),
            ("-MY oops", "MY oops"),
            ("--x y", "-x y"),
            ("", "ERR "),
            (" x", " x"),
            ("a\0b c", "ERR a"),
        ] {
            let result = error(text.as_bytes());
            assert_eq!(String::from_utf8_lossy(&result), expected, "{text:?}");
        }
    }
}

//! Converts replies to values of Lua, and back.

use bytes::Bytes;
use mlua::{Error, Lua, Table, Value};

use super::meter::Meter;
use crate::number::general;
use crate::{Context, Part, Reply, Show, Shown, ShownEntries, Typed};

/// Converts the reply to a command. After `redis.setresp(3)`, it has the types of RESP3.
pub(super) fn from_reply(lua: &Lua, reply: &Reply, meter: &Meter) -> mlua::Result<Value> {
    let named = |field: &str, text: &str| {
        let table = lua.create_table()?;
        table.raw_set(field, text)?;
        Ok(Value::Table(table))
    };
    meter.spend(1).map_err(Error::external)?;
    Ok(match reply {
        Reply::Nil | Reply::NoArray | Reply::Seen(..) | Reply::Step(_) => null(meter),
        Reply::Ok => return named("ok", "OK"),
        Reply::Status(text) => return named("ok", text),
        Reply::Error(text) => return named("err", text),
        // Numbers in Lua 5.1 are floats.
        Reply::Integer(number) => Value::Number(*number as f64),
        Reply::Bulk(bytes) | Reply::Typed(Typed::Verbatim(_, bytes)) => {
            meter.spend_bytes(bytes.len()).map_err(Error::external)?;
            Value::String(lua.create_string(bytes)?)
        }
        Reply::Reported(reply, _) => from_reply(lua, reply, meter)?,
        Reply::Rows(rows) => from_rows(lua, rows, meter)?,
        Reply::Array(replies) | Reply::Typed(Typed::Set(replies)) => {
            let table = lua.create_table()?;
            for (place, reply) in (1..).zip(replies) {
                table.raw_set(place, from_reply(lua, reply, meter)?)?;
            }
            Value::Table(table)
        }
        Reply::Decimal(text) => decimal(lua, text, meter)?,
        Reply::Entries(shown) => entries(lua, shown, meter)?,
        Reply::StreamEntries(shown) => stream_entries(lua, shown, meter)?,
        Reply::Streams(streams) => {
            let table = lua.create_table()?;
            for (place, (key, shown)) in (1..).zip(streams) {
                let key = Value::String(lua.create_string(key)?);
                let entries = stream_entries(lua, shown, meter)?;
                if meter.is_resp3() {
                    table.raw_set(key, entries)?;
                } else {
                    table.raw_set(place, lua.create_sequence_from([key, entries])?)?;
                }
            }
            typed_if(lua, "map", table, meter)?
        }
        Reply::Named(replies) => {
            let table = lua.create_table()?;
            for (place, (name, reply)) in replies.iter().enumerate() {
                let reply = from_reply(lua, reply, meter)?;
                if meter.is_resp3() {
                    table.raw_set(name.as_str(), reply)?;
                } else {
                    table.raw_set(2 * place + 1, name.as_str())?;
                    table.raw_set(2 * place + 2, reply)?;
                }
            }
            typed_if(lua, "map", table, meter)?
        }
        Reply::Map(pairs) if meter.is_resp3() => {
            let table = lua.create_table()?;
            for (field, value) in pairs {
                let bytes = field.len() + value.len();
                meter.spend_bytes(bytes).map_err(Error::external)?;
                table.raw_set(lua.create_string(field)?, lua.create_string(value)?)?;
            }
            typed_if(lua, "map", table, meter)?
        }
        Reply::Map(pairs) => {
            let all = pairs.iter().flat_map(|(field, value)| [field, value]);
            Value::Table(sequence(lua, all, meter)?)
        }
        // Only scripts reply with these.
        Reply::Typed(_) => null(meter),
    })
}

fn from_rows(lua: &Lua, rows: &crate::Rows, meter: &Meter) -> mlua::Result<Value> {
    let table = lua.create_table()?;
    for row in rows.iter() {
        table.raw_push(from_reply(lua, &row, meter)?)?;
    }
    Ok(Value::Table(table))
}

fn null(meter: &Meter) -> Value {
    match meter.is_resp3() {
        true => Value::Nil,
        false => Value::Boolean(false),
    }
}

/// A table in the field of a type, if the script wants the types of RESP3.
fn typed_if(lua: &Lua, field: &str, table: Table, meter: &Meter) -> mlua::Result<Value> {
    if !meter.is_resp3() {
        return Ok(Value::Table(table));
    }
    let typed = lua.create_table()?;
    typed.raw_set(field, table)?;
    Ok(Value::Table(typed))
}

fn decimal(lua: &Lua, text: &str, meter: &Meter) -> mlua::Result<Value> {
    match text.parse::<f64>() {
        Ok(number) if meter.is_resp3() => {
            let table = lua.create_table()?;
            table.raw_set("double", number)?;
            Ok(Value::Table(table))
        }
        _ => Ok(Value::String(lua.create_string(text)?)),
    }
}

fn stream_entries(lua: &Lua, shown: &ShownEntries, meter: &Meter) -> mlua::Result<Value> {
    let table = lua.create_table()?;
    for (place, entry) in (1..).zip(shown.iter()) {
        let fields = match entry.fields() {
            Some(fields) => Value::Table(sequence(lua, fields, meter)?),
            None => null(meter),
        };
        let id = Value::String(lua.create_string(entry.id().to_string())?);
        table.raw_set(place, lua.create_sequence_from([id, fields])?)?;
    }
    Ok(Value::Table(table))
}

/// Entries of a collection: in RESP2 a list of their parts.
fn entries(lua: &Lua, shown: &Shown, meter: &Meter) -> mlua::Result<Value> {
    let table = lua.create_table()?;
    let value = |part: &Part<'_>| {
        let text = match part {
            Part::Pair => return Ok(Value::Nil),
            Part::Bytes(bytes) => bytes,
            Part::Score(text) => return decimal(lua, text, meter),
            Part::Text(text) => text.as_bytes(),
        };
        meter.spend_bytes(text.len()).map_err(Error::external)?;
        Ok::<_, Error>(Value::String(lua.create_string(text)?))
    };
    let mut parts = shown.parts(false);
    match shown.show {
        Show::Set if meter.is_resp3() => {
            for part in parts {
                table.raw_set(value(&part)?, true)?;
            }
            typed_if(lua, "set", table, meter)
        }
        Show::Map if meter.is_resp3() => {
            while let (Some(name), Some(part)) = (parts.next(), parts.next()) {
                table.raw_set(value(&name)?, value(&part)?)?;
            }
            typed_if(lua, "map", table, meter)
        }
        Show::Pairs if meter.is_resp3() => {
            let mut place = 0;
            while let (Some(name), Some(part)) = (parts.next(), parts.next()) {
                let pair = lua.create_table()?;
                pair.raw_set(1, value(&name)?)?;
                pair.raw_set(2, value(&part)?)?;
                place += 1;
                table.raw_set(place, pair)?;
            }
            Ok(Value::Table(table))
        }
        Show::Names | Show::Values | Show::Flat | Show::Set | Show::Map | Show::Pairs => {
            for (place, part) in (1..).zip(parts) {
                table.raw_set(place, value(&part)?)?;
            }
            Ok(Value::Table(table))
        }
    }
}

/// Converts what a script returns to a reply.
pub(super) fn to_reply(
    value: &Value,
    depth: usize,
    context: Context<'_>,
    meter: &Meter,
) -> mlua::Result<Reply> {
    let Some(depth) = depth.checked_sub(1) else {
        return Err(Error::runtime("the reply is nested too deeply"));
    };
    // A string that occurs several times is copied each time, outside of Lua's memory.
    let spend = |bytes: usize| {
        let spent = context.limit.spend_reply(bytes + size_of::<Reply>());
        spent.map_err(|ended| Error::external(meter.end(ended)))?;
        meter.spend_bytes(bytes).map_err(Error::external)
    };
    let lossy = |text: &mlua::LuaString| {
        let text = text.as_bytes();
        // Bytes that are not UTF-8 are replaced by a longer character.
        spend(text.len() * 3)?;
        Ok::<_, Error>(shown(&text))
    };
    let inner = |value: &Value| to_reply(value, depth, context, meter);
    spend(0)?;
    let Value::Table(table) = value else {
        return Ok(match value {
            Value::String(text) => {
                let text = text.as_bytes();
                spend(text.len())?;
                Reply::Bulk(Bytes::copy_from_slice(&text))
            }
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) => Reply::Integer(whole(*number)),
            Value::Boolean(is_so) if meter.is_resp3() => Reply::Typed(Typed::Boolean(*is_so)),
            Value::Boolean(true) => Reply::Integer(1),
            _ => Reply::Nil,
        });
    };
    if let Value::String(text) = table.raw_get("err")? {
        return Ok(Reply::Error(lossy(&text)?));
    }
    if let Value::String(text) = table.raw_get("ok")? {
        return Ok(Reply::Status(lossy(&text)?));
    }
    match table.raw_get("double")? {
        Value::Integer(number) => return Ok(double(number as f64)),
        Value::Number(number) => return Ok(double(number)),
        _ => {}
    }
    if let Some(typed) = map_or_set(table, inner)? {
        return Ok(Reply::Typed(typed));
    }
    if let Value::String(number) = table.raw_get("big_number")? {
        return Ok(Reply::Typed(Typed::BigNumber(lossy(&number)?)));
    }
    if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
        && let (Value::String(format), Value::String(text)) =
            (verbatim.raw_get("format")?, verbatim.raw_get("string")?)
    {
        let text = text.as_bytes();
        spend(text.len())?;
        let text = Bytes::copy_from_slice(&text);
        return Ok(Reply::Typed(Typed::Verbatim(lossy(&format)?, text)));
    }
    let mut replies = Vec::new();
    // Up to the first nil, as in Redis.
    for place in 1.. {
        match table.raw_get(place)? {
            Value::Nil => break,
            value => replies.push(inner(&value)?),
        }
    }
    Ok(Reply::Array(replies))
}

/// A map or set, if the table marks one.
fn map_or_set(
    table: &Table,
    inner: impl Fn(&Value) -> mlua::Result<Reply>,
) -> mlua::Result<Option<Typed>> {
    if let Value::Table(map) = table.raw_get("map")? {
        let mut pairs = Vec::new();
        for pair in map.pairs::<Value, Value>() {
            let (key, value) = pair?;
            pairs.push((inner(&key)?, inner(&value)?));
        }
        return Ok(Some(Typed::Map(pairs)));
    }
    if let Value::Table(set) = table.raw_get("set")? {
        let mut members = Vec::new();
        for pair in set.pairs::<Value, Value>() {
            members.push(inner(&pair?.0)?);
        }
        return Ok(Some(Typed::Set(members)));
    }
    Ok(None)
}

fn double(number: f64) -> Reply {
    Reply::Decimal(general(number, 17))
}

/// Converts a number to an integer reply, without its fraction.
const fn whole(number: f64) -> i64 {
    // Numbers out of range become the smallest integer, as in Redis on most processors.
    if number >= -LARGE && number < LARGE {
        number as i64
    } else {
        i64::MIN
    }
}

/// Converts a string for an error or a status reply. It ends at a zero byte, as in Redis.
pub(super) fn shown(text: &[u8]) -> String {
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    String::from_utf8_lossy(text).into_owned()
}

/// Creates a table of strings. They are added one by one, because Lua's stack has room for only
/// 8,000 values.
pub(super) fn sequence(
    lua: &Lua,
    texts: impl Iterator<Item: AsRef<[u8]>>,
    meter: &Meter,
) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    for (place, text) in (1..).zip(texts) {
        let text = text.as_ref();
        meter.spend_bytes(text.len()).map_err(Error::external)?;
        table.raw_set(place, lua.create_string(text)?)?;
    }
    Ok(table)
}

/// The first number that does not fit into 64 bits.
const LARGE: f64 = 9_223_372_036_854_775_808.0;
/// The maximum nesting of replies.
pub(super) const DEPTH_MAX: usize = 100;

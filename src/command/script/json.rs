//! JSON for scripts. It is parsed directly into Lua's memory, and the output has the same memory
//! limit.

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

use mlua::{Error, Lua, MultiValue, Result, Table, Value};
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::json_settings::{JsonSetting, JsonSettings};
use super::library::{Args, type_name};
use super::limit::Ended;
use super::meter::Meter;
use crate::number::general;

/// The table `cjson`.
pub(super) fn library(lua: &Lua, meter: &Rc<Meter>, settings: &Rc<JsonSettings>) -> Result<Table> {
    let library = lua.create_table()?;
    settings.install(lua, &library)?;
    let own = Rc::clone(meter);
    let new = lua.create_function(move |lua, ()| {
        own.spend(STEPS_A_LIBRARY).map_err(Error::external)?;
        self::library(lua, &own, &Rc::default())
    })?;
    library.raw_set("new", new)?;
    let own = Rc::clone(meter);
    let chosen = Rc::clone(settings);
    let encode = lua.create_function(move |lua, mut args: MultiValue| {
        if args.len() != 1 {
            return Err(Error::runtime(
                "bad argument #1 to 'encode' (expected 1 argument)",
            ));
        }
        let value = args.pop_front().unwrap_or(Value::Nil);
        let mut out = Vec::new();
        write(&value, Nesting::default(), &mut out, &own, &chosen)?;
        lua.create_string(&out)
    })?;
    let own = Rc::clone(meter);
    let chosen = Rc::clone(settings);
    let decode = lua.create_function(move |lua, args: MultiValue| {
        if args.len() != 1 {
            return Err(Error::runtime(
                "bad argument #1 to 'decode' (expected 1 argument)",
            ));
        }
        let text = Args::new(lua, &args, "decode").text(0)?;
        let text = text.as_bytes();
        own.spend_bytes(text.len()).map_err(Error::external)?;
        let depth_max = chosen.of(JsonSetting::DecodeDepth);
        if depth_max <= DECODED_DEPTH_MAX && depth_of(&text) > depth_max {
            return Err(Error::runtime(format!(
                "Found too many nested data structures ({})",
                depth_max + 1
            )));
        }
        let failed = RefCell::new(None);
        let decode = Decode {
            lua,
            meter: &own,
            failed: &failed,
        };
        let mut json = serde_json::Deserializer::from_slice(&text);
        let value = decode.deserialize(&mut json);
        let value = value.and_then(|value| json.end().map(|()| value));
        value.map_err(|error| {
            failed.take().unwrap_or_else(|| {
                if (DECODED_DEPTH_MAX + 1..=depth_max).contains(&depth_of(&text)) {
                    Error::external(own.end(Ended::Depth))
                } else {
                    Error::runtime(format!("Expected value: {error}"))
                }
            })
        })
    })?;
    library.raw_set("encode", encode)?;
    library.raw_set("decode", decode)?;
    library.raw_set("null", Value::NULL)?;
    Ok(library)
}

/// Converts parsed JSON to a Lua value.
#[derive(Clone, Copy)]
struct Decode<'a> {
    lua: &'a Lua,
    meter: &'a Meter,
    /// An error in Lua, which cannot be passed through the JSON parser.
    failed: &'a RefCell<Option<Error>>,
}

impl Decode<'_> {
    fn note<T, E: serde::de::Error>(self, result: Result<T>) -> std::result::Result<T, E> {
        result.map_err(|error| {
            let failure = E::custom("not kept");
            *self.failed.borrow_mut() = Some(error);
            failure
        })
    }

    fn step<E: serde::de::Error>(self) -> std::result::Result<(), E> {
        self.note(self.meter.spend(STEPS_AN_ITEM).map_err(Error::external))
    }
}

impl<'de> DeserializeSeed<'de> for Decode<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> std::result::Result<Value, D::Error> {
        self.step()?;
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Decode<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("JSON")
    }

    fn visit_unit<E>(self) -> std::result::Result<Value, E> {
        Ok(Value::NULL)
    }

    fn visit_bool<E>(self, is: bool) -> std::result::Result<Value, E> {
        Ok(Value::Boolean(is))
    }

    fn visit_i64<E>(self, number: i64) -> std::result::Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_u64<E>(self, number: u64) -> std::result::Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_f64<E>(self, number: f64) -> std::result::Result<Value, E> {
        Ok(Value::Number(number))
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> std::result::Result<Value, E> {
        self.note(self.lua.create_string(text).map(Value::String))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> std::result::Result<Value, A::Error> {
        let table = self.note(self.lua.create_table())?;
        let mut place = 1;
        while let Some(item) = items.next_element_seed(self)? {
            self.note(table.raw_set(place, item))?;
            place += 1;
        }
        Ok(Value::Table(table))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> std::result::Result<Value, A::Error> {
        let table = self.note(self.lua.create_table())?;
        while let Some(name) = fields.next_key_seed(self)? {
            let field = fields.next_value_seed(self)?;
            self.note(table.raw_set(name, field))?;
        }
        Ok(Value::Table(table))
    }
}

/// How deeply the brackets of a text are nested, outside its strings.
fn depth_of(json: &[u8]) -> usize {
    let mut depth = 0_usize;
    let mut deepest = 0;
    let mut is_quoted = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_quoted = !is_quoted,
            b'[' | b'{' if !is_quoted => depth += 1,
            b']' | b'}' if !is_quoted => depth = depth.saturating_sub(1),
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

/// Where in nested tables a value is.
#[derive(Clone, Copy, Default)]
struct Nesting {
    depth: usize,
    /// The address of the table half way to the limit. A table that contains itself meets it again.
    midway: Option<usize>,
}

impl Nesting {
    fn within(self, value: &Value, meter: &Meter) -> Result<Self> {
        let depth = self.depth + 1;
        if depth < DEPTH_MAX / 2 || !value.is_table() {
            return Ok(Self { depth, ..self });
        }
        let address = value.to_pointer().addr();
        if self.midway == Some(address) {
            return Err(Error::runtime("Cannot serialise, excessive depth"));
        }
        if depth > DEPTH_MAX {
            return Err(Error::external(meter.end(Ended::Depth)));
        }
        let midway = self.midway.or(Some(address));
        Ok(Self { depth, midway })
    }
}

fn write(
    value: &Value,
    depth: Nesting,
    out: &mut Vec<u8>,
    meter: &Meter,
    settings: &JsonSettings,
) -> Result<()> {
    if value.is_table() && depth.depth >= settings.of(JsonSetting::EncodeDepth) {
        return Err(Error::runtime(format!(
            "Cannot serialise, excessive nesting ({})",
            depth.depth + 1
        )));
    }
    let depth = depth.within(value, meter)?;
    meter.spend(STEPS_AN_ITEM).map_err(Error::external)?;
    match value {
        Value::Nil | Value::LightUserData(_) => out.extend_from_slice(b"null"),
        Value::Boolean(is) => out.extend_from_slice(if *is { b"true" } else { b"false" }),
        // Numbers in Lua 5.1 are floats.
        Value::Integer(number) => write_number(*number as f64, out, settings)?,
        Value::Number(number) => write_number(*number, out, settings)?,
        Value::String(text) => write_text(&text.as_bytes(), out, meter)?,
        Value::Table(table) => match array_length(table, meter, settings)? {
            Some(length) => {
                out.push(b'[');
                for place in 1..=length {
                    if place > 1 {
                        out.push(b',');
                    }
                    write(&table.raw_get(place)?, depth, out, meter, settings)?;
                }
                out.push(b']');
            }
            None => write_fields(table, depth, out, meter, settings)?,
        },
        other => {
            let what = type_name(other);
            return Err(Error::runtime(format!(
                "Cannot serialise {what}: type not supported"
            )));
        }
    }
    if out.len() > meter.memory_max() / 2 {
        return Err(Error::external(meter.out_of_memory()));
    }
    Ok(())
}

fn write_fields(
    table: &Table,
    depth: Nesting,
    out: &mut Vec<u8>,
    meter: &Meter,
    settings: &JsonSettings,
) -> Result<()> {
    out.push(b'{');
    let mut is_first = true;
    for pair in table.pairs::<Value, Value>() {
        let (name, field) = pair?;
        if !is_first {
            out.push(b',');
        }
        is_first = false;
        match name {
            Value::String(text) => write_text(&text.as_bytes(), out, meter)?,
            Value::Integer(_) | Value::Number(_) => {
                out.push(b'"');
                write(&name, depth, out, meter, settings)?;
                out.push(b'"');
            }
            _ => {
                return Err(Error::runtime(
                    "Cannot serialise table: table key must be a number or string",
                ));
            }
        }
        out.push(b':');
        write(&field, depth, out, meter, settings)?;
    }
    out.push(b'}');
    Ok(())
}

/// The length of a table if it is an array by the rules of cjson; `None` if it is an object.
fn array_length(table: &Table, meter: &Meter, settings: &JsonSettings) -> Result<Option<i64>> {
    let mut length = 0_i64;
    let mut items = 0_i64;
    for pair in table.pairs::<Value, Value>() {
        meter.spend(1).map_err(Error::external)?;
        let place = match pair?.0 {
            Value::Integer(place) => place,
            Value::Number(place) if place.fract() == 0.0 => place as i64,
            _ => return Ok(None),
        };
        if place < 1 {
            return Ok(None);
        }
        length = length.max(place);
        items += 1;
    }
    let [safe, ratio] = [JsonSetting::SparseSafe, JsonSetting::SparseRatio]
        .map(|setting| (settings.of(setting) as u64).cast_signed());
    if ratio > 0 && length > safe && length > items.saturating_mul(ratio) {
        if settings.of(JsonSetting::SparseConvert) == 1 {
            return Ok(None);
        }
        return Err(Error::runtime(
            "Cannot serialise table: excessively sparse array",
        ));
    }
    Ok((items > 0).then_some(length))
}

fn write_text(text: &[u8], out: &mut Vec<u8>, meter: &Meter) -> Result<()> {
    meter.spend_bytes(text.len()).map_err(Error::external)?;
    if text.len() > meter.memory_max() / 2 {
        return Err(Error::external(meter.out_of_memory()));
    }
    out.push(b'"');
    for &byte in text {
        match byte {
            b'"' | b'\\' | b'/' => out.extend_from_slice(&[b'\\', byte]),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            0x08 => out.extend_from_slice(b"\\b"),
            0x0c => out.extend_from_slice(b"\\f"),
            byte if byte.is_ascii_control() => {
                out.extend_from_slice(format!("\\u{byte:04x}").as_bytes());
            }
            byte => out.push(byte),
        }
    }
    out.push(b'"');
    Ok(())
}

/// Writes a number as `%g` does.
fn write_number(number: f64, out: &mut Vec<u8>, settings: &JsonSettings) -> Result<()> {
    match settings.of(JsonSetting::InvalidNumbers) {
        0 if !number.is_finite() => {
            return Err(Error::runtime(
                "Cannot serialise number: must not be NaN or Inf",
            ));
        }
        2 if !number.is_finite() => out.extend_from_slice(b"null"),
        _ if number.is_nan() => out.extend_from_slice(b"nan"),
        _ => out.extend_from_slice(general(number, settings.of(JsonSetting::Precision)).as_bytes()),
    }
    Ok(())
}

const DEPTH_MAX: usize = 100;
/// The limit of `serde_json`.
const DECODED_DEPTH_MAX: usize = 127;
/// Creating an item costs more than a step of a script.
const STEPS_AN_ITEM: u64 = 4;
/// The cost of `cjson.new`. Its functions also take a little memory outside Lua's, less than they take within.
const STEPS_A_LIBRARY: u64 = 1_000;

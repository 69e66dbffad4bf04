//! The table `cmsgpack`: `MessagePack` for scripts, as `lua-cmsgpack` encodes it.

use std::rc::Rc;

use mlua::{Error, Lua, MultiValue, Result, Table, Value};
use rmp::{Marker, decode, encode};

use super::library::Args;
use super::limit::Ended;
use super::meter::Meter;

pub(super) fn library(lua: &Lua, meter: &Rc<Meter>) -> Result<Table> {
    let library = lua.create_table()?;
    let own = Rc::clone(meter);
    let pack = lua.create_function(move |lua, args: MultiValue| {
        if args.is_empty() {
            return Err(Error::runtime(
                "bad argument #0 to 'pack' (MessagePack pack needs input.)",
            ));
        }
        let mut out = Vec::new();
        for value in &args {
            write(value, 0, &mut out, &own)?;
        }
        lua.create_string(&out)
    })?;
    library.raw_set("pack", pack)?;
    for (name, how_many) in [
        ("unpack", Count::All),
        ("unpack_one", Count::One),
        ("unpack_limit", Count::Some),
    ] {
        let own = Rc::clone(meter);
        let unpack = lua.create_function(move |lua, args: MultiValue| {
            let args = Args::new(lua, &args, name);
            unpack(lua, &args, how_many, &own)
        })?;
        library.raw_set(name, unpack)?;
    }
    Ok(library)
}

/// How many values a function returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Count {
    All,
    /// `unpack_one`: one value, preceded by an offset.
    One,
    /// `unpack_limit`: as many values as requested, preceded by an offset.
    Some,
}

fn write(value: &Value, depth: usize, out: &mut Vec<u8>, meter: &Meter) -> Result<()> {
    meter.spend(STEPS_AN_ITEM).map_err(Error::external)?;
    match value {
        Value::Boolean(is) => encode::write_bool(out, *is)?,
        Value::Integer(number) => drop(encode::write_sint(out, *number).map_err(Error::external)?),
        Value::Number(number) => write_number(*number, out).map_err(Error::external)?,
        Value::String(text) => {
            let text = text.as_bytes();
            meter.spend_bytes(text.len()).map_err(Error::external)?;
            encode::write_str_len(out, as_length(text.len())).map_err(Error::external)?;
            if out.len() + text.len() > meter.memory_max() / 2 {
                return Err(Error::external(meter.out_of_memory()));
            }
            out.extend_from_slice(&text);
        }
        // Deeper tables are left out, as in lua-cmsgpack.
        Value::Table(table) if depth < DEPTH_MAX => write_table(table, depth + 1, out, meter)?,
        _ => encode::write_nil(out)?,
    }
    Ok(())
}

fn write_table(table: &Table, depth: usize, out: &mut Vec<u8>, meter: &Meter) -> Result<()> {
    let mut count = 0;
    let mut length = 0.0_f64;
    let mut is_array = true;
    for pair in table.pairs::<Value, Value>() {
        meter.spend(1).map_err(Error::external)?;
        count += 1;
        match pair?.0 {
            Value::Integer(place) if place > 0 => length = length.max(place as f64),
            Value::Number(place) if place > 0.0 && place.fract() == 0.0 => {
                length = length.max(place);
            }
            _ => is_array = false,
        }
    }
    if is_array && (length - count as f64).abs() < 0.5 {
        encode::write_array_len(out, as_length(count)).map_err(Error::external)?;
        for place in 1..=count {
            write(&table.raw_get(place)?, depth, out, meter)?;
        }
        return Ok(());
    }
    encode::write_map_len(out, as_length(count)).map_err(Error::external)?;
    for pair in table.pairs::<Value, Value>() {
        let (key, value) = pair?;
        write(&key, depth, out, meter)?;
        write(&value, depth, out, meter)?;
    }
    Ok(())
}

/// Lengths are limited by the memory of a script.
fn as_length(length: usize) -> u32 {
    length as u32
}

#[expect(
    clippy::float_cmp,
    reason = "this checks whether the shorter form is exact"
)]
fn write_number(
    number: f64,
    out: &mut Vec<u8>,
) -> std::result::Result<(), encode::ValueWriteError> {
    let whole = number as i64;
    let single = number as f32;
    if whole as f64 == number && whole != i64::MAX {
        encode::write_sint(out, whole).map(drop)
    } else if f64::from(single) == number {
        encode::write_f32(out, single)
    } else {
        encode::write_f64(out, number)
    }
}

fn unpack(lua: &Lua, args: &Args<'_>, how_many: Count, meter: &Meter) -> Result<MultiValue> {
    let text = args.text(0)?;
    let text = text.as_bytes();
    let whole = |place: usize| {
        args.optional(place)
            .map(|number| number.unwrap_or(0.0).trunc())
    };
    let (limit, offset): (f64, f64) = match how_many {
        Count::All => (f64::INFINITY, 0.0),
        Count::One => (1.0, whole(1)?),
        Count::Some => (args.number(1)?.trunc(), whole(2)?),
    };
    if limit < 0.0 || offset < 0.0 {
        return Err(Error::runtime(format!(
            "Invalid request to unpack with offset of {offset} and limit of {}.",
            text.len()
        )));
    }
    let Some(rest) = text.get(offset as usize..) else {
        return Err(Error::runtime(format!(
            "Start offset {offset} greater than input length {}.",
            text.len()
        )));
    };
    let mut reader = Reader { lua, meter, rest };
    let mut values = MultiValue::new();
    let mut count = 0.0;
    while !reader.rest.is_empty() && count < limit {
        if values.len() >= VALUES_MAX {
            return Err(Error::runtime("too many results to unpack"));
        }
        values.push_back(reader.value(0)?);
        count += 1.0;
    }
    if how_many != Count::All {
        let next = match reader.rest.len() {
            0 => -1.0,
            rest => (text.len() - rest) as f64,
        };
        values.push_front(Value::Number(next));
    }
    Ok(values)
}

struct Reader<'a> {
    lua: &'a Lua,
    meter: &'a Meter,
    rest: &'a [u8],
}

impl Reader<'_> {
    fn value(&mut self, depth: usize) -> Result<Value> {
        use Marker as M;
        self.meter.spend(STEPS_AN_ITEM).map_err(Error::external)?;
        let rest = &mut self.rest;
        match M::from_u8(*rest.first().ok_or_else(|| missing(()))?) {
            M::Null => decode::read_nil(rest).map(|()| Value::Nil).map_err(missing),
            M::True | M::False => decode::read_bool(rest).map(Value::Boolean).map_err(missing),
            M::FixPos(_)
            | M::U8
            | M::U16
            | M::U32
            | M::U64
            | M::FixNeg(_)
            | M::I8
            | M::I16
            | M::I32
            | M::I64 => decode::read_int(rest).map(Value::Number).map_err(missing),
            M::F32 => Ok(Value::Number(
                decode::read_f32(rest).map_err(missing)?.into(),
            )),
            M::F64 => decode::read_f64(rest).map(Value::Number).map_err(missing),
            M::FixStr(_) | M::Str8 | M::Str16 | M::Str32 => {
                let length = decode::read_str_len(rest).map_err(missing)?;
                self.text(length as usize)
            }
            M::FixArray(_) | M::Array16 | M::Array32 => {
                let length = decode::read_array_len(rest).map_err(missing)?;
                self.array(length as usize, depth)
            }
            M::FixMap(_) | M::Map16 | M::Map32 => {
                let length = decode::read_map_len(rest).map_err(missing)?;
                self.map(length as usize, depth)
            }
            // lua-cmsgpack knows neither binary strings nor extensions.
            _ => Err(Error::runtime(BAD)),
        }
    }

    fn text(&mut self, length: usize) -> Result<Value> {
        let text = self.rest.split_at_checked(length);
        let (text, rest) = text.ok_or_else(|| Error::runtime(MISSING))?;
        self.rest = rest;
        self.meter.spend_bytes(length).map_err(Error::external)?;
        Ok(Value::String(self.lua.create_string(text)?))
    }

    fn array(&mut self, length: usize, depth: usize) -> Result<Value> {
        let table = self.table(depth)?;
        for place in 1..=length {
            table.raw_set(place, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn map(&mut self, length: usize, depth: usize) -> Result<Value> {
        let table = self.table(depth)?;
        for _ in 0..length {
            let key = self.value(depth + 1)?;
            table.raw_set(key, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn table(&self, depth: usize) -> Result<Table> {
        match depth {
            ..READ_DEPTH_MAX => self.lua.create_table(),
            _ => Err(Error::external(self.meter.end(Ended::Depth))),
        }
    }
}

/// The marker was checked, so only the input can have ended.
fn missing<E>(_: E) -> Error {
    Error::runtime(MISSING)
}

const BAD: &str = "Bad data format in input.";
const MISSING: &str = "Missing bytes in input.";
/// As in lua-cmsgpack.
const DEPTH_MAX: usize = 16;
/// Each level uses the stack of the thread.
const READ_DEPTH_MAX: usize = 100;
/// The maximum number of values that a function returns: Lua's stack has room for this many.
const VALUES_MAX: usize = 7_900;
/// Creating an item costs more than a step of a script.
const STEPS_AN_ITEM: u64 = 4;

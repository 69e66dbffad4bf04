//! The table `cmsgpack`: `MessagePack` for scripts, as `lua-cmsgpack` encodes it.

use std::rc::Rc;

use mlua::{Error, Lua, MultiValue, Result, Table, Value};

use super::library::Args;
use super::limit::Meter;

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
    /// One, behind an offset.
    One,
    /// So many as asked for, behind an offset.
    Some,
}

fn write(value: &Value, depth: usize, out: &mut Vec<u8>, meter: &Meter) -> Result<()> {
    meter.spend(STEPS_AN_ITEM).map_err(Error::external)?;
    match value {
        Value::Boolean(is) => out.push(if *is { 0xc3 } else { 0xc2 }),
        Value::Integer(number) => write_integer(*number, out),
        Value::Number(number) => write_number(*number, out),
        Value::String(text) => {
            let text = text.as_bytes();
            meter.spend_bytes(text.len()).map_err(Error::external)?;
            write_length(
                text.len(),
                0xa0,
                32,
                [Some(0xd9), Some(0xda), Some(0xdb)],
                out,
            );
            if out.len() + text.len() > meter.memory_max() / 2 {
                return Err(Error::external(meter.out_of_memory()));
            }
            out.extend_from_slice(&text);
        }
        // Deeper tables are left out, as in lua-cmsgpack.
        Value::Table(table) if depth < DEPTH_MAX => write_table(table, depth + 1, out, meter)?,
        _ => out.push(0xc0),
    }
    Ok(())
}

fn write_table(table: &Table, depth: usize, out: &mut Vec<u8>, meter: &Meter) -> Result<()> {
    let (mut count, mut length, mut is_array) = (0, 0.0_f64, true);
    for pair in table.pairs::<Value, Value>() {
        meter.spend(1).map_err(Error::external)?;
        count += 1;
        match pair?.0 {
            #[expect(clippy::cast_precision_loss, reason = "a table has less entries")]
            Value::Integer(place) if place > 0 => length = length.max(place as f64),
            Value::Number(place) if place > 0.0 && place.fract() == 0.0 => {
                length = length.max(place);
            }
            _ => is_array = false,
        }
    }
    #[expect(clippy::cast_precision_loss, reason = "a table has less entries")]
    if is_array && (length - count as f64).abs() < 0.5 {
        write_length(count, 0x90, 16, [None, Some(0xdc), Some(0xdd)], out);
        for place in 1..=count {
            write(&table.raw_get(place)?, depth, out, meter)?;
        }
        return Ok(());
    }
    write_length(count, 0x80, 16, [None, Some(0xde), Some(0xdf)], out);
    for pair in table.pairs::<Value, Value>() {
        let (key, value) = pair?;
        write(&key, depth, out, meter)?;
        write(&value, depth, out, meter)?;
    }
    Ok(())
}

/// Writes a length: together with its type if it is short, otherwise behind the type for 8, 16 or 32 bits.
fn write_length(
    length: usize,
    short: u8,
    short_max: u8,
    types: [Option<u8>; 3],
    out: &mut Vec<u8>,
) {
    // Lengths are limited by the memory of a script.
    let length = u32::try_from(length).unwrap_or(u32::MAX);
    match (u8::try_from(length), u16::try_from(length), types) {
        (Ok(length), ..) if length < short_max => out.push(short | length),
        (Ok(length), _, [Some(of_8), ..]) => out.extend([of_8, length]),
        (_, Ok(length), [_, Some(of_16), _]) => {
            out.push(of_16);
            out.extend(length.to_be_bytes());
        }
        (.., [.., of_32]) => {
            out.extend(of_32);
            out.extend(length.to_be_bytes());
        }
    }
}

fn write_integer(number: i64, out: &mut Vec<u8>) {
    let bytes = number.to_be_bytes();
    let (kind, length) = match number {
        -0x20..=0x7f => return out.push(bytes[7]),
        0x80..=0xff => (0xcc, 1),
        0x100..=0xffff => (0xcd, 2),
        0x1_0000..=0xffff_ffff => (0xce, 4),
        0x1_0000_0000.. => (0xcf, 8),
        -0x80..=-0x21 => (0xd0, 1),
        -0x8000..=-0x81 => (0xd1, 2),
        -0x8000_0000..=-0x8001 => (0xd2, 4),
        ..-0x8000_0000 => (0xd3, 8),
    };
    out.push(kind);
    out.extend_from_slice(&bytes[8 - length..]);
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    clippy::float_cmp,
    reason = "this checks whether the shorter form is exact"
)]
fn write_number(number: f64, out: &mut Vec<u8>) {
    let (whole, single) = (number as i64, number as f32);
    if whole as f64 == number && whole != i64::MAX {
        write_integer(whole, out);
    } else if f64::from(single) == number {
        out.push(0xca);
        out.extend(single.to_be_bytes());
    } else {
        out.push(0xcb);
        out.extend(number.to_be_bytes());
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
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "compared with the length of the text"
    )]
    let Some(rest) = text.get(offset as usize..) else {
        return Err(Error::runtime(format!(
            "Start offset {offset} greater than input length {}.",
            text.len()
        )));
    };
    let mut reader = Reader { lua, meter, rest };
    let (mut values, mut count) = (MultiValue::new(), 0.0);
    while !reader.rest.is_empty() && count < limit {
        if values.len() >= VALUES_MAX {
            return Err(Error::runtime("too many results to unpack"));
        }
        values.push_back(reader.value(0)?);
        count += 1.0;
    }
    if how_many != Count::All {
        #[expect(clippy::cast_precision_loss, reason = "limited by memory")]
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
    #[expect(clippy::cast_precision_loss, reason = "numbers in Lua 5.1 are floats")]
    fn value(&mut self, depth: usize) -> Result<Value> {
        self.meter.spend(STEPS_AN_ITEM).map_err(Error::external)?;
        let [kind] = self.take()?;
        Ok(match kind {
            0..=0x7f => Value::Number(f64::from(kind)),
            0xe0.. => Value::Number(f64::from(kind.cast_signed())),
            0x80..=0x8f => self.map(usize::from(kind & 0x0f), depth)?,
            0x90..=0x9f => self.array(usize::from(kind & 0x0f), depth)?,
            0xa0..=0xbf => self.text(usize::from(kind & 0x1f))?,
            0xc0 => Value::Nil,
            0xc2 | 0xc3 => Value::Boolean(kind == 0xc3),
            0xca => Value::Number(f64::from(f32::from_be_bytes(self.take()?))),
            0xcb => Value::Number(f64::from_be_bytes(self.take()?)),
            0xcc => Value::Number(f64::from(u8::from_be_bytes(self.take()?))),
            0xcd => Value::Number(f64::from(u16::from_be_bytes(self.take()?))),
            0xce => Value::Number(f64::from(u32::from_be_bytes(self.take()?))),
            0xcf => Value::Number(u64::from_be_bytes(self.take()?) as f64),
            0xd0 => Value::Number(f64::from(i8::from_be_bytes(self.take()?))),
            0xd1 => Value::Number(f64::from(i16::from_be_bytes(self.take()?))),
            0xd2 => Value::Number(f64::from(i32::from_be_bytes(self.take()?))),
            0xd3 => Value::Number(i64::from_be_bytes(self.take()?) as f64),
            0xd9 => {
                let [length] = self.take()?;
                self.text(usize::from(length))?
            }
            0xda => {
                let length = self.length_16()?;
                self.text(length)?
            }
            0xdb => {
                let length = self.length_32()?;
                self.text(length)?
            }
            0xdc => {
                let length = self.length_16()?;
                self.array(length, depth)?
            }
            0xdd => {
                let length = self.length_32()?;
                self.array(length, depth)?
            }
            0xde => {
                let length = self.length_16()?;
                self.map(length, depth)?
            }
            0xdf => {
                let length = self.length_32()?;
                self.map(length, depth)?
            }
            0xc1 | 0xc4..=0xc9 | 0xd4..=0xd8 => return Err(Error::runtime(BAD)),
        })
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N]> {
        let taken = self.rest.split_first_chunk();
        let (taken, rest) = taken.ok_or_else(|| Error::runtime(MISSING))?;
        self.rest = rest;
        Ok(*taken)
    }

    fn length_16(&mut self) -> Result<usize> {
        Ok(usize::from(u16::from_be_bytes(self.take()?)))
    }

    fn length_32(&mut self) -> Result<usize> {
        Ok(usize::try_from(u32::from_be_bytes(self.take()?)).unwrap_or(usize::MAX))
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
            _ => Err(Error::runtime(BAD)),
        }
    }
}

const BAD: &str = "Bad data format in input.";
const MISSING: &str = "Missing bytes in input.";
/// As in lua-cmsgpack.
const DEPTH_MAX: usize = 16;
/// Each level uses the stack of the thread.
const READ_DEPTH_MAX: usize = 100;
/// Lua's stack has room for so many.
const VALUES_MAX: usize = 7_900;
/// Creating an item costs more than a step of a script.
const STEPS_AN_ITEM: u64 = 4;

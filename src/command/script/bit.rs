//! The table `bit`: operations on numbers of 32 bits, as in `LuaJIT`.

use std::rc::Rc;

use mlua::{Error, Lua, MultiValue, Result, Table};

use super::library::Args;
use super::meter::Meter;

type Of1 = (&'static str, fn(u32) -> u32);
type Of2 = (&'static str, fn(u32, u32) -> u32);

/// The number of bits to shift is taken from the lowest five bits, as in `LuaJIT`.
const SHIFTS: [Of2; 5] = [
    ("lshift", |bits, by| bits << (by & 31)),
    ("rshift", |bits, by| bits >> (by & 31)),
    ("arshift", |bits, by| {
        (bits.cast_signed() >> (by & 31)).cast_unsigned()
    }),
    ("rol", |bits, by| bits.rotate_left(by & 31)),
    ("ror", |bits, by| bits.rotate_right(by & 31)),
];

/// The bitwise operations that take any number of arguments.
const JOINS: [Of2; 3] = [
    ("band", |a, b| a & b),
    ("bor", |a, b| a | b),
    ("bxor", |a, b| a ^ b),
];

const OF_ONE: [Of1; 3] = [
    ("tobit", |bits| bits),
    ("bnot", |bits| !bits),
    ("bswap", u32::swap_bytes),
];

pub(super) fn library(lua: &Lua, meter: &Rc<Meter>) -> Result<Table> {
    let bit = lua.create_table()?;
    for (name, make) in OF_ONE {
        let function = move |lua: &Lua, args: MultiValue| {
            Ok(number(make(bits(&Args::new(lua, &args, name), 0)?)))
        };
        bit.raw_set(name, lua.create_function(function)?)?;
    }
    for (name, make) in SHIFTS {
        let function = move |lua: &Lua, args: MultiValue| {
            let args = Args::new(lua, &args, name);
            Ok(number(make(bits(&args, 0)?, bits(&args, 1)?)))
        };
        bit.raw_set(name, lua.create_function(function)?)?;
    }
    for (name, join) in JOINS {
        let own = Rc::clone(meter);
        let function = move |lua: &Lua, values: MultiValue| {
            let args = Args::new(lua, &values, name);
            own.spend_bytes(values.len() * 16)
                .map_err(Error::external)?;
            let mut all = bits(&args, 0)?;
            for place in 1..values.len() {
                all = join(all, bits(&args, place)?);
            }
            Ok(number(all))
        };
        bit.raw_set(name, lua.create_function(function)?)?;
    }
    let tohex = |lua: &Lua, args: MultiValue| {
        let digits = args.len() > 1;
        let args = Args::new(lua, &args, "tohex");
        let digits = if digits {
            bits(&args, 1)?.cast_signed()
        } else {
            8
        };
        let shown = format!("{:08x}", bits(&args, 0)?);
        let count = digits.unsigned_abs().min(8) as usize;
        let shown = shown.get(8 - count..).unwrap_or_default();
        Ok(match digits {
            ..0 => shown.to_ascii_uppercase(),
            _ => shown.to_owned(),
        })
    };
    bit.raw_set("tohex", lua.create_function(tohex)?)?;
    Ok(bit)
}

/// The lowest 32 bits of an argument, which is rounded to a whole number.
fn bits(args: &Args<'_>, place: usize) -> Result<u32> {
    let number = args.number(place)?.round_ties_even();
    Ok(number.rem_euclid(4_294_967_296.0) as u32)
}

fn number(bits: u32) -> f64 {
    f64::from(bits.cast_signed())
}

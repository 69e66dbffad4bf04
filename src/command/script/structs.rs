//! The table `struct`: numbers and strings in the memory layout of C, as in Redis.

use std::rc::Rc;

use mlua::{Error, Lua, MultiValue, Result, Table, Value};

use super::library::Args;
use super::limit::MEMORY_MAX;
use super::meter::Meter;

pub(super) fn library(lua: &Lua, meter: &Rc<Meter>) -> Result<Table> {
    let library = lua.create_table()?;
    let own = Rc::clone(meter);
    let pack = lua.create_function(move |lua, args: MultiValue| {
        let out = pack(&Args::new(lua, &args, "pack"), &own)?;
        lua.create_string(&out)
    })?;
    library.raw_set("pack", pack)?;
    let own = Rc::clone(meter);
    let unpack = lua.create_function(move |lua, args: MultiValue| {
        unpack(lua, &Args::new(lua, &args, "unpack"), &own)
    })?;
    library.raw_set("unpack", unpack)?;
    let own = Rc::clone(meter);
    let size = lua.create_function(move |lua, args: MultiValue| {
        let args = Args::new(lua, &args, "size");
        let format = args.text(0)?;
        own.spend_bytes(format.as_bytes().len() * 16)
            .map_err(Error::external)?;
        let format = format.as_bytes();
        let mut total = 0_usize;
        let mut format = Format::new(&format, "size");
        while let Some(item) = format.next()? {
            total = total.saturating_add(padding(total, &item));
            match item.letter {
                b's' => return Err(args.wrong(0, "option 's' has no fixed size".to_owned())),
                b'c' if item.size == 0 => {
                    return Err(args.wrong(0, "option 'c0' has no fixed size".to_owned()));
                }
                _ => total = total.saturating_add(item.size),
            }
        }
        Ok(total as f64)
    })?;
    library.raw_set("size", size)?;
    Ok(library)
}

/// One item of a format.
struct Item {
    letter: u8,
    size: usize,
    align: usize,
    is_big_endian: bool,
}

/// Reads a format such as `>I2c0`.
struct Format<'a> {
    /// The name of the function that the format was passed to.
    function: &'static str,
    rest: &'a [u8],
    align: usize,
    is_big_endian: bool,
}

impl<'a> Format<'a> {
    fn new(text: &'a [u8], function: &'static str) -> Self {
        let end = text.iter().position(|byte| *byte == 0);
        Self {
            function,
            rest: &text[..end.unwrap_or(text.len())],
            align: 1,
            is_big_endian: false,
        }
    }

    /// The next item. Options are applied to all items behind them.
    fn next(&mut self) -> Result<Option<Item>> {
        while let Some((&letter, rest)) = self.rest.split_first() {
            self.rest = rest;
            let size = match letter {
                b' ' => continue,
                b'>' | b'<' => {
                    self.is_big_endian = letter == b'>';
                    continue;
                }
                b'!' => {
                    self.align = self.number(ALIGN_MAX)?;
                    if !self.align.is_power_of_two() {
                        let align = self.align;
                        return Err(Error::runtime(format!(
                            "alignment {align} is not a power of 2"
                        )));
                    }
                    continue;
                }
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'f' => 4,
                b'l' | b'L' | b'T' | b'd' => 8,
                b's' => 0,
                b'c' => self.number(1)?,
                b'i' | b'I' => match self.number(4)? {
                    size @ 0..=INTEGER_BYTES_MAX => size,
                    size => {
                        return Err(Error::runtime(format!(
                            "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
                        )));
                    }
                },
                _ => {
                    return Err(Error::runtime(format!(
                        "bad argument #1 to '{}' (invalid format option '{}')",
                        self.function,
                        char::from(letter)
                    )));
                }
            };
            return Ok(Some(Item {
                letter,
                size,
                align: self.align,
                is_big_endian: self.is_big_endian,
            }));
        }
        Ok(None)
    }

    fn number(&mut self, other: usize) -> Result<usize> {
        let digits = self.rest.iter().take_while(|byte| byte.is_ascii_digit());
        let (digits, rest) = self.rest.split_at(digits.count());
        self.rest = rest;
        let number = std::str::from_utf8(digits).ok();
        match number {
            None | Some("") => Ok(other),
            Some(digits) => {
                let number = digits.parse().ok();
                let number = number.filter(|number| *number <= MEMORY_MAX);
                number.ok_or_else(|| Error::runtime("integral size overflow"))
            }
        }
    }
}

/// How many bytes must come before an item.
const fn padding(at: usize, item: &Item) -> usize {
    if item.size == 0 || item.letter == b'c' {
        return 0;
    }
    let size = if item.size > item.align {
        item.align
    } else {
        item.size
    };
    size.wrapping_sub(at & (size - 1)) & (size - 1)
}

fn pack(args: &Args<'_>, meter: &Meter) -> Result<Vec<u8>> {
    let text = args.text(0)?;
    let text = text.as_bytes();
    meter
        .spend_bytes(text.len() * 16)
        .map_err(Error::external)?;
    let mut format = Format::new(&text, "pack");
    let mut out = Vec::new();
    let mut place = 0;
    while let Some(item) = format.next()? {
        meter.spend(STEPS_AN_ITEM).map_err(Error::external)?;
        out.resize(out.len() + padding(out.len(), &item), 0);
        let begin = out.len();
        if item.letter == b'x' {
            out.push(0);
            continue;
        }
        place += 1;
        match item.letter {
            b'c' | b's' => {
                let text = args.text(place)?;
                let text = text.as_bytes();
                let size = if item.size == 0 {
                    text.len()
                } else {
                    item.size
                };
                let part = text.get(..size);
                let part =
                    part.ok_or_else(|| args.wrong(place + 1, "string too short".to_owned()))?;
                meter.spend_bytes(size).map_err(Error::external)?;
                if begin + size > meter.memory_max() / 2 {
                    return Err(Error::external(meter.out_of_memory()));
                }
                out.extend_from_slice(part);
                if item.letter == b's' {
                    out.push(0);
                }
                continue;
            }
            b'f' => out.extend((args.number(place)? as f32).to_le_bytes()),
            b'd' => out.extend(args.number(place)?.to_le_bytes()),
            _ => out.extend_from_slice(&integer(args.number(place)?).to_le_bytes()[..item.size]),
        }
        if item.is_big_endian {
            out[begin..].reverse();
        }
    }
    Ok(out)
}

/// A number as C converts it to 64 bits.
fn integer(number: f64) -> u64 {
    match number < 0.0 {
        true => (number as i64).cast_unsigned(),
        false => number as u64,
    }
}

fn unpack(lua: &Lua, args: &Args<'_>, meter: &Meter) -> Result<MultiValue> {
    let text = args.text(0)?;
    let data = args.text(1)?;
    let text = text.as_bytes();
    let data = data.as_bytes();
    meter
        .spend_bytes(text.len() * 16)
        .map_err(Error::external)?;
    let at = args.optional(2)?.unwrap_or(1.0).trunc();
    if at < 1.0 {
        return Err(args.wrong(2, "offset must be 1 or greater".to_owned()));
    }
    let mut at = at as usize - 1;
    let mut format = Format::new(&text, "unpack");
    let mut values = MultiValue::new();
    while let Some(item) = format.next()? {
        at = at.saturating_add(padding(at, &item));
        let rest = data.get(at..).filter(|rest| rest.len() >= item.size);
        let rest = rest.ok_or_else(|| args.wrong(1, "data string too short".to_owned()))?;
        meter.spend(STEPS_AN_ITEM).map_err(Error::external)?;
        let mut size = item.size;
        let value = match item.letter {
            b'x' => None,
            b's' => {
                let end = rest.iter().position(|byte| *byte == 0);
                let end = end.ok_or_else(|| Error::runtime("unfinished string in data"))?;
                size = end + 1;
                Some(&rest[..end])
            }
            b'c' => {
                if size == 0 {
                    let length = values.pop_back().and_then(|value| value.as_number());
                    let length = length
                        .ok_or_else(|| Error::runtime("format 'c0' needs a previous size"))?;
                    size = usize::try_from(integer(length)).unwrap_or(usize::MAX);
                }
                let part = rest.get(..size);
                Some(part.ok_or_else(|| args.wrong(1, "data string too short".to_owned()))?)
            }
            _ => {
                let number = read_number(&rest[..size], &item);
                values.push_back(Value::Number(number));
                None
            }
        };
        if let Some(part) = value {
            meter.spend_bytes(part.len()).map_err(Error::external)?;
            values.push_back(Value::String(lua.create_string(part)?));
        }
        if values.len() >= VALUES_MAX {
            return Err(Error::runtime("too many results"));
        }
        at += size;
    }
    values.push_back(Value::Number((at + 1) as f64));
    Ok(values)
}

fn read_number(bytes: &[u8], item: &Item) -> f64 {
    let mut little = [0; 8];
    little[..bytes.len()].copy_from_slice(bytes);
    if item.is_big_endian {
        little[..bytes.len()].reverse();
    }
    let number = u64::from_le_bytes(little);
    match item.letter {
        b'd' => f64::from_bits(number),
        b'f' => f64::from(f32::from_le_bytes([
            little[0], little[1], little[2], little[3],
        ])),
        letter if letter.is_ascii_lowercase() && !bytes.is_empty() => {
            let unused = 64 - 8 * bytes.len();
            ((number << unused).cast_signed() >> unused) as f64
        }
        _ => number as f64,
    }
}

const INTEGER_BYTES_MAX: usize = 8;
const ALIGN_MAX: usize = 8;
/// The maximum number of values that a function returns: Lua's stack has room for this many.
const VALUES_MAX: usize = 7_900;
/// Creating an item costs more than a step of a script.
const STEPS_AN_ITEM: u64 = 4;

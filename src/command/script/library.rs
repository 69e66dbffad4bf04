//! Replacements for functions of Lua's libraries that could run for long. Their work is counted by
//! the [`Meter`].

use std::ops::Range;
use std::rc::Rc;

use mlua::{Error, Lua, LuaString, MultiValue, Result, Value};

use super::meter::Meter;
use super::pattern::{Capture, Matcher, PatternError, is_plain};

/// Installs the functions.
pub(super) fn install(lua: &Lua, meter: &Rc<Meter>) -> Result<()> {
    let string: mlua::Table = lua.globals().raw_get("string")?;
    string.raw_remove("dump")?;
    string.raw_remove("gfind")?;
    for (name, is_find) in [("find", true), ("match", false)] {
        let meter = Rc::clone(meter);
        let find = move |lua: &Lua, args: MultiValue| {
            let args = Args::new(lua, &args, name);
            find(lua, &args, is_find, &meter)
        };
        string.raw_set(name, lua.create_function(find)?)?;
    }
    let own = Rc::clone(meter);
    let gsub = move |lua: &Lua, args: MultiValue| {
        let args = Args::new(lua, &args, "gsub");
        let text = args.text(0)?;
        let pattern = args.text(1)?;
        let times = args.optional(3)?;
        let by = args
            .text(2)
            .map_err(|_| args.wrong(2, "string/function/table expected".to_owned()))?;
        gsub(lua, text, pattern, by, times, &own)
    };
    string.raw_set("gsub", lua.create_function(gsub)?)?;
    let own = Rc::clone(meter);
    let step = lua.create_function(
        move |lua, (text, pattern, from): (LuaString, LuaString, usize)| {
            gsub_step(lua, &text, &pattern, from, &own)
        },
    )?;
    lua.globals().raw_set("__gsub_step", step)?;
    let own = Rc::clone(meter);
    let step = lua.create_function(
        move |lua, (text, pattern, from): (LuaString, LuaString, usize)| {
            gmatch_step(lua, &text, &pattern, from, &own)
        },
    )?;
    lua.globals().raw_set("__gmatch_step", step)?;
    let own = Rc::clone(meter);
    let rep = lua.create_function(move |lua, args: MultiValue| {
        let args = Args::new(lua, &args, "rep");
        rep(lua, &args.text(0)?, args.number(1)?, &own)
    })?;
    string.raw_set("rep", rep)?;
    for (name, make) in BYTEWISE {
        let own = Rc::clone(meter);
        let function = lua.create_function(move |lua, args: MultiValue| {
            let text = Args::new(lua, &args, name).text(0)?;
            let text = text.as_bytes();
            own.spend_bytes(text.len() * 8).map_err(Error::external)?;
            lua.create_string(make(&text))
        })?;
        string.raw_set(name, function)?;
    }
    let own = Rc::clone(meter);
    let spend = lua.create_function(move |_, bytes: f64| {
        own.spend_bytes(index(bytes)).map_err(Error::external)?;
        own.check().map_err(Error::external)
    })?;
    lua.globals().raw_set("__spend", spend)?;
    random(lua, meter)
}

/// The arguments of a function, checked and converted as in Lua. Contains the function's name for
/// errors.
pub(super) struct Args<'a>(&'a MultiValue, &'a Lua, &'static str);

impl<'a> Args<'a> {
    pub(super) const fn new(lua: &'a Lua, args: &'a MultiValue, name: &'static str) -> Self {
        Self(args, lua, name)
    }

    fn value(&self, place: usize) -> Value {
        self.0.get(place).cloned().unwrap_or(Value::Nil)
    }

    /// A string, or a number converted to one.
    pub(super) fn text(&self, place: usize) -> Result<LuaString> {
        let text = self.1.coerce_string(self.value(place))?;
        text.ok_or_else(|| self.other(place, "string"))
    }

    /// A number, or a string that contains one.
    pub(super) fn number(&self, place: usize) -> Result<f64> {
        let number = self.1.coerce_number(self.value(place))?;
        number.ok_or_else(|| self.other(place, "number"))
    }

    pub(super) fn optional(&self, place: usize) -> Result<Option<f64>> {
        match self.value(place) {
            Value::Nil => Ok(None),
            _ => self.number(place).map(Some),
        }
    }

    fn is(&self, place: usize) -> bool {
        !matches!(self.value(place), Value::Nil | Value::Boolean(false))
    }

    fn other(&self, place: usize, wanted: &str) -> Error {
        let got = self.0.get(place).map_or("no value", type_name);
        self.wrong(place, format!("{wanted} expected, got {got}"))
    }

    pub(super) fn wrong(&self, place: usize, why: String) -> Error {
        let name = self.2;
        Error::runtime(format!("bad argument #{} to '{name}' ({why})", place + 1))
    }
}

/// The type of a value, as Lua names it.
pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) | Value::Number(_) => "number",
        Value::LightUserData(_) | Value::Error(_) => "userdata",
        other => other.type_name(),
    }
}

type Bytewise = (&'static str, fn(&[u8]) -> Vec<u8>);

const BYTEWISE: [Bytewise; 3] = [
    ("lower", |text| text.to_ascii_lowercase()),
    ("upper", |text| text.to_ascii_uppercase()),
    ("reverse", |text| text.iter().rev().copied().collect()),
];

/// `math.random` and `math.randomseed`. A seed gives the same numbers as in Redis.
fn random(lua: &Lua, meter: &Rc<Meter>) -> Result<()> {
    let math: mlua::Table = lua.globals().raw_get("math")?;
    let own = Rc::clone(meter);
    let meter = Rc::clone(meter);
    let random = lua.create_function(move |lua, args: MultiValue| {
        let args = Args::new(lua, &args, "random");
        if args.0.len() > 2 {
            return Err(Error::runtime("wrong number of arguments"));
        }
        let (low, high) = match args.0.len() {
            0 => (None, None),
            1 => (Some(args.number(0)?), None),
            _ => (Some(args.number(0)?), Some(args.number(1)?)),
        };
        let next = own
            .random
            .get()
            .wrapping_mul(0x5_DEEC_E66D)
            .wrapping_add(0xB)
            & ((1 << 48) - 1);
        own.random.set(next);
        let part = ((next >> 17) % RANDOM_MAX) as f64 / RANDOM_MAX as f64;
        let (low, high) = match (low.map(f64::trunc), high.map(f64::trunc)) {
            (None, _) => return Ok(part),
            (Some(high), None) => (1.0, high),
            (Some(low), Some(high)) => (low, high),
        };
        if low > high {
            let place = usize::from(args.0.len() == 2);
            return Err(args.wrong(place, "interval is empty".to_owned()));
        }
        Ok((part * (high - low + 1.0)).floor() + low)
    })?;
    math.raw_set("random", random)?;
    let randomseed = lua.create_function(move |lua, args: MultiValue| {
        let with = Args::new(lua, &args, "randomseed").number(0)?;
        meter.random.set(seeded(with as i64));
        Ok(())
    })?;
    math.raw_set("randomseed", randomseed)
}

const fn seeded(with: i64) -> u64 {
    (with.cast_unsigned() & 0xFFFF_FFFF) << 16 | 0x330E
}

const RANDOM_MAX: u64 = 0x7FFF_FFFF;

/// Converts a number to a length or an index; negative numbers become zero.
const fn index(number: f64) -> usize {
    number as usize
}

/// Converts a start position of Lua to an index from zero, in a string of this length.
fn start(at: Option<f64>, length: usize) -> usize {
    match at.map_or(1.0, f64::trunc) {
        at if at > 0.0 => index(at - 1.0).min(length),
        at if at < 0.0 => length.saturating_sub(index(-at)),
        _ => 0,
    }
}

fn broken(error: PatternError) -> Error {
    match error {
        PatternError::Malformed(text) => Error::runtime(text),
        PatternError::Ended(ended) => Error::external(ended),
    }
}

fn find(lua: &Lua, args: &Args<'_>, is_find: bool, meter: &Meter) -> Result<MultiValue> {
    let text = args.text(0)?;
    let pattern = args.text(1)?;
    let at = args.optional(2)?;
    let is_text = args.is(3);
    let text = text.as_bytes();
    let pattern = pattern.as_bytes();
    meter.spend_bytes(pattern.len()).map_err(Error::external)?;
    let from = start(at, text.len());
    let mut found = MultiValue::new();
    if is_find && (is_text || is_plain(&pattern)) {
        meter.spend_bytes(text.len()).map_err(Error::external)?;
        match memchr::memmem::find(&text[from..], &pattern) {
            Some(at) => {
                found.push_back(number(from + at + 1));
                found.push_back(number(from + at + pattern.len()));
            }
            None => found.push_back(Value::Nil),
        }
        return Ok(found);
    }
    let mut matcher = Matcher::new(&text, &pattern, meter).anchored();
    let Some(all) = matcher.search(from).map_err(broken)? else {
        found.push_back(Value::Nil);
        return Ok(found);
    };
    let captures = if is_find {
        found.push_back(number(all.start + 1));
        found.push_back(number(all.end));
        matcher.level()
    } else {
        matcher.level().max(1)
    };
    for index in 0..captures {
        found.push_back(captured(lua, &text, &matcher, index, &all)?);
    }
    Ok(found)
}

const fn number(number: usize) -> Value {
    Value::Number(number as f64)
}

fn captured(
    lua: &Lua,
    text: &[u8],
    matcher: &Matcher<'_>,
    index: usize,
    all: &Range<usize>,
) -> Result<Value> {
    Ok(match matcher.capture(index, all).map_err(broken)? {
        Capture::Place(place) => number(place),
        Capture::Part(start, end) => Value::String(lua.create_string(&text[start..end])?),
    })
}

/// Finds the next match. Returns the position to continue at, then the captures.
fn gmatch_step(
    lua: &Lua,
    text: &LuaString,
    pattern: &LuaString,
    from: usize,
    meter: &Meter,
) -> Result<MultiValue> {
    let text = text.as_bytes();
    let pattern = pattern.as_bytes();
    meter.spend_bytes(pattern.len()).map_err(Error::external)?;
    let mut matcher = Matcher::new(&text, &pattern, meter);
    let mut found = MultiValue::new();
    let Some(all) = matcher.search(from).map_err(broken)? else {
        return Ok(found);
    };
    found.push_back(number(if all.is_empty() { all.end + 1 } else { all.end }));
    for index in 0..matcher.level().max(1) {
        found.push_back(captured(lua, &text, &matcher, index, &all)?);
    }
    Ok(found)
}

/// Finds the next match. Returns its start and end, then the captures.
///
/// The replacement function is called by the prelude and not from here: nested calls from Rust could overflow the
/// stack of the thread.
fn gsub_step(
    lua: &Lua,
    text: &LuaString,
    pattern: &LuaString,
    from: usize,
    meter: &Meter,
) -> Result<MultiValue> {
    let text = text.as_bytes();
    let pattern = pattern.as_bytes();
    meter.spend_bytes(pattern.len()).map_err(Error::external)?;
    let mut matcher = Matcher::new(&text, &pattern, meter).anchored();
    let mut found = MultiValue::new();
    let Some(all) = matcher.search(from).map_err(broken)? else {
        return Ok(found);
    };
    found.push_back(number(all.start));
    found.push_back(number(all.end));
    for index in 0..matcher.level().max(1) {
        found.push_back(captured(lua, &text, &matcher, index, &all)?);
    }
    Ok(found)
}

/// `string.gsub` with a string as replacement.
fn gsub(
    lua: &Lua,
    text: LuaString,
    pattern: LuaString,
    by: LuaString,
    times: Option<f64>,
    meter: &Meter,
) -> Result<(LuaString, f64)> {
    let by = by.as_bytes();
    let text = text.as_bytes();
    let pattern = pattern.as_bytes();
    meter.spend_bytes(pattern.len()).map_err(Error::external)?;
    let mut matcher = Matcher::new(&text, &pattern, meter).anchored();
    let mut out = Vec::new();
    let mut count = 0.0;
    let mut at = 0;
    let times = times.map_or(f64::INFINITY, f64::trunc);
    while count < times {
        let end = matcher.match_at(at).map_err(broken)?;
        let before = out.len();
        if let Some(end) = end {
            count += 1.0;
            replace_by(&mut out, &text, &matcher, &(at..end), &by, meter)?;
        }
        match end {
            Some(end) if end > at => at = end,
            _ if at < text.len() => {
                out.push(text[at]);
                at += 1;
            }
            _ => break,
        }
        meter
            .spend_bytes(out.len() - before)
            .map_err(Error::external)?;
        fits(&out, meter)?;
        if matcher.is_anchored() {
            break;
        }
    }
    out.extend_from_slice(&text[at.min(text.len())..]);
    fits(&out, meter)?;
    Ok((lua.create_string(&out)?, count))
}

/// Limits data that is outside of Lua's memory.
fn fits(out: &[u8], meter: &Meter) -> Result<()> {
    if out.len() > meter.memory_max() {
        return Err(Error::external(meter.out_of_memory()));
    }
    Ok(())
}

fn replace_by(
    out: &mut Vec<u8>,
    text: &[u8],
    matcher: &Matcher<'_>,
    all: &Range<usize>,
    by: &[u8],
    meter: &Meter,
) -> Result<()> {
    let mut bytes = by.iter();
    while let Some(&byte) = bytes.next() {
        if byte != b'%' {
            out.push(byte);
            continue;
        }
        match bytes.next().copied().unwrap_or(0) {
            b'0' => out.extend_from_slice(&text[all.clone()]),
            digit if digit.is_ascii_digit() => {
                match matcher
                    .capture(usize::from(digit - b'1'), all)
                    .map_err(broken)?
                {
                    Capture::Place(place) => out.extend_from_slice(place.to_string().as_bytes()),
                    Capture::Part(start, end) => out.extend_from_slice(&text[start..end]),
                }
            }
            other => out.push(other),
        }
        fits(out, meter)?;
    }
    Ok(())
}

fn rep(lua: &Lua, text: &LuaString, times: f64, meter: &Meter) -> Result<LuaString> {
    let text = text.as_bytes();
    let times = if text.is_empty() { 0 } else { index(times) };
    let bytes = text.len().saturating_mul(times);
    if bytes > meter.memory_max() {
        return Err(Error::external(meter.out_of_memory()));
    }
    meter.spend_bytes(bytes).map_err(Error::external)?;
    lua.create_string(text.repeat(times))
}

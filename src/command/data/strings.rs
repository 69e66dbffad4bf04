//! Commands on strings.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::Range;

use super::expiry::{ExpiryOption, Unit};
use super::keys::Condition;
use crate::Known;
use crate::facts::{Events, Input, Returns, Touched, UpdateFacts};
use crate::number::{NO_FLOAT, Sum, add as add_numbers};
use crate::{
    Call, CommandError, Context, DataCommand, ExpiryArg, KeyEvent, MetadataQuery, Pairs, PlainSet,
    Reply, State,
};
use quorate_core::model::{Millis, check_key_name};
use quorate_core::resp::integer;

/// An operation on a string.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StringUpdate {
    /// `GET`
    #[serde(rename = "g")]
    Get,
    /// `MGET` with the same key this many times
    #[serde(rename = "m")]
    GetTimes(usize),
    /// `GETRANGE`, `SUBSTR`. Both ends are included. Negative ones count from the end of the
    /// string.
    #[serde(rename = "r")]
    Range(i64, i64),
    /// `SET`, `SETNX`, `GETSET`: the form that nodes send, and that scripts and transactions evaluate.
    #[serde(rename = "s")]
    Set(SetIf),
    /// `GETDEL`
    #[serde(rename = "d")]
    GetDelete,
    /// `GETEX` with an option
    #[serde(rename = "e")]
    GetExpire(NewExpiry),
    /// `GETEX` with an invalid expiry. The error is returned only if there is a value.
    #[serde(rename = "w")]
    GetExpireWrong(String),
    /// `INCR`, `DECR`, `INCRBY`, `DECRBY`
    #[serde(rename = "i")]
    Add(i64),
    /// `INCRBYFLOAT`
    #[serde(rename = "f")]
    AddDecimal(Bytes),
    /// `APPEND`
    #[serde(rename = "a")]
    Append(Bytes),
    /// `SETRANGE`: the offset and the new bytes.
    #[serde(rename = "o")]
    SetRange(u64, Bytes),
}

/// A write of a string that may depend on the current value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetIf {
    /// The value.
    pub value: Bytes,
    /// When the value expires.
    pub expiry: NewExpiry,
    /// The condition for the write.
    pub condition: Condition,
    /// The form of the reply.
    pub reply: SetReply,
}

/// The expiry of a new value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewExpiry {
    /// Never.
    #[serde(rename = "n")]
    Never,
    /// The value keeps the expiry of the previous value.
    #[serde(rename = "k")]
    Keep,
    /// At this time.
    #[serde(rename = "t")]
    At(ExpiryArg),
}

/// The reply to a write of a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetReply {
    /// `OK`, or nil if the condition is not met.
    #[serde(rename = "o")]
    Ok,
    /// 1, or 0 if the condition is not met.
    #[serde(rename = "n")]
    Number,
    /// The previous value.
    #[serde(rename = "b")]
    Before,
}

impl SetIf {
    /// An unconditional write.
    pub fn plain(value: Bytes, expiry: Option<ExpiryArg>) -> Self {
        Self {
            value,
            expiry: expiry.map_or(NewExpiry::Never, NewExpiry::At),
            condition: Condition::Always,
            reply: SetReply::Ok,
        }
    }

    #[inline(always)]
    const fn facts(&self) -> UpdateFacts<'static> {
        let bytes = self.value.len() + self.condition.bytes();
        let is_unconditional = matches!(self.condition, Condition::Always);
        let facts = UpdateFacts {
            always_writes: is_unconditional,
            ..UpdateFacts::producer(bytes, self.expiry.write_events())
        };
        match (self.reply, self.expiry) {
            (SetReply::Before, _) => returning_value(facts),
            _ if self.condition.compares() => facts,
            (SetReply::Ok, NewExpiry::Never | NewExpiry::At(_)) if is_unconditional => {
                facts.depending_on(Input::Existence)
            }
            (SetReply::Ok | SetReply::Number, _) => facts.depending_on(Input::Metadata),
        }
    }

    fn apply(&self, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
        let before = if self.reply == SetReply::Before {
            state.string()?
        } else {
            None
        };
        let is_met = self.condition.is_met_by(state)?;
        if is_met {
            let expires_at = self.expiry.moment(state.known(), context);
            state.write(&self.value, expires_at, context)?;
        }
        Ok(match self.reply {
            SetReply::Before => before.into(),
            SetReply::Number => Reply::from(is_met),
            SetReply::Ok if is_met => Reply::Ok,
            SetReply::Ok => Reply::Nil,
        })
    }
}

impl NewExpiry {
    /// The events of writing a string with this expiry.
    pub(crate) const fn write_events(self) -> &'static [KeyEvent] {
        match self {
            Self::At(_) => &[KeyEvent::Set, KeyEvent::Expire],
            Self::Never | Self::Keep => &[KeyEvent::Set],
        }
    }

    fn moment(self, before: Option<Known>, context: Context<'_>) -> Option<Millis> {
        match self {
            Self::Never => None,
            Self::Keep => before.and_then(|before| before.expires_at),
            Self::At(expiry) => Some(expiry.moment(context.now, context.lead)),
        }
    }
}

impl StringUpdate {
    #[inline(always)]
    pub(crate) const fn facts(&self) -> UpdateFacts<'_> {
        use {KeyEvent as E, UpdateFacts as F};
        match self {
            Self::Get => F::read(0).touching(Touched::All),
            Self::GetTimes(times) => F::read(0).touching(Touched::All).with_misses(*times),
            Self::Range(start, end) => F::read(0).touching(Touched::Bytes(*start, *end)),
            Self::Set(set) => set.facts(),
            Self::GetDelete => returning_value(F::consumer(0, &[E::Del])),
            Self::GetExpire(NewExpiry::At(_)) => {
                returning_value(F::consumer(0, &[]).causing(Events::ExpireOr(&[E::Del])))
            }
            Self::GetExpire(NewExpiry::Never | NewExpiry::Keep) => {
                returning_value(F::consumer(0, &[E::Persist]))
            }
            Self::GetExpireWrong(error) => F::consumer(error.len(), &[]).with_misses(1),
            Self::Add(_) => F::producer(0, &[E::IncrBy]).always_writing(),
            Self::AddDecimal(by) => F::producer(by.len(), &[E::IncrByFloat]),
            Self::Append(more) => F::producer(more.len(), &[E::Append]).appending(),
            Self::SetRange(offset, part) => {
                F::producer(part.len(), &[E::SetRange]).touching(Touched::GapBefore(*offset))
            }
        }
    }

    pub(crate) fn apply(&self, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
        match self {
            Self::Get => Ok(state.string()?.into()),
            Self::GetTimes(times) => {
                // `MGET` returns nil for values of other types, as in Redis.
                let value = state.string().unwrap_or_default();
                Ok(context.array_for(0..*times, |_| value.clone().into()))
            }
            Self::Range(start, end) => {
                let value = state.paged()?.unwrap_or_default();
                Ok(Reply::Bulk(value.slice(byte_range(
                    value.len(),
                    *start,
                    *end,
                ))))
            }
            Self::Set(set) => set.apply(state, context),
            Self::GetDelete => {
                let value = state.string()?;
                if value.is_some() {
                    state.set(None);
                }
                Ok(value.into())
            }
            Self::GetExpire(expiry) => {
                let value = state.string()?;
                if let Some(held) = state.known() {
                    let expires_at = expiry.moment(Some(held), context);
                    if held.expires_at != expires_at || matches!(expiry, NewExpiry::At(_)) {
                        state.expire(expires_at, context.now);
                    }
                }
                Ok(value.into())
            }
            Self::GetExpireWrong(error) => match state.paged()? {
                Some(_) => Err(Reply::Error(error.clone())),
                None => Ok(Reply::Nil),
            },
            Self::Add(by) => {
                let value = state.string_up_to(NUMBER_BYTES_MAX)?;
                let number = value.map_or(Some(0), |value| integer(&value));
                let number = number.ok_or_else(|| Reply::error(NO_INTEGER))?;
                let sum = number.checked_add(*by);
                let sum = sum.ok_or_else(|| Reply::error(OVERFLOW))?;
                state.rewrite(sum.to_string().as_bytes(), context)?;
                Ok(Reply::Integer(sum))
            }
            Self::AddDecimal(by) => {
                let value = state.string_up_to(NUMBER_BYTES_MAX)?;
                let sum = match add_numbers(value.as_deref().unwrap_or(b"0"), by) {
                    Sum::Is(sum) => sum,
                    Sum::NoNumber => return Err(Reply::error(NO_FLOAT)),
                    Sum::Infinite => return Err(Reply::error(INFINITE)),
                };
                state.rewrite(sum.as_bytes(), context)?;
                Ok(Reply::bulk(sum.as_bytes()))
            }
            Self::Append(more) => {
                let start = state.paged()?.map_or_default(|held| held.len());
                state.write_at(start, more, context).map(Reply::integer)
            }
            Self::SetRange(offset, part) => set_part(state, *offset, part, context),
        }
    }
}

/// The properties of a write that also does what `GET` does.
#[inline(always)]
const fn returning_value(write: UpdateFacts<'_>) -> UpdateFacts<'_> {
    write
        .touching(Touched::All)
        .returning(Returns::Part)
        .with_misses(1)
}

fn set_part(
    state: &mut State,
    offset: u64,
    part: &[u8],
    context: Context<'_>,
) -> Result<Reply, Reply> {
    if part.is_empty() {
        return Ok(Reply::integer(
            state.paged()?.map_or_default(|held| held.len()),
        ));
    }
    state
        .write_at(usize::try_from(offset).unwrap_or(usize::MAX), part, context)
        .map(Reply::integer)
}

/// The bytes from `start` to `end`, both included, with the rules of Redis for negative and too
/// large positions.
pub(crate) fn byte_range(length: usize, start: i64, end: i64) -> Range<usize> {
    bounds(length, start, end).map_or(0..0, |(first, last)| first..last + 1)
}

/// Converts a range to the first and last index in a sequence of this length; `None` if it is
/// empty.
pub(super) fn bounds(length: usize, start: i64, end: i64) -> Option<(usize, usize)> {
    if start < 0 && end < 0 && start > end {
        return None;
    }
    let length = i64::try_from(length).ok()?;
    let place = |at: i64| match at {
        ..0 => length.saturating_add(at).max(0),
        at => at,
    };
    let first = place(start);
    let last = place(end).min(length - 1);
    if first > last {
        return None;
    }
    Some((usize::try_from(first).ok()?, usize::try_from(last).ok()?))
}

/// `GET key`
pub(crate) fn get(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let key = call.key(1)?;
    Ok(DataCommand::Get { key })
}

/// `SET key value [NX | XX | IFEQ value | IFNE value] [GET] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`
pub(crate) fn set(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let mut expiry = None;
    let mut keeps = false;
    let mut reply = SetReply::Ok;
    let mut condition = Condition::Always;
    let mut place = 3;
    while place < call.len() {
        let compared = || match place + 1 < call.len() {
            true => Ok(call.bytes(place + 1)),
            false => Err(CommandError::Syntax),
        };
        let new = match call.upper(place).as_slice() {
            b"NX" => Condition::Absent,
            b"XX" => Condition::Present,
            b"IFEQ" => Condition::Equal(compared()?),
            b"IFNE" => Condition::NotEqual(compared()?),
            b"GET" => {
                reply = SetReply::Before;
                place += 1;
                continue;
            }
            b"KEEPTTL" if expiry.is_none() => {
                keeps = true;
                place += 1;
                continue;
            }
            _ if keeps => return Err(CommandError::Syntax),
            _ => {
                expiry = Some(ExpiryOption::at(place, call, expiry)?);
                place += 2;
                continue;
            }
        };
        place += if new.compares() { 2 } else { 1 };
        if condition != Condition::Always && condition != new {
            return Err(CommandError::Syntax);
        }
        condition = new;
    }
    let expiry = expiry.map(|expiry| expiry.read("set")).transpose()?;
    if condition == Condition::Always && reply == SetReply::Ok && !keeps {
        let key = call.key(1)?;
        let value = call.word(2);
        return Ok(DataCommand::Set {
            key,
            set: PlainSet { value, expiry },
        });
    }
    let expiry = match expiry {
        _ if keeps => NewExpiry::Keep,
        Some(expiry) => NewExpiry::At(expiry),
        None => NewExpiry::Never,
    };
    call.update(StringUpdate::Set(SetIf {
        value: call.bytes(2),
        expiry,
        condition,
        reply,
    }))
}

/// `SETEX key time value`, `PSETEX`
pub(crate) fn set_for<'a>(call: Call<'a>, unit: Unit) -> Result<DataCommand<'a>, CommandError> {
    let expiry = Some(unit.read_positive(call.word(2), call.kind.name())?);
    let key = call.key(1)?;
    let value = call.word(3);
    Ok(DataCommand::Set {
        key,
        set: PlainSet { value, expiry },
    })
}

/// `MGET key...`
pub(crate) fn get_many(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let keys = call.keys()?;
    Ok(DataCommand::MGet { keys })
}

/// `MSET key value...`
pub(crate) fn set_many(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let pairs = call.args.from(1);
    if !pairs.len().is_multiple_of(2) {
        return Err(call.unpaired());
    }
    pairs.iter().step_by(2).try_for_each(check_key_name)?;
    let pairs = Pairs(pairs);
    Ok(DataCommand::MSet { pairs })
}

/// `SETNX key value`
pub(crate) fn set_absent(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(StringUpdate::Set(SetIf {
        condition: Condition::Absent,
        reply: SetReply::Number,
        ..SetIf::plain(call.bytes(2), None)
    }))
}

/// `GETSET key value`
pub(crate) fn get_set(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(StringUpdate::Set(SetIf {
        reply: SetReply::Before,
        ..SetIf::plain(call.bytes(2), None)
    }))
}

/// `GETDEL key`
pub(crate) fn get_delete(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(StringUpdate::GetDelete)
}

/// `GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]`
pub(crate) fn get_expire(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let mut expiry = None;
    let mut persists = false;
    let mut place = 2;
    while place < call.len() {
        if call.upper(place) == b"PERSIST" && expiry.is_none() {
            persists = true;
            place += 1;
        } else if persists {
            return Err(CommandError::Syntax);
        } else {
            expiry = Some(ExpiryOption::at(place, call, expiry)?);
            place += 2;
        }
    }
    let update = match expiry.map(|expiry| expiry.read("getex")) {
        Some(Ok(at)) => StringUpdate::GetExpire(NewExpiry::At(at)),
        Some(Err(error)) => StringUpdate::GetExpireWrong(error.to_string()),
        None if persists => StringUpdate::GetExpire(NewExpiry::Never),
        None => return get(call),
    };
    call.update(update)
}

/// `STRLEN key`
pub(crate) fn length(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(MetadataQuery::Length)
}

/// `GETRANGE key start end`
pub(crate) fn range(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let range = StringUpdate::Range(call.integer(2)?, call.integer(3)?);
    call.update(range)
}

/// `APPEND key value`
pub(crate) fn append(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(StringUpdate::Append(call.bytes(2)))
}

/// `SETRANGE key offset value`
pub(crate) fn set_range(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let offset = u64::try_from(call.integer(2)?).map_err(|_| CommandError::Offset)?;
    let update = StringUpdate::SetRange(offset, call.bytes(3));
    call.update(update)
}

/// `INCR key`, `DECR key`
pub(crate) fn add_one<'a>(call: Call<'a>, by: i64) -> Result<DataCommand<'a>, CommandError> {
    call.update(StringUpdate::Add(by))
}

/// `INCRBY key number`
pub(crate) fn add(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(StringUpdate::Add(call.integer(2)?))
}

/// `DECRBY key number`
pub(crate) fn subtract(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let by = call.integer(2)?.checked_neg();
    let by = by.ok_or(CommandError::DecrementOverflow)?;
    call.update(StringUpdate::Add(by))
}

/// `INCRBYFLOAT key number`
pub(crate) fn add_decimal(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(StringUpdate::AddDecimal(call.bytes(2)))
}

/// No string of this length is a number, whatever follows.
const NUMBER_BYTES_MAX: usize = 5 * 1024 + 1;
pub(super) const NO_INTEGER: &str = "ERR value is not an integer or out of range";
pub(crate) const OVERFLOW: &str = "ERR increment or decrement would overflow";
pub(super) const INFINITE: &str = "ERR increment would produce NaN or Infinity";

#[cfg(test)]
mod tests {

    #[test]
    fn ranges_are_those_of_redis() {
        for (start, end, expected) in [
            (0, -1, "hello"),
            (0, 0, "h"),
            (1, 3, "ell"),
            (-3, -1, "llo"),
            (-1, -3, ""),
            (3, 1, ""),
            (0, 100, "hello"),
            (-100, 1, "he"),
            (-100, -90, "h"),
            (5, 9, ""),
            (i64::MIN, i64::MAX, "hello"),
        ] {
            let range = &b"hello"[super::byte_range(5, start, end)];
            assert_eq!(range, expected.as_bytes(), "{start} {end}");
        }
        assert_eq!(super::byte_range(0, 0, -1), 0..0);
    }
}

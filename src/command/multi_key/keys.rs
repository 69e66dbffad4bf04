//! Commands on several keys with any type of value.

use std::ops::Range;

use bytes::Bytes;

use super::super::error::OPTIONS_MAX;
use super::super::{
    Call, CommandError, Condition, Context, DataCommand, KeyUpdate, NewExpiry, Reply, SetIf,
    StringUpdate,
};
use super::{MultiKeyOperation, States, keys_from};
use crate::data::expiry::ExpiryOption;
use crate::data::strings::set_absent as set_absent_alone;
use quorate_core::model::{Database, Kind};

type Replied = Result<Reply, Reply>;

/// A write of strings to all keys, or to none.
#[derive(Debug, Clone)]
pub(crate) struct SetAll {
    /// A value for each key.
    pub(super) values: Vec<Bytes>,
    pub(super) expiry: NewExpiry,
    /// Whether each key must have a value, or must have none. `None`: either.
    must_exist: Option<bool>,
    /// Whether the command is `MSET`, which has no options and replies `OK`.
    pub(super) is_plain: bool,
}

impl SetAll {
    /// `MSET`
    pub(crate) const fn plain(values: Vec<Bytes>) -> Self {
        Self {
            values,
            expiry: NewExpiry::Never,
            must_exist: None,
            is_plain: true,
        }
    }

    pub(super) fn apply(
        &self,
        keys: &[Bytes],
        states: &mut States,
        context: Context<'_>,
    ) -> Replied {
        if let Some(must_exist) = self.must_exist {
            for key in keys {
                if states.get(key)?.known().is_some() != must_exist {
                    return Ok(Reply::Integer(0));
                }
            }
        }
        for (key, value) in keys.iter().zip(&self.values) {
            let set = StringUpdate::Set(SetIf {
                expiry: self.expiry,
                ..SetIf::plain(value.clone(), None)
            });
            set.apply(states.get(key)?, context)?;
        }
        Ok(if self.is_plain {
            Reply::Ok
        } else {
            Reply::Integer(1)
        })
    }
}

pub(super) fn get(keys: &[Bytes], states: &mut States, context: Context<'_>) -> Replied {
    context.check_array(keys.len())?;
    let values = states.strings(keys, |states, key| {
        // A value of another type counts as none, as in Redis.
        if states.bytes_of(key, Kind::String).is_err() {
            return Ok(None);
        }
        Ok(states.with_value(key)?.string().unwrap_or_default())
    });
    let values = values.map(|value| value.map(Reply::from));
    Ok(Reply::Array(values.collect::<Result<_, Reply>>()?))
}

pub(super) fn delete(keys: &[Bytes], states: &mut States) -> Replied {
    let mut deleted = 0;
    for key in keys {
        let reply = KeyUpdate::Delete(Condition::Always).apply(states.get(key)?)?;
        deleted += i64::from(reply == Reply::Integer(1));
    }
    Ok(Reply::Integer(deleted))
}

pub(super) fn exists(keys: &[Bytes], states: &mut States) -> Replied {
    let mut found = 0;
    for key in keys {
        found += i64::from(states.get(key)?.known().is_some());
    }
    Ok(Reply::Integer(found))
}

pub(super) fn rename_in(
    from: &[u8],
    to: &[u8],
    if_absent: bool,
    states: &mut States,
    context: Context<'_>,
) -> Replied {
    if states.get(from)?.is_missing() {
        return Err(Reply::error("ERR no such key"));
    }
    let is_free = from != to && states.get(to)?.known().is_none();
    if from != to && (is_free || !if_absent) {
        states.give(from, (states.database(), to), false, context)?;
    }
    Ok(match if_absent {
        true => is_free.into(),
        false => Reply::Ok,
    })
}

pub(super) fn copy_in(
    from: &[u8],
    to: &[u8],
    database: Option<i64>,
    replaces: bool,
    states: &mut States,
    context: Context<'_>,
) -> Replied {
    let own = states.database();
    let into = database.map_or(Ok(own), Database::try_from);
    let into = into.map_err(|_| Reply::error("ERR DB index is out of range"))?;
    if from == to && into == own {
        return Err(Reply::error(SAME_KEY));
    }
    if states.get(from)?.is_missing() {
        return Ok(Reply::Integer(0));
    }
    let is_copied = states.get_in(into, to)?.is_missing() || replaces;
    if is_copied {
        states.give(from, (into, to), true, context)?;
    }
    Ok(is_copied.into())
}

pub(super) fn move_in(
    key: &[u8],
    into: Database,
    states: &mut States,
    context: Context<'_>,
) -> Replied {
    if into == states.database() {
        return Err(Reply::error(SAME_KEY));
    }
    let is_free = states.get_in(into, key)?.is_missing();
    if states.get(key)?.is_missing() || !is_free {
        return Ok(Reply::Integer(0));
    }
    states.give(key, (into, key), false, context)?;
    Ok(Reply::Integer(1))
}

/// `MOVE key number`
pub(crate) fn move_to(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let number = call.integer(2)?;
    i32::try_from(number).map_err(|_| CommandError::NotAnInt)?;
    let into = Database::try_from(number).map_err(|_| CommandError::Database)?;
    call.key(1)?;
    Ok(MultiKeyOperation::Move(into).on(vec![call.bytes(1); 2]))
}

/// `RENAME key key`, `RENAMENX`
pub(crate) fn rename<'a>(call: Call<'a>, if_absent: bool) -> Result<DataCommand<'a>, CommandError> {
    Ok(MultiKeyOperation::Rename(if_absent).on(keys_from(call, 1, 2)?))
}

/// `COPY key key [DB number] [REPLACE]`
pub(crate) fn copy(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let mut database = None;
    let mut replaces = false;
    let mut place = 3;
    while place < call.len() {
        match call.upper(place).as_slice() {
            b"REPLACE" => {
                replaces = true;
                place += 1;
            }
            b"DB" if place + 1 < call.len() => {
                let number = call.integer(place + 1)?;
                Database::try_from(number).map_err(|_| CommandError::Database)?;
                database = Some(number);
                place += 2;
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    let keys = keys_from(call, 1, 2)?;
    Ok(MultiKeyOperation::Copy(database, replaces).on(keys))
}

/// `MSETNX key value [key value]...`
pub(crate) fn set_all_absent(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    if call.len() == 3 {
        return set_absent_alone(call);
    }
    if call.len().is_multiple_of(2) {
        return Err(call.unpaired());
    }
    set_all(call, 1..call.len(), NewExpiry::Never, Some(false))
}

/// `MSETEX numkeys key value [key value]... [NX | XX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`
pub(crate) fn set_all_for(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let count = usize::try_from(call.integer(1).unwrap_or(0)).unwrap_or(0);
    if count == 0 {
        return Err(CommandError::NoKeys);
    }
    if count > (call.len() - 2) / 2 {
        return Err(CommandError::Syntax);
    }
    let pairs = 2..2 + 2 * count;
    // Options may be repeated, but not without limit: they are parsed at once.
    if call.len() - pairs.end > OPTIONS_MAX {
        return Err(CommandError::Syntax);
    }
    let mut expiry = None;
    let mut keeps = false;
    let mut must_exist = None;
    let mut place = pairs.end;
    while place < call.len() {
        match call.upper(place).as_slice() {
            b"NX" if must_exist != Some(true) => must_exist = Some(false),
            b"XX" if must_exist != Some(false) => must_exist = Some(true),
            b"KEEPTTL" if expiry.is_none() => keeps = true,
            _ if keeps => return Err(CommandError::Syntax),
            _ => {
                expiry = Some(ExpiryOption::at(place, call, expiry)?);
                place += 1;
            }
        }
        place += 1;
    }
    let expiry = match expiry {
        Some(expiry) => NewExpiry::At(expiry.read("msetex")?),
        None if keeps => NewExpiry::Keep,
        None => NewExpiry::Never,
    };
    set_all(call, pairs, expiry, must_exist)
}

/// The command that writes the pairs of keys and values at these positions.
fn set_all<'a>(
    call: Call<'a>,
    pairs: Range<usize>,
    expiry: NewExpiry,
    must_exist: Option<bool>,
) -> Result<DataCommand<'a>, CommandError> {
    let places = pairs.step_by(2);
    let keys = places.clone().map(|place| {
        call.key(place)?;
        Ok(call.bytes(place))
    });
    let keys = keys.collect::<Result<Vec<_>, CommandError>>()?;
    let set = SetAll {
        values: places.map(|place| call.bytes(place + 1)).collect(),
        expiry,
        must_exist,
        is_plain: false,
    };
    Ok(MultiKeyOperation::Set(set).on(keys))
}

const SAME_KEY: &str = "ERR source and destination objects are the same";

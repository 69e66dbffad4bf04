//! Commands on hashes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::collections::{Picked, change, pick, read, scan as scan_entries};
use super::field_expiry::with_live_fields;
use super::sorted_sets::picked_with;
use super::strings::{INFINITE, OVERFLOW};
use crate::facts::{Cost, Returns, Touched, UpdateFacts};
use crate::number::{NO_FLOAT, Sum, add as add_numbers, is_finite};
use crate::shown::{Show, Shown};
use crate::{Call, CommandError, Context, DataCommand, KeyEvent, Reply, ScanPage, State};
use quorate_core::model::{Collected, Fields, Packed};
use quorate_core::resp::integer;

/// An operation on a hash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HashUpdate {
    /// `HGET`
    #[serde(rename = "g")]
    Get(Bytes),
    /// `HMGET`
    #[serde(rename = "m")]
    GetMany(Packed),
    /// `HGETALL`
    #[serde(rename = "a")]
    All,
    /// `HKEYS`
    #[serde(rename = "k")]
    Fields,
    /// `HVALS`
    #[serde(rename = "v")]
    Values,
    /// `HEXISTS`
    #[serde(rename = "e")]
    Exists(Bytes),
    /// `HLEN`
    #[serde(rename = "l")]
    Length,
    /// `HSTRLEN`
    #[serde(rename = "t")]
    ValueLength(Bytes),
    /// `HSCAN`
    #[serde(rename = "c")]
    Scan(ScanPage),
    /// `HRANDFIELD`; with values if `true`
    #[serde(rename = "r")]
    Pick(Picked, bool),
    /// `HSET`, `HMSET`: each field is followed by its value.
    #[serde(rename = "s")]
    Set(Packed, HashSetReply),
    /// `HSETNX`
    #[serde(rename = "n")]
    SetAbsent(Bytes, Bytes),
    /// `HDEL`
    #[serde(rename = "d")]
    Delete(Packed),
    /// `HINCRBY`
    #[serde(rename = "i")]
    Add(Bytes, i64),
    /// `HINCRBYFLOAT`
    #[serde(rename = "f")]
    AddDecimal(Bytes, Bytes),
}

/// The reply to a write of fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HashSetReply {
    /// The number of new fields.
    #[serde(rename = "n")]
    Added,
    /// `OK`
    #[serde(rename = "o")]
    Ok,
}

impl HashUpdate {
    #[inline(always)]
    pub(crate) const fn facts(&self) -> UpdateFacts<'_> {
        use {KeyEvent as E, UpdateFacts as F};
        let facts = match self {
            Self::Get(field) | Self::Exists(field) | Self::ValueLength(field) => {
                F::read(field.len())
            }
            Self::GetMany(fields) => F::read(fields.bytes()),
            Self::All => F::read(0)
                .touching(Touched::All)
                .returning(Returns::Everything),
            Self::Fields | Self::Values => F::read(0).touching(Touched::All),
            Self::Length => F::read(0),
            Self::Scan(page) => page.facts(),
            Self::Pick(picked, _) => picked.facts(),
            Self::Set(pairs, _) => F::producer(pairs.bytes(), &[E::HSet]).always_writing(),
            Self::SetAbsent(field, value) => F::producer(field.len() + value.len(), &[E::HSet]),
            Self::Delete(fields) => F::consumer(fields.bytes(), &[E::HDel]),
            Self::Add(field, _) => F::producer(field.len(), &[E::HIncrBy]).always_writing(),
            Self::AddDecimal(field, by) => F::producer(field.len() + by.len(), &[E::HIncrByFloat]),
        };
        facts.doing(Cost::Editing)
    }

    pub(crate) fn apply(&self, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
        let expired = state.expired_fields(context.now);
        if expired == 0 {
            return self.make(state, context);
        }
        let names: Vec<&[u8]> = match self {
            Self::Get(name) | Self::Exists(name) | Self::ValueLength(name) => vec![name],
            Self::SetAbsent(name, _) | Self::Add(name, _) | Self::AddDecimal(name, _) => vec![name],
            Self::GetMany(names) | Self::Delete(names) => names.iter().collect(),
            Self::Set(pairs, _) => pairs.iter().step_by(2).collect(),
            Self::Length => {
                let live = |all: &mut Fields| Reply::integer(all.len().saturating_sub(expired));
                return read(state, live);
            }
            Self::Scan(_) => return self.make(state, context),
            Self::All | Self::Fields | Self::Values | Self::Pick(..) => {
                state.drop_expired_fields(context.now);
                return self.make(state, context);
            }
        };
        let facts = self.facts();
        let written = (!facts.access.is_read()).then_some(facts.bytes);
        with_live_fields(names.iter().copied(), written, state, context, |state| {
            self.make(state, context)
        })
    }

    fn make(&self, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
        match self {
            Self::Get(field) => read(state, |fields: &mut Fields| fields.get(field).into()),
            Self::GetMany(names) => read(state, |fields: &mut Fields| {
                context.array_for(names.iter(), |name| fields.get(name).into())
            }),
            Self::All => show_all(Show::Map, state),
            Self::Fields => show_all(Show::Names, state),
            Self::Values => show_all(Show::Values, state),
            Self::Exists(field) => read(state, |fields: &mut Fields| {
                fields.get(field).is_some().into()
            }),
            Self::Length => read(state, |fields: &mut Fields| Reply::integer(fields.len())),
            Self::ValueLength(field) => read(state, |fields: &mut Fields| {
                Reply::integer(fields.get(field).map_or(0, |value| value.len()))
            }),
            Self::Scan(page) => scan_entries::<Fields>(page, state, context.now),
            Self::Pick(picked, with_values) => {
                let show = if *with_values {
                    Show::Pairs
                } else {
                    Show::Names
                };
                pick::<Fields>(*picked, show, state, context)
            }
            Self::Set(pairs, reply) => {
                let replied = change(state, pairs.bytes(), context, |fields: &mut Fields| {
                    let added = Reply::integer(fields.set_all(pairs_of(pairs)));
                    Ok(match reply {
                        HashSetReply::Added => added,
                        HashSetReply::Ok => Reply::Ok,
                    })
                });
                if replied.is_ok() {
                    pairs_of(pairs).for_each(|(field, _)| state.forget_expiry(field));
                }
                replied
            }
            Self::SetAbsent(field, value) => {
                let more = PAIR_BYTES + field.len() + value.len();
                change(state, more, context, |fields: &mut Fields| {
                    if fields.get(field).is_some() {
                        return Err(Reply::Integer(0));
                    }
                    fields.set(field, value);
                    Ok(Reply::Integer(1))
                })
            }
            Self::Delete(names) => {
                let replied = change(state, 0, context, |fields: &mut Fields| {
                    match fields.remove_all(names.iter()) {
                        0 => Err(Reply::Integer(0)),
                        deleted => Ok(Reply::integer(deleted)),
                    }
                });
                if replied.is_ok() {
                    names.iter().for_each(|name| state.forget_expiry(name));
                }
                replied
            }
            Self::Add(field, by) => add_integer(field, *by, state, context),
            Self::AddDecimal(field, by) => add_decimals(field, by, state, context),
        }
    }
}

fn show_all(show: Show, state: &mut State) -> Result<Reply, Reply> {
    read(state, |fields: &mut Fields| {
        Reply::Entries(Shown::all(fields, show))
    })
}

fn add_integer(
    field: &[u8],
    by: i64,
    state: &mut State,
    context: Context<'_>,
) -> Result<Reply, Reply> {
    let more = field.len() + NUMBER_BYTES;
    change(state, more, context, |fields: &mut Fields| {
        let held = fields.get(field);
        let held = held.map_or(Some(0), |held| integer(&held));
        let held = held.ok_or_else(|| Reply::error(NO_HASH_INTEGER))?;
        let sum = held.checked_add(by);
        let sum = sum.ok_or_else(|| Reply::error(OVERFLOW))?;
        fields.set(field, sum.to_string().as_bytes());
        Ok(Reply::Integer(sum))
    })
}

fn add_decimals(
    field: &[u8],
    by: &[u8],
    state: &mut State,
    context: Context<'_>,
) -> Result<Reply, Reply> {
    match is_finite(by) {
        None => return Err(Reply::error(NO_FLOAT)),
        Some(false) => return Err(Reply::error(NOT_FINITE)),
        Some(true) => {}
    }
    change(
        state,
        field.len() + NUMBER_BYTES,
        context,
        |fields: &mut Fields| {
            let held = fields.get(field);
            match add_numbers(held.as_deref().unwrap_or(b"0"), by) {
                Sum::Is(sum) => {
                    fields.set(field, sum.as_bytes());
                    Ok(Reply::bulk(sum.as_bytes()))
                }
                Sum::NoNumber => Err(Reply::error(NO_HASH_FLOAT)),
                Sum::Infinite => Err(Reply::error(INFINITE)),
            }
        },
    )
}

/// Iterates over fields with their values.
fn pairs_of(packed: &Packed) -> impl Iterator<Item = (&[u8], &[u8])> + Clone {
    let mut parts = packed.iter();
    std::iter::from_fn(move || Some((parts.next()?, parts.next()?)))
}

/// `HGET key field`
pub(crate) fn get(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(HashUpdate::Get(call.bytes(2)))
}

/// `HMGET key field...`
pub(crate) fn get_many(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(HashUpdate::GetMany(call.args.pack(2)))
}

/// `HGETALL key`
pub(crate) fn all(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(HashUpdate::All)
}

/// `HKEYS key`
pub(crate) fn fields(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(HashUpdate::Fields)
}

/// `HVALS key`
pub(crate) fn values(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(HashUpdate::Values)
}

/// `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`
pub(crate) fn scan(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(HashUpdate::Scan(ScanPage::of(call)?))
}

/// `HRANDFIELD key [count [WITHVALUES]]`
pub(crate) fn random(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let (picked, with_values) = picked_with(call, b"WITHVALUES")?;
    call.update(HashUpdate::Pick(picked, with_values))
}

/// `HEXISTS key field`
pub(crate) fn exists(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(HashUpdate::Exists(call.bytes(2)))
}

/// `HLEN key`
pub(crate) fn length(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(HashUpdate::Length)
}

/// `HSTRLEN key field`
pub(crate) fn value_length(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(HashUpdate::ValueLength(call.bytes(2)))
}

/// `HSET key field value...`, `HMSET`
pub(crate) fn set<'a>(
    call: Call<'a>,
    reply: HashSetReply,
) -> Result<DataCommand<'a>, CommandError> {
    if !call.len().is_multiple_of(2) {
        return Err(call.unpaired());
    }
    call.update(HashUpdate::Set(call.args.pack(2), reply))
}

/// `HSETNX key field value`
pub(crate) fn set_absent(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let update = HashUpdate::SetAbsent(call.bytes(2), call.bytes(3));
    call.update(update)
}

/// `HDEL key field...`
pub(crate) fn delete(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(HashUpdate::Delete(call.args.pack(2)))
}

/// `HINCRBY key field number`
pub(crate) fn add(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let update = HashUpdate::Add(call.bytes(2), call.integer(3)?);
    call.update(update)
}

/// `HINCRBYFLOAT key field number`
pub(crate) fn add_decimal(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let update = HashUpdate::AddDecimal(call.bytes(2), call.bytes(3));
    call.update(update)
}

const NO_HASH_INTEGER: &str = "ERR hash value is not an integer";
const NO_HASH_FLOAT: &str = "ERR hash value is not a float";
const NOT_FINITE: &str = "ERR value is NaN or Infinity";
/// The size of a field in addition to its name and value.
const PAIR_BYTES: usize = 8;
/// The maximum size of a formatted number with its overhead in a hash.
const NUMBER_BYTES: usize = 5 * 1024 + PAIR_BYTES;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::{Change, Limit, Part};
    use quorate_core::model::Millis;

    /// The next cursor and the names of the fields on a page.
    fn page(state: &mut State, command: &str) -> (String, Vec<Bytes>) {
        let context = Context {
            now: Millis(0),
            lead: quorate_core::model::Lead::NONE,
            database: quorate_core::model::Database::default(),
            value_bytes_max: 1 << 20,
            bounds: &crate::Bounds::PLAIN,
            seed: 0,
            limit: &Limit::at_once(),
        };
        let reply = Change::of(command).make(state, context);
        let Reply::Array(parts) = &reply else {
            panic!("{reply:?}")
        };
        let [Reply::Bulk(next), Reply::Entries(found)] = &parts[..] else {
            panic!("{reply:?}")
        };
        let names = found.parts(false).map(|name| match name {
            Part::Bytes(name) => Bytes::copy_from_slice(name),
            other @ (Part::Pair | Part::Score(_) | Part::Text(_)) => panic!("{other:?}"),
        });
        (String::from_utf8(next.to_vec()).unwrap(), names.collect())
    }

    #[test]
    fn a_scan_shows_each_field_that_is_there_all_the_time_once() {
        let mut fields = Fields::default();
        for number in 0..5_000_u32 {
            fields.set(format!("f{number}").as_bytes(), b"v");
        }
        let mut state = State::from(None);
        state.put(fields, Millis(0));
        let mut cursor = "0".to_owned();
        let mut seen = BTreeSet::new();
        let mut pages = 0;
        loop {
            let (next, names) = page(&mut state, &format!("HSCAN k {cursor} COUNT 100 NOVALUES"));
            assert!(names.len() <= 100);
            for name in names {
                assert!(seen.insert(name), "a field twice");
            }
            pages += 1;
            if next == "0" {
                break;
            }
            // Between two pages a field is removed and another one is added.
            let mut fields = state.take::<Fields>().unwrap();
            fields.remove(format!("f{pages}").as_bytes());
            fields.set(format!("new{pages}").as_bytes(), b"v");
            state.put(fields, Millis(0));
            cursor = next;
        }
        assert!((50..=64).contains(&pages), "{pages}");
        for number in 100..5_000 {
            assert!(seen.contains(format!("f{number}").as_bytes()));
        }
        // A small hash is returned at once.
        let mut short = State::default();
        let mut fields = Fields::default();
        for name in ["a", "b", "ab"] {
            fields.set(name.as_bytes(), b"v");
        }
        short.put(fields, Millis(0));
        let (next, names) = page(&mut short, "HSCAN k 0 MATCH a* COUNT 1");
        assert_eq!((next.as_str(), names.len()), ("0", 4));
    }
}

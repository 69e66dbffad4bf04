//! Commands on sets.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::collections::{PICKED_MAX, Picked, change, pick, popped, read, scan as scan_entries};
use crate::draw::distinct;
use crate::facts::{Cost, Returns, Touched, UpdateFacts};
use crate::shown::{Show, Shown};
use crate::{Call, CommandError, Context, DataCommand, KeyEvent, Reply, ScanPage, State};
use quorate_core::model::{Collected, Members, Packed};
use quorate_core::resp::integer;

/// An operation on a set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetUpdate {
    /// `SADD`
    #[serde(rename = "a")]
    Add(Packed),
    /// `SREM`
    #[serde(rename = "r")]
    Remove(Packed),
    /// `SMEMBERS`
    #[serde(rename = "m")]
    Members,
    /// `SISMEMBER`
    #[serde(rename = "c")]
    Contains(Bytes),
    /// `SMISMEMBER`
    #[serde(rename = "i")]
    ContainsMany(Packed),
    /// `SCARD`
    #[serde(rename = "l")]
    Length,
    /// `SPOP`; `None`: one member, not in an array.
    #[serde(rename = "p")]
    Take(Option<u64>),
    /// `SRANDMEMBER`
    #[serde(rename = "d")]
    Pick(Picked),
    /// `SSCAN`
    #[serde(rename = "s")]
    Scan(ScanPage),
}

impl SetUpdate {
    #[inline(always)]
    pub(crate) const fn facts(&self) -> UpdateFacts<'_> {
        use {KeyEvent as E, UpdateFacts as F};
        let facts = match self {
            Self::Add(members) => F::producer(members.bytes(), &[E::SAdd]),
            Self::Remove(members) => F::consumer(members.bytes(), &[E::SRem]),
            Self::Members => F::read(0)
                .touching(Touched::All)
                .returning(Returns::Everything),
            Self::Contains(member) => F::read(member.len()),
            Self::ContainsMany(members) => F::read(members.bytes()),
            Self::Length => F::read(0),
            Self::Take(count) => F::pop(&[E::SPop]).touching(Touched::Scattered(popped(*count))),
            Self::Pick(picked) => picked.facts(),
            Self::Scan(page) => page.facts(),
        };
        facts.doing(Cost::Editing)
    }

    pub(crate) fn apply(&self, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
        match self {
            Self::Add(members) => change(state, members.bytes(), context, |set: &mut Members| {
                counted(set.add_all(members.iter()))
            }),
            Self::Remove(members) => change(state, 0, context, |set: &mut Members| {
                counted(set.remove_all(members.iter()))
            }),
            Self::Members => read(state, |set: &mut Members| {
                in_order(Reply::Entries(Shown::all(set, Show::Set)))
            }),
            Self::Contains(member) => read(state, |set: &mut Members| set.contains(member).into()),
            Self::ContainsMany(members) => read(state, |set: &mut Members| {
                context.array_for(members.iter(), |member| set.contains(member).into())
            }),
            Self::Length => read(state, |set: &mut Members| Reply::integer(set.len())),
            Self::Take(count) => take(*count, state, context).map(in_order),
            Self::Pick(picked @ Picked::Distinct(_)) => {
                pick::<Members>(*picked, Show::Names, state, context).map(in_order)
            }
            Self::Pick(picked) => pick::<Members>(*picked, Show::Names, state, context),
            Self::Scan(page) => scan_entries::<Members>(page, state, context.now).map(in_order),
        }
    }
}

/// Sorts the members in a reply by their values if they are a few integers. Redis promises no order, but has this one.
pub(crate) fn in_order(reply: Reply) -> Reply {
    if let Reply::Array(parts) = reply {
        return Reply::Array(parts.into_iter().map(in_order).collect());
    }
    if let Reply::Entries(shown) = &reply
        && shown.len() <= SORTED_INTEGERS_MAX
        && shown.entries().all(|(member, _)| integer(member).is_some())
    {
        let mut members: Vec<_> = shown.entries().collect();
        members.sort_by_cached_key(|(member, _)| integer(member));
        return Reply::Entries(Shown::of(Members::FORM, members.into_iter(), shown.show));
    }
    reply
}

/// The number of changes; an error if there were none, so that nothing is written.
fn counted(count: usize) -> Result<Reply, Reply> {
    match count {
        0 => Err(Reply::Integer(0)),
        count => Ok(Reply::integer(count)),
    }
}

/// Removes random members, and returns them.
fn take(count: Option<u64>, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
    let mut draw = state.draws(context);
    change(state, 0, context, |set: &mut Members| {
        let none = || match count {
            None => Reply::Nil,
            Some(_) => Reply::Entries(Shown::all(&Members::default(), Show::Set)),
        };
        if set.is_empty() || count == Some(0) {
            return Err(none());
        }
        let Some(count) = count else {
            let member = set.take(draw.below(set.len()));
            return Ok(member.into());
        };
        let numbers = distinct(count, set.len(), &mut draw);
        let taken = set.take_many(&numbers);
        let shown = Shown::new(Members::FORM, taken, numbers.len(), Show::Set);
        Ok(Reply::Entries(shown))
    })
}

/// `SADD key member...`
pub(crate) fn add(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(SetUpdate::Add(call.args.pack(2)))
}

/// `SREM key member...`
pub(crate) fn remove(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(SetUpdate::Remove(call.args.pack(2)))
}

/// `SMEMBERS key`
pub(crate) fn members(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(SetUpdate::Members)
}

/// `SISMEMBER key member`
pub(crate) fn contains(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(SetUpdate::Contains(call.bytes(2)))
}

/// `SMISMEMBER key member...`
pub(crate) fn contains_many(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(SetUpdate::ContainsMany(call.args.pack(2)))
}

/// `SCARD key`
pub(crate) fn length(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(SetUpdate::Length)
}

/// `SPOP key [count]`
pub(crate) fn pop(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    match call.len() {
        ..=3 => call.update(SetUpdate::Take(call.count(2)?)),
        _ => Err(CommandError::Syntax),
    }
}

/// `SRANDMEMBER key [count]`
pub(crate) fn random(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    match call.len() {
        ..=3 => call.update(SetUpdate::Pick(picked(call)?)),
        _ => Err(CommandError::Syntax),
    }
}

/// `SSCAN key cursor [MATCH pattern] [COUNT count]`
pub(crate) fn scan(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(SetUpdate::Scan(ScanPage::of(call)?))
}

/// The optional count of a command that returns random entries: below zero, some may be the same.
pub(super) fn picked(call: Call<'_>) -> Result<Picked, CommandError> {
    if call.len() < 3 {
        return Ok(Picked::One);
    }
    let count = call.integer(2)?;
    let most = count.unsigned_abs();
    match count {
        0.. => Ok(Picked::Distinct(most)),
        _ => match u32::try_from(most) {
            Ok(most @ ..=PICKED_MAX) => Ok(Picked::Any(most)),
            Ok(_) => Err(CommandError::TooManyPicks),
            Err(_) => Err(CommandError::OutOfRange),
        },
    }
}

/// The default of `set-max-intset-entries` in Redis.
const SORTED_INTEGERS_MAX: usize = 512;

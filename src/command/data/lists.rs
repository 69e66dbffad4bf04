//! Commands on lists.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::collections::{change, read};
use super::positions::span;
use crate::facts::{Cost, Events, Returns, Touched, UpdateFacts};
use crate::shown::{Show, Shown};
use crate::{Call, CommandError, Context, DataCommand, KeyEvent, Reply, State};
use quorate_core::model::{Collected, Elements, Packed};

/// An operation on a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListUpdate {
    /// `LPUSH`, `RPUSH`; with `true` only if the list exists.
    #[serde(rename = "p")]
    Push(End, Packed, bool),
    /// `LPOP`, `RPOP`; `None`: one element, not in an array.
    #[serde(rename = "o")]
    Pop(End, Option<u64>),
    /// `LMOVE`, `RPOPLPUSH` within one list.
    #[serde(rename = "m")]
    Move(End, End),
    /// `LLEN`
    #[serde(rename = "l")]
    Length,
    /// `LRANGE`
    #[serde(rename = "r")]
    Range(i64, i64),
    /// `LINDEX`
    #[serde(rename = "i")]
    Element(i64),
    /// `LSET`
    #[serde(rename = "s")]
    Set(i64, Bytes),
    /// `LINSERT`
    #[serde(rename = "n")]
    Insert(Beside, Bytes, Bytes),
    /// `LREM`
    #[serde(rename = "d")]
    Remove(i64, Bytes),
    /// `LTRIM`
    #[serde(rename = "t")]
    Trim(i64, i64),
    /// `LPOS`
    #[serde(rename = "f")]
    Find(Bytes, Wanted),
}

/// An end of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// The beginning.
    #[serde(rename = "l")]
    Left,
    /// The end.
    #[serde(rename = "r")]
    Right,
}

/// Where `LINSERT` adds an element.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Beside {
    /// Before the element that is searched for.
    #[serde(rename = "b")]
    Before,
    /// After the element that is searched for.
    #[serde(rename = "a")]
    Behind,
}

/// Which positions `LPOS` returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wanted {
    /// The first match to return, from 1 on; negative numbers count from the end.
    rank: i64,
    /// How many matches to return; 0: all. `None`: one, not in an array.
    count: Option<u64>,
    /// How many elements are compared; 0: all.
    compared_max: u64,
}

impl ListUpdate {
    #[inline(always)]
    pub(crate) const fn facts(&self) -> UpdateFacts<'_> {
        use {KeyEvent as E, UpdateFacts as F};
        let facts = match self {
            Self::Push(end, elements, _) => {
                F::producer(elements.bytes(), end.push_events()).appending()
            }
            Self::Pop(end, None) => F::pop(end.pop_events()),
            Self::Pop(end, Some(count)) => {
                F::pop(end.pop_events()).touching(Touched::Adjacent(*count))
            }
            Self::Move(End::Left, End::Left) => F::pop(&[E::LPush, E::LPop]),
            Self::Move(End::Left, End::Right) => F::pop(&[E::RPush, E::LPop]),
            Self::Move(End::Right, End::Left) => F::pop(&[E::LPush, E::RPop]),
            Self::Move(End::Right, End::Right) => F::pop(&[E::RPush, E::RPop]),
            Self::Length | Self::Element(_) => F::read(0),
            Self::Range(0, -1) => F::read(0)
                .touching(Touched::Inside(0, -1))
                .returning(Returns::Everything),
            Self::Range(start, end) => F::read(0).touching(Touched::Inside(*start, *end)),
            Self::Set(_, element) => F::producer(element.len(), &[E::LSet]),
            Self::Insert(_, pivot, element) => {
                F::producer(pivot.len() + element.len(), &[E::LInsert]).touching(Touched::All)
            }
            Self::Remove(_, element) => {
                F::consumer(element.len(), &[E::LRem]).touching(Touched::All)
            }
            Self::Trim(start, end) => F::consumer(0, &[])
                .touching(Touched::Outside(*start, *end))
                .causing(Events::OnExisting(&[E::LTrim])),
            Self::Find(element, _) => F::read(element.len()).touching(Touched::All),
        };
        facts.doing(Cost::Editing)
    }

    pub(crate) fn apply(&self, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
        match self {
            Self::Push(end, elements, if_present) => {
                push_elements(*end, elements, *if_present, state, context)
            }
            Self::Pop(end, count) => pop(*end, *count, state, context),
            Self::Move(from, to) => change(state, MORE_BYTES, context, |list: &mut Elements| {
                let element = list.at(from.of(list)).ok_or(Reply::Nil)?;
                list.remove(from.of(list), 1);
                let place = match to {
                    End::Left => 0,
                    End::Right => list.len(),
                };
                list.insert(place, std::iter::once(&element[..]));
                Ok(Reply::Bulk(element))
            }),
            Self::Set(number, element) => {
                let more = element.len() + MORE_BYTES;
                change(state, more, context, |list: &mut Elements| {
                    if list.is_empty() {
                        return Err(Reply::error(NO_KEY));
                    }
                    let number = place(*number, list.len());
                    let number = number.ok_or_else(|| Reply::error(OUT_OF_RANGE))?;
                    list.set(number, element);
                    Ok(Reply::Ok)
                })
            }
            Self::Insert(beside, pivot, element) => {
                let more = element.len() + MORE_BYTES;
                change(state, more, context, |list: &mut Elements| {
                    if list.is_empty() {
                        return Err(Reply::Integer(0));
                    }
                    let found = list.entries().position(|(other, _)| other == pivot);
                    let found = found.ok_or(Reply::Integer(-1))?;
                    let behind = usize::from(*beside == Beside::Behind);
                    list.insert(found + behind, std::iter::once(&element[..]));
                    Ok(Reply::integer(list.len()))
                })
            }
            Self::Remove(count, element) => remove(*count, element, state, context),
            Self::Trim(start, end) => trim(*start, *end, state, context),
            Self::Length => read(state, |list: &mut Elements| Reply::integer(list.len())),
            Self::Range(start, end) => read(state, |list: &mut Elements| {
                let (from, count) = span(*start, *end, list.len());
                let found = list.slice(from, count);
                Reply::Entries(Shown::new(Elements::FORM, found, count, Show::Names))
            }),
            Self::Element(number) => read(state, |list: &mut Elements| {
                let number = place(*number, list.len());
                number.and_then(|number| list.at(number)).into()
            }),
            Self::Find(element, wanted) => read(state, |list: &mut Elements| {
                wanted.find(element, list, context)
            }),
        }
    }
}

impl End {
    pub(crate) const fn push_events(self) -> &'static [KeyEvent] {
        match self {
            Self::Left => &[KeyEvent::LPush],
            Self::Right => &[KeyEvent::RPush],
        }
    }

    pub(crate) const fn pop_events(self) -> &'static [KeyEvent] {
        match self {
            Self::Left => &[KeyEvent::LPop],
            Self::Right => &[KeyEvent::RPop],
        }
    }

    /// The number of the element at this end. The list is not empty.
    fn of(self, list: &Elements) -> usize {
        match self {
            Self::Left => 0,
            Self::Right => list.len().saturating_sub(1),
        }
    }

    pub(crate) fn parse(word: &[u8]) -> Result<Self, CommandError> {
        match word.to_ascii_uppercase().as_slice() {
            b"LEFT" => Ok(Self::Left),
            b"RIGHT" => Ok(Self::Right),
            _ => Err(CommandError::Syntax),
        }
    }
}

impl Wanted {
    fn find(self, element: &[u8], list: &Elements, context: Context<'_>) -> Reply {
        let total = list.len();
        let skipped = self.rank.unsigned_abs().saturating_sub(1);
        let compared_max = match self.compared_max {
            0 => total,
            compared_max => usize::try_from(compared_max).unwrap_or(total).min(total),
        };
        let most = match self.count {
            None => 1,
            Some(0) => total,
            Some(count) => usize::try_from(count).unwrap_or(total),
        };
        let most = most.min(FOUND_MAX + 1);
        let skipped = usize::try_from(skipped).unwrap_or(usize::MAX);
        let is_it = |(_, (other, _)): &(usize, (&[u8], &[u8]))| *other == element;
        let numbered = list.entries().enumerate();
        let found: Vec<usize> = if self.rank > 0 {
            let matching = numbered
                .take(compared_max)
                .filter(is_it)
                .skip(skipped)
                .take(most);
            matching.map(|(number, _)| number).collect()
        } else {
            let matching = numbered.skip(total - compared_max).filter(is_it);
            let total = matching.clone().count();
            // The wanted ones, in the order of the list.
            let end = total.saturating_sub(skipped);
            let from = end.saturating_sub(most);
            let matching = matching.skip(from).take(end - from);
            let mut matching: Vec<usize> = matching.map(|(number, _)| number).collect();
            matching.reverse();
            matching
        };
        if found.len() > FOUND_MAX {
            return context.limit.exceed(format!(
                "ERR more than {FOUND_MAX} elements match: use COUNT"
            ));
        }
        match self.count {
            None => found
                .first()
                .map_or(Reply::Nil, |number| Reply::integer(*number)),
            Some(_) => context.array_for(found.iter().copied(), Reply::integer),
        }
    }
}

fn push_elements(
    end: End,
    elements: &Packed,
    if_present: bool,
    state: &mut State,
    context: Context<'_>,
) -> Result<Reply, Reply> {
    change(state, elements.bytes(), context, |list: &mut Elements| {
        if if_present && list.is_empty() {
            return Err(Reply::Integer(0));
        }
        match end {
            End::Right => list.insert(list.len(), elements.iter()),
            End::Left => list.push_front(elements.iter()),
        }
        Ok(Reply::integer(list.len()))
    })
}

/// Removes elements from an end, and returns them.
fn pop(
    end: End,
    count: Option<u64>,
    state: &mut State,
    context: Context<'_>,
) -> Result<Reply, Reply> {
    change(state, 0, context, |list: &mut Elements| {
        let Some(count) = count else {
            let element = list.at(end.of(list)).ok_or(Reply::Nil)?;
            list.remove(end.of(list), 1);
            return Ok(Reply::Bulk(element));
        };
        match (list.is_empty(), count) {
            (true, _) => return Err(Reply::NoArray),
            (false, 0) => return Err(Reply::Array(Vec::new())),
            (false, _) => {}
        }
        let count = usize::try_from(count).unwrap_or(usize::MAX).min(list.len());
        let from = match end {
            End::Left => 0,
            End::Right => list.len() - count,
        };
        let taken = Shown::new(Elements::FORM, list.slice(from, count), count, Show::Names);
        list.remove(from, count);
        Ok(Reply::Entries(match end {
            End::Left => taken,
            End::Right => taken.reversed(),
        }))
    })
}

/// Removes elements that are equal to one: `count` from the beginning, from the end if it is negative, all if it is 0.
fn remove(
    count: i64,
    element: &[u8],
    state: &mut State,
    context: Context<'_>,
) -> Result<Reply, Reply> {
    change(state, 0, context, |list: &mut Elements| {
        let most = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
        let matching = list
            .entries()
            .enumerate()
            .filter(|(_, (other, _))| *other == element);
        let mut places =
            matching
                .map(|(place, _)| place)
                .take(if count > 0 { most } else { usize::MAX });
        let first: Vec<usize> = places.by_ref().take(SPLICED_MAX).collect();
        let found = first.len() + places.count();
        let (skipped, removed) = match count {
            0 => (0, found),
            1.. => (0, found.min(most)),
            ..0 => (found.saturating_sub(most), found.min(most)),
        };
        if removed == 0 {
            return Err(Reply::Integer(0));
        }
        let removed_matches = skipped..skipped + removed;
        let mut number = 0;
        if let Some(places) = first.get(removed_matches.clone()) {
            places.iter().rev().for_each(|place| list.remove(*place, 1));
            return Ok(Reply::integer(removed));
        }
        list.retain(move |other| {
            let is_it = other == element;
            number += usize::from(is_it);
            !is_it || !removed_matches.contains(&(number - 1))
        });
        Ok(Reply::integer(removed))
    })
}

/// Removes the elements outside of a range.
fn trim(start: i64, end: i64, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
    change(state, 0, context, |list: &mut Elements| {
        let (from, count) = span(start, end, list.len());
        if list.is_empty() {
            return Err(Reply::Ok);
        }
        // As in Redis, it is a write even if all elements stay.
        if count < list.len() {
            list.remove(from + count, list.len());
            list.remove(0, from);
        }
        Ok(Reply::Ok)
    })
}

/// The number of an element; negative ones count from the end. `None`: there is none.
fn place(number: i64, total: usize) -> Option<usize> {
    let number = match number {
        ..0 => number.checked_add(i64::try_from(total).ok()?)?,
        _ => number,
    };
    usize::try_from(number)
        .ok()
        .filter(|number| *number < total)
}

/// `LPUSH key element...`, `RPUSH`, `LPUSHX`, `RPUSHX`
pub(crate) fn push(
    call: Call<'_>,
    end: End,
    if_present: bool,
) -> Result<DataCommand<'_>, CommandError> {
    call.update(ListUpdate::Push(end, call.args.pack(2), if_present))
}

/// `LPOP key [count]`, `RPOP`
pub(crate) fn pop_from(call: Call<'_>, end: End) -> Result<DataCommand<'_>, CommandError> {
    match call.len() {
        ..=3 => call.update(ListUpdate::Pop(end, call.count(2)?)),
        _ => Err(call.unpaired()),
    }
}

/// `LLEN key`
pub(crate) fn length(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(ListUpdate::Length)
}

/// `LRANGE key start end`
pub(crate) fn range(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(ListUpdate::Range(call.integer(2)?, call.integer(3)?))
}

/// `LINDEX key number`
pub(crate) fn element(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(ListUpdate::Element(call.integer(2)?))
}

/// `LSET key number element`
pub(crate) fn set(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(ListUpdate::Set(call.integer(2)?, call.bytes(3)))
}

/// `LINSERT key BEFORE | AFTER element element`
pub(crate) fn insert(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let beside = match call.upper(2).as_slice() {
        b"BEFORE" => Beside::Before,
        b"AFTER" => Beside::Behind,
        _ => return Err(CommandError::Syntax),
    };
    call.update(ListUpdate::Insert(beside, call.bytes(3), call.bytes(4)))
}

/// `LREM key count element`
pub(crate) fn remove_equal(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(ListUpdate::Remove(call.integer(2)?, call.bytes(3)))
}

/// `LTRIM key start end`
pub(crate) fn keep(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(ListUpdate::Trim(call.integer(2)?, call.integer(3)?))
}

/// `LPOS key element [RANK rank] [COUNT count] [MAXLEN length]`
pub(crate) fn find(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let mut wanted = Wanted {
        rank: 1,
        count: None,
        compared_max: 0,
    };
    for place in (3..call.len()).step_by(2) {
        if place + 1 == call.len() {
            return Err(CommandError::Syntax);
        }
        let number = || call.integer(place + 1);
        let not_negative = |name| {
            let number = call.count(place + 1).ok().flatten();
            number.ok_or(CommandError::Negative(name))
        };
        match call.upper(place).as_slice() {
            b"RANK" => {
                wanted.rank = match number()? {
                    0 => return Err(CommandError::RankZero),
                    i64::MIN => return Err(CommandError::OutOfRange),
                    rank => rank,
                }
            }
            b"COUNT" => wanted.count = Some(not_negative("COUNT")?),
            b"MAXLEN" => wanted.compared_max = not_negative("MAXLEN")?,
            _ => return Err(CommandError::Syntax),
        }
    }
    call.update(ListUpdate::Find(call.bytes(2), wanted))
}

/// `LREM` removes up to so many elements one by one. For more, it copies the list.
const SPLICED_MAX: usize = 64;
/// The overhead of an element.
const MORE_BYTES: usize = 5;
/// The most positions that `LPOS` returns.
const FOUND_MAX: usize = 1 << 20;
const NO_KEY: &str = "ERR no such key";
const OUT_OF_RANGE: &str = "ERR index out of range";

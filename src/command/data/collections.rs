//! What the commands on hashes, sets, sorted sets and lists have in common.

use serde::{Deserialize, Serialize};

use super::positions::at_most;
use crate::draw::distinct;
use crate::facts::{Returns, Touched, UpdateFacts};
use crate::{Context, Cursor, Pattern, Reply, ScanPage, Show, Shown, State};
use quorate_core::model::{Collected, Collection, Form, Millis, Parts};

/// Reads a collection. Without a value it is empty.
///
/// # Errors
/// The error reply, if the value has another type.
pub(crate) fn read<C: Collected>(
    state: &mut State,
    read: impl FnOnce(&mut C) -> Reply,
) -> Result<Reply, Reply> {
    let mut collection = state.take::<C>()?;
    let reply = read(&mut collection);
    state.keep(collection);
    Ok(reply)
}

/// Changes a collection, which grows by `more` bytes at most. If `make` returns an error, it must not have changed
/// anything. An empty collection is deleted.
///
/// # Errors
/// The error reply. Nothing was changed.
pub(crate) fn change<C: Collected>(
    state: &mut State,
    more: usize,
    context: Context<'_>,
    make: impl FnOnce(&mut C) -> Result<Reply, Reply>,
) -> Result<Reply, Reply> {
    let mut collection = state.take::<C>()?;
    let bytes_max = context.collection_bytes_max();
    // What is stored beside the fields of a hash does not grow.
    let bytes_max = bytes_max.saturating_sub(state.expiries_bytes());
    // The limit falls with `max_memory`. What is above it now can still shrink.
    let bytes_max = bytes_max.max(collection.bytes());
    // If the result may be too large, a copy is needed to undo the change. This is rare.
    let may_fit = collection.bytes().saturating_add(more) <= bytes_max;
    let before = (!may_fit).then(|| collection.clone());
    match make(&mut collection) {
        Ok(reply) if collection.bytes() <= bytes_max => {
            state.put(collection, context.now);
            Ok(reply)
        }
        Ok(_) => {
            state.keep(before.unwrap_or_default());
            Err(Reply::too_long(context.collection_bytes_max()))
        }
        Err(unchanged) => {
            state.keep(collection);
            Err(unchanged)
        }
    }
}

/// Returns a page of a collection: see [`Collection::page`].
pub(crate) fn scan<C: Collected>(
    page: &ScanPage,
    state: &mut State,
    now: Millis,
) -> Result<Reply, Reply> {
    let pattern = page.pattern.as_deref().map(Pattern::new).transpose();
    let pattern = pattern.map_err(|error| Reply::Error(format!("ERR {error}")))?;
    let Cursor(start) = Cursor::of_client(page.cursor);
    let collection = state.take::<C>()?;
    state.keep(collection.clone());
    let collection: Collection = collection.into();
    let (mut found, next) = collection.page(start, page.count);
    found.retain(|(name, _)| {
        state.field_expiry(name).is_none_or(|at| at > now)
            && pattern.as_ref().is_none_or(|pattern| pattern.matches(name))
    });
    let show = match page.is_without_values || C::FORM == Form::Names {
        true => Show::Names,
        false => Show::Flat,
    };
    let next = Reply::bulk(next.to_string().as_bytes());
    Ok(Reply::Array(vec![
        next,
        Reply::Entries(Shown::of(C::FORM, found.iter().copied(), show)),
    ]))
}

/// How many random entries a command wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Picked {
    /// One entry, not in an array.
    #[serde(rename = "o")]
    One,
    /// The given number of distinct entries, or all of them if the collection has fewer.
    #[serde(rename = "d")]
    Distinct(u64),
    /// The given number of entries, which may include repeats.
    #[serde(rename = "a")]
    Any(u32),
}

impl Picked {
    pub(crate) const fn count(self) -> u64 {
        match self {
            Self::One => 1,
            Self::Distinct(count) => count,
            Self::Any(count) => count as u64,
        }
    }

    /// The properties of a read of these entries.
    #[inline(always)]
    pub(crate) const fn facts(self) -> UpdateFacts<'static> {
        let bytes = match self {
            Self::Any(count) => count as usize * PICKED_BYTES,
            Self::One | Self::Distinct(_) => 0,
        };
        UpdateFacts::read(bytes)
            .touching(Touched::Scattered(self.count()))
            .returning(Returns::Random)
    }
}

/// The most entries that a pop with this optional count removes.
pub(super) const fn popped(count: Option<u64>) -> u64 {
    match count {
        Some(count) => count,
        None => 1,
    }
}

/// Replies with random entries of a collection.
pub(super) fn pick<C: Collected>(
    picked: Picked,
    show: Show,
    state: &mut State,
    context: Context<'_>,
) -> Result<Reply, Reply> {
    let mut draw = state.draws(context);
    let room = context.value_bytes_max.min(context.reply_bytes_max());
    read::<C>(state, |collection| {
        let total = collection.len();
        let count = match picked {
            Picked::Any(count) if total > 0 => count as usize,
            Picked::Any(_) | Picked::One | Picked::Distinct(_) => {
                total.min(at_most(picked.count()))
            }
        };
        if let Err(refusal) = context.check_work(count, DRAWN_BYTES) {
            return refusal;
        }
        let numbers: Vec<usize> = match picked {
            _ if total == 0 => Vec::new(),
            Picked::One => vec![draw.below(total)],
            Picked::Distinct(count) => distinct(count, total, &mut draw),
            Picked::Any(count) => {
                let numbers = 0..count.min(PICKED_MAX);
                numbers.map(|_| draw.below(total)).collect()
            }
        };
        let entry = |number: &usize| collection.entry(*number).unwrap_or_default();
        let shown = match (picked, &numbers[..]) {
            (Picked::One, []) => return Reply::Nil,
            (Picked::One, [number, ..]) => return Reply::bulk(entry(number).0),
            (_, []) => return Reply::Array(Vec::new()),
            (Picked::Distinct(_), numbers) if numbers.len() > total / PASSED_FOR_ONE => {
                let all = collection.entries();
                let mut rest = numbers.iter().peekable();
                let found = all.enumerate().filter_map(move |(number, entry)| {
                    let is_picked = rest.next_if_eq(&&number).is_some();
                    is_picked.then_some(entry)
                });
                shown_in::<C, _>(found, show, room)
            }
            (_, numbers) => {
                let found: Vec<Parts<'_>> = numbers.iter().map(entry).collect();
                shown_in::<C, _>(found.into_iter(), show, room)
            }
        };
        shown.map_or_else(|| Reply::too_large(room), Reply::Entries)
    })
}

/// Entries as a reply; `None`: they have more bytes than this.
fn shown_in<'a, C: Collected, P: Iterator<Item = Parts<'a>> + Clone>(
    found: P,
    show: Show,
    room: usize,
) -> Option<Shown> {
    let bytes = found.clone().map(|(name, value)| name.len() + value.len());
    let fits = bytes.sum::<usize>() <= room;
    fits.then(|| Shown::of(C::FORM, found, show))
}

/// The number of entries that can be iterated over in the time it takes to look one up by its index.
const PASSED_FOR_ONE: usize = 64;
/// The memory of an entry that was drawn, besides its bytes.
const DRAWN_BYTES: usize = size_of::<(usize, Parts<'_>)>();
/// About what each requested entry costs.
const PICKED_BYTES: usize = 16;
/// How many entries can be requested of which some may be the same.
pub(super) const PICKED_MAX: u32 = 1 << 20;

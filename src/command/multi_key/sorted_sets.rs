//! Commands on several sorted sets.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;

use super::super::number::float;
use super::super::shown::{Show, Shown};
use super::super::{Call, CommandError, Context, DataCommand, Page, Reply, Selection, Update};
use super::operands::Candidates;
use super::operands::Combined;
use super::sets::counted;
use super::{MultiKeyOperation, States, in_time, keys_from};
use crate::data::sets::SetUpdate;
use crate::data::sorted_sets::{SortedSetUpdate, selected};
use quorate_core::model::{Collected, Kind, Members, Ranking, Score};

/// A command on several sorted sets. Sets count as sorted sets whose members have score 1.
#[derive(Debug, Clone)]
pub(crate) enum MultiKeyRanked {
    /// `ZUNION`, `ZINTER`, `ZDIFF` and their like.
    Combine {
        how: Combined,
        /// One for each source; none: all are 1.
        weights: Vec<f64>,
        aggregate: Aggregate,
        /// Whether the first key gets the result.
        is_stored: bool,
        with_scores: bool,
    },
    /// `ZINTERCARD`, with the most to count; 0: all
    Count(usize),
    /// `ZRANGESTORE`
    StoreRange(Selection, Page),
}

/// Which score a member gets that several sets have.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) enum Aggregate {
    #[default]
    Sum,
    Least,
    Greatest,
}

impl Aggregate {
    fn of(self, a: f64, b: f64) -> f64 {
        let score = match self {
            Self::Sum => a + b,
            Self::Least => a.min(b),
            Self::Greatest => a.max(b),
        };
        // The sum of both infinities, as in Redis.
        if score.is_nan() { 0.0 } else { score }
    }
}

/// A source of a command.
enum Source {
    Set(Members),
    Ranked(Ranking),
}

/// About the memory for a member of a result while that is computed and sorted.
const MEMBER_BYTES: usize = 128;

impl Source {
    fn len(&self) -> usize {
        match self {
            Self::Set(set) => set.len(),
            Self::Ranked(set) => set.len(),
        }
    }

    /// The members of the source with their scores. Members of a plain set have score 1.
    fn members(&self) -> impl Iterator<Item = (&[u8], f64)> {
        let (set, ranked) = match self {
            Self::Set(set) => (Some(set), None),
            Self::Ranked(set) => (None, Some(set)),
        };
        let members = set.into_iter().flat_map(Members::entries);
        let scored = ranked.into_iter().flat_map(Ranking::entries);
        let scored = scored.filter_map(|(name, score)| Some((name, Score::decode(score)?.get())));
        members.map(|(name, _)| (name, 1.0)).chain(scored)
    }
}

/// The sources of a command. It can name each of them many times, with different weights.
struct Sources<'a> {
    of: HashMap<&'a Bytes, (Source, i64)>,
    uses: Vec<(&'a Bytes, f64)>,
}

impl MultiKeyRanked {
    pub(super) fn apply(
        &self,
        keys: &[Bytes],
        states: &mut States,
        context: Context<'_>,
    ) -> Result<Reply, Reply> {
        match self {
            Self::Combine {
                how,
                weights,
                aggregate,
                is_stored: false,
                with_scores,
            } => {
                let sources = sources(*how, keys, weights, states, context)?;
                let combined = combined(*how, *aggregate, sources, context)?;
                let show = if *with_scores {
                    Show::Pairs
                } else {
                    Show::Names
                };
                Ok(Reply::Entries(Shown::all(&combined, show)))
            }
            Self::Combine {
                how,
                weights,
                aggregate,
                ..
            } => {
                let sources = sources(
                    *how,
                    keys.get(1..).unwrap_or_default(),
                    weights,
                    states,
                    context,
                )?;
                let combined = combined(*how, *aggregate, sources, context)?;
                store(keys, combined, states, context)
            }
            Self::Count(most) => {
                let sources = sources(Combined::Intersection, keys, &[], states, context)?;
                let count =
                    combined(Combined::Intersection, Aggregate::Sum, sources, context)?.len();
                Ok(Reply::integer(match *most {
                    0 => count,
                    most => count.min(most),
                }))
            }
            Self::StoreRange(selection, page) => {
                let range = SortedSetUpdate::Range(selection.clone(), *page);
                store_read(keys, range, states, context)
            }
        }
    }
}

/// Stores under the first key the members and scores that a read of the second key returns.
pub(super) fn store_read(
    keys: &[Bytes],
    read: impl Into<Update>,
    states: &mut States,
    context: Context<'_>,
) -> Result<Reply, Reply> {
    let source = keys.get(1).map_or(&[][..], |key| key);
    let Reply::Entries(shown) = states.apply(source, read, context)? else {
        return Ok(Reply::Integer(0));
    };
    context.check_work(shown.len(), MEMBER_BYTES)?;
    let found = shown.entries();
    let found = found.filter_map(|(name, score)| Some((name, Score::decode(score)?)));
    store(keys, Ranking::of_members(found), states, context)
}

/// Stores a result under the first key.
fn store(
    keys: &[Bytes],
    set: Ranking,
    states: &mut States,
    context: Context<'_>,
) -> Result<Reply, Reply> {
    let count = set.len();
    states.store(keys.first().map_or(&[][..], |key| key), set, context)?;
    Ok(Reply::integer(count))
}

fn sources<'a>(
    how: Combined,
    keys: &'a [Bytes],
    weights: &[f64],
    states: &mut States,
    context: Context<'_>,
) -> Result<Sources<'a>, Reply> {
    let candidates = Candidates::of(how, keys, states)?;
    let mut of = HashMap::new();
    for key in keys {
        if !of.contains_key(key) {
            of.insert(key, source(key, &candidates, states, context)?);
        }
    }
    let weights = weights.iter().copied().chain(std::iter::repeat(1.0));
    let uses = keys.iter().zip(weights).collect();
    Ok(Sources { of, uses })
}

/// An operand, or the part of it that matters, and how many members it has in all.
fn source(
    key: &Bytes,
    candidates: &Candidates,
    states: &mut States,
    context: Context<'_>,
) -> Result<(Source, i64), Reply> {
    let (source, length) = if states.bytes_of(key, Kind::Set).is_ok() {
        (
            Source::Set(candidates.set(key, states, context)?),
            states.apply(key, SetUpdate::Length, context)?,
        )
    } else {
        (
            Source::Ranked(candidates.sorted_set(key, states, context)?),
            states.apply(key, SortedSetUpdate::Length, context)?,
        )
    };
    Ok((
        source,
        if let Reply::Integer(length) = length {
            length
        } else {
            0
        },
    ))
}

fn combined(
    how: Combined,
    aggregate: Aggregate,
    Sources { of, mut uses }: Sources<'_>,
    context: Context<'_>,
) -> Result<Ranking, Reply> {
    let mut found: HashMap<&[u8], (f64, usize)> = HashMap::new();
    let count = uses.len();
    let mut used = HashSet::new();
    if how != Combined::Difference {
        // Redis adds in this order, which matters for the last digits.
        uses.sort_by_key(|(key, _)| of[*key].1);
    }
    let members = |(source, _): &(Source, i64)| source.len();
    let most = match how {
        Combined::Union => of.values().map(members).sum(),
        Combined::Intersection | Combined::Difference => {
            uses.first().map_or(0, |(key, _)| members(&of[*key]))
        }
    };
    context.check_work(most, MEMBER_BYTES)?;
    for (place, (key, weight)) in uses.into_iter().enumerate() {
        if !used.insert(key) {
            in_time(context)?;
        }
        for (name, score) in of[key].0.members() {
            if how == Combined::Difference && place > 0 {
                found.remove(name);
                continue;
            }
            let score = weight * score;
            let score = if score.is_nan() { 0.0 } else { score };
            let entry = found.entry(name);
            entry
                .and_modify(|(before, times)| {
                    *before = aggregate.of(*before, score);
                    *times += 1;
                })
                .or_insert((score, 1));
        }
    }
    let is_in = |times: usize| how != Combined::Intersection || times == count;
    let found = found.iter().filter(|(_, (_, times))| is_in(*times));
    Ok(Ranking::of_members(found.filter_map(
        |(name, (score, _))| Some((*name, Score::new(*score)?)),
    )))
}

/// `ZUNION numkeys key... [WEIGHTS number...] [AGGREGATE SUM | MIN | MAX] [WITHSCORES]`, `ZINTER`, `ZDIFF`, and with a
/// first key for the result `ZUNIONSTORE`, `ZINTERSTORE`, `ZDIFFSTORE`
pub(crate) fn combine<'a>(
    call: Call<'a>,
    how: Combined,
    is_stored: bool,
) -> Result<DataCommand<'a>, CommandError> {
    let first = usize::from(is_stored) + 2;
    let count = count_of(call, first)?;
    let mut keys = keys_from(call, first, count)?;
    if is_stored {
        call.key(1)?;
        keys.insert(0, call.bytes(1));
    }
    let mut weights = Vec::new();
    let mut aggregate = Aggregate::Sum;
    let mut with_scores = false;
    let mut place = first + count;
    while place < call.len() {
        let left = call.len() - place - 1;
        match call.upper(place).as_slice() {
            b"WEIGHTS" if how != Combined::Difference && left >= count => {
                let words = (place + 1..=place + count).map(|place| call.word(place));
                let read = words.map(|word| float(word).ok_or(CommandError::Weight));
                weights = read.collect::<Result<_, _>>()?;
                place += count;
            }
            b"AGGREGATE" if how != Combined::Difference && left >= 1 => {
                aggregate = match call.upper(place + 1).as_slice() {
                    b"SUM" => Aggregate::Sum,
                    b"MIN" => Aggregate::Least,
                    b"MAX" => Aggregate::Greatest,
                    _ => return Err(CommandError::Syntax),
                };
                place += 1;
            }
            b"WITHSCORES" if !is_stored => with_scores = true,
            _ => return Err(CommandError::Syntax),
        }
        place += 1;
    }
    let multi_key = MultiKeyRanked::Combine {
        how,
        weights,
        aggregate,
        is_stored,
        with_scores,
    };
    Ok(MultiKeyOperation::Ranked(multi_key).on(keys))
}

/// The number of source keys, which begin at this argument.
fn count_of(call: Call<'_>, first: usize) -> Result<usize, CommandError> {
    let count = call.integer(first - 1)?;
    let Some(count) = usize::try_from(count).ok().filter(|count| *count > 0) else {
        return Err(CommandError::NoInput(call.kind.name()));
    };
    match count > call.len() - first {
        true => Err(CommandError::Syntax),
        false => Ok(count),
    }
}

/// `ZINTERCARD numkeys key... [LIMIT count]`
pub(crate) fn count(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    count_of(call, 2)?;
    let (keys, most) = counted(call)?;
    Ok(MultiKeyOperation::Ranked(MultiKeyRanked::Count(most)).on(keys))
}

/// `ZRANGESTORE key key start end [BYSCORE | BYLEX] [REV] [LIMIT offset count]`
pub(crate) fn store_range(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let of_range = Call {
        args: call.args.from(1),
        ..call
    };
    let (selection, mut page) = selected(of_range, None, None)?;
    if page.with_scores {
        return Err(CommandError::Syntax);
    }
    page.with_scores = true;
    let multi_key = MultiKeyRanked::StoreRange(selection, page);
    Ok(MultiKeyOperation::Ranked(multi_key).on(keys_from(call, 1, 2)?))
}

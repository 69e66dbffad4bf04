//! Commands on several sets.

use std::collections::{BTreeSet, HashSet};

use bytes::Bytes;

use super::super::shown::{Show, Shown};
use super::super::{Call, CommandError, Context, DataCommand, Reply, SetUpdate};
use super::operands::{Candidates, Combined};
use super::{MultiKeyOperation, States, keys_from};
use crate::data::sets::in_order;
use quorate_core::model::{Collected, Kind, Members, Packed};

/// A command on several sets.
#[derive(Debug, Clone)]
pub(crate) enum MultiKeySets {
    /// `SUNION`, `SINTER`, `SDIFF`; with `true` the first key gets the result.
    Combine(Combined, bool),
    /// `SINTERCARD`, with the most to count; 0: all
    Count(usize),
    /// `SMOVE` of this member
    Move(Bytes),
}

impl MultiKeySets {
    pub(super) fn apply(
        &self,
        keys: &[Bytes],
        states: &mut States,
        context: Context<'_>,
    ) -> Result<Reply, Reply> {
        match self {
            Self::Combine(how, false) => {
                let sets = sets(*how, keys, states, context)?;
                let combined = how.of(&sets);
                Ok(in_order(Reply::Entries(Shown::all(&combined, Show::Set))))
            }
            Self::Combine(how, true) => {
                let (target, sources) = keys.split_first().unwrap_or((&NO_KEY, &[]));
                let combined = how.of(&sets(*how, sources, states, context)?);
                let count = combined.len();
                states.store(target, combined, context)?;
                Ok(Reply::integer(count))
            }
            Self::Count(most) => {
                let common = Combined::Intersection.of(&sets(
                    Combined::Intersection,
                    keys,
                    states,
                    context,
                )?);
                let count = common.len();
                Ok(Reply::integer(match *most {
                    0 => count,
                    most => count.min(most),
                }))
            }
            Self::Move(member) => {
                let [from, to] = keys else {
                    return Ok(Reply::Nil);
                };
                if states.get(from)?.known().is_none() {
                    return Ok(Reply::Integer(0));
                }
                states.bytes_of(to, Kind::Set)?;
                let is_there = states.apply(from, SetUpdate::Contains(member.clone()), context)?
                    != Reply::Integer(0);
                if is_there && from != to {
                    let member = || Packed::new(std::iter::once(&member[..]));
                    // Added first: the target may be full. It may have the member already, which is no error.
                    states.apply(to, SetUpdate::Add(member()), context)?;
                    states.apply(from, SetUpdate::Remove(member()), context)?;
                }
                Ok(is_there.into())
            }
        }
    }
}

impl Combined {
    fn of(self, sets: &[Members]) -> Members {
        let Some((first, others)) = sets.split_first() else {
            return Members::default();
        };
        if self == Self::Union {
            let names = sets.iter().flat_map(Members::entries);
            let all: BTreeSet<&[u8]> = names.map(|(name, _)| name).collect();
            return Members::of_sorted(all.into_iter());
        }
        let is_common = self == Self::Intersection;
        let smallest = sets.iter().min_by_key(|set| set.len());
        let (first, others) = match smallest {
            Some(smallest) if is_common && smallest.len() < first.len() => (smallest, sets),
            _ => (first, others),
        };
        let mut left: Vec<&[u8]> = first.entries().map(|(name, _)| name).collect();
        for other in others {
            if left.len() < other.len() / HASHED_PER_LOOKUP {
                left.retain(|name| other.contains(name) == is_common);
                continue;
            }
            let names: HashSet<&[u8]> = other.entries().map(|(name, _)| name).collect();
            left.retain(|name| names.contains(name) == is_common);
        }
        Members::of_sorted(left.into_iter())
    }
}

/// The first set and the others, each of them once: to name one again makes no difference.
fn sets(
    how: Combined,
    keys: &[Bytes],
    states: &mut States,
    context: Context<'_>,
) -> Result<Vec<Members>, Reply> {
    let candidates = Candidates::of(how, keys, states)?;
    let mut others = HashSet::new();
    let keys = keys.iter().enumerate();
    let distinct = keys.filter(|(place, key)| *place == 0 || others.insert(*key));
    let sets = distinct.map(|(_, key)| candidates.set(key, states, context));
    let sets: Vec<Members> = sets.collect::<Result<_, _>>()?;
    let counts = sets.iter().map(Members::len);
    let at_once = match how {
        Combined::Union => counts.sum(),
        Combined::Intersection | Combined::Difference => counts.max().unwrap_or(0),
    };
    context.check_work(at_once, MEMBER_BYTES)?;
    Ok(sets)
}

/// The memory for a member in a list and in a table.
const MEMBER_BYTES: usize = 3 * size_of::<&[u8]>();

/// `SUNION key...`, `SINTER`, `SDIFF`, and with a first key for the result `SUNIONSTORE`, `SINTERSTORE`, `SDIFFSTORE`
pub(crate) fn combine<'a>(
    call: Call<'a>,
    how: Combined,
    is_stored: bool,
) -> Result<DataCommand<'a>, CommandError> {
    let keys = keys_from(call, 1, call.len() - 1)?;
    let multi_key = MultiKeySets::Combine(how, is_stored);
    Ok(MultiKeyOperation::Sets(multi_key).on(keys))
}

/// `SINTERCARD numkeys key... [LIMIT count]`
pub(crate) fn count(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let (keys, most) = counted(call)?;
    Ok(MultiKeyOperation::Sets(MultiKeySets::Count(most)).on(keys))
}

/// The keys and the limit of `SINTERCARD` and `ZINTERCARD`.
pub(super) fn counted(call: Call<'_>) -> Result<(Vec<Bytes>, usize), CommandError> {
    let count = call.integer(1).unwrap_or(0);
    let Some(count) = usize::try_from(count).ok().filter(|count| *count > 0) else {
        return Err(CommandError::NoKeys);
    };
    if count > call.len() - 2 {
        return Err(CommandError::TooManyKeys);
    }
    let most = match (call.len() - 2 - count, call.upper(2 + count).as_slice()) {
        (0, _) => 0,
        (2, b"LIMIT") => {
            let most = call.integer(3 + count).unwrap_or(-1);
            usize::try_from(most).map_err(|_| CommandError::Negative("LIMIT"))?
        }
        _ => return Err(CommandError::Syntax),
    };
    Ok((keys_from(call, 2, count)?, most))
}

/// `SMOVE key key member`
pub(crate) fn move_member(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let multi_key = MultiKeySets::Move(call.bytes(3));
    Ok(MultiKeyOperation::Sets(multi_key).on(keys_from(call, 1, 2)?))
}

/// About so many members are hashed in the time that it takes to look one up.
const HASHED_PER_LOOKUP: usize = 16;
static NO_KEY: Bytes = Bytes::new();

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::model::{Database, Millis};

    /// Regression test: a command can name a large set a thousand times, which was then read as often.
    #[test]
    fn a_set_that_is_named_again_costs_nothing() {
        let keys: Vec<Bytes> = vec![Bytes::from_static(b"k"); 1_000];
        let mut states = States::new(Database::default());
        states.add(keys[0].clone(), None, None, Millis(0));
        let context = Context {
            now: Millis(0),
            lead: quorate_core::model::Lead::NONE,
            database: states.database(),
            value_bytes_max: usize::MAX,
            bounds: &crate::Bounds::PLAIN,
            seed: 0,
            limit: &crate::Limit::at_once(),
        };
        let sets = sets(Combined::Union, &keys, &mut states, context).unwrap();
        // The first one, and the others, of which it is one.
        assert_eq!(sets.len(), 2);
    }
}

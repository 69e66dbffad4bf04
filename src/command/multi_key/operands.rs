//! The operands of intersections and differences. Of a large one, only the members count that a small one has too.

use bytes::Bytes;

use super::States;
use crate::data::sets::SetUpdate;
use crate::data::sorted_sets::SortedSetUpdate;
use crate::reply::Reply;
use crate::state::Context;
use quorate_core::model::{
    Collected, Kind, LARGE_COLLECTION_BYTES, Members, Packed, Ranking, Score,
};

/// How sets are combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Combined {
    /// The members of all.
    Union,
    /// The members that all have.
    Intersection,
    /// The members of the first one that no other has.
    Difference,
}

/// The names that can be in the result, if they are far fewer than those of some operand.
pub(super) struct Candidates(Option<Packed>);

impl Candidates {
    pub(super) fn of(how: Combined, keys: &[Bytes], states: &mut States) -> Result<Self, Reply> {
        let sized = keys
            .iter()
            .map(|key| Ok((states.get(key)?.held_bytes(), key)));
        let sized = sized.collect::<Result<Vec<_>, Reply>>()?;
        let bound = match how {
            Combined::Union => None,
            Combined::Intersection => sized.iter().min(),
            Combined::Difference => sized.first(),
        };
        let Some((_, key)) =
            bound.filter(|(few, _)| sized.iter().any(|(many, _)| is_far_larger(*many, *few)))
        else {
            return Ok(Self(None));
        };
        Ok(Self(Some(if states.bytes_of(key, Kind::Set).is_ok() {
            Packed::new(
                states
                    .collection::<Members>(key)?
                    .entries()
                    .map(|entry| entry.0),
            )
        } else {
            Packed::new(
                states
                    .collection::<Ranking>(key)?
                    .entries()
                    .map(|entry| entry.0),
            )
        })))
    }

    /// A set, or the part of it that matters.
    pub(super) fn set(
        &self,
        key: &[u8],
        states: &mut States,
        context: Context<'_>,
    ) -> Result<Members, Reply> {
        let Some(names) = self.if_fewer(states.bytes_of(key, Kind::Set)?) else {
            return states.collection(key);
        };
        let replies =
            elements(states.apply(key, SetUpdate::ContainsMany(names.clone()), context)?);
        let mut found = Vec::from_iter(
            names
                .iter()
                .zip(replies)
                .filter(|(_, reply)| *reply == Reply::Integer(1))
                .map(|(name, _)| name),
        );
        found.sort_unstable();
        Ok(Members::of_sorted(found.into_iter()))
    }

    /// Reads a sorted set, or only the part of it that can be in the result.
    pub(super) fn sorted_set(
        &self,
        key: &[u8],
        states: &mut States,
        context: Context<'_>,
    ) -> Result<Ranking, Reply> {
        let Some(names) = self.if_fewer(states.bytes_of(key, Kind::SortedSet)?) else {
            return states.collection(key);
        };
        let replies =
            elements(states.apply(key, SortedSetUpdate::Scores(names.clone()), context)?);
        Ok(Ranking::of_members(names.iter().zip(replies).filter_map(
            |(name, reply)| {
                let Reply::Decimal(score) = reply else {
                    return None;
                };
                Some((name, Score::new(score.parse().ok()?)?))
            },
        )))
    }

    fn if_fewer(&self, bytes: usize) -> Option<&Packed> {
        self.0
            .as_ref()
            .filter(|names| is_far_larger(bytes, names.bytes()))
    }
}

const fn is_far_larger(bytes: usize, than: usize) -> bool {
    bytes >= LARGE_COLLECTION_BYTES && bytes / 8 > than
}

fn elements(reply: Reply) -> Vec<Reply> {
    if let Reply::Array(replies) = reply {
        replies
    } else {
        Vec::new()
    }
}

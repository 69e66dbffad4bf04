//! Commands on sorted sets.

mod add;
mod parse;
mod selection;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::collections::{Picked, change, pick, popped, read, scan as scan_entries};
use crate::facts::{Cost, Touched, UpdateFacts};
use crate::number::score_text;
use crate::shown::{Show, Shown};
use crate::{Context, KeyEvent, Reply, ScanPage, State};
pub use add::AddOptions;
pub(crate) use parse::*;
use quorate_core::model::{Collected, Packed, Ranking, Score};
pub use selection::{NameBound, Page, ScoreBound, Selection};

/// An operation on a sorted set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortedSetUpdate {
    /// `ZADD`: each score is followed by its member.
    #[serde(rename = "a")]
    Add(AddOptions, Packed),
    /// `ZINCRBY`, `ZADD` with INCR
    #[serde(rename = "i")]
    Increment(AddOptions, Bytes, Bytes),
    /// `ZREM`
    #[serde(rename = "d")]
    Remove(Packed),
    /// `ZSCORE`
    #[serde(rename = "s")]
    Score(Bytes),
    /// `ZMSCORE`
    #[serde(rename = "m")]
    Scores(Packed),
    /// `ZCARD`
    #[serde(rename = "l")]
    Length,
    /// `ZCOUNT`, `ZLEXCOUNT`
    #[serde(rename = "c")]
    Count(Selection),
    /// `ZRANK`, `ZREVRANK`
    #[serde(rename = "k")]
    Rank {
        /// The member.
        member: Bytes,
        /// Whether the rank is counted from the greatest score.
        is_reversed: bool,
        /// Whether the reply includes the member's score.
        with_score: bool,
    },
    /// `ZRANGE` and similar commands
    #[serde(rename = "r")]
    Range(Selection, Page),
    /// `ZREMRANGEBYRANK`, `ZREMRANGEBYSCORE`, `ZREMRANGEBYLEX`
    #[serde(rename = "x")]
    RemoveRange(Selection),
    /// `ZPOPMIN`; `ZPOPMAX` with `true`. `None`: one member.
    #[serde(rename = "p")]
    Pop(bool, Option<u64>),
    /// `ZRANDMEMBER`; with scores if `true`
    #[serde(rename = "e")]
    Pick(Picked, bool),
    /// `ZSCAN`
    #[serde(rename = "n")]
    Scan(ScanPage),
}

impl SortedSetUpdate {
    #[inline(always)]
    pub(crate) const fn facts(&self) -> UpdateFacts<'_> {
        use {KeyEvent as E, UpdateFacts as F};
        let facts = match self {
            Self::Add(_, pairs) => F::producer(pairs.bytes(), &[E::ZAdd]),
            Self::Increment(_, by, member) => F::producer(by.len() + member.len(), &[E::ZIncr]),
            Self::Remove(members) => F::consumer(members.bytes(), &[E::ZRem]),
            Self::Score(member) | Self::Rank { member, .. } => F::read(member.len()),
            Self::Scores(members) => F::read(members.bytes()),
            Self::Length => F::read(0),
            Self::Count(selection) => F::read(selection.bytes()),
            Self::Range(selection, page) => {
                F::read(selection.bytes()).touching(Touched::Shown(selection, page))
            }
            Self::RemoveRange(selection) => {
                let events: &[E] = match selection {
                    Selection::Ranks(..) | Selection::RanksFromEnd(..) => &[E::ZRemRangeByRank],
                    Selection::Scores(..) => &[E::ZRemRangeByScore],
                    Selection::Names(..) => &[E::ZRemRangeByLex],
                };
                F::consumer(selection.bytes(), events).touching(Touched::Removed(selection))
            }
            Self::Pop(is_max, count) => F::pop(if *is_max {
                &[E::ZPopMax]
            } else {
                &[E::ZPopMin]
            })
            .touching(Touched::Scattered(popped(*count))),
            Self::Pick(picked, _) => picked.facts(),
            Self::Scan(page) => page.facts(),
        };
        facts.doing(Cost::Editing)
    }

    pub(crate) fn apply(&self, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
        match self {
            Self::Add(options, pairs) => options.add(pairs, state, context),
            Self::Increment(options, by, member) => options.increment(by, member, state, context),
            Self::Remove(members) => change(state, 0, context, |set: &mut Ranking| {
                let before = set.len();
                set.change_all(members.iter().map(|member| ((), member)), |(), _| None);
                match before - set.len() {
                    0 => Err(Reply::Integer(0)),
                    removed => Ok(Reply::integer(removed)),
                }
            }),
            Self::RemoveRange(selection) => change(state, 0, context, |set: &mut Ranking| {
                match selection.of(set) {
                    (_, 0) => Err(Reply::Integer(0)),
                    (from, count) => {
                        set.remove_ranks(from, count);
                        Ok(Reply::integer(count))
                    }
                }
            }),
            Self::Pop(is_max, count) => take(*is_max, *count, state, context),
            Self::Pick(picked, with_scores) => {
                let show = if *with_scores {
                    Show::Pairs
                } else {
                    Show::Names
                };
                pick::<Ranking>(*picked, show, state, context)
            }
            Self::Scan(page) => scan_entries::<Ranking>(page, state, context.now),
            Self::Score(member) => read(state, |set: &mut Ranking| scored(set.score(member))),
            Self::Scores(members) => read(state, |set: &mut Ranking| {
                context.array_for(members.iter(), |member| scored(set.score(member)))
            }),
            Self::Length => read(state, |set: &mut Ranking| Reply::integer(set.len())),
            Self::Count(selection) => read(state, |set: &mut Ranking| {
                Reply::integer(selection.of(set).1)
            }),
            Self::Rank {
                member,
                is_reversed,
                with_score,
            } => read(state, |set: &mut Ranking| {
                let Some((rank, score)) = set.rank(member) else {
                    return if *with_score {
                        Reply::NoArray
                    } else {
                        Reply::Nil
                    };
                };
                let rank = Reply::integer(if *is_reversed {
                    set.len() - 1 - rank
                } else {
                    rank
                });
                if *with_score {
                    Reply::Array(vec![rank, scored(Some(score))])
                } else {
                    rank
                }
            }),
            Self::Range(selection, page) => read(state, |set: &mut Ranking| {
                Reply::Entries(page.show(selection, set))
            }),
        }
    }
}

fn scored(score: Option<Score>) -> Reply {
    score.map_or(Reply::Nil, |score| Reply::Decimal(score_text(score)))
}

/// Removes the members with the least or the greatest scores, and returns them.
fn take(
    is_max: bool,
    count: Option<u64>,
    state: &mut State,
    context: Context<'_>,
) -> Result<Reply, Reply> {
    change(state, 0, context, |set: &mut Ranking| {
        let most = usize::try_from(count.unwrap_or(1)).unwrap_or(usize::MAX);
        let most = most.min(set.len());
        if most == 0 {
            return Err(Reply::Array(Vec::new()));
        }
        let from = if is_max { set.len() - most } else { 0 };
        let reply = match (count, set.entry(from)) {
            (None, Some((member, score))) => {
                Reply::Array(vec![Reply::bulk(member), scored(Score::decode(score))])
            }
            _ => {
                let taken = Shown::new(Ranking::FORM, set.slice(from, most), most, Show::Pairs);
                Reply::Entries(if is_max { taken.reversed() } else { taken })
            }
        };
        set.remove_ranks(from, most);
        Ok(reply)
    })
}

//! `ZADD` and `ZINCRBY`.

use serde::{Deserialize, Serialize};

use super::super::collections::change;
use super::scored;
use crate::number::{NO_FLOAT, float};
use crate::{Context, Reply, State};
use quorate_core::model::{Packed, Ranking, Score};

/// Which members `ZADD` adds or changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddOptions {
    /// Only new members (`NX`), or only those that exist (`XX`).
    pub(super) only: Option<Existing>,
    /// Only if the new score is greater or less than the present one.
    pub(super) compared: Option<Compared>,
    /// The reply counts members with another score too.
    pub(super) counts_changed: bool,
}

/// Whether members must exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Existing {
    /// `NX`
    #[serde(rename = "n")]
    No,
    /// `XX`
    #[serde(rename = "x")]
    Yes,
}

/// How the new score must compare with the present one, if there is one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Compared {
    /// `GT`
    #[serde(rename = "g")]
    Greater,
    /// `LT`
    #[serde(rename = "l")]
    Less,
}

impl AddOptions {
    /// The options without `GT` and `LT`. `must_exist`: `XX` if true, `NX` if false.
    pub(crate) fn uncompared(must_exist: Option<bool>, counts_changed: bool) -> Self {
        Self {
            only: must_exist.map(|must| if must { Existing::Yes } else { Existing::No }),
            compared: None,
            counts_changed,
        }
    }

    fn allows(self, before: Option<Score>, score: Score) -> bool {
        match (self.only, before) {
            (Some(Existing::No), Some(_)) | (Some(Existing::Yes), None) => return false,
            _ => {}
        }
        match (self.compared, before) {
            (Some(Compared::Greater), Some(before)) => score > before,
            (Some(Compared::Less), Some(before)) => score < before,
            (_, None) | (None, _) => true,
        }
    }

    pub(super) fn add(
        self,
        pairs: &Packed,
        state: &mut State,
        context: Context<'_>,
    ) -> Result<Reply, Reply> {
        let mut parts = pairs.iter();
        let mut scored = Vec::new();
        // Nothing is changed if one of the scores is wrong.
        while let (Some(score), Some(member)) = (parts.next(), parts.next()) {
            scored.push((parsed(score)?, member));
        }
        self.add_scored(&scored, pairs.bytes(), state, context)
    }

    /// Adds members whose names have at most `bytes` together.
    pub(crate) fn add_scored(
        self,
        scored: &[(Score, &[u8])],
        bytes: usize,
        state: &mut State,
        context: Context<'_>,
    ) -> Result<Reply, Reply> {
        change(
            state,
            bytes + SCORE_BYTES * scored.len(),
            context,
            |set: &mut Ranking| {
                let mut added = 0;
                let mut changed = 0;
                set.change_all(scored.iter().copied(), |&score, before| {
                    if !self.allows(before, score) || before == Some(score) {
                        return before;
                    }
                    match before {
                        None => added += 1,
                        Some(_) => changed += 1,
                    }
                    Some(score)
                });
                let counted = if self.counts_changed {
                    added + changed
                } else {
                    added
                };
                match added + changed {
                    0 => Err(Reply::Integer(0)),
                    _ => Ok(Reply::Integer(counted)),
                }
            },
        )
    }

    pub(super) fn increment(
        self,
        by: &[u8],
        member: &[u8],
        state: &mut State,
        context: Context<'_>,
    ) -> Result<Reply, Reply> {
        let by = parsed(by)?;
        let more = member.len() + SCORE_BYTES;
        change(state, more, context, |set: &mut Ranking| {
            let before = set.score(member);
            let sum = before.map_or_default(Score::get) + by.get();
            let sum = Score::new(sum).ok_or_else(|| Reply::error(NOT_A_NUMBER))?;
            if !self.allows(before, sum) {
                return Err(Reply::Nil);
            }
            if before == Some(sum) {
                return Err(scored(Some(sum)));
            }
            set.set(member, sum);
            Ok(scored(Some(sum)))
        })
    }
}

fn parsed(text: &[u8]) -> Result<Score, Reply> {
    let score = float(text).and_then(Score::new);
    score.ok_or_else(|| Reply::error(NO_FLOAT))
}

/// The most that an entry has in addition to its member.
const SCORE_BYTES: usize = 16;
const NOT_A_NUMBER: &str = "ERR resulting score is not a number (NaN)";

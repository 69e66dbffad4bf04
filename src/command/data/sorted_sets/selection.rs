//! Which members of a sorted set a command is about.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::super::positions::span;
use crate::CommandError;
use crate::number::bound;
use crate::shown::{Show, Shown};
use quorate_core::model::{Collected, Ranking, Score};

/// A range of members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selection {
    /// From one rank to another, both included; negative ones count from the end.
    #[serde(rename = "r")]
    Ranks(i64, i64),
    /// From one rank to another, like `Ranks`, but rank 0 has the greatest score.
    #[serde(rename = "v")]
    RanksFromEnd(i64, i64),
    /// Members whose scores are between two bounds.
    #[serde(rename = "s")]
    Scores(ScoreBound, ScoreBound),
    /// Members whose names are between two bounds: for sets whose members all have the same score.
    #[serde(rename = "n")]
    Names(NameBound, NameBound),
}

/// An end of a range of scores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScoreBound {
    /// The bits of the number, which is not NaN.
    score: u64,
    is_exclusive: bool,
}

/// An end of a range of names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NameBound {
    /// `-`: before all names.
    #[serde(rename = "f")]
    First,
    /// `+`: behind all names.
    #[serde(rename = "l")]
    Last,
    /// `[`: this name is included.
    #[serde(rename = "i")]
    Including(Bytes),
    /// `(`: this name is not included.
    #[serde(rename = "e")]
    Excluding(Bytes),
}

impl ScoreBound {
    /// Parses a number, with `(` before it if it is not included.
    pub(super) fn parse(word: &[u8]) -> Result<Self, CommandError> {
        let (text, is_exclusive) = match word.strip_prefix(b"(") {
            Some(text) => (text, true),
            None => (word, false),
        };
        let score = bound(text).ok_or(CommandError::ScoreRange)?;
        Ok(Self {
            score: score.to_bits(),
            is_exclusive,
        })
    }

    /// Whether a score is below the range that begins here.
    fn is_above(self, score: Score) -> bool {
        let begin = f64::from_bits(self.score);
        score.get() < begin || (self.is_exclusive && score.get() <= begin)
    }

    /// Whether a score is not above the range that ends here.
    fn includes(self, score: Score) -> bool {
        let end = f64::from_bits(self.score);
        score.get() < end || (!self.is_exclusive && score.get() <= end)
    }
}

impl NameBound {
    /// Parses `-`, `+`, or a name after `[` or `(`.
    pub(super) fn parse(word: &[u8]) -> Result<Self, CommandError> {
        let name = || Bytes::copy_from_slice(&word[1..]);
        match word.first() {
            Some(b'-') if word.len() == 1 => Ok(Self::First),
            Some(b'+') if word.len() == 1 => Ok(Self::Last),
            Some(b'[') => Ok(Self::Including(name())),
            Some(b'(') => Ok(Self::Excluding(name())),
            _ => Err(CommandError::NameRange),
        }
    }

    fn is_above(&self, name: &[u8]) -> bool {
        match self {
            Self::First => false,
            Self::Last => true,
            Self::Including(begin) => name < begin,
            Self::Excluding(begin) => name <= begin,
        }
    }

    fn includes(&self, name: &[u8]) -> bool {
        match self {
            Self::First => false,
            Self::Last => true,
            Self::Including(end) => name <= end,
            Self::Excluding(end) => name < end,
        }
    }

    const fn bytes(&self) -> usize {
        match self {
            Self::First | Self::Last => 0,
            Self::Including(name) | Self::Excluding(name) => name.len(),
        }
    }
}

impl Selection {
    /// The first selected rank, and how many there are.
    pub(crate) fn of(&self, set: &Ranking) -> (usize, usize) {
        let (from, end) = match self {
            Self::Ranks(start, end) => return span(*start, *end, set.len()),
            Self::RanksFromEnd(start, end) => {
                let (from, count) = span(*start, *end, set.len());
                return (set.len() - from - count, count);
            }
            Self::Scores(begin, end) => (
                set.count_before(|score, _| begin.is_above(score)),
                set.count_before(|score, _| end.includes(score)),
            ),
            Self::Names(begin, end) => (
                set.count_before(|_, name| begin.is_above(name)),
                set.count_before(|_, name| end.includes(name)),
            ),
        };
        (from, end.saturating_sub(from))
    }

    pub(super) const fn bytes(&self) -> usize {
        match self {
            Self::Ranks(..) | Self::RanksFromEnd(..) | Self::Scores(..) => 0,
            Self::Names(begin, end) => begin.bytes() + end.bytes(),
        }
    }
}

/// Which part of a selection is shown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// Whether the member with the greatest score comes first.
    pub(super) is_reversed: bool,
    /// Whether each member is followed by its score.
    pub(crate) with_scores: bool,
    /// How many members are left out at the beginning, and how many are shown; below zero: all.
    pub(super) limit: Option<(i64, i64)>,
}

impl Page {
    /// How many members the page shows at most.
    pub(crate) fn count_max(self) -> usize {
        self.limit
            .and_then(|(_, count)| count.try_into().ok())
            .unwrap_or(usize::MAX)
    }

    pub(crate) fn show(self, selection: &Selection, set: &Ranking) -> Shown {
        let (mut from, mut count) = selection.of(set);
        if let Some((skipped, most)) = self.limit {
            // As in Redis, nothing is shown if it is below zero.
            let skipped = usize::try_from(skipped).unwrap_or(count).min(count);
            let shown = usize::try_from(most).unwrap_or(usize::MAX);
            let shown = shown.min(count - skipped);
            from += match self.is_reversed {
                true => count - skipped - shown,
                false => skipped,
            };
            count = shown;
        }
        let show = if self.with_scores {
            Show::Pairs
        } else {
            Show::Names
        };
        let shown = Shown::new(Ranking::FORM, set.slice(from, count), count, show);
        if self.is_reversed {
            shown.reversed()
        } else {
            shown
        }
    }
}

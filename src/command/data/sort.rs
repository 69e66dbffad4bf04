//! Sorts the elements of a list, a set or a sorted set: `SORT` as far as it needs no other key.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use super::collections::read;
use super::positions::window;
use crate::facts::{Cost, Touched, UpdateFacts};
use crate::{Context, Reply, Show, Shown, State};
use quorate_core::model::{Collected, Elements, Form, Kind, Members, Ranking};

/// A read of elements in some order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SortUpdate {
    /// What is compared. `None`: the elements keep their order, which for a set is that of their bytes.
    pub(crate) comparison: Option<Comparison>,
    pub(crate) is_descending: bool,
    /// How many elements are left out at the beginning.
    pub(crate) skipped: u64,
    /// The most elements to return.
    pub(crate) count: Option<u64>,
}

/// How weights are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Comparison {
    #[serde(rename = "n")]
    Numbers,
    /// `ALPHA`
    #[serde(rename = "b")]
    Bytes,
}

/// An element, and what it is sorted by. `None`: a key that should hold the weight is missing.
pub(crate) type Weighted<'a> = (&'a [u8], Option<&'a [u8]>);

impl SortUpdate {
    #[inline(always)]
    pub(crate) const fn facts(&self) -> UpdateFacts<'_> {
        let touched = match self.comparison {
            Some(_) => Touched::Compared,
            None => Touched::Window(self.skipped, self.count),
        };
        UpdateFacts::read(0).touching(touched).doing(Cost::Sorting)
    }

    pub(crate) fn apply(&self, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
        let kind = state.known().map(|known| known.kind);
        if kind == Some(Kind::Set) {
            read(state, |set: &mut Members| self.reply(set, context))
        } else if kind == Some(Kind::SortedSet) {
            read(state, |set: &mut Ranking| self.reply(set, context))
        } else {
            read(state, |list: &mut Elements| self.reply(list, context))
        }
    }

    /// The page of the elements in the order of their weights. It takes O(n log n) time.
    pub(crate) fn sorted<'a, W: Iterator<Item = Weighted<'a>>>(
        &self,
        weighted: W,
    ) -> Result<Shown, Reply> {
        if self.comparison == Some(Comparison::Bytes) {
            return Ok(self.arranged(weighted.collect(), |a, b| a.1.cmp(&b.1)));
        }
        let numbers = weighted.map(|(element, weight)| {
            let number = weight.map_or(Some(0.0), number);
            Ok((element, number.ok_or_else(|| Reply::error(NO_NUMBER))?))
        });
        let numbers = numbers.collect::<Result<_, Reply>>()?;
        Ok(self.arranged(numbers, |a, b| {
            a.1.total_cmp(&b.1).then_with(|| a.0.cmp(b.0))
        }))
    }

    fn reply<C: Collected>(&self, collection: &C, context: Context<'_>) -> Reply {
        if self.comparison.is_some() {
            let weighted = collection.entries().map(|(name, _)| (name, Some(name)));
            return context
                .check_work(collection.len(), SORTED_BYTES)
                .and_then(|()| self.sorted(weighted))
                .map_or_else(|error| error, Reply::Entries);
        }
        let page = window(self.skipped, self.count, collection.len());
        let shown = |from| {
            let entries = collection.slice(from, page.len());
            Shown::new(C::FORM, entries, page.len(), Show::Names)
        };
        Reply::Entries(if self.is_descending {
            shown(collection.len() - page.end).reversed()
        } else {
            shown(page.start)
        })
    }

    fn arranged<W>(
        &self,
        mut all: Vec<(&[u8], W)>,
        compare: impl Fn(&(&[u8], W), &(&[u8], W)) -> Ordering,
    ) -> Shown {
        if self.is_descending {
            all.sort_by(|a, b| compare(b, a));
        } else {
            all.sort_by(compare);
        }
        let page = all[window(self.skipped, self.count, all.len())].iter();
        let names = page.map(|(element, _)| (*element, &[][..]));
        Shown::of(Form::Names, names, Show::Names)
    }
}

/// Parses a weight. As in Valkey, it ends at a zero byte, and one that a float cannot hold is refused.
fn number(weight: &[u8]) -> Option<f64> {
    let text = str::from_utf8(weight.split(|byte| *byte == 0).next()?).ok()?;
    let number: f64 = text.parse().ok()?;
    let digits = text.split(['e', 'E']).next()?;
    let is_lost = (number == 0.0 || number.is_infinite())
        && digits.contains(|digit| matches!(digit, '1'..='9'));
    // The sum turns -0 into 0.
    (!number.is_nan() && !is_lost).then_some(number + 0.0)
}

/// An element with its weight, and half as much again to sort it.
pub(crate) const SORTED_BYTES: usize = size_of::<Weighted<'_>>() * 3 / 2;
const NO_NUMBER: &str = "ERR One or more scores can't be converted into double";

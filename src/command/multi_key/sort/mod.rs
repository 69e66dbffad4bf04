//! `SORT` with other keys: those that its patterns name, and the one that gets its result.

mod lookups;
mod pattern;

use bytes::Bytes;

use self::lookups::Lookups;
use self::pattern::KeyPattern;
use super::{MultiKeyCommand, MultiKeyOperation, States};
use crate::data::sort::{Comparison, SORTED_BYTES, SortUpdate};
use crate::{Call, CommandError, Context, DataCommand, Host, Reply, Shown};
use quorate_core::model::{Collected, Elements};

/// A `SORT` with patterns or `STORE`. Its source is the last key of the command.
#[derive(Debug, Clone, Default)]
pub(crate) struct MultiKeySort {
    order: SortUpdate,
    /// Names the weight of each element. `None`: the elements are their own weights, or are not sorted.
    by: Option<KeyPattern>,
    /// What is returned in place of each element.
    gets: Vec<KeyPattern>,
    /// Whether the first key of the command gets the result.
    pub(super) is_stored: bool,
    /// The first option that needs the right to read all keys.
    pub(crate) first_pattern: Option<&'static str>,
    /// The first option whose keys may be in another Redis Cluster slot than the source.
    first_stray: Option<&'static str>,
    /// Whether the command fails if it has such an option.
    keeps_to_slot: bool,
}

impl MultiKeySort {
    /// The read that gives the elements of the source.
    pub(super) fn source_read(&self) -> SortUpdate {
        if self.by.is_some() {
            SortUpdate::default()
        } else {
            self.order
        }
    }

    pub(super) fn finds_keys(&self) -> bool {
        self.patterns().any(KeyPattern::has_keys)
    }

    pub(super) fn bytes(&self) -> usize {
        self.patterns().map(KeyPattern::bytes).sum()
    }

    pub(super) fn apply(
        &self,
        keys: &[Bytes],
        states: &mut States,
        host: &mut Host,
        context: Context<'_>,
    ) -> Result<Reply, Reply> {
        if let Some(option) = self.first_stray.filter(|_| self.keeps_to_slot) {
            return Err(Reply::Error(format!(
                "ERR {option} option of SORT denied in Cluster mode when keys formed by the pattern may be in different slots."
            )));
        }
        let source = keys.last().map_or(&[][..], |key| key);
        let Reply::Entries(mut elements) = states.apply(source, self.source_read(), context)?
        else {
            // The reply of a home is still to come.
            return Ok(Reply::Nil);
        };
        let mut lookups = Lookups::new(states, host, context);
        if self.by.is_some() {
            context.check_work(elements.len(), SORTED_BYTES + size_of::<Bytes>())?;
            let weights = lookups.values(names(&elements), self.by.as_slice())?;
            let weights = weights.iter().map(Option::as_deref);
            elements = self.order.sorted(names(&elements).zip(weights))?;
        }
        let values = lookups.values(names(&elements), &self.gets)?;
        if !self.is_stored {
            return Ok(if self.gets.is_empty() {
                Reply::Entries(elements)
            } else {
                Reply::Array(values.into_iter().map(Reply::from).collect())
            });
        }
        let mut list = Elements::default();
        if self.gets.is_empty() {
            list.insert(0, names(&elements));
        } else {
            list.insert(
                0,
                values
                    .iter()
                    .map(|value| value.as_deref().unwrap_or_default()),
            );
        }
        let length = list.len();
        states.store(&keys[0], list, context)?;
        Ok(Reply::integer(length))
    }

    fn patterns(&self) -> impl Iterator<Item = &KeyPattern> {
        self.by.iter().chain(&self.gets)
    }

    /// Notes what a pattern of a command on `source` requires.
    fn note(&mut self, option: &'static str, pattern: &KeyPattern, source: &[u8]) {
        self.first_pattern.get_or_insert(option);
        if !pattern.is_element() && !pattern.shares_slot_with(source) {
            self.first_stray.get_or_insert(option);
        }
    }
}

impl MultiKeyCommand {
    /// Makes a `SORT` fail, as in a Redis Cluster, if its patterns can name keys in other slots than that of its source.
    pub fn keep_to_slot(&mut self) {
        if let MultiKeyOperation::Sort(sort) = &mut self.operation {
            sort.keeps_to_slot = true;
        }
    }
}

fn names(elements: &Shown) -> impl Iterator<Item = &[u8]> {
    elements.entries().map(|(name, _)| name)
}

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern]... [ASC | DESC] [ALPHA] [STORE key]`, `SORT_RO`
pub(crate) fn sort(call: Call<'_>, may_store: bool) -> Result<DataCommand<'_>, CommandError> {
    let source = call.key(1)?;
    let mut sort = MultiKeySort::default();
    let mut comparison = Comparison::Numbers;
    let mut is_sorted = true;
    let mut target = None;
    let mut place = 2;
    while place < call.len() {
        let left = call.len() - place - 1;
        match call.upper(place).as_slice() {
            b"ASC" => sort.order.is_descending = false,
            b"DESC" => sort.order.is_descending = true,
            b"ALPHA" => comparison = Comparison::Bytes,
            b"LIMIT" if left >= 2 => {
                sort.order.skipped = call.integer(place + 1)?.try_into().unwrap_or(0);
                sort.order.count = call.integer(place + 2)?.try_into().ok();
                place += 2;
            }
            b"STORE" if left >= 1 && may_store => {
                place += 1;
                call.key(place)?;
                target = Some(call.bytes(place));
            }
            b"BY" if left >= 1 => {
                place += 1;
                let pattern = KeyPattern::new(call.bytes(place));
                if pattern.has_keys() {
                    sort.note("BY", &pattern, source);
                    sort.by = Some(pattern);
                } else {
                    is_sorted = false;
                }
            }
            b"GET" if left >= 1 => {
                place += 1;
                let pattern = KeyPattern::new(call.bytes(place));
                sort.note("GET", &pattern, source);
                sort.gets.push(pattern);
            }
            _ => return Err(CommandError::Syntax),
        }
        place += 1;
    }
    sort.order.comparison = is_sorted.then_some(comparison);
    sort.by.take_if(|_| !is_sorted);
    sort.is_stored = target.is_some();
    if !sort.is_stored && sort.first_pattern.is_none() {
        return call.update(sort.order);
    }
    let keys = target.into_iter().chain([call.bytes(1)]).collect();
    Ok(MultiKeyOperation::Sort(Box::new(sort)).on(keys))
}

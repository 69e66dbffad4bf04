//! Commands on places: the members of a sorted set whose scores encode a longitude and a latitude.

mod area;
mod cell;
mod encoding;
pub(crate) mod parse;
mod point;
mod search;
#[cfg(test)]
mod tests;
mod walk;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::encoding::{geohash, point_of, score_of};
use self::point::{LengthUnit, Point};
pub(crate) use self::search::GeoSearch;
use super::collections::read;
use super::sorted_sets::AddOptions;
use crate::facts::{Cost, Touched, UpdateFacts};
use crate::{Context, KeyEvent, Reply, State};
use quorate_core::model::{Packed, Ranking};

/// An operation on places.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GeoUpdate(Box<GeoOperation>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum GeoOperation {
    /// `GEOADD`: a longitude, a latitude and a name for each place.
    #[serde(rename = "a")]
    Add(AddOptions, Packed),
    /// `GEODIST`
    #[serde(rename = "d")]
    Distance([Bytes; 2], LengthUnit),
    /// `GEOHASH`
    #[serde(rename = "h")]
    Hashes(Packed),
    /// `GEOPOS`
    #[serde(rename = "p")]
    Positions(Packed),
    /// `GEOSEARCH`, `GEORADIUS` and similar commands
    #[serde(rename = "s")]
    Search(GeoSearch),
}

impl From<GeoOperation> for GeoUpdate {
    fn from(operation: GeoOperation) -> Self {
        Self(Box::new(operation))
    }
}

impl GeoUpdate {
    #[cfg(test)]
    const fn search(&self) -> Option<&GeoSearch> {
        if let GeoOperation::Search(search) = &*self.0 {
            Some(search)
        } else {
            None
        }
    }

    #[inline(always)]
    pub(crate) const fn facts(&self) -> UpdateFacts<'_> {
        use {KeyEvent as E, UpdateFacts as F};
        match &*self.0 {
            GeoOperation::Add(_, words) => {
                F::producer(words.bytes(), &[E::ZAdd]).doing(Cost::Editing)
            }
            GeoOperation::Distance([from, to], _) => {
                F::read(from.len() + to.len()).doing(Cost::Editing)
            }
            GeoOperation::Hashes(names) | GeoOperation::Positions(names) => {
                F::read(names.bytes()).doing(Cost::Editing)
            }
            GeoOperation::Search(search) => F::read(search.bytes())
                .touching(Touched::Places(search))
                .doing(Cost::Measuring),
        }
    }

    pub(crate) fn apply(&self, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
        match &*self.0 {
            GeoOperation::Add(options, words) => add(*options, words, state, context),
            GeoOperation::Distance([from, to], unit) => read(state, |set: &mut Ranking| {
                let both = position(set, from).zip(position(set, to));
                both.map_or(Reply::Nil, |(from, to)| unit.reply(from.meters_to(to)))
            }),
            GeoOperation::Hashes(names) => describe(names, state, context, |point| {
                point.map_or(Reply::Nil, |point| Reply::bulk(&geohash(point)))
            }),
            GeoOperation::Positions(names) => describe(names, state, context, |point| {
                point.map_or(Reply::NoArray, Point::reply)
            }),
            GeoOperation::Search(search) => read(state, |set: &mut Ranking| {
                search.reply(set, context).unwrap_or_else(|error| error)
            }),
        }
    }
}

/// Adds places. Nothing is changed if one of them is wrong.
fn add(
    options: AddOptions,
    words: &Packed,
    state: &mut State,
    context: Context<'_>,
) -> Result<Reply, Reply> {
    let mut parts = words.iter();
    let mut scored = Vec::new();
    while let (Some(longitude), Some(latitude), Some(name)) =
        (parts.next(), parts.next(), parts.next())
    {
        let point = Point::parse(longitude, latitude);
        let point = point.map_err(|error| Reply::Error(error.to_string()))?;
        scored.push((score_of(point), name));
    }
    options.add_scored(&scored, words.bytes(), state, context)
}

/// Replies with a row for each of the named places.
fn describe(
    names: &Packed,
    state: &mut State,
    context: Context<'_>,
    row: impl Fn(Option<Point>) -> Reply,
) -> Result<Reply, Reply> {
    read(state, |set: &mut Ranking| {
        let rows = names.iter().map(|name| row(position(set, name)));
        context
            .reply_room()
            .rows(rows)
            .unwrap_or_else(|error| error)
    })
}

fn position(set: &mut Ranking, name: &[u8]) -> Option<Point> {
    set.score(name).map(point_of)
}

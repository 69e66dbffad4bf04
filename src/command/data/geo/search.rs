//! Searches for places: what a command asks for, and its reply.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::area::{Area, Outline};
use super::encoding::{number_of, point_of};
use super::point::{LengthUnit, Point};
use super::position;
use super::walk::{Hit, Walk};
use crate::data::positions::at_most;
use crate::error::lossy;
use crate::{Context, Reply, Show, Shown};
use quorate_core::model::{Collected, Form, Ranking, Score};

/// A search for the places in an area.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GeoSearch {
    pub(super) center: Center,
    pub(super) extent: Extent,
    pub(super) unit: LengthUnit,
    pub(super) order: Option<Order>,
    /// The most places to return.
    pub(super) count: Option<u64>,
    /// Whether the search ends as soon as it has `count` places, although others may be nearer.
    pub(super) takes_any: bool,
    pub(super) output: Output,
}

/// The middle of a search.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Center {
    #[serde(rename = "m")]
    Member(Bytes),
    /// A longitude and a latitude.
    #[serde(rename = "p")]
    Position(Number, Number),
}

/// The size of a search, in its unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Extent {
    #[serde(rename = "r")]
    Radius(Number),
    /// A width and a height.
    #[serde(rename = "b")]
    Box(Number, Number),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Order {
    #[serde(rename = "a")]
    NearestFirst,
    #[serde(rename = "d")]
    FarthestFirst,
}

/// What a search returns of each place besides its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Output {
    #[serde(rename = "r")]
    Rows(Columns),
    /// The score, for a command that stores the places.
    #[serde(rename = "s")]
    Scores,
    /// The distance as a score, for a command that stores the places.
    #[serde(rename = "d")]
    Distances,
}

/// `WITHDIST`, `WITHHASH` and `WITHCOORD`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Columns {
    pub(super) has_distance: bool,
    pub(super) has_score: bool,
    pub(super) has_position: bool,
}

/// The bits of a float, which can be compared for equality.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Number(u64);

impl Number {
    pub(super) const fn new(number: f64) -> Self {
        Self(number.to_bits())
    }

    const fn get(self) -> f64 {
        f64::from_bits(self.0)
    }
}

impl GeoSearch {
    pub(super) const fn bytes(&self) -> usize {
        match &self.center {
            Center::Member(name) => name.len(),
            Center::Position(..) => 0,
        }
    }

    /// At most how many places the search examines. To find that out takes a fraction of a millisecond.
    pub(crate) fn examined_in(&self, set: &Ranking) -> usize {
        let Ok(area) = self.area(&mut set.clone()) else {
            return 0;
        };
        let mut walk = Walk::new(set, area);
        if walk.candidates() > TRIED_MAX && self.count.is_some() {
            walk.examined_max = TRIED_MAX;
            self.find(&mut walk);
            if walk.examined < TRIED_MAX {
                return walk.examined;
            }
        }
        walk.candidates()
    }

    pub(super) fn reply(&self, set: &mut Ranking, context: Context<'_>) -> Result<Reply, Reply> {
        if set.is_empty() {
            return self.show(&[], context);
        }
        let area = self.area(set)?;
        let mut walk = Walk::new(set, area);
        let count = self
            .count
            .filter(|_| self.takes_any || self.order != Some(Order::FarthestFirst));
        let most = count.map_or(usize::MAX, at_most).min(walk.candidates());
        context.check_work(most, HIT_BYTES)?;
        self.show(&self.find(&mut walk), context)
    }

    fn area(&self, set: &mut Ranking) -> Result<Area, Reply> {
        let center = match &self.center {
            Center::Member(name) => position(set, name).ok_or_else(|| {
                let name = lossy(&name[..name.len().min(SHOWN_BYTES_MAX)]);
                Reply::Error(format!("ERR member {name} does not exist"))
            })?,
            // Another node may have sent any numbers.
            Center::Position(longitude, latitude) => Point {
                longitude: longitude.get().clamp(-180.0, 180.0),
                latitude: latitude.get().clamp(-90.0, 90.0),
            },
        };
        let meters = |length: Number| length.get() * self.unit.meters();
        let outline = match self.extent {
            Extent::Radius(radius) => Outline::Circle {
                radius: meters(radius),
            },
            Extent::Box(width, height) => Outline::Box {
                across: meters(width) / 2.0,
                along: meters(height) / 2.0,
            },
        };
        Ok(Area { center, outline })
    }

    fn find<'a>(&self, walk: &mut Walk<'a>) -> Vec<Hit<'a>> {
        let count = self.count.and_then(|count| usize::try_from(count).ok());
        let mut found = match count {
            Some(count) if self.takes_any => walk.first(count),
            Some(count) if self.order != Some(Order::FarthestFirst) => return walk.nearest(count),
            Some(_) | None => walk.first(usize::MAX),
        };
        match self.order {
            Some(Order::NearestFirst) => found.sort_unstable(),
            Some(Order::FarthestFirst) => found.sort_by(|a, b| b.meters.total_cmp(&a.meters)),
            None => {}
        }
        found.truncate(count.unwrap_or(usize::MAX));
        found
    }

    fn show(&self, found: &[Hit<'_>], context: Context<'_>) -> Result<Reply, Reply> {
        let scored = |score: &dyn Fn(&Hit<'_>) -> Option<Score>| {
            let members = found
                .iter()
                .filter_map(|place| Some((place.name, score(place)?)));
            Reply::Entries(Shown::all(&Ranking::of_members(members), Show::Pairs))
        };
        Ok(match self.output {
            Output::Rows(columns) if columns == Columns::default() => {
                let names = found.iter().map(|place| (place.name, &[][..]));
                Reply::Entries(Shown::of(Form::Names, names, Show::Names))
            }
            Output::Rows(columns) => {
                let rows = found.iter().map(|place| self.row(columns, place));
                context.reply_room().rows(rows)?
            }
            Output::Scores => scored(&|of| Some(of.score)),
            Output::Distances => scored(&|of| Score::new(of.meters / self.unit.meters())),
        })
    }

    fn row(&self, columns: Columns, found: &Hit<'_>) -> Reply {
        let mut row = vec![Reply::bulk(found.name)];
        if columns.has_distance {
            row.push(self.unit.reply(found.meters));
        }
        if columns.has_score {
            row.push(Reply::integer(number_of(found.score)));
        }
        if columns.has_position {
            row.push(point_of(found.score).reply());
        }
        Reply::Array(row)
    }
}

/// A search with a count often ends early. It is tried out on this many places, to learn whether it does.
const TRIED_MAX: usize = 1_024;
/// A place that was found, and as much again to sort it.
const HIT_BYTES: usize = 2 * size_of::<Hit<'_>>();
/// How much of a name an error shows.
const SHOWN_BYTES_MAX: usize = 1_024;

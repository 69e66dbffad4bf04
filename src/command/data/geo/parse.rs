//! The arguments of the commands on places.

use super::point::{LengthUnit, Point};
use super::search::{Center, Columns, Extent, GeoSearch, Number, Order, Output};
use super::{GeoOperation, GeoUpdate};
use crate::data::sorted_sets::AddOptions;
use crate::error::{OPTIONS_MAX, lossy};
use crate::multi_key::MultiKeyOperation;
use crate::number::float;
use crate::{Call, CommandError, DataCommand, KeyEvent};

type Parsed<'a> = Result<DataCommand<'a>, CommandError>;

/// `GEOADD key [NX | XX] [CH] longitude latitude member...`
pub(crate) fn add(call: Call<'_>) -> Parsed<'_> {
    let mut must_exist = None;
    let mut counts_changed = false;
    let mut first = 2;
    while first < call.len().min(OPTIONS_MAX) {
        match call.upper(first).as_slice() {
            b"NX" if must_exist != Some(true) => must_exist = Some(false),
            b"XX" if must_exist != Some(false) => must_exist = Some(true),
            b"NX" | b"XX" => return Err(CommandError::Syntax),
            b"CH" => counts_changed = true,
            _ => break,
        }
        first += 1;
    }
    let words = call.len() - first;
    if words == 0 || !words.is_multiple_of(3) {
        return Err(CommandError::Syntax);
    }
    let options = AddOptions::uncompared(must_exist, counts_changed);
    update(call, GeoOperation::Add(options, call.args.pack(first)))
}

/// `GEODIST key member member [M | KM | FT | MI]`
pub(crate) fn distance(call: Call<'_>) -> Parsed<'_> {
    let unit = match call.len() {
        4 => LengthUnit::default(),
        5 => LengthUnit::parse(&call.upper(4))?,
        _ => return Err(CommandError::Syntax),
    };
    let names = [call.bytes(2), call.bytes(3)];
    update(call, GeoOperation::Distance(names, unit))
}

/// `GEOHASH key [member...]`
pub(crate) fn hashes(call: Call<'_>) -> Parsed<'_> {
    update(call, GeoOperation::Hashes(call.args.pack(2)))
}

/// `GEOPOS key [member...]`
pub(crate) fn positions(call: Call<'_>) -> Parsed<'_> {
    update(call, GeoOperation::Positions(call.args.pack(2)))
}

/// `GEOSEARCH key FROMMEMBER member | FROMLONLAT longitude latitude BYRADIUS radius unit | BYBOX width height unit option...`
pub(crate) fn search(call: Call<'_>) -> Parsed<'_> {
    SearchArgs::default().finish(call, 1, 2)
}

/// `GEOSEARCHSTORE key key`, then as `GEOSEARCH`, and `[STOREDIST]`
pub(crate) fn search_and_store(call: Call<'_>) -> Parsed<'_> {
    let args = SearchArgs {
        grammar: Grammar::SearchAndStore,
        target: Some(1),
        ..SearchArgs::default()
    };
    args.finish(call, 2, 3)
}

/// `GEORADIUS key longitude latitude radius unit option...`, `GEORADIUS_RO`
pub(crate) fn around_position(call: Call<'_>, may_store: bool) -> Parsed<'_> {
    let args = SearchArgs {
        grammar: Grammar::Radius { may_store },
        center: Some(position(call, 2)?),
        extent: Some(radius(call, 4)?),
        ..SearchArgs::default()
    };
    args.finish(call, 1, 6)
}

/// `GEORADIUSBYMEMBER key member radius unit option...`, `GEORADIUSBYMEMBER_RO`
pub(crate) fn around_member(call: Call<'_>, may_store: bool) -> Parsed<'_> {
    let args = SearchArgs {
        grammar: Grammar::Radius { may_store },
        center: Some(Center::Member(call.bytes(2))),
        extent: Some(radius(call, 3)?),
        ..SearchArgs::default()
    };
    args.finish(call, 1, 5)
}

/// Which options a command takes.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Grammar {
    #[default]
    Search,
    SearchAndStore,
    /// The area precedes the options.
    Radius {
        may_store: bool,
    },
}

/// The arguments of a search, as far as they are parsed.
#[derive(Default)]
struct SearchArgs {
    grammar: Grammar,
    center: Option<Center>,
    extent: Option<(Extent, LengthUnit)>,
    order: Option<Order>,
    count: Option<u64>,
    takes_any: bool,
    columns: Columns,
    /// The position of the key that gets the result.
    target: Option<usize>,
    stores_distances: bool,
}

impl SearchArgs {
    /// Parses the options from position `place` on, and makes the command. `source` is the position of the key to search.
    fn finish(mut self, call: Call<'_>, source: usize, mut place: usize) -> Parsed<'_> {
        while place < call.len() {
            place += 1 + self.option(call, place)?;
        }
        let output = match self.target {
            None => Output::Rows(self.columns),
            Some(_) if self.columns != Columns::default() => {
                return Err(CommandError::StoredColumns(
                    if self.grammar == Grammar::SearchAndStore {
                        "GEOSEARCHSTORE"
                    } else {
                        "STORE option in GEORADIUS"
                    },
                ));
            }
            Some(_) if self.stores_distances => Output::Distances,
            Some(_) => Output::Scores,
        };
        let lacks = |options| CommandError::ExactlyOne(options, lossy(call.word(0)));
        let center = self
            .center
            .ok_or_else(|| lacks("FROMMEMBER or FROMLONLAT"))?;
        let (extent, unit) = self.extent.ok_or_else(|| lacks("BYRADIUS and BYBOX"))?;
        if self.takes_any && self.count.is_none() {
            return Err(CommandError::Fixed(ANY_ALONE));
        }
        let search = GeoOperation::Search(GeoSearch {
            center,
            extent,
            unit,
            order: self.order,
            count: self.count,
            takes_any: self.takes_any,
            output,
        });
        let Some(target) = self.target else {
            return update(call, search);
        };
        call.key(source)?;
        call.key(target)?;
        let keys = vec![call.bytes(target), call.bytes(source)];
        let event = if self.grammar == Grammar::SearchAndStore {
            KeyEvent::GeoSearchStore
        } else {
            KeyEvent::GeoRadiusStore
        };
        Ok(MultiKeyOperation::StorePlaces(search.into(), event).on(keys))
    }

    /// Parses the option at a position. Returns how many arguments it has.
    fn option(&mut self, call: Call<'_>, place: usize) -> Result<usize, CommandError> {
        let left = call.len() - place - 1;
        let names_area = !matches!(self.grammar, Grammar::Radius { .. });
        let names_target = self.grammar == Grammar::Radius { may_store: true };
        let has_member = matches!(self.center, Some(Center::Member(_)));
        let has_position = matches!(self.center, Some(Center::Position(..)));
        let has_radius = matches!(self.extent, Some((Extent::Radius(_), _)));
        let has_box = matches!(self.extent, Some((Extent::Box(..), _)));
        match call.upper(place).as_slice() {
            b"WITHDIST" => self.columns.has_distance = true,
            b"WITHHASH" => self.columns.has_score = true,
            b"WITHCOORD" => self.columns.has_position = true,
            b"ANY" => self.takes_any = true,
            b"ASC" => self.order = Some(Order::NearestFirst),
            b"DESC" => self.order = Some(Order::FarthestFirst),
            b"STOREDIST" if self.grammar == Grammar::SearchAndStore => self.stores_distances = true,
            b"COUNT" if left >= 1 => {
                let count = u64::try_from(call.integer(place + 1)?).unwrap_or(0);
                if count == 0 {
                    return Err(CommandError::Fixed("ERR COUNT must be > 0"));
                }
                self.count = Some(count);
                return Ok(1);
            }
            option @ (b"STORE" | b"STOREDIST") if names_target && left >= 1 => {
                self.target = Some(place + 1);
                self.stores_distances = option == b"STOREDIST";
                return Ok(1);
            }
            b"FROMMEMBER" if names_area && left >= 1 && !has_position => {
                self.center = Some(Center::Member(call.bytes(place + 1)));
                return Ok(1);
            }
            b"FROMLONLAT" if names_area && left >= 2 && !has_member => {
                self.center = Some(position(call, place + 1)?);
                return Ok(2);
            }
            b"BYRADIUS" if names_area && left >= 2 && !has_box => {
                self.extent = Some(radius(call, place + 1)?);
                return Ok(2);
            }
            b"BYBOX" if names_area && left >= 3 && !has_radius => {
                self.extent = Some(sides(call, place + 1)?);
                return Ok(3);
            }
            _ => return Err(CommandError::Syntax),
        }
        Ok(0)
    }
}

/// `longitude latitude`
fn position(call: Call<'_>, place: usize) -> Result<Center, CommandError> {
    let point = Point::parse(call.word(place), call.word(place + 1))?;
    Ok(Center::Position(
        Number::new(point.longitude),
        Number::new(point.latitude),
    ))
}

/// `radius unit`
fn radius(call: Call<'_>, place: usize) -> Result<(Extent, LengthUnit), CommandError> {
    let radius = length(call.word(place), "ERR need numeric radius")?;
    if radius < 0.0 {
        return Err(CommandError::Fixed("ERR radius cannot be negative"));
    }
    let unit = LengthUnit::parse(&call.upper(place + 1))?;
    Ok((Extent::Radius(Number::new(radius)), unit))
}

/// `width height unit`
fn sides(call: Call<'_>, place: usize) -> Result<(Extent, LengthUnit), CommandError> {
    let width = length(call.word(place), "ERR need numeric width")?;
    let height = length(call.word(place + 1), "ERR need numeric height")?;
    if width < 0.0 || height < 0.0 {
        return Err(CommandError::Fixed(
            "ERR height or width cannot be negative",
        ));
    }
    let unit = LengthUnit::parse(&call.upper(place + 2))?;
    Ok((Extent::Box(Number::new(width), Number::new(height)), unit))
}

fn length(word: &[u8], error: &'static str) -> Result<f64, CommandError> {
    float(word).ok_or(CommandError::Fixed(error))
}

fn update(call: Call<'_>, operation: GeoOperation) -> Parsed<'_> {
    call.update(GeoUpdate::from(operation))
}

const ANY_ALONE: &str = "ERR the ANY argument requires COUNT argument";

//! Tests of the grid and of searches. `tests/processes/commands/geo.rs` compares whole commands with Valkey.

use proptest::prelude::*;

use super::area::{Area, Outline};
use super::cell::Cell;
use super::encoding::{geohash, point_of, score_of};
use super::point::{LATITUDE_MAX, Point};
use super::walk::{Hit, Walk};
use crate::Update;
use quorate_core::model::{Ranking, Score};

fn ranking(points: impl Iterator<Item = Point>) -> Ranking {
    let named = Vec::from_iter(points.zip(0_u32..).map(|(at, n)| (n.to_be_bytes(), at)));
    Ranking::of_members(named.iter().map(|(name, at)| (&name[..], score_of(*at))))
}

fn names<'a>(found: &[Hit<'a>]) -> Vec<&'a [u8]> {
    found.iter().map(|found| found.name).collect()
}

#[test]
fn a_point_has_the_score_and_the_geohash_that_redis_gives_it() {
    let palermo = Point::parse(b"13.361389", b"38.115556").unwrap();
    assert_eq!(Some(score_of(palermo)), Score::new(3_479_099_956_230_698.0));
    assert_eq!(&geohash(point_of(score_of(palermo))), b"sqc8b49rny0");
}

#[test]
fn a_search_for_the_nearest_places_does_not_examine_the_others() {
    let update = Update::of_words(&Vec::from_iter(
        "GEOSEARCH k FROMLONLAT 0.5 0.5 BYRADIUS 500 km COUNT 10".split(' '),
    ));
    let Ok(Update::Geo(update)) = update else {
        panic!("{update:?}")
    };
    let grid = ranking((0..10_000).map(|number| Point {
        longitude: f64::from(number % 100) / 100.0,
        latitude: f64::from(number / 100) / 100.0,
    }));
    let examined = update.search().unwrap().examined_in(&grid);
    assert!((10..500).contains(&examined), "{examined}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_cell_has_the_number_that_it_was_made_from(number: u64) {
        prop_assert_eq!(Cell::of_number(number).number(), number);
    }

    #[test]
    fn any_score_is_a_point_on_the_map(score: f64) {
        let point = point_of(Score::new(score).unwrap());
        prop_assert!(point.longitude.abs() <= 180.0 && point.latitude.abs() <= LATITUDE_MAX);
    }

    #[test]
    fn the_nearest_places_are_the_first_of_all_in_order(
        longitude in prop_oneof![-180.0..180.0, Just(180.0), Just(-179.999)],
        latitude in -85.0..85.0,
        spread in prop::sample::select(vec![1e-5, 0.1, 200.0]),
        offsets in prop::collection::vec((-1.0..1.0, -1.0..1.0), 400),
        reach in 0.0..200_000.0,
        is_box: bool,
        count in 1..60_usize,
    ) {
        let set = ranking(offsets.iter().map(|(east, north): &(f64, f64)| Point {
            longitude: f64::rem_euclid(longitude + east * spread + 180.0, 360.0) - 180.0,
            latitude: f64::clamp(latitude + north * spread, -LATITUDE_MAX, LATITUDE_MAX),
        }));
        let radius = reach * spread;
        let outline = if is_box {
            Outline::Box { across: radius, along: radius / 2.0 }
        } else {
            Outline::Circle { radius }
        };
        let area = Area { center: Point { longitude, latitude }, outline };
        let mut all = Walk::new(&set, area).first(usize::MAX);
        all.sort();
        all.truncate(count);
        prop_assert_eq!(names(&Walk::new(&set, area).nearest(count)), names(&all));
    }
}

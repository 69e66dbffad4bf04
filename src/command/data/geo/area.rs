//! The area of a search, and the cells that cover it.

use super::cell::{Cell, Edges};
use super::point::{EARTH_RADIUS_METERS, Point};

/// A circle or a box on the earth.
#[derive(Debug, Clone, Copy)]
pub(super) struct Area {
    pub(super) center: Point,
    pub(super) outline: Outline,
}

/// The size of an area, in meters from its center.
#[derive(Debug, Clone, Copy)]
pub(super) enum Outline {
    Circle { radius: f64 },
    Box { across: f64, along: f64 },
}

impl Area {
    /// The distance of a point from the center, if the point is inside.
    pub(super) fn meters_if_inside(&self, point: Point) -> Option<f64> {
        match self.outline {
            Outline::Circle { radius } => {
                Some(self.center.meters_to(point)).filter(|meters| *meters <= radius)
            }
            Outline::Box { across, along } => {
                // The width of a box is measured at the latitude of the point.
                let abreast = Point {
                    longitude: self.center.longitude,
                    ..point
                };
                let is_inside = self.center.meters_to_latitude(point.latitude) <= along
                    && point.meters_to(abreast) <= across;
                is_inside.then(|| self.center.meters_to(point))
            }
        }
    }

    /// A distance from the center that no point inside exceeds.
    pub(super) fn meters_max(&self) -> f64 {
        match self.outline {
            Outline::Circle { radius } => radius,
            Outline::Box { across, along } => across + along,
        }
    }

    /// The cell of the center, and those of its eight neighbours that the area may reach. A search without an order returns
    /// the places cell by cell, so the level and the order are those that Redis's replies show.
    pub(super) fn cells(&self) -> Vec<Cell> {
        let bounds = self.bounds();
        let mut middle = Cell::around(self.center, self.level());
        let is_too_fine = middle.moved(0, 1).edges().north < bounds.north
            || middle.moved(0, -1).edges().south > bounds.south
            || middle.moved(1, 0).edges().east < bounds.east
            || middle.moved(-1, 0).edges().west > bounds.west;
        if is_too_fine && middle.level > 1 {
            middle = Cell::around(self.center, middle.level - 1);
        }
        let own = middle.edges();
        let is_out_of_reach = |[east, north]: [i32; 2]| {
            (east > 0 && own.east > bounds.east)
                || (east < 0 && own.west < bounds.west)
                || (north > 0 && own.north > bounds.north)
                || (north < 0 && own.south < bounds.south)
        };
        let mut cells = Vec::with_capacity(DIRECTIONS.len());
        for direction @ [east, north] in DIRECTIONS {
            let cell = middle.moved(east, north);
            // On the first level, the neighbours on both sides are the same cell.
            if (middle.level == 1 || !is_out_of_reach(direction)) && !cells.contains(&cell) {
                cells.push(cell);
            }
        }
        cells
    }

    /// The level whose cells are a few times as wide as the area.
    fn level(&self) -> u32 {
        let reach = match self.outline {
            Outline::Circle { radius } => radius,
            Outline::Box { across, along } => (across * across + along * along).sqrt(),
        };
        if reach == 0.0 {
            return Cell::LEVEL_MAX;
        }
        let doubled = std::iter::successors(Some(reach), |reach| Some(2.0 * reach));
        let doublings = doubled
            .zip(1..=Cell::LEVEL_MAX + 3)
            .take_while(|(reach, _)| *reach < HALF_EQUATOR_METERS)
            .last()
            .map_or_default(|(_, count)| count);
        // Cells get narrower towards the poles.
        let latitude = self.center.latitude.abs();
        let margin = 1 + u32::from(latitude > 66.0) + u32::from(latitude > 80.0);
        doublings.saturating_sub(margin).clamp(1, Cell::LEVEL_MAX)
    }

    /// A rectangle around the area.
    fn bounds(&self) -> Edges {
        let (across, along) = match self.outline {
            Outline::Circle { radius } => (radius, radius),
            Outline::Box { across, along } => (across, along),
        };
        let Point {
            longitude,
            latitude,
        } = self.center;
        let height = (along / EARTH_RADIUS_METERS).to_degrees();
        let outermost = (latitude.abs() + height).to_radians();
        let width = (across / EARTH_RADIUS_METERS / outermost.cos()).to_degrees();
        Edges {
            west: longitude - width,
            east: longitude + width,
            south: latitude - height,
            north: latitude + height,
        }
    }
}

/// Columns to the east, and rows to the north.
#[rustfmt::skip]
const DIRECTIONS: [[i32; 2]; 9] = [[0, 0], [0, 1], [0, -1], [1, 0], [-1, 0], [1, 1], [-1, 1], [1, -1], [-1, -1]];
const HALF_EQUATOR_METERS: f64 = 20_037_726.37;

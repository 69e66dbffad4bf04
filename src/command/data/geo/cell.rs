//! The grid that turns points into scores.
//!
//! Each level halves the columns and the rows of the one above it. The number of a cell has the bits of its column and its
//! row in turns, so all places in a cell are neighbours in their sorted set.

use super::point::{LATITUDE_MAX, LONGITUDE_MAX, Point, arc_meters, half_sine};

/// A rectangle of the grid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cell {
    /// Counted from the west. A point on the eastern edge of the map has a column of its own.
    column: u32,
    /// Counted from the south, with such a row for the northern edge.
    row: u32,
    /// The grid has two to this power of columns, and as many rows.
    pub(super) level: u32,
}

/// The sides of a rectangle, in degrees.
#[derive(Debug, Clone, Copy)]
pub(super) struct Edges {
    pub(super) west: f64,
    pub(super) east: f64,
    pub(super) south: f64,
    pub(super) north: f64,
}

impl Cell {
    /// The level of scores: its numbers have the 52 bits that a score holds exactly.
    pub(super) const LEVEL_MAX: u32 = 26;

    /// The cell of a level that contains a point.
    pub(super) fn around(point: Point, level: u32) -> Self {
        Self::on_grid(point, level, LATITUDE_MAX)
    }

    /// Like [`Self::around`], on a grid that ends at another latitude.
    pub(super) fn on_grid(point: Point, level: u32, latitude_max: f64) -> Self {
        let index = |degrees: f64, max: f64| ((degrees + max) / (2.0 * max) * count(level)) as u32;
        Self {
            column: index(point.longitude, LONGITUDE_MAX),
            row: index(point.latitude, latitude_max),
            level,
        }
    }

    /// The cell of the last level that has this number.
    pub(super) const fn of_number(number: u64) -> Self {
        Self {
            column: even_bits(number >> 1),
            row: even_bits(number),
            level: Self::LEVEL_MAX,
        }
    }

    /// The number of the cell among those of its level.
    pub(super) const fn number(self) -> u64 {
        spread(self.column) << 1 | spread(self.row)
    }

    /// The least score in the cell.
    pub(super) const fn first_score(self) -> f64 {
        (self.number() << (2 * (Self::LEVEL_MAX - self.level))) as f64
    }

    /// The least score behind the cell.
    pub(super) const fn end_score(self) -> f64 {
        ((self.number() + 1) << (2 * (Self::LEVEL_MAX - self.level))) as f64
    }

    /// The cell that is so many columns to the east and rows to the north. Both wrap around.
    pub(super) fn moved(self, east: i32, north: i32) -> Self {
        let moved = |index: u32, by| match by {
            0 => index,
            _ => index.wrapping_add_signed(by) % (1 << self.level),
        };
        Self {
            column: moved(self.column, east),
            row: moved(self.row, north),
            ..self
        }
    }

    /// The four cells of the next level, in the order of their scores.
    pub(super) fn quarters(self) -> [Self; 4] {
        [0, 1, 2, 3].map(|quarter| Self {
            column: 2 * self.column + quarter / 2,
            row: 2 * self.row + quarter % 2,
            level: self.level + 1,
        })
    }

    pub(super) fn edges(self) -> Edges {
        let degrees =
            |index: u32, max: f64| f64::from(index) / count(self.level) * (2.0 * max) - max;
        Edges {
            west: degrees(self.column, LONGITUDE_MAX),
            east: degrees(self.column.wrapping_add(1), LONGITUDE_MAX),
            south: degrees(self.row, LATITUDE_MAX),
            north: degrees(self.row.wrapping_add(1), LATITUDE_MAX),
        }
    }

    /// The middle of the cell, or the nearest point to it on the map.
    pub(super) fn middle(self) -> Point {
        let edges = self.edges();
        Point {
            longitude: ((edges.west + edges.east) / 2.0).min(LONGITUDE_MAX),
            latitude: ((edges.south + edges.north) / 2.0).min(LATITUDE_MAX),
        }
    }

    /// A distance from a point that no place in the cell is nearer than.
    pub(super) fn meters_min(self, from: Point) -> f64 {
        let edges = self.edges();
        let [west, east] = [edges.west, edges.east].map(|edge| edge.min(LONGITUDE_MAX));
        let [south, north] = [edges.south, edges.north].map(|edge| edge.min(LATITUDE_MAX));
        let along = half_sine(from.latitude, from.latitude.max(south).min(north));
        let across = if (west..=east).contains(&from.longitude) {
            0.0
        } else {
            let to = |edge| half_sine(from.longitude, edge).abs();
            to(west).min(to(east))
        };
        let outermost = south.abs().max(north.abs());
        let cosines = from.latitude.to_radians().cos() * outermost.to_radians().cos();
        arc_meters(along * along + cosines * across * across) * BELOW_ROUNDING
    }
}

/// The number of columns, and of rows.
fn count(level: u32) -> f64 {
    f64::from(1_u32 << level)
}

/// Moves bit `n` to bit `2n`.
const fn spread(index: u32) -> u64 {
    let mut bits = index as u64;
    let mut step = MASKS.len() - 1;
    while step > 0 {
        step -= 1;
        bits = (bits | bits << (1 << step)) & MASKS[step];
    }
    bits
}

/// Moves bit `2n` to bit `n`, and drops the odd bits.
const fn even_bits(number: u64) -> u32 {
    let mut bits = number & MASKS[0];
    let mut step = 0;
    while step + 1 < MASKS.len() {
        bits = (bits | bits >> (1 << step)) & MASKS[step + 1];
        step += 1;
    }
    (bits & 0xffff_ffff) as u32
}

/// Every second group of 1, 2, 4, 8, 16 and 32 bits.
const MASKS: [u64; 6] = [
    u64::MAX / 0x3,
    u64::MAX / 0x5,
    u64::MAX / 0x11,
    u64::MAX / 0x101,
    u64::MAX / 0x1_0001,
    u64::MAX / 0x1_0000_0001,
];
/// Keeps a lower bound below the distances that it bounds, however these are rounded.
const BELOW_ROUNDING: f64 = 1.0 - 1e-6;

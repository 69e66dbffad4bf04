//! Finds the places of a sorted set that are in an area. Its time follows the places in the cells around the area, and only
//! the logarithm of all others.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::ops::Range;

use super::area::Area;
use super::cell::Cell;
use super::encoding::point_of;
use quorate_core::model::{Ranking, Score};

/// A place in the area.
#[derive(Debug, Clone, Copy)]
pub(super) struct Hit<'a> {
    pub(super) name: &'a [u8],
    pub(super) score: Score,
    pub(super) meters: f64,
    /// The place's position among those of all cells, which orders places at the same distance.
    position: usize,
}

/// One search in a sorted set.
pub(super) struct Walk<'a> {
    set: &'a Ranking,
    area: Area,
    spans: Vec<Span>,
    /// The work so far, counted in places.
    pub(super) examined: usize,
    /// The walk gives up after so much work, and its result is incomplete.
    pub(super) examined_max: usize,
}

/// The places in a cell.
#[derive(Clone)]
struct Span {
    cell: Cell,
    ranks: Range<usize>,
    /// The [`Hit::position`] of the first place.
    position: usize,
}

impl<'a> Walk<'a> {
    pub(super) fn new(set: &'a Ranking, area: Area) -> Self {
        let mut position = 0;
        let spans = area.cells().into_iter().map(|cell| {
            let ranks = rank_of(set, cell.first_score())..rank_of(set, cell.end_score());
            let span = Span {
                cell,
                ranks,
                position,
            };
            position += span.ranks.len();
            span
        });
        Self {
            set,
            area,
            spans: spans.collect(),
            examined: 0,
            examined_max: usize::MAX,
        }
    }

    /// The number of places in the cells around the area.
    pub(super) fn candidates(&self) -> usize {
        self.spans.iter().map(|span| span.ranks.len()).sum()
    }

    /// Up to `count` places, cell by cell.
    pub(super) fn first(&mut self, count: usize) -> Vec<Hit<'a>> {
        let mut found = Vec::new();
        for span in self.spans.clone() {
            found.extend(self.inside(&span).take(count - found.len()));
        }
        found
    }

    /// The `count` nearest places, the nearest first. It skips all cells that are farther away than these.
    pub(super) fn nearest(&mut self, count: usize) -> Vec<Hit<'a>> {
        let mut best = BinaryHeap::new();
        self.descend(self.spans.clone(), count, &mut best);
        best.into_sorted_vec()
    }

    /// Improves the `best` places with those of some cells. It recurses once for each level.
    fn descend(&mut self, spans: Vec<Span>, count: usize, best: &mut BinaryHeap<Hit<'a>>) {
        let filled = spans.into_iter().filter(|span| !span.ranks.is_empty());
        let mut spans =
            Vec::from_iter(filled.map(|span| (span.cell.meters_min(self.area.center), span)));
        spans.sort_by(|(one, _), (other, _)| one.total_cmp(other));
        for (meters_min, span) in spans {
            let farthest = best.peek().filter(|_| best.len() == count);
            let meters_max = farthest.map_or_else(|| self.area.meters_max(), |place| place.meters);
            if meters_min > meters_max || self.examined >= self.examined_max {
                return;
            }
            if span.ranks.len() > UNDIVIDED_MAX && span.cell.level < Cell::LEVEL_MAX {
                self.examined += DIVISION_COST;
                self.descend(self.quarters(&span), count, best);
                continue;
            }
            for found in self.inside(&span) {
                best.push(found);
                if best.len() > count {
                    best.pop();
                }
            }
        }
    }

    fn quarters(&self, span: &Span) -> Vec<Span> {
        let cells = span.cell.quarters();
        let start = |quarter: usize| rank_of(self.set, cells[quarter].first_score());
        let starts = [
            span.ranks.start,
            start(1),
            start(2),
            start(3),
            span.ranks.end,
        ];
        let quarters = cells.into_iter().zip(starts.windows(2));
        let quarters = quarters.map(|(cell, ends)| Span {
            cell,
            ranks: ends[0]..ends[1],
            position: span.position + ends[0] - span.ranks.start,
        });
        quarters.collect()
    }

    /// The places of a cell that are in the area.
    fn inside(&mut self, span: &Span) -> impl Iterator<Item = Hit<'a>> {
        let room = self.examined_max.saturating_sub(self.examined);
        let members = self.set.members_from(span.ranks.start);
        let members = members.take(span.ranks.len().min(room));
        members
            .zip(span.position..)
            .filter_map(|((name, score), position)| {
                self.examined += 1;
                let meters = self.area.meters_if_inside(point_of(score))?;
                Some(Hit {
                    name,
                    score,
                    meters,
                    position,
                })
            })
    }
}

/// The number of members with a lower score.
fn rank_of(set: &Ranking, score: f64) -> usize {
    set.count_before(|own, _| own.get() < score)
}

impl Ord for Hit<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_distance = self.meters.total_cmp(&other.meters);
        by_distance.then(self.position.cmp(&other.position))
    }
}

impl PartialOrd for Hit<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Hit<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Hit<'_> {}

/// To divide a cell takes about as long as to examine this many places.
const DIVISION_COST: usize = 16;
/// The most places of a cell that is examined without being divided. A division saves at most three quarters of them.
const UNDIVIDED_MAX: usize = 3 * DIVISION_COST;

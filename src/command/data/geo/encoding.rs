//! Points as scores and as geohashes. Both name a cell of the last level.

use super::cell::Cell;
use super::point::Point;
use quorate_core::model::Score;

pub(super) fn score_of(point: Point) -> Score {
    let number = Cell::around(point, Cell::LEVEL_MAX).number();
    Score::new(number as f64).expect("an integer is a number")
}

/// The middle of the cell that a score names. Any score is some point, because `ZADD` can write it.
pub(super) fn point_of(score: Score) -> Point {
    Cell::of_number(number_of(score)).middle()
}

/// The whole number that a score stands for. A negative one wraps around, as it does in Redis.
pub(super) const fn number_of(score: Score) -> u64 {
    let score = score.get();
    if score >= u64::MAX as f64 {
        0
    } else {
        score.max(i64::MIN as f64) as i128 as u64
    }
}

/// The standard geohash. Its grid reaches the poles, unlike that of scores. A score fills only ten of the letters.
pub(super) fn geohash(point: Point) -> [u8; 11] {
    let number = Cell::on_grid(point, Cell::LEVEL_MAX, 90.0).number();
    let mut letters = [b'0'; 11];
    for (letter, shift) in letters.iter_mut().zip((2..=47).rev().step_by(5)) {
        *letter = GEOHASH_LETTERS[(number >> shift & 0x1f) as usize];
    }
    letters
}

const GEOHASH_LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";

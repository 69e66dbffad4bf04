//! Converts the positions and counts that clients give to those of a collection.

use std::ops::Range;

/// A client's count or position. One that does not fit is greater than any length, and stays so.
pub(crate) fn at_most(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

/// The first of the entries from `start` to `end`, and how many there are. Both ends are included, and negative ones count
/// from the end.
pub(crate) fn span(start: i64, end: i64, total: usize) -> (usize, usize) {
    let total = total as i64;
    let from_begin = |place: i64| match place {
        ..0 => total.saturating_add(place),
        place => place,
    };
    let start = from_begin(start).max(0);
    let end = from_begin(end).min(total - 1);
    if start <= end {
        (start as usize, (end - start) as usize + 1)
    } else {
        (0, 0)
    }
}

/// The positions of up to `count` entries that follow `skipped` others.
pub(crate) fn window(skipped: u64, count: Option<u64>, total: usize) -> Range<usize> {
    let end = skipped.saturating_add(count.unwrap_or(u64::MAX));
    at_most(skipped).min(total)..at_most(end).min(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_are_those_of_redis() {
        for (start, end, expected) in [
            (0, -1, (0, 5)),
            (1, 3, (1, 3)),
            (-2, -1, (3, 2)),
            (-100, 0, (0, 1)),
            (3, 100, (3, 2)),
            (3, 1, (0, 0)),
            (5, 9, (0, 0)),
            (0, -9, (0, 0)),
            (i64::MIN, i64::MAX, (0, 5)),
        ] {
            assert_eq!(span(start, end, 5), expected, "{start} {end}");
        }
        assert_eq!(span(0, -1, 0), (0, 0));
    }
}

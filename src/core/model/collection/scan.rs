//! The pages of `HSCAN`, `SSCAN` and `ZSCAN`.

use super::index::{POSITION_BITS, scan_position};
use super::{Collection, Parts};

impl Collection {
    /// About `count` entries from a position on, and the position of the next page; 0: there is none.
    ///
    /// The order is that of a hash of the names. So an entry that exists during the whole scan is returned exactly once,
    /// whatever happens between two pages. A small collection is returned as a whole, as in Redis.
    #[must_use]
    pub fn page(&self, start: u64, count: usize) -> (Vec<Parts<'_>>, u64) {
        let Some(runs) = self.runs().filter(|_| start >> POSITION_BITS == 0) else {
            return (Vec::new(), 0);
        };
        let left = runs
            .iter()
            .map(|entry| (scan_position(entry.0), entry))
            .filter(|(position, _)| *position >= start);
        if runs.len() <= SCANNED_AT_ONCE {
            return (left.map(|(_, entry)| entry).collect(), 0);
        }
        let Some(index) = self.index() else {
            // Each page has to look at all entries, so the number of pages is limited.
            let mut left = Vec::from_iter(left);
            left.sort_unstable();
            return first_entries(left.into_iter(), count.max(runs.len() / PAGES_MAX));
        };
        let (mut entries, next) = first_entries(index.iter_from(start), count);
        if let Self::Hash(fields) = self {
            for (name, value) in &mut entries {
                *value = fields.value(name).unwrap_or_default();
            }
        }
        (entries, next)
    }
}

/// Names with the same position stay on one page.
fn first_entries<'a>(
    sorted: impl Iterator<Item = (u64, Parts<'a>)>,
    count: usize,
) -> (Vec<Parts<'a>>, u64) {
    let mut entries = Vec::new();
    let mut last = None;
    for (position, entry) in sorted {
        if last.replace(position).is_some_and(|last| last != position) && entries.len() >= count {
            return (entries, position);
        }
        entries.push(entry);
    }
    (entries, 0)
}

/// Up to this size Redis stores a hash as a listpack by default, and returns it in one page.
pub const SCANNED_AT_ONCE: usize = 512;
const PAGES_MAX: usize = 64;

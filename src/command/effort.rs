//! How long an update takes on a value, by its [`Cost`] and what it has [`Touched`]. That decides on which thread it runs.

use super::data::positions::{at_most, span, window};
use super::data::strings::byte_range;
use super::facts::{Cost, Returns, Touched};
use super::state::State;
use super::update::Update;
use quorate_core::model::{Collection, SCANNED_AT_ONCE, StoredCollection};

impl Update {
    /// Whether the update may take longer than a millisecond on a value of this size. If so, it is executed on another
    /// thread, where it does not delay other requests. This check is cheap.
    #[must_use]
    pub const fn is_slow(&self, held_bytes: usize) -> bool {
        let facts = self.facts();
        let own = facts.bytes;
        let all = held_bytes.saturating_add(own);
        let entry_bytes = match facts.work {
            Cost::Negligible => return false,
            Cost::Unbounded => return true,
            Cost::Copying => return all > SLOW_BYTES,
            Cost::Restoring if all > SLOW_BYTES => return true,
            Cost::Restoring => own.saturating_mul(RESTORED_BYTES),
            Cost::Scanning => all,
            Cost::Editing => all.saturating_add(own.saturating_mul(CHANGED_BYTES)),
            Cost::Measuring => all.saturating_mul(MEASURED_BYTES),
            Cost::Sorting => all.saturating_mul(CHANGED_BYTES),
            Cost::Hashing => own.saturating_mul(CHANGED_BYTES),
        };
        entry_bytes > SLOW_ENTRIES_BYTES
    }

    /// Whether the update takes less than a millisecond on this large value.
    #[must_use]
    pub fn is_quick_on(&self, stored: &StoredCollection) -> bool {
        !self.is_slow(0) && self.effort_on(stored) <= QUICK_BYTES
    }

    /// About how large the update may make a value, if its size or work is out of proportion to a short request: by a gap, by
    /// unpacking, or by many entries. Otherwise 0.
    #[must_use]
    pub fn made_bytes(&self) -> usize {
        let facts = self.facts();
        if facts.access.is_read() {
            0
        } else if facts.work == Cost::Restoring && self.is_slow(0) {
            facts.bytes.saturating_mul(UNPACKED_RATIO_MAX)
        } else if facts.work == Cost::Editing && facts.bytes >= QUICK_BYTES {
            facts.bytes
        } else {
            facts.touched.gap_after(0)
        }
    }

    /// About how long the reply on this large value may be.
    #[must_use]
    pub fn reply_bytes_on(&self, stored: &StoredCollection) -> usize {
        self.effort_on(stored)
            .max(stored.collection.mean_bytes())
            .min(stored.bytes())
    }

    /// The work of the update on this large value, as the number of bytes that could be scanned in the same time.
    pub(super) fn effort_on(&self, stored: &StoredCollection) -> usize {
        self.effort_in(&stored.collection, stored.expiries.is_some())
    }

    /// Whether the update takes less than a millisecond on this state.
    pub(super) fn is_quick_in(&self, state: &State) -> bool {
        match state.large() {
            _ if state.is_remote() => !self.is_slow(0),
            _ if self.facts().touched.gap_after(state.held_bytes()) >= QUICK_BYTES => false,
            Some((value, has_expiries)) => {
                !self.is_slow(0) && self.effort_in(value, has_expiries) <= QUICK_BYTES
            }
            None => state.work_bytes() <= QUICK_BYTES && !self.is_slow(state.work_bytes()),
        }
    }

    fn effort_in(&self, value: &Collection, has_expiries: bool) -> usize {
        if let Self::Reporting(update) = self {
            return update.effort_in(value, has_expiries);
        }
        let facts = self.facts();
        // Random fields are drawn after all expired ones are removed.
        if facts.returns == Returns::Random && has_expiries {
            Touched::All.effort_in(value)
        } else if matches!(self, Self::SortedSet(_)) && !matches!(value, Collection::SortedSet(_)) {
            0
        } else {
            facts.touched.effort_in(value)
        }
    }
}

impl Touched<'_> {
    /// The work on these entries of a value, as the number of bytes that could be scanned in the same time.
    fn effort_in(self, value: &Collection) -> usize {
        let adjacent = |count: usize| match count {
            0 => 0,
            count => count.saturating_mul(value.mean_bytes()).min(value.bytes()),
        };
        let scattered = |count: usize| count.saturating_mul(value.mean_bytes() + SEARCH_BYTES);
        match (self, value) {
            (Self::Named, _) => 0,
            (Self::All, _) => adjacent(usize::MAX),
            (Self::Adjacent(count), _) => adjacent(at_most(count)),
            (Self::Scattered(count), _) => scattered(at_most(count)),
            (Self::Scanned(_), _) if value.count() <= SCANNED_AT_ONCE => adjacent(usize::MAX),
            (Self::Scanned(count), _) => scattered(count),
            (Self::Bytes(start, end), _) => adjacent(byte_range(value.bytes(), start, end).len()),
            (Self::Bits(start, end), _) => {
                adjacent(byte_range(value.bytes() * 8, start, end).len() / 8)
            }
            (Self::BitFields(fields), _) if fields.len() > PAGES_AT_ONCE => adjacent(usize::MAX),
            (Self::GapBefore(_) | Self::BitFields(_), _) => self.gap_after(value.bytes()),
            (Self::Inside(start, end), _) => adjacent(span(start, end, value.count()).1),
            (Self::Outside(start, end), _) => {
                adjacent(value.count() - span(start, end, value.count()).1)
            }
            (Self::Compared, _) => scattered(value.count()),
            (Self::Window(skipped, count), _) => {
                adjacent(window(skipped, count, value.count()).len())
            }
            (Self::Shown(selection, page), Collection::SortedSet(set)) => {
                adjacent(selection.of(set).1.min(page.count_max()))
            }
            (Self::Removed(selection), Collection::SortedSet(set)) => {
                scattered(selection.of(set).1)
            }
            (Self::Places(search), Collection::SortedSet(set)) => {
                let each = value.mean_bytes() + DISTANCE_BYTES;
                search.examined_in(set).saturating_mul(each)
            }
            (Self::Records(records), Collection::Stream(stream)) => {
                let (read, searched) = records.count_in(stream);
                read.saturating_mul(value.mean_bytes())
                    .saturating_add(searched.saturating_mul(SEARCH_BYTES))
            }
            // The value has the wrong type.
            (Self::Shown(..) | Self::Removed(_) | Self::Places(_) | Self::Records(_), _) => 0,
        }
    }

    /// How many zeros are added to a string of this length.
    #[inline]
    fn gap_after(self, length: usize) -> usize {
        let offset = if let Self::GapBefore(offset) = self {
            offset
        } else if let Self::BitFields(fields) = self
            && fields.len() <= PAGES_AT_ONCE
        {
            fields
                .iter()
                .map(|field| field.offset / 8)
                .max()
                .unwrap_or(0)
        } else {
            0
        };
        at_most(offset).saturating_sub(length)
    }
}

/// The amount that can be copied in a millisecond.
pub(super) const SLOW_BYTES: usize = 2 * 1024 * 1024;
/// The size of a collection whose entries can be found in a millisecond.
const SLOW_ENTRIES_BYTES: usize = 512 * 1024;
/// Changing or sorting one entry takes as long as finding this many entries.
const CHANGED_BYTES: usize = 32;
/// Measuring the distance to one place takes as long as finding this many entries.
const MEASURED_BYTES: usize = 8;
/// Restoring one byte of a payload, which may be compressed, takes as long as finding this many bytes of entries.
const RESTORED_BYTES: usize = 256;
/// A payload unpacks to at most this many times its length.
const UNPACKED_RATIO_MAX: usize = 88;
pub(super) const QUICK_BYTES: usize = 128 * 1024;
/// The effort of finding one entry.
pub(super) const SEARCH_BYTES: usize = 256;
/// The effort of measuring the distance to one place.
const DISTANCE_BYTES: usize = 64;
/// The number of pages of a string that can be copied in a fraction of a millisecond.
const PAGES_AT_ONCE: usize = 128;

//! How much of a large value a command touches. That decides on which thread it runs.

use super::data::bits::BitsUpdate;
use super::data::collections::span;
use super::data::geo::GeoUpdate;
use super::data::hashes::HashUpdate;
use super::data::keys::ScanPage;
use super::data::lists::ListUpdate;
use super::data::payloads::PayloadUpdate;
use super::data::sets::SetUpdate;
use super::data::sort::SortUpdate;
use super::data::sorted_sets::SortedSetUpdate;
use super::data::streams::StreamUpdate;
use super::data::strings::{StringUpdate, byte_range};
use super::state::State;
use super::update::Update;
use quorate_core::model::{Collection, SCANNED_AT_ONCE, StoredCollection};

impl Update {
    /// Whether the update takes less than a millisecond on this large value.
    #[must_use]
    pub fn is_quick_on(&self, stored: &StoredCollection) -> bool {
        !self.is_slow(0) && self.effort_on(stored) <= QUICK_BYTES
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
        let gap = if let Self::String(update) = self {
            in_string(update, state.held_bytes())
        } else if let Self::Bits(update) = self {
            in_bits(update, state.held_bytes())
        } else {
            NAMED
        };
        match state.large() {
            _ if state.is_remote() => !self.is_slow(0),
            _ if matches!(gap, Touched::Added(QUICK_BYTES..)) => false,
            Some((value, has_expiries)) => {
                !self.is_slow(0) && self.effort_in(value, has_expiries) <= QUICK_BYTES
            }
            None => state.work_bytes() <= QUICK_BYTES && !self.is_slow(state.work_bytes()),
        }
    }

    fn effort_in(&self, value: &Collection, has_expiries: bool) -> usize {
        let touched = match self {
            Self::Reporting(update) => return update.effort_in(value, has_expiries),
            // Random fields are drawn after all expired ones are removed.
            _ if self.is_random() && has_expiries => ALL,
            Self::Metadata(_) | Self::Key(_) | Self::Expiry(_) | Self::Fields(_) => NAMED,
            Self::String(update) => in_string(update, value.bytes()),
            Self::Bits(update) => in_bits(update, value.bytes()),
            Self::Hash(update) => in_hash(update, value),
            Self::Set(update) => in_set(update, value),
            Self::SortedSet(update) => in_sorted_set(update, value),
            Self::List(update) => in_list(update, value.count()),
            Self::Stream(update) => in_stream(update, value),
            Self::Geo(update) => in_places(update, value),
            Self::Sort(update) => in_sorted(update, value.count()),
            Self::Payload(PayloadUpdate::Restore(_)) => NAMED,
            Self::Payload(PayloadUpdate::Dump) => ALL,
            Self::Script(_) | Self::Siblings(_) | Self::Hll(_) | Self::Fill(_) => ALL,
        };
        match touched {
            Touched::Adjacent(0) => 0,
            Touched::Adjacent(count) => count.saturating_mul(value.mean_bytes()).min(value.bytes()),
            Touched::Scattered(count) => usize::try_from(count)
                .unwrap_or(usize::MAX)
                .saturating_mul(value.mean_bytes() + SEARCH_BYTES),
            Touched::Added(bytes) => bytes,
        }
    }
}

/// The entries that a command touches besides those that it names. Those of a string are its bytes.
enum Touched {
    Adjacent(usize),
    Scattered(u64),
    Added(usize),
}

fn in_string(update: &StringUpdate, length: usize) -> Touched {
    use StringUpdate as S;
    match update {
        S::Range(start, end) => Touched::Adjacent(byte_range(length, *start, *end).len()),
        S::SetRange(offset, _) => gap_before(*offset, length),
        S::Get | S::GetTimes(_) | S::GetDelete | S::GetExpire(_) => ALL,
        S::Set(_) if update.replies_value() => ALL,
        S::Set(_) | S::GetExpireWrong(_) | S::Add(_) | S::AddDecimal(_) | S::Append(_) => NAMED,
    }
}

fn in_bits(update: &BitsUpdate, length: usize) -> Touched {
    use BitsUpdate as B;
    let between = |start, end, is_of_bits| {
        let per_byte = if is_of_bits { 8 } else { 1 };
        Touched::Adjacent(byte_range(length * per_byte, start, end).len() / per_byte)
    };
    match update {
        B::Count(None) => ALL,
        B::Count(Some(range)) => between(range.start, range.end, range.is_of_bits),
        B::Position(_, range) => between(range.start, range.end.unwrap_or(-1), range.is_of_bits),
        B::Set(offset, _) => gap_before(offset / 8, length),
        B::Fields(all) if all.len() > PAGES_AT_ONCE => ALL,
        B::Fields(all) => gap_before(
            all.iter().map(|field| field.offset / 8).max().unwrap_or(0),
            length,
        ),
        B::ReadFields(all) => Touched::Scattered(all.len() as u64),
        B::Get(_) | B::CountWrong(_) | B::PositionWrong(..) => NAMED,
    }
}

fn gap_before(offset: u64, length: usize) -> Touched {
    Touched::Added(
        usize::try_from(offset)
            .unwrap_or(usize::MAX)
            .saturating_sub(length),
    )
}

fn in_hash(update: &HashUpdate, value: &Collection) -> Touched {
    use HashUpdate as H;
    match update {
        H::All | H::Fields | H::Values => ALL,
        H::Scan(page) => in_page(page, value),
        H::Pick(picked, _) => Touched::Scattered(picked.count()),
        H::Get(_) | H::GetMany(_) | H::Exists(_) | H::Length | H::ValueLength(_) => NAMED,
        H::Set(..) | H::SetAbsent(..) | H::Delete(_) | H::Add(..) | H::AddDecimal(..) => NAMED,
    }
}

fn in_set(update: &SetUpdate, value: &Collection) -> Touched {
    use SetUpdate as S;
    match update {
        S::Members => ALL,
        S::Scan(page) => in_page(page, value),
        S::Take(count) => Touched::Scattered(count.unwrap_or(1)),
        S::Pick(picked) => Touched::Scattered(picked.count()),
        S::Add(_) | S::Remove(_) | S::Contains(_) | S::ContainsMany(_) | S::Length => NAMED,
    }
}

fn in_sorted_set(update: &SortedSetUpdate, value: &Collection) -> Touched {
    use SortedSetUpdate as Z;
    let Collection::SortedSet(set) = value else {
        return NAMED;
    };
    match update {
        Z::Range(selection, page) => Touched::Adjacent(selection.of(set).1.min(page.count_max())),
        Z::RemoveRange(selection) => Touched::Scattered(selection.of(set).1 as u64),
        Z::Pick(picked, _) => Touched::Scattered(picked.count()),
        Z::Pop(_, count) => Touched::Scattered(count.unwrap_or(1)),
        Z::Scan(page) => in_page(page, value),
        Z::Add(..) | Z::Increment(..) | Z::Remove(_) => NAMED,
        Z::Score(_) | Z::Scores(_) | Z::Length | Z::Count(_) | Z::Rank { .. } => NAMED,
    }
}

fn in_places(update: &GeoUpdate, value: &Collection) -> Touched {
    let (Some(search), Collection::SortedSet(set)) = (update.search(), value) else {
        return NAMED;
    };
    let each = value.mean_bytes() + DISTANCE_BYTES;
    Touched::Added(search.examined_in(set).saturating_mul(each))
}

fn in_sorted(update: &SortUpdate, length: usize) -> Touched {
    if update.comparison.is_some() {
        Touched::Scattered(length as u64)
    } else {
        Touched::Adjacent(update.page(length).len())
    }
}

fn in_list(update: &ListUpdate, length: usize) -> Touched {
    use ListUpdate as L;
    match update {
        L::Range(start, end) => Touched::Adjacent(span(*start, *end, length).1),
        L::Trim(start, end) => Touched::Adjacent(length - span(*start, *end, length).1),
        L::Pop(_, count) => Touched::Adjacent(count.unwrap_or(0).try_into().unwrap_or(usize::MAX)),
        L::Insert(..) | L::Remove(..) | L::Find(..) => ALL,
        L::Push(..) | L::Move(..) | L::Set(..) | L::Length | L::Element(_) => NAMED,
    }
}

fn in_stream(update: &StreamUpdate, value: &Collection) -> Touched {
    let Collection::Stream(stream) = value else {
        return NAMED;
    };
    let (adjacent, scattered) = update.touched(stream);
    let searched = scattered.saturating_mul(SEARCH_BYTES);
    Touched::Added(
        adjacent
            .saturating_mul(value.mean_bytes())
            .saturating_add(searched),
    )
}

fn in_page(page: &ScanPage, value: &Collection) -> Touched {
    if value.count() <= SCANNED_AT_ONCE {
        ALL
    } else {
        Touched::Scattered(page.count as u64)
    }
}

const ALL: Touched = Touched::Adjacent(usize::MAX);
const NAMED: Touched = Touched::Adjacent(0);
pub(super) const QUICK_BYTES: usize = 128 * 1024;
/// The effort of finding one entry.
pub(super) const SEARCH_BYTES: usize = 256;
/// The effort of measuring the distance to one place.
const DISTANCE_BYTES: usize = 64;
/// The number of pages of a string that can be copied in a fraction of a millisecond.
const PAGES_AT_ONCE: usize = 128;

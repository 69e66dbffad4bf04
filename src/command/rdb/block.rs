//! A block of a stream: a listpack with entries, which may share the names of their fields.

use std::borrow::Cow;

use super::codes::entry_flag;
use super::packed::{PackedItem, PackedItems};
use quorate_core::model::EntryId;

/// A listpack of entries. Its methods return `None` if it is malformed.
pub(super) struct Block<'a> {
    /// The ID from which those of the entries are counted.
    first: EntryId,
    /// The number of entries, with those that were deleted.
    pub(super) entries: usize,
    /// The field names that entries may share, and their number.
    names: PackedItems<'a>,
    name_count: usize,
    items: PackedItems<'a>,
}

pub(super) struct BlockEntry<'a> {
    pub(super) id: EntryId,
    pub(super) is_deleted: bool,
    pub(super) fields: EntryFields<'a>,
}

/// The names and values of the fields of a stream's entry, in turn.
#[derive(Debug, Clone)]
pub struct EntryFields<'a> {
    parts_left: usize,
    /// The names of the block, if the entry has no own ones.
    shared_names: Option<PackedItems<'a>>,
    own: PackedItems<'a>,
}

impl<'a> Block<'a> {
    pub(super) fn open(first: EntryId, mut items: PackedItems<'a>) -> Option<Self> {
        let entries = count(&mut items)?.checked_add(count(&mut items)?)?;
        let name_count = count(&mut items)?;
        let names = items.clone();
        (items.nth(name_count)?.number()? == 0).then_some(Self {
            first,
            entries,
            names,
            name_count,
            items,
        })
    }

    pub(super) fn has_ended(mut self) -> bool {
        self.items.next().is_none()
    }

    pub(super) fn entry(&mut self) -> Option<BlockEntry<'a>> {
        let mut number = || self.items.next()?.number();
        let flags = number()?;
        let id = EntryId {
            ms: self.first.ms.wrapping_add_signed(number()?),
            sequence: self.first.sequence.wrapping_add_signed(number()?),
        };
        let shares_names = flags & entry_flag::HAS_SAME_NAMES != 0;
        let (field_count, items_per_field) = if shares_names {
            (self.name_count, 1)
        } else {
            (count(&mut self.items)?, 2)
        };
        let own = self.items.clone();
        // The entry ends with the number of its items, for those who read backwards.
        let own_count = field_count.checked_mul(items_per_field)?;
        self.items.nth(own_count)?.number()?;
        Some(BlockEntry {
            id,
            is_deleted: flags & entry_flag::IS_DELETED != 0,
            fields: EntryFields {
                parts_left: 2 * field_count,
                shared_names: shares_names.then(|| self.names.clone()),
                own,
            },
        })
    }
}

impl<'a> Iterator for EntryFields<'a> {
    type Item = Cow<'a, [u8]>;

    fn next(&mut self) -> Option<Self::Item> {
        self.parts_left = self.parts_left.checked_sub(1)?;
        let items = match &mut self.shared_names {
            Some(names) if self.parts_left % 2 == 1 => names,
            _ => &mut self.own,
        };
        items.next().map(PackedItem::text)
    }
}

fn count(items: &mut PackedItems<'_>) -> Option<usize> {
    items.next()?.number()?.try_into().ok()
}

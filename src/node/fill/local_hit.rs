//! The fast path of `QUORATE FETCH`: the entry is fresh, and it and its tags can be read without a message.

use smallvec::SmallVec;

use super::Fills;
use crate::coordinator::Local;
use quorate_core::model::{CacheEntry, FillId, Kind, Level, Millis, Tag, TagList};
use quorate_net::LARGE_BYTES;

/// The tag IDs that were found valid for a pipeline. They hold for all its commands, which were sent before that.
#[derive(Debug, Default)]
pub struct CheckedTags(Vec<FillId>);

impl CheckedTags {
    /// Forgets the checked tags. Call this when more input has arrived, and after a command that may have invalidated a
    /// tag.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}

impl Fills {
    /// Shows the fresh value of a key, as the ring names it. `None`: that needs other nodes, or there is none.
    pub fn fetch_local<T>(
        &self,
        key: &[u8],
        alone: Option<&Local<'_>>,
        wall: Millis,
        checked: &mut CheckedTags,
        show: impl FnOnce(&[u8]) -> T,
    ) -> Option<T> {
        // A separate buffer, because tags must not be read under the lock of the entry.
        let mut record = SmallVec::<u8, 512>::new();
        self.read_here(key, alone, wall, |value, kind| {
            (kind == Kind::Cached && value.len() < LARGE_BYTES).then(|| record.extend(value))
        })?;
        let filled =
            CacheEntry::decode(&record).fresh(self.coordinator.node().clock.read(wall).millis())?;
        for (key, id) in filled.tags.iter() {
            if !checked.0.contains(&id) {
                self.read_here(key, alone, wall, |value, _| {
                    Tag::id_in(value).filter(|own| *own == id)
                })?;
                checked.0.truncate(TagList::TAGS_MAX - 1);
                checked.0.push(id);
            }
        }
        Some(show(filled.value))
    }

    fn read_here<T>(
        &self,
        key: &[u8],
        alone: Option<&Local<'_>>,
        wall: Millis,
        read: impl FnOnce(&[u8], Kind) -> Option<T>,
    ) -> Option<T> {
        let read = |found: Option<(&[u8], Kind)>| found.and_then(|(value, kind)| read(value, kind));
        match alone {
            Some(local) => local.get_stored(key, None, read),
            None => self
                .coordinator
                .read_local(key, Level::Quorum, wall, read)?,
        }
    }
}

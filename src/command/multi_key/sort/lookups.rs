//! Reads the keys that the patterns of `SORT` name.
//!
//! The transaction does not know these keys at first. A run notes all that it finds, and is repeated with their states.

use bytes::Bytes;

use super::pattern::KeyPattern;
use crate::effort::QUICK_BYTES;
use crate::multi_key::{States, in_time};
use crate::{Context, HashUpdate, Host, KeyEvent, Pace, Reply, StringUpdate, Update};
use quorate_core::model::{KEY_BYTES_MAX, Kind};

/// The lookups of one command. Their memory is limited like that of all values which a transaction reads.
pub(super) struct Lookups<'a> {
    states: &'a mut States,
    host: &'a mut Host,
    context: Context<'a>,
    /// About how much memory the names and the values have taken.
    bytes: usize,
    /// How many lookups have met a key whose state is not known.
    unknown: usize,
}

impl<'a> Lookups<'a> {
    pub(super) const fn new(
        states: &'a mut States,
        host: &'a mut Host,
        context: Context<'a>,
    ) -> Self {
        Self {
            states,
            host,
            context,
            bytes: 0,
            unknown: 0,
        }
    }

    /// What each pattern gives for each element, element by element.
    ///
    /// # Errors
    /// The error of a limit, or a worthless reply if the command has to run again.
    pub(super) fn values<'e, E: Iterator<Item = &'e [u8]>>(
        &mut self,
        elements: E,
        patterns: &[KeyPattern],
    ) -> Result<Vec<Option<Bytes>>, Reply> {
        let mut values = Vec::new();
        for element in elements {
            for pattern in patterns {
                let value = self.value(pattern, element)?;
                self.spend(LOOKUP_BYTES + value.as_ref().map_or_default(Bytes::len))?;
                values.push(value);
                if values.len().is_multiple_of(LOOKUPS_PER_CHECK) {
                    in_time(self.context)?;
                }
            }
        }
        if self.unknown > 0 {
            return Err(Reply::Nil);
        }
        Ok(values)
    }

    /// A key of another type counts as missing.
    fn value(&mut self, pattern: &KeyPattern, element: &[u8]) -> Result<Option<Bytes>, Reply> {
        if pattern.is_element() {
            return Ok(Some(Bytes::copy_from_slice(element)));
        }
        let parts = pattern.key(element);
        let fits =
            |parts: &[&[u8]; 3]| parts.map(<[u8]>::len).iter().sum::<usize>() <= KEY_BYTES_MAX;
        let Some(key) = parts.filter(fits).map(|parts| parts.concat()) else {
            return Ok(None);
        };
        self.spend(key.len() + pattern.field().map_or_default(|field| field.len()))?;
        let Ok(state) = self.states.get(&key) else {
            self.unknown += 1;
            return (self.unknown < UNKNOWN_MAX)
                .then_some(None)
                .ok_or(Reply::Nil);
        };
        let read: Update = match (state.known(), pattern.field()) {
            (Some(known), Some(field)) if known.kind == Kind::Hash => HashUpdate::Get(field).into(),
            (Some(known), None) if known.kind == Kind::String => StringUpdate::Get.into(),
            (Some(_), _) => return Ok(None),
            (None, _) => {
                if self.host.wants_events() {
                    let stored = self.states.database().key(&key).into_owned();
                    self.host.note(&[KeyEvent::KeyMiss], &stored.into());
                }
                return Ok(None);
            }
        };
        if self.context.limit.pace() == Pace::Brief && !read.is_quick_in(state) {
            return Err(self.outgrown());
        }
        let Reply::Bulk(value) = read.apply(state, self.context) else {
            return Ok(None);
        };
        Ok(Some(value))
    }

    fn spend(&mut self, bytes: usize) -> Result<(), Reply> {
        self.bytes += bytes;
        if self.context.limit.pace() == Pace::Brief && self.bytes > BRIEF_BYTES_MAX {
            return Err(self.outgrown());
        }
        self.context.check_read(self.bytes)
    }

    /// Has the command run again on a thread that may take longer.
    fn outgrown(&self) -> Reply {
        self.context.limit.note_slow();
        Reply::Nil
    }
}

/// The memory of a value in a reply, besides its bytes.
const LOOKUP_BYTES: usize = size_of::<Reply>();
/// A few hundred lookups, which take less than a millisecond.
const BRIEF_BYTES_MAX: usize = QUICK_BYTES / 4;
const LOOKUPS_PER_CHECK: usize = 1_024;
/// The most new keys that one run notes. Any node has memory for so many, and checks its limit before the next run.
const UNKNOWN_MAX: usize = 32_768;

//! The origin of a key's content, and writes through stand-ins that arrive after updates of what they have replaced.
//!
//! An update that has missed such a write stores the old content under a newer version. So versions cannot say which of the
//! two wins, but origins can.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::State;
use crate::{Held, Reply, StepReply, Write};
use quorate_core::model::{HlcTime, Kind, Millis, Record, Stamp, Version};

/// See [`RecordRef::origin`](quorate_core::model::RecordRef::origin).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ContentOrigin {
    At(HlcTime),
    /// One of the present changes.
    New,
}

impl Default for ContentOrigin {
    fn default() -> Self {
        Self::At(HlcTime(0))
    }
}

impl ContentOrigin {
    pub(super) fn of(record: Option<&Record>) -> Self {
        record.map_or_default(|record| Self::At(record.header().origin()))
    }
}

/// A `SET` or `DEL` that no majority of the homes has decided.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SloppyWrite {
    /// The version of the write, and that of a later change of its expiry.
    pub stamp: Stamp,
    /// The value to write; `None`: the write deletes the key.
    pub value: Option<Bytes>,
    /// When the value expires.
    pub expires_at: Option<Millis>,
}

impl From<&Record> for SloppyWrite {
    fn from(hint: &Record) -> Self {
        Self {
            stamp: hint.stamp(),
            value: hint.whole().cloned(),
            expires_at: hint.expiry.at,
        }
    }
}

impl State {
    /// The key has no record, but one up to this version may have been evicted or flushed.
    pub const fn set_missing_since(&mut self, floor: Version) {
        self.origin = ContentOrigin::At(floor.hlc);
    }

    /// Whether a command has deleted the key. Even if it found no value, a tombstone must hide older writes that wait in hints.
    pub fn needs_tombstone(&self) -> bool {
        self.origin == ContentOrigin::New && self.is_missing()
    }

    /// Whether a command has created, overwritten or removed the key.
    pub(crate) fn is_replaced(&self) -> bool {
        self.origin == ContentOrigin::New
    }

    /// The changes so far are committed, and the key stays locked for further ones.
    pub(crate) fn on_commit(&mut self) {
        self.is_changed = false;
        self.origin = ContentOrigin::default();
    }

    /// Whether a plain write that no majority has decided has removed the lock of a term, before the term made this write.
    pub(super) fn is_outlasted_by(&self, write: &Write) -> bool {
        matches!(*write, Write::Replace(at, _) if self.origin < ContentOrigin::At(at))
            && self.lock.is_none()
            && self.version.first.is_some()
    }

    /// Whether the key's content originates from this write.
    pub fn stems_from(&self, write: &SloppyWrite) -> bool {
        self.origin == ContentOrigin::At(write.stamp.value.hlc)
    }

    /// For a record with this version. A node that is alone, and the epochs of a ring, have no stand-ins.
    pub(super) const fn origin_age(&self, version: Version) -> u64 {
        match self.origin {
            ContentOrigin::At(origin) if self.version.is_kept => {
                version.hlc.0.saturating_sub(origin.0)
            }
            ContentOrigin::At(_) | ContentOrigin::New => 0,
        }
    }

    /// Applies a write, unless the content goes back to it or to a later one. Any reply but `OK` means: not now.
    pub(super) fn replay(&mut self, write: &SloppyWrite, now: Millis) -> Reply {
        let Stamp {
            value: version,
            expiry,
        } = write.stamp;
        if let Some(lock) = self.lock {
            return Reply::Step(StepReply::Locked(lock));
        }
        if self.version.ballot < Some(version) {
            return Reply::Step(StepReply::Open);
        }
        let is_untouched = !self.version.is_written();
        if self.origin < ContentOrigin::At(version.hlc) {
            let before = self.version;
            let held = write.value.clone().map(|value| Held {
                value,
                kind: Kind::String,
                expires_at: write.expires_at,
            });
            self.set(held.and_then(|held| held.unless_expired(now)));
            self.origin = ContentOrigin::At(version.hlc);
            if is_untouched {
                self.version = before;
                self.version.first = write.stamp.content();
            }
        } else if self.stems_from(write)
            && is_untouched
            && self.version.first.unwrap_or_default().hlc < expiry.hlc
        {
            // Another stand-in had the write without this change of its expiry.
            let origin = self.origin;
            // If that has passed, the hint has no value any more.
            self.expire(
                write.value.as_ref().map_or(Some(now), |_| write.expires_at),
                now,
            );
            self.origin = origin;
        }
        // Even if nothing has changed: some home may hold an undecided update of the replaced content.
        self.is_changed = true;
        Reply::Ok
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Context, Limit};
    use quorate_core::model::Database;
    use quorate_core::wire::{FrameReader, encode, from_wire};

    fn under(record: Option<&Record>, ballot: u64) -> State {
        State::of(record, Millis(0)).under(at(ballot), true)
    }

    fn at(time: u64) -> Version {
        from_wire((time, 2))
    }

    #[test]
    fn a_hint_that_has_expired_ends_its_value() {
        let mut state = under(
            Some(&Record::value(at(10), Some(Millis(9)), "v".into())),
            30,
        );
        let mut ended = Record::tombstone(at(10));
        ended.expiry.version = at(20);
        assert_eq!(state.replay(&(&ended).into(), Millis(0)), Reply::Ok);
        assert!(state.is_missing());
    }

    #[test]
    fn a_delete_during_a_computation_removes_its_result() {
        let mut state = under(None, 10);
        state.set_placeholder(Some(Held {
            value: Bytes::new(),
            kind: Kind::Pending,
            expires_at: None,
        }));
        let mut state = under(Some(&state.record(at(10))), 20);
        let context = Context {
            now: Millis(0),
            lead: quorate_core::model::Lead::NONE,
            database: Database::default(),
            value_bytes_max: 9,
            bounds: &crate::Bounds::PLAIN,
            seed: 0,
            limit: &Limit::at_once(),
        };
        state.fill_placeholder(b"v", Millis(9), context).unwrap();
        for (deleted_at, is_removed) in [(5, false), (15, true)] {
            let mut state = under(Some(&state.record(at(20))), 30);
            state.replay(&(&Record::tombstone(at(deleted_at))).into(), Millis(0));
            assert_eq!(state.is_missing(), is_removed);
        }
    }

    #[test]
    fn earlier_versions_read_the_edit_of_a_transaction() {
        let mut state = under(Some(&Record::value(at(10), None, "v".into())), 20);
        state.expire(Some(Millis(9)), Millis(0));
        let write = state.to_write(None);
        assert!(!write.replaces());
        let mut bytes = Vec::new();
        encode(&write, &mut bytes);
        assert_eq!(FrameReader::new(&bytes).read_own::<Write>().unwrap(), write);
        let released: std::collections::BTreeMap<&str, Held> =
            FrameReader::new(&bytes).read_own().unwrap();
        assert_eq!(released.get("s"), state.held());
    }
}

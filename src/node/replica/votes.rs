//! Plain writes that a replica takes only if they fit the order of their key's updates.

use super::{Replica, Written};
use quorate_core::model::{HashedKey, Millis, RecordRef};
use quorate_core::wire::Refusal;
use quorate_store::ReadyRecord;

impl Replica {
    /// See [`Store::apply_once`](quorate_store::Store::apply_once).
    pub(crate) fn write_once(
        &self,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        ready: Option<ReadyRecord>,
        wall: Millis,
    ) -> Result<Written, Refusal> {
        if record.kind.is_mergeable() {
            return self.write(key, record, wall);
        }
        self.admit(record, wall)?;
        self.check_room(key, record, 0, wall)?;
        let applied = self
            .store
            .apply_once(key, record, ready, self.clock.read(wall).millis());
        Ok(self.written(key, record.version, applied, wall))
    }

    /// Whether anti-entropy must leave a record to its writer. Digests cover only older ones.
    #[must_use]
    pub fn is_in_progress(&self, record: RecordRef<'_>, wall: Millis) -> bool {
        record.version.is_sent_once()
            && !record.kind.is_mergeable()
            && record
                .version
                .may_be_in_progress(self.clock.read(wall).millis(), IN_PROGRESS_MS_MAX)
    }
}

/// The timeout of most requests is shorter.
const IN_PROGRESS_MS_MAX: u64 = 2_000;

//! When something has to be done for the records of a group.

use super::digests::DigestShare;
use crate::model::{Epoch, Millis, RecordRef};

/// Before these times nothing has to be done for any record of a group.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Due {
    /// The end of the first digest epoch that must leave a record out.
    pub(super) leave_out: Option<Millis>,
    /// The earliest expiry of a record.
    pub(super) free: Option<Millis>,
}

impl Due {
    pub(super) fn note(&mut self, share: DigestShare, record: RecordRef<'_>, epoch: Epoch) {
        if share.is_counted(epoch) {
            self.leave_out = earlier(self.leave_out, share.until);
        }
        if !record.kind.is_mergeable() {
            self.free = earlier(self.free, record.expiry.at);
        }
    }
}

fn earlier(a: Option<Millis>, b: Option<Millis>) -> Option<Millis> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}

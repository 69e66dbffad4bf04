//! The member table in the data directory.

use std::sync::{Arc, Mutex};

use crate::env::{Disk, DiskError};
use crate::model::lock;
use crate::ring::{MemberTable, RingParams};

/// Writes the member table when it has changed.
#[derive(Debug)]
pub(super) struct TableFile {
    disk: Arc<dyn Disk>,
    params: RingParams,
    /// The digest of the table that was written last. Locked while the disk is written.
    saved: Mutex<Option<u64>>,
}

impl TableFile {
    pub(super) const fn new(disk: Arc<dyn Disk>, params: RingParams) -> Self {
        Self {
            disk,
            params,
            saved: Mutex::new(None),
        }
    }

    /// Writes the table that `present` returns, unless it is on disk already. It blocks for the disk. `present` is called
    /// once earlier writes have ended, so an older table never replaces a newer one.
    pub(super) fn save(&self, present: impl FnOnce() -> MemberTable) -> Result<(), DiskError> {
        let mut saved = lock(&self.saved);
        let table = present();
        let digest = Some(table.digest());
        if *saved != digest {
            let bytes = table.to_bytes(&self.params.cluster, self.params.partitions.count());
            self.disk.write(TABLE_FILE, &bytes)?;
            *saved = digest;
        }
        Ok(())
    }
}

/// The member table's file in the data directory.
pub(super) const TABLE_FILE: &str = "members";

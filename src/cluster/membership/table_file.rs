//! The member table in the data directory, and the number of replicas with which the node is in its ring.

use std::sync::{Arc, Mutex};

use thiserror::Error;
use tracing::warn;

use quorate_core::model::lock;
use quorate_core::ring::{MemberTable, RingParams, RingRecord};
use quorate_env::{Disk, DiskError};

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
            // Only nodes with the same n enter the table. A node that has met none may have the wrong one.
            if table.entries().nth(1).is_some() {
                store_copies(&*self.disk, self.params.n);
            }
        }
        Ok(())
    }
}

/// A member was started with another n than the one that its ring has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error(
    "this node is in a ring with n = {stored}, but is configured for n = {configured}: give it the same n as the other \
     nodes. If they have n = {configured}, delete the file `n` in its data_dir. To change n, stop all nodes and empty \
     their data_dir"
)]
pub struct OtherCopies {
    stored: u8,
    configured: u8,
}

/// Checks that n is what it was. Requests carry only the epoch, so other members would not notice another one at once.
pub(super) fn check_copies(
    disk: &dyn Disk,
    configured: u8,
    ring: Option<&RingRecord>,
) -> Result<(), OtherCopies> {
    let is_shared = ring.is_some_and(|ring| ring.members.len() > 1);
    match stored_copies(disk) {
        Some(stored) if stored != configured && is_shared => {
            Err(OtherCopies { stored, configured })
        }
        _ => Ok(()),
    }
}

/// Stores n for [`check_copies`]. That check is only a help, so a failure is only logged.
fn store_copies(disk: &dyn Disk, n: u8) {
    if stored_copies(disk) != Some(n)
        && let Err(error) = disk.write(COPIES_FILE, &[n])
    {
        warn!(%error, "cannot store n in the data directory");
    }
}

fn stored_copies(disk: &dyn Disk) -> Option<u8> {
    disk.read(COPIES_FILE).ok()??.first().copied()
}

const COPIES_FILE: &str = "n";
/// The member table's file in the data directory.
pub(super) const TABLE_FILE: &str = "members";

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::ring::{MemberEntry, MemberState, Partitions, Role};
    use quorate_env::MemoryDisk;

    #[test]
    fn n_is_stored_once_another_node_has_the_same() {
        let disk = Arc::new(MemoryDisk::default());
        let params = RingParams {
            cluster: "blue".to_owned(),
            partitions: Partitions::new(64).unwrap(),
            n: 2,
        };
        let file = TableFile::new(Arc::clone(&disk) as Arc<dyn Disk>, params);
        let mut table = MemberTable::default();
        for (name, stored) in [("a", None), ("b", Some(2))] {
            table.merge_entry(MemberEntry {
                id: name.parse().unwrap(),
                incarnation: 1,
                revision: 0,
                state: MemberState::Up,
                role: Role::Member,
                zone: String::new(),
                weight: 1,
                quic: ([127, 0, 0, 1], 7479).into(),
                resp: String::new(),
                http: String::new(),
                successor: None,
            });
            file.save(|| table.clone()).unwrap();
            assert_eq!(stored_copies(&*disk), stored);
        }
    }
}

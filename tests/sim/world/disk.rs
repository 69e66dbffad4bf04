//! A disk that fails.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate::env::{
    Changes, Committed, Disk, DiskError, Durability, Found, Journal, JournalBusy, JournalFailed,
    JournalHealth, MemoryDisk, Restore,
};
use quorate::model::lock;
use tokio::time::sleep;

use crate::world::network::spawn;

/// Files in memory. Writes can fail, and a crash can undo the last one, as on a disk that
/// acknowledges a sync before the data is durable.
#[derive(Debug, Default)]
pub(crate) struct SimDisk {
    files: MemoryDisk,
    journal: SimJournal,
    /// The files of the write log do not fail with the others.
    spares_log: AtomicBool,
    /// The last file written, and what it held before.
    before: Mutex<Option<(String, Option<Vec<u8>>)>>,
}

impl SimDisk {
    /// Lets all but the write log fail.
    pub(crate) fn fail_beside_log(&self) {
        self.set_failing(true);
        self.spares_log.store(true, Ordering::Relaxed);
    }

    fn refuses(&self, name: &str) -> bool {
        self.is_failing() && !(name.starts_with("log.") && self.spares_log.load(Ordering::Relaxed))
    }

    pub(crate) fn set_failing(&self, fails: bool) {
        self.spares_log.store(false, Ordering::Relaxed);
        self.journal.0.fails.store(fails, Ordering::Relaxed);
    }

    pub(crate) fn is_failing(&self) -> bool {
        self.journal.0.fails.load(Ordering::Relaxed)
    }

    /// Makes the disk acknowledge a sync before the data is durable.
    pub(crate) fn set_lying(&self, lies: bool) {
        self.journal.0.lies.store(lies, Ordering::Relaxed);
    }

    /// Undoes the last write, as a crash does if the write was not durable yet.
    pub(crate) fn lose_last_write(&self) {
        let before = self.lock().take();
        if let Some((name, Some(content))) = before {
            self.files
                .write(&name, &content)
                .expect("memory takes everything");
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<(String, Option<Vec<u8>>)>> {
        self.before.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Disk for SimDisk {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, DiskError> {
        self.files.read(name)
    }

    fn write(&self, name: &str, content: &[u8]) -> Result<(), DiskError> {
        if self.refuses(name) {
            return Err(DiskError {
                action: "write",
                path: PathBuf::from(name),
                cause: io::Error::other("the simulated disk is full"),
            });
        }
        // No consensus is safe if votes that were synced can be lost, and no seal is either.
        if name != "ring" && !name.starts_with("image") && !name.starts_with("log.") {
            *self.lock() = Some((name.to_owned(), self.files.read(name)?));
        }
        self.files.write(name, content)
    }

    fn append_long(&self, name: &str, parts: &[bytes::Bytes]) -> Result<(), DiskError> {
        if self.refuses(name) {
            // A disk that fails, or a crash, leaves a part of the frame.
            let whole = parts.concat();
            self.files
                .append_long(name, &[whole[..whole.len() * 2 / 3].to_vec().into()])?;
            return self.write(name, &[]);
        }
        self.files.append_long(name, parts)
    }

    fn names(&self) -> Result<Vec<String>, DiskError> {
        self.files.names()
    }

    fn journal(&self, _name: &str) -> Result<(Arc<dyn Journal>, Found), DiskError> {
        let mut entries = self.journal.entries();
        // Entries that were not synced when the previous process died are lost.
        entries.written.clear();
        entries.epoch += 1;
        let mut found = Found {
            entries: entries.synced.clone().into_iter().collect(),
        };
        // As after a take-over.
        let is_read_later = entries.epoch.is_multiple_of(3);
        drop(entries);
        *lock(&self.journal.0.unread) = is_read_later.then(|| Unread {
            found: std::mem::take(&mut found),
            commits: Vec::new(),
        });
        Ok((Arc::new(self.journal.clone()), found))
    }
}

/// A journal whose syncs take some milliseconds of virtual time. Clones share it.
#[derive(Debug, Clone, Default)]
struct SimJournal(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    entries: Mutex<Entries>,
    fails: AtomicBool,
    lies: AtomicBool,
    unread: Mutex<Option<Unread>>,
}

/// A journal that is read in the background, and the commits that wait for that.
struct Unread {
    found: Found,
    commits: Vec<(Changes, Durability, Committed)>,
}

impl fmt::Debug for Unread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Unread").finish_non_exhaustive()
    }
}

#[derive(Debug, Default)]
struct Entries {
    synced: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Not synced yet: lost on a power failure.
    written: Vec<Changes>,
    epoch: u64,
    commits: u64,
}

impl Entries {
    fn sync(&mut self) {
        for changes in std::mem::take(&mut self.written) {
            self.synced.extend(changes.puts);
            for key in &changes.removes {
                self.synced.remove(key);
            }
        }
    }
}

impl SimJournal {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0
            .entries
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Journal for SimJournal {
    fn commit(
        &self,
        changes: Changes,
        durability: Durability,
        done: Committed,
    ) -> Result<(), JournalBusy> {
        if let Some(unread) = &mut *lock(&self.0.unread) {
            unread.commits.push((changes, durability, done));
            return Ok(());
        }
        let this = self.clone();
        let mut entries = self.entries();
        entries.commits += 1;
        let takes = 1 + entries.commits * 7 % 5;
        let epoch = entries.epoch;
        let fails = self.0.fails.load(Ordering::Relaxed);
        if !fails {
            entries.written.push(changes);
        }
        drop(entries);
        let acks_early = durability == Durability::Written || self.0.lies.load(Ordering::Relaxed);
        spawn(async move {
            let sync = || {
                let mut entries = this.entries();
                let is_alive = entries.epoch == epoch;
                if is_alive {
                    entries.sync();
                }
                is_alive
            };
            if acks_early && !fails {
                done(Ok(()));
                sleep(Duration::from_secs(5)).await;
                sync();
                return;
            }
            sleep(Duration::from_millis(takes)).await;
            if fails {
                done(Err(JournalFailed));
            } else if sync() {
                done(Ok(()));
            }
        });
        Ok(())
    }

    fn restore_later(&self, restore: Restore) -> bool {
        let Some(found) = lock(&self.0.unread).as_ref().map(|of| of.found.clone()) else {
            return false;
        };
        let (this, entries) = (self.clone(), self.entries());
        let (epoch, takes) = (entries.epoch, 20 << (entries.commits % 8));
        spawn(async move {
            sleep(Duration::from_millis(takes)).await;
            if this.entries().epoch != epoch {
                return;
            }
            restore(found);
            let unread = lock(&this.0.unread).take();
            for (changes, durability, done) in unread.into_iter().flat_map(|of| of.commits) {
                this.commit(changes, durability, done).expect("never busy");
            }
        });
        true
    }

    fn health(&self) -> JournalHealth {
        JournalHealth::default()
    }
}

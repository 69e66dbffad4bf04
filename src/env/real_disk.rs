//! Files in a directory of the real file system.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::ErrorKind::{QuotaExceeded, StorageFull};
use std::io::{self, IoSlice, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, RwLock};

use bytes::Bytes;
use tracing::warn;

use super::disk::{Disk, DiskError};
use super::journal::{Found, Journal, JournalThread, LsmJournal};
use super::{AwaitedFile, HandedFile, LongFile};
use quorate_core::model::{lock, read_lock};

/// A directory of the real file system.
#[derive(Debug)]
pub struct RealDisk {
    dir: PathBuf,
    journals: Mutex<Vec<JournalThread>>,
    /// By name: see [`Self::inherit_journal`].
    inherited: Mutex<BTreeMap<String, UnixStream>>,
    handed_image: Mutex<Option<HandedFile>>,
    /// Each write of a file holds it for reading.
    writing: RwLock<()>,
    is_closed: AtomicBool,
    /// Held while the file of [`Self::probe`] exists.
    probing: Mutex<()>,
    /// The file that was last appended to. It stays open, because clients may use up all descriptors.
    appended: Mutex<Option<(String, File)>>,
}

impl RealDisk {
    /// Opens a directory, creates it if needed, and checks that it can be written. A full disk is no error: the files that
    /// exist can still be read, and mostly be replaced.
    pub fn open(dir: &Path) -> Result<Self, DiskError> {
        create_private(dir)?;
        let disk = Self {
            dir: dir.to_owned(),
            journals: Mutex::default(),
            inherited: Mutex::default(),
            handed_image: Mutex::default(),
            writing: RwLock::default(),
            is_closed: AtomicBool::new(false),
            probing: Mutex::default(),
            appended: Mutex::default(),
        };
        // Otherwise the error would appear only at the first membership change.
        if let Some(error) = disk.probe()? {
            warn!(%error, "the disk is full");
        }
        Ok(disk)
    }

    /// Writes and removes a file. Returns the error of a disk that is only full.
    fn probe(&self) -> Result<Option<DiskError>, DiskError> {
        let _alone = lock(&self.probing);
        let written = self.write(PROBE, PROBE.as_bytes());
        for probe in [self.dir.join(PROBE), self.spare(PROBE)] {
            // It may not have been created.
            let _removed = fs::remove_file(probe);
        }
        match written {
            Err(error) if matches!(error.cause.kind(), StorageFull | QuotaExceeded) => {
                Ok(Some(error))
            }
            written => written.map(|()| None),
        }
    }

    /// Takes over a journal from another process, which ends `until_closed` when it has closed the journal.
    /// [`Disk::journal`] then waits neither for that process nor for the disk: see [`Journal::restore_later`].
    pub fn inherit_journal(&self, name: &str, until_closed: UnixStream) {
        lock(&self.inherited).insert(name.to_owned(), until_closed);
    }

    /// See [`Disk::take_handed_image`].
    pub fn inherit_image(&self, image: Option<HandedFile>) {
        *lock(&self.handed_image) = image;
    }

    /// Refuses further writes of files. Returns whether none is in progress. Journals may still be open.
    #[must_use]
    pub fn close_files(&self) -> bool {
        self.is_closed.store(true, Ordering::SeqCst);
        self.writing.try_write().is_ok()
    }

    /// Refuses further writes of files. Returns whether another process can use the directory: no write is in progress, and
    /// the journals are closed, which each is a moment after it was dropped. Call it until then.
    #[must_use]
    pub fn close(&self) -> bool {
        self.close_files() && lock(&self.journals).iter().all(JournalThread::has_ended)
    }

    /// Lets a rename survive a power failure.
    fn sync_names(&self) -> Result<(), DiskError> {
        let dir = File::open(&self.dir).map_err(failed("open", &self.dir))?;
        dir.sync_all().map_err(failed("sync", &self.dir))
    }

    /// The file that a new content is written to, before it gets the name of the old one.
    fn spare(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.new"))
    }
}

impl Disk for RealDisk {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, DiskError> {
        let path = self.dir.join(name);
        match fs::read(&path) {
            Ok(content) => Ok(Some(content)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(cause) => Err(failed("read", &path)(cause)),
        }
    }

    fn write(&self, name: &str, content: &[u8]) -> Result<(), DiskError> {
        let path = self.dir.join(name);
        let _writing = read_lock(&self.writing);
        if self.is_closed.load(Ordering::SeqCst) {
            return Err(failed("write", &path)(io::Error::other(
                "the node has stopped",
            )));
        }
        // If it is as long as the new content, the same blocks are written again, which works on a full disk too.
        let spare = self.spare(name);
        let mut options = OpenOptions::new();
        let opened = options
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&spare);
        let mut file = opened.map_err(failed("create", &spare))?;
        file.write_all(content).map_err(failed("write", &spare))?;
        let length = content.len() as u64;
        file.set_len(length).map_err(failed("write", &spare))?;
        file.sync_all().map_err(failed("sync", &spare))?;
        if !is_exchanged(&spare, &path) {
            fs::rename(&spare, &path).map_err(failed("replace", &path))?;
        }
        if fs::metadata(&spare).map_or_default(|spare| spare.len()) < length {
            // Takes the room for the next write. Without it, that one needs free space.
            let _reserved = options
                .open(&spare)
                .and_then(|mut spare| spare.write_all(content));
        }
        self.sync_names()
    }

    fn try_write(&self) -> Result<(), DiskError> {
        self.probe().map(drop)
    }

    fn write_long(
        &self,
        name: &str,
        fill: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), DiskError> {
        // A file that exists would keep its mode.
        self.remove_long(name)?;
        let path = self.dir.join(name);
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)
            .map_err(failed("create", &path))?;
        fill(&mut SyncedInSteps {
            file: &file,
            unsynced: 0,
        })
        .map_err(failed("write", &path))?;
        file.sync_all().map_err(failed("sync", &path))
    }

    fn append_long(&self, name: &str, parts: &[Bytes]) -> Result<(), DiskError> {
        let path = self.dir.join(name);
        let open = lock(&self.appended).take().filter(|(last, _)| last == name);
        let file = match open {
            Some((_, file)) => file,
            None => OpenOptions::new()
                .append(true)
                .open(&path)
                .map_err(failed("open", &path))?,
        };
        write_parts(&file, parts).map_err(failed("write", &path))?;
        file.sync_data().map_err(failed("sync", &path))?;
        *lock(&self.appended) = Some((name.to_owned(), file));
        Ok(())
    }

    fn names(&self) -> Result<Vec<String>, DiskError> {
        let entries = fs::read_dir(&self.dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = entries.map_err(failed("list", &self.dir))?.into_iter();
        Ok(entries
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect())
    }

    fn open_long(&self, name: &str) -> Result<Option<Box<dyn LongFile>>, DiskError> {
        let path = self.dir.join(name);
        match File::open(&path) {
            Ok(file) => Ok(Some(Box::new(file))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(cause) => Err(failed("open", &path)(cause)),
        }
    }

    fn rename_long(&self, from: &str, to: &str) -> Result<(), DiskError> {
        let path = self.dir.join(from);
        fs::rename(&path, self.dir.join(to)).map_err(failed("rename", &path))?;
        self.sync_names()
    }

    fn remove_long(&self, name: &str) -> Result<(), DiskError> {
        let path = self.dir.join(name);
        match fs::remove_file(&path) {
            Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
                Err(failed("remove", &path)(cause))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn take_handed_image(&self) -> Option<AwaitedFile> {
        let image = lock(&self.handed_image).take()?;
        Some(Box::new(move || image.wait()))
    }

    fn journal(&self, name: &str) -> Result<(Arc<dyn Journal>, Found), DiskError> {
        let dir = self.dir.join(name);
        // On a full disk this fails, and the journal reports that.
        let _created = create_private(&dir);
        let inherited = lock(&self.inherited).remove(name);
        let (journal, found) = match inherited {
            Some(mut until_closed) => {
                // After an error, the lock of the database still keeps this process out for as long as necessary.
                let wait = move || drop(io::copy(&mut until_closed, &mut io::sink()));
                (LsmJournal::open_later(dir, wait)?, Found::default())
            }
            None => LsmJournal::open(dir)?,
        };
        lock(&self.journals).push(journal.thread());
        Ok((Arc::new(journal), found))
    }
}

impl LongFile for File {
    fn bytes(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_part(&self, offset: u64, part: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(part, offset)
    }
}

/// Exchanges the names of two files in one step. Fails if there is only one of them, or if the file system cannot do it.
#[cfg(target_os = "linux")]
fn is_exchanged(one: &Path, other: &Path) -> bool {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE).is_ok()
}

#[cfg(not(target_os = "linux"))]
fn is_exchanged(_: &Path, _: &Path) -> bool {
    false
}

/// Creates a directory that only this user can enter, unless it exists.
fn create_private(dir: &Path) -> Result<(), DiskError> {
    let created = fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir);
    created.map_err(failed("create the directory", dir))
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DiskError {
    let path = path.to_owned();
    move |cause| DiskError {
        action,
        path,
        cause,
    }
}

const PROBE: &str = "write-probe";
/// Short parts are written together, up to this size.
/// Syncs a long file while it is written. A sync of the write log may have to wait for all that other files have not synced.
struct SyncedInSteps<'a> {
    file: &'a File,
    unsynced: usize,
}

impl Write for SyncedInSteps<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced >= UNSYNCED_BYTES_MAX {
            self.file.sync_data()?;
            self.unsynced = 0;
        }
        let written = self
            .file
            .write(&bytes[..bytes.len().min(UNSYNCED_BYTES_MAX)])?;
        self.unsynced += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

const UNSYNCED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Writes all parts, many with each call.
fn write_parts(mut file: &File, parts: &[Bytes]) -> io::Result<()> {
    let mut slices = Vec::from_iter(parts.iter().map(|part| IoSlice::new(part)));
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        match file.write_vectored(rest)? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => IoSlice::advance_slices(&mut rest, written),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::MemoryDisk;
    use super::*;

    #[test]
    fn both_disks_return_the_last_content() {
        let dir = tempfile::tempdir().unwrap();
        let real = RealDisk::open(&dir.path().join("new/data")).unwrap();
        let memory = MemoryDisk::default();
        for disk in [&real as &dyn Disk, &memory] {
            assert_eq!(disk.read("members").unwrap(), None);
            disk.write("members", b"one").unwrap();
            disk.write("members", b"two").unwrap();
            assert_eq!(disk.read("members").unwrap().as_deref(), Some(&b"two"[..]));
            disk.write("members", b"1").unwrap();
            assert_eq!(disk.read("members").unwrap().as_deref(), Some(&b"1"[..]));
        }
    }

    #[test]
    fn a_disk_is_closed_when_its_writes_have_ended_and_takes_no_more() {
        let dir = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(dir.path()).unwrap();
        let writing = read_lock(&disk.writing);
        assert!(!disk.close());
        drop(writing);
        assert!(disk.close());
        disk.write("ring", b"late").unwrap_err();
        assert_eq!(disk.read("ring").unwrap(), None);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_full_disk_can_be_opened() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/dev/full", dir.path().join("write-probe.new")).unwrap();
        RealDisk::open(dir.path()).unwrap();
    }

    #[test]
    fn the_error_for_a_directory_that_cannot_be_created_has_its_path() {
        let error = RealDisk::open(Path::new("/proc/quorate/data")).unwrap_err();
        assert!(error.to_string().contains("/proc/quorate/data"), "{error}");
    }
}

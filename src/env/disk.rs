//! The files of a node. A crash never leaves a small one half-written.

use std::fmt::Debug;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;

use super::journal::{Found, Journal};

/// A failed file operation.
#[derive(Debug, Error)]
#[error("cannot {action} {}: {cause}", path.display())]
pub struct DiskError {
    /// The operation: `read`, `write`, ...
    pub action: &'static str,
    /// The file.
    pub path: PathBuf,
    /// The error of the operating system.
    pub cause: io::Error,
}

/// The files of one node, by name, in one directory. A name contains no `/`.
///
/// Calls block. They are meant for rare occasions, not for request processing. The provided methods suit a disk in memory.
pub trait Disk: Debug + Send + Sync + 'static {
    /// Reads a whole file; `None` if it does not exist.
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, DiskError>;

    /// Replaces a whole file and syncs it. After a crash it has either the old or the new content. If the old
    /// content was as long as the new one, this also works on a full disk, on most file systems.
    fn write(&self, name: &str, content: &[u8]) -> Result<(), DiskError>;

    /// Checks that files can be written, and leaves nothing behind. A full disk passes: its files can mostly be replaced.
    fn try_write(&self) -> Result<(), DiskError> {
        Ok(())
    }

    /// Writes a long file that only this user can read, and syncs it. A crash may leave a part of it.
    fn write_long(
        &self,
        name: &str,
        fill: &mut dyn FnMut(&mut dyn io::Write) -> io::Result<()>,
    ) -> Result<(), DiskError> {
        let mut content = Vec::new();
        fill(&mut content).map_err(|cause| DiskError {
            action: "write",
            path: name.into(),
            cause,
        })?;
        self.write(name, &content)
    }

    /// Adds to the end of a long file that exists, and syncs it. A crash or an error may leave a part of that.
    fn append_long(&self, name: &str, parts: &[Bytes]) -> Result<(), DiskError> {
        self.write(
            name,
            &[self.read(name)?.unwrap_or_default(), parts.concat()].concat(),
        )
    }

    /// The names of the files.
    fn names(&self) -> Result<Vec<String>, DiskError> {
        Ok(Vec::new())
    }

    /// Opens a long file, which stays readable if it is renamed or removed; `None` if it does not exist.
    fn open_long(&self, name: &str) -> Result<Option<Box<dyn LongFile>>, DiskError> {
        Ok(self
            .read(name)?
            .filter(|content| !content.is_empty())
            .map(|content| Box::new(content) as _))
    }

    /// Renames a long file, durably.
    fn rename_long(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.write(to, &self.read(from)?.unwrap_or_default())?;
        self.remove_long(from)
    }

    /// Removes a long file, if it exists.
    fn remove_long(&self, name: &str) -> Result<(), DiskError> {
        self.write(name, &[])
    }

    /// The image that the previous process hands over, if this one has taken over from it. Returned once.
    fn take_handed_image(&self) -> Option<AwaitedFile> {
        None
    }

    /// Opens a journal and returns its content. Each journal can be open only once.
    fn journal(&self, name: &str) -> Result<(Arc<dyn Journal>, Found), DiskError>;
}

/// A file that is read in parts.
pub trait LongFile: Debug + Send + Sync {
    /// The length of the file in bytes.
    fn bytes(&self) -> io::Result<u64>;

    /// Fills `part` from this offset on.
    fn read_part(&self, offset: u64, part: &mut [u8]) -> io::Result<()>;

    /// Declares that a range of the file is not needed again. A file in memory frees the range.
    fn release(&self, _offset: u64, _bytes: u64) {}
}

/// Blocks until another process has written a file, for a limited time.
pub type AwaitedFile = Box<dyn FnOnce() -> Box<dyn LongFile> + Send>;

impl LongFile for Vec<u8> {
    fn bytes(&self) -> io::Result<u64> {
        Ok(self.len() as u64)
    }

    fn read_part(&self, offset: u64, part: &mut [u8]) -> io::Result<()> {
        let mut rest = usize::try_from(offset)
            .ok()
            .and_then(|offset| self.get(offset..))
            .unwrap_or_default();
        io::Read::read_exact(&mut rest, part)
    }
}

//! Small files that are never left half-written by a crash.

use std::fmt::Debug;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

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
/// Calls block. They are meant for small files and rare occasions, not for request processing.
pub trait Disk: Debug + Send + Sync + 'static {
    /// Reads a whole file; `None` if it does not exist.
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, DiskError>;

    /// Replaces a whole file and syncs it. After a crash it has either the old or the new content. If the old
    /// content was as long as the new one, this also works on a full disk, on most file systems.
    fn write(&self, name: &str, content: &[u8]) -> Result<(), DiskError>;

    /// Opens a journal and returns its content. Each journal can be open only once.
    fn journal(&self, name: &str) -> Result<(Arc<dyn Journal>, Found), DiskError>;
}

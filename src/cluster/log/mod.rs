//! The write log: the changes of kept keys on disk, with images as its compaction. `docs/design/log.md` has the argument.
//!
//! Each run of a node has files of its own, and logs what it restores like any other write. Those of earlier runs are
//! only read, and are removed when this run has saved all that they hold.

mod compaction;
mod format;
mod pace;
mod replay;
mod runs;
mod writer;

pub use self::format::rejected_files;
pub(crate) use self::format::set_aside;
pub(crate) use self::runs::SavedLog;
pub use self::writer::{LogStatus, WriteLog};

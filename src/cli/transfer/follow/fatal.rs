//! Errors that end an import with `--follow`.

use thiserror::Error;

/// An error that another try would not mend.
#[derive(Debug, Error)]
#[error("{0}")]
pub(super) struct Fatal(pub(super) String);

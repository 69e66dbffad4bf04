//! What is known of a value without its content.

use quorate_core::model::{Kind, Millis, Summary};

/// The metadata of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Known {
    /// The type of the value.
    pub kind: Kind,
    /// The length of the value in bytes.
    pub bytes: usize,
    /// When the value expires.
    pub expires_at: Option<Millis>,
}

impl From<Summary> for Known {
    fn from(summary: Summary) -> Self {
        Self {
            kind: summary.kind,
            bytes: usize::try_from(summary.value_bytes.unwrap_or(0)).unwrap_or(usize::MAX),
            expires_at: summary.expires_at,
        }
    }
}

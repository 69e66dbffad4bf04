//! Why a payload is not restored.

use crate::Reply;

/// Why a payload is not restored. It converts into the reply of `RESTORE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PayloadError {
    /// The version is unknown, or the checksum is wrong.
    Footer,
    /// The value is malformed, contradicts itself, or has a type that Quorate lacks.
    BadData,
    /// The value is over its limit.
    TooLarge {
        /// The limit.
        bytes_max: usize,
    },
}

impl From<PayloadError> for Reply {
    fn from(error: PayloadError) -> Self {
        match error {
            PayloadError::Footer => Self::error("ERR DUMP payload version or checksum are wrong"),
            PayloadError::BadData => Self::error("ERR Bad data format"),
            PayloadError::TooLarge { bytes_max } => Self::too_long(bytes_max),
        }
    }
}

/// Fails with [`PayloadError::BadData`] unless the condition holds.
pub(super) fn require(holds: bool) -> Result<(), PayloadError> {
    holds.ok_or(PayloadError::BadData)
}

/// Fails with [`PayloadError::TooLarge`] if a size is over its limit.
pub(super) fn check_size(bytes: usize, bytes_max: usize) -> Result<(), PayloadError> {
    let fits = bytes <= bytes_max;
    fits.ok_or(PayloadError::TooLarge { bytes_max })
}

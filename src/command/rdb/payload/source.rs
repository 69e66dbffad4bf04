//! A payload as the input of the reader.

use super::error::PayloadError;
use crate::rdb::{RdbError, RdbSource};

/// The part of a payload that was not read yet.
pub(super) struct PayloadSource<'a> {
    pub(super) rest: &'a [u8],
    /// The size to which the compressed strings have unpacked so far.
    unpacked_bytes: usize,
    /// The limit of the value.
    pub(super) bytes_max: usize,
}

impl<'a> PayloadSource<'a> {
    pub(super) const fn new(rest: &'a [u8]) -> Self {
        Self {
            rest,
            unpacked_bytes: 0,
            bytes_max: 0,
        }
    }

    fn take(&mut self, count: u64) -> Result<&'a [u8], PayloadError> {
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        self.rest.split_off(..count).ok_or(PayloadError::BadData)
    }
}

impl RdbSource for PayloadSource<'_> {
    type Error = PayloadError;

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], PayloadError> {
        let (array, rest) = self.rest.split_first_chunk().ok_or(PayloadError::BadData)?;
        self.rest = rest;
        Ok(*array)
    }

    fn read_bytes(&mut self, count: u64) -> Result<Vec<u8>, PayloadError> {
        self.take(count).map(<[u8]>::to_vec)
    }

    fn skip_bytes(&mut self, count: u64) -> Result<(), PayloadError> {
        self.take(count).map(drop)
    }

    fn admit_unpacking(&mut self, bytes: usize) -> Result<(), PayloadError> {
        let bytes_max = self.bytes_max;
        let allowed = bytes_max.saturating_mul(UNPACKED_RATIO_MAX);
        self.unpacked_bytes = self.unpacked_bytes.saturating_add(bytes);
        if self.unpacked_bytes > allowed.max(UNPACKED_BYTES_FREE) {
            return Err(PayloadError::TooLarge { bytes_max });
        }
        Ok(())
    }

    fn damaged(_why: RdbError) -> PayloadError {
        PayloadError::BadData
    }
}

/// Deleted entries of streams and padding take time, but add nothing to the value. No encoding has this much overhead without them.
const UNPACKED_RATIO_MAX: usize = 8;
/// So much may be unpacked however low the limit is.
const UNPACKED_BYTES_FREE: usize = 1 << 20;

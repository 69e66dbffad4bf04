//! The version and the checksum at the end of a payload.

use crc::{CRC_64_REDIS, Crc, Table};

use super::error::PayloadError;
use crate::rdb::Dialect;

/// Makes a payload of a type and a value in the RDB format.
#[must_use]
pub fn with_footer(mut value: Vec<u8>, version: u16) -> Vec<u8> {
    value.reserve_exact(size_of::<u16>() + size_of::<u64>());
    value.extend(version.to_le_bytes());
    let checksum = CRC.checksum(&value);
    value.extend(checksum.to_le_bytes());
    value
}

/// Checks the footer. Returns what precedes it, and the dialect that the version stands for.
pub(super) fn without_footer(payload: &[u8]) -> Result<(&[u8], Dialect), PayloadError> {
    let (summed, checksum) = payload.split_last_chunk().ok_or(PayloadError::Footer)?;
    let (value, version) = summed.split_last_chunk().ok_or(PayloadError::Footer)?;
    let version = u16::from_le_bytes(*version);
    let dialect = if version >= VALKEY_9 {
        Dialect::Valkey
    } else {
        Dialect::Redis
    };
    let is_known = version <= dialect.newest_version();
    let is_right = is_known && CRC.checksum(summed) == u64::from_le_bytes(*checksum);
    is_right
        .then_some((value, dialect))
        .ok_or(PayloadError::Footer)
}

static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// The RDB version of the first Redis with `DUMP`. The following are those of later servers.
pub(super) const REDIS_2_6: u16 = 6;
pub(super) const REDIS_3_2: u16 = 7;
pub(super) const REDIS_4: u16 = 8;
pub(super) const REDIS_5: u16 = 9;
pub(super) const REDIS_7_0: u16 = 10;
pub(super) const VALKEY_9: u16 = 80;

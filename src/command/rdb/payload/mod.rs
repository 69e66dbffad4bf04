//! The payloads of `DUMP` and `RESTORE`: a type, a value, the RDB version in two bytes, and a CRC-64 of all that.
//!
//! [`dump`] and [`restore`] convert between a payload and a value as it is stored. The expiry of the key is in neither.
//! Restoring what was dumped gives the same value, but for hash fields that have expired in between. A stream gets new
//! blocks, without its deleted entries, and each of its consumers counts as active when it was last seen.

mod compressor;
mod dump;
mod dump_stream;
mod entry_buffer;
mod error;
mod footer;
mod listpack;
mod output;
mod restore;
mod restore_stream;
mod source;
mod terms;
mod ziplist;

#[cfg(test)]
mod recorded;
#[cfg(test)]
mod tests;

pub use self::dump::dump;
pub use self::error::PayloadError;
pub use self::footer::with_footer;
pub use self::restore::restore;
pub use self::terms::RestoreTerms;

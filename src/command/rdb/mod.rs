//! Values in the RDB format of Redis and Valkey. Knows nothing of files, keys or clocks.
//!
//! [`RdbInput::value`] reads one value from an [`RdbSource`], and hands it to a sink in [`Piece`]s. It holds one string or
//! one packed block at a time. It checks the format, and leaves the meaning to the sink: pieces may repeat or contradict
//! each other.
//!
//! [`dump`] and [`restore`] convert between stored values and the payloads of the commands of these names.
//!
//! The format is read here, because no crate limits the size of values, keeps the expiry of hash fields, verifies the
//! redundant lengths, and knows Valkey 9.

mod block;
mod codes;
mod error;
mod foreign;
mod packed;
mod payload;
mod piece;
mod primitives;
mod reader;
mod streams;
mod value_type;
mod values;

pub use self::block::EntryFields;
pub use self::error::RdbError;
pub use self::payload::{PayloadError, RestoreTerms, dump, restore, with_footer};
pub use self::piece::{Piece, PieceSink, StreamCounters, StreamPiece, ValueEnd};
pub use self::primitives::{Dialect, RdbInput, RdbSource};
pub use self::value_type::ValueType;

//! Text from and for people: the readers of typed values and of saved files, and the escaping of what is printed.
//!
//! The configuration file, the environment, flags and `CONFIG SET` all use these readers.

mod address;
mod escape;
mod saved;
#[cfg(test)]
mod tests;
mod units;
mod words;

pub use address::{AddressError, HostPort, QUIC_PORT, RESP_PORT};
pub use escape::{Escaping, escaped, excerpt};
pub use saved::{
    FileError, content_lines, is_comment, lines, other_format, read_limited, read_text, without_bom,
};
pub use units::{
    ByteSize, SizeUnits, UnitError, format_duration, format_size, parse_duration,
    parse_duration_in, parse_percent, parse_size,
};
pub use words::{is_word, parse_bool, parse_eviction, parse_integer, unquoted};

//! Listening sockets: their addresses, their limits, and their hand-over to a new process.

pub mod address;
pub(crate) mod places;
pub mod takeover;
pub(crate) mod unix;

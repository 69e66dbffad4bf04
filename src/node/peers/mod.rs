//! Calls to other nodes: whom to ask, how fast, and how long to wait.

pub(crate) mod flush_exchange;
pub mod full_homes;
pub mod hedging;
pub mod neighbours;
pub mod pace;
pub(crate) mod ring_wait;
pub mod uses;
pub mod versions;
pub(crate) mod voters;

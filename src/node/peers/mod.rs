//! Calls to other nodes: whom to ask, how fast, and how long to wait.

pub mod ask;
pub mod call;
pub(crate) mod canvass;
pub(crate) mod flush_exchange;
pub mod hedging;
pub(crate) mod joint;
pub mod neighbours;
pub mod pace;
mod queueing;
pub(crate) mod ring_wait;
mod silence;
pub mod uses;
pub mod versions;

//! Calls to other nodes: whom to ask, how fast, and how long to wait.

mod ask;
pub(crate) mod call;
pub(crate) mod canvass;
pub(crate) mod flush_exchange;
pub(crate) mod hedging;
pub(crate) mod joint;
pub mod neighbours;
pub(crate) mod pace;
pub(crate) mod ring_wait;
pub(crate) mod uses;
pub mod versions;

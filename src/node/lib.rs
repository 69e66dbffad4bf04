//! The path of a request: a node coordinates those of its clients, and is a replica for other nodes.

pub mod admission;
pub mod blocking;
pub mod calls;
pub mod clock;
pub mod consensus;
pub mod context;
pub mod coordinator;
pub mod drivers;
pub mod fill;
pub mod flushes;
pub mod gateway;
pub mod peers;
pub mod policy;
pub mod replica;
pub mod ring_wide;
pub mod service;
pub mod state;
pub mod trace;
pub mod transactions;

pub use self::admission::UNDER_WAY_BYTES_MAX as LARGE_UNDER_WAY_BYTES_MAX;

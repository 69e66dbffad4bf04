//! The path of a request: a node coordinates those of its clients, and is a replica for other nodes.

pub mod admission;
pub mod clock;
pub mod consensus;
pub mod context;
pub mod coordinator;
pub mod flushes;
pub mod handoff;
pub mod leases;
pub mod peers;
pub mod policy;
pub mod pubsub;
pub mod replica;
pub mod transactions;
pub mod watches;

pub use self::admission::UNDER_WAY_BYTES_MAX as LARGE_UNDER_WAY_BYTES_MAX;

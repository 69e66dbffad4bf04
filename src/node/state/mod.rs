//! What a node remembers for each feature that runs beside its requests. Nothing here calls another node: the module of the same
//! name in [`drivers`](crate::drivers) does that.

pub mod handoff;
pub mod leases;
pub mod pubsub;
pub mod watches;

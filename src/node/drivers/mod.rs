//! The calls and tasks of each feature that runs beside the requests. What they remember is in the module of the same name in
//! [`state`](crate::state).

pub mod handoff;
pub(crate) mod leases;
pub mod pubsub;
pub mod watches;

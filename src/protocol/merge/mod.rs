//! Reads and writes of mergeable values: siblings, counters and sets ([`Mergeable`](quorate_core::model::Mergeable)).
//!
//! A read merges the states of r replicas ([`MergeRead`]). A write takes three steps:
//!
//! 1. It reads the part of the state that it needs, and makes a delta ([`Edit::plan`]).
//! 2. It gets dots for what it adds, from a home ([`Issuer`]). If none replies, the coordinator issues them itself.
//! 3. It sends the delta like a plain write: to all homes, and to stand-ins for those that are down.
//!
//! In Riak the home that issues a dot also applies the write. If that home dies, nobody knows whether it did, and a
//! retry may count an increment twice. Here a dot that is lost means nothing, and a delta can be sent any number of times.

mod context;
mod edit;
mod issuer;
mod read;
#[cfg(test)]
mod tests;

pub use context::ContextKey;
pub use edit::reduce;
pub use edit::{Edit, EditLimits, MergeError, Planned};
pub use issuer::Issuer;
pub use read::{MergeRead, MergeReply, Observed, Source};

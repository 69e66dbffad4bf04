//! The epochs of the ring: how the next one is decided, stored and passed on.

mod confirmations;
pub(crate) mod decide;
pub mod gaps;
pub mod keeper;
pub mod permits;

//! Changes of the ring, from the request of an administrator to their outcome.

pub(crate) mod copy_sizes;
pub mod driver;
pub mod error;
pub mod outcome;
pub(crate) mod outlook;
pub mod plan;
pub mod progress;
pub mod requests;

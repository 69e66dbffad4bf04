//! The time of a node, and how far it trusts the clocks of others.

pub mod agreed_clock;
pub mod clock_verdict;
pub(crate) mod peer_clocks;

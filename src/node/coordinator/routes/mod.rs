//! The routes that need more than a [batch](super::batch). [`Route`](quorate_protocol::Route) has the table of all of them.
//!
//! A route gets the slots of its requests. It fills each, defers it, or names its next route.

pub(super) mod as_update;
pub(super) mod combined;
pub(super) mod in_term;
pub(super) mod lease;
mod leased_together;
pub(super) mod merge;
mod sets;
pub(super) mod shared;
pub(super) mod transaction;
pub(super) mod update;
pub(super) mod write_back;

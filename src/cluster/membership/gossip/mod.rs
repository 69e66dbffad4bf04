//! What lies between chitchat and the network.

pub(crate) mod digest_pages;
pub(crate) mod gossip_id;
pub(crate) mod known_ids;
pub(crate) mod liveness;
pub(crate) mod partners;
pub(crate) mod refusals;
pub(crate) mod signals;
pub(crate) mod socket;
pub(crate) mod validation;

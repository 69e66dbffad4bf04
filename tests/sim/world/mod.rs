//! The simulated surroundings of the nodes.

pub(crate) mod capacity;
pub(crate) mod directory;
pub(crate) mod disk;
pub(crate) mod faults;
pub(crate) mod full;
pub(crate) mod gossip;
pub(crate) mod mishaps;
pub(crate) mod network;
pub(crate) mod sidecars;

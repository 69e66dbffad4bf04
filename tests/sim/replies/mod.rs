//! The replies that one Redis client after the other gets, in virtual time: from a single node, a member and a proxy.
//!
//! Races between clients, and one case of each family, run with real processes in `tests/processes/commands`.

mod dumps;
mod keyspace;
#[cfg(feature = "scripts")]
mod large;
#[cfg(feature = "scripts")]
mod limits;
mod merging;
mod moves;
mod nodes;
mod products;
#[cfg(feature = "scripts")]
mod scripts;
#[cfg(feature = "scripts")]
mod sort;
mod transactions;

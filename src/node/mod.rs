//! What a node does: it coordinates client requests, and it is a replica for other nodes.

mod admission;
pub mod agreed_clock;
pub mod anti_entropy;
mod backlog;
pub(crate) mod call;
pub mod clock_probe;
pub mod clock_verdict;
pub mod consensus;
pub mod coordinator;
#[cfg(feature = "server")]
pub mod copy_sizes;
#[cfg(feature = "server")]
pub mod epoch_gaps;
pub mod evictor;
mod flush_exchange;
pub mod handoff;
mod hedging;
mod holds;
mod joint;
#[cfg(feature = "server")]
mod key_owners;
pub mod key_pages;
#[cfg(feature = "server")]
pub mod membership;
pub mod notifier;
mod pace;
mod peer_clocks;
pub mod pubsub;
#[cfg(feature = "server")]
mod received_pages;
#[cfg(feature = "server")]
pub mod record_pages;
pub mod replica;
#[cfg(feature = "server")]
pub mod ring_changes;
#[cfg(feature = "server")]
pub mod ring_error;
#[cfg(feature = "server")]
pub mod ring_keeper;
#[cfg(feature = "server")]
pub mod ring_outcome;
#[cfg(feature = "server")]
mod ring_outlook;
#[cfg(feature = "server")]
pub mod ring_plan;
#[cfg(feature = "server")]
pub mod ring_progress;
#[cfg(feature = "server")]
pub mod ring_requests;
mod ring_wait;
pub mod staleness;
#[cfg(feature = "server")]
pub mod status;
#[cfg(feature = "server")]
mod status_metrics;
pub mod sweeper;
#[cfg(feature = "server")]
pub mod sync;
pub mod transactions;
#[cfg(feature = "server")]
pub mod transfers;

pub use admission::{
    UNDER_WAY_BYTES_MAX as LARGE_UNDER_WAY_BYTES_MAX, WAITING_BYTES_MAX as LARGE_WAITING_BYTES_MAX,
};

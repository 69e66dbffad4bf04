//! The upkeep of the cluster: who is in the ring, how it changes, and how its replicas are kept complete.
//!
//! No request of a client passes through here; that is `node`.

pub mod anti_entropy;
pub mod backup;
pub mod change;
pub mod epoch;
pub mod image;
mod image_file;
pub mod log;
pub mod membership;
pub mod proxies;
pub mod status;
mod stubs;
pub mod sync;
pub mod workers;

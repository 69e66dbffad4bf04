//! What the test programs and benchmarks share: real clusters, clients, and the checkers of histories.

#![expect(missing_docs, missing_debug_implementations, reason = "parts of tests")]

pub mod changes;
pub mod checker;
mod clients;
mod cluster;
pub mod dev;
pub mod dialogue;
pub mod events;
mod gate;
pub mod generated;
pub mod images;
mod machine;
pub mod oracle;
#[cfg(any(debug_assertions, feature = "testing"))]
pub mod pair;
mod ports;
mod program;
pub mod redis_server;
pub mod releases;
pub mod resp;
pub mod scale;
pub mod setup;
pub mod siblings;
pub mod transfer;
mod wait;

use std::path::Path;

pub use self::clients::{Clients, call, connect, connect_native, expect, http_get, http_get_as};
pub use self::cluster::{
    Cluster, FEW_PARTITIONS, LOAD_TIMEOUT, LONG_TIMEOUT, Node, QUICK_RESTART, SCRIPT_TIMEOUT,
};
pub use self::gate::processors;
pub use self::machine::{Mounted, faketime_library, remove_faketime_files, skipped};
pub use self::ports::free_ports;
pub use self::program::{
    OTHER, PREVIOUS, built_program, certificates, json, program, quorate, signal, suspend,
};
pub use self::wait::{PATIENCE, eventually};

/// The root of the repository.
pub fn root() -> &'static Path {
    let support = Path::new(env!("CARGO_MANIFEST_DIR"));
    support.ancestors().nth(2).unwrap()
}

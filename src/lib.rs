//! Quorate: a leaderless peer-to-peer cache node that speaks the Redis protocol.
//!
//! Applications need no library: any Redis client works. Those in Rust have two more choices:
//!
//! - A [`Client`] sends its requests straight to the home nodes. With `default-features = false`, the server is not
//!   built.
//! - A `Node` runs inside their process (feature `server`).
//!
//! [`guide::commands`] says how to use the Redis commands, and how they differ. [`guide::consistency`] says what reads
//! and writes promise.
//!
//! `docs/design/architecture.md` in the source has the paths of requests.
//!
//! # Internals
//!
//! This crate has the program, the native client, and `app`, which assembles a node. The parts are in the crates named
//! `quorate-*`. They and all other modules may change with any version.

#![warn(rustdoc::private_intra_doc_links)]

pub mod client;

/// The guides for users. The rest of the manual is in the source: see `README.md`.
#[cfg(doc)]
pub mod guide {
    #[doc = include_str!("../docs/commands.md")]
    pub mod commands {}

    #[doc = include_str!("../docs/consistency.md")]
    pub mod consistency {}
}

#[cfg(feature = "server")]
#[cfg_attr(not(feature = "testing"), doc(hidden))]
pub mod app;
#[cfg(feature = "server")]
#[cfg_attr(not(feature = "testing"), doc(hidden))]
pub mod cli;

// The parts, for tests and benchmarks.
#[doc(hidden)]
pub use quorate_core::{digest, model, msgpack, resp, ring, text, wire};
#[doc(hidden)]
#[cfg(feature = "server")]
pub use {quorate_cluster as cluster, quorate_config as config, quorate_front as front};
#[doc(hidden)]
pub use {
    quorate_command as command, quorate_env as env, quorate_net as net, quorate_node as node,
    quorate_protocol as protocol, quorate_store as store,
};

#[cfg(feature = "server")]
#[doc(inline)]
pub use app::embedded::{Node, NodeBuilder, StartError};
pub use bytes::Bytes;
pub use client::{Certificates, Client, Error, Value};
#[doc(inline)]
pub use quorate_core::model::Level;

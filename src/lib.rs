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
//! All other modules may change with any version. `cargo doc --features testing` shows them.
//!
//! The modules ("rooms") are on floors. A room imports only from floors below its own:
//!
//! ```text
//! F0  model     keys and their hash, hybrid logical clock, versions, records and how they merge
//!     msgpack   encoding and decoding of `MessagePack`
//! F1  ring      partitions, placement, the immutable View, the member table        pure
//!     digest    digests of partitions, rateless set reconciliation                 pure
//!     store     records by partition and key, TTL, counters; `now` passed in       pure
//!     wire      peer messages, size limits, protocol version                       pure
//!     resp      RESP2 and RESP3: bytes to arguments, replies to bytes              pure
//!     text      values and files as people write them; text that is safe to print  pure
//! F2  command   every command of Redis: its arguments, and its effect on a key     pure
//! F3  protocol  one small state machine per operation; hints, agreement, staleness pure
//! F4  env       the only access to clocks, random numbers, threads and files
//!     config    the configuration file: defaults, checks and messages
//! F5  net       QUIC endpoint, lanes, trait Transport, gossip messages; net::trust: certificates
//! F6  node      the path of a request: coordinator, consensus, transactions, replica, handoff, pubsub
//! F7  cluster   upkeep: membership, changes of the ring, sync, anti-entropy, eviction, status
//!     client    the native client: the coordinator of `node`, driven from outside the ring
//! F8  front     the servers: RESP, peers, native clients, HTTP, admin socket
//! F9  app       assembles a node from its parts, for `run`, the simulator and the tests
//! F10 cli       subcommands
//! ```
//!
//! Decisions (is this quorum met, which replica is stale) are made on floors 0 to 3. These modules
//! receive events and return actions, and use no `async`, clock, randomness or log ("pure"). Modules
//! that do I/O carry the actions out. `tests/tidy.rs` checks this map.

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
#[cfg(feature = "server")]
#[cfg_attr(not(feature = "testing"), doc(hidden))]
pub mod cluster;
#[cfg_attr(not(feature = "testing"), doc(hidden))]
pub mod command;
#[cfg(feature = "server")]
#[cfg_attr(not(feature = "testing"), doc(hidden))]
pub mod config;
#[cfg_attr(not(feature = "testing"), doc(hidden))]
pub mod digest;
#[cfg_attr(not(feature = "testing"), doc(hidden))]
pub mod env;
#[cfg(feature = "server")]
#[cfg_attr(not(feature = "testing"), doc(hidden))]
pub mod front;
#[cfg_attr(not(feature = "testing"), doc(hidden))]
pub mod model;
#[cfg_attr(not(feature = "testing"), doc(hidden))]
pub mod msgpack;
#[cfg_attr(not(feature = "testing"), doc(hidden))]
pub mod net;
#[cfg_attr(not(feature = "testing"), doc(hidden))]
pub mod node;
#[cfg_attr(not(feature = "testing"), doc(hidden))]
pub mod protocol;
#[cfg_attr(not(feature = "testing"), doc(hidden))]
pub mod resp;
#[cfg_attr(not(feature = "testing"), doc(hidden))]
pub mod ring;
#[cfg_attr(not(feature = "testing"), doc(hidden))]
pub mod store;
#[cfg_attr(not(feature = "testing"), doc(hidden))]
pub mod text;
#[cfg_attr(not(feature = "testing"), doc(hidden))]
pub mod wire;

#[cfg(feature = "server")]
#[doc(inline)]
pub use app::embedded::{Node, NodeBuilder, StartError};
pub use bytes::Bytes;
pub use client::{Certificates, Client, Error, Value};
#[doc(inline)]
pub use model::Level;

//! Quorate: a leaderless peer-to-peer cache node that speaks the Redis protocol.
//!
//! Applications need no library: any Redis client works. Those in Rust have two more choices:
//!
//! - A [`Client`] sends its requests straight to the home nodes. With `default-features = false`, the server is not
//!   built.
//! - A `Node` runs inside their process (feature `server`).
//!
//! [`guide::commands`] lists the Redis commands and how they differ from Redis. [`guide::consistency`] says what reads
//! and writes promise.
//!
//! # Glossary
//!
//! | word | meaning |
//! | --- | --- |
//! | node | one running `quorate` process; it has a name that is unique in the cluster |
//! | partition | one of the equal slices of the hash space of keys; their number is fixed when a cluster is created |
//! | preference list | the members of the ring in the order of one partition |
//! | home node | one of the first n nodes of a preference list: it stores the keys of the partition |
//! | stand-in | a later node of the list, which takes writes for a home node that is unreachable |
//! | replica | a home node's copy of a partition or a record |
//! | coordinator | the node or native client that drives one request; any node can, for any key |
//! | n, r, w | copies of a key, replies that a read needs, acknowledgements that a write needs |
//! | level | the consistency of a request: see [`Level`] |
//! | version | the time of a hybrid logical clock and the node that wrote: a total order on the writes of a key |
//! | update | an atomic read-modify-write of one key, decided by consensus among its home nodes (`CASPaxos`) |
//! | proposer, acceptor | the node that drives an update, and each home node that votes on it |
//! | sibling | one of several concurrent values of a key, in a keyspace that keeps them all |
//! | hint | a write that is stored for a home node that could not take it, and replayed later |
//! | read repair | bringing a stale replica up to date because a read saw it |
//! | digest | a fixed-size summary of what a replica holds of one partition |
//! | anti-entropy | the background process that compares digests and repairs the partitions that differ |
//! | tombstone | the mark that a key was deleted at a version |
//! | eviction floor | the newest version that a replica has evicted from a partition; it takes no older record of a missing key |
//! | ghost | the hash of a key that was evicted not long ago; if the key is written again, it is kept for longer |
//! | ring epoch | the number of one agreed table of members; a change of the ring makes the next one |
//! | syncing, complete | a replica that may lack something that it acknowledged; one that has it all again |
//!
//! # Internals
//!
//! All other modules may change with any version. `cargo doc --features testing` shows them.
//!
//! The modules ("rooms") are on floors. A room imports only from floors below its own:
//!
//! ```text
//! F0  model     keys and their hash, hybrid logical clock, versions, records and how they merge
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
//! that do I/O are thin, and carry the actions out. `tests/tidy.rs` checks this map.

pub mod client;

/// The guides for users. Those for operators are `deploy/README.md` and `certs/README.md` in the source.
// The guides link to each other as files. Of two definitions of a link the first counts, so here they lead to modules.
#[cfg(doc)]
pub mod guide {
    /// [levels]: crate::guide::consistency#levels
    /// [siblings]: crate::guide::consistency#mergeable-values
    /// [errors]: crate::guide
    ///
    #[doc = include_str!("command/COMMANDS.md")]
    pub mod commands {}

    /// [COMMANDS.md]: crate::guide::commands
    /// [atomic update]: crate::guide::commands#atomic-updates
    /// [commands on several keys]: crate::guide::commands#differences-from-redis
    ///
    #[doc = include_str!("protocol/CONSISTENCY.md")]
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

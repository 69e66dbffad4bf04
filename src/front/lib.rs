//! The servers of a node: RESP, peers, HTTP and the admin socket.

pub mod admin;
pub mod listen;
pub mod peer_server;
pub mod resp_server;

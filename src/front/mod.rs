//! The servers of a node: RESP, peers, HTTP and the admin socket.

pub mod admin;
pub mod certificates;
pub mod client_server;
pub mod doctor;
pub mod http;
pub mod listen_address;
pub mod metrics;
pub mod peer_server;
mod places;
pub mod resp_server;
pub mod takeover;
mod unix;

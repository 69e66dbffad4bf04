//! The network between nodes: one QUIC endpoint, authentication of peers, lanes with batched
//! frames, and gossip messages.
//!
//! This module does not interpret the frames: it passes them to a [`PeerService`].

mod admin;
mod alpn;
mod announced;
mod background;
mod client;
mod connections;
mod dial;
mod driving;
mod endpoint;
mod goodbye;
mod gossip;
mod hub;
mod lane;
mod link;
mod listen;
#[cfg(any(test, feature = "testing"))]
mod memory;
#[cfg(any(test, feature = "testing"))]
mod memory_gossip;
mod namesakes;
mod peers;
mod quic;
mod refusals;
#[cfg(test)]
mod tests;
mod tls;
mod transport;
mod trust;
mod versions;

pub use admin::{AdminCallError, call_node};
pub use alpn::{ADMIN_ALPN, PEER_ALPN};
pub use announced::{Reservation, wait_for_eviction};
pub use background::CLIENTS_MAX;
pub use client::{ClientEndpoint, DialError, Dialler};
pub use endpoint::{Config, Endpoint, NetError};
pub use gossip::{GossipMessage, GossipNet};
pub use hub::NetStats;
pub use lane::{CLIENT_ANSWERS_MAX, QUEUES_BYTES_MAX, RECEIVED_BYTES_MAX};
pub use listen::listen_advice;
#[cfg(any(test, feature = "testing"))]
pub use memory::{MemoryNetwork, MemoryTransport};
#[cfg(any(test, feature = "testing"))]
pub use memory_gossip::{MemoryGossip, MemoryGossipEnd};
pub use peers::PeerFacts;
pub use refusals::RefusedConnection;
pub use tls::{
    AdmitError, SERVER_NAME, admit, negotiated_alpn, peer_identity, quic_client, quic_server,
};
pub use transport::{
    AdminAnswer, AdminService, CallError, FrameContext, LARGE_BYTES, Lane, LateResponse,
    Operations, PeerService, ReplySink, Response, Transport, time_budget,
};
pub use trust::{
    AuthorityError, CertificateAuthority, CertificateEnd, CertificateFacts, CredentialFiles,
    Credentials, DAYS_MAX, Existing, Holder, Identity, IdentityError, IssuedCertificate,
    IssuedFiles, PemFileError, REPLACED_DIR, ReplacedCertificate, Revocations, Role, TlsError,
    days_left, load_chain, load_key, utc_text,
};

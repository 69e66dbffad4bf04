//! The network between nodes: one QUIC endpoint, authentication of peers, lanes with batched
//! frames, and gossip messages.
//!
//! This module does not interpret the frames: it passes them to a [`PeerService`].

mod announced;
mod client;
mod endpoint;
mod gossip;
mod lane;
mod listen;
#[cfg(any(debug_assertions, feature = "testing"))]
mod memory;
#[cfg(any(debug_assertions, feature = "testing"))]
mod memory_gossip;
mod quic;
#[cfg(test)]
mod tests;
mod transport;
mod trust;

pub use self::endpoint::admin::{AdminCallError, call_node};
pub use self::endpoint::background::CLIENTS_MAX;
pub use self::endpoint::peers::PeerFacts;
pub use self::endpoint::refusals::RefusedConnection;
#[cfg(test)]
pub(crate) use self::quic::alpn::ADMIN_ALPN;
pub use self::quic::alpn::PEER_ALPN;
pub(crate) use self::quic::tls::peer_identity;
#[cfg(test)]
pub(crate) use self::quic::tls::quic_server;
pub use self::quic::tls::{SERVER_NAME, quic_client};
pub use announced::Reservation;
pub use client::{ClientEndpoint, DialError, Dialler, Rejection};
pub use endpoint::{Config, Endpoint, NetError};
pub use gossip::{GossipMessage, GossipNet, OnSilence};
pub use lane::{CLIENT_ANSWERS_MAX, QUEUES_BYTES_MAX, QUEUES_PER_ADMITTED, RECEIVED_BYTES_MAX};
pub use listen::listen_advice;
#[cfg(any(debug_assertions, feature = "testing"))]
pub use memory::{MemoryNetwork, MemoryTransport};
#[cfg(any(debug_assertions, feature = "testing"))]
pub use memory_gossip::{MemoryGossip, MemoryGossipEnd};
pub use transport::{
    AdminAnswer, AdminService, CallError, FrameContext, LARGE_BYTES, Lane, LateResponse,
    Operations, PeerService, ReplySink, Response, Transport, time_budget,
};
pub use trust::{
    AuthorityError, CertificateAuthority, CertificateEnd, CertificateFacts, CredentialFiles,
    Credentials, DAYS_MAX, Existing, Identity, IdentityError, IssuedCertificate, IssuedFiles,
    PemFileError, REPLACED_DIR, ReplacedCertificate, Revocations, Role, Subject, TlsError,
    crypto_provider, days_left, load_chain, load_key, utc_text,
};

//! The cryptography of all TLS in this program.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// The algorithms of *ring*, which also signs certificates and hashes passwords.
#[must_use]
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but aws-lc-rs would make each first build much longer"
)]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

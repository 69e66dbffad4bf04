//! The cryptography of all TLS in this program.

use std::sync::Arc;

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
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

/// A key for a certificate. With rcgen's default, P-384, each handshake would take several milliseconds longer.
pub(super) fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_p_256() {
        // An uncompressed point: one byte, and two coordinates.
        assert_eq!(new_key().unwrap().public_key_raw().len(), 1 + 2 * 32);
    }
}

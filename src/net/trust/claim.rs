//! How a node says which of the names of a shared certificate is its own.
//!
//! It appends a *claim* to its chain: a self-signed certificate with its full identity. TLS 1.3 allows extra certificates
//! (RFC 8446, 4.4.2), and signs the whole chain with the key of the first. So each side knows the other's name when the
//! handshake ends, without another round trip. The claim's own key and signature mean nothing.

use rcgen::{CertificateParams, DnType, SanType};
use rustls::pki_types::CertificateDer;

use super::crypto::new_key;
use super::identity::{Identity, IdentityError};

/// The claim to be this node.
pub(super) fn claim(node: &Identity) -> Result<CertificateDer<'static>, rcgen::Error> {
    // By default it is valid for millennia, so it is never the first of its chain to expire.
    let mut params = CertificateParams::default();
    params
        .distinguished_name
        .push(DnType::CommonName, "Quorate name claim");
    params.subject_alt_names = vec![SanType::URI(node.to_string().try_into()?)];
    Ok(params.self_signed(&new_key()?)?.into())
}

/// Who has presented a chain that TLS has verified. It is never a prefix. Parses at most two certificates.
pub(crate) fn presenter(chain: &[CertificateDer<'_>]) -> Result<Identity, IdentityError> {
    let (first, rest) = chain.split_first().ok_or(IdentityError::NoCertificate)?;
    let certified = Identity::from_certificate(first)?;
    if !certified.is_prefix() {
        return Ok(certified);
    }
    let claimed = rest.last().map(|der| Identity::from_certificate(der));
    match claimed {
        // Cluster and role are those that the authority has signed.
        Some(Ok(claimed)) => certified.narrowed(claimed.name()),
        Some(Err(_)) | None => Err(IdentityError::NoClaim { certified }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn presented(holders: &[&str]) -> Option<String> {
        let certificate = |holder| claim(&format!("quorate://{holder}").parse().unwrap()).unwrap();
        let chain: Vec<_> = holders.iter().map(certificate).collect();
        presenter(&chain).ok().map(|who| who.to_string())
    }

    #[test]
    fn a_claim_only_chooses_among_the_certified_names() {
        for chain in [
            ["blue/node/app-*", "blue/node/app-1"],
            ["blue/node/app-*", "green/admin/app-1"],
            ["blue/node/app-1", "blue/node/app-12"],
        ] {
            assert_eq!(presented(&chain).unwrap(), "quorate://blue/node/app-1");
        }
        assert_eq!(presented(&["blue/node/app-*", "blue/node/cache-1"]), None);
        assert_eq!(presented(&["blue/node/app-*", "blue/node/a*"]), None);
        assert_eq!(presented(&["blue/node/app-*"]), None);
    }
}

//! TLS for `rediss://`.

use std::io;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{CertificateError, ClientConfig, RootCertStore};

/// `authority`: PEM, in place of the system's.
pub(in crate::cli) fn config(authority: Option<&[u8]>) -> io::Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match authority {
        Some(pem) => CertificateDer::pem_slice_iter(pem)
            .collect::<Result<_, _>>()
            .map_err(io::Error::other)?,
        None => rustls_native_certs::load_native_certs().certs,
    });
    let provider = quorate_net::crypto_provider();
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(io::Error::other)?;
    Ok(Arc::new(
        builder.with_root_certificates(roots).with_no_client_auth(),
    ))
}

/// Replaces the error of a handshake by what to do about it, if that is known.
pub(in crate::cli) fn explained(error: io::Error) -> io::Error {
    use io::ErrorKind::{ConnectionReset, TimedOut, UnexpectedEof, WouldBlock};
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    let is_unanswered = matches!(
        error.kind(),
        TimedOut | WouldBlock | UnexpectedEof | ConnectionReset
    );
    io::Error::other(match cause {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            UNKNOWN_AUTHORITY.to_owned()
        }
        Some(rustls::Error::InvalidCertificate(CertificateError::Other(other)))
            if other.0.downcast_ref() == Some(&webpki::Error::CaUsedAsEndEntity) =>
        {
            IS_AUTHORITY.to_owned()
        }
        _ if is_unanswered || matches!(cause, Some(rustls::Error::InvalidMessage(_))) => {
            format!("it does not answer with TLS, so try redis:// ({error})")
        }
        _ => return error,
    })
}

const UNKNOWN_AUTHORITY: &str = "its certificate is signed by an authority that is not known here: name that with --ca-file, or with \
    --source-ca-file for the source of an import";
const IS_AUTHORITY: &str = "its certificate is that of an authority (CA:TRUE), as plain `openssl req -x509` makes it, and cannot stand \
    for a server: give the server one that is made with `-addext basicConstraints=CA:FALSE` and `-addext subjectAltName=...`, as in \
    docs/security.md#a-password-with-tls";

//! Certificates: identities, the authorities that issue them, and revocation.

mod authority;
mod certificate;
pub(super) mod claim;
mod credentials;
mod identity;
pub(super) mod pem_files;
mod replaced;
mod revocation;
#[cfg(test)]
mod tests;
pub(super) mod verifier;

pub use authority::{
    AuthorityError, CertificateAuthority, DAYS_MAX, IssuedCertificate, IssuedFiles,
};
pub use certificate::{CertificateEnd, CertificateFacts, Holder, days_left, utc_text};
pub use credentials::{CredentialFiles, Credentials, TlsError};
pub(super) use identity::SCHEME;
pub use identity::{Identity, IdentityError, Role};
pub use pem_files::{Existing, PemFileError, load_chain, load_key};
pub use replaced::{REPLACED_DIR, ReplacedCertificate};
pub use revocation::Revocations;

//! Certificates: identities, the authorities that issue them, and revocation.

mod authority;
mod certificate;
pub(super) mod claim;
mod credentials;
mod crypto;
mod identity;
pub(super) mod pem_files;
mod replaced;
mod revocation;
#[cfg(test)]
mod tests;
pub(super) mod verifier;

pub use authority::DAYS_MAX;
pub use authority::{AuthorityError, CertificateAuthority, IssuedCertificate, IssuedFiles};
pub use certificate::{CertificateEnd, CertificateFacts, Subject};
pub use certificate::{days_left, utc_text};
pub use credentials::{CredentialFiles, Credentials, TlsError};
pub use crypto::crypto_provider;
pub(super) use identity::SCHEME;
pub use identity::{Identity, IdentityError, Role};
pub use pem_files::{Existing, PemFileError};
pub use pem_files::{load_chain, load_key};
pub use replaced::REPLACED_DIR;
pub use replaced::ReplacedCertificate;
pub use revocation::Revocations;

//! The credentials of a process: its certificate, its key, and the authorities that it trusts.
//!
//! They are checked completely when they are loaded, so that a mistake is reported at startup and
//! not by the first peer.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::NoInitialCipherSuite;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, VerifierBuilderError, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{InconsistentKeys, RootCertStore};
use thiserror::Error;

use super::authority::IssuedCertificate;
use super::certificate::{CertificateEnd, CertificateFacts, Subject, utc_text};
use super::claim::claim;
use super::identity::{Identity, IdentityError, Role, parse_certificate};
use super::pem_files::{self, PemFileError};
use super::revocation::Revocations;
use super::verifier::{Authorities, CallerVerifier};
use quorate_core::model::{Millis, NodeId};

/// The files with the credentials of a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CredentialFiles {
    /// The certificate of the authority. During a change of authorities it contains several
    /// certificates.
    pub ca: PathBuf,
    /// Our certificate, followed by intermediate certificates, if any.
    pub cert: PathBuf,
    /// Our private key, mode 0600 or 0400.
    pub key: PathBuf,
    /// The certificate revocation list, if there is one.
    pub crl: Option<PathBuf>,
}

impl CredentialFiles {
    /// The files that `quorate certs` writes into a directory for the holder with this name.
    #[must_use]
    pub fn in_dir(dir: &Path, name: &str) -> Self {
        Self {
            ca: dir.join("ca.pem"),
            cert: dir.join(format!("{name}.pem")),
            key: dir.join(format!("{name}.key")),
            crl: Some(dir.join("ca.crl")).filter(|path| path.exists()),
        }
    }

    /// The paths of all these files.
    pub fn all(&self) -> impl Iterator<Item = &Path> {
        let crl = self.crl.as_deref();
        [&*self.ca, &*self.cert, &*self.key].into_iter().chain(crl)
    }
}

/// Our identity with its certificate and key, and the trusted authorities.
///
/// Cheap to clone.
#[derive(Clone)]
pub struct Credentials {
    identity: Identity,
    /// With a shared certificate: the name of this node, and the claim to it.
    claim: Option<(NodeId, CertificateDer<'static>)>,
    end: CertificateEnd,
    authorities: Arc<Authorities>,
    certified: Arc<CertifiedKey>,
    callers: Arc<dyn ClientCertVerifier>,
    provider: Arc<CryptoProvider>,
}

/// Why credentials cannot be used.
#[derive(Debug, Error)]
pub enum TlsError {
    /// A file could not be used.
    #[error(transparent)]
    File(#[from] PemFileError),
    /// The certificate is not valid yet.
    #[error(
        "certificate {} is valid only from {} on: is this machine's clock right?",
        path.display(), utc_text(*not_before)
    )]
    NotYetValid {
        /// Which file.
        path: PathBuf,
        /// The start of its validity.
        not_before: Millis,
    },
    /// The certificate has expired.
    #[error(
        "certificate {} expired on {}: issue a new one, see `quorate certs --help`",
        path.display(), utc_text(*not_after)
    )]
    Expired {
        /// Which file.
        path: PathBuf,
        /// When the certificate expired.
        not_after: Millis,
    },
    /// The certificate of an authority in place of a member's.
    #[error(
        "{} is the certificate of an authority, not of a node, client or admin",
        path.display()
    )]
    NotAMember {
        /// Which file.
        path: PathBuf,
    },
    /// The certificate of a member in place of an authority's. If it were trusted as an authority,
    /// that member could issue certificates.
    #[error("{} is not the certificate of an authority", path.display())]
    NotAnAuthority {
        /// Which file.
        path: PathBuf,
    },
    /// A key that is damaged or of an unsupported type.
    #[error("private key {} cannot be used: {reason}", path.display())]
    Key {
        /// Which file.
        path: PathBuf,
        /// The error of rustls.
        reason: rustls::Error,
    },
    /// The certificate and the key do not belong together.
    #[error(
        "the key in {} does not belong to the certificate {}: use the two files that were issued together",
        key.display(), cert.display()
    )]
    KeyMismatch {
        /// The certificate's file.
        cert: PathBuf,
        /// The key's file.
        key: PathBuf,
    },
    /// The certificate was not signed by our authority, or not for this use.
    #[error(
        "certificate {} cannot be verified with the authority {}: {}",
        cert.display(), ca.display(), super::verifier::plain_text(reason)
    )]
    NotFromAuthority {
        /// The certificate's file.
        cert: PathBuf,
        /// The authority's file.
        ca: PathBuf,
        /// The error of rustls.
        reason: rustls::Error,
    },
    /// An authority that rustls cannot use.
    #[error("authority {} cannot be used: {reason}", path.display())]
    Authority {
        /// Which file.
        path: PathBuf,
        /// The error of rustls.
        reason: rustls::Error,
    },
    /// Only nodes accept connections.
    #[error("{identity} cannot accept connections: this requires the certificate of a node")]
    NotANode {
        /// The identity in the certificate.
        identity: Identity,
    },
    /// The certificate is not valid for the node's name.
    #[error(transparent)]
    Name(#[from] IdentityError),
    /// The claim to a name could not be created.
    #[error(transparent)]
    Claim(#[from] rcgen::Error),
    /// The certificate verifier could not be created.
    #[error(transparent)]
    Verifier(#[from] VerifierBuilderError),
    /// The cryptography provider does not support TLS 1.3.
    #[error(transparent)]
    Protocol(#[from] rustls::Error),
    /// The cryptography provider does not support QUIC.
    #[error(transparent)]
    Quic(#[from] NoInitialCipherSuite),
}

impl Credentials {
    /// Reads and checks the files.
    pub fn load(files: &CredentialFiles, now: Millis) -> Result<Self, TlsError> {
        let material = Material {
            ca: pem_files::read(&files.ca)?,
            cert: pem_files::read(&files.cert)?,
            key: pem_files::read_key(&files.key)?,
        };
        Self::check(&material, files, now)
    }

    /// Whether both are the same, so that nothing has to be reloaded.
    #[must_use]
    pub fn same_as(&self, other: &Self) -> bool {
        self.has_certificate_of(other)
            && self.authorities.roots.roots == other.authorities.roots.roots
            && self.authorities.periods == other.authorities.periods
            && self.authorities.revocations == other.authorities.revocations
    }

    /// Whether both have the same certificate.
    #[must_use]
    pub(crate) fn has_certificate_of(&self, other: &Self) -> bool {
        self.certified.cert == other.certified.cert
    }

    /// Creates credentials from a newly issued certificate, without files.
    pub fn from_issued(
        ca_pem: &str,
        issued: &IssuedCertificate,
        now: Millis,
    ) -> Result<Self, TlsError> {
        Self::from_pem([ca_pem, &issued.cert_pem, &issued.key_pem], now)
    }

    /// Creates credentials from texts in PEM format: the authorities, our certificate, and its key.
    pub fn from_pem([ca, cert, key]: [&str; 3], now: Millis) -> Result<Self, TlsError> {
        let material = Material {
            ca: ca.into(),
            cert: cert.into(),
            key: key.into(),
        };
        let names = CredentialFiles {
            ca: "<authority>".into(),
            cert: "<certificate>".into(),
            key: "<key>".into(),
            crl: None,
        };
        Self::check(&material, &names, now)
    }

    /// Binds the credentials to the node with this name. Peers refuse a shared certificate that comes without a name.
    pub fn named(mut self, name: &NodeId) -> Result<Self, TlsError> {
        let node = self.identity.narrowed(name)?;
        if self.identity.is_prefix() {
            self.claim = Some((name.clone(), claim(&node)?));
        }
        Ok(self)
    }

    /// A clone of these credentials with the revocation list in `files`, if that list revokes their own shared certificate.
    #[must_use]
    pub fn revoked_by(&self, files: &CredentialFiles) -> Option<Self> {
        let roots = pem_files::load_chain(&files.ca).ok()?;
        let authorities = Arc::new(trusted(&roots, &self.certified.cert, files).ok()?);
        let revoked = Self {
            callers: caller_verifier(&authorities, &self.provider).ok()?,
            authorities,
            ..self.clone()
        };
        (self.identity.is_prefix() && revoked.has_revoked(&self.certified.cert)).then_some(revoked)
    }

    /// The name by which peers know us.
    #[must_use]
    pub(crate) fn name(&self) -> &NodeId {
        self.claim
            .as_ref()
            .map_or_else(|| self.identity.name(), |(name, _)| name)
    }

    /// The identity in our certificate.
    #[must_use]
    pub const fn identity(&self) -> &Identity {
        &self.identity
    }

    /// When our certificate, or an intermediate one, expires.
    #[must_use]
    pub const fn end(&self) -> CertificateEnd {
        self.end
    }

    /// What we present in a handshake.
    pub(crate) fn certified(&self) -> Arc<CertifiedKey> {
        let mut certified = CertifiedKey::clone(&self.certified);
        certified
            .cert
            .extend(self.claim.iter().map(|(_, der)| der.clone()));
        Arc::new(certified)
    }

    /// When the first of the valid authorities expires. If none is valid, those count that have expired.
    #[must_use]
    pub fn authority_end(&self, now: Millis) -> CertificateEnd {
        let periods = &self.authorities.periods;
        let has_valid = self.skipped_authorities(now) < periods.len();
        let counted = periods
            .iter()
            .filter(|period| period.contains(&now) == has_valid);
        let ends = counted.map(|period| {
            CertificateEnd::after(
                period.end().0.saturating_sub(period.start().0),
                *period.end(),
            )
        });
        ends.reduce(CertificateEnd::earlier).unwrap_or(self.end)
    }

    /// How many authorities have expired, or are not valid yet.
    #[must_use]
    pub fn skipped_authorities(&self, now: Millis) -> usize {
        self.authorities
            .periods
            .iter()
            .filter(|period| !period.contains(&now))
            .count()
    }

    /// The certificates that our authorities have revoked.
    #[must_use]
    pub fn revocations(&self) -> &Revocations {
        &self.authorities.revocations
    }

    pub(crate) fn authorities(&self) -> Arc<Authorities> {
        Arc::clone(&self.authorities)
    }

    /// Whether any certificate of `chain` was revoked.
    pub(crate) fn has_revoked(&self, chain: &[CertificateDer<'_>]) -> bool {
        let revocations = &self.authorities.revocations;
        chain
            .split_first()
            .is_some_and(|(first, rest)| revocations.covers_chain(first, rest))
    }

    /// Checks whether a connected peer with this chain would still be accepted. A certificate that
    /// has expired since then is still accepted: a connection may outlive the certificate that it
    /// was opened with.
    pub(crate) fn still_trusts(
        &self,
        chain: &[CertificateDer<'_>],
        now: Millis,
    ) -> Result<(), rustls::Error> {
        let Some((end_entity, intermediates)) = chain.split_first() else {
            return Err(rustls::Error::NoCertificatesPresented);
        };
        let ends = CertificateEnd::of(chain).map(|end| end.until);
        let then = now.min(ends.unwrap_or(now));
        let then = UnixTime::since_unix_epoch(Duration::from_millis(then.0));
        let verified = self
            .callers
            .verify_client_cert(end_entity, intermediates, then);
        verified.map(drop)
    }

    pub(crate) fn provider(&self) -> Arc<CryptoProvider> {
        Arc::clone(&self.provider)
    }

    /// The verifier for certificates of peers that dial us.
    pub(crate) fn callers(&self) -> Arc<dyn ClientCertVerifier> {
        Arc::clone(&self.callers)
    }

    /// The certificate of another member, which is public, with our own key.
    #[cfg(test)]
    pub(crate) fn posing_as(&self, other: &Self) -> Self {
        let chain = other.certified.cert.clone();
        let key = Arc::clone(&self.certified.key);
        Self {
            certified: Arc::new(CertifiedKey::new(chain, key)),
            ..other.clone()
        }
    }

    fn check(material: &Material, files: &CredentialFiles, now: Millis) -> Result<Self, TlsError> {
        let provider = super::crypto_provider();
        let roots = pem_files::certificates(&material.ca, &files.ca)?;
        let chain = pem_files::certificates(&material.cert, &files.cert)?;
        let authorities = Arc::new(trusted(&roots, &chain, files)?);
        let callers = caller_verifier(&authorities, &provider)?;
        let mut outdated = outdated_issuer(&roots, &chain, files, now);
        // `certificates` returns at least one.
        let facts = current_facts(&chain[0], &files.cert, now)
            .map_err(|own| outdated.take().unwrap_or(own))?;
        let Subject::Member(identity) = facts.holder else {
            return Err(TlsError::NotAMember {
                path: files.cert.clone(),
            });
        };
        // The chain is verified below, so a certificate in it that is not valid now is a spare one.
        let mut current = chain.clone();
        current.retain(|der| current_facts(der, &files.cert, now).is_ok());
        let end = CertificateEnd::of(&current)
            .unwrap_or_else(|| CertificateEnd::published(facts.not_after, None));
        let key = pem_files::private_key(&material.key, &files.key)?;
        let certified = CertifiedKey::from_der(chain, key, &provider)
            .map_err(|reason| unusable_key(reason, files))?;
        let credentials = Self {
            identity,
            claim: None,
            end,
            authorities,
            certified: Arc::new(certified),
            callers,
            provider,
        };
        credentials.verify_as_peers_do(now).map_err(|reason| {
            outdated.unwrap_or_else(|| TlsError::NotFromAuthority {
                cert: files.cert.clone(),
                ca: files.ca.clone(),
                reason,
            })
        })?;
        Ok(credentials)
    }

    fn verify_as_peers_do(&self, now: Millis) -> Result<(), rustls::Error> {
        let now = UnixTime::since_unix_epoch(Duration::from_millis(now.0));
        let end_entity = self.certified.end_entity_cert()?;
        let intermediates = self.certified.cert.get(1..).unwrap_or_default();
        self.callers
            .verify_client_cert(end_entity, intermediates, now)?;
        if self.identity.role() == Role::Node {
            verify_server_cert_signed_by_trust_anchor(
                &ParsedCertificate::try_from(end_entity)?,
                &self.authorities.roots,
                intermediates,
                now,
                self.provider.signature_verification_algorithms.all,
            )?;
        }
        Ok(())
    }
}

/// Without the key: it must not end up in a log.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("identity", &self.identity)
            .field("not_after", &self.end.until)
            .finish_non_exhaustive()
    }
}

/// The content of the PEM files.
struct Material {
    ca: Vec<u8>,
    cert: Vec<u8>,
    key: Vec<u8>,
}

fn caller_verifier(
    authorities: &Arc<Authorities>,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let roots = Arc::clone(&authorities.roots);
    let chains =
        WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(provider)).build()?;
    Ok(Arc::new(CallerVerifier::new(
        chains,
        Arc::clone(authorities),
    )))
}

/// The authorities of `ca_file` that are not revoked. `chain`: our own certificates.
fn trusted(
    ders: &[CertificateDer<'static>],
    chain: &[CertificateDer<'static>],
    files: &CredentialFiles,
) -> Result<Authorities, TlsError> {
    let revocations = match &files.crl {
        Some(path) => Revocations::read(path, &[ders, &chain[1..]].concat())?,
        None => Revocations::default(),
    };
    let mut roots = RootCertStore::empty();
    let mut periods = Vec::new();
    for der in ders {
        let facts =
            CertificateFacts::from_der(der).map_err(PemFileError::certificate(&files.ca))?;
        if matches!(facts.holder, Subject::Member(_)) {
            return Err(TlsError::NotAnAuthority {
                path: files.ca.clone(),
            });
        }
        if !revocations.covers(der) {
            periods.push(facts.not_before..=facts.not_after);
            roots
                .add(der.clone())
                .map_err(|reason| TlsError::Authority {
                    path: files.ca.clone(),
                    reason,
                })?;
        }
    }
    Ok(Authorities {
        roots: Arc::new(roots),
        revocations,
        periods,
    })
}

/// The error for an authority of our chain that is not valid now. It explains why the chain cannot be verified.
fn outdated_issuer(
    roots: &[CertificateDer<'_>],
    chain: &[CertificateDer<'_>],
    files: &CredentialFiles,
    now: Millis,
) -> Option<TlsError> {
    let has_issued = |issuer: &[u8]| {
        parse_certificate(issuer).is_ok_and(|issuer| {
            let mut issued = chain.iter().filter_map(|der| parse_certificate(der).ok());
            issued.any(|certificate| {
                certificate
                    .verify_signature(Some(issuer.public_key()))
                    .is_ok()
            })
        })
    };
    let mut issuers = chain
        .iter()
        .map(|der| (der, &files.cert))
        .chain(roots.iter().map(|der| (der, &files.ca)));
    issuers.find_map(|(der, path)| {
        current_facts(der, path, now)
            .err()
            .filter(|_| has_issued(der))
    })
}

fn current_facts(
    der: &CertificateDer<'_>,
    path: &Path,
    now: Millis,
) -> Result<CertificateFacts, TlsError> {
    let facts = CertificateFacts::from_der(der).map_err(PemFileError::certificate(path))?;
    if now < facts.not_before {
        return Err(TlsError::NotYetValid {
            path: path.to_owned(),
            not_before: facts.not_before,
        });
    }
    if now > facts.not_after {
        return Err(TlsError::Expired {
            path: path.to_owned(),
            not_after: facts.not_after,
        });
    }
    Ok(facts)
}

fn unusable_key(reason: rustls::Error, files: &CredentialFiles) -> TlsError {
    match reason {
        rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => TlsError::KeyMismatch {
            cert: files.cert.clone(),
            key: files.key.clone(),
        },
        reason => TlsError::Key {
            path: files.key.clone(),
            reason,
        },
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::{CertificateAuthority, Existing};

    const NOW: Millis = Millis(1_800_000_000_000);
    const DAY_MS: u64 = 24 * 60 * 60 * 1000;

    fn authority() -> CertificateAuthority {
        CertificateAuthority::create("blue", 3650, NOW).unwrap()
    }

    fn issue(ca: &CertificateAuthority, uri: &str) -> IssuedCertificate {
        ca.issue(&uri.parse().unwrap(), &[], 365, NOW).unwrap()
    }

    /// An authority and a node's certificate, written into a directory.
    fn written(dir: &Path) -> CredentialFiles {
        let ca = authority();
        let ca_files = ca.save(dir).unwrap();
        let node = issue(&ca, "quorate://blue/node/a");
        let files = node.save(dir, Existing::Keep).unwrap();
        CredentialFiles {
            ca: ca_files.cert,
            cert: files.cert,
            key: files.key,
            crl: None,
        }
    }

    fn refusal(files: &CredentialFiles, now: Millis) -> String {
        Credentials::load(files, now).unwrap_err().to_string()
    }

    #[test]
    fn what_the_authority_wrote_can_be_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let credentials = Credentials::load(&written(dir.path()), NOW).unwrap();
        assert_eq!(credentials.identity().to_string(), "quorate://blue/node/a");
        assert_eq!(credentials.end().until, Millis(NOW.0 + 365 * DAY_MS));
        let ca = authority();
        for role in ["node", "client", "admin"] {
            let issued = issue(&ca, &format!("quorate://blue/{role}/a"));
            assert!(Credentials::from_issued(ca.cert_pem(), &issued, NOW).is_ok());
        }
    }

    #[test]
    fn the_error_for_a_missing_file_has_its_name() {
        let dir = tempfile::tempdir().unwrap();
        let files = written(dir.path());
        for path in [&files.ca, &files.cert, &files.key] {
            let aside = path.with_extension("aside");
            fs::rename(path, &aside).unwrap();
            let text = refusal(&files, NOW);
            assert!(text.contains(path.to_str().unwrap()), "{text}");
            fs::rename(&aside, path).unwrap();
        }
    }

    #[test]
    fn a_key_open_to_others_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let files = written(dir.path());
        fs::set_permissions(&files.key, fs::Permissions::from_mode(0o640)).unwrap();
        assert!(refusal(&files, NOW).contains("chmod 600"));
    }

    #[test]
    fn a_certificate_that_is_not_valid_now_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let files = written(dir.path());
        let early = refusal(&files, Millis(NOW.0 - DAY_MS));
        assert!(early.contains("valid only from"), "{early}");
        let late = refusal(&files, Millis(NOW.0 + 366 * DAY_MS));
        assert!(late.contains("a.pem expired on"), "{late}");
        let later = refusal(&files, Millis(NOW.0 + 3651 * DAY_MS));
        assert!(later.contains("ca.pem expired on"), "{later}");
    }

    #[test]
    fn a_key_of_another_certificate_is_refused() {
        let ca = authority();
        let mut mixed = issue(&ca, "quorate://blue/node/a");
        mixed.key_pem = issue(&ca, "quorate://blue/node/a").key_pem;
        let refused = Credentials::from_issued(ca.cert_pem(), &mixed, NOW).unwrap_err();
        std::assert_matches!(refused, TlsError::KeyMismatch { .. }, "{refused}");
    }

    #[test]
    fn a_certificate_of_another_authority_is_refused() {
        let node = issue(&authority(), "quorate://blue/node/a");
        // Same name, another key.
        let refused = Credentials::from_issued(authority().cert_pem(), &node, NOW).unwrap_err();
        std::assert_matches!(refused, TlsError::NotFromAuthority { .. }, "{refused}");
    }

    #[test]
    fn two_authorities_are_trusted_while_one_follows_the_other() {
        let old = authority();
        let new = authority();
        let both = format!("{}{}", old.cert_pem(), new.cert_pem());
        for ca in [&old, &new] {
            let node = issue(ca, "quorate://blue/node/a");
            assert!(Credentials::from_issued(&both, &node, NOW).is_ok());
        }
    }

    #[test]
    fn certificates_of_members_and_authorities_are_not_interchangeable() {
        let ca = authority();
        let mut node = issue(&ca, "quorate://blue/node/a");
        let refused = Credentials::from_issued(&node.cert_pem, &node, NOW).unwrap_err();
        std::assert_matches!(refused, TlsError::NotAnAuthority { .. }, "{refused}");
        ca.cert_pem().clone_into(&mut node.cert_pem);
        let refused = Credentials::from_issued(ca.cert_pem(), &node, NOW).unwrap_err();
        std::assert_matches!(refused, TlsError::NotAMember { .. }, "{refused}");
    }

    #[test]
    fn no_key_in_what_is_logged() {
        let ca = authority();
        let node = issue(&ca, "quorate://blue/node/a");
        let credentials = Credentials::from_issued(ca.cert_pem(), &node, NOW).unwrap();
        let text = format!("{credentials:?}");
        assert!(text.contains("node/a") || text.contains("blue"), "{text}");
        assert!(!text.to_lowercase().contains("key"), "{text}");
    }
}

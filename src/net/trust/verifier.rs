//! Verifies certificates: they must be issued by the cluster's authorities and not be revoked.

use std::ops::RangeInclusive;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, OtherError, RootCertStore,
    SignatureScheme,
};
use thiserror::Error;

use super::crypto::crypto_provider;
use super::identity::Identity;
use super::revocation::Revocations;
use quorate_core::model::Millis;

/// The trusted authorities and the certificates that they have revoked.
#[derive(Debug)]
pub(crate) struct Authorities {
    pub(crate) roots: Arc<RootCertStore>,
    pub(crate) revocations: Revocations,
    /// When each of the roots is valid, in their order.
    pub(crate) periods: Vec<RangeInclusive<Millis>>,
}

impl Authorities {
    /// The roots that are valid at this time. TLS itself does not check that.
    pub(crate) fn roots_at(&self, now: UnixTime) -> Arc<RootCertStore> {
        let now = Millis(now.as_secs().saturating_mul(1_000));
        if self.periods.iter().all(|period| period.contains(&now)) {
            return Arc::clone(&self.roots);
        }
        let valid = self
            .roots
            .roots
            .iter()
            .zip(&self.periods)
            .filter(|(_, period)| period.contains(&now));
        Arc::new(valid.map(|(root, _)| root.clone()).collect())
    }
}

#[cfg(test)]
impl Authorities {
    pub(crate) fn of(roots: RootCertStore) -> Self {
        Self {
            roots: Arc::new(roots),
            revocations: Revocations::default(),
            periods: Vec::new(),
        }
    }
}

/// A refused certificate: its identity and the reason. In a log, "expired" without the identity
/// does not help.
#[derive(Error)]
#[error("the certificate of {} is refused: {reason}", self.holder())]
pub(crate) struct Refused {
    pub(crate) who: Option<Identity>,
    reason: String,
}

/// rustls prints the cause of an invalid certificate in this form.
impl std::fmt::Debug for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self}")
    }
}

impl Refused {
    fn new(end_entity: &CertificateDer<'_>, reason: String) -> Self {
        Self {
            who: Identity::from_certificate(end_entity).ok(),
            reason,
        }
    }

    pub(crate) fn error(end_entity: &CertificateDer<'_>, reason: impl ToString) -> rustls::Error {
        refused(Self::new(end_entity, reason.to_string()))
    }

    /// For an error from the verification of a chain.
    pub(crate) fn of_chain(
        end_entity: &CertificateDer<'_>,
        error: &rustls::Error,
    ) -> rustls::Error {
        // The signature is bad if the other authority has the same name as ours.
        let is_foreign = matches!(
            error,
            rustls::Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature
            )
        );
        if !is_foreign {
            return Self::error(end_entity, error);
        }
        // Only this refusal becomes the alert `certificate_unknown`, by which both sides know it.
        let refused = Self::new(end_entity, format!("{OTHER_AUTHORITY} ({error})"));
        CertificateError::Other(OtherError(Arc::new(refused))).into()
    }

    /// The refusal that an error of rustls was made from, if any.
    pub(crate) fn inside(error: &rustls::Error) -> Option<&Self> {
        let (rustls::Error::Other(OtherError(inner))
        | rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(inner)))) = error
        else {
            return None;
        };
        inner.downcast_ref()
    }

    fn holder(&self) -> String {
        let who = self.who.as_ref();
        who.map_or_else(|| "an unknown peer".to_owned(), ToString::to_string)
    }
}

pub(crate) fn check_revocation(
    authorities: &Authorities,
    end_entity: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
) -> Result<(), rustls::Error> {
    if authorities
        .revocations
        .covers_chain(end_entity, intermediates)
    {
        return Err(Refused::error(end_entity, "it has been revoked (crl_file)"));
    }
    Ok(())
}

/// Verifies the certificate of a peer that dials us: as rustls does, and with the revocation lists.
#[derive(Debug)]
pub(crate) struct CallerVerifier {
    chains: Arc<dyn ClientCertVerifier>,
    authorities: Arc<Authorities>,
}

impl CallerVerifier {
    pub(crate) fn new(chains: Arc<dyn ClientCertVerifier>, authorities: Arc<Authorities>) -> Self {
        Self {
            chains,
            authorities,
        }
    }
}

impl ClientCertVerifier for CallerVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chains.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let roots = self.authorities.roots_at(now);
        let chains = if roots.len() == self.authorities.roots.len() {
            Arc::clone(&self.chains)
        } else {
            let builder = WebPkiClientVerifier::builder_with_provider(roots, crypto_provider());
            builder
                .build()
                .map_err(|_| Refused::error(end_entity, "no authority in ca_file is valid now"))?
        };
        let verified = chains
            .verify_client_cert(end_entity, intermediates, now)
            .map_err(|reason| Refused::of_chain(end_entity, &reason))?;
        check_revocation(&self.authorities, end_entity, intermediates)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls12_signature(message, cert, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls13_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

/// Converts an error for rustls. It becomes an "other" error and not an invalid certificate,
/// because rustls prints the text only of the former.
pub(crate) fn refused(error: impl std::error::Error + Send + Sync + 'static) -> rustls::Error {
    OtherError(Arc::new(error)).into()
}

/// The text of a failed handshake or verification, without the wrapper in which rustls prints an invalid certificate.
pub(crate) fn plain_text(error: &(impl ToString + ?Sized)) -> String {
    let text = error.to_string();
    match text.split_once("invalid peer certificate: Other(OtherError(") {
        Some((before, words)) => format!("{before}{}", words.replacen(")))", ")", 1)),
        None => text,
    }
}

/// The reason for refusing a certificate of an unknown authority.
pub(crate) const OTHER_AUTHORITY: &str = "it is signed by an authority that is not in ca_file";

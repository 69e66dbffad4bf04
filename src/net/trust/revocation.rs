//! Revoked certificates: certificate revocation lists (RFC 5280, section 5).
//!
//! A list counts if its signer is a trusted authority, or an intermediate one in the chain that is checked. It stays in
//! effect after its `nextUpdate` time: a revoked certificate stays revoked.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;

use super::authority::{AuthorityError, CertificateAuthority, last_moment};
use super::certificate::millis;
use super::identity::parse_certificate;
use super::pem_files::{self, Existing, PemFileError, Readers};
use quorate_core::model::Millis;

/// The revoked certificates of all lists in one file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Revocations {
    /// The issuer's distinguished name in DER, and the serial number.
    revoked: BTreeSet<(Vec<u8>, Vec<u8>)>,
    /// The lists whose signers are not known here. A peer may have one of them in its chain.
    foreign: Vec<CertificateRevocationListDer<'static>>,
    /// The earliest time at which one of the lists is due for replacement.
    next_update: Option<Millis>,
}

impl Revocations {
    /// Reads a PEM file with one or more lists. `authorities`: the roots, and our own intermediates.
    pub fn read(
        path: &Path,
        authorities: &[CertificateDer<'static>],
    ) -> Result<Self, PemFileError> {
        Self::parse(&pem_files::read(path)?, path, authorities)
    }

    fn parse(
        pem: &[u8],
        path: &Path,
        authorities: &[CertificateDer<'static>],
    ) -> Result<Self, PemFileError> {
        let lists: Vec<CertificateRevocationListDer<'_>> = pem_files::sections(pem, path)?;
        if lists.is_empty() {
            return Err(PemFileError::NoRevocationList {
                path: path.to_owned(),
            });
        }
        let mut all = Self::default();
        for der in &lists {
            let Ok((_, list)) = CertificateRevocationList::from_der(der) else {
                return Err(PemFileError::BrokenRevocationList {
                    path: path.to_owned(),
                });
            };
            if !all.add(&list, authorities) {
                all.foreign.push(der.clone());
            }
        }
        Ok(all)
    }

    /// Returns whether one of the authorities has signed it.
    fn add(
        &mut self,
        list: &CertificateRevocationList<'_>,
        authorities: &[CertificateDer<'_>],
    ) -> bool {
        let has_signed = |der: &CertificateDer<'_>| {
            parse_certificate(der).is_ok_and(|authority| {
                authority.subject() == list.issuer()
                    && list.verify_signature(authority.public_key()).is_ok()
            })
        };
        if !authorities.iter().any(has_signed) {
            return false;
        }
        let issuer = list.issuer().as_raw();
        for revoked in list.iter_revoked_certificates() {
            let serial = revoked.serial().to_bytes_be();
            self.revoked.insert((issuer.to_vec(), serial));
        }
        if let Some(next) = list.next_update() {
            let next = millis(next);
            self.next_update = Some(self.next_update.map_or(next, |known| known.min(next)));
        }
        true
    }

    /// Whether any certificate of a chain was revoked.
    #[must_use]
    pub fn covers_chain(&self, end_entity: &[u8], intermediates: &[CertificateDer<'_>]) -> bool {
        let mut of_chain = Self::default();
        for der in self.foreign.iter().filter(|_| !intermediates.is_empty()) {
            if let Ok((_, list)) = CertificateRevocationList::from_der(der) {
                of_chain.add(&list, intermediates);
            }
        }
        let mut chain = intermediates.iter().map(AsRef::as_ref).chain([end_entity]);
        chain.any(|der| self.covers(der) || of_chain.covers(der))
    }

    /// Whether a certificate was revoked. One that cannot be parsed counts as revoked, because no
    /// authority has issued it.
    #[must_use]
    pub(crate) fn covers(&self, der: &[u8]) -> bool {
        if self.revoked.is_empty() {
            return false;
        }
        parse_certificate(der).map_or(true, |certificate| {
            let issuer = certificate.issuer().as_raw().to_vec();
            let serial = certificate.serial.to_bytes_be();
            self.revoked.contains(&(issuer, serial))
        })
    }

    /// The number of revoked certificates.
    #[must_use]
    pub fn len(&self) -> usize {
        self.revoked.len()
    }

    /// Whether no certificate was revoked.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.revoked.is_empty()
    }

    /// The number of lists whose signers are not known here.
    #[must_use]
    pub const fn foreign(&self) -> usize {
        self.foreign.len()
    }

    /// The earliest time at which one of the lists is due for replacement.
    #[must_use]
    pub const fn next_update(&self) -> Option<Millis> {
        self.next_update
    }
}

impl CertificateAuthority {
    /// Revokes certificates: adds them to the revocation list in `dir`, which is created if needed,
    /// and returns its path. The next list is due after `days`.
    pub fn revoke(
        &self,
        certificates: &[&[u8]],
        dir: &Path,
        days: u32,
        now: Millis,
    ) -> Result<PathBuf, AuthorityError> {
        let path = dir.join(LIST_FILE);
        let own = pem_files::certificates(self.cert_pem().as_bytes(), &path)?;
        let authority = parse_certificate(&own[0])?;
        let mut list = Listed::read(&path, &own[0])?;
        for certificate in certificates {
            let certificate = parse_certificate(certificate)?;
            let signed = certificate.verify_signature(Some(authority.public_key()));
            if signed.is_err() {
                return Err(AuthorityError::NotIssuedHere);
            }
            let serial = certificate.serial.to_bytes_be();
            if !list.revoked.iter().any(|(listed, _)| *listed == serial) {
                list.revoked.push((serial, now.0 / 1000));
            }
        }
        let epoch = rcgen::date_time_ymd(1970, 1, 1);
        let at = |seconds: u64| epoch + Duration::from_secs(seconds);
        let params = CertificateRevocationListParams {
            this_update: at(now.0 / 1000),
            next_update: at(last_moment(days, now)?.0 / 1000),
            crl_number: SerialNumber::from(list.number + 1),
            issuing_distribution_point: None,
            revoked_certs: list
                .revoked
                .into_iter()
                .map(|(serial, since)| RevokedCertParams {
                    serial_number: SerialNumber::from(serial),
                    revocation_time: at(since),
                    reason_code: None,
                    invalidity_date: None,
                })
                .collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let pem = params.signed_by(self.issuer())?.pem()?;
        pem_files::write(&path, &pem, Readers::Anyone, Existing::Replace)?;
        Ok(path)
    }
}

/// The content of an authority's own revocation list.
#[derive(Default)]
struct Listed {
    number: u64,
    /// Serial numbers, and the revocation time in seconds since 1970.
    revoked: Vec<(Vec<u8>, u64)>,
}

impl Listed {
    /// Reads the list of this authority. It is empty if there is no file yet.
    fn read(path: &Path, authority: &[u8]) -> Result<Self, AuthorityError> {
        if !path.exists() {
            return Ok(Self::default());
        }
        let broken = || PemFileError::BrokenRevocationList {
            path: path.to_owned(),
        };
        let pem = pem_files::read(path)?;
        let der: CertificateRevocationListDer<'_> = pem_files::sections(&pem, path)?
            .into_iter()
            .next()
            .ok_or_else(broken)?;
        let (_, list) = CertificateRevocationList::from_der(&der).map_err(|_| broken())?;
        let authority = parse_certificate(authority)?;
        if list.verify_signature(authority.public_key()).is_err() {
            return Err(AuthorityError::OtherList {
                path: path.to_owned(),
            });
        }
        let number = list.crl_number().map(|number| number.to_u64_digits());
        let revoked = list.iter_revoked_certificates().map(|revoked| {
            let since = u64::try_from(revoked.revocation_date.timestamp()).unwrap_or(0);
            (revoked.serial().to_bytes_be(), since)
        });
        Ok(Self {
            number: number.map_or_default(|digits| digits.first().copied().unwrap_or(0)),
            revoked: revoked.collect(),
        })
    }
}

/// The file name of an authority's list, in the same directory as its certificate.
pub(super) const LIST_FILE: &str = "ca.crl";

#[cfg(test)]
mod tests {
    use rustls::pki_types::pem::PemObject;

    use super::*;

    const NOW: Millis = Millis(1_800_000_000_000);

    fn der(pem: &str) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()
    }

    #[test]
    fn only_revoked_certificates_are_in_the_list() {
        let dir = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::create("blue", 3650, NOW).unwrap();
        let other = CertificateAuthority::create("blue", 3650, NOW).unwrap();
        let issue = |name: &str| {
            let identity = format!("quorate://blue/node/{name}").parse().unwrap();
            der(&ca.issue(&identity, &[], 365, NOW).unwrap().cert_pem)
        };
        let a = issue("a");
        let b = issue("b");
        let c = issue("c");
        let path = ca.revoke(&[&a], dir.path(), 30, NOW).unwrap();
        ca.revoke(&[&b], dir.path(), 30, NOW).unwrap();
        // Revoking it again has no effect.
        ca.revoke(&[&b], dir.path(), 30, NOW).unwrap();
        let list = Revocations::read(&path, &[der(ca.cert_pem())]).unwrap();
        assert_eq!((list.len(), list.foreign()), (2, 0));
        assert_eq!(
            [&a, &b, &c].map(|der| list.covers(der)),
            [true, true, false]
        );
        let due = NOW.0 + 30 * 24 * 60 * 60 * 1000;
        assert_eq!(list.next_update(), Some(Millis(due)));
        // An authority of the same name has not signed it.
        let list = Revocations::read(&path, &[der(other.cert_pem())]).unwrap();
        assert_eq!((list.len(), list.foreign()), (0, 1));
        assert!(!list.covers(&a));
        let refused = other.revoke(&[], dir.path(), 30, NOW).unwrap_err();
        std::assert_matches!(refused, AuthorityError::OtherList { .. }, "{refused}");
        let elsewhere = tempfile::tempdir().unwrap();
        let refused = other.revoke(&[&a], elsewhere.path(), 30, NOW).unwrap_err();
        std::assert_matches!(refused, AuthorityError::NotIssuedHere, "{refused}");
    }

    #[test]
    fn a_file_without_a_list_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::create("blue", 3650, NOW).unwrap();
        let path = dir.path().join("ca.crl");
        std::fs::write(&path, ca.cert_pem()).unwrap();
        let refused = Revocations::read(&path, &[der(ca.cert_pem())]).unwrap_err();
        assert!(refused.to_string().contains("X509 CRL"), "{refused}");
    }
}

//! The content of a certificate. Nothing here checks signatures or reads a clock.

use std::fmt::Write as _;
use std::path::Path;

use ring::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::time::ASN1Time;

use super::identity::{
    Identity, IdentityError, SCHEME, check_cluster, parse_certificate, quorate_uris,
};
use super::pem_files::{self, PemFileError};
use quorate_core::model::Millis;

/// The holder of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// An authority and the cluster it was created for; `None` if it was not created by Quorate.
    Authority {
        /// The cluster's name.
        cluster: Option<String>,
    },
    /// A member of a cluster.
    Member(Identity),
}

/// The main fields of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFacts {
    /// The identity that it certifies.
    pub holder: Subject,
    /// The distinguished name of its issuer.
    pub issuer: String,
    /// When the certificate becomes valid.
    pub not_before: Millis,
    /// When the certificate expires.
    pub not_after: Millis,
    /// SHA-256 of the DER, in the format of `openssl x509 -fingerprint -sha256`: `AB:CD:...`.
    pub fingerprint: String,
}

impl CertificateFacts {
    /// Reads one certificate in DER.
    pub fn from_der(der: &[u8]) -> Result<Self, IdentityError> {
        let certificate = parse_certificate(der)?;
        let validity = certificate.validity();
        Ok(Self {
            holder: holder(&certificate)?,
            issuer: certificate.issuer().to_string(),
            not_before: millis(validity.not_before),
            not_after: millis(validity.not_after),
            fingerprint: fingerprint(der),
        })
    }

    /// Reads all certificates of a PEM file, in order. There is at least one.
    pub fn read_file(path: &Path) -> Result<Vec<Self>, PemFileError> {
        let pem = pem_files::read(path)?;
        let certificates = pem_files::certificates(&pem, path)?;
        certificates
            .iter()
            .map(|der| Self::from_der(der).map_err(PemFileError::certificate(path)))
            .collect()
    }

    /// Whole days until it expires, rounded down; negative once it has expired.
    #[must_use]
    pub fn days_left(&self, now: Millis) -> i64 {
        days_left(self.not_after, now)
    }
}

/// Whole days from `now` until `not_after`, rounded down; negative once it has passed.
#[must_use]
pub fn days_left(not_after: Millis, now: Millis) -> i64 {
    let end = i64::try_from(not_after.0).unwrap_or(i64::MAX);
    let now = now.0.cast_signed();
    end.saturating_sub(now).div_euclid(DAY_MS)
}

/// When a chain of certificates expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CertificateEnd {
    /// When the first certificate of the chain expires.
    pub until: Millis,
    /// When the renewal of the certificate becomes overdue: for the last fifth of its lifetime, but at most 30 days. Tools
    /// that renew certificates do so earlier, after two thirds.
    pub due: Millis,
}

impl CertificateEnd {
    /// The end of a chain of any issuer, its holder's certificate first; `None` if it has no valid certificate.
    #[must_use]
    pub fn of(chain: &[CertificateDer<'_>]) -> Option<Self> {
        let mut lifetime = 0;
        let ends = chain
            .iter()
            .filter_map(|der| parse_certificate(der).ok())
            .map(|certificate| {
                let from = millis(certificate.validity().not_before);
                let until = millis(certificate.validity().not_after);
                // An authority must not end long before what it has issued.
                lifetime = lifetime.max(until.0.saturating_sub(from.0));
                Self::after(lifetime, until)
            });
        ends.reduce(Self::earlier)
    }

    /// What a peer has published. When it is due comes under another key of gossip, and may arrive later.
    #[must_use]
    pub fn published(until: Millis, due: Option<Millis>) -> Self {
        due.map_or_else(|| Self::after(u64::MAX, until), |due| Self { until, due })
    }

    pub(super) fn after(lifetime_ms: u64, until: Millis) -> Self {
        let notice = (lifetime_ms / 5).min(30 * DAY_MS.unsigned_abs());
        Self {
            until,
            due: Millis(until.0.saturating_sub(notice)),
        }
    }

    pub(super) fn earlier(self, other: Self) -> Self {
        Self {
            until: self.until.min(other.until),
            due: self.due.min(other.due),
        }
    }
}

/// Formats a time as `2026-11-20T22:26:00Z`.
#[must_use]
pub fn utc_text(moment: Millis) -> String {
    let seconds = (moment.0 / 1000).cast_signed();
    let Ok(time) = ASN1Time::from_timestamp(seconds) else {
        return "after the year 9999".to_owned();
    };
    let time = time.to_datetime();
    let (hour, minute, second) = time.to_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}Z", time.date())
}

fn holder(certificate: &X509Certificate<'_>) -> Result<Subject, IdentityError> {
    if !certificate.is_ca() {
        return Identity::from_x509(certificate).map(Subject::Member);
    }
    let uris = quorate_uris(certificate)?;
    let subject = certificate.subject();
    let cluster = uris
        .iter()
        .find_map(|uri| uri.strip_prefix(SCHEME))
        .or_else(|| subject.iter_common_name().find_map(|cn| cn.as_str().ok()))
        .filter(|name| check_cluster(name).is_ok());
    Ok(Subject::Authority {
        cluster: cluster.map(str::to_owned),
    })
}

pub(crate) fn millis(time: ASN1Time) -> Millis {
    // Times before 1970 become 1970: they are long past in any case.
    Millis(
        u64::try_from(time.timestamp())
            .unwrap_or(0)
            .saturating_mul(1000),
    )
}

fn fingerprint(der: &[u8]) -> String {
    let mut text = String::new();
    for (i, byte) in digest(&SHA256, der).as_ref().iter().enumerate() {
        let colon = if i == 0 { "" } else { ":" };
        // Writing to a String cannot fail.
        write!(text, "{colon}{byte:02X}").unwrap_or_default();
    }
    text
}

const DAY_MS: i64 = 24 * 60 * 60 * 1000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_written_in_utc() {
        assert_eq!(utc_text(Millis(0)), "1970-01-01T00:00:00Z");
        assert_eq!(utc_text(Millis(1_795_213_565_999)), "2026-11-20T22:26:05Z");
        assert_eq!(utc_text(Millis(u64::MAX)), "after the year 9999");
    }

    #[test]
    fn days_left_round_down_and_go_below_zero() {
        let facts = CertificateFacts {
            holder: Subject::Authority { cluster: None },
            issuer: String::new(),
            not_before: Millis(0),
            not_after: Millis(172_800_000),
            fingerprint: String::new(),
        };
        assert_eq!(facts.days_left(Millis(0)), 2);
        assert_eq!(facts.days_left(Millis(1)), 1);
        assert_eq!(facts.days_left(Millis(172_800_000)), 0);
        assert_eq!(facts.days_left(Millis(172_800_001)), -1);
    }
}

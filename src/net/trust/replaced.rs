//! Certificates that were replaced by newer ones. They stay valid, and only a certificate that is
//! at hand can be revoked. So a copy of each is kept beside the authority.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::authority::{AuthorityError, CertificateAuthority, IssuedCertificate};
use super::certificate::{CertificateFacts, Subject};
use super::identity::parse_certificate;
use super::pem_files::{self, Existing, PemFileError, Readers, load_chain};
use super::revocation::{LIST_FILE, Revocations};
use quorate_core::model::Millis;

/// The directory of replaced certificates, inside that of the authority.
pub const REPLACED_DIR: &str = "replaced";

/// The copy of a certificate that was replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplacedCertificate {
    /// The file that holds the replaced certificate.
    pub path: PathBuf,
    /// The main fields of the replaced certificate.
    pub facts: CertificateFacts,
}

impl IssuedCertificate {
    /// Copies the certificate that saving this one in `out` would replace to [`REPLACED_DIR`] in
    /// `authority_dir`. `None`: there is no certificate of a member there.
    pub fn keep_replaced(
        &self,
        out: &Path,
        authority_dir: &Path,
    ) -> Result<Option<ReplacedCertificate>, PemFileError> {
        let pem = match pem_files::read(&self.files(out).cert) {
            Err(PemFileError::Io { reason, .. }) if reason.kind() == ErrorKind::NotFound => {
                return Ok(None);
            }
            read => read?,
        };
        let Some((pem, facts)) = member_certificate(&String::from_utf8_lossy(&pem)) else {
            return Ok(None);
        };
        let dir = authority_dir.join(REPLACED_DIR);
        // With the fingerprint in the name, a copy can only overwrite a copy of the same certificate.
        let digits = facts.fingerprint.chars().filter(|c| *c != ':');
        let digits: String = digits.take(NAME_DIGITS).collect();
        let path = dir.join(format!("{}-{digits}.pem", self.identity.name()));
        pem_files::make_dir(&dir)?;
        pem_files::write(&path, &pem, Readers::Anyone, Existing::Replace)?;
        Ok(Some(ReplacedCertificate { path, facts }))
    }
}

impl CertificateAuthority {
    /// The replaced certificates of this authority, whose directory is `dir`, that have not expired
    /// and are not revoked. The oldest is first.
    pub fn valid_replaced(
        &self,
        dir: &Path,
        now: Millis,
    ) -> Result<Vec<ReplacedCertificate>, AuthorityError> {
        let own = pem_files::certificates(self.cert_pem().as_bytes(), dir)?;
        let authority = parse_certificate(&own[0])?;
        let list = dir.join(LIST_FILE);
        let revocations = match list.exists() {
            true => Revocations::read(&list, &own)?,
            false => Revocations::default(),
        };
        let mut valid = Vec::new();
        for path in copies(&dir.join(REPLACED_DIR))? {
            let der = &load_chain(&path)?[0];
            let facts =
                CertificateFacts::from_der(der).map_err(PemFileError::certificate(&path))?;
            let signed = parse_certificate(der)?.verify_signature(Some(authority.public_key()));
            if signed.is_ok() && now <= facts.not_after && !revocations.covers(der) {
                valid.push(ReplacedCertificate { path, facts });
            }
        }
        valid.sort_by_key(|replaced| replaced.facts.not_before);
        Ok(valid)
    }
}

/// The first certificate of a PEM text, if it is that of a member. The rest is left out, because
/// some tools put the private key into the same file.
fn member_certificate(text: &str) -> Option<(String, CertificateFacts)> {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";
    let (body, _) = text.split_once(BEGIN)?.1.split_once(END)?;
    let pem = format!("{BEGIN}{body}{END}\n");
    let chain = pem_files::certificates(pem.as_bytes(), Path::new("")).ok()?;
    let facts = CertificateFacts::from_der(chain.first()?).ok()?;
    matches!(facts.holder, Subject::Member(_)).then_some((pem, facts))
}

/// The PEM files in a directory; none if it does not exist.
fn copies(dir: &Path) -> Result<Vec<PathBuf>, PemFileError> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(pem_files::failed("read", dir))?,
    };
    let mut paths = Vec::new();
    for entry in entries {
        let path = entry.map_err(pem_files::failed("read", dir))?.path();
        if path.extension().is_some_and(|ending| ending == "pem") {
            paths.push(path);
        }
    }
    Ok(paths)
}

/// The eight bytes of the fingerprint that `certs show` prints.
const NAME_DIGITS: usize = 16;

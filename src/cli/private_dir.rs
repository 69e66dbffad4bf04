//! A new directory that only this user can enter, and that is removed unless it is moved to its final place.

use std::fs::{OpenOptions, Permissions};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use anyhow::Context;
use tempfile::TempDir;

use crate::app::bundle::{CA_FILE, CERT_FILE, KEY_FILE};
use quorate_net::{CertificateAuthority, IssuedCertificate};

#[derive(Debug)]
pub(super) struct PrivateDir(TempDir);

impl PrivateDir {
    /// Creates a private directory in `parent`. Its name is `prefix` and random characters, so that other users cannot take
    /// the name in advance.
    pub(super) fn create(parent: &Path, prefix: &str) -> anyhow::Result<Self> {
        let created = tempfile::Builder::new()
            .prefix(prefix)
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(parent);
        created
            .map(Self)
            .with_context(|| format!("cannot write to {}", parent.display()))
    }

    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Writes a new file without secrets.
    pub(super) fn write(&self, name: &str, text: &str) -> anyhow::Result<()> {
        self.write_with_mode(name, text, 0o644)
    }

    /// Writes what a node needs to identify itself and its peers.
    pub(super) fn write_certificates(
        &self,
        authority: &CertificateAuthority,
        issued: &IssuedCertificate,
    ) -> anyhow::Result<()> {
        self.write(CA_FILE, authority.cert_pem())?;
        self.write(CERT_FILE, &issued.cert_pem)?;
        self.write_with_mode(KEY_FILE, &issued.key_pem, 0o600)
    }

    fn write_with_mode(&self, name: &str, text: &str, mode: u32) -> anyhow::Result<()> {
        let path = self.path().join(name);
        let write = || {
            let mut file = OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(mode)
                .open(&path)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }
}

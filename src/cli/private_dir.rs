//! A new directory that only this user can enter, and that is removed unless it is moved to its final place.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::app::bundle::{CA_FILE, CERT_FILE, KEY_FILE};
use quorate_env::SeededRng;
use quorate_net::{CertificateAuthority, IssuedCertificate};

#[derive(Debug)]
pub(super) struct PrivateDir(PathBuf);

impl PrivateDir {
    /// Creates a private directory in `parent`. Its name is `prefix` and a random number, so that other users cannot take
    /// the name in advance.
    pub(super) fn create(parent: &Path, prefix: &str) -> anyhow::Result<Self> {
        let number = SeededRng::from_system()?.next_u64() >> 32;
        let path = parent.join(format!("{prefix}{number:08x}"));
        let created = DirBuilder::new().mode(0o700).create(&path);
        created.with_context(|| format!("cannot write to {}", parent.display()))?;
        Ok(Self(path))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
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
        let path = self.0.join(name);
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

impl Drop for PrivateDir {
    fn drop(&mut self) {
        // An error: it has been moved.
        drop(fs::remove_dir_all(&self.0));
    }
}

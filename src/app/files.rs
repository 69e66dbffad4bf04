//! Checks the files and directories that the settings name.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, ensure};
use rustix::fs::{Access, access};
use thiserror::Error;

use super::parts::{admin_socket, credentials, resp_config};
use quorate_command::ACL_BYTES_MAX;
use quorate_config::Settings;
use quorate_core::model::Millis;
use quorate_core::text::{escaped, read_text};
use quorate_env::read_discovery_file;
use quorate_net::TlsError;

/// The files, directories and sockets in the settings that cannot be used, one per line.
#[derive(Debug, Error)]
#[error("{}", .0.join("\n"))]
pub struct Unusable(Vec<String>, bool);

impl Unusable {
    /// Whether the failure may pass by itself: the only fault is that a certificate is not valid yet. The clock of the
    /// machine may be behind.
    #[must_use]
    pub const fn may_pass(&self) -> bool {
        self.1
    }
}

/// Checks whether this user can use the files and directories in the settings: certificates, keys,
/// passwords and directories.
///
/// # Errors
/// Returns everything that is wrong.
pub fn check_files(settings: &Settings, now: Millis) -> Result<(), Unusable> {
    let mut checks = vec![credentials(settings, now).map(drop)];
    checks.extend(other_checks(settings));
    all_usable(checks)
}

/// Checks only the certificates of the node.
pub fn check_certificates(settings: &Settings, now: Millis) -> Result<(), Unusable> {
    all_usable(vec![credentials(settings, now).map(drop)])
}

/// Checks everything except the certificates of the node.
pub fn check_other_files(settings: &Settings) -> Result<(), Unusable> {
    all_usable(other_checks(settings))
}

/// Checks the list of nodes. A node starts without it, because it may be written later.
pub fn check_discovery_file(settings: &Settings) -> Result<(), Unusable> {
    let read = |file: &Path| {
        let nodes = read_discovery_file(file);
        nodes
            .map(drop)
            .with_context(|| format!("cannot use {} (discovery_file)", file.display()))
    };
    all_usable(Vec::from_iter(settings.discovery_file.as_deref().map(read)))
}

/// Whether there are certificates to check. Otherwise a service manager may provide them (`LoadCredential=`).
#[must_use]
pub fn has_certificates(settings: &Settings) -> bool {
    let named = [&settings.ca_file, &settings.cert_file, &settings.key_file];
    named.iter().any(|path| !path.as_os_str().is_empty())
        || std::env::var_os("CREDENTIALS_DIRECTORY").is_some()
}

/// What is allowed in these files, but unsafe.
#[must_use]
pub fn file_warnings(settings: &Settings) -> Vec<String> {
    let exposed = |path: &Path| {
        let file = File::open(path).ok()?;
        let is_public = file.metadata().ok()?.mode() & 0o004 != 0;
        let text = read_text(file, ACL_BYTES_MAX).ok()?;
        let users = text
            .lines()
            .filter(|line| !line.trim_start().starts_with('#'));
        let mut rules = users.flat_map(|line| line.split_whitespace().skip(2));
        (is_public && rules.any(|rule| rule.starts_with(['>', '<']))).then(|| {
            format!(
                "every user of this machine can read the passwords in {} (acl_file): run `chmod o-r` on it, or \
                 write their hashes as #SHA256",
                path.display()
            )
        })
    };
    Vec::from_iter(settings.acl_file.as_deref().and_then(exposed))
}

fn all_usable(checks: Vec<anyhow::Result<()>>) -> Result<(), Unusable> {
    let errors: Vec<_> = checks.into_iter().filter_map(Result::err).collect();
    let is_about_time = |error: &anyhow::Error| {
        let cause = error.downcast_ref::<TlsError>();
        matches!(cause, Some(TlsError::NotYetValid { .. }))
    };
    let may_pass = errors.iter().all(is_about_time);
    let texts: Vec<_> = errors
        .iter()
        .map(|error| escaped(&format!("{error:#}")).into_owned())
        .collect();
    match texts.is_empty() {
        true => Ok(()),
        false => Err(Unusable(texts, may_pass)),
    }
}

fn other_checks(settings: &Settings) -> Vec<anyhow::Result<()>> {
    let admin_socket = admin_socket(settings);
    let sockets = [
        ("admin_socket", Some(&admin_socket)),
        ("resp_socket", settings.resp_socket.as_ref()),
    ];
    let mut checks = vec![
        resp_config(settings).map(drop),
        check_data_dir(&settings.data_dir),
    ];
    for (key, socket) in sockets {
        let dir = socket.and_then(|socket| socket.parent());
        let dir = dir.filter(|dir| *dir != settings.data_dir);
        checks.extend(dir.map(|dir| check_directory(key, dir)));
    }
    checks
}

/// The node creates a missing `data_dir` with its parents, so this checks the nearest existing
/// directory.
pub(crate) fn check_data_dir(dir: &Path) -> anyhow::Result<()> {
    let exists = |dir: &&Path| dir.as_os_str().is_empty() || dir.exists();
    match dir.ancestors().find(exists) {
        Some(above) if above != dir => check_directory("data_dir", above)
            .with_context(|| format!("cannot create {}", dir.display())),
        _ => check_directory("data_dir", dir),
    }
}

/// Checks whether files can be created in a directory.
fn check_directory(key: &str, dir: &Path) -> anyhow::Result<()> {
    // The parent of a relative path with one component is empty.
    let dir = match dir.as_os_str().is_empty() {
        true => Path::new("."),
        false => dir,
    };
    let place = || format!("cannot write to {} ({key})", dir.display());
    let is_dir = std::fs::metadata(dir).with_context(place)?.is_dir();
    ensure!(is_dir, "{}: it is not a directory", place());
    access(dir, Access::WRITE_OK | Access::EXEC_OK).with_context(place)
}

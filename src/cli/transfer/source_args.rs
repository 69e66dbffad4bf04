//! The options with which `import` and `verify` reach a running source.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;

use super::login::ServerLogin;
use super::scope::Scope;
use super::source::LiveSource;

/// Which keys to read, and how to log in.
#[derive(Debug, Args)]
pub(super) struct SourceArgs {
    /// Only keys that match this pattern, as in SCAN.
    #[arg(long = "match", value_name = "PATTERN", default_value = "*")]
    pub(super) pattern: OsString,
    /// A file with the source's password. Other users of this machine can see one in the URL.
    #[arg(long, value_name = "FILE")]
    source_password_file: Option<PathBuf>,
    /// The authority of the source's TLS certificate, PEM. Default: those of the system.
    #[arg(long, value_name = "FILE")]
    source_ca_file: Option<PathBuf>,
    /// The name of the primary, if the source is a Sentinel that monitors several.
    #[arg(long, value_name = "NAME")]
    primary: Option<String>,
}

impl SourceArgs {
    pub(super) fn connect(&self, url: &str) -> anyhow::Result<(LiveSource, Scope)> {
        let login = ServerLogin::new(
            url,
            self.source_password_file.as_deref(),
            self.source_ca_file.as_deref(),
        )?;
        let scope = self.scope(login.database)?;
        Ok((LiveSource::connect(&login, self.primary.as_deref())?, scope))
    }

    pub(super) fn scope(&self, database: Option<u32>) -> anyhow::Result<Scope> {
        Scope::new(self.pattern.as_encoded_bytes(), database)
    }
}

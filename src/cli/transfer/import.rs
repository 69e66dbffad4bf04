//! `quorate import`: copies keys from a running Redis, an RDB file or an export into the cluster.

use std::ffi::OsString;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;
use clap::error::ErrorKind;

use super::files::SavedKeys;
use super::follow::{Scope, follow};
use super::key_copy::{Scanned, SizeLimits, Visit};
use super::login::{NodeAccess, ServerLogin};
use super::progress::TransferProgress;
use super::server::RespClient;
use super::source::LiveSource;
use super::target::ImportTarget;
use quorate_command::Pattern;

/// Arguments of `import`.
#[derive(Debug, Args)]
#[command(
    after_help = "Keys keep their database and expiry, and replace keys of the same name, so it is safe to run again. \
    Keys that Quorate cannot hold are listed and skipped. A URL that ends in /NUMBER copies only that database.\n\n\
    Examples:\n  quorate import redis://old-cache:6379\n  \
    quorate import rediss://old-cache:6380 --source-password-file secret --match 'session:*'\n  \
    quorate import --follow redis://old-cache:6379\n  \
    quorate import dump.rdb\n  \
    quorate import shard-*/dump.rdb\n  \
    ssh backups cat cache.resp.zst | quorate import -"
)]
pub struct ImportArgs {
    /// The URL of a running Redis, Valkey or Sentinel; or RDB files and exports, also compressed with gzip or zstd; or
    /// `-` for such a file on standard input.
    #[arg(required = true)]
    source: Vec<PathBuf>,
    /// Only keys that match this pattern, as in SCAN.
    #[arg(long = "match", value_name = "PATTERN", default_value = "*")]
    pattern: OsString,
    /// A file with the source's password. Other users of this machine can see one in the URL.
    #[arg(long, value_name = "FILE")]
    source_password_file: Option<PathBuf>,
    /// The authority of the source's TLS certificate, PEM. Default: those of the system.
    #[arg(long, value_name = "FILE")]
    source_ca_file: Option<PathBuf>,
    /// The name of the primary, if the source is a Sentinel that monitors several.
    #[arg(long, value_name = "NAME")]
    primary: Option<String>,
    /// Join the source as a replica, and apply its writes until SIGINT. Then catch up, and exit with 0 if nothing is missing.
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    node: NodeAccess,
}

impl ImportArgs {
    fn source_login(&self, url: &str) -> anyhow::Result<ServerLogin> {
        ServerLogin::new(
            url,
            self.source_password_file.as_deref(),
            self.source_ca_file.as_deref(),
        )
    }
}

/// Runs the subcommand.
pub fn import(args: &ImportArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let mut names = args.source.iter().map(|source| source.to_string_lossy());
    let url = names.find(|name| name.contains("://"));
    if url.is_some() && args.source.len() > 1 {
        let message = "unexpected argument: a URL must be the only source\n";
        return Err(clap::Error::raw(ErrorKind::UnknownArgument, message).into());
    }
    if args.follow && url.is_none() {
        let message = "--follow needs the URL of a running server\n";
        return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message).into());
    }
    let pattern = Pattern::new(args.pattern.as_encoded_bytes())?;
    let node = RespClient::connect(&args.node.login()?)?;
    // With the addresses swapped, it would overwrite the original.
    ensure!(
        node.is_quorate(),
        "{} is not a Quorate node; nothing was written",
        node.name
    );
    if let Some(url) = url.as_ref().filter(|_| args.follow) {
        let login = args.source_login(url)?;
        let source = LiveSource::connect(&login, args.primary.as_deref())?;
        let scope = Scope::new(args.pattern.as_encoded_bytes(), login.database)?;
        return follow(source, scope, node, out);
    }
    let evicted = node.evictions();
    let mut target = ImportTarget::new(node, TransferProgress::new(out));
    match url {
        Some(url) => from_server(args, &url, &mut target)?,
        None => from_files(&args.source, &pattern, &mut target)?,
    }
    target.flush().context(INCOMPLETE)?;
    target.node.refresh_info()?;
    let progress = &mut target.progress;
    progress.finish(&format!(
        "imported {} keys, {} skipped, {} already expired",
        progress.copied, progress.skipped, progress.expired
    ))?;
    if target.node.evictions() > evicted {
        progress.print(
            "warning: the cluster is full and has evicted keys; raise max_memory to keep them all",
        )?;
    }
    Ok(())
}

fn from_server(args: &ImportArgs, url: &str, target: &mut ImportTarget<'_>) -> anyhow::Result<()> {
    let login = args.source_login(url)?;
    let source = LiveSource::connect(&login, args.primary.as_deref())?;
    let total = if args.pattern == "*" {
        source.keys()
    } else {
        0
    };
    target.progress.begin(total);
    let limit = target.node.size_limits();
    source
        .read(args.pattern.as_encoded_bytes(), limit, &mut |scanned| {
            target.add(scanned)
        })
        .context(INCOMPLETE)
}

/// Checks all files before it writes a key.
fn from_files(
    paths: &[PathBuf],
    pattern: &Pattern,
    target: &mut ImportTarget<'_>,
) -> anyhow::Result<()> {
    let limit = target.node.size_limits();
    let is_wanted = |scanned: &Scanned| scanned.key().is_none_or(|key| pattern.matches(key));
    let mut total = 0;
    let mut count = |scanned: Scanned| {
        total += u64::from(scanned.key().is_some() && is_wanted(&scanned));
        Ok(())
    };
    let files = paths
        .iter()
        .map(|path| checked_file(path, limit, &mut count));
    let files = files.collect::<anyhow::Result<Vec<_>>>()?;
    target.progress.begin(total);
    let mut load = |scanned| {
        if is_wanted(&scanned) {
            target.add(scanned)?;
        }
        Ok(())
    };
    let loaded = files
        .iter()
        .try_for_each(|file| file.read(limit, &mut load));
    loaded.context(INCOMPLETE)
}

/// Opens a file, and reads it to its end.
fn checked_file(
    path: &Path,
    limit: SizeLimits,
    visit: &mut Visit<'_>,
) -> anyhow::Result<SavedKeys> {
    let name = path.to_string_lossy();
    // It may be a mistyped URL with a password.
    ensure!(
        path.exists() || !name.contains([':', '@']),
        "the source is neither a file nor a URL such as redis://HOST:PORT"
    );
    let name = if name == "-" { "standard input" } else { &name };
    let refused = || format!("nothing was imported from {name}");
    let file = SavedKeys::open(path).with_context(refused)?;
    file.read(limit, visit).with_context(refused)?;
    Ok(file)
}

const INCOMPLETE: &str = "the import is incomplete, and is safe to run again";

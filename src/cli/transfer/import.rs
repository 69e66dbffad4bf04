//! `quorate import`: copies keys from a running Redis, an RDB file or an export into the cluster.

use std::ffi::OsString;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;

use super::files::SavedKeys;
use super::key_copy::Scanned;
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
    quorate import dump.rdb\n  \
    ssh backups cat cache.resp.zst | quorate import -"
)]
pub struct ImportArgs {
    /// The URL of a running Redis, Valkey or Sentinel; or an RDB file or an export, also compressed with gzip or zstd; or
    /// `-` for such a file on standard input.
    source: PathBuf,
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
    #[command(flatten)]
    node: NodeAccess,
}

/// Runs the subcommand.
pub fn import(args: &ImportArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let pattern = Pattern::new(args.pattern.as_encoded_bytes())?;
    let node = RespClient::connect(&args.node.login()?)?;
    // With the addresses swapped, it would overwrite the original.
    ensure!(
        node.is_quorate(),
        "{} is not a Quorate node; nothing was written",
        node.name
    );
    let evicted = evictions(&node);
    let mut target = ImportTarget::new(node, TransferProgress::new(out));
    match args.source.to_string_lossy() {
        url if url.contains("://") => from_server(args, &url, &mut target)?,
        _ => from_file(&args.source, &pattern, &mut target)?,
    }
    target.flush().context(INCOMPLETE)?;
    target.node.refresh_info()?;
    let progress = &mut target.progress;
    progress.finish(&format!(
        "imported {} keys, {} skipped, {} already expired",
        progress.copied, progress.skipped, progress.expired
    ))?;
    if evictions(&target.node) > evicted {
        progress.print(
            "warning: the cluster is full and has evicted keys; raise max_memory to keep them all",
        )?;
    }
    Ok(())
}

/// A node of an earlier release knows only its own.
fn evictions(node: &RespClient) -> Option<usize> {
    node.info_number("ring_evicted_keys")
        .or_else(|| node.info_number("evicted_keys"))
}

fn value_bytes_max(node: &RespClient) -> usize {
    node.info_number("max_value_bytes")
        .unwrap_or(REDIS_VALUE_BYTES_MAX)
}

fn from_server(args: &ImportArgs, url: &str, target: &mut ImportTarget<'_>) -> anyhow::Result<()> {
    let login = ServerLogin::new(
        url,
        args.source_password_file.as_deref(),
        args.source_ca_file.as_deref(),
    )?;
    let source = LiveSource::connect(&login, args.primary.as_deref())?;
    let total = if args.pattern == "*" {
        source.keys()
    } else {
        0
    };
    target.progress.begin(total);
    let limit = value_bytes_max(&target.node);
    source
        .read(args.pattern.as_encoded_bytes(), limit, &mut |scanned| {
            target.add(scanned)
        })
        .context(INCOMPLETE)
}

fn from_file(path: &Path, pattern: &Pattern, target: &mut ImportTarget<'_>) -> anyhow::Result<()> {
    let name = path.to_string_lossy();
    // It may be a mistyped URL with a password.
    ensure!(
        path.exists() || !name.contains([':', '@']),
        "the source is neither a file nor a URL such as redis://HOST:PORT"
    );
    let name = if name == "-" { "standard input" } else { &name };
    let refused = || format!("nothing was imported from {name}");
    let file = SavedKeys::open(path).with_context(refused)?;
    let limit = value_bytes_max(&target.node);
    let is_wanted = |scanned: &Scanned| scanned.key().is_none_or(|key| pattern.matches(key));
    let mut total = 0;
    let checked = file.read(limit, &mut |scanned| {
        total += u64::from(scanned.key().is_some() && is_wanted(&scanned));
        Ok(())
    });
    checked.with_context(refused)?;
    target.progress.begin(total);
    let loaded = file.read(limit, &mut |scanned| {
        if is_wanted(&scanned) {
            target.add(scanned)?;
        }
        Ok(())
    });
    loaded.context(INCOMPLETE)
}

const INCOMPLETE: &str = "the import is incomplete, and is safe to run again";
/// For nodes of earlier releases, which do not report their limit.
const REDIS_VALUE_BYTES_MAX: usize = 512 << 20;

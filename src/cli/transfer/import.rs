//! `quorate import`: copies keys from a running Redis or from an export into the cluster.

use std::ffi::OsString;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;

use super::file::ExportReader;
use super::key_copy::Scanned;
use super::progress::TransferProgress;
use super::server::{NodeAccess, ServerLogin};
use super::source::LiveSource;
use super::target::ImportTarget;
use crate::command::Pattern;

/// Arguments of `import`.
#[derive(Debug, Args)]
#[command(
    after_help = "Keys keep their database and expiry, and replace keys of the same name, so it is safe to run again. \
    Keys that Quorate cannot hold are listed and skipped. A URL that ends in /NUMBER copies only that database.\n\n\
    Examples:\n  quorate import redis://old-cache:6379\n  \
    quorate import rediss://old-cache:6380 --source-password-file secret --match 'session:*'\n  \
    quorate import cache.resp"
)]
pub struct ImportArgs {
    /// The URL of a running Redis or Valkey, or a file from `quorate export`.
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
    #[command(flatten)]
    node: NodeAccess,
}

/// Runs the subcommand.
pub fn import(args: &ImportArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let pattern = Pattern::new(args.pattern.as_encoded_bytes())?;
    let node = args.node.login()?.connect()?;
    // With the addresses swapped, it would overwrite the original.
    ensure!(
        node.is_quorate(),
        "{} is not a Quorate node; nothing was written",
        node.name
    );
    let evicted = node.info_number("evicted_keys");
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
    if target.node.info_number("evicted_keys") > evicted {
        progress.print(
            "warning: the node is full and has evicted keys; raise max_memory to keep them all",
        )?;
    }
    Ok(())
}

fn from_server(args: &ImportArgs, url: &str, target: &mut ImportTarget<'_>) -> anyhow::Result<()> {
    let login = ServerLogin::new(
        url,
        args.source_password_file.as_deref(),
        args.source_ca_file.as_deref(),
    )?;
    let source = LiveSource::connect(&login)?;
    if args.pattern == "*" {
        target.progress.total = source.keys();
    }
    let limit = target
        .node
        .info_number("max_value_bytes")
        .unwrap_or(REDIS_VALUE_BYTES_MAX);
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
    let refused = || format!("nothing was imported from {name}");
    let file = ExportReader::open(path).with_context(refused)?;
    let checked = file.read(&mut |copy| {
        target.progress.total += u64::from(pattern.matches(&copy.key));
        Ok(())
    });
    checked.with_context(refused)?;
    let loaded = file.read(&mut |copy| {
        if pattern.matches(&copy.key) {
            target.add(Scanned::Copy(copy))?;
        }
        Ok(())
    });
    loaded.context(INCOMPLETE)
}

const INCOMPLETE: &str = "the import is incomplete, and is safe to run again";
/// For nodes of earlier releases, which do not report their limit.
const REDIS_VALUE_BYTES_MAX: usize = 512 << 20;

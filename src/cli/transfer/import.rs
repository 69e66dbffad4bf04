//! `quorate import`: copies keys from a running Redis, an RDB file or an export into the cluster.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;
use clap::error::ErrorKind;

use super::files::SavedKeys;
use super::follow::{Extras, follow};
use super::key_copy::{Scanned, SizeLimits, Visit};
use super::login::NodeAccess;
use super::progress::{INCOMPLETE, TransferProgress};
use super::ring_watch::RingWatch;
use super::scope::Scope;
use super::source_args::SourceArgs;
use super::target::{ImportTarget, connect_to_node};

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
    #[command(flatten)]
    from: SourceArgs,
    /// Join the source as a replica, and apply its writes until SIGINT. Then catch up, and exit with 0 if nothing is missing.
    #[arg(long)]
    follow: bool,
    /// With --follow: delete the keys of the cluster that the source does not have, such as those of an earlier run.
    #[arg(long, requires = "follow")]
    delete_extra: bool,
    #[command(flatten)]
    node: NodeAccess,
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
    let scope = args.from.scope(None)?;
    let node = connect_to_node(&args.node)?;
    let (source, scope) = match url {
        Some(url) => args
            .from
            .connect(&url)
            .map(|(source, scope)| (Some(source), scope))?,
        None => (None, scope),
    };
    let source = match source {
        Some(source) if args.follow => {
            let extras = if args.delete_extra {
                Extras::Delete
            } else {
                Extras::Keep
            };
            return follow(source, scope, extras, node, out);
        }
        source => source,
    };
    let limits = node.size_limits();
    let (files, total) = match &source {
        Some(source) => (Vec::new(), source.keys(&scope)),
        None => checked_files(&args.source, &scope, limits)?,
    };
    let mut ring = RingWatch::begin(&node.login, &scope)?;
    let mut target = ImportTarget::new(node, TransferProgress::new(out));
    target.progress.begin(total);
    let mut load = |scanned| {
        ring.look_if_due();
        target.add(scanned)
    };
    let loaded = match source {
        Some(source) => source.read(&scope, limits, &mut load),
        None => files.iter().try_for_each(|file| {
            file.read(limits, &mut |scanned| match scanned.key() {
                Some(key) if !scope.has(&key) => Ok(()),
                Some(_) | None => load(scanned),
            })
        }),
    };
    let evicted = loaded
        .and_then(|()| target.flush())
        .and_then(|()| ring.finish())
        .context(INCOMPLETE)?;
    let progress = &mut target.progress;
    progress.finish(&format!(
        "imported {} keys, {} skipped, {} already expired",
        progress.copied, progress.skipped, progress.expired
    ))?;
    ensure!(
        evicted == 0,
        "the cluster is full and has evicted keys: raise max_memory to keep them all"
    );
    Ok(())
}

/// Checks all files before a key is written. Also returns how many of their keys are wanted.
fn checked_files(
    paths: &[PathBuf],
    scope: &Scope,
    limits: SizeLimits,
) -> anyhow::Result<(Vec<SavedKeys>, u64)> {
    let mut total = 0;
    let mut count = |scanned: Scanned| {
        total += u64::from(scanned.key().is_some_and(|key| scope.has(&key)));
        Ok(())
    };
    let files = paths
        .iter()
        .map(|path| checked_file(path, limits, "nothing was imported from", &mut count));
    Ok((files.collect::<anyhow::Result<_>>()?, total))
}

/// Opens a file, and reads it to its end. An error begins with `failure` and its name.
pub(super) fn checked_file(
    path: &Path,
    limit: SizeLimits,
    failure: &str,
    visit: &mut Visit<'_>,
) -> anyhow::Result<SavedKeys> {
    let name = path.to_string_lossy();
    // It may be a mistyped URL with a password.
    ensure!(
        path.exists() || !name.contains([':', '@']),
        "the source is neither a file nor a URL such as redis://HOST:PORT"
    );
    if let Some(list) = super::backups::listing(path) {
        anyhow::bail!("{name} is a directory of backups: name one of them\n{list}");
    }
    let name = if name == "-" { "standard input" } else { &name };
    let refused = || format!("{failure} {name}");
    let file = SavedKeys::open(path).with_context(refused)?;
    file.read(limit, visit).with_context(refused)?;
    Ok(file)
}

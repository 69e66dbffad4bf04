//! `quorate export`: writes the keys of the whole cluster to a file.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail, ensure};
use clap::Args;

use super::files::{Compression, Destination, ExportWriter, is_standard_output};
use super::key_copy::{Scanned, SizeLimits};
use super::login::NodeAccess;
use super::progress::TransferProgress;
use super::ring_watch::RingWatch;
use super::scope::{Scope, quoted};
use super::server::RespClient;
use super::source::LiveSource;
use super::{backups, moment};
use quorate_core::model::Millis;
use quorate_core::text::Escaping;
use quorate_env::{Clock, SystemClock};

/// Arguments of `export`.
#[derive(Debug, Args)]
#[command(
    after_help = "The file holds Redis commands: load it with `quorate import` or `redis-cli --pipe`. It appears only \
    when it is complete. It holds the keys as they were at one moment, while writers go on.\n\nExamples:\n  \
    quorate export cache.resp\n  quorate export cache.resp.zst --compress\n  \
    quorate export /var/backups/quorate --compress --keep 7\n  \
    quorate export - --match 'session:*' --node 127.0.0.1:7380 | redis-cli --pipe"
)]
pub struct ExportArgs {
    /// The file to create or replace, or `-` for standard output.
    file: PathBuf,
    /// Only keys that match this pattern, as in SCAN.
    #[arg(long = "match", value_name = "PATTERN", default_value = "*")]
    pattern: OsString,
    /// Compress it [default format: gzip if the name ends in .gz, otherwise zstd]
    #[arg(long, value_name = "FORMAT", require_equals = true)]
    compress: Option<Option<Compression>>,
    /// FILE is a directory: add an export with the time in its name, and then keep only the newest COUNT.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    keep: Option<u16>,
    #[command(flatten)]
    node: NodeAccess,
}

/// Runs the subcommand. It fails if any key cannot be read.
pub fn export(args: &ExportArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    ensure!(
        !args.file.to_string_lossy().contains("://"),
        "an export goes to a file; name the node with --node"
    );
    let named = Compression::named_by(&args.file);
    let compression = args
        .compress
        .map(|chosen| chosen.or(named).unwrap_or(Compression::Zstd));
    let file = match args.keep {
        Some(_) => backups::next_path(&args.file, compression, SystemClock.wall())?,
        None => args.file.clone(),
    };
    let mut name = file.display().to_string();
    let errors = &mut Escaping(io::stderr());
    if let Some(advice) = false_promise(&file, compression) {
        writeln!(
            errors,
            "warning: {name} will not be what its name says: {advice}"
        )?;
    }
    let mut progress = if is_standard_output(&file) {
        "standard output".clone_into(&mut name);
        TransferProgress::new(errors)
    } else {
        TransferProgress::new(out)
    };
    let mut tries_left = if !is_standard_output(&file) && (file.is_file() || !file.exists()) {
        TRIES_MAX
    } else {
        1
    };
    let exported = loop {
        tries_left -= 1;
        (progress.copied, progress.computed) = (0, 0);
        match write_file(args, &file, compression, &mut progress) {
            Err(error) if tries_left > 0 && moment::is_lost(&error) => {
                progress.print(&format!("beginning again: {error:#}"))?;
            }
            // Not as an I/O error: a closed pipe would end the program as a success.
            written => {
                break written.map_err(|error| anyhow!("cannot export to {name}: {error:#}"))?;
            }
        }
    };
    progress.finish(&format!("exported {} keys to {name}", progress.copied))?;
    if !exported.is_of_moment {
        progress.print("warning: each key was read at its own time: one moment needs all members upgraded, and QUORATE EXPORT allowed")?;
    }
    if let Some(keep) = args.keep {
        let newest = backups::Newest {
            path: &file,
            keys: progress.copied,
            last_loss: exported.last_loss,
        };
        for path in backups::on_success(newest, keep.into(), SystemClock.wall())? {
            progress.print(&format!(
                "warning: {} is from before a loss of keys, and stays until you delete it",
                path.display()
            ))?;
        }
    }
    ensure!(
        exported.evicted == 0,
        "{name} has all kept keys, but may lack cache keys: the nodes have evicted keys {} times meanwhile",
        exported.evicted
    );
    Ok(())
}

/// What was seen of the ring during an export.
struct Exported {
    is_of_moment: bool,
    evicted: u64,
    last_loss: Option<Millis>,
}

/// Why the name of the file suggests another format than it gets.
fn false_promise(file: &Path, compression: Option<Compression>) -> Option<&'static str> {
    let extension = |path: &Path| Some(path.extension()?.to_str()?.to_ascii_lowercase());
    let named = Compression::named_by(file);
    let content = named.map_or_else(|| extension(file), |_| extension(&file.with_extension("")));
    match content.as_deref() {
        Some(
            "rdb" | "json" | "jsonl" | "csv" | "tar" | "tgz" | "zip" | "7z" | "xz" | "bz2" | "lz4",
        ) => Some("an export holds Redis commands, so name it .resp, .resp.gz or .resp.zst"),
        _ if named.is_some() && compression.is_none() => Some("add --compress"),
        _ if named.is_some() && named != compression => Some("--compress names another format"),
        Some("resp") if named.is_none() && compression.is_some() => {
            Some("it is compressed, so add .gz or .zst")
        }
        _ => None,
    }
}

fn write_file(
    args: &ExportArgs,
    path: &Path,
    compression: Option<Compression>,
    progress: &mut TransferProgress<'_>,
) -> anyhow::Result<Exported> {
    let scope = Scope::new(args.pattern.as_encoded_bytes(), None)?;
    let login = args.node.login()?;
    let source = LiveSource::connect(&login, None)?;
    let mut ring = RingWatch::begin(&login, &scope)?;
    let mut file = ExportWriter::new(Destination::create(path, compression)?)?;
    progress.begin(source.keys(&scope));
    let mut visit = |scanned| match scanned {
        Scanned::Copy(copy) => file.add(&copy).map(|()| progress.on_copied()),
        Scanned::Computed(_) => {
            progress.computed += 1;
            Ok(())
        }
        Scanned::Unread(what) | Scanned::Unsearched(what) => bail!("it would lack {what}"),
        Scanned::Skipped {
            database,
            key,
            reason,
        } => bail!("{}: {reason}", quoted(database, &key)),
    };
    let mut node = RespClient::connect(&login)?;
    let cursor = moment::begin(&mut node, &scope)?;
    let is_of_moment = cursor.is_some();
    match cursor {
        Some(cursor) => moment::read(&mut node, cursor, &scope, &mut visit)?,
        None => source.read(&scope, SizeLimits::equal(usize::MAX), &mut visit)?,
    }
    ring.look()?;
    if let Some(loss) = ring.history.loss.filter(|_| !is_of_moment) {
        return Err(loss.into());
    }
    file.finish()?.finish()?;
    let last_loss = node
        .info_text("last_loss_ms")
        .and_then(|ms| ms.parse().ok())
        .map(Millis);
    Ok(Exported {
        is_of_moment,
        evicted: ring.history.evicted,
        last_loss,
    })
}

/// How often a moment is tried, if the file can be begun again.
const TRIES_MAX: u8 = 3;

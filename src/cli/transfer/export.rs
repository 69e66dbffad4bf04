//! `quorate export`: writes the keys of the whole cluster to a file.

use std::ffi::OsString;
use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use clap::Args;

use super::file::ExportWriter;
use super::key_copy::{Scanned, quoted};
use super::progress::TransferProgress;
use super::server::NodeAccess;
use super::source::LiveSource;

/// Arguments of `export`.
#[derive(Debug, Args)]
#[command(
    after_help = "The file holds Redis commands: load it with `quorate import` or `redis-cli --pipe`. It appears only \
    when it is complete. It is not a snapshot of one moment: each key is read at its own time.\n\nExamples:\n  \
    quorate export cache.resp\n  quorate export sessions.resp --match 'session:*' --node 127.0.0.1:7380"
)]
pub struct ExportArgs {
    /// The file to create or replace.
    file: PathBuf,
    /// Only keys that match this pattern, as in SCAN.
    #[arg(long = "match", value_name = "PATTERN", default_value = "*")]
    pattern: OsString,
    #[command(flatten)]
    node: NodeAccess,
}

/// Runs the subcommand. It fails if any key cannot be read.
pub fn export(args: &ExportArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let name = args.file.display().to_string();
    ensure!(
        !name.contains("://"),
        "an export goes to a file; name the node with --node"
    );
    let mut progress = TransferProgress::new(out);
    write_file(args, &mut progress).with_context(|| format!("cannot export to {name}"))?;
    Ok(progress.finish(&format!("exported {} keys to {name}", progress.copied))?)
}

fn write_file(args: &ExportArgs, progress: &mut TransferProgress<'_>) -> anyhow::Result<()> {
    let source = LiveSource::connect(&args.node.login()?)?;
    let mut file = ExportWriter::create(&args.file)?;
    if args.pattern == "*" {
        progress.total = source.keys();
    }
    source.read(
        args.pattern.as_encoded_bytes(),
        usize::MAX,
        &mut |scanned| match scanned {
            Scanned::Copy(copy) => file.add(&copy).map(|()| progress.on_copied()),
            Scanned::Computed => {
                progress.computed += 1;
                Ok(())
            }
            Scanned::Unread(what) => bail!("it would lack {what}"),
            Scanned::Skipped {
                database,
                key,
                reason,
            } => bail!("{}: {reason}", quoted(database, &key)),
        },
    )?;
    file.finish()
}

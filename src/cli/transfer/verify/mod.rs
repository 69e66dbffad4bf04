//! `quorate verify`: compares a running server with the cluster, and copies what differs.
//!
//! The first pass reads the cluster's keys with their values, and looks each up in the source. The second lists the
//! source's keys, and finds those that the cluster lacks. A key that differs is read again before it is reported.

mod backup;
mod comparison;
mod difference;
mod report;

use std::io::Write;
use std::sync::mpsc::{SyncSender, sync_channel};

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;

use self::comparison::{Comparison, Remedies};
use self::difference::Contents;
use self::report::Report;
use super::key_copy::{BATCH_KEYS, Scanned, SizeLimits};
use super::login::{NodeAccess, ServerLogin};
use super::ring_watch::RingWatch;
use super::scope::{Key, Scope};
use super::source::LiveSource;
use super::source_args::SourceArgs;
use super::target::connect_to_node;

/// Arguments of `verify`.
#[derive(Debug, Args)]
#[command(
    after_help = "It compares which keys exist, and their types, values and expiry; for streams also their groups, \
    consumers and pending entries. It exits with 1 if anything differs. The source is only read. A URL that ends in \
    /NUMBER compares only that database.\n\n\
    Examples:\n  quorate verify redis://old-cache:6379\n  \
    quorate verify backup.resp.zst\n  \
    quorate verify redis://old-cache:6379 --match 'session:*' --json\n  \
    quorate verify rediss://old-cache:6380 --source-password-file secret --repair --delete-extra"
)]
pub struct VerifyArgs {
    /// The URL of a running Redis, Valkey or Sentinel; or an export or an RDB file.
    source: String,
    #[command(flatten)]
    from: SourceArgs,
    /// Copy the keys that are missing or differ from the source, and compare them again.
    #[arg(long)]
    repair: bool,
    /// Delete the keys of the cluster that the source does not have.
    #[arg(long)]
    delete_extra: bool,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeAccess,
}

/// Runs the subcommand. It fails if a difference is left.
pub fn verify(args: &VerifyArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let mut report = Report::new(out, args.json);
    let compare = if args.source.contains("://") {
        compare
    } else {
        backup::compare
    };
    // Not as an I/O error: a closed pipe would end the program as a success.
    compare(args, &mut report)
        .map_err(|error| anyhow!("the comparison is incomplete: {error:#}"))?;
    report.finish()
}

fn compare(args: &VerifyArgs, report: &mut Report<'_>) -> anyhow::Result<()> {
    let node = connect_to_node(&args.node)?;
    let login = node.login.clone();
    let (mut source, scope) = args.from.connect(&args.source)?;
    let mut ring = RingWatch::begin(&login, &scope)?;
    report.begin(source.keys(&scope));
    let changes = source.changes();
    let remedies = Remedies {
        copies: args.repair,
        deletes: args.delete_extra,
    };
    let nowhere = &mut std::io::sink();
    let mut comparison = Comparison::new(&mut source, node, remedies, report, nowhere)?;
    std::thread::scope(|threads| {
        let (batches, received) = sync_channel(2);
        let login = &login;
        let scope = &scope;
        let reading = threads.spawn(move || read_cluster(login, scope, &batches));
        for batch in received {
            ring.look_if_due();
            comparison.on_cluster_keys(batch)?;
        }
        let read = reading.join();
        read.map_err(|_| anyhow!("a thread has crashed"))?
    })?;
    find_missing(&mut comparison, &scope, &mut ring)?;
    comparison.settle_all(&mut || ring.look_if_due())?;
    source.check()?;
    report.totals.source_changed = source.changes() != changes;
    ensure!(
        ring.finish()? == 0,
        "the cluster is full and has evicted keys meanwhile: raise max_memory"
    );
    Ok(())
}

/// Sends batches of keys, each from one database.
fn read_cluster(
    login: &ServerLogin,
    scope: &Scope,
    batches: &SyncSender<Vec<(Key, Contents)>>,
) -> anyhow::Result<()> {
    let send = |batch: Vec<_>| batches.send(batch).ok().context("nobody compares them");
    let mut batch = Vec::<(Key, Contents)>::new();
    let limits = SizeLimits::equal(usize::MAX);
    LiveSource::connect(login, None)?.read(scope, limits, &mut |scanned| {
        if let Scanned::Unread(what) | Scanned::Unsearched(what) = &scanned {
            bail!("the cluster does not show {what}");
        }
        let Some((key, found)) = Contents::of(scanned)? else {
            return Ok(());
        };
        let is_elsewhere = |(first, _): &(Key, Contents)| first.database != key.database;
        if batch.len() >= BATCH_KEYS || batch.first().is_some_and(is_elsewhere) {
            send(std::mem::take(&mut batch))?;
        }
        batch.push((key, found));
        Ok(())
    })?;
    send(batch)
}

fn find_missing(
    comparison: &mut Comparison<'_, '_>,
    scope: &Scope,
    ring: &mut RingWatch<'_>,
) -> anyhow::Result<()> {
    let databases = comparison
        .source
        .databases(scope, &mut |scanned| match scanned {
            Scanned::Unsearched(what) => bail!("the source does not show {what}"),
            _ => Ok(()),
        })?;
    for (place, database) in databases {
        let mut cursor = None;
        loop {
            ring.look_if_due();
            let server = comparison.source.server(place);
            let names = server.scan(database, &mut cursor, &[b"MATCH", &scope.pattern_text])?;
            comparison.on_source_keys(database, names)?;
            if cursor.is_none() {
                break;
            }
        }
    }
    Ok(())
}

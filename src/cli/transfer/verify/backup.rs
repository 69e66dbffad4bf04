//! Checks that a file is whole, and compares it with the cluster. A file does not change, so no key is looked at twice.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;

use anyhow::{Context, bail, ensure};

use super::VerifyArgs;
use super::difference::{Contents, Difference};
use super::report::Report;
use crate::cli::transfer::fingerprint::Precision;
use crate::cli::transfer::import::checked_file;
use crate::cli::transfer::key_copy::{BATCH_KEYS, DATABASES, Scanned, SizeLimits};
use crate::cli::transfer::scope::Key;
use crate::cli::transfer::server::RespClient;
use crate::cli::transfer::source::LiveSource;
use crate::cli::transfer::target::connect_to_node;
use crate::cli::transfer::values::ValueReader;
use quorate_env::{Clock, SystemClock};

const ANY_SIZE: SizeLimits = SizeLimits::equal(usize::MAX);

pub(super) fn compare(args: &VerifyArgs, report: &mut Report<'_>) -> anyhow::Result<()> {
    ensure!(
        !args.repair && !args.delete_extra,
        "only a running server can repair the cluster; load a file with `quorate import`"
    );
    let scope = args.from.scope(None)?;
    let mut in_file = HashSet::new();
    let file = checked_file(
        Path::new(&args.source),
        ANY_SIZE,
        "cannot read",
        &mut |scanned| {
            in_file.extend(
                scanned
                    .key()
                    .filter(|key| scope.has(key))
                    .map(|key| key.hash()),
            );
            Ok(())
        },
    )?;
    let mut node = connect_to_node(&args.node)?;
    report.begin(in_file.len() as u64);
    let mut batches = BTreeMap::<u32, BTreeMap<Key, Contents>>::new();
    file.read(ANY_SIZE, &mut |scanned| {
        let Some((key, saved)) = Contents::of(scanned)?.filter(|(key, _)| scope.has(key)) else {
            return Ok(());
        };
        let batch = batches.entry(key.database).or_default();
        batch.insert(key, saved);
        if batch.len() >= BATCH_KEYS {
            compare_batch(&mut node, std::mem::take(batch), report)
        } else {
            Ok(())
        }
    })?;
    batches
        .into_values()
        .try_for_each(|batch| compare_batch(&mut node, batch, report))?;
    let cluster =
        LiveSource::connect(&node.login, None).context("cannot list the keys of the cluster")?;
    cluster.read(&scope, ANY_SIZE, &mut |scanned| {
        if let Scanned::Unread(what) | Scanned::Unsearched(what) = &scanned {
            bail!("the cluster does not show {what}");
        }
        match Contents::of(scanned)? {
            Some((key, found)) if in_file.insert(key.hash()) => {
                note(&key, &Contents::Nothing, &found, report)
            }
            _ => Ok(()),
        }
    })
}

/// Compares keys of one database.
fn compare_batch(
    node: &mut RespClient,
    saved: BTreeMap<Key, Contents>,
    report: &mut Report<'_>,
) -> anyhow::Result<()> {
    let mut found = BTreeMap::new();
    if let Some(first) = saved.keys().next().filter(|key| key.database < DATABASES) {
        let names = saved.keys().map(|key| key.name.clone()).collect();
        ValueReader::new(node, ANY_SIZE)?.read_keys(first.database, names, &mut |scanned| {
            found.extend(Contents::of(scanned)?);
            Ok(())
        })?;
    }
    saved.into_iter().try_for_each(|(key, saved)| {
        note(
            &key,
            &saved,
            &found.remove(&key).unwrap_or_default(),
            report,
        )
    })
}

fn note(
    key: &Key,
    saved: &Contents,
    found: &Contents,
    report: &mut Report<'_>,
) -> anyhow::Result<()> {
    report.on_compared(1);
    let difference = Difference::between(saved, found, Precision::Exact, SystemClock.wall().0);
    Ok(difference.map_or(Ok(()), |difference| report.on_left(key, &difference))?)
}

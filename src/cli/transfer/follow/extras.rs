//! The keys that the cluster has before the import, such as those of an earlier run.

use anyhow::{Context, ensure};

use super::job::Job;
use super::known_keys::{KeyFile, KeySet};
use super::link::no_room;
use crate::cli::transfer::key_copy::{BATCH_KEYS, DATABASES, encoded};
use crate::cli::transfer::scope::Key;
use crate::cli::transfer::server::{RespClient, parsed, with_retries};
use crate::cli::transfer::source::LiveSource;
use quorate_core::model::lock;

/// What becomes of the keys that only the cluster has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::cli::transfer) enum Extras {
    Keep,
    Delete,
}

/// Returns the keys that each primary's snapshot replaces. The others become the job's extra keys.
pub(super) fn sort(
    job: &Job,
    source: &mut LiveSource,
    extras: Extras,
) -> anyhow::Result<Vec<KeyFile>> {
    let mut node = RespClient::connect(&job.node)?;
    let files = source.primaries.iter().map(|_| KeyFile::new());
    let mut replaced = files.collect::<Result<Vec<_>, _>>().map_err(no_room)?;
    for database in (0..DATABASES).filter(|database| job.scope.has_database(*database)) {
        let mut cursor = None;
        loop {
            let names = node.scan(database, &mut cursor, &[b"MATCH", &job.scope.pattern_text])?;
            let is_replaced = match extras {
                Extras::Keep => source.has_keys(database, &names)?,
                Extras::Delete => vec![true; names.len()],
            };
            let mut extra_keys = lock(&job.extra_keys);
            for (name, is_replaced) in names.into_iter().zip(is_replaced) {
                let key = Key { database, name };
                if is_replaced {
                    let owner = source
                        .primaries
                        .iter()
                        .position(|primary| primary.holds(&key.name));
                    replaced[owner.unwrap_or(0)].add(&key)
                } else {
                    extra_keys.insert(&key)
                }
                .map_err(no_room)?;
            }
            ensure!(
                !extra_keys.is_full(),
                "the cluster has millions of keys that the source does not have: remove them with --delete-extra, or name the source's keys with --match"
            );
            if cursor.is_none() {
                break;
            }
        }
    }
    Ok(replaced)
}

/// A text about those of the extra keys that still exist.
pub(super) fn warning(
    extra_keys: &mut KeySet,
    node: &mut RespClient,
) -> anyhow::Result<Option<String>> {
    let mut count = 0;
    let mut named = Vec::new();
    let counted = extra_keys.visit(BATCH_KEYS, |keys| {
        node.select(keys[0].database)?;
        let questions = Vec::from_iter(keys.iter().map(|key| encoded(&[b"EXISTS", &key.name])));
        let exist: Vec<bool> =
            with_retries(|| node.pipeline(&questions)?.into_iter().map(parsed).collect())?;
        for (key, _) in keys.iter().zip(exist).filter(|(_, exists)| *exists) {
            count += 1;
            named.extend((count <= NAMED_MAX).then(|| key.to_string()));
        }
        Ok(())
    });
    counted.context("caught up, but cannot count the keys that only the cluster has")?;
    Ok((count > 0).then(|| {
        format!(
            "the cluster has {count} keys from before that the source does not have, such as {}. To remove them, run \
             `quorate verify --delete-extra` before anything else writes to the cluster",
            named.join(", ")
        )
    }))
}

const NAMED_MAX: usize = 5;

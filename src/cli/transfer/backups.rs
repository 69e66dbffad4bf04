//! A directory of dated exports. The newest are kept, and so is the last one before each loss.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};

use super::files::{Compression, SavedKeys};
use super::key_copy::SizeLimits;
use quorate_core::model::Millis;
use quorate_net::utc_text;

/// The path for an export that begins now.
pub(super) fn next_path(
    dir: &Path,
    compression: Option<Compression>,
    now: Millis,
) -> anyhow::Result<PathBuf> {
    ensure!(
        dir.is_dir(),
        "with --keep, {} must be a directory",
        dir.display()
    );
    let suffix = match compression {
        Some(Compression::Zstd) => ".zst",
        Some(Compression::Gzip) => ".gz",
        None => "",
    };
    Ok(dir.join(format!("{}.resp{suffix}", stem(now))))
}

fn stem(time: Millis) -> String {
    format!("{PREFIX}{}", utc_text(time).replace(['-', ':'], ""))
}

/// An export that has just succeeded.
#[derive(Clone, Copy)]
pub(super) struct Newest<'a> {
    pub(super) path: &'a Path,
    pub(super) keys: u64,
    /// When the ring last knew of a loss.
    pub(super) last_loss: Option<Millis>,
}

/// Notes the time, and removes all but so many exports, and what killed ones have left. Returns those that are held because of
/// a loss.
pub(super) fn on_success(
    export: Newest<'_>,
    keep: usize,
    now: Millis,
) -> anyhow::Result<Vec<PathBuf>> {
    let newest = export.path;
    let dir = newest.parent().unwrap_or(newest);
    let mut earlier = Vec::new();
    let mut held = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path
            .extension()
            .is_some_and(|extension| extension == "partial")
        {
            if is_dated(&path.with_extension(""))
                && fs::File::open(&path).is_ok_and(|file| file.try_lock().is_ok())
            {
                remove(&path)?;
            }
        } else if is_dated(&path) && path != newest {
            earlier.push(path);
        } else if is_held(&path) {
            held.push(path);
        }
    }
    earlier.sort_unstable();
    let precedes_loss = |path: &mut PathBuf| {
        export
            .last_loss
            .is_some_and(|loss| *path < dir.join(stem(loss.saturating_add(Duration::from_secs(1)))))
            || count_keys(path).is_ok_and(|before| export.keys < before.div_ceil(2))
    };
    // One that was held since is the newest of those before this export.
    if held.iter().max() < earlier.last()
        && let Some(path) = earlier.pop_if(precedes_loss)
    {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let new = dir.join(name.replacen("Z.", HELD, 1));
        fs::rename(&path, &new).with_context(|| format!("cannot rename {}", path.display()))?;
        held.push(new);
    }
    note_time(dir, now, held.len()).with_context(|| format!("cannot write {STATUS_FILE}"))?;
    earlier
        .iter()
        .rev()
        .skip(keep.saturating_sub(1))
        .try_for_each(|path| remove(path))?;
    held.sort_unstable();
    Ok(held)
}

/// A line for each backup in a directory. `None`: it has none, or is no directory.
pub(super) fn listing(dir: &Path) -> Option<String> {
    let paths = fs::read_dir(dir)
        .ok()?
        .filter_map(|entry| Some(entry.ok()?.path()));
    let paths = BTreeSet::from_iter(paths.filter(|path| is_dated(path) || is_held(path)));
    let lines = paths.iter().map(|path| match count_keys(path) {
        Ok(keys) => format!("  {}: {keys} keys", path.display()),
        Err(error) => format!("  {}: {error:#}", path.display()),
    });
    Some(Vec::from_iter(lines).join("\n")).filter(|text| !text.is_empty())
}

fn count_keys(path: &Path) -> anyhow::Result<u64> {
    let mut count = 0;
    SavedKeys::open(path)?.read(SizeLimits::equal(usize::MAX), &mut |_| {
        count += 1;
        Ok(())
    })?;
    Ok(count)
}

fn is_held(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.contains(HELD) && is_dated(Path::new(&name.replacen(HELD, "Z.", 1)))
}

fn remove(path: &Path) -> anyhow::Result<()> {
    fs::remove_file(path).with_context(|| format!("cannot remove {}", path.display()))
}

/// Writes the time of the last complete export into `dir`, in the text format of Prometheus, which its node exporter passes
/// on.
fn note_time(dir: &Path, now: Millis, held: usize) -> anyhow::Result<()> {
    const NAME: &str = "quorate_export_last_success_timestamp_seconds";
    const HELD_NAME: &str = "quorate_export_held_backups";
    let mut file = tempfile::NamedTempFile::new_in(dir)?;
    writeln!(
        file,
        "# HELP {HELD_NAME} Backups from before a loss of keys\n# TYPE {HELD_NAME} gauge\n{HELD_NAME} {held}"
    )?;
    writeln!(
        file,
        "# HELP {NAME} When the last export was complete\n# TYPE {NAME} gauge\n{NAME} {}",
        now.0 / 1_000
    )?;
    file.as_file()
        .set_permissions(fs::Permissions::from_mode(0o644))?;
    file.persist(dir.join(STATUS_FILE))?;
    Ok(())
}

/// Whether [`next_path`] has made this name. No other file is ever removed.
fn is_dated(path: &Path) -> bool {
    let name = path
        .file_name()
        .and_then(|name| name.to_str()?.strip_prefix(PREFIX)?.split_once("Z."));
    name.is_some_and(|(time, extension)| {
        time.replace(|c: char| c.is_ascii_digit(), "0") == "00000000T000000"
            && ["resp", "resp.gz", "resp.zst"].contains(&extension)
    })
}

const PREFIX: &str = "quorate-";
/// In the name of an export that is held, in place of the end of its time.
const HELD: &str = "Z.before-loss.";
const STATUS_FILE: &str = "last-success.prom";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_exports_stay_and_so_does_every_other_file() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["quorate-old.resp", "quorate-19700101T000000Z.resp.partial"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        // The last one comes from a clock that was set back.
        for second in [10, 20, 30, 5] {
            let path =
                next_path(dir.path(), Some(Compression::Zstd), Millis(second * 1_000)).unwrap();
            fs::write(&path, "").unwrap();
            on_success(
                Newest {
                    path: &path,
                    keys: 0,
                    last_loss: None,
                },
                2,
                Millis(second * 1_000),
            )
            .unwrap();
        }
        let mut names = Vec::from_iter(
            fs::read_dir(dir.path())
                .unwrap()
                .map(|entry| entry.unwrap().file_name()),
        );
        names.sort();
        assert_eq!(
            names,
            [
                STATUS_FILE,
                "quorate-19700101T000005Z.resp.zst",
                "quorate-19700101T000030Z.resp.zst",
                "quorate-old.resp"
            ]
        );
        assert!(
            fs::read_to_string(dir.path().join(STATUS_FILE))
                .unwrap()
                .ends_with("seconds 5\n")
        );
    }
}

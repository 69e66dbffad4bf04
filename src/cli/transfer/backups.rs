//! A directory of dated exports, of which the newest are kept.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use super::files::Compression;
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
    Ok(dir.join(format!(
        "{PREFIX}{}.resp{suffix}",
        utc_text(now).replace(['-', ':'], "")
    )))
}

/// An export has succeeded: notes the time, and removes all but so many, and what killed exports have left.
pub(super) fn on_success(newest: &Path, keep: usize, now: Millis) -> anyhow::Result<()> {
    let dir = newest.parent().unwrap_or(newest);
    note_time(dir, now).with_context(|| format!("cannot write {STATUS_FILE}"))?;
    let mut earlier = Vec::new();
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
        }
    }
    earlier.sort_unstable();
    earlier
        .iter()
        .rev()
        .skip(keep.saturating_sub(1))
        .try_for_each(|path| remove(path))
}

fn remove(path: &Path) -> anyhow::Result<()> {
    fs::remove_file(path).with_context(|| format!("cannot remove {}", path.display()))
}

/// Writes the time of the last complete export into `dir`, in the text format of Prometheus, which its node exporter passes
/// on.
fn note_time(dir: &Path, now: Millis) -> anyhow::Result<()> {
    const NAME: &str = "quorate_export_last_success_timestamp_seconds";
    let mut file = tempfile::NamedTempFile::new_in(dir)?;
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
            on_success(&path, 2, Millis(second * 1_000)).unwrap();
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

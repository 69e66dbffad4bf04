//! Where an export goes: a pipe, or a file that appears only when it is complete.

use std::fs::{self, File};
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use super::compression::{Compression, Packer, unpacked};
use super::format::FileFormat;
use super::input::head_of;

pub(in crate::cli::transfer) struct Destination {
    writer: BufWriter<Packer>,
    /// `None` for a pipe.
    partial: Option<PartialFile>,
}

/// `NAME.partial`, which is renamed when it is complete and otherwise removed.
struct PartialFile {
    path: PathBuf,
    name: PathBuf,
    is_renamed: bool,
}

impl Destination {
    pub(in crate::cli::transfer) fn create(
        path: &Path,
        compression: Option<Compression>,
    ) -> anyhow::Result<Self> {
        let is_pipe = fs::metadata(path)
            .is_ok_and(|it| it.file_type().is_fifo() || it.file_type().is_char_device());
        let (file, partial) = if is_standard_output(path) {
            (io::stdout().as_fd().try_clone_to_owned()?.into(), None)
        } else if is_pipe {
            (File::options().write(true).open(path)?, None)
        } else {
            let (file, partial) = PartialFile::create(path)?;
            (file, Some(partial))
        };
        ensure!(
            !file.is_terminal(),
            "it is a terminal: name a file, or add a pipe"
        );
        Ok(Self {
            writer: BufWriter::with_capacity(BUFFER_BYTES, Packer::new(file, compression)?),
            partial,
        })
    }

    pub(in crate::cli::transfer) fn finish(self) -> anyhow::Result<()> {
        let packer = self
            .writer
            .into_inner()
            .map_err(io::IntoInnerError::into_error)?;
        let file = packer.finish()?;
        let Some(mut partial) = self.partial else {
            return Ok(());
        };
        file.sync_all()?;
        fs::rename(&partial.path, &partial.name)?;
        partial.is_renamed = true;
        Ok(File::open(partial.name.with_file_name("."))?.sync_all()?)
    }
}

impl Write for Destination {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.writer.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

impl PartialFile {
    fn create(name: &Path) -> anyhow::Result<(File, Self)> {
        let is_special = |path: &Path| fs::symlink_metadata(path).is_ok_and(|it| !it.is_file());
        ensure!(!is_special(name), "it must be a regular file or a pipe");
        ensure!(
            !is_rdb(name)?,
            "it is an RDB file, which an export never replaces: choose another name"
        );
        let path = name.with_added_extension("partial");
        ensure!(!is_special(&path), "{} is in the way", path.display());
        // A killed export leaves its file behind, but not its lock.
        if let Ok(left) = File::open(&path) {
            left.try_lock().context("another export is writing it")?;
            fs::remove_file(&path)?;
        }
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?;
        file.try_lock().context("cannot lock it")?;
        let partial = Self {
            path,
            name: name.to_owned(),
            is_renamed: false,
        };
        Ok((file, partial))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if !self.is_renamed {
            drop(fs::remove_file(&self.path));
        }
    }
}

pub(in crate::cli::transfer) fn is_standard_output(path: &Path) -> bool {
    ["-", "/dev/stdout"]
        .iter()
        .any(|name| path == Path::new(name))
}

/// A file that cannot be opened could still be replaced, so that is an error.
fn is_rdb(path: &Path) -> anyhow::Result<bool> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        opened => opened.context("cannot check what it holds")?,
    };
    let format = || FileFormat::of(&head_of(&mut unpacked(file)?)?);
    Ok(format().is_ok_and(|format| format == FileFormat::Rdb))
}

const BUFFER_BYTES: usize = 64 << 10;

//! Files of keys: exports and RDB files, plain or compressed.

mod compression;
mod destination;
mod format;
mod input;
mod rdb;
mod resp;

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Seek, Write};
use std::os::fd::AsFd;
use std::path::Path;

use anyhow::{Context, ensure};

pub(super) use self::compression::Compression;
use self::compression::unpacked;
pub(super) use self::destination::{Destination, is_standard_output};
use self::format::FileFormat;
use self::input::{LOAD_IT, head_of};
pub(super) use self::rdb::read_payload;
pub(super) use self::resp::ExportWriter;
use super::key_copy::{SizeLimits, Visit};

/// A file that can be read twice: once to check it, and once to load it.
pub(super) struct SavedKeys(pub(super) File);

impl SavedKeys {
    /// `-` is standard input. What comes through a pipe is stored in a temporary file.
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        let mut file = if path == Path::new("-") {
            File::from(io::stdin().as_fd().try_clone_to_owned()?)
        } else {
            File::open(path)?
        };
        let found = file.metadata()?;
        ensure!(
            !found.is_dir(),
            "it is a directory: name the RDB file in it. For an append-only directory, {LOAD_IT}"
        );
        ensure!(!file.is_terminal(), "it is a terminal: pipe a file into it");
        if found.is_file() {
            return Ok(Self(file));
        }
        let head = head_of(&mut file)?;
        // An endless stream of something else would fill the disk.
        if Compression::of(&head).is_none() {
            FileFormat::of(&head)?;
        }
        let mut spool = || {
            let mut spooled = tempfile::tempfile()?;
            spooled.write_all(&head)?;
            io::copy(&mut file, &mut spooled).map(|_| spooled)
        };
        let spooled = spool().with_context(|| {
            let dir = std::env::temp_dir();
            format!("cannot store it in {} (TMPDIR) to check it", dir.display())
        })?;
        Ok(Self(spooled))
    }

    /// The database that is selected at the start of the stream of writes that follows this snapshot.
    pub(super) fn stream_database(&self) -> anyhow::Result<u32> {
        (&self.0).rewind()?;
        rdb::stream_database(&mut BufReader::new(&self.0))
    }

    /// Visits all keys, and holds one at a time. Only its end shows whether the file is whole.
    pub(super) fn read(&self, limits: SizeLimits, visit: &mut Visit<'_>) -> anyhow::Result<()> {
        (&self.0).rewind()?;
        read(&self.0, limits, visit)
    }
}

/// Reads a file as `quorate import` does, for the fuzz target.
#[cfg(any(debug_assertions, feature = "testing"))]
pub fn count_keys(file: &[u8], value_bytes_max: usize) -> anyhow::Result<usize> {
    let limits = SizeLimits::equal(value_bytes_max);
    let mut count = 0;
    read(file, limits, &mut |_| {
        count += 1;
        Ok(())
    })?;
    Ok(count)
}

fn read(file: impl Read, limits: SizeLimits, visit: &mut Visit<'_>) -> anyhow::Result<()> {
    let mut content = unpacked(file)?;
    let head = head_of(&mut content)?;
    let input: &mut dyn BufRead = &mut BufReader::new(head.as_slice().chain(content));
    match FileFormat::of(&head)? {
        FileFormat::Export => resp::read(input, limits, visit),
        FileFormat::Rdb => rdb::read(input, limits, visit),
    }
}

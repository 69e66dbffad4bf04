//! Reads the parts of a file and computes its checksum. Memory grows with the bytes that are there, not with the lengths
//! that they claim.

use std::fmt::Display;
use std::io::{self, BufRead, Read};

use anyhow::anyhow;

/// A file, and the checksum of what was read so far.
pub(super) struct CheckedInput<'a, C> {
    input: &'a mut dyn BufRead,
    pub(super) checksum: C,
}

pub(super) trait Checksum {
    fn add(&mut self, bytes: &[u8]);
}

impl<'a, C: Checksum> CheckedInput<'a, C> {
    pub(super) fn new(input: &'a mut dyn BufRead, checksum: C) -> Self {
        Self { input, checksum }
    }

    pub(super) fn array<const N: usize>(&mut self) -> anyhow::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.input.read_exact(&mut bytes).map_err(unreadable)?;
        self.checksum.add(&bytes);
        Ok(bytes)
    }

    pub(super) fn bytes(&mut self, count: u64) -> anyhow::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.pass(count, |part| bytes.extend_from_slice(part))?;
        Ok(bytes)
    }

    pub(super) fn skip(&mut self, count: u64) -> anyhow::Result<()> {
        self.pass(count, |_| {})
    }

    /// Reads a short line, with its end.
    pub(super) fn line(&mut self) -> anyhow::Result<Vec<u8>> {
        let mut line = Vec::new();
        let mut limited = self.input.take(LINE_BYTES_MAX);
        limited.read_until(b'\n', &mut line).map_err(unreadable)?;
        self.checksum.add(&line);
        Ok(line)
    }

    /// The beginning of what follows the end. To look for it also checks the end of a compressed file.
    pub(super) fn rest(&mut self) -> anyhow::Result<Vec<u8>> {
        head_of(&mut self.input)
    }

    fn pass(&mut self, mut count: u64, mut take: impl FnMut(&[u8])) -> anyhow::Result<()> {
        while count > 0 {
            let buffer = self.input.fill_buf().map_err(unreadable)?;
            let length = count.min(buffer.len() as u64) as usize;
            if length == 0 {
                return Err(damaged(ENDS_EARLY));
            }
            self.checksum.add(&buffer[..length]);
            take(&buffer[..length]);
            self.input.consume(length);
            count -= length as u64;
        }
        Ok(())
    }
}

/// Reads enough to tell formats apart.
pub(super) fn head_of(input: &mut impl Read) -> anyhow::Result<Vec<u8>> {
    let mut head = Vec::new();
    let read = input.take(HEAD_BYTES).read_to_end(&mut head);
    read.map_err(unreadable)?;
    Ok(head)
}

pub(super) fn damaged(why: impl Display) -> anyhow::Error {
    anyhow!("it is truncated or damaged: {why}")
}

/// Errors that do not come from the operating system are those of a decompressor.
fn unreadable(error: io::Error) -> anyhow::Error {
    if error.raw_os_error().is_some() {
        error.into()
    } else if error.kind() == io::ErrorKind::UnexpectedEof {
        damaged(ENDS_EARLY)
    } else {
        damaged(error)
    }
}

/// The way for whatever only Redis can read.
pub(super) const LOAD_IT: &str = "start a server with it, and import from redis://HOST:PORT";
/// Longer names are not read. A node takes 64 KiB, and names the keys that it refuses.
pub(super) const NAME_BYTES_MAX: usize = 1 << 20;
const ENDS_EARLY: &str = "it ends too early";
const HEAD_BYTES: u64 = 512;
/// Enough for any length.
const LINE_BYTES_MAX: u64 = 32;

//! A file in memory that a process writes for the one that takes over from it.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use super::disk::LongFile;
use super::listeners::MovedConnection;

/// One process's end. The writer drops it when it is done.
#[derive(Debug)]
pub struct HandedFile {
    /// The content.
    pub file: File,
    /// Carries nothing, and ends with the writer.
    until_written: UnixStream,
}

impl HandedFile {
    /// The writer's end. The reader's travels among the connections of clients.
    pub fn offer(connections: &mut Vec<MovedConnection>) -> io::Result<Self> {
        let file = in_memory()?;
        let (until_written, other) = UnixStream::pair()?;
        for (socket, state) in [(file.try_clone()?.into(), FILE), (other.into(), END)] {
            connections.insert(
                0,
                MovedConnection {
                    socket,
                    state: state.to_vec(),
                },
            );
        }
        Ok(Self {
            file,
            until_written,
        })
    }

    /// Takes the reader's end out of what the other process has sent.
    pub fn accept(connections: &mut Vec<MovedConnection>, wait_max: Duration) -> Option<Self> {
        let [file, end] = [FILE, END].map(|state| {
            connections
                .extract_if(.., |connection| connection.state == state)
                .next()
        });
        let until_written = UnixStream::from(end?.socket);
        until_written.set_read_timeout(Some(wait_max)).ok()?;
        Some(Self {
            file: file?.socket.into(),
            until_written,
        })
    }

    /// Waits for the writer. If that takes too long, the file is just shorter.
    pub(super) fn wait(mut self) -> Box<dyn LongFile> {
        let _timed_out = self.until_written.read_to_end(&mut Vec::new());
        Box::new(self)
    }
}

impl LongFile for HandedFile {
    fn bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_part(&self, offset: u64, part: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(part, offset)
    }

    #[cfg(target_os = "linux")]
    fn release(&self, offset: u64, bytes: u64) {
        use rustix::fs::{FallocateFlags, fallocate};
        // Otherwise it is freed with the file.
        let _freed = fallocate(
            &self.file,
            FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
            offset,
            bytes,
        );
    }
}

#[cfg(target_os = "linux")]
fn in_memory() -> io::Result<File> {
    Ok(rustix::fs::memfd_create("quorate-image", rustix::fs::MemfdFlags::CLOEXEC)?.into())
}

#[cfg(not(target_os = "linux"))]
fn in_memory() -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

const FILE: &[u8] = b"\0image";
const END: &[u8] = b"\0written";

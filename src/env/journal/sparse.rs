//! Reading preallocated files, of which most was never written.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

/// Reads a file without the zeros at its end: logs are preallocated.
pub(super) fn read_used(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let mut used = Vec::new();
    let mut zeros = 0;
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let read = file.read(&mut chunk)?;
        let bytes = &chunk[..read];
        if read == 0 {
            return Ok(used);
        }
        match bytes.iter().rposition(|&byte| byte != 0) {
            Some(last) => {
                used.resize(used.len() + zeros, 0);
                used.extend_from_slice(&bytes[..=last]);
                zeros = read - last - 1;
            }
            None => zeros += read + skip_hole(&mut file)?,
        }
    }
}

/// Skips the part of a file that was never written, and returns its length. Reading it would delay a restart.
fn skip_hole(file: &mut File) -> io::Result<usize> {
    let from = file.stream_position()?;
    // Other errors: the file system does not know.
    #[cfg(target_os = "linux")]
    if rustix::fs::seek(&*file, rustix::fs::SeekFrom::Data(from)) == Err(rustix::io::Errno::NXIO) {
        file.seek(SeekFrom::End(0))?;
    }
    let skipped = file.stream_position()? - from;
    Ok(usize::try_from(skipped).unwrap_or(usize::MAX))
}

const CHUNK_BYTES: usize = 256 * 1024;

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn holes_in_a_file_are_skipped_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.jnl");
        let mut file = File::create(&path).unwrap();
        let read = || read_used(&path).unwrap();
        file.write_all(b"one").unwrap();
        file.set_len(64 * 1024 * 1024).unwrap();
        assert_eq!(read(), b"one");
        let at = 8 * 1024 * 1024 + 5;
        file.seek(SeekFrom::Start(at)).unwrap();
        file.write_all(b"two").unwrap();
        let used = read();
        assert_eq!(used.len() as u64, at + 3);
        assert_eq!(
            (&used[..3], &used[used.len() - 3..]),
            (&b"one"[..], &b"two"[..])
        );
        assert!(used[3..used.len() - 3].iter().all(|&byte| byte == 0));
        file.set_len(0).unwrap();
        assert!(read().is_empty());
    }
}

//! What only some machines allow, and how a test says that it was skipped.

use std::io::Write;
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::program::built_program;

/// Reports that a test cannot run here, and why. It is printed directly to the terminal, because the harness hides
/// the output of tests that pass, and again by `tests/skipped` at the end of `cargo test`.
pub fn skipped(name: &str, why: &str) {
    let noted = format!("{} {name}: {why}\n", parent_id());
    let shown = format!("SKIPPED: {name}: {why}\n");
    let file = Path::new(built_program()).with_file_name("../tmp/skipped");
    let options = std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(file);
    options
        .and_then(|mut file| file.write_all(noted.as_bytes()))
        .unwrap();
    // The harness captures only output through Rust's own handles.
    if let Ok(mut terminal) = std::fs::OpenOptions::new()
        .write(true)
        .open("/proc/self/fd/2")
    {
        drop(terminal.write_all(shown.as_bytes()));
    }
}

/// The path of libfaketime, if it is installed.
pub fn faketime_library() -> Option<String> {
    let found = Command::new("sh")
        .args([
            "-c",
            "ls /usr/lib/*/faketime/libfaketime.so.1 2>/dev/null | head -1",
        ])
        .output()
        .ok()?;
    let path = String::from_utf8(found.stdout).ok()?.trim().to_owned();
    (!path.is_empty()).then_some(path)
}

/// Removes what libfaketime leaves behind if its process is killed. There is nothing if it was not loaded.
pub fn remove_faketime_files(pid: u32) {
    for name in ["faketime_shm", "sem.faketime_sem"] {
        drop(std::fs::remove_file(format!("/dev/shm/{name}_{pid}")));
    }
}

/// A file system that is mounted for a test, and unmounted when dropped, also on a panic.
pub struct Mounted(pub PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        let done = Command::new("umount").arg("-l").arg(&self.0).status();
        drop(done);
    }
}

//! Runs the program under test.

use std::ffi::OsString;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::LazyLock;

use crate::wait::{PATIENCE, eventually};

/// The path of the program that was built with the tests.
pub fn built_program() -> &'static str {
    // Without cargo, it is found from the test program, which is some directories below it.
    static PATH: LazyLock<String> = LazyLock::new(|| {
        std::env::var("CARGO_BIN_EXE_quorate").unwrap_or_else(|_unset| {
            let tests = std::env::current_exe().unwrap();
            let mut paths = tests.ancestors().map(|dir| dir.join("quorate"));
            let path = paths.find(|path| path.is_file());
            let path = path.expect("the program is built with the tests");
            path.to_str().unwrap().to_owned()
        })
    });
    &PATH
}

/// The environment variable with another program to test, for example a release build.
pub const OTHER: &str = "QUORATE_TEST_PROGRAM";

/// The environment variable with a program of the previous version, for tests of upgrades.
pub const PREVIOUS: &str = "QUORATE_PREVIOUS_PROGRAM";

pub fn quorate(args: &[&str]) -> Output {
    program().args(args).output().unwrap()
}

pub fn program() -> Command {
    without_settings(std::env::var_os(OTHER).unwrap_or_else(|| built_program().into()))
}

/// The program without the environment variables of the tests: it would read them as settings.
pub(crate) fn without_settings(program: OsString) -> Command {
    let mut command = Command::new(program);
    let names = std::env::vars_os().map(|(name, _)| name);
    names
        .filter(|name| name.to_string_lossy().starts_with("QUORATE_"))
        .for_each(|name| _ = command.env_remove(name));
    command
}

/// The JSON output of a command. `None`: it failed.
pub fn json(args: &[&str]) -> Option<serde_json::Value> {
    serde_json::from_slice(&quorate(args).stdout).ok()
}

pub fn signal(pid: u32, which: &str) {
    Command::new("kill")
        .args([which, &pid.to_string()])
        .status()
        .unwrap();
}

/// Sends `SIGSTOP`, and waits until it has taken effect: the process runs on until its main thread gets a processor.
pub fn suspend(pid: u32) {
    signal(pid, "-STOP");
    eventually("it is suspended", PATIENCE, || {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
        stat.is_ok_and(|stat| stat.contains(") T "))
    });
}

/// Creates a certificate authority and certificates in a directory, with the program itself.
pub fn certificates(dir: &Path, cluster: &str, nodes: &[&str]) {
    let dir = dir.to_str().unwrap();
    assert!(
        quorate(&["certs", "init", "--dir", dir, "--cluster", cluster])
            .status
            .success()
    );
    for node in nodes {
        let issued = quorate(&["certs", "issue", "--dir", dir, "--node", node]);
        assert!(
            issued.status.success(),
            "{}",
            String::from_utf8_lossy(&issued.stderr)
        );
    }
}

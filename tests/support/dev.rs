//! A `quorate dev` whose output and exit a test looks at.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use tempfile::TempDir;

use crate::{free_ports, program, signal};

/// A running `quorate dev`, started in its own temporary directory.
pub struct Dev {
    pub child: Child,
    pub dir: TempDir,
}

impl Dev {
    pub fn command(within: &Path, ports: u16, more: &[&str]) -> Command {
        let mut command = program();
        command.args(["dev", "--nodes", "2", "--resp-port", &ports.to_string()]);
        command.args(more).current_dir(within);
        command
    }

    pub fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let errors = fs::File::create(dir.path().join("errors")).unwrap();
        let mut child = Self::command(dir.path(), free_ports(3), &[])
            .stdout(Stdio::piped())
            .stderr(errors)
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let is_ready = lines.any(|line| line.unwrap() == "ready");
        let dev = Self { child, dir };
        assert!(is_ready, "{}", dev.errors());
        dev
    }

    pub fn errors(&self) -> String {
        fs::read_to_string(self.dir.path().join("errors")).unwrap()
    }

    /// The entry of a node in `cluster.json`.
    pub fn node(&self, number: usize) -> serde_json::Value {
        let text = fs::read_to_string(self.dir.path().join("quorate-dev/cluster.json")).unwrap();
        let file: serde_json::Value = serde_json::from_str(&text).unwrap();
        file["nodes"][number].clone()
    }

    pub fn pid(&self, number: usize) -> u32 {
        u32::try_from(self.node(number)["pid"].as_u64().unwrap()).unwrap()
    }

    /// Runs another command in the same directory.
    pub fn ask(&self, args: &[&str]) -> Output {
        let mut command = program();
        command.args(args).current_dir(self.dir.path());
        command.output().unwrap()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        if self.child.try_wait().unwrap().is_none() {
            signal(self.child.id(), "-TERM");
            self.child.wait().unwrap();
        }
    }
}

//! A real Redis or Valkey, as a source or a control.

use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::{PATIENCE, eventually, free_ports};

/// A local Redis server, killed when dropped.
pub struct Redis {
    pub process: Child,
    /// Its working directory, removed when dropped.
    _dir: TempDir,
    pub address: String,
}

impl Redis {
    /// `None`: it is not installed.
    pub fn start() -> Option<Self> {
        Self::start_with(&[])
    }

    /// Starts it with additional arguments.
    pub fn start_with(args: &[&str]) -> Option<Self> {
        Self::run("redis-server", args)
    }

    /// Starts Valkey, if `tests/clients/install` has found it.
    pub fn valkey(args: &[&str]) -> Option<Self> {
        Self::installed("valkey/bin/valkey-server", args)
    }

    /// Starts a server that `tests/clients/install` has put at this path.
    pub fn installed(program: &str, args: &[&str]) -> Option<Self> {
        let root = crate::root().display();
        Self::run(&format!("{root}/target/clients/{program}"), args)
    }

    pub fn run(program: &str, args: &[&str]) -> Option<Self> {
        let port = free_ports(1);
        let dir = TempDir::new().expect("a directory");
        // A Sentinel does not start without a file.
        let config = dir.path().join("redis.conf");
        std::fs::write(&config, "").unwrap();
        let process = Command::new(program)
            .arg(config)
            .args(["--port", &port.to_string(), "--bind", "127.0.0.1"])
            .args(["--save", "", "--appendonly", "no"])
            .args(args)
            .arg("--dir")
            .arg(dir.path())
            .stdout(Stdio::null())
            .spawn()
            .ok()?;
        let redis = Self {
            process,
            _dir: dir,
            address: format!("127.0.0.1:{port}"),
        };
        eventually("redis-server answers", PATIENCE, || {
            TcpStream::connect(&redis.address).is_ok()
        });
        Some(redis)
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

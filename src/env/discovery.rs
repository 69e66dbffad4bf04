//! Asks the platform which nodes exist.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use tokio::net::lookup_host;

use super::tasks::Tasks;
use quorate_core::text::{HostPort, QUIC_PORT, read_text};

/// A list of all running nodes with data, kept by something outside the ring.
#[async_trait]
pub trait Discovery: Debug + Send + Sync {
    /// The peer addresses of the running nodes with data: all of them, or an error.
    async fn list(&self, tasks: &Tasks) -> io::Result<BTreeSet<SocketAddr>>;
}

/// The addresses of some names, and those in a file.
#[derive(Debug)]
pub struct SystemDiscovery {
    /// As `host:port`.
    pub names: Vec<String>,
    /// A file with one name or address per line, and perhaps comments.
    pub file: Option<PathBuf>,
}

#[async_trait]
impl Discovery for SystemDiscovery {
    async fn list(&self, tasks: &Tasks) -> io::Result<BTreeSet<SocketAddr>> {
        let mut names = self.names.clone();
        if let Some(file) = self.file.clone() {
            let listed = tasks.offload(move || read_discovery_file(&file)).await;
            names.extend(
                listed
                    .map_err(io::Error::other)??
                    .iter()
                    .map(HostPort::to_string),
            );
        }
        let mut all = BTreeSet::new();
        for name in names {
            all.extend(lookup_host(name).await?);
        }
        Ok(all)
    }
}

/// Reads a list of nodes, without looking up their names.
pub fn read_discovery_file(path: &Path) -> io::Result<Vec<HostPort>> {
    let text = read_text(File::open(path)?, FILE_BYTES_MAX).map_err(io::Error::other)?;
    let lines = text
        .lines()
        .map(|line| line.split('#').next().unwrap_or_default().trim());
    lines
        .zip(1..)
        .filter(|(line, _)| !line.is_empty())
        .map(|(line, number)| {
            HostPort::parse(line, QUIC_PORT).map_err(|why| {
                io::Error::other(format!(
                    "line {number} of discovery_file is not an address: {why}"
                ))
            })
        })
        .collect()
}

const FILE_BYTES_MAX: u64 = 1024 * 1024;

//! Asks the platform which nodes exist.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs::File;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use tokio::net::lookup_host;

use super::tasks::Tasks;

/// A list of all running nodes with data, kept by something outside the ring.
#[async_trait]
pub trait Discovery: Debug + Send + Sync {
    /// Their addresses for peers: all of them, or an error.
    async fn list(&self, tasks: &Tasks) -> io::Result<BTreeSet<SocketAddr>>;
}

/// The addresses of some names, and those in a file.
#[derive(Debug)]
pub struct SystemDiscovery {
    /// As `host:port`.
    pub names: Vec<String>,
    /// It has one `address:port` per line, and perhaps comments.
    pub file: Option<PathBuf>,
}

#[async_trait]
impl Discovery for SystemDiscovery {
    async fn list(&self, tasks: &Tasks) -> io::Result<BTreeSet<SocketAddr>> {
        let mut all = BTreeSet::new();
        for name in &self.names {
            all.extend(lookup_host(name).await?);
        }
        if let Some(file) = self.file.clone() {
            all.extend(
                tasks
                    .offload(move || read(&file))
                    .await
                    .map_err(io::Error::other)??,
            );
        }
        Ok(all)
    }
}

fn read(path: &Path) -> io::Result<Vec<SocketAddr>> {
    let text = io::read_to_string(File::open(path)?.take(FILE_BYTES_MAX + 1))?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("discovery_file is longer than 1 MiB"));
    }
    let lines = text
        .trim_start_matches('\u{feff}')
        .lines()
        .map(|line| line.split('#').next().unwrap_or_default().trim());
    lines
        .zip(1..)
        .filter(|(line, _)| !line.is_empty())
        .map(|(line, number)| {
            line.parse().map_err(|_malformed| {
                io::Error::other(format!(
                    "line {number} of discovery_file is not address:port"
                ))
            })
        })
        .collect()
}

const FILE_BYTES_MAX: u64 = 1024 * 1024;

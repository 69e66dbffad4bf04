//! TLS for `rediss://` targets.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::cli::redis::tls;
use quorate_core::text::HostPort;

/// Shakes hands with the server at `address`. The authorities are read once: a run has one `--ca-file`.
pub(super) async fn secure(
    stream: TcpStream,
    address: &HostPort,
    ca_file: Option<&Path>,
) -> io::Result<TlsStream<TcpStream>> {
    static CONFIG: OnceLock<Result<Arc<ClientConfig>, String>> = OnceLock::new();
    let config = CONFIG.get_or_init(|| config(ca_file)).clone();
    let connector = TlsConnector::from(config.map_err(io::Error::other)?);
    let name = ServerName::try_from(address.host.clone()).map_err(io::Error::other)?;
    connector
        .connect(name, stream)
        .await
        .map_err(tls::explained)
}

fn config(ca_file: Option<&Path>) -> Result<Arc<ClientConfig>, String> {
    let read = |file: &Path| {
        std::fs::read(file).map_err(|error| format!("cannot read {}: {error}", file.display()))
    };
    let authority = ca_file.map(read).transpose()?;
    tls::config(authority.as_deref()).map_err(|error| error.to_string())
}

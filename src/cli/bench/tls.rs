//! TLS for `rediss://` targets.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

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
    connector.connect(name, stream).await.map_err(|error| {
        if error.to_string().contains("UnknownIssuer") {
            io::Error::other("its certificate is signed by an authority that is not known here: name that with --ca-file")
        } else {
            error
        }
    })
}

fn config(ca_file: Option<&Path>) -> Result<Arc<ClientConfig>, String> {
    let authorities = match ca_file {
        Some(file) => CertificateDer::pem_file_iter(file)
            .and_then(Iterator::collect)
            .map_err(|error| format!("cannot read {}: {error}", file.display()))?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities);
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?;
    Ok(Arc::new(
        builder.with_root_certificates(roots).with_no_client_auth(),
    ))
}

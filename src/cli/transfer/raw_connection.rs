//! A connection to a server as a stream of bytes. The client library hands out only whole replies, and a primary sends its
//! replicas a snapshot of any length.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use redis::ConnectionAddr;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

/// TCP, TLS or a Unix socket.
pub(super) trait RawConnection: Read + Write {}

impl<T: Read + Write> RawConnection for T {}

/// `authority`: PEM, in place of the system's. `wait_max` limits the connecting and each write, and `read_max` each read.
pub(super) fn open(
    address: &ConnectionAddr,
    authority: Option<&str>,
    wait_max: Duration,
    read_max: Duration,
) -> anyhow::Result<Box<dyn RawConnection>> {
    Ok(match address {
        ConnectionAddr::Tcp(host, port) => {
            let stream = tcp(host, *port, wait_max)?;
            stream.set_read_timeout(Some(read_max))?;
            Box::new(stream)
        }
        ConnectionAddr::TcpTls { host, port, .. } => {
            let mut stream = tcp(host, *port, wait_max)?;
            let mut tls =
                ClientConnection::new(tls_config(authority)?, ServerName::try_from(host.clone())?)?;
            tls.complete_io(&mut stream)?;
            stream.set_read_timeout(Some(read_max))?;
            Box::new(StreamOwned::new(tls, stream))
        }
        ConnectionAddr::Unix(path) => {
            let stream = UnixStream::connect(path)?;
            stream.set_read_timeout(Some(read_max))?;
            stream.set_write_timeout(Some(wait_max))?;
            Box::new(stream)
        }
        _ => bail!("this kind of address is not supported"),
    })
}

fn tcp(host: &str, port: u16, wait_max: Duration) -> io::Result<TcpStream> {
    let mut connected = Err(io::Error::other("its name has no address"));
    for address in (host, port).to_socket_addrs()? {
        connected = connected.or_else(|_earlier| TcpStream::connect_timeout(&address, wait_max));
    }
    let stream = connected?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(wait_max))?;
    stream.set_write_timeout(Some(wait_max))?;
    Ok(stream)
}

fn tls_config(authority: Option<&str>) -> anyhow::Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match authority {
        Some(pem) => CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>()?,
        None => rustls_native_certs::load_native_certs().certs,
    });
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(Arc::new(
        builder.with_root_certificates(roots).with_no_client_auth(),
    ))
}

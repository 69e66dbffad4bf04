//! A blocking connection to a server.

use std::io::{self, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

use super::tls;
use super::url::ServerAddress;
use quorate_core::resp::{Reply, ReplyError, read_reply};
use quorate_core::text::HostPort;

/// TCP, TLS or a Unix socket.
pub(in crate::cli) trait RawConnection: Read + Write + Send {}

impl<T: Read + Write + Send> RawConnection for T {}

/// An open connection. A replica reads its bytes, because a snapshot may have any length.
pub(in crate::cli) struct ServerConnection(pub(in crate::cli) BufReader<Box<dyn RawConnection>>);

impl ServerConnection {
    /// `authority`: PEM, in place of the system's. `connect_max` limits the connecting, and `read_max` each read. A write may take
    /// the longer of the two.
    pub(in crate::cli) fn open(
        address: &ServerAddress,
        authority: Option<&str>,
        connect_max: Duration,
        read_max: Duration,
    ) -> io::Result<Self> {
        let write_max = Some(connect_max.max(read_max));
        let stream: Box<dyn RawConnection> = match address {
            ServerAddress::Tcp { at, has_tls } => {
                let mut stream = tcp(at, connect_max)?;
                let session = has_tls
                    .then(|| shake_hands(&mut stream, at, authority))
                    .transpose()?;
                stream.set_read_timeout(Some(read_max))?;
                stream.set_write_timeout(write_max)?;
                match session {
                    Some(session) => Box::new(StreamOwned::new(session, stream)),
                    None => Box::new(stream),
                }
            }
            ServerAddress::Unix(path) => {
                let stream = UnixStream::connect(path)?;
                stream.set_read_timeout(Some(read_max))?;
                stream.set_write_timeout(write_max)?;
                Box::new(stream)
            }
        };
        Ok(Self(BufReader::with_capacity(BUFFER_BYTES, stream)))
    }

    /// Sends encoded commands.
    pub(in crate::cli) fn send(&mut self, commands: &[u8]) -> io::Result<()> {
        self.0.get_mut().write_all(commands)?;
        self.0.get_mut().flush()
    }

    pub(in crate::cli) fn receive(&mut self) -> io::Result<Reply> {
        read_reply(&mut self.0).map_err(|error| {
            let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
            io::Error::other(match error.kind() {
                _ if cause == Some(&ReplyError::Kind(TLS_ALERT)) => "it answers with TLS: for a node, name its authority with --ca-file; or write rediss://",
                io::ErrorKind::UnexpectedEof => "it has closed the connection",
                io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => "it has not replied in time",
                _ => return error,
            })
        })
    }
}

fn shake_hands(
    stream: &mut TcpStream,
    at: &HostPort,
    authority: Option<&str>,
) -> io::Result<ClientConnection> {
    let name = ServerName::try_from(at.host.clone()).map_err(io::Error::other)?;
    let config = tls::config(authority.map(str::as_bytes))?;
    let mut session = ClientConnection::new(config, name).map_err(io::Error::other)?;
    session.complete_io(stream).map_err(tls::explained)?;
    Ok(session)
}

fn tcp(at: &HostPort, wait_max: Duration) -> io::Result<TcpStream> {
    let mut connected = Err(io::Error::other("its name has no address"));
    for address in (at.host.as_str(), at.port).to_socket_addrs()? {
        connected = connected.or_else(|_earlier| TcpStream::connect_timeout(&address, wait_max));
    }
    let stream = connected?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(wait_max))?;
    stream.set_write_timeout(Some(wait_max))?;
    Ok(stream)
}

const BUFFER_BYTES: usize = 256 << 10;
/// The first byte of a TLS alert.
const TLS_ALERT: char = '\x15';

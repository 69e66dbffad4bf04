//! A connection to a server, and the reasons why it fails.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

use super::args::Target;
use super::plan::Password;
use super::scanner::Malformed;
use crate::client::{Certificates, Client, ConnectError};

/// Why a connection could not be opened, or was lost.
#[derive(Debug, Error)]
pub(super) enum Loss {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("the server closed the connection")]
    Closed,
    #[error("no reply for {} s", .0.as_secs())]
    Silent(Duration),
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("the server requires a password; set {PASSWORD_VARIABLE}")]
    PasswordNeeded,
    #[error("the server refused the password of {PASSWORD_VARIABLE}: {0}")]
    PasswordRefused(String),
    #[error(transparent)]
    Native(#[from] ConnectError),
}

impl Loss {
    /// A short stable name for the counters.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Io(error) => match error.kind() {
                io::ErrorKind::ConnectionRefused => "refused",
                io::ErrorKind::ConnectionReset => "reset",
                io::ErrorKind::BrokenPipe => "closed",
                io::ErrorKind::NotFound => "not_found",
                _ => "io",
            },
            Self::Native(_) => "native",
            Self::Closed => "closed",
            Self::Silent(_) => "timeout",
            Self::Malformed(_) => "protocol",
            Self::PasswordNeeded | Self::PasswordRefused(_) => "password",
        }
    }
}

/// What requests are sent through.
#[derive(Debug)]
pub(super) enum Channel {
    Resp(Socket),
    Native(Client),
}

impl Channel {
    /// Opens a socket, or shares the native client of this thread.
    pub(super) async fn open(
        target: &Target,
        password: Option<&Password>,
        client: &OnceCell<Client>,
    ) -> Result<Self, Loss> {
        let Target::Native { seed, certs, name } = target else {
            return Socket::open(target, password).await.map(Self::Resp);
        };
        let connect = || async {
            Client::builder(Certificates::read(certs, name)?)
                .seed(seed)
                .in_flight_max(usize::MAX)
                .connect()
                .await
        };
        Ok(Self::Native(client.get_or_try_init(connect).await?.clone()))
    }
}

/// An open connection.
#[derive(Debug)]
pub(super) enum Socket {
    Tcp(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
    Unix(UnixStream),
}

impl Socket {
    /// Connects, and authenticates if there is a password.
    pub(super) async fn open(target: &Target, password: Option<&Password>) -> Result<Self, Loss> {
        let opened = async {
            let mut socket = Self::connect(target).await?;
            if let Some(Password(password)) = password {
                let reply = socket.call(&[b"AUTH", password.as_bytes()]).await?;
                if let Some(problem) = reply.strip_prefix('-') {
                    return Err(Loss::PasswordRefused(problem.to_owned()));
                }
            }
            Ok(socket)
        };
        in_time(opened).await
    }

    /// Checks that a RESP server replies and accepts the password.
    pub(super) async fn probe(target: &Target, password: Option<&Password>) -> Result<(), Loss> {
        let Channel::Resp(mut socket) = Channel::open(target, password, &OnceCell::new()).await?
        else {
            return Ok(());
        };
        let reply = in_time(socket.call(&[b"PING"])).await?;
        if reply.starts_with("-NOAUTH") {
            return Err(Loss::PasswordNeeded);
        }
        // An error reply is enough here: the run shows whether requests succeed.
        if reply.starts_with(['+', '-']) {
            Ok(())
        } else {
            Err(Malformed.into())
        }
    }

    /// How many keys the server holds, if it supports `DBSIZE`.
    pub(super) async fn keys_held(
        target: &Target,
        password: Option<&Password>,
    ) -> Result<Option<u64>, Loss> {
        let mut socket = Self::open(target, password).await?;
        let reply = in_time(socket.call(&[b"DBSIZE"])).await?;
        Ok(reply.strip_prefix(':').and_then(|held| held.parse().ok()))
    }

    pub(super) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Tls(stream) => {
                // What did not fit into the socket is still in the buffer of TLS.
                let _is_flushed = Pin::new(&mut *stream).poll_flush(context)?;
                Pin::new(stream).poll_read(context, buffer)
            }
            Self::Unix(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }

    pub(super) fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self {
            Self::Tcp(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Unix(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    async fn connect(target: &Target) -> Result<Self, Loss> {
        match target {
            Target::Tcp(address) => {
                let stream = TcpStream::connect(address.as_str()).await?;
                stream.set_nodelay(true)?;
                Ok(Self::Tcp(stream))
            }
            Target::Tls { address, ca_file } => {
                let stream = TcpStream::connect(address.to_string()).await?;
                stream.set_nodelay(true)?;
                let stream = super::tls::secure(stream, address, ca_file.as_deref()).await?;
                Ok(Self::Tls(Box::new(stream)))
            }
            Target::Native { .. } => Err(io::Error::from(io::ErrorKind::Unsupported).into()),
            Target::Unix(path) => Ok(Self::Unix(UnixStream::connect(path).await?)),
        }
    }

    /// Sends one command and reads its reply, which must be one line.
    async fn call(&mut self, words: &[&[u8]]) -> Result<String, Loss> {
        let mut request = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            request.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            request.extend_from_slice(word);
            request.extend_from_slice(b"\r\n");
        }
        match self {
            Self::Tcp(stream) => call(stream, &request).await,
            Self::Tls(stream) => call(stream, &request).await,
            Self::Unix(stream) => call(stream, &request).await,
        }
    }
}

async fn in_time<T>(answer: impl Future<Output = Result<T, Loss>>) -> Result<T, Loss> {
    let late = |_elapsed| Err(Loss::Silent(OPEN_MAX));
    timeout(OPEN_MAX, answer).await.unwrap_or_else(late)
}

async fn call(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    request: &[u8],
) -> Result<String, Loss> {
    stream.write_all(request).await?;
    let mut line = Vec::new();
    while !line.ends_with(b"\r\n") {
        if line.len() > LINE_BYTES_MAX {
            return Err(Malformed.into());
        }
        match stream.read_u8().await {
            Ok(byte) => line.push(byte),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(Loss::Closed),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(String::from_utf8_lossy(line.trim_ascii_end()).into_owned())
}

/// The environment variable with the password. Process lists would show an argument.
pub(super) const PASSWORD_VARIABLE: &str = "QUORATE_BENCH_PASSWORD";

/// A connection counts as lost if a reply is due and nothing arrives for this long. It is well above the
/// timeouts of servers, so that their own errors are seen.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(10);

/// A running server accepts in milliseconds. One lost SYN packet costs a second, two cost three.
const OPEN_MAX: Duration = Duration::from_secs(4);

const LINE_BYTES_MAX: usize = 4096;

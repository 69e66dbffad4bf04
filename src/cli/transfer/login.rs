//! The address of Redis or of a node, and how to log in there. No message contains its URL, which may hold a password.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use redis::{
    Client, ConnectionAddr, ConnectionInfo, IntoConnectionInfo, ProtocolVersion,
    RedisConnectionInfo, TlsCertificates,
};

use super::key_copy::encoded;
use super::raw_connection::{self, RawConnection};
use crate::cli::node_name::{ClientAddress, NodeName};
use quorate_core::text::{HostPort, read_text};
use quorate_front::resp_server::{Password, PasswordError};

/// How to reach the cluster.
#[derive(Debug, Args)]
pub(super) struct NodeAccess {
    #[command(flatten)]
    name: NodeName,
    /// A file with the node's password.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// The user of the node, if that is not `default`.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The authority of the node's TLS certificate, PEM. Default: those of the system.
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
}

impl NodeAccess {
    pub(super) fn login(&self) -> anyhow::Result<ServerLogin> {
        let url = match self.name.client_address()? {
            ClientAddress::Url(url) => url,
            ClientAddress::Tcp { address, has_tls } if has_tls || self.ca_file.is_some() => {
                format!("rediss://{address}")
            }
            ClientAddress::Tcp { address, .. } => format!("redis://{address}"),
            ClientAddress::Unix(path) => format!("unix://{}", std::path::absolute(path)?.display()),
        };
        let mut login =
            ServerLogin::new(&url, self.password_file.as_deref(), self.ca_file.as_deref())?;
        if let Some(user) = &self.user {
            let settings = login.info.redis_settings().clone().set_username(user);
            login.info = login.info.set_redis_settings(settings);
        }
        ensure!(
            login.database.is_none(),
            "--node cannot name a database: each key stays in its own"
        );
        Ok(login)
    }
}

/// The address of a server, with the credentials.
#[derive(Clone)]
pub(super) struct ServerLogin {
    info: ConnectionInfo,
    authority: Option<String>,
    /// The database that the URL names.
    pub(super) database: Option<u32>,
    /// Whether a server that does not answer is given up soon.
    is_impatient: bool,
}

impl ServerLogin {
    pub(super) fn new(
        url: &str,
        password_file: Option<&Path>,
        ca_file: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let url = redis::parse_redis_url(url).filter(|url| url.fragment().is_none());
        let url = url.context(INVALID_URL)?;
        let in_query = url.query_pairs().find(|(name, _)| name == "db");
        let in_query = in_query.and_then(|(_, number)| number.parse().ok());
        let database = url.path().trim_matches('/').parse().ok().or(in_query);
        let info = url.into_connection_info().ok().context(INVALID_URL)?;
        let mut settings = info
            .redis_settings()
            .clone()
            .set_protocol(ProtocolVersion::RESP2)
            .set_db(0);
        if let Some(file) = password_file {
            settings = settings.set_password(password_in(file)?);
        }
        let has_tls = matches!(info.addr(), ConnectionAddr::TcpTls { .. });
        ensure!(
            has_tls || ca_file.is_none(),
            "a CA file needs an address that begins with rediss://"
        );
        Ok(Self {
            info: info.set_redis_settings(settings),
            authority: ca_file.map(text_of).transpose()?,
            database,
            is_impatient: false,
        })
    }

    /// A login to the same server without credentials; `None` if this login has no password.
    pub(super) fn anonymous(&self) -> Option<Self> {
        self.info.redis_settings().password()?;
        let settings = RedisConnectionInfo::default().set_protocol(ProtocolVersion::RESP2);
        Some(Self {
            info: self.info.clone().set_redis_settings(settings),
            ..self.clone()
        })
    }

    /// The login for a server that this one has named. An empty host is the same host.
    pub(super) fn at(&self, other: &HostPort) -> anyhow::Result<Self> {
        let mut address = self.info.addr().clone();
        let (ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. }) =
            &mut address
        else {
            bail!("a Redis Cluster or a Sentinel must be read over TCP");
        };
        if !other.host.is_empty() {
            host.clone_from(&other.host);
        }
        *port = other.port;
        Ok(Self {
            info: self.info.clone().set_addr(address),
            ..self.clone()
        })
    }

    /// A login with the credentials of this one and the address of another.
    pub(super) fn beside(&self, other: &Self) -> Self {
        Self {
            info: self.info.clone().set_addr(other.info.addr().clone()),
            ..self.clone()
        }
    }

    /// The login for questions that are short, and are asked again or of another server.
    pub(super) fn impatient(&self) -> Self {
        Self {
            is_impatient: true,
            ..self.clone()
        }
    }

    /// The address, for messages.
    pub(super) fn name(&self) -> String {
        self.info.addr().to_string()
    }

    /// The `AUTH` command, if there is a password.
    pub(super) fn auth(&self) -> Option<Vec<u8>> {
        let settings = self.info.redis_settings();
        let words = ["AUTH"]
            .into_iter()
            .chain(settings.username())
            .chain([settings.password()?]);
        Some(encoded(&Vec::from_iter(words.map(str::as_bytes))))
    }

    /// Opens a connection for bytes that are no replies. A read fails with a timeout after `read_max`.
    pub(super) fn connect_raw(&self, read_max: Duration) -> anyhow::Result<Box<dyn RawConnection>> {
        raw_connection::open(
            self.info.addr(),
            self.authority.as_deref(),
            CONNECT_TIMEOUT,
            read_max,
        )
        .with_context(|| format!("cannot connect to {}", self.name()))
    }

    pub(super) fn connect(&self) -> anyhow::Result<redis::Connection> {
        self.open().map_err(|error| {
            let has_tls = matches!(self.info.addr(), ConnectionAddr::TcpTls { .. });
            let is_unanswered = error.is_timeout()
                || (error.is_connection_dropped() && !error.is_connection_refusal())
                || error.to_string().contains("corrupt message");
            let why = if has_tls && is_unanswered {
                format!("it does not answer with TLS, so try redis:// ({error})")
            } else if !has_tls && error.to_string().contains(TLS_ALERT) {
                "it answers with TLS: for a node, name its authority with --ca-file; or write rediss://".to_owned()
            } else if error.to_string().contains("UnknownIssuer") {
                format!(
                    "its certificate is signed by an authority that is not known here: name that with --ca-file for a node, \
                     or with --source-ca-file for the source of an import ({error})"
                )
            } else if error.to_string().contains("CaUsedAsEndEntity") {
                "its certificate is that of an authority (CA:TRUE), as plain `openssl req -x509` makes it, and cannot stand for \
                 a server: give the server one that is made with `-addext basicConstraints=CA:FALSE` and `-addext \
                 subjectAltName=...`, as in docs/security.md#a-password-with-tls"
                    .to_owned()
            } else {
                error.to_string()
            };
            anyhow!("cannot connect to {}: {why}", self.name())
        })
    }

    fn open(&self) -> redis::RedisResult<redis::Connection> {
        let client = match &self.authority {
            Some(pem) => {
                let root_cert = Some(pem.clone().into_bytes());
                Client::build_with_tls(
                    self.info.clone(),
                    TlsCertificates {
                        client_tls: None,
                        root_cert,
                    },
                )?
            }
            None => Client::open(self.info.clone())?,
        };
        let [connecting, replying] = if self.is_impatient {
            [IMPATIENT_TIMEOUT; 2]
        } else {
            [CONNECT_TIMEOUT, REPLY_TIMEOUT]
        };
        let connection = client.get_connection_with_timeout(connecting)?;
        connection.set_read_timeout(Some(replying))?;
        connection.set_write_timeout(Some(replying))?;
        Ok(connection)
    }
}

/// Reads a file as the node reads one with a plain password.
fn password_in(path: &Path) -> anyhow::Result<String> {
    const HASH: &str = "it contains a hash, but a client needs the password itself";
    let password = match Password::parse(&text_of(path)?) {
        Ok(password) => password.into_plain().ok_or(HASH),
        Err(PasswordError::Empty) => Err("it contains no password"),
        Err(PasswordError::Ambiguous) => Err("it has several lines: begin comments with `# `"),
        Err(PasswordError::TooLong) => Err("the password is too long"),
        Err(_) => Err(HASH),
    };
    password.map_err(|why| anyhow!("cannot use {}: {why}", path.display()))
}

fn text_of(path: &Path) -> anyhow::Result<String> {
    let context = || format!("cannot read {}", path.display());
    read_text(File::open(path).with_context(context)?, FILE_BYTES_MAX).with_context(context)
}

const INVALID_URL: &str = "the URL is invalid: write redis://[USER:PASSWORD@]HOST[:PORT], or rediss:// for TLS, and \
    percent-encode special characters in the password";
/// How the client library reports the first byte of a TLS alert, where it expects a reply.
const TLS_ALERT: &str = "Unexpected `21`";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const IMPATIENT_TIMEOUT: Duration = Duration::from_secs(3);
const FILE_BYTES_MAX: u64 = 4 << 20;

//! The address of Redis or of a node, and how to log in there. No message contains its URL, which may hold a password.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;

use super::key_copy::encoded;
use crate::cli::node_name::{ClientAddress, NodeName};
use crate::cli::redis::{ServerAddress, ServerConnection, ServerUrl};
use quorate_config::Sources;
use quorate_core::resp::Reply;
use quorate_core::text::escaped;
use quorate_core::text::{HostPort, read_text};
use quorate_front::resp_server::{Password, PasswordError};

/// How to reach the cluster.
#[derive(Debug, Args)]
pub(super) struct NodeAccess {
    #[command(flatten)]
    name: NodeName,
    /// A file with the node's password. Default: the password in `QUORATE_RESP_PASSWORD`.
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
        login.password = login.password.or_else(password_of_environment);
        if let Some(user) = &self.user {
            login.user = Some(user.clone());
        }
        ensure!(
            login.database.is_none(),
            "--node cannot name a database: each key stays in its own"
        );
        Ok(login)
    }
}

/// The password that a node in this environment has, unless only its hash is there.
fn password_of_environment() -> Option<String> {
    let given = Sources::read(None, Vec::new())
        .ok()?
        .given("resp_password")?;
    Password::parse(&given).ok()?.into_plain()
}

/// The address of a server, with the credentials.
#[derive(Clone)]
pub(super) struct ServerLogin {
    address: ServerAddress,
    user: Option<String>,
    password: Option<String>,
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
        let ServerUrl {
            address,
            user,
            password,
            database,
        } = ServerUrl::parse(url).context(INVALID_URL)?;
        let password = password_file.map(password_in).transpose()?.or(password);
        ensure!(
            address.has_tls() || ca_file.is_none(),
            "a CA file needs an address that begins with rediss://"
        );
        Ok(Self {
            address,
            user,
            password,
            authority: ca_file.map(text_of).transpose()?,
            database,
            is_impatient: false,
        })
    }

    /// A login to the same server without credentials; `None` if this login has no password.
    pub(super) fn anonymous(&self) -> Option<Self> {
        self.password.as_ref()?;
        Some(Self {
            user: None,
            password: None,
            ..self.clone()
        })
    }

    /// The login for a server that this one has named. An empty host is the same host.
    pub(super) fn at(&self, other: &HostPort) -> anyhow::Result<Self> {
        let mut address = self.address.clone();
        let ServerAddress::Tcp { at, .. } = &mut address else {
            bail!("a Redis Cluster or a Sentinel must be read over TCP");
        };
        if !other.host.is_empty() {
            at.host.clone_from(&other.host);
        }
        at.port = other.port;
        Ok(Self {
            address,
            ..self.clone()
        })
    }

    /// A login with the credentials of this one and the address of another.
    pub(super) fn beside(&self, other: &Self) -> Self {
        Self {
            address: other.address.clone(),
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
        self.address.to_string()
    }

    /// The `AUTH` command, if there is a password.
    pub(super) fn auth(&self) -> Option<Vec<u8>> {
        let words = ["AUTH"]
            .into_iter()
            .chain(self.user.as_deref())
            .chain([self.password.as_deref()?]);
        Some(encoded(&Vec::from_iter(words.map(str::as_bytes))))
    }

    /// Opens a connection for bytes that are no replies. A read fails with a timeout after `read_max`.
    pub(super) fn connect_raw(&self, read_max: Duration) -> anyhow::Result<ServerConnection> {
        self.open(CONNECT_TIMEOUT, read_max)
            .with_context(|| format!("cannot connect to {}", self.name()))
    }

    /// Opens a connection, and logs in.
    pub(super) fn connect(&self) -> anyhow::Result<ServerConnection> {
        let [connecting, replying] = if self.is_impatient {
            [IMPATIENT_TIMEOUT; 2]
        } else {
            [CONNECT_TIMEOUT, REPLY_TIMEOUT]
        };
        let log_in = || {
            let mut connection = self.open(connecting, replying)?;
            if let Some(auth) = self.auth() {
                connection.send(&auth)?;
                if let Reply::Error(text) = connection.receive()? {
                    bail!("the authentication has failed: {}", escaped(&text));
                }
            }
            Ok(connection)
        };
        log_in().map_err(|error| anyhow!("cannot connect to {}: {error}", self.name()))
    }

    fn open(&self, connect_max: Duration, read_max: Duration) -> std::io::Result<ServerConnection> {
        ServerConnection::open(
            &self.address,
            self.authority.as_deref(),
            connect_max,
            read_max,
        )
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

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const IMPATIENT_TIMEOUT: Duration = Duration::from_secs(3);
const FILE_BYTES_MAX: u64 = 4 << 20;

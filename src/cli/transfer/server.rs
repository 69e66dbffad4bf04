//! A connection to Redis or to a node. No message contains its URL, which may hold a password.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use redis::{
    Client, ConnectionAddr, ConnectionInfo, FromRedisValue, IntoConnectionInfo, ProtocolVersion,
    TlsCertificates, Value,
};
use thiserror::Error;

use super::key_copy::{BATCH_KEYS, encoded};
use crate::model::Backoff;
use crate::text::{HostPort, RESP_PORT, escaped, read_text};

/// How to reach the cluster.
#[derive(Debug, Args)]
pub(super) struct NodeAccess {
    /// Where any node serves Redis clients: HOST:PORT, or a URL with the scheme redis, rediss (TLS) or unix.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7379")]
    node: String,
    /// A file with the node's password.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// The authority of the node's TLS certificate, PEM. Default: those of the system.
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
}

impl NodeAccess {
    pub(super) fn login(&self) -> anyhow::Result<ServerLogin> {
        let url = if self.node.contains("://") {
            self.node.clone()
        } else {
            let address = HostPort::parse(&self.node, RESP_PORT).ok();
            format!(
                "redis://{}",
                address.context("--node must be HOST:PORT or a URL")?
            )
        };
        let login = ServerLogin::new(&url, self.password_file.as_deref(), self.ca_file.as_deref())?;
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
            settings = settings.set_password(text_of(file)?.trim_end_matches(['\r', '\n']));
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
        })
    }

    /// The login for another server of the same Redis Cluster. An empty host is the same host.
    pub(super) fn at(&self, other: &HostPort) -> anyhow::Result<Self> {
        let mut address = self.info.addr().clone();
        let (ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. }) =
            &mut address
        else {
            bail!("a Redis Cluster must be read over TCP");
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

    pub(super) fn connect(&self) -> anyhow::Result<RespClient> {
        let name = self.info.addr().to_string();
        let connection = self
            .open()
            .map_err(|error| anyhow!("cannot connect to {name}: {error}"))?;
        let mut client = RespClient {
            connection,
            name,
            info: String::new(),
            database: 0,
        };
        client.refresh_info()?;
        if client.is_quorate() {
            // The listener may have a weaker level, at which a read can miss a key.
            client.query::<()>(&[
                b"QUORATE", b"LEVEL", b"READ", b"quorum", b"WRITE", b"quorum",
            ])?;
        }
        Ok(client)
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
        let connection = client.get_connection_with_timeout(CONNECT_TIMEOUT)?;
        connection.set_read_timeout(Some(REPLY_TIMEOUT))?;
        connection.set_write_timeout(Some(REPLY_TIMEOUT))?;
        Ok(connection)
    }
}

fn text_of(path: &Path) -> anyhow::Result<String> {
    let context = || format!("cannot read {}", path.display());
    read_text(File::open(path).with_context(context)?, FILE_BYTES_MAX).with_context(context)
}

/// An open connection.
pub(super) struct RespClient {
    connection: redis::Connection,
    pub(super) name: String,
    info: String,
    database: u32,
}

impl RespClient {
    /// Returns one reply for each command, error replies included.
    pub(super) fn pipeline(&mut self, commands: &[impl AsRef<[u8]>]) -> anyhow::Result<Vec<Value>> {
        let lost = |error| anyhow!("the connection to {} failed: {error}", self.name);
        let mut replies = Vec::with_capacity(commands.len());
        for part in commands.chunks(BATCH_KEYS) {
            let mut buffer = Vec::new();
            for (place, command) in part.iter().enumerate() {
                buffer.extend_from_slice(command.as_ref());
                if buffer.len() >= SEND_BYTES || place + 1 == part.len() {
                    self.connection.send_packed_command(&buffer).map_err(lost)?;
                    buffer.clear();
                }
            }
            for _ in part {
                replies.push(self.connection.recv_response().map_err(lost)?);
            }
        }
        Ok(replies)
    }

    /// Returns the reply, which may be an error reply.
    pub(super) fn call(&mut self, words: &[&[u8]]) -> anyhow::Result<Value> {
        Ok(self.pipeline(&[encoded(words)])?.remove(0))
    }

    /// Runs a command that is safe to repeat, with retries.
    pub(super) fn query<T: FromRedisValue>(&mut self, words: &[&[u8]]) -> anyhow::Result<T> {
        let reply = with_retries(|| parsed(self.call(words)?));
        reply.with_context(|| format!("{} failed on {}", words[0].escape_ascii(), self.name))
    }

    pub(super) fn select(&mut self, database: u32) -> anyhow::Result<()> {
        if database != self.database {
            self.query::<()>(&[b"SELECT", database.to_string().as_bytes()])?;
            self.database = database;
        }
        Ok(())
    }

    pub(super) fn refresh_info(&mut self) -> anyhow::Result<()> {
        self.info = match self.query(&[b"INFO"]) {
            Err(error) if error.is::<ServerRefusal>() && !self.knows(b"QUORATE")? => {
                self.infer_info()?
            }
            info => info?,
        };
        Ok(())
    }

    /// What `INFO` would say, as far as commands show it that a read-only user may run.
    fn infer_info(&mut self) -> anyhow::Result<String> {
        let hello: Vec<(String, Value)> = parsed(self.call(&[b"HELLO", b"2"])?).unwrap_or_default();
        let field =
            |name: &str| parsed::<String>(hello.iter().find(|pair| pair.0 == name)?.1.clone()).ok();
        let mode = field("mode");
        let is_cluster = match &mode {
            Some(mode) => mode == "cluster",
            None => ServerRefusal::of(&self.call(&[b"CLUSTER", b"SLOTS"])?).is_none(),
        };
        let refusal = ServerRefusal::of(&self.call(&[b"SCAN", b"0", b"COUNT", b"1"])?);
        let facts = [
            (is_cluster, "cluster_enabled:1\n"),
            (mode.as_deref() == Some("sentinel"), "redis_mode:sentinel\n"),
            (
                refusal.is_some_and(|refusal| refusal.code == "LOADING"),
                "loading:1\n",
            ),
            (
                field("role").as_deref() == Some("replica"),
                "master_link_status:unknown\n",
            ),
        ];
        Ok(facts
            .iter()
            .filter(|fact| fact.0)
            .map(|fact| fact.1)
            .collect())
    }

    /// Whether the server has a command that takes arguments.
    pub(super) fn knows(&mut self, name: &[u8]) -> anyhow::Result<bool> {
        let refusal = ServerRefusal::of(&self.call(&[name])?);
        Ok(refusal.is_none_or(|refusal| !refusal.text.contains("unknown command")))
    }

    /// Whether its `INFO` names all databases that have keys. That of earlier releases does not tell them apart.
    pub(super) fn lists_databases(&self) -> bool {
        self.info.contains("# Keyspace") && !self.is_quorate()
    }

    /// The names and values of `INFO`.
    pub(super) fn info(&self) -> impl Iterator<Item = (&str, &str)> {
        self.info.lines().filter_map(|line| line.split_once(':'))
    }

    pub(super) fn info_number(&self, field: &str) -> Option<usize> {
        self.info().find(|(name, _)| *name == field)?.1.parse().ok()
    }

    pub(super) fn is_quorate(&self) -> bool {
        self.info().any(|(name, _)| name == "quorate_version")
    }

    /// Nodes of earlier releases do not report whether they have mergeable values.
    pub(super) fn may_have_siblings(&self) -> bool {
        self.is_quorate() && self.info_number("mergeable_enabled") != Some(0)
    }
}

/// An error reply.
#[derive(Debug, Error)]
#[error("{} {}", escaped(.code), escaped(.text))]
pub(super) struct ServerRefusal {
    pub(super) code: String,
    text: String,
}

impl ServerRefusal {
    pub(super) fn of(reply: &Value) -> Option<Self> {
        let Value::ServerError(error) = reply else {
            return None;
        };
        Some(Self {
            code: error.code().to_owned(),
            text: error.details().unwrap_or_default().to_owned(),
        })
    }

    pub(super) fn is_denial(&self) -> bool {
        self.code == "NOPERM"
    }

    pub(super) fn is_temporary(&self) -> bool {
        matches!(
            &*self.code,
            "NOQUORUM" | "UNCERTAIN" | "BUSY" | "TRYAGAIN" | "LOADING"
        )
    }
}

/// Converts a reply. An error reply becomes a [`ServerRefusal`].
pub(super) fn parsed<T: FromRedisValue>(reply: Value) -> anyhow::Result<T> {
    if let Some(refusal) = ServerRefusal::of(&reply) {
        return Err(refusal.into());
    }
    // The library's message would quote the stored value.
    T::from_redis_value(reply)
        .ok()
        .context("the reply has an unexpected form")
}

/// Repeats an action while the server refuses it for a temporary reason, for about ten seconds.
pub(super) fn with_retries<T>(mut action: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    for failures in 0..RETRIES_MAX {
        match action() {
            Err(error)
                if error
                    .downcast_ref()
                    .is_some_and(ServerRefusal::is_temporary) =>
            {
                std::thread::park_timeout(RETRY_PAUSE.after(failures));
            }
            done => return done,
        }
    }
    action()
}

const INVALID_URL: &str = "the URL is invalid: write redis://[USER:PASSWORD@]HOST[:PORT], or rediss:// for TLS, and \
    percent-encode special characters in the password";
const RETRIES_MAX: u32 = 8;
const RETRY_PAUSE: Backoff = Backoff::millis(100, 3000);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const SEND_BYTES: usize = 64 << 10;
const FILE_BYTES_MAX: u64 = 4 << 20;

//! How a command connects to a node: through the admin socket on the same machine, with mutual TLS
//! from another one.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;

use super::node_name::NodeName;
use super::sockets::NoReply;
use crate::client::{Certificates, Client};
use quorate_cluster::status::KeyOwners;
use quorate_core::text::{HostPort, QUIC_PORT};
use quorate_env::{Clock, SystemClock};
use quorate_front::admin::{self, AdminReply, AdminRequest};
use quorate_net::{CredentialFiles, Credentials, Role, call_node};
use quorate_node::coordinator::Action;

/// How to reach the node and how to print.
#[derive(Debug, Clone, Args)]
pub struct AdminArgs {
    #[command(flatten)]
    pub(super) node: NodeName,
    /// QUIC address of a node on another machine; needs an admin certificate, or that of a client for `get`,
    /// `set`, `del` and `ring owners`
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["socket", "port", "address"])]
    connect: Option<String>,
    /// With --connect: directory that contains ca.pem and the admin certificate and key
    #[arg(
        long,
        value_name = "DIR",
        default_value = "certs",
        requires = "connect"
    )]
    certs: PathBuf,
    /// With --connect: name of the admin certificate and key (NAME.pem, NAME.key)
    #[arg(
        long = "as",
        value_name = "NAME",
        default_value = "admin",
        requires = "connect"
    )]
    name: String,
    /// Print the result as one JSON document
    #[arg(long)]
    pub(super) json: bool,
    /// The socket that the first request has found.
    #[arg(skip)]
    found: OnceLock<PathBuf>,
}

impl AdminArgs {
    /// Sends a request to the node. A refusal is returned as an error.
    pub(super) fn request(&self, request: &AdminRequest) -> anyhow::Result<AdminReply> {
        match &self.connect {
            None => send_to_socket(&self.socket()?, request),
            Some(address) => checked(self.send_to_address(address, request)?),
        }
    }

    /// Whether the node is on another machine.
    pub(super) const fn is_elsewhere(&self) -> bool {
        self.connect.is_some()
    }

    /// The one socket to use. It stays the same if its node ends: a command that has begun with one
    /// cluster must not go on with another.
    fn socket(&self) -> anyhow::Result<PathBuf> {
        if let Some(found) = self.found.get() {
            return Ok(found.clone());
        }
        let found = self.node.admin_socket()?;
        Ok(self.found.get_or_init(|| found).clone())
    }

    fn send_to_address(&self, address: &str, request: &AdminRequest) -> anyhow::Result<AdminReply> {
        let files = CredentialFiles::in_dir(&self.certs, &self.name);
        let credentials = Credentials::load(&files, SystemClock.wall()).context(
            "--connect needs an admin certificate: create it with `quorate certs issue --admin \
             NAME`, then add --certs DIR --as NAME",
        )?;
        let addr = resolve(address)?;

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        if credentials.identity().role() == Role::Client {
            return runtime.block_on(send_to_homes(credentials, address, request));
        }
        let request = admin::encode_request(request);
        let answer = runtime.block_on(call_node(&credentials, addr, &request))?;
        admin::decode_reply(&answer)
            .context("unexpected reply: the node runs another version of quorate")
    }
}

/// Carries out a request as a native client.
async fn send_to_homes(
    credentials: Credentials,
    seed: &str,
    request: &AdminRequest,
) -> anyhow::Result<AdminReply> {
    let identity = credentials.identity().clone();
    let client = Client::builder(Certificates(credentials))
        .seed(seed)
        .connect()
        .await?;
    let (key, action) = match request {
        AdminRequest::RingOwners { key } => {
            return Ok(AdminReply::RingOwners(KeyOwners::of(key, &client.view())));
        }
        AdminRequest::Get { key } => (key, Action::Get),
        AdminRequest::Delete { key } => (key, Action::Delete),
        AdminRequest::Set { key, value, ttl_ms } => {
            let value = value.clone().into();
            let expiry = ttl_ms.map(|ms| Duration::from_millis(ms).into());
            (key, Action::set(value, expiry))
        }
        _ => bail!("{identity} is not an admin: `quorate certs issue --admin NAME` makes one"),
    };
    let outcome = client.act(key, action).await?;
    Ok(admin::reply_to(outcome, client.ring_time()))
}

/// Sends a request to a node through its admin socket.
fn send_to_socket(socket: &Path, request: &AdminRequest) -> anyhow::Result<AdminReply> {
    let stream = UnixStream::connect(socket).map_err(|error| {
        let why = match error.kind() {
            io::ErrorKind::PermissionDenied => NoReply::Forbidden(socket.to_owned()),
            _ => NoReply::NotRunning(vec![socket.to_owned()]),
        };
        anyhow::Error::from(error).context(why)
    })?;
    let ask = |request: &AdminRequest, wait_max: Duration| {
        stream.set_read_timeout(Some(wait_max))?;
        admin::ask(&stream, request).with_context(|| NoReply::Silent(socket.to_owned()))
    };
    if *request != AdminRequest::Doctor {
        return checked(ask(request, ANSWER_MAX)?);
    }
    // The doctor waits for replies from other nodes. That long wait is only for a node that replies at all.
    ask(&AdminRequest::Ready, ANSWER_MAX)?;
    checked(ask(request, EXAMINATION_MAX)?)
}

fn checked(reply: AdminReply) -> anyhow::Result<AdminReply> {
    match reply {
        AdminReply::Error(message) => bail!("{message}"),
        reply => Ok(reply),
    }
}

fn resolve(address: &str) -> anyhow::Result<SocketAddr> {
    let address = HostPort::parse(address, QUIC_PORT)
        .context("--connect")?
        .to_string();
    let found = address.to_socket_addrs().with_context(|| {
        format!("cannot resolve `{address}`: use HOST:PORT with the port of quic_listen (7479)")
    })?;
    let mut found = found.collect::<Vec<_>>();
    // Nodes listen on IPv4 more often than not.
    found.sort_by_key(SocketAddr::is_ipv6);
    let first = found.into_iter().next();
    first.with_context(|| format!("`{address}` resolves to no address"))
}

const ANSWER_MAX: Duration = Duration::from_secs(5);
const EXAMINATION_MAX: Duration = Duration::from_secs(30);

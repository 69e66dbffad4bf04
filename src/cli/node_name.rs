//! The options by which every subcommand names a node.

use std::net::ToSocketAddrs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::Args;

use super::redis::{ServerAddress, ServerUrl};
use super::sockets::{
    DEV_DIR, NoReply, SOCKET_VARIABLE, addresses_at, default_sockets, first_live, socket_of_config,
    socket_of_listener, socket_of_port,
};
use crate::app::bundle::{read_settings, read_sources};
use crate::app::listen_addresses;
use crate::app::single::single_node_settings;
use quorate_core::text::{HostPort, RESP_PORT};
use quorate_env::on_this_machine;
use quorate_front::listen::address::ListenAddress;

/// Which node is meant.
#[derive(Debug, Clone, Args)]
pub(super) struct NodeName {
    /// The port on which a node of this machine serves Redis clients
    #[arg(long, conflicts_with_all = ["socket", "config"])]
    port: Option<u16>,
    /// Where the node serves Redis clients: HOST:PORT, or a URL with the scheme redis, rediss (TLS) or unix
    #[arg(long = "node", value_name = "ADDRESS", conflicts_with_all = ["socket", "config", "port"])]
    address: Option<String>,
    /// The configuration file or the bundle of the node
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
    /// The admin socket of the node
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
}

/// Where a node serves Redis clients.
pub(super) enum ClientAddress {
    Url(String),
    Tcp { address: String, has_tls: bool },
    Unix(PathBuf),
}

impl NodeName {
    #[cfg(feature = "bench")]
    pub(super) const fn is_given(&self) -> bool {
        self.port.is_some()
            || self.address.is_some()
            || self.config.is_some()
            || self.socket.is_some()
    }

    /// The admin socket. By default it is that in the environment, or that of the first node that runs.
    pub(super) fn admin_socket(&self) -> anyhow::Result<PathBuf> {
        if let Some(socket) = &self.socket {
            return Ok(socket.clone());
        }
        if let Some(port) = self.port {
            return Ok(socket_of_port(port)?);
        }
        if let Some(address) = &self.address {
            let wanted = listeners_at(address)?;
            let is_it = |own: &ListenAddress| wanted.iter().any(|wanted| serves(own, wanted));
            return Ok(socket_of_listener(is_it).ok_or(NoReply::NotHere)?);
        }
        let named = std::env::var_os(SOCKET_VARIABLE).filter(|path| !path.is_empty());
        Ok(match (named, &self.config) {
            (Some(named), _) => named.into(),
            (None, Some(config)) => socket_of_config(config)?,
            (None, None) => first_live(default_sockets(&Path::new(".").join(DEV_DIR)))?,
        })
    }

    /// The address for Redis clients. By default it is 127.0.0.1:7379.
    pub(super) fn client_address(&self) -> anyhow::Result<ClientAddress> {
        let tcp = |address: String| ClientAddress::Tcp {
            address,
            has_tls: false,
        };
        match &self.address {
            Some(url) if url.contains("://") => return Ok(ClientAddress::Url(url.clone())),
            Some(address) => return Ok(tcp(host_port(address)?.to_string())),
            None => {}
        }
        let read = |file: &Path| match single_node_settings(file) {
            Some(settings) => Ok(settings),
            None => read_settings(Some(file), Vec::new()).map(|checked| checked.settings),
        };
        // A node that runs knows better than its file, which `run --port` overrides.
        let running = match (&self.socket, &self.config, self.port) {
            (Some(socket), ..) => Some(
                addresses_at(socket).ok_or_else(|| NoReply::NotRunning(vec![socket.clone()]))?,
            ),
            (_, Some(config), _) => socket_of_config(config)
                .ok()
                .and_then(|at| addresses_at(&at)),
            (.., Some(port)) => socket_of_port(port).ok().and_then(|at| addresses_at(&at)),
            (None, None, None) => None,
        };
        let addresses = match (running, &self.config) {
            (Some(running), _) => running,
            (None, Some(config)) => {
                let all = listen_addresses(&read(config)?).into_iter();
                all.map(|(_, address)| address).collect()
            }
            (None, None) => {
                return Ok(tcp(format!("127.0.0.1:{}", self.port.unwrap_or(RESP_PORT))));
            }
        };
        let sources = self
            .config
            .as_deref()
            .map(|file| read_sources(Some(file), Vec::new()));
        let has_tls = sources
            .transpose()?
            .is_some_and(|sources| sources.given("resp_tls_cert").is_some());
        // Those for Redis clients are listed first, and loopback first among them.
        let first = addresses.into_iter().find_map(|address| match address {
            ListenAddress::Tcp(address) => Some(ClientAddress::Tcp {
                address: on_this_machine(address).to_string(),
                has_tls,
            }),
            ListenAddress::Unix(path) => Some(ClientAddress::Unix(path)),
            ListenAddress::Udp(_) => None,
        });
        first.context("this node serves no Redis clients")
    }
}

fn host_port(address: &str) -> anyhow::Result<HostPort> {
    // The text may contain a password.
    let parsed = HostPort::parse(address, RESP_PORT).ok();
    parsed.context("--node must be HOST:PORT or a URL")
}

/// What the value of `--node` may stand for.
fn listeners_at(address: &str) -> anyhow::Result<Vec<ListenAddress>> {
    let address = match ServerUrl::parse(address).map(|url| url.address) {
        Some(ServerAddress::Unix(path)) => return Ok(vec![ListenAddress::Unix(path)]),
        Some(tcp) => tcp.to_string(),
        None => host_port(address)?.to_string(),
    };
    let Ok(found) = address.to_socket_addrs() else {
        bail!("cannot resolve `{address}` (--node)");
    };
    Ok(found.map(ListenAddress::Tcp).collect())
}

/// A node on all addresses is meant only by one of this machine: another machine may have a node on the same port.
fn serves(own: &ListenAddress, wanted: &ListenAddress) -> bool {
    match (own, wanted) {
        (ListenAddress::Tcp(own), ListenAddress::Tcp(wanted)) if own.ip().is_unspecified() => {
            own.port() == wanted.port() && std::net::UdpSocket::bind((wanted.ip(), 0)).is_ok()
        }
        _ => own == wanted,
    }
}

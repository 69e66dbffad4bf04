//! The node that runs without a configuration: one copy of each key, on loopback, with its files in a temporary bundle.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::net::SocketAddr as UnixAddr;

use anyhow::{Context, anyhow};

use crate::app::bundle::{CONFIG_FILE, is_bundle};
use crate::cli::private_dir::PrivateDir;
use crate::cli::sockets::{SOCKET_FILE, STANDALONE_PREFIX, standalone_dirs, temporary_dirs};
use crate::config::Sources;
use crate::env::{Clock, Listeners, SystemClock};
use crate::net::{CertificateAuthority, Identity, Role};
use crate::text::RESP_PORT;

/// Its ports and files. The files are removed when this is dropped.
#[derive(Debug)]
pub(super) struct Standalone {
    resp: SocketAddr,
    http: SocketAddr,
    sockets: [TcpListener; 2],
    dir: PrivateDir,
    /// Keeps other nodes, and the cleaner of systemd, from removing the directory.
    _lock: File,
}

impl Standalone {
    /// Listens first, so that early clients wait instead of being refused.
    pub(super) fn prepare(port: u16) -> anyhow::Result<Self> {
        let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
        let resp = bind(port).map_err(|cause| {
            anyhow!("cannot listen on 127.0.0.1:{port}: {cause}; choose another port with --port")
        })?;
        // Any port at a fixed distance from a chosen one may be the one that is chosen for the next node.
        let http =
            bind(if port == RESP_PORT { HTTP_PORT } else { 0 }).or_else(|_in_use| bind(0))?;

        remove_abandoned();
        let dir = create_dir(port)?;
        let lock = File::open(dir.path())?;
        lock.lock()?;
        // The key of the authority is not kept, so nothing can ever join this node.
        let now = SystemClock.wall();
        let authority = CertificateAuthority::create(CLUSTER, CERTIFICATE_DAYS, now)?;
        let identity = Identity::new(CLUSTER, Role::Node, format!("local-{port}").parse()?)?;
        dir.write_certificates(
            &authority,
            &authority.issue(&identity, &[], CERTIFICATE_DAYS, now)?,
        )?;
        Ok(Self {
            resp: resp.local_addr()?,
            http: http.local_addr()?,
            sockets: [resp, http],
            dir,
            _lock: lock,
        })
    }

    pub(super) fn sources(&self) -> Sources {
        let dir = self.dir.path();
        Sources {
            file: Some((dir.join(CONFIG_FILE), String::new())),
            env: Vec::new(),
            set: vec![
                "n=1".to_owned(),
                "hint_max_bytes=0".to_owned(),
                "quic_listen=127.0.0.1:0".to_owned(),
                format!("resp_listen={}", self.resp),
                format!("http_listen={}", self.http),
                format!("admin_socket={}", dir.join(SOCKET_FILE).display()),
            ],
        }
    }

    pub(super) fn listeners(&self) -> io::Result<Listeners> {
        let [resp, http] = &self.sockets;
        Ok(Listeners::inherited([
            resp.try_clone()?.into(),
            http.try_clone()?.into(),
        ]))
    }

    pub(super) fn announce(&self) {
        let Self { resp, http, .. } = self;
        let port = resp.port();
        // The node also serves if nobody reads this.
        drop(writeln!(
            io::stdout(),
            "One node without a configuration. Its keys are lost when it stops (Ctrl-C).\n  \
             Redis clients  {resp}    redis-cli -p {port}\n  \
             ring page      http://{http}/\n  \
             more nodes     `quorate dev` on this machine, `quorate init` for several\n\
             ready"
        ));
    }
}

fn create_dir(port: u16) -> anyhow::Result<PrivateDir> {
    let prefix = format!("{STANDALONE_PREFIX}{port}-");
    temporary_dirs()
        .iter()
        .filter_map(|parent| PrivateDir::create(parent, &prefix).ok())
        // The path of a socket has at most 107 bytes.
        .find(|dir| UnixAddr::from_pathname(dir.path().join(SOCKET_FILE)).is_ok())
        .context(
            "cannot create a temporary directory: set TMPDIR to one that this user can write to",
        )
}

/// Removes the directories of nodes that were killed. A node locks its directory before it writes to it.
fn remove_abandoned() {
    for (_, dir) in standalone_dirs() {
        if is_bundle(&dir) && File::open(&dir).is_ok_and(|lock| lock.try_lock().is_ok()) {
            drop(fs::remove_dir_all(dir));
        }
    }
}

const CLUSTER: &str = "standalone";
const CERTIFICATE_DAYS: u32 = 3650;
/// The default of `http_listen`.
const HTTP_PORT: u16 = 7579;

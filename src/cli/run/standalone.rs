//! The single node, which needs no configuration. Its certificates and its admin socket are in a temporary directory.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::SocketAddr as UnixAddr;

use anyhow::{Context, anyhow, ensure};

use crate::app::bundle::{CA_FILE, CERT_FILE, DATA_DIR, KEY_FILE, is_bundle};
use crate::app::check_data_dir;
use crate::app::single::{SINGLE_CLUSTER, SINGLE_NAME, keeps_data_dir, load_single};
use crate::cli::private_dir::PrivateDir;
use crate::cli::sockets::{SOCKET_FILE, STANDALONE_PREFIX, standalone_dirs, temporary_dirs};
use quorate_config::{Checked, Persist, Settings, Sources};
use quorate_core::text::RESP_PORT;
use quorate_env::{Clock, Listeners, SystemClock};
use quorate_net::{CertificateAuthority, Identity, Role, listen_advice};

/// The ports and files of the single node. The files are removed when this is dropped.
#[derive(Debug)]
pub(super) struct Standalone {
    /// The settings that follow from the node's ports and files.
    defaults: Vec<(&'static str, String)>,
    /// Whether `data_dir` outlasts the node.
    pub(super) keeps_data: bool,
    sockets: Vec<TcpListener>,
    _dir: PrivateDir,
    /// Keeps other nodes, and the cleaner of systemd, from removing the directory.
    _lock: File,
}

impl Standalone {
    /// Listens first, so that early clients wait instead of being refused.
    pub(super) fn prepare(sources: &Sources, is_container: bool) -> anyhow::Result<Self> {
        let wanted = load_single(sources.clone(), &[])?.settings;
        let resp = wanted.resp_listen.all().iter().map(|address| {
            TcpListener::bind(address).map_err(|cause| {
                let advice = match cause.kind() {
                    io::ErrorKind::AddrInUse => "choose another port with --port".to_owned(),
                    _ => listen_advice(address, &cause),
                };
                anyhow!("cannot listen on {address}: {cause}; {advice}")
            })
        });
        let resp = resp.collect::<anyhow::Result<Vec<_>>>()?;
        let port = wanted.resp_listen.local().map_or_default(|at| at.port());
        let http = listen_for_page(port, is_container)?;

        remove_abandoned();
        let dir = create_dir(port)?;
        let lock = File::open(dir.path())?;
        lock.lock()?;
        let keeps_data = keeps_data_dir(sources, &wanted);
        if keeps_data {
            let advice = "choose another one with --set data_dir=DIR, or save nothing with --set persist=off";
            let created = fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&wanted.data_dir);
            let created = created
                .with_context(|| format!("cannot create {} (data_dir)", wanted.data_dir.display()));
            check_data_dir(&wanted.data_dir)
                .and(created)
                .map_err(|error| anyhow!("{error:#}; {advice}"))?;
        }
        let name = if keeps_data {
            SINGLE_NAME.to_owned()
        } else {
            format!("{SINGLE_NAME}-{port}")
        };
        // The key of the authority is not kept, so nothing can ever join this node.
        let now = SystemClock.wall();
        let authority = CertificateAuthority::create(SINGLE_CLUSTER, CERTIFICATE_DAYS, now)?;
        let identity = Identity::new(SINGLE_CLUSTER, Role::Node, name.parse()?)?;
        dir.write_certificates(
            &authority,
            &authority.issue(&identity, &[], CERTIFICATE_DAYS, now)?,
        )?;
        let path = |name: &str| dir.path().join(name).display().to_string();
        let mut defaults = vec![
            ("node", name),
            ("http_listen", http.local_addr()?.to_string()),
            ("ca_file", path(CA_FILE)),
            ("cert_file", path(CERT_FILE)),
            ("key_file", path(KEY_FILE)),
            ("admin_socket", path(SOCKET_FILE)),
        ];
        defaults.extend((!keeps_data).then(|| ("data_dir", path(DATA_DIR))));
        let own_http = load_single(sources.clone(), &defaults)?
            .settings
            .http_listen;
        let http = (own_http == Some(http.local_addr()?)).then_some(http);
        Ok(Self {
            defaults,
            keeps_data,
            sockets: resp.into_iter().chain(http).collect(),
            _dir: dir,
            _lock: lock,
        })
    }

    pub(super) fn load(&self, sources: Sources) -> anyhow::Result<Checked> {
        let checked = load_single(sources, &self.defaults)?;
        ensure!(
            self.keeps_data || checked.settings.persist == Persist::Off,
            "this node has a temporary data_dir, so `persist` needs a restart; `quorate export` saves its keys meanwhile"
        );
        Ok(checked)
    }

    pub(super) fn listeners(&self) -> io::Result<Listeners> {
        let sockets = self
            .sockets
            .iter()
            .map(|socket| Ok(socket.try_clone()?.into()));
        Ok(Listeners::inherited(
            sockets.collect::<io::Result<Vec<_>>>()?,
        ))
    }
}

/// Prints how to use the node.
pub(super) fn announce(settings: &Settings) {
    let keys = match settings.persist {
        Persist::Off => "are lost when it stops (Ctrl-C)".to_owned(),
        Persist::Log => format!("are saved in {}", settings.data_dir.display()),
        Persist::Shutdown => format!(
            "are saved in {} when it stops (Ctrl-C)",
            settings.data_dir.display()
        ),
    };
    let resp = |at: &SocketAddr| format!("  Redis clients  {at}    redis-cli -p {}\n", at.port());
    let page = |at: SocketAddr| format!("  ring page      http://{at}/\n");
    // The node also serves if nobody reads this.
    drop(writeln!(
        io::stdout(),
        "One node without a cluster. Its keys {keys}.\n{}{}  \
         more nodes     `quorate dev` on this machine, `quorate init` for several\n\
         ready",
        String::from_iter(settings.resp_listen.all().iter().map(resp)),
        settings.http_listen.map_or_default(page),
    ));
}

/// The default socket for HTTP, beside this port for Redis clients.
fn listen_for_page(resp_port: u16, is_container: bool) -> io::Result<TcpListener> {
    let (ip, port) = if is_container {
        (Ipv4Addr::UNSPECIFIED, HTTP_PORT)
    } else if resp_port == RESP_PORT {
        (Ipv4Addr::LOCALHOST, HTTP_PORT)
    } else {
        // Any port at a fixed distance from a chosen one may be the one that is chosen for the next node.
        (Ipv4Addr::LOCALHOST, 0)
    };
    TcpListener::bind((ip, port)).or_else(|_in_use| TcpListener::bind((ip, 0)))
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

const CERTIFICATE_DAYS: u32 = 3650;
/// The default of `http_listen`.
const HTTP_PORT: u16 = 7579;

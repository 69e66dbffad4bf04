//! Finds the admin socket of a node on this machine, and explains why a node does not reply.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;

use crate::app::bundle::{CONFIG_FILE, DATA_DIR, admin_socket_in, is_bundle};
use crate::app::single::single_node_settings;
use quorate_core::text::RESP_PORT;
use quorate_front::admin::{self, AdminReply, AdminRequest};
use quorate_front::listen::address::ListenAddress;

/// Why there is no reply from a node on this machine.
#[derive(Debug, PartialEq, Eq, Error)]
pub(super) enum NoReply {
    /// No process listens on any of these sockets.
    #[error(
        "cannot reach a node at {}; is it running? If its socket has another path, set --socket or \
         {SOCKET_VARIABLE}. For a node on another machine, use --connect",
        any_of(.0)
    )]
    NotRunning(Vec<PathBuf>),
    /// No node that this user can find serves Redis clients at the given port or address.
    #[error(
        "no node of this user serves Redis clients there: name its configuration with --config, or a node on \
         another machine with --connect"
    )]
    NotHere,
    /// The permissions of this socket keep the user out.
    #[error(
        "this user may not administer the node at {0}: use sudo, or join the group of the node (`quorate`)"
    )]
    Forbidden(PathBuf),
    /// A process listens on this socket, but sends nothing.
    #[error("the node at {0} does not reply: its process may be suspended (SIGSTOP) or overloaded")]
    Silent(PathBuf),
    /// The node's socket is not known, because the named configuration file cannot be loaded.
    #[error(
        "the socket of the node is not known, because {0} cannot be used: `quorate config check` shows why"
    )]
    UnknownSocket(PathBuf),
}

impl NoReply {
    /// What `quorate doctor` advises.
    pub(super) fn advice(&self) -> &'static str {
        match self {
            Self::NotRunning(sockets) if sockets.iter().all(|socket| is_of_dev(socket)) => {
                "the file `log` beside the socket shows why it has ended; start it with the command that \
                 `quorate dev` has printed, or start `quorate dev` again"
            }
            Self::NotRunning(_) => {
                "start a node with `quorate run`, or a test cluster with `quorate dev`; if it is a service, `systemctl status \
                 quorate` and `journalctl -u quorate` show why it is not running"
            }
            Self::NotHere => "start it, or leave out --port and --node",
            Self::Forbidden(_) => "run `sudo quorate doctor`",
            Self::Silent(_) => {
                "if `ps -C quorate -o pid,stat,args` shows the state T, continue the process with \
                 `kill -CONT PID`; otherwise see its log, and the load of this machine"
            }
            Self::UnknownSocket(_) => "correct the file, or set --socket",
        }
    }
}

/// The first of these sockets on which a process listens. A killed node leaves its socket behind.
pub(super) fn first_live(sockets: Vec<PathBuf>) -> Result<PathBuf, NoReply> {
    let is_live = |socket: &&PathBuf| match UnixStream::connect(socket) {
        Ok(_) => true,
        // A node may listen there: the user must learn that, and not get another node instead.
        Err(error) => error.kind() == ErrorKind::PermissionDenied,
    };
    let live = sockets.iter().find(is_live).cloned();
    live.ok_or(NoReply::NotRunning(sockets))
}

/// The sockets to try if none is named: those of the test cluster in `dev_dir`, those of this user's bundles beside it
/// and of nodes without a configuration, that of a service, and those in the default `data_dir` and in one beside `dev_dir`.
pub(super) fn default_sockets(dev_dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dev_dir).into_iter().flatten().flatten();
    let sockets = entries.map(|entry| entry.path().join(SOCKET_FILE));
    let mut sockets: Vec<_> = sockets.filter(|socket| socket.exists()).collect();
    // `node-2` comes before `node-10`.
    sockets.sort_by_key(|socket| (socket.as_os_str().len(), socket.clone()));
    if sockets.is_empty() {
        sockets.push(dev_dir.join("node-0").join(SOCKET_FILE));
    }
    // Also if all its nodes are down: a command that is meant for a test cluster must not change a real one.
    if !is_dev_running(dev_dir) {
        sockets.extend(real_sockets(dev_dir.parent().unwrap_or(dev_dir)));
    }
    sockets
}

/// The sockets of nodes other than a test cluster, for a command that runs in this directory.
fn real_sockets(dir: &Path) -> Vec<PathBuf> {
    let mut sockets = bundle_sockets(dir);
    let standalone = standalone_dirs().into_iter();
    sockets.extend(standalone.map(|(_, dir)| dir.join(SOCKET_FILE)));
    sockets.extend([SERVICE_DIR, DEFAULT_DATA_DIR].map(|dir| Path::new(dir).join(SOCKET_FILE)));
    // Last, so that they take the place of no other node. Most of these bundles run elsewhere.
    let of_init = bundle_sockets(&dir.join(CLUSTER_DIR)).into_iter();
    sockets.extend(of_init.filter(|socket| socket.exists()));
    // A node without a bundle may have its `data_dir` here.
    let mut others = Vec::from_iter(
        entries(dir)
            .filter(|dir| is_own(dir))
            .map(|dir| dir.join(SOCKET_FILE)),
    );
    others.retain(|socket| socket.exists() && !is_of_dev(socket) && !sockets.contains(socket));
    others.sort();
    sockets.extend(others);
    sockets
}

/// The socket of the running node that has this configuration file.
pub(super) fn socket_of_config(config: &Path) -> Result<PathBuf, NoReply> {
    let mut sockets = Vec::from_iter(admin_socket_in(config));
    if let Some(alone) = single_node_settings(config) {
        let port = alone.resp_listen.local().map_or_default(|at| at.port());
        // Unless the file names a socket, it is in a temporary directory.
        let named =
            Some(alone.admin_socket(Some(Path::new("")))).filter(|at| at != Path::new(SOCKET_FILE));
        return named.map_or_else(|| socket_of_port(port), |named| first_live(vec![named]));
    }
    // The service has its socket in a directory that systemd chooses, not the file.
    if std::path::absolute(config)
        .is_ok_and(|path| [path.join(CONFIG_FILE), path].contains(&SERVICE_CONFIG.into()))
    {
        sockets.push(Path::new(SERVICE_DIR).join(SOCKET_FILE));
    }
    if sockets.is_empty() {
        return Err(NoReply::UnknownSocket(config.to_owned()));
    }
    first_live(sockets)
}

/// The socket of the node that serves Redis clients on this port.
pub(super) fn socket_of_port(port: u16) -> Result<PathBuf, NoReply> {
    // A single node is found by the name of its directory, even if it does not reply.
    let dirs = standalone_dirs()
        .into_iter()
        .filter(|(own_port, _)| *own_port == port);
    let has_port = |own: &ListenAddress| matches!(own, ListenAddress::Tcp(at) if at.port() == port);
    first_live(dirs.map(|(_, dir)| dir.join(SOCKET_FILE)).collect())
        .or_else(|_| socket_of_listener(has_port).ok_or(NoReply::NotHere))
}

/// The socket of the first node that listens on such an address.
pub(super) fn socket_of_listener(is_wanted: impl Fn(&ListenAddress) -> bool) -> Option<PathBuf> {
    let mut sockets = Vec::from_iter(std::env::var_os(SOCKET_VARIABLE).map(PathBuf::from));
    sockets.extend(default_sockets(&Path::new(".").join(DEV_DIR)));
    sockets.extend(real_sockets(Path::new(".")));
    let mut seen = BTreeSet::new();
    sockets.retain(|socket| seen.insert(socket.clone()));
    sockets
        .into_iter()
        .find(|socket| addresses_at(socket).is_some_and(|all| all.iter().any(&is_wanted)))
}

/// Where the node with this admin socket listens.
pub(super) fn addresses_at(socket: &Path) -> Option<Vec<ListenAddress>> {
    let stream = UnixStream::connect(socket).ok()?;
    stream.set_read_timeout(Some(ADDRESSES_WAIT_MAX)).ok()?;
    let AdminReply::Addresses(addresses) = admin::ask(&stream, &AdminRequest::Addresses).ok()?
    else {
        return None;
    };
    Some(addresses)
}

/// Where a node without a configuration may create its directory, the best place first.
pub(super) fn temporary_dirs() -> Vec<PathBuf> {
    let mut dirs = vec![std::env::temp_dir(), "/tmp".into(), "/dev/shm".into()];
    dirs.retain(|dir| dir.is_absolute());
    dirs.dedup();
    dirs
}

/// The directories of this user's nodes without a configuration: first that with the default port, then by port.
pub(super) fn standalone_dirs() -> Vec<(u16, PathBuf)> {
    let with_port = |dir: PathBuf| {
        let name = dir.file_name()?.to_str()?.strip_prefix(STANDALONE_PREFIX)?;
        let port = name.split_once('-')?.0.parse().ok()?;
        is_own(&dir).then_some((port, dir))
    };
    let mut dirs: Vec<_> = temporary_dirs()
        .iter()
        .flat_map(|dir| entries(dir))
        .filter_map(with_port)
        .collect();
    dirs.sort_by_key(|(port, _)| (*port != RESP_PORT, *port));
    dirs
}

/// The sockets of this user's bundles: the directory itself, and those in it.
fn bundle_sockets(dir: &Path) -> Vec<PathBuf> {
    let mut bundles: Vec<_> = entries(dir)
        .chain([dir.to_owned()])
        .filter(|dir| is_bundle(dir) && is_own(dir))
        .collect();
    bundles.sort();
    bundles
        .iter()
        .map(|dir| dir.join(DATA_DIR).join(SOCKET_FILE))
        .collect()
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir)
        .into_iter()
        .flatten()
        .take(ENTRIES_MAX)
        .flatten()
        .map(|entry| entry.path())
}

/// Whether `dir` is a directory that this user owns. In a shared directory, another user could pose as a node.
fn is_own(dir: &Path) -> bool {
    dir.symlink_metadata()
        .is_ok_and(|found| found.is_dir() && found.uid() == rustix::process::geteuid().as_raw())
}

fn is_dev_running(dev_dir: &Path) -> bool {
    let lock = File::open(dev_dir.join(LOCK_FILE));
    lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

fn is_of_dev(socket: &Path) -> bool {
    let dev_dir = socket.parent().and_then(Path::parent);
    dev_dir.is_some_and(|dir| dir.join(LOCK_FILE).exists())
}

fn any_of(sockets: &[PathBuf]) -> String {
    Vec::from_iter(sockets.iter().map(|socket| socket.display().to_string())).join(" or ")
}

/// The environment variable with the path of a node's admin socket.
pub(super) const SOCKET_VARIABLE: &str = "QUORATE_SOCKET";
/// The name of an admin socket in its directory.
pub(super) const SOCKET_FILE: &str = "admin.sock";
/// The default directory of `quorate dev`.
pub(super) const DEV_DIR: &str = "quorate-dev";
/// The default directory of `quorate init`.
pub(super) const CLUSTER_DIR: &str = "quorate-cluster";
/// A node that is suspended delays the search for another one by this much.
const ADDRESSES_WAIT_MAX: Duration = Duration::from_secs(2);
/// The file in its directory that `quorate dev` keeps locked while it runs.
pub(super) const LOCK_FILE: &str = "dev.lock";
/// The configuration of a node that runs as a service.
pub(super) const SERVICE_CONFIG: &str = "/etc/quorate/quorate.toml";
/// The directory of a node without a configuration is named with this, its port, a dash and a random number.
pub(super) const STANDALONE_PREFIX: &str = "quorate-run-";
/// How much of a directory is searched for nodes.
const ENTRIES_MAX: usize = 100_000;
pub(super) const SERVICE_DIR: &str = "/run/quorate";
const DEFAULT_DATA_DIR: &str = "/var/lib/quorate";

#[cfg(test)]
mod tests {
    use std::os::unix::net::{UnixDatagram, UnixListener};

    use super::*;

    fn socket_in(dir: &Path, node: &str) -> PathBuf {
        fs::create_dir(dir.join(node)).unwrap();
        dir.join(node).join(SOCKET_FILE)
    }

    #[test]
    fn dead_sockets_are_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let [dead, second, tenth] =
            ["node-0", "node-2", "node-10"].map(|node| socket_in(dir.path(), node));
        // Not a listener: a child process of another test could keep that open for a moment.
        drop(UnixDatagram::bind(&dead).unwrap());
        let _live = [&second, &tenth].map(|socket| UnixListener::bind(socket).unwrap());
        assert_eq!(first_live(default_sockets(dir.path())), Ok(second));
    }

    #[test]
    fn a_real_node_is_tried_only_if_no_test_cluster_runs() {
        let dir = tempfile::tempdir().unwrap();
        let lock = File::create(dir.path().join(LOCK_FILE)).unwrap();
        lock.lock().unwrap();
        let none = first_live(default_sockets(dir.path())).unwrap_err();
        let first = dir.path().join("node-0/admin.sock");
        assert_eq!(none, NoReply::NotRunning(vec![first]));
        assert!(!none.advice().contains("systemctl"));
        lock.unlock().unwrap();
        let sockets = default_sockets(dir.path());
        assert!(sockets.contains(&PathBuf::from("/var/lib/quorate/admin.sock")));
        assert!(NoReply::NotRunning(sockets).advice().contains("systemctl"));
    }

    #[test]
    fn a_configuration_names_its_socket() {
        let dir = tempfile::tempdir().unwrap();
        let config = dir.path().join("quorate.toml");
        let unknown = NoReply::UnknownSocket(config.clone());
        assert_eq!(socket_of_config(&config), Err(unknown));
        let text = format!(
            "node = \"a\"\nca_file = \"a\"\ncert_file = \"a\"\nkey_file = \"a\"\ndata_dir = \"{}\"\n",
            dir.path().display()
        );
        fs::write(&config, text).unwrap();
        let socket = dir.path().join(SOCKET_FILE);
        let _live = UnixListener::bind(&socket).unwrap();
        assert_eq!(socket_of_config(&config), Ok(socket));
    }
}

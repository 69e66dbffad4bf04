//! `quorate run --take-over`: what the two processes do while their nodes do not run.

use std::io::{self, Read};
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{anyhow, bail};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::app::{admin_socket, listen_addresses};
use crate::cli::sockets::{SERVICE_DIR, SOCKET_FILE};
use quorate_cluster::image::Saving;
use quorate_config::Settings;
use quorate_env::{
    Clock, HandedFile, Listeners, MovedConnection, RealDisk, Supervisor, SystemClock,
};
use quorate_front::admin::{self, AdminReply, AdminRequest};
use quorate_front::listen::takeover::{Takeover, receive_connections, receive_sockets};
use quorate_net::NetError;
use quorate_node::state::handoff::JOURNAL;

/// The supervisor of the process that runs this node now.
pub(super) fn supervisor_of_node(settings: &Settings) -> Option<Supervisor> {
    // Only the service itself knows the directory that systemd has chosen for its socket.
    let sockets = [
        admin_socket(settings),
        Path::new(SERVICE_DIR).join(SOCKET_FILE),
    ];
    sockets.iter().find_map(|socket| {
        let stream = UnixStream::connect(socket).ok()?;
        let supervisor = Supervisor::of(process_at(&stream)?)?;
        stream
            .set_read_timeout(Some(settings.shutdown_timeout))
            .ok()?;
        let AdminReply::RingStatus(ring) = admin::ask(&stream, &AdminRequest::RingStatus).ok()?
        else {
            return None;
        };
        (ring.cluster == settings.cluster && ring.self_id == settings.node.as_str())
            .then_some(supervisor)
    })
}

/// The process at the other end. The standard library cannot tell yet, so this goes through Tokio.
fn process_at(stream: &UnixStream) -> Option<u32> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()
        .ok()?;
    let _entered = runtime.enter();
    stream.set_nonblocking(true).ok()?;
    let credentials = tokio::net::UnixStream::from_std(stream.try_clone().ok()?)
        .ok()?
        .peer_cred()
        .ok()?;
    stream.set_nonblocking(false).ok()?;
    credentials.pid()?.try_into().ok()
}

/// Checks that this process can listen on its addresses once the one that serves this admin socket has stopped.
pub(super) fn check_addresses(
    socket: &Path,
    settings: &Settings,
    wait_max: Duration,
) -> anyhow::Result<()> {
    // `take_over` reports why there is no connection.
    let Ok(stream) = UnixStream::connect(socket) else {
        return Ok(());
    };
    stream.set_read_timeout(Some(wait_max))?;
    let Ok(AdminReply::Addresses(held)) = admin::ask(&stream, &AdminRequest::Addresses) else {
        info!(
            "the old process does not report its addresses, so changed ones are not checked in advance"
        );
        return Ok(());
    };
    for (key, address) in listen_addresses(settings) {
        if let Err(cause) = address.check_free_after(&held) {
            let advice = address.advice(&cause);
            bail!("cannot listen on {address} ({key}): {cause}; {advice}. The old process goes on");
        }
    }
    Ok(())
}

/// Replaces the error of a start if its cause is that the node runs already: another port would not help.
pub(super) fn explain_conflict(
    error: anyhow::Error,
    settings: &Settings,
    takes_over: bool,
) -> anyhow::Error {
    if !error.downcast_ref().is_some_and(NetError::is_in_use) {
        return error;
    }
    if let Some(supervisor) = supervisor_of_node(settings) {
        return anyhow!(
            "node `{}` is running already; {}",
            settings.node,
            supervisor.advice()
        );
    }
    let socket = admin_socket(settings);
    if takes_over {
        return anyhow!(
            "the node's address (quic_listen) is in use by a process that does not answer at {}. If systemd runs \
             the node, use `systemctl restart quorate`; otherwise set admin_socket as that process does",
            socket.display()
        );
    }
    if UnixStream::connect(&socket).is_err() {
        return error;
    }
    anyhow!(
        "node `{}` is running already: its address (quic_listen) and {} are in use. To replace that process \
         without refusing clients, add --take-over",
        settings.node,
        socket.display()
    )
}

/// Takes over from the process that serves this admin socket, and waits until it has stopped. Blocks the thread. `None`:
/// there is no such process. Its journal of hints may still be open: `disk` reads it in the background.
///
/// # Errors
/// When the process does not hand over, or does not end within `wait_max`.
pub(super) fn take_over(
    socket: &Path,
    disk: &RealDisk,
    wait_max: Duration,
) -> io::Result<Option<Listeners>> {
    let mut stream = match UnixStream::connect(socket) {
        Ok(stream) => stream,
        Err(error) => {
            return match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => Ok(None),
                _ => Err(error),
            };
        }
    };
    stream.set_read_timeout(Some(wait_max))?;
    match admin::ask(&stream, &AdminRequest::TakeOver)? {
        AdminReply::TakenOver => {}
        AdminReply::Error(why) => return Err(io::Error::other(why)),
        _ => {
            return Err(io::Error::other(
                "unexpected reply: it runs another version of quorate",
            ));
        }
    }
    let sockets = receive_sockets(&stream)?;
    let mut connections = Vec::new();
    // It ends when the other process has stopped.
    if let Err(error) = receive_connections(&stream, &mut connections) {
        if error.kind() == io::ErrorKind::WouldBlock {
            // It has not ended in time.
            return Err(error);
        }
        warn!(%error, "some clients of the old process are disconnected");
        stream.read_to_end(&mut Vec::new())?;
    }
    disk.inherit_journal(JOURNAL, stream);
    disk.inherit_image(HandedFile::accept(&mut connections, wait_max));
    Ok(Some(Listeners::inherited(sockets).with_moved(connections)))
}

/// The old process's side, after its node has stopped: lets the new one begin as soon as the ports and files are free.
/// Otherwise clients would also wait until the memory of this process is freed, which takes long if it has much.
pub(super) fn release(
    settings: &Settings,
    disk: &RealDisk,
    mut connections: Vec<MovedConnection>,
    records: &Saving,
) {
    let image = HandedFile::offer(&mut connections)
        .inspect_err(|error| warn!(%error, "cannot hand over the records"));
    let are_sent = Takeover::send_connections(connections);
    records.flush_log();
    let background = u16::try_from(settings.quic_background_port).expect("the setting is a port");
    let addresses = [
        settings.quic_listen,
        SocketAddr::new(settings.quic_listen.ip(), background),
    ];
    let is_free = |addr: &SocketAddr| addr.port() == 0 || UdpSocket::bind(addr).is_ok();
    let deadline = SystemClock.monotonic() + RELEASE_MAX;
    let is_unused = wait_until(deadline, || {
        disk.close_files() && addresses.iter().all(is_free)
    });
    if is_unused && are_sent {
        Takeover::send_begin();
    }
    let is_released = is_unused && wait_until(deadline, || disk.close());
    if is_released {
        Takeover::release();
        info!("the new process can read the hints");
    }
    if let Ok(mut image) = image {
        records.hand_over(&mut image.file, settings.shutdown_timeout);
    }
    if is_released {
        std::thread::sleep(EXIT_DELAY);
    }
}

/// Returns whether the condition was met in time.
fn wait_until(deadline: Instant, is_met: impl Fn() -> bool) -> bool {
    while !is_met() {
        if SystemClock.monotonic() >= deadline {
            return false;
        }
        std::thread::sleep(RELEASE_POLL);
    }
    true
}

/// After this time, the end of the process frees what is still in use. That loses the hints that are still queued for the
/// journal, so a slow disk must have time for them.
const RELEASE_MAX: Duration = Duration::from_secs(2);
const RELEASE_POLL: Duration = Duration::from_micros(200);
/// To free the memory of this process takes a processor for a while. The new one needs it first: clients wait for its start.
const EXIT_DELAY: Duration = Duration::from_millis(150);

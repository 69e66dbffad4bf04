//! `quorate run --take-over`: what the two processes do while their nodes do not run.

use std::io::{self, Read};
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use tracing::{info, warn};

use crate::config::Settings;
use crate::env::{Clock, Listeners, RealDisk, SystemClock};
use crate::front::admin::{self, AdminReply, AdminRequest};
use crate::front::takeover::{Takeover, receive_connections, receive_sockets};

/// Takes over from the process that serves this admin socket, and waits until it has stopped. Blocks the thread. `None`:
/// there is no such process.
///
/// # Errors
/// When the process does not hand over, or does not end within `wait_max`.
pub(super) fn take_over(socket: &Path, wait_max: Duration) -> io::Result<Option<Listeners>> {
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
    Ok(Some(Listeners::inherited(sockets).with_moved(connections)))
}

/// The old process's side, after its node has stopped: lets the new one begin as soon as the ports and files are free.
/// Otherwise clients would also wait until the memory of this process is freed, which takes long if it has much.
pub(super) fn release(settings: &Settings, disk: &RealDisk) {
    let background = u16::try_from(settings.quic_background_port).unwrap_or(0);
    let addresses = [
        settings.quic_listen,
        SocketAddr::new(settings.quic_listen.ip(), background),
    ];
    let is_free = |addr: &SocketAddr| addr.port() == 0 || UdpSocket::bind(addr).is_ok();
    let deadline = SystemClock.monotonic() + RELEASE_MAX;
    while SystemClock.monotonic() < deadline {
        if disk.close() && addresses.iter().all(is_free) {
            Takeover::release();
            return info!("the new process can begin");
        }
        std::thread::park_timeout(RELEASE_POLL);
    }
}

/// After this time, the end of the process frees what is still in use. That loses the hints that are still queued for the
/// journal, so a slow disk must have time for them.
const RELEASE_MAX: Duration = Duration::from_secs(2);
const RELEASE_POLL: Duration = Duration::from_micros(200);

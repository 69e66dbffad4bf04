//! The sockets that systemd holds for a node, until that node has started.

use std::cell::Cell;
use std::io::{Read, Write};

use socket2::Socket;

use quorate_env::Listeners;

/// The sockets that systemd holds for a node that is starting.
///
/// If this is dropped before [`Self::on_started`], the clients that wait at the sockets get an error. Otherwise they would
/// hang, and systemd would keep starting the node for them.
pub(super) struct Activation {
    listeners: Cell<Listeners>,
    copies: Cell<Vec<Socket>>,
}

impl Activation {
    pub(super) fn from_systemd() -> Self {
        let listeners = Listeners::from_systemd();
        Self {
            copies: listeners.unused().into(),
            listeners: listeners.into(),
        }
    }

    /// The sockets; returned once.
    pub(super) fn take_listeners(&self) -> Listeners {
        self.listeners.take()
    }

    pub(super) fn on_started(&self) {
        self.copies.take();
    }
}

impl Drop for Activation {
    fn drop(&mut self) {
        for listener in self.copies.take() {
            let accept = || {
                listener
                    .set_nonblocking(true)
                    .and_then(|()| listener.accept())
                    .ok()
            };
            for (mut client, _) in std::iter::from_fn(accept).take(WAITING_MAX) {
                if client.set_nonblocking(true).is_ok() {
                    // Unread input would reset the connection, and the reply could be lost.
                    drop(client.read(&mut [0; 8 * 1024]));
                    drop(client.write_all(b"-ERR the node cannot start: see its log\r\n"));
                }
            }
        }
    }
}

/// The backlog of quorate.socket.
const WAITING_MAX: usize = 4_096;

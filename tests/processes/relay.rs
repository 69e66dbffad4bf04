//! Forwards the datagrams between nodes, so that a test can cut a node off while its clients still reach it.

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// Its threads end when it is dropped.
#[derive(Default)]
pub(crate) struct Relay(Arc<CutOff>);

type CutOff = Mutex<Option<SocketAddr>>;

impl Relay {
    /// Returns the address that the node with this QUIC address is to advertise.
    pub(crate) fn add(&self, node: &str) -> String {
        let (node, front, cut_off) = (node.parse().unwrap(), socket(), Arc::downgrade(&self.0));
        let address = front.local_addr().unwrap().to_string();
        let mut backs = BTreeMap::new();
        receive(
            Arc::clone(&front),
            Weak::clone(&cut_off),
            node,
            move |datagram, peer| {
                let back = backs.entry(peer).or_insert_with(|| {
                    let (back, front) = (socket(), Arc::clone(&front));
                    let reply = move |datagram: &[u8], _| drop(front.send_to(datagram, peer));
                    receive(Arc::clone(&back), Weak::clone(&cut_off), peer, reply);
                    back
                });
                drop(back.send_to(datagram, node));
            },
        );
        address
    }

    /// Drops all datagrams from and to this QUIC address, or none.
    pub(crate) fn cut_off(&self, node: Option<&str>) {
        *self.0.lock().unwrap() = node.map(|node| node.parse().unwrap());
    }
}

fn socket() -> Arc<UdpSocket> {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket
        .set_read_timeout(Some(Duration::from_secs(1)))
        .unwrap();
    Arc::new(socket)
}

fn receive(
    socket: Arc<UdpSocket>,
    cut_off: Weak<CutOff>,
    to: SocketAddr,
    mut forward: impl FnMut(&[u8], SocketAddr) + Send + 'static,
) {
    std::thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        loop {
            let received = socket.recv_from(&mut buffer);
            let Some(node) = cut_off.upgrade().map(|node| *node.lock().unwrap()) else {
                return;
            };
            if let Ok((length, from)) = received
                && node != Some(from)
                && node != Some(to)
            {
                forward(&buffer[..length], from);
            }
        }
    });
}

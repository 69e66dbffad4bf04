//! Ports that no other test uses.

use std::collections::BTreeMap;
use std::net::{TcpListener, UdpSocket};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU16, Ordering};

/// The first of `nodes` free ports whose counterparts 100 and 200 above are free as well. No port is returned twice:
/// the ports of a killed node look free, but the node needs them again when it restarts.
pub fn free_ports(nodes: u16) -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let is_free = |port: u16| {
        (port..port + nodes).all(|port| {
            TcpListener::bind(("127.0.0.1", port)).is_ok()
                && UdpSocket::bind(("127.0.0.1", port + 100)).is_ok()
                && TcpListener::bind(("127.0.0.1", port + 200)).is_ok()
        })
    };
    assert!(nodes <= NODES_MAX, "too many nodes for one cluster");
    // Parallel test programs begin at different ports.
    let first = u16::try_from(std::process::id() % u32::from(BLOCKS)).unwrap();
    loop {
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let (block, place) = (number / CLUSTERS_OF_BLOCK, number % CLUSTERS_OF_BLOCK);
        assert!(block < BLOCKS, "no free ports are left for this program");
        let port = PORT_MIN + (first + block) % BLOCKS * 300 + place * NODES_MAX;
        if claim_block(port - place * NODES_MAX) && is_free(port) {
            return port;
        }
    }
}

/// Whether the block that begins at this port belongs to this program. It holds that port for UDP, which no node needs.
fn claim_block(port: u16) -> bool {
    static CLAIMS: Mutex<BTreeMap<u16, Option<UdpSocket>>> = Mutex::new(BTreeMap::new());
    let mut claims = CLAIMS.lock().unwrap();
    claims
        .entry(port)
        .or_insert_with(|| UdpSocket::bind(("127.0.0.1", port)).ok())
        .is_some()
}

/// The maximum size of a cluster.
const NODES_MAX: u16 = 10;

/// How many clusters fit in a block of 300 ports. Each needs ten ports, and those 100 and 200 above.
const CLUSTERS_OF_BLOCK: u16 = 100 / NODES_MAX;

const PORT_MIN: u16 = 12_000;

/// How many blocks fit below the ephemeral port range of Linux.
const BLOCKS: u16 = (32_768 - PORT_MIN) / 300;

//! The sockets and the QUIC settings of nodes and native clients.

pub(crate) mod alpn;
pub(crate) mod driving;
pub(crate) mod tls;

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use quinn::congestion::CubicConfig;
use quinn::{
    AckFrequencyConfig, EndpointConfig, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt,
};
use tracing::debug;

use self::driving::QuicRuntime;
use super::lane::STREAM_WINDOW_BYTES;

pub(super) fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    UdpSocket::bind(address).inspect(enlarge_buffers)
}

/// `server`: how it accepts connections, if it does.
pub(super) fn open(
    socket: UdpSocket,
    server: Option<quinn::ServerConfig>,
) -> io::Result<quinn::Endpoint> {
    quinn::Endpoint::new(endpoint_config(), server, socket, Arc::new(QuicRuntime))
}

fn endpoint_config() -> EndpointConfig {
    let mut config = EndpointConfig::default();
    let set = config.max_udp_payload_size(PACKET_BYTES_MAX);
    debug_assert!(
        set.is_ok(),
        "it is more than the 1,200 bytes that QUIC requires"
    );
    config
}

/// `local`: the address that the socket is bound to, if it is known.
pub(super) fn transport_config(local: Option<SocketAddr>) -> TransportConfig {
    let mut packets = MtuDiscoveryConfig::default();
    packets.upper_bound(PACKET_BYTES_MAX);
    if local.is_some_and(|local| local.ip().is_loopback()) {
        // The largest size fits, and is then the only one that is tried. A search would send nine probes, whose padding
        // the peer parses byte by byte.
        packets.minimum_change(PACKET_BYTES_MAX / 2);
    }
    let mut congestion = CubicConfig::default();
    // As much as one lane may have in flight. A slow start is not needed in a data centre, and a window of two large
    // packets would delay pipelines until each is acknowledged.
    congestion.initial_window(u64::from(STREAM_WINDOW_BYTES));
    let mut acknowledgements = AckFrequencyConfig::default();
    acknowledgements.ack_eliciting_threshold(VarInt::from_u32(UNACKNOWLEDGED_MAX));
    let mut config = TransportConfig::default();
    config
        .ack_frequency_config(Some(acknowledgements))
        .congestion_controller_factory(Arc::new(congestion))
        .mtu_discovery_config(Some(packets))
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(IDLE_MAX_MS))))
        .keep_alive_interval(Some(KEEP_ALIVE))
        .initial_rtt(INITIAL_RTT)
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(LANES_MAX * STREAM_WINDOW_BYTES))
        .send_window(u64::from(LANES_MAX * STREAM_WINDOW_BYTES))
        .max_concurrent_bidi_streams(VarInt::from_u32(LANES_MAX))
        .max_concurrent_uni_streams(VarInt::from_u32(GOSSIP_STREAMS_MAX))
        .datagram_receive_buffer_size(None);
    config
}

/// The settings of a node, which probes a connection only when it needs it. QUIC uses the shorter idle timeout of the two
/// sides, so clients keep theirs, with their own keep-alives.
pub(super) fn node_transport_config(local: Option<SocketAddr>) -> TransportConfig {
    let mut config = transport_config(local);
    config
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(NODE_IDLE_MAX_MS))))
        .keep_alive_interval(Some(NODE_KEEP_ALIVE));
    config
}

/// Bursts from many peers would overflow the kernel's default of 208 KiB. The kernel limits this to
/// `net.core.rmem_max`; with less, the node is slower but works.
fn enlarge_buffers(socket: &UdpSocket) {
    let socket = socket2::SockRef::from(socket);
    for enlarged in [
        socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES),
        socket.set_send_buffer_size(SOCKET_BUFFER_BYTES),
    ] {
        if let Err(error) = enlarged {
            debug!(%error, "cannot enlarge a UDP buffer");
        }
    }
}

pub(super) fn socket_buffers(socket: &UdpSocket) -> (usize, usize) {
    let socket = socket2::SockRef::from(socket);
    // Linux reports twice the usable size (socket(7)): half is for its own bookkeeping.
    let granted = |size: io::Result<usize>| size.unwrap_or(0) / 2;
    (
        granted(socket.recv_buffer_size()),
        granted(socket.send_buffer_size()),
    )
}

/// The upper limit for the discovery of the packet size: a path over standard Ethernet takes 1,452 bytes. Larger
/// packets, which loopback and most clouds support, halve the processor time for large values. Ten packets are given
/// to the kernel at once, which accepts 65,507 bytes.
const PACKET_BYTES_MAX: u16 = 6_500;
/// How many packets may wait for their acknowledgement, which then travels with the next request or response.
///
/// By default every second packet gets an acknowledgement of its own, which wakes up its sender. With a higher limit, a
/// sender whose congestion window has shrunk after losses would wait for delayed acknowledgements.
const UNACKNOWLEDGED_MAX: u32 = 3;
pub(super) const SOCKET_BUFFER_BYTES: usize = 4 * 1024 * 1024;
/// Five keep-alives: without any packet for that long, a connection is considered lost.
const IDLE_MAX_MS: u32 = 2_000;
const KEEP_ALIVE: Duration = Duration::from_millis(400);
/// Half of the time for which Linux tracks a UDP flow for firewalls and NAT.
const NODE_KEEP_ALIVE: Duration = Duration::from_secs(60);
/// A lost keep-alive is retransmitted many times before this.
const NODE_IDLE_MAX_MS: u32 = 75_000;
/// Nodes are usually in the same data centre. With the default, the first lost packet of a
/// handshake costs a second.
const INITIAL_RTT: Duration = Duration::from_millis(50);
/// Three lanes from each side, and as many again while a connection is replaced.
const LANES_MAX: u32 = 8;
const GOSSIP_STREAMS_MAX: u32 = 64;

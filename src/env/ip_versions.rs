//! What this machine has of IPv6.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use rustix::io::Errno;

/// Whether the kernel has no IPv6 at all, as with `ipv6.disable=1`, or denies it to this process.
#[must_use]
pub fn lacks_ipv6() -> bool {
    UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))
        .is_err_and(|error| Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT))
}

/// Where a client on this machine finds a listener. With `disable_ipv6`, a machine can listen on `::`, but has no `::1`.
#[must_use]
pub fn on_this_machine(listener: SocketAddr) -> SocketAddr {
    if !listener.ip().is_unspecified() {
        listener
    } else if listener.is_ipv6() && UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
        (Ipv6Addr::LOCALHOST, listener.port()).into()
    } else {
        (Ipv4Addr::LOCALHOST, listener.port()).into()
    }
}

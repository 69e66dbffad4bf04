//! Advice for an address that a node cannot listen on.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use rustix::io::Errno;

/// What to do if binding a TCP or UDP socket to `addr` has failed with `cause`.
#[must_use]
pub fn listen_advice(addr: &SocketAddr, cause: &io::Error) -> String {
    match cause.kind() {
        ErrorKind::AddrInUse => "stop the program that uses it or choose another port".to_owned(),
        ErrorKind::AddrNotAvailable => format!(
            "{} is not an address of this machine: choose one that `ip address` shows",
            addr.ip()
        ),
        ErrorKind::PermissionDenied => "this process may not use the port: choose another one; \
                                        those below 1024 need CAP_NET_BIND_SERVICE"
            .to_owned(),
        _ if Errno::from_io_error(cause) == Some(Errno::AFNOSUPPORT) => {
            "this machine has no IPv6: choose an address of IPv4".to_owned()
        }
        _ => "choose another address or port".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_fits_the_cause() {
        let addr = SocketAddr::from(([10, 0, 0, 5], 80));
        for (kind, expected) in [
            (ErrorKind::AddrInUse, "stop the program"),
            (
                ErrorKind::AddrNotAvailable,
                "10.0.0.5 is not an address of this machine",
            ),
            (ErrorKind::PermissionDenied, "below 1024"),
        ] {
            let advice = listen_advice(&addr, &kind.into());
            assert!(advice.contains(expected), "{advice}");
        }
    }
}

//! The addresses on which a node listens, and whether its next process could use them.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::PathBuf;
use std::{fmt, io};

use serde::{Deserialize, Serialize};

use super::unix::is_left_behind;
use quorate_env::overlap;
use quorate_net::listen_advice;

/// An address on which a node listens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListenAddress {
    /// For Redis clients or HTTP.
    Tcp(SocketAddr),
    /// For QUIC.
    Udp(SocketAddr),
    /// For Redis clients on the same machine.
    Unix(PathBuf),
}

impl ListenAddress {
    /// Checks that this address can be used once a process that listens on `held` has stopped.
    ///
    /// # Errors
    /// That of an attempt to listen on it.
    pub fn check_free_after(&self, held: &[Self]) -> io::Result<()> {
        if held.contains(self) {
            return Ok(());
        }
        let tried = match self {
            Self::Tcp(addr) => TcpListener::bind(addr).map(drop),
            Self::Udp(addr) => UdpSocket::bind(addr).map(drop),
            Self::Unix(path) => is_left_behind(path).map(drop),
        };
        let is_held = held.iter().any(|held| self.overlaps(held));
        match tried {
            Err(error) if is_held && error.kind() == io::ErrorKind::AddrInUse => Ok(()),
            tried => tried,
        }
    }

    /// What to do if the address cannot be used because of `cause`.
    #[must_use]
    pub fn advice(&self, cause: &io::Error) -> String {
        match self {
            Self::Tcp(addr) | Self::Udp(addr) => listen_advice(addr, cause),
            Self::Unix(_) => "choose another path".to_owned(),
        }
    }

    fn overlaps(&self, other: &Self) -> bool {
        matches!(
            (self, other),
            (Self::Tcp(a), Self::Tcp(b)) | (Self::Udp(a), Self::Udp(b)) if overlap(*a, *b)
        )
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(addr) => write!(f, "TCP {addr}"),
            Self::Udp(addr) => write!(f, "UDP {addr}"),
            Self::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::ListenAddress::{Tcp, Udp, Unix};
    use super::*;

    #[test]
    fn an_address_in_use_passes_only_if_the_old_process_holds_it() {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("resp.sock");
        Unix(path.clone()).check_free_after(&[]).unwrap();
        let _unix = UnixListener::bind(&path).unwrap();
        let addr = tcp.local_addr().unwrap();
        let held = [Tcp(addr), Udp(udp.local_addr().unwrap()), Unix(path)];
        for address in &held {
            address.check_free_after(&held).unwrap();
            let error = address.check_free_after(&[]).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::AddrInUse, "{address}");
        }
        let everywhere = Tcp(([0, 0, 0, 0], addr.port()).into());
        everywhere.check_free_after(&held).unwrap();
        everywhere.check_free_after(&[Udp(addr)]).unwrap_err();
    }
}

//! The names of the protocols in TLS (ALPN). With them, the two sides of a connection agree on its wire version.
//!
//! Each side lists a name for each version that it works with, such as `quorate-peer/16`, and the accepting side chooses
//! the newest that both have.

use quorate_core::wire::{UPGRADE_PATH, WIRE_VERSION, WIRE_VERSION_OLDEST};

/// What a connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// Between nodes: requests, gossip and transfers.
    Peer,
    /// Between nodes, for large values and background work.
    Second,
    /// From a native client.
    Client,
    /// From an administrator. It carries no frames, so it has only one name.
    Admin,
}

/// What the two sides of a connection have agreed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Negotiated {
    pub(crate) protocol: Protocol,
    pub(crate) wire_version: u32,
}

impl Protocol {
    /// The ALPN names of the protocol, the newest version first.
    pub(crate) fn alpns(self) -> Vec<Vec<u8>> {
        let versions = self.wire_versions();
        versions.map(|version| self.alpn(version)).collect()
    }

    fn wire_versions(self) -> impl Iterator<Item = u32> {
        let oldest = match self {
            Self::Peer | Self::Second | Self::Client => NAMED_VERSION_OLDEST,
            Self::Admin => WIRE_VERSION,
        };
        (oldest..=WIRE_VERSION).rev()
    }

    fn alpn(self, wire_version: u32) -> Vec<u8> {
        let name = match self {
            Self::Peer => "peer",
            Self::Second => "background",
            Self::Client => "client",
            Self::Admin => return ADMIN_ALPN.to_vec(),
        };
        format!("quorate-{name}/{wire_version}").into_bytes()
    }
}

impl Negotiated {
    /// What a name stands for. `None`: it is none of this program.
    pub(crate) fn parse(alpn: &[u8]) -> Option<Self> {
        let all = [
            Protocol::Peer,
            Protocol::Second,
            Protocol::Client,
            Protocol::Admin,
        ];
        all.into_iter().find_map(|protocol| {
            let mut versions = protocol.wire_versions();
            let wire_version = versions.find(|version| protocol.alpn(*version) == alpn)?;
            Some(Self {
                protocol,
                wire_version,
            })
        })
    }
}

/// The reason for a handshake that failed because the two sides have no name in common. `None`: it is another error.
pub(crate) fn no_common_version(error: &quinn::ConnectionError) -> Option<String> {
    let code = match error {
        quinn::ConnectionError::TransportError(ours) => ours.code,
        quinn::ConnectionError::ConnectionClosed(theirs) => theirs.error_code,
        _ => return None,
    };
    let alert = rustls::AlertDescription::NoApplicationProtocol;
    (code == quinn::TransportErrorCode::crypto(alert.into())).then(|| {
        format!(
            "no protocol version in common: this program works with {WIRE_VERSION_OLDEST} to {WIRE_VERSION}; {UPGRADE_PATH}"
        )
    })
}

/// A program from this version on is refused only after the handshake, when it has a name and can read the reason.
const NAMED_VERSION_OLDEST: u32 = 12;

/// The protocol between nodes, in the oldest version that this program works with.
pub const PEER_ALPN: &[u8] = b"quorate-peer/16";

/// The protocol for administrators of the cluster.
pub(crate) const ADMIN_ALPN: &[u8] = b"quorate-admin/1";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_the_same() {
        for (protocol, name) in [
            (Protocol::Peer, "quorate-peer"),
            (Protocol::Second, "quorate-background"),
            (Protocol::Client, "quorate-client"),
        ] {
            let names =
                [17, 16, 15, 14, 13, 12].map(|number| format!("{name}/{number}").into_bytes());
            assert_eq!(protocol.alpns(), names);
            for (alpn, wire_version) in names.iter().zip([17, 16, 15, 14, 13, 12]) {
                let parsed = Negotiated::parse(alpn).unwrap();
                assert_eq!(parsed.protocol, protocol);
                assert_eq!(parsed.wire_version, wire_version);
            }
        }
        assert_eq!(Protocol::Admin.alpns(), [ADMIN_ALPN]);
    }
}

//! How gossip identifies a node: by the hash of its name, because every message begins with a list of all nodes.
//!
//! All 64 bits of the [`NodeTag`] are used, as 11 characters. That is enough because the ring already refuses two
//! names with the same tag, so there is no second kind of collision. It is also needed. With 4 bytes, two of 1,000
//! nodes would collide in one ring of 8,600, and someone who gets a certificate for a name of their choice could find
//! a name that collides with that of a certain node: within two minutes on one core. With 6 bytes, 100 cores need a
//! day for that; with 8 bytes, a century. The 5 characters that 4-byte ids would save are a tenth of an entry, of
//! which 41 bytes are address, start and versions.

use std::net::SocketAddr;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use chitchat::ChitchatId;

use quorate_core::model::{NodeId, NodeTag};

/// One start of a node, as gossip identifies it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GossipId {
    /// The hash of the node's name.
    pub(crate) tag: NodeTag,
    pub(crate) incarnation: u64,
    pub(crate) addr: SocketAddr,
}

impl GossipId {
    pub(crate) fn new(name: &NodeId, incarnation: u64, addr: SocketAddr) -> Self {
        Self {
            tag: name.tag(),
            incarnation,
            addr,
        }
    }

    /// `None` if the id is not written as [`Self::to_chitchat`] writes it.
    pub(crate) fn from_chitchat(id: &ChitchatId) -> Option<Self> {
        // The decoder wants room for three bytes of each four characters.
        let mut bytes = [0; 9];
        let text = id.node_id.as_bytes();
        let length = BASE64_URL_SAFE_NO_PAD.decode_slice(text, &mut bytes).ok()?;
        let tag = bytes[..length].try_into().ok()?;
        Some(Self {
            tag: NodeTag(u64::from_be_bytes(tag)),
            incarnation: id.generation_id,
            addr: id.gossip_advertise_addr,
        })
    }

    pub(crate) fn to_chitchat(self) -> ChitchatId {
        let text = BASE64_URL_SAFE_NO_PAD.encode(self.tag.0.to_be_bytes());
        ChitchatId::new(text, self.incarnation, self.addr)
    }

    /// The size of its entry in the digest at the beginning of a message: 2 + 11 bytes for the tag, 8 for the
    /// incarnation, 7 or 19 for the address, and 24 for the heartbeat and two versions.
    pub(super) const fn digest_bytes(&self) -> usize {
        if self.addr.is_ipv4() { 52 } else { 64 }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use chitchat::Serializable;

    use super::*;

    #[test]
    fn an_id_survives_chitchat_and_has_the_computed_size() {
        let name = "a-name-of-up-to-63-characters".parse().unwrap();
        for addr in [([127, 0, 0, 1], 7).into(), (Ipv6Addr::LOCALHOST, 7).into()] {
            let id = GossipId::new(&name, 8, addr);
            let chitchat = id.to_chitchat();
            assert_eq!(GossipId::from_chitchat(&chitchat), Some(id));
            assert_eq!(chitchat.serialized_len() + 3 * 8, id.digest_bytes());
        }
    }

    #[test]
    fn there_is_one_text_for_each_id() {
        let text = |text: &str| ChitchatId::new(text, 1, ([127, 0, 0, 1], 1).into());
        assert!(GossipId::from_chitchat(&text("AAAAAAAAAAA")).is_some());
        // Bits beyond the 64, padding, other lengths, a whole name.
        for other in [
            "AAAAAAAAAAB",
            "AAAAAAAAAAA=",
            "AAAAAAAAAAAA",
            "AAAAAAAAAA",
            "",
            "n0",
        ] {
            assert!(GossipId::from_chitchat(&text(other)).is_none(), "{other}");
        }
    }
}

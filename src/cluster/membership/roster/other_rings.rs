//! The nodes that belong to another ring of the same cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::{IncompatiblePeer, Refused, Roster};
use quorate_core::model::Millis;

impl Roster {
    /// Reports each node of another ring once.
    pub(super) fn note_other_rings(&mut self) {
        self.note_renaming();
        for (id, peer) in &mut self.peers {
            let other = peer.other_ring(self.ring_id);
            if std::mem::replace(&mut peer.reported_ring_id, other) != other {
                let refused = IncompatiblePeer::of_other_ring(id, peer, self.ring_id);
                self.refused.extend(refused.map(Refused::OtherRing));
            }
        }
    }

    /// See [`Directory::has_other_ring_only`](crate::membership::Directory::has_other_ring_only).
    pub(crate) fn has_other_ring_only(&self, mut listed: BTreeSet<SocketAddr>) -> bool {
        for entry in self
            .table
            .entries()
            .filter(|entry| self.is_reachable(&entry.id))
        {
            listed.remove(&entry.quic);
        }
        let others = self
            .peers
            .values()
            .filter(|peer| peer.live && peer.other_ring(self.ring_id).is_some());
        !listed.is_empty()
            && listed.is_subset(
                &others
                    .filter_map(|peer| Some(peer.entry.as_ref()?.quic))
                    .collect(),
            )
    }

    pub(super) fn note_renaming(&mut self) {
        for (id, peer) in &mut self.peers {
            let epoch = peer.load.as_ref().map_or_default(|load| load.ring);
            peer.is_renaming =
                self.record
                    .as_ref()
                    .zip(peer.ring_id)
                    .is_some_and(|(own, theirs)| {
                        own.may_become(theirs)
                            || (self.ring.contains(id) && own.comes_from(theirs, epoch))
                    });
        }
    }

    /// The running nodes of other rings that serve: their addresses, since when their rings have served, and their IDs.
    pub(crate) fn rivals(&self) -> Vec<(SocketAddr, (Millis, u64))> {
        let running = self
            .peers
            .values()
            .filter(|peer| peer.live && peer.differs.is_none());
        running
            .filter_map(|peer| {
                let serving = peer.load.as_ref()?.details.serving?;
                (peer.other_ring(self.ring_id)? == serving.1)
                    .then_some((peer.entry.as_ref()?.quic, serving))
            })
            .collect()
    }
}

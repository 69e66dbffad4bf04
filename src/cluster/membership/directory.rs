//! The interface to membership: the ring and what its nodes publish.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use super::briefing::{AttachedProxy, Outline};
use super::{Absence, Birth, Candidate, IncompatiblePeer, Load, ServerList, Wanted};
use crate::anti_entropy::DigestGossip;
use crate::epoch::keeper::RingKeeper;
use quorate_core::model::{Millis, NodeId, NodeTag};
use quorate_core::ring::{MemberEntry, Share, View};
use quorate_node::context::NodeContext;
use quorate_node::state::pubsub::Channels;

/// The ring, and what its nodes publish about themselves. Implemented by [`Membership`](super::Membership), by [`Attachment`](super::Attachment), and
/// by an in-memory version for tests.
pub trait Directory: DigestGossip {
    /// The ring, as it changes.
    fn view(&self) -> watch::Receiver<Arc<View>>;

    /// The incarnation of this node: it grows with every start.
    fn incarnation(&self) -> u64;

    /// Whether the data directory was empty. As far as this node knows, it has never run before.
    fn is_first_start(&self) -> bool;

    /// Publishes this node's load with the next gossip round.
    fn publish_load(&self, load: Load);

    /// The load that each other node published last.
    fn loads(&self) -> BTreeMap<NodeId, Load>;

    /// The members that this node cannot reach, or that are about to stop.
    fn absences(&self) -> BTreeMap<NodeId, Absence>;

    /// Publishes whether this node is about to stop. Resolves when the other nodes should have received it.
    fn publish_stopping(&self, is_stopping: bool) -> Published<'_>;

    /// The encoded member table, for a peer that requests it.
    fn table_bytes(&self) -> Bytes;

    /// Nodes that are kept out of the ring because their parameters differ, or because they belong to another one.
    fn incompatible_peers(&self) -> Vec<IncompatiblePeer>;

    /// Where the epochs of the ring are kept; `None` if the ring never changes.
    fn keeper(&self) -> Option<Arc<RingKeeper>> {
        None
    }

    /// Whether a node with the same parameters as this one has published that it acts by an epoch.
    fn has_peer_in_ring(&self) -> bool {
        false
    }

    /// Who may decide the first epoch, while this node knows none.
    fn birth(&self) -> Birth {
        Birth::Alone
    }

    /// The seeds at which this node has met no other node.
    fn silent_seeds(&self) -> Vec<String> {
        Vec::new()
    }

    /// The addresses of all nodes that exist. `None`: that is not known now; it is then looked up, if possible.
    fn discovered(&self) -> Option<BTreeSet<SocketAddr>> {
        None
    }

    /// Whether discovery lists nodes that this one cannot reach, and all of them belong to another ring.
    fn has_other_ring_only(&self) -> bool {
        false
    }

    /// The ring that has [served](super::Details::serving) longest among the other rings that discovery lists.
    fn oldest_rival(&self) -> Option<(Millis, u64)> {
        None
    }

    /// The addresses that discovery has listed several times, but at which no node of this ring is known.
    fn unknown_addresses(&self) -> Vec<SocketAddr> {
        Vec::new()
    }

    /// The incarnation that this node has stored before this start; 0: none.
    fn last_incarnation(&self) -> u64 {
        0
    }

    /// The nodes that could be in the ring, or could leave it.
    fn candidates(&self) -> Vec<Candidate> {
        Vec::new()
    }

    /// Notes whether a node shall be in the ring. Returns whether it is known.
    fn set_wanted(&self, _id: &NodeId, _wanted: Wanted) -> bool {
        false
    }

    /// Writes what [`Self::set_wanted`] has noted to disk now, if that is possible. It blocks for the disk.
    fn save_wanted(&self) {}

    /// Publishes the zone and weight in the settings of this node, if they have changed.
    fn set_share(&self, _share: Share) {}

    /// Notes that a node shall keep this zone and weight, until it restarts or its settings get other ones.
    fn revert_share(&self, _id: &NodeId, _share: Share) {}

    /// Stops gossiping. The node stays in the ring.
    fn stop(&self) {}

    /// The view in which a node that has stopped will start again. An epoch may have reached the disk too late for
    /// [`Self::view`]; no later one does. It blocks for the disk, but for `wait_max` at most.
    fn last_view(&self, _wait_max: Duration) -> Arc<View> {
        Arc::clone(&self.view().borrow())
    }

    /// How this node is attached to the members, if it is a proxy.
    fn attachment(&self) -> Option<&dyn ProxySide> {
        None
    }

    /// The last epoch in which the ring gave something up; 0 if it never did.
    fn loss_epoch(&self) -> u64 {
        self.keeper()
            .and_then(|keeper| {
                let record = keeper.record()?;
                let losses = record.losses.as_ref()?;
                Some(
                    losses
                        .reopened_in
                        .max(losses.emptied.last().map_or_default(|last| last.epoch)),
                )
            })
            .unwrap_or(0)
    }

    /// The connected nodes that gossip with this one, whether or not they are in the ring.
    fn connected_nodes(&self) -> Vec<MemberEntry> {
        Vec::new()
    }

    /// Sets which connections are those of attached proxies, which do not gossip.
    fn set_proxies(&self, _proxies: BTreeSet<NodeTag>) {}

    /// Gossips with the node at this address, as with a seed.
    fn greet(&self, _address: SocketAddr) {}

    /// This node's port for large values.
    fn background_port(&self) -> Option<u16> {
        None
    }

    /// The number of gossip messages that failed their validation.
    fn refused_messages(&self) -> u64;
}

/// What only the directory of a proxy can do.
pub trait ProxySide: Send + Sync {
    /// Attaches its node to the members, until the tasks of that are stopped.
    fn start(&self, node: NodeContext, channels: Arc<Channels>);

    /// Checks in with a member now.
    fn prompt(&self, member: NodeTag);

    /// What this proxy says about itself.
    fn introduction(&self) -> AttachedProxy;

    /// Why a member has refused this proxy lately, if one has.
    fn refusal(&self) -> Option<quorate_net::Rejection>;

    /// The ring as a member has outlined it.
    fn outline(&self) -> Option<Arc<Outline>>;

    /// The nodes that clients can reach, as the members that reply have listed them.
    fn server_list(&self) -> ServerList;
}

/// Resolves when something has been published.
pub type Published<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

//! Which nodes gossip may know. Each message begins with a digest of all of them, so their number is limited.
//!
//! Three rules keep room for the members of the ring:
//! - a node that is not a member is admitted only while the ring has room for it, see [`members_max`];
//! - earlier starts of a node, which the others are about to forget, may not use the [`RESERVED_BYTES`];
//! - nothing may exceed [`DIGEST_BYTES_MAX`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::Notify;

use super::gossip_id::GossipId;
use super::refusals::GossipRefusal;
use quorate_core::model::{NodeId, NodeTag, lock};

/// The nodes that chitchat knows, including those in messages that it is about to process.
#[derive(Debug)]
pub(crate) struct KnownIds {
    own: GossipId,
    state: Mutex<State>,
    is_impersonated: AtomicBool,
    on_impersonated: Notify,
    /// The version of the last key that this node has published.
    published: AtomicU64,
}

#[derive(Debug)]
struct State {
    ids: BTreeSet<GossipId>,
    /// The IDs that were admitted last. chitchat may not have processed their message yet.
    admitted: Vec<GossipId>,
    members: Members,
}

/// The members of the ring, by the hash of their names. Empty while no ring was decided.
pub(crate) type Members = BTreeMap<NodeTag, NodeId>;

impl KnownIds {
    pub(crate) fn new(own: GossipId, members: Members) -> Self {
        let state = State {
            ids: BTreeSet::from([own]),
            admitted: Vec::new(),
            members,
        };
        Self {
            own,
            state: Mutex::new(state),
            is_impersonated: AtomicBool::new(false),
            on_impersonated: Notify::new(),
            published: AtomicU64::new(0),
        }
    }

    /// Whether `id` is the gossip ID of this node's present start.
    ///
    /// If others send data in this node's name, other nodes may have accepted that data, and would ignore what this node
    /// publishes under the same ID: see [`Self::is_impersonated`].
    pub(crate) fn is_own(&self, id: GossipId) -> bool {
        id == self.own
    }

    /// Notes the version of this node's keys. Call it before chitchat can send them.
    pub(crate) fn on_published(&self, version: u64) {
        self.published.fetch_max(version, Ordering::Relaxed);
    }

    /// Whether this node's keys have reached a version.
    pub(super) fn has_published(&self, version: u64) -> bool {
        version <= self.published.load(Ordering::Relaxed)
    }

    /// Notes that another node has sent data in the name of this start of this node.
    pub(crate) fn set_impersonated(&self) {
        self.is_impersonated.store(true, Ordering::Relaxed);
        self.on_impersonated.notify_one();
    }

    /// Resolves when [`Self::is_impersonated`] is true.
    pub(crate) async fn impersonated(&self) {
        while !self.is_impersonated() {
            self.on_impersonated.notified().await;
        }
    }

    /// Whether another node has sent data in the name of this start of this node.
    pub(crate) fn is_impersonated(&self) -> bool {
        self.is_impersonated.load(Ordering::Relaxed)
    }

    /// Takes over the nodes that chitchat knows now.
    pub(crate) fn refresh(&self, ids: impl Iterator<Item = GossipId>) {
        let mut state = lock(&self.state);
        state.ids = ids.chain(state.admitted.iter().copied()).collect();
    }

    /// Takes over the members of the ring.
    pub(crate) fn set_members(&self, members: Members) {
        lock(&self.state).members = members;
    }

    /// Adds the nodes that a message names, as far as there is room. Returns those that must be left out of it.
    pub(super) fn admit(
        &self,
        from: &NodeId,
        named: &[GossipId],
    ) -> Result<BTreeSet<GossipId>, GossipRefusal> {
        let mut state = lock(&self.state);
        let members_max = members_max(self.own.addr);
        let known_member = state.members.get(&from.tag());
        // A node that is not a member may itself be the one without room, and must not refuse the members.
        let is_member = state.members.contains_key(&self.own.tag);
        let is_full = GossipRefusal::RingIsFull { members_max };
        match known_member {
            Some(member) if is_member && member != from => {
                let member = member.clone();
                return Err(GossipRefusal::SameHash { member });
            }
            None if is_member && state.members.len() >= members_max => return Err(is_full),
            Some(_) | None => {}
        }
        let is_joining = is_member && known_member.is_none();
        let left_out = state.admit(named, members_max);
        match left_out.iter().any(|id| id.tag == from.tag()) {
            false => Ok(left_out),
            true if is_joining => Err(is_full),
            true => Err(GossipRefusal::NoRoomYet),
        }
    }
}

impl State {
    fn admit(&mut self, named: &[GossipId], members_max: usize) -> BTreeSet<GossipId> {
        let is_new = |id: &&GossipId| !self.ids.contains(id);
        let mut new: Vec<GossipId> = named.iter().filter(is_new).copied().collect();
        self.admitted.clear();
        if new.is_empty() {
            return BTreeSet::new();
        }
        let mut latest: BTreeMap<NodeTag, u64> = BTreeMap::new();
        for id in self.ids.iter().chain(&new) {
            let incarnation = latest.entry(id.tag).or_default();
            *incarnation = id.incarnation.max(*incarnation);
        }
        let mut nodes: BTreeSet<NodeTag> = self.ids.iter().map(|id| id.tag).collect();
        nodes.extend(self.members.keys());
        let mut bytes: usize = self.ids.iter().map(GossipId::digest_bytes).sum();
        let is_superseded = |id: &GossipId| latest.get(&id.tag) != Some(&id.incarnation);
        new.sort_by_key(is_superseded);
        let mut left_out = BTreeSet::new();
        for id in new {
            let reserved = if is_superseded(&id) {
                RESERVED_BYTES
            } else {
                0
            };
            let fits = bytes + id.digest_bytes() <= DIGEST_BYTES_MAX - reserved;
            if fits && (nodes.contains(&id.tag) || nodes.len() < members_max) {
                bytes += id.digest_bytes();
                nodes.insert(id.tag);
                self.ids.insert(id);
                self.admitted.push(id);
            } else {
                left_out.insert(id);
            }
        }
        left_out
    }
}

/// How many members a ring can have: 1,000 with IPv4 addresses, 812 with IPv6 addresses.
pub(crate) const fn members_max(own: SocketAddr) -> usize {
    let entry = GossipId {
        tag: NodeTag(0),
        incarnation: 0,
        addr: own,
    };
    (DIGEST_BYTES_MAX - RESERVED_BYTES) / entry.digest_bytes()
}

/// chitchat writes a digest of all nodes into each message of at most 65,507 bytes, and its arithmetic wraps if it does
/// not fit. This limit leaves room for news.
const DIGEST_BYTES_MAX: usize = 60_000;
/// For members that restart: they count twice until their earlier start is forgotten. Enough for 125 at once; further
/// ones are admitted some seconds later.
const RESERVED_BYTES: usize = 8_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn name(number: usize) -> NodeId {
        format!("n{number}").parse().unwrap()
    }

    fn id(number: usize, incarnation: u64) -> GossipId {
        GossipId::new(&name(number), incarnation, ([127, 0, 0, 1], 1).into())
    }

    /// The ids that node 0 knows. The members are the nodes in `ring`.
    fn known(ring: std::ops::Range<usize>) -> KnownIds {
        let members = ring.map(|number| (name(number).tag(), name(number)));
        KnownIds::new(id(0, 1), members.collect())
    }

    fn bytes(known: &KnownIds) -> usize {
        let state = lock(&known.state);
        state.ids.iter().map(GossipId::digest_bytes).sum()
    }

    #[test]
    fn a_ring_has_room_for_1000_members_and_no_more() {
        let known = known(0..999);
        let all: Vec<_> = (0..999).map(|number| id(number, 1)).collect();
        assert_eq!(known.admit(&name(1), &all), Ok(BTreeSet::new()));
        // One more joins.
        assert_eq!(known.admit(&name(999), &[id(999, 1)]), Ok(BTreeSet::new()));
        let full = Err(GossipRefusal::RingIsFull { members_max: 1_000 });
        assert_eq!(known.admit(&name(1_000), &[id(1_000, 1)]), full);
        // A member may name it, but it stays unknown.
        let named = [id(1, 1), id(1_000, 1)];
        let left_out = BTreeSet::from([id(1_000, 1)]);
        assert_eq!(known.admit(&name(1), &named), Ok(left_out));
    }

    #[test]
    fn members_that_are_down_keep_their_place() {
        let known = known(0..1_000);
        let full = Err(GossipRefusal::RingIsFull { members_max: 1_000 });
        assert_eq!(known.admit(&name(1_000), &[id(1_000, 1)]), full);
        assert_eq!(known.admit(&name(999), &[id(999, 1)]), Ok(BTreeSet::new()));
    }

    #[test]
    #[ignore = "slow without optimisation"]
    fn members_of_a_full_ring_can_restart_and_the_digest_stays_below_its_limit() {
        let known = known(0..1_000);
        let all: Vec<_> = (0..1_000).map(|number| id(number, 1)).collect();
        assert_eq!(known.admit(&name(1), &all), Ok(BTreeSet::new()));
        for number in 1..150 {
            let restarted = [id(number, 2)];
            assert_eq!(known.admit(&name(number), &restarted), Ok(BTreeSet::new()));
        }
        // An earlier start does not use the room that is left, a later one does.
        let earlier = id(1, 0);
        let left_out = known.admit(&name(2), &[id(2, 2), earlier]);
        assert_eq!(left_out, Ok(BTreeSet::from([earlier])));
        for number in 150..1_000 {
            let refused = known.admit(&name(number), &[id(number, 2)]);
            std::assert_matches!(refused, Ok(_) | Err(GossipRefusal::NoRoomYet));
        }
        assert!((DIGEST_BYTES_MAX - 52..=DIGEST_BYTES_MAX).contains(&bytes(&known)));
        // The earlier starts are forgotten.
        known.refresh((0..1_000).map(|number| id(number, 2)));
        let last = [id(999, 3)];
        assert_eq!(known.admit(&name(999), &last), Ok(BTreeSet::new()));
    }

    #[test]
    fn what_chitchat_has_not_processed_yet_stays_known() {
        let known = known(0..1);
        assert_eq!(known.admit(&name(1), &[id(1, 1)]), Ok(BTreeSet::new()));
        known.refresh([id(0, 1)].into_iter());
        assert_eq!(bytes(&known), 2 * 52);
        assert_eq!(known.admit(&name(2), &[id(2, 1)]), Ok(BTreeSet::new()));
        known.refresh([id(0, 1)].into_iter());
        assert_eq!(bytes(&known), 2 * 52, "the message before was processed");
    }

    #[test]
    fn a_name_with_the_hash_of_a_member_is_refused() {
        // Found by a search of 10^10 names.
        let [member, other]: [NodeId; 2] =
            ["QFtrGajEfcJ", "xxrYCQjXLRD"].map(|name| name.parse().unwrap());
        assert_eq!(member.tag(), other.tag());
        let known = known(0..1);
        let names = [name(0), member.clone()];
        known.set_members(names.map(|name| (name.tag(), name)).into());
        let id = GossipId::new(&other, 1, ([127, 0, 0, 1], 2).into());
        assert_eq!(known.admit(&member, &[id]), Ok(BTreeSet::new()));
        assert_eq!(
            known.admit(&other, &[id]),
            Err(GossipRefusal::SameHash { member })
        );
    }
}

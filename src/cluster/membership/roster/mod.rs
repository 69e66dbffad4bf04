//! What is known of each node, and the decisions based on it: which nodes are in the ring, which are reachable,
//! which to connect to, and whose member table to fetch. Pure: gossip, connections and time come in as events.
//!
//! There are only three ways for a node to enter the ring. This node has a connection to it, which proves its
//! name by its certificate, and it publishes its own entry; or it is in the member table of a ring member; or it
//! is in the table that this node has stored on disk. Being named in gossip is not enough.
//!
//! A node of another ring of the same cluster counts as unreachable, and nothing that it publishes is used.
//!
//! Gossip forgets a node within seconds after it has died. What it published last is kept here for longer, and the
//! table keeps the node itself.

mod other_rings;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::birth::Claim;
use super::gossip::gossip_id::GossipId;
use super::gossip::known_ids::{Members, members_max};
use super::peer::{ConnectionState, Peer};
use super::published::{
    BIRTH_KEY, DETAILS_KEY, LOAD_KEY, Load, PARAMS_KEY, Params, RING_ID_KEY, RING_KEY, TABLE_KEY,
    parse_details, parse_entry, parse_load,
};
use super::views::as_decided;
use quorate_core::digest::DigestSet;
use quorate_core::model::{NodeId, NodeTag};
use quorate_core::ring::{
    Member, MemberEntry, MemberState, MemberTable, RingMember, RingParams, RingRecord, Role, Share,
    epoch_of,
};

/// Everything that membership knows.
#[derive(Debug)]
pub(super) struct Roster {
    self_id: NodeId,
    /// The incarnation under which this node gossips.
    incarnation: u64,
    /// See [`Self::is_superseded`].
    outbid_since: Option<Instant>,
    /// The zone and weight in the settings of this node.
    configured: Option<Share>,
    params: Params,
    table: MemberTable,
    /// A hash of the table. Peers with another one have other news.
    digest: String,
    peers: BTreeMap<NodeId, Peer>,
    /// The names in the entries that gossip has published under an id.
    names: BTreeMap<GossipId, Named>,
    /// The unreachable members. They stay here after gossip has forgotten them.
    absences: BTreeMap<NodeId, Absence>,
    /// Nodes that are kept out of the ring and were not reported yet. Each is reported once.
    refused: Vec<Refused>,
    /// The members of the ring, if it was decided. Those that shall leave are members until they have left.
    ring: BTreeSet<NodeId>,
    /// The ID of that ring.
    ring_id: Option<u64>,
    record: Option<RingRecord>,
    /// When this node began to listen to others.
    began: Option<Instant>,
    /// When a member was greeted last: see [`Todo::greet`].
    greeted_at: Option<Instant>,
    /// How long gossip needs from then on to know which nodes are alive.
    pub(super) first_rounds: Duration,
    /// Whether this node is the home of all keys while no ring is known. Otherwise they have none.
    pub(super) is_meant_alone: bool,
    /// The first node that has published the ID of a ring. It is remembered after that node has become unreachable.
    ring_seen_at: Option<NodeId>,
}

/// A member of the ring that is not reachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Absence {
    /// Since when the member has been unreachable.
    pub since: Instant,
    /// Whether the member had announced that it was about to stop.
    pub is_stopping: bool,
    /// Whether there still is a connection to the member.
    pub is_connected: bool,
}

/// A node that could be in the ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// What is known of the candidate. The state is `Left` if the candidate shall not be in the ring.
    pub entry: MemberEntry,
    /// Whether this node can reach the candidate. True for this node itself.
    pub is_reachable: bool,
    /// Whether gossip brings the candidate's heartbeats, maybe only through other nodes, and the candidate is neither about
    /// to stop nor kept out.
    pub is_alive: bool,
}

/// A node that is kept out of the ring because its parameters differ, or because it belongs to another ring.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IncompatiblePeer {
    /// The peer's name.
    pub id: NodeId,
    /// The peer's parameters, as text.
    pub theirs: String,
    /// This node's parameters.
    pub ours: String,
    /// What differs is the ID of the ring.
    pub is_of_other_ring: bool,
}

impl IncompatiblePeer {
    fn of_other_ring(id: &NodeId, peer: &Peer, own_ring_id: Option<u64>) -> Option<Self> {
        Some(Self {
            id: id.clone(),
            theirs: format!("ring={:016x}", peer.other_ring(own_ring_id)?),
            ours: format!("ring={:016x}", own_ring_id?),
            is_of_other_ring: true,
        })
    }
}

/// A node that is kept out of the ring, to be reported in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Refused {
    /// The node's parameters differ from this node's.
    Params(IncompatiblePeer),
    /// The node belongs to another ring of the same cluster.
    OtherRing(IncompatiblePeer),
    /// The node publishes the entry of another node, or an unreadable one.
    Entry {
        /// The refused node's address.
        addr: SocketAddr,
    },
}

/// The name of a node that gossip identifies by the hash of its name.
#[derive(Debug)]
struct Named {
    /// The node's name; `None` if the node has published an entry in another name.
    id: Option<NodeId>,
    /// The version of the node's gossip keys when its entry was read.
    version: u64,
    /// When gossip knew the node last.
    seen_at: Instant,
}

/// The gossiped state of one node.
pub(super) struct Gossiped<'a> {
    pub(super) id: GossipId,
    pub(super) version: u64,
    pub(super) live: bool,
    pub(super) value: &'a dyn Fn(&str) -> Option<String>,
}

/// What the driver has to do after an event.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Todo {
    /// Nodes to connect to.
    pub(super) meet: Vec<(NodeId, SocketAddr)>,
    /// A member whose table to fetch.
    pub(super) fetch: Option<NodeId>,
    /// The address of a connected member that gossip has forgotten or does not know yet.
    pub(super) greet: Option<SocketAddr>,
    /// Nodes that were refused since the last call.
    pub(super) refused: Vec<Refused>,
    /// All nodes that belong to another ring, or have other parameters. One may have the name of a member of this one.
    pub(super) of_other_rings: Vec<NodeTag>,
}

/// Whether a node shall be in the ring.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wanted {
    /// The node stays in the ring.
    Stays,
    /// The node leaves the ring.
    Leaves,
    /// The node leaves the ring, and joins again if it turns out to be running.
    Lost,
    /// The node leaves the ring when the named successor can take its place.
    ReplacedBy(NodeId),
}

impl Roster {
    pub(super) fn new(self_id: NodeId, params: &RingParams, table: MemberTable) -> Self {
        let params = Params::of(params);
        Self {
            incarnation: table.get(&self_id).map_or_default(|own| own.incarnation),
            outbid_since: None,
            configured: table
                .get(&self_id)
                .map(|own| Share::of(&own.zone, own.weight)),
            self_id,
            params,
            digest: digest_text(&table),
            table,
            peers: BTreeMap::new(),
            names: BTreeMap::new(),
            absences: BTreeMap::new(),
            refused: Vec::new(),
            ring: BTreeSet::new(),
            ring_id: None,
            record: None,
            began: None,
            greeted_at: None,
            first_rounds: FIRST_ROUNDS,
            is_meant_alone: false,
            ring_seen_at: None,
        }
    }

    pub(super) const fn table(&self) -> &MemberTable {
        &self.table
    }

    /// The hash of the table.
    pub(super) fn digest(&self) -> &str {
        &self.digest
    }

    /// The names of the ring's members, by their hash. Empty while no ring was decided.
    pub(super) fn ring_names(&self) -> Members {
        let named = |id: &NodeId| (id.tag(), id.clone());
        self.ring.iter().map(named).collect()
    }

    /// The ID of the ring, if it was decided.
    pub(super) const fn ring_id(&self) -> Option<u64> {
        self.ring_id
    }

    /// The peers that do not belong to another ring.
    fn own_peers(&self) -> impl Iterator<Item = (&NodeId, &Peer)> {
        let peers = self.peers.iter();
        peers.filter(|(_, peer)| peer.other_ring(self.ring_id).is_none())
    }

    pub(super) fn loads(&self) -> BTreeMap<NodeId, Load> {
        let load = |(id, peer): (&NodeId, &Peer)| Some((id.clone(), peer.load.clone()?));
        self.own_peers().filter_map(load).collect()
    }

    pub(super) fn connected(&self) -> Vec<MemberEntry> {
        let peers = self
            .own_peers()
            .filter(|(_, peer)| peer.is_connected() && peer.differs.is_none());
        peers
            .filter_map(|(id, _)| self.table.get(id).cloned())
            .collect()
    }

    pub(super) const fn absences(&self) -> &BTreeMap<NodeId, Absence> {
        &self.absences
    }

    pub(super) fn incompatible_peers(&self) -> Vec<IncompatiblePeer> {
        let incompatible = |(id, peer): (&NodeId, &Peer)| {
            let Some(theirs) = peer.differs.clone() else {
                return IncompatiblePeer::of_other_ring(id, peer, self.ring_id);
            };
            Some(IncompatiblePeer {
                id: id.clone(),
                theirs,
                ours: self.params.to_string(),
                is_of_other_ring: false,
            })
        };
        let alive = self.peers.iter().filter(|(_, peer)| peer.live);
        alive.filter_map(incompatible).collect()
    }

    pub(super) fn digest_sets(&self) -> BTreeMap<NodeTag, Arc<DigestSet>> {
        let digest_set = |(id, peer): (&NodeId, &Peer)| Some((id.tag(), peer.digest_set.clone()?));
        self.own_peers().filter_map(digest_set).collect()
    }

    /// Takes over the gossiped state of a node, once its entry has arrived. Of several incarnations of one node, the
    /// latest counts.
    pub(super) fn on_gossip(&mut self, now: Instant, gossiped: &Gossiped<'_>) {
        let Some(id) = self.name_of(now, gossiped) else {
            return;
        };
        let Gossiped {
            id: GossipId { incarnation, .. },
            version,
            live,
            value,
        } = gossiped;
        if id == self.self_id || (self.peers.len() >= PEERS_MAX && !self.peers.contains_key(&id)) {
            return;
        }
        let peer = self.peers.entry(id.clone()).or_default();
        peer.gossiped_at = Some(now);
        if *incarnation < peer.seen.0 {
            return;
        }
        peer.live = *live;
        if peer.seen == (*incarnation, *version) {
            return;
        }
        peer.seen = (*incarnation, *version);
        let entry = value(RING_KEY).and_then(|text| parse_entry(&text));
        peer.entry = entry.filter(|entry| entry.id == id && entry.incarnation == *incarnation);
        peer.read_digests(*value);
        let details = value(DETAILS_KEY)
            .and_then(|text| parse_details(&text))
            .unwrap_or_default();
        peer.load = value(LOAD_KEY)
            .and_then(|text| parse_load(&text))
            .map(|load| Load { details, ..load });
        peer.table_digest = value(TABLE_KEY);
        peer.ring_id = value(RING_ID_KEY).and_then(|text| text.parse().ok());
        if peer.ring_id.is_some() {
            self.ring_seen_at.get_or_insert_with(|| id.clone());
        }
        peer.claim = value(BIRTH_KEY).map_or_default(|text| Claim::parse(&text));
        if let Some(theirs) = value(PARAMS_KEY) {
            let works = |theirs: Params| self.params.works_with(&theirs);
            let differs = !theirs.parse().is_ok_and(works);
            if differs && peer.differs.is_none() {
                let ours = self.params.to_string();
                self.refused.push(Refused::Params(IncompatiblePeer {
                    id,
                    theirs: theirs.clone(),
                    ours,
                    is_of_other_ring: false,
                }));
            }
            peer.differs = differs.then_some(theirs);
        }
    }

    /// The name of a node, from the entry that it has published.
    fn name_of(&mut self, now: Instant, gossiped: &Gossiped<'_>) -> Option<NodeId> {
        let GossipId { tag, addr, .. } = gossiped.id;
        let known = self.names.get_mut(&gossiped.id);
        let is_first = known.is_none();
        if let Some(named) = known
            && (named.id.is_some() || named.version == gossiped.version)
        {
            named.seen_at = now;
            return named.id.clone();
        }
        let text = (gossiped.value)(RING_KEY)?;
        let id = parse_entry(&text).map(|entry| entry.id);
        let id = id.filter(|id| id.tag() == tag);
        if id.is_none() && is_first {
            self.refused.push(Refused::Entry { addr });
        }
        let named = Named {
            id: id.clone(),
            version: gossiped.version,
            seen_at: now,
        };
        self.names.insert(gossiped.id, named);
        id
    }

    /// Removes nodes that gossip has forgotten for a while and that are not connected. Call it after
    /// [`Self::on_gossip`] for all nodes that gossip knows at this time.
    pub(super) fn retain(&mut self, now: Instant) {
        self.names.retain(|_, named| named.seen_at == now);
        self.peers.retain(|_, peer| {
            let forgotten = peer.gossiped_at.map(|at| now.saturating_duration_since(at));
            peer.live &= peer.is_connected() || forgotten == Some(Duration::ZERO);
            peer.is_connected() || forgotten.is_some_and(|time| time < KEEP_LAST)
        });
    }

    /// Takes over which nodes are connected now.
    pub(super) fn on_connected(&mut self, now: Instant, connected: &BTreeMap<NodeId, SocketAddr>) {
        for (id, peer) in &mut self.peers {
            if peer.is_connected() && !connected.contains_key(id) {
                peer.connection = ConnectionState::LostAt(now);
            }
        }
        for id in connected.keys().filter(|id| **id != self.self_id) {
            self.peers.entry(id.clone()).or_default().connection = ConnectionState::Open;
        }
    }

    /// This node has restarted its gossip under a new incarnation. Returns its entry, which keeps what was changed since
    /// the start: a node that has left must not join again.
    pub(super) fn on_restart(&mut self, fresh: MemberEntry) -> MemberEntry {
        let incarnation = fresh.incarnation;
        let before = std::mem::replace(&mut self.incarnation, incarnation);
        let kept = self.own().filter(|own| own.incarnation == before);
        let mut own = kept.cloned().unwrap_or(fresh);
        own.incarnation = incarnation;
        self.merge_entry(own.clone());
        own
    }

    /// Whether peers ignore this node, because they know a start of it with a greater number: the disk was emptied and the
    /// clock is behind, or a second node had this name. While that one runs, the two must not supersede each other. So gossip
    /// gets the time to find out whether it is among those that are `live`.
    pub(super) fn is_superseded(
        &mut self,
        now: Instant,
        mut live: impl Iterator<Item = GossipId>,
    ) -> bool {
        // The greatest number cannot be exceeded.
        let is_later = |other: u64| other > self.incarnation && other < u64::MAX;
        let is_ignored = self.own().is_some_and(|own| is_later(own.incarnation))
            && !live.any(|id| id.tag == self.self_id.tag() && is_later(id.incarnation));
        self.outbid_since = is_ignored.then(|| self.outbid_since.unwrap_or(now));
        self.outbid_since
            .is_some_and(|since| now >= since + self.first_rounds)
    }

    /// Merges the member table of a ring member.
    pub(super) fn on_table(&mut self, table: &MemberTable) {
        if self.table.merge(table) {
            self.on_news();
        }
    }

    fn merge_entry(&mut self, entry: MemberEntry) {
        if self.table.merge_entry(entry) {
            self.on_news();
        }
    }

    /// The table has changed.
    fn on_news(&mut self) {
        // Until a ring was decided, nobody knows who will be in it.
        if !self.ring.is_empty() {
            let is_member = |id: &NodeId| self.ring.contains(id) || *id == self.self_id;
            if self.table.forget(is_member) {
                let table = &self.table;
                self.absences.retain(|id, _| table.get(id).is_some());
            }
        }
        self.digest = digest_text(&self.table);
    }

    /// Updates the table and the reachability of all nodes, and returns what to do. Call it after each round of
    /// events.
    pub(super) fn conclude(&mut self, now: Instant) -> Todo {
        self.note_other_rings();
        let mut todo = Todo {
            refused: std::mem::take(&mut self.refused),
            ..Todo::default()
        };
        let began = *self.began.get_or_insert(now);
        // Gossip needs a few rounds to judge. Until then, a member that is connected is taken to be alive: if this one
        // thought that all homes of a key were down, it would miss what they hold.
        let is_early = now < began + self.first_rounds;
        self.merge_entries();
        for (id, peer) in &mut self.peers {
            // With other parameters, it would place keys differently in the same epoch.
            let is_of_other_ring =
                peer.other_ring(self.ring_id).is_some() || peer.differs.is_some();
            todo.of_other_rings
                .extend(is_of_other_ring.then(|| id.tag()));
            let is_presumed_live = is_early && (self.ring.is_empty() || self.ring.contains(id));
            let is_to_leave = self
                .table
                .get(id)
                .is_some_and(|entry| entry.state == MemberState::Left);
            peer.reachable = (peer.live || is_presumed_live)
                && !is_of_other_ring
                // Its leave would wait for ever.
                && !(is_to_leave && peer.cannot_store())
                && !peer.is_stopping()
                && (peer.is_connected() || peer.was_lost_lately(now));
            let is_member = self.table.get(id).is_some();
            if !peer.is_connected()
                && !is_member
                && peer.live
                && todo.meet.len() < MEET_UNKNOWN_MAX
                && let Some(entry) = &peer.entry
            {
                todo.meet.push((id.clone(), entry.quic));
            }
            let has_news = is_member
                && !is_of_other_ring
                && peer.is_connected()
                && peer
                    .table_digest
                    .as_ref()
                    .is_some_and(|digest| *digest != self.digest)
                && peer.fetch_after.is_none_or(|after| after <= now);
            if has_news && todo.fetch.is_none() {
                peer.fetch_after = Some(now + FETCH_INTERVAL);
                todo.fetch = Some(id.clone());
            }
            // Otherwise the sides of a long split, whose common seeds were removed, would never gossip again.
            if self.greeted_at.is_none_or(|at| at + GREET_PAUSE <= now)
                && peer.is_connected()
                && peer.gossiped_at.is_none_or(|at| at + GREET_INTERVAL <= now)
                && peer.greet_after.is_none_or(|after| after <= now)
                && let Some(entry) = self.table.get(id)
            {
                peer.greet_after = Some(now + GREET_INTERVAL);
                self.greeted_at = Some(now);
                todo.greet = Some(entry.quic);
            }
        }
        for entry in self.table.entries() {
            let is_unneeded = self.needs_no_connection(entry);
            if !is_unneeded && !self.peers.get(&entry.id).is_some_and(Peer::is_connected) {
                todo.meet.push((entry.id.clone(), entry.quic));
            }
        }
        self.note_absences(now);
        todo
    }

    /// Whether [`Self::conclude`] has nothing new to find until the next event.
    pub(super) fn is_settled(&self, now: Instant) -> bool {
        let is_settled = |(_, peer): (&NodeId, &Peer)| {
            if peer.is_connected() {
                peer.differs.is_some()
                    || (peer.live && peer.table_digest.as_ref() == Some(&self.digest))
            } else {
                !peer.reachable
            }
        };
        self.began
            .is_some_and(|began| now >= began + self.first_rounds)
            && self.outbid_since.is_none()
            && self.own_peers().all(is_settled)
    }

    /// Whether the peers that wait for a ring are many, and the majority.
    pub(super) fn has_rush(&self) -> bool {
        let waiting = self
            .peers
            .values()
            .filter(|peer| peer.entry.is_some() && peer.ring_id.is_none());
        waiting.count() > RUSH_ABOVE.max(self.peers.len() / 2)
    }

    /// Adds the entries of connected nodes to the table.
    fn merge_entries(&mut self) {
        let mut has_news = false;
        for peer in self.peers.values() {
            if peer.is_connected()
                && peer.differs.is_none()
                && peer.other_ring(self.ring_id).is_none()
                && let Some(entry) = &peer.entry
                && self.table.get(&entry.id) != Some(entry)
            {
                has_news |= self.table.merge_entry(entry.clone());
            }
        }
        if has_news {
            self.on_news();
        }
    }

    /// Whether no connection to a node is needed.
    fn needs_no_connection(&self, entry: &MemberEntry) -> bool {
        let has_left = entry.state == MemberState::Left && !self.ring.contains(&entry.id);
        has_left || entry.id == self.self_id
    }

    fn note_absences(&mut self, now: Instant) {
        for entry in self.table.entries() {
            let peer = self.peers.get(&entry.id);
            let is_unneeded = self.needs_no_connection(entry);
            if is_unneeded || peer.is_some_and(|peer| peer.reachable) {
                self.absences.remove(&entry.id);
                continue;
            }
            let absence = self.absences.entry(entry.id.clone());
            let absence = absence.or_insert(Absence {
                since: now,
                is_stopping: false,
                is_connected: false,
            });
            absence.is_connected = peer.is_some_and(Peer::is_connected);
            if let Some(load) = peer.and_then(|peer| peer.load.as_ref()) {
                absence.is_stopping = load.is_stopping;
            }
        }
    }

    /// See [`Directory::has_peer_in_ring`](super::Directory::has_peer_in_ring).
    pub(super) fn has_peer_in_ring(&self) -> bool {
        let has_epoch = |load: &Load| epoch_of(load.ring).is_some_and(|epoch| epoch > 0);
        let mut peers = self.peers.values();
        peers.any(|peer| peer.differs.is_none() && peer.load.as_ref().is_some_and(has_epoch))
    }

    /// A node that has published the ID of a ring: at any time, or `lately`, which is up to a minute after its death.
    pub(super) fn ring_holder(&self, lately: bool) -> Option<NodeId> {
        if !lately {
            return self.ring_seen_at.clone();
        }
        let mut peers = self.peers.iter();
        peers.find_map(|(id, peer)| peer.ring_id.map(|_| id.clone()))
    }

    /// What the other nodes with data that can be reached need in order to begin a ring.
    pub(super) fn claims(&self) -> Vec<(NodeId, Claim)> {
        let has_data = |id| {
            self.table
                .get(id)
                .is_some_and(|entry| entry.role == Role::Member)
        };
        let peers = self.peers.iter();
        let peers = peers.filter(|(id, peer)| peer.reachable && has_data(*id));
        peers
            .map(|(id, peer)| (id.clone(), peer.claim.clone()))
            .collect()
    }

    /// [`Self::members`], also after a ring was forgotten.
    pub(super) fn members_without_ring(&mut self) -> Vec<Member> {
        self.ring_id = None;
        self.record = None;
        self.ring.clear();
        self.members()
    }

    /// The nodes that could be in the ring, by name.
    pub(super) fn candidates(&self) -> Vec<Candidate> {
        let losers = self.table.conflicts();
        let own = self.table.get(&self.self_id);
        let members_max = own.map_or(usize::MAX, |own| members_max(own.quic));
        let mut room = members_max.saturating_sub(self.ring.len());
        let entries = self.table.entries();
        let entries = entries.filter(|entry| !losers.iter().any(|(loser, _)| *loser == entry.id));
        // Of nodes that join at the same time, each member may have admitted others to gossip.
        let entries = entries.filter(|entry| {
            let is_new = entry.state != MemberState::Left && !self.ring.contains(&entry.id);
            let has_room = !is_new || room > 0;
            room -= usize::from(is_new && has_room);
            has_room
        });
        let candidate = |entry: &MemberEntry| Candidate {
            is_reachable: self.is_reachable(&entry.id),
            is_alive: self.is_alive(&entry.id),
            entry: entry.clone(),
        };
        entries.map(candidate).collect()
    }

    /// Notes whether a node shall be in the ring. Returns whether it is known.
    pub(super) fn set_wanted(&mut self, id: &NodeId, wanted: Wanted) -> bool {
        let (state, successor) = match wanted {
            Wanted::Stays => (MemberState::Up, None),
            Wanted::Leaves => (MemberState::Left, None),
            Wanted::Lost => (MemberState::Left, Some(id.clone())),
            Wanted::ReplacedBy(new) => (MemberState::Left, Some(new)),
        };
        let entry = self.table.get(id).cloned();
        entry.is_some_and(|entry| {
            self.revise(MemberEntry {
                state,
                successor,
                ..entry
            });
            true
        })
    }

    /// Sets the zone and weight of this node, if its settings have changed. They are also reloaded for other reasons, which
    /// must not begin an aborted change again.
    pub(super) fn set_share(&mut self, share: Share) {
        if self.configured.replace(share.clone()).as_ref() != Some(&share) {
            self.revise_share(&self.self_id.clone(), share);
        }
    }

    /// Sets the zone and weight that a node shall have.
    pub(super) fn revise_share(&mut self, id: &NodeId, Share { zone, weight }: Share) {
        if let Some(entry) = self.table.get(id).cloned() {
            self.revise(MemberEntry {
                zone,
                weight,
                ..entry
            });
        }
    }

    /// The entry of this node.
    pub(super) fn own(&self) -> Option<&MemberEntry> {
        self.table.get(&self.self_id)
    }

    /// Replaces the entry of a node, if this one says something else.
    fn revise(&mut self, entry: MemberEntry) {
        if self.table.get(&entry.id) != Some(&entry) {
            self.merge_entry(MemberEntry {
                revision: entry.revision + 1,
                ..entry
            });
        }
    }

    fn is_alive(&self, id: &NodeId) -> bool {
        let is_alive = |peer: &Peer| {
            let is_foreign = peer.differs.is_some() || peer.other_ring(self.ring_id).is_some();
            peer.live && !peer.is_stopping() && !is_foreign
        };
        *id == self.self_id || self.peers.get(id).is_some_and(is_alive)
    }

    fn is_reachable(&self, id: &NodeId) -> bool {
        *id == self.self_id || self.peers.get(id).is_some_and(|peer| peer.reachable)
    }

    /// The members in an epoch of the ring.
    pub(super) fn members_in(&mut self, record: &RingRecord) -> Vec<Member> {
        self.ring_id = Some(record.ring);
        self.ring = record
            .members
            .iter()
            .map(|member| member.id.clone())
            .collect();
        if self
            .record
            .as_ref()
            .is_none_or(|known| (known.ring, known.epoch) != (record.ring, record.epoch))
        {
            self.record = Some(record.clone());
            self.note_renaming();
        }
        let member = |member: &RingMember| {
            let entry = self.table.get(&member.id);
            let reachable = self.is_reachable(&member.id);
            let known = entry.map(|entry| entry.to_member(reachable));
            let known = known.unwrap_or_else(|| Member::new(member.id.clone()));
            as_decided(member, Member { reachable, ..known })
        };
        record.members.iter().map(member).collect()
    }

    /// The members of the ring, as this node sees them while none was decided.
    pub(super) fn members(&self) -> Vec<Member> {
        let losers = self.table.conflicts();
        let is_in = |entry: &&MemberEntry| {
            entry.state != MemberState::Left
                && !losers.iter().any(|(loser, _)| *loser == entry.id)
                && (!self.is_meant_alone || entry.id == self.self_id)
        };
        let member = |entry: &MemberEntry| {
            let is_self = entry.id == self.self_id;
            let is_reachable = self.peers.get(&entry.id).is_some_and(|peer| peer.reachable);
            let mut member = entry.to_member(is_self || is_reachable);
            if !self.is_meant_alone {
                member.state = MemberState::Joining;
            }
            member
        };
        self.table.entries().filter(is_in).map(member).collect()
    }
}

pub(super) fn digest_text(table: &MemberTable) -> String {
    format!("{:016x}", table.digest())
}

/// The maximum number of peers: twice the largest cluster. More can only be invented names.
const PEERS_MAX: usize = 2_048;
/// With more new peers than this, gossip slows down until they have joined.
const RUSH_ABOVE: usize = 50;
/// Unknown nodes to connect to in one round.
const MEET_UNKNOWN_MAX: usize = 16;
/// Enough rounds of gossip for the failure detector to know which nodes are alive.
const FIRST_ROUNDS: Duration = Duration::from_secs(2);
/// How long to keep what a node has published after gossip has forgotten it. Readers use it to know which homes miss
/// writes, and the status to show what a node had that is down.
const KEEP_LAST: Duration = Duration::from_secs(60);
/// Several gossip rounds: within them, connected nodes usually receive news of each other.
const GREET_INTERVAL: Duration = Duration::from_secs(2);
/// Between the greetings of different members. Otherwise each would send a node that has just started the same 64 KiB.
const GREET_PAUSE: Duration = Duration::from_millis(90);
/// Two gossip rounds: enough time for the new digest of a changed table to arrive.
const FETCH_INTERVAL: Duration = Duration::from_millis(600);

#[cfg(test)]
mod tests;

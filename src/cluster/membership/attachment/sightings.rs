//! What a proxy knows of the members, and which ring, connections and relays follow from that. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::membership::birth::BirthWait;
use crate::membership::briefing::Outline;
use crate::membership::published::Load;
use crate::membership::roster::{Absence, IncompatiblePeer};
use quorate_core::model::{NodeId, NodeTag};
use quorate_core::ring::{LossState, Member, MemberState, RingParams, Role};

/// The ring from outside.
#[derive(Debug)]
pub(super) struct Sightings {
    own: NodeTag,
    params: RingParams,
    /// The newest outline of the ring that this proxy uses.
    pub(super) adopted: Option<Arc<Outline>>,
    /// The nodes to check in with.
    pub(super) nodes: BTreeMap<NodeTag, Sighting>,
    /// The loads of the nodes that this proxy does not reach, as a member knows them.
    pub(super) hearsay: BTreeMap<NodeId, Load>,
    /// Why this proxy has no ring yet.
    pub(super) wait: BirthWait,
    /// The last seed whose outline was of no use.
    unfit: Option<IncompatiblePeer>,
}

/// One node that gossips.
#[derive(Debug)]
pub(super) struct Sighting {
    pub(super) member: Member,
    pub(super) touch: Touch,
    pub(super) outline: Option<Arc<Outline>>,
    pub(super) load: Option<Load>,
    pub(super) replied_at: Instant,
    /// Whether the node's last reply to a check-in was a refusal.
    pub(super) is_refusing: bool,
}

/// How the last check-in has ended, the best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Touch {
    Replies,
    /// The node is connected, but has not replied. It may only be busy, or this proxy may be.
    Silent,
    Untried,
    Lost,
}

impl Sightings {
    pub(super) const fn new(own: NodeTag, params: RingParams) -> Self {
        Self {
            own,
            params,
            adopted: None,
            nodes: BTreeMap::new(),
            hearsay: BTreeMap::new(),
            wait: BirthWait::NoSeedReached,
            unfit: None,
        }
    }

    pub(super) fn ring(&self) -> Option<u64> {
        self.adopted.as_ref()?.ring()
    }

    /// A seed or a member has outlined its ring. Returns the nodes of which it has other news than this proxy.
    pub(super) fn on_outline(
        &mut self,
        from: NodeTag,
        outline: &Arc<Outline>,
        now: Instant,
    ) -> Vec<NodeTag> {
        let before = self
            .nodes
            .get_mut(&from)
            .and_then(|node| node.outline.replace(Arc::clone(outline)));
        self.consider(outline);
        self.conclude(now);
        let named = || outline.members.iter().chain(&outline.outsiders);
        self.unfit = named()
            .find(|member| member.tag == from)
            .and_then(|member| self.incompatibility(&member.id, outline));
        let mut doubted = Vec::new();
        for member in named() {
            let Some(node) = self.nodes.get_mut(&member.tag) else {
                continue;
            };
            let has_restarted = member.incarnation > node.member.incarnation;
            if has_restarted {
                node.member = member.clone();
            }
            let is_news = || {
                before
                    .as_ref()
                    .is_none_or(|before| before.vouches_for(member.tag) != member.reachable)
            };
            if has_restarted || (member.reachable != (node.touch == Touch::Replies) && is_news()) {
                doubted.extend(
                    (member.tag != from || node.touch == Touch::Lost).then_some(member.tag),
                );
            }
        }
        doubted
    }

    /// Adopts an outline if it is the better one.
    fn consider(&mut self, outline: &Arc<Outline>) {
        if !self.has_params_of(outline) {
            return;
        }
        if outline
            .members
            .iter()
            .any(|member| member.tag == self.own && member.role == Role::Member)
        {
            self.wait = BirthWait::NameTaken;
            return;
        }
        let is_better = match self.adopted.as_ref().filter(|known| known.ring().is_some()) {
            None => {
                self.wait = BirthWait::MembersUnborn;
                true
            }
            Some(known) if known.ring() == outline.ring() => outline.version >= known.version,
            Some(known) => outline.ring().is_some() && self.has_ended(known),
        };
        if is_better {
            self.adopted = Some(Arc::clone(outline));
        }
    }

    /// Whether a ring is given up for another. One that waits for its members may only be out of reach.
    fn has_ended(&self, known: &Outline) -> bool {
        self.nodes.values().all(|node| {
            node.outline
                .as_ref()
                .is_some_and(|outline| outline.ring() != known.ring())
                || (node.touch == Touch::Lost && known.loss_state != LossState::Waits)
        })
    }

    /// Updates the ring and the nodes to check in with. Call it after each change.
    pub(super) fn conclude(&mut self, now: Instant) {
        let replies = self
            .nodes
            .values()
            .filter(|node| node.touch == Touch::Replies);
        for outline in Vec::from_iter(replies.filter_map(|node| node.outline.clone())) {
            self.consider(&outline);
        }
        let Some(adopted) = &self.adopted else { return };
        let outsiders = self
            .witnesses()
            .chain([&**adopted])
            .flat_map(|outline| &outline.outsiders);
        let wanted = adopted
            .members
            .iter()
            .chain(outsiders)
            .filter(|member| member.role == Role::Member && member.tag != self.own);
        let wanted = BTreeMap::from_iter(
            wanted
                .take(NAMED_MAX)
                .map(|member| (member.tag, member.clone())),
        );
        self.nodes.retain(|tag, _| wanted.contains_key(tag));
        for (tag, member) in wanted {
            self.nodes.entry(tag).or_insert(Sighting {
                member,
                touch: Touch::Untried,
                outline: None,
                load: None,
                replied_at: now,
                is_refusing: false,
            });
        }
    }

    /// The outlines of the nodes that reply and belong here.
    pub(super) fn witnesses(&self) -> impl Iterator<Item = &Outline> {
        self.nodes
            .values()
            .filter(|node| node.touch == Touch::Replies && !self.is_foreign(node))
            .filter_map(|node| node.outline.as_deref())
    }

    fn is_vouched_for(&self, node: NodeTag) -> bool {
        self.witnesses().any(|outline| outline.vouches_for(node))
    }

    /// Whether each node that is up has been tried. Before that, messages of this proxy would miss subscribers.
    pub(super) fn has_met_all(&self) -> bool {
        self.witnesses().next().is_some()
            && !self
                .nodes
                .iter()
                .any(|(tag, node)| node.touch == Touch::Untried && self.is_vouched_for(*tag))
    }

    fn is_reachable(&self, tag: NodeTag) -> bool {
        let Some(node) = self.nodes.get(&tag) else {
            // A proxy that an epoch from before 0.2.0 still names.
            return tag == self.own;
        };
        self.is_connected(node)
            && !node.is_stopping()
            && (node.touch == Touch::Replies
                || self.witnesses().next().is_none()
                || self.is_vouched_for(tag))
    }

    pub(super) fn is_connected(&self, node: &Sighting) -> bool {
        node.touch <= Touch::Silent && node.load.is_some() && !self.is_foreign(node)
    }

    /// The members of the adopted ring, as this proxy reaches them.
    pub(super) fn members(&self) -> Vec<Member> {
        let seen = |decided: &Member| {
            let known = self
                .nodes
                .get(&decided.tag)
                .map_or(decided, |node| &node.member);
            Member {
                reachable: self.is_reachable(decided.tag),
                incarnation: known.incarnation,
                quic: known.quic,
                resp: known.resp.clone(),
                http: known.http.clone(),
                ..decided.clone()
            }
        };
        self.adopted
            .iter()
            .flat_map(|ring| &ring.members)
            .map(seen)
            .collect()
    }

    /// The nodes that could be relays, the best first. Each proxy has an order of its own, which spreads the work.
    pub(super) fn relays(&self) -> Vec<NodeTag> {
        let staying = self
            .adopted
            .iter()
            .flat_map(|ring| &ring.members)
            .filter(|member| member.state == MemberState::Up);
        let staying = BTreeSet::from_iter(staying.map(|member| member.tag));
        let mut ranked = Vec::from_iter(
            self.nodes
                .iter()
                .filter(|(_, node)| self.is_connected(node)),
        );
        ranked.sort_by_cached_key(|(tag, node)| {
            let is_arriving = node
                .outline
                .as_ref()
                .is_none_or(|outline| outline.is_arriving);
            (
                node.touch,
                node.is_stopping(),
                is_arriving,
                !staying.contains(tag),
                xxh3_64_with_seed(&tag.0.to_le_bytes(), self.own.0),
            )
        });
        ranked.into_iter().map(|(tag, _)| *tag).collect()
    }

    /// The members that do not brief this proxy.
    pub(super) fn unreached(&self) -> BTreeSet<NodeTag> {
        let members = self
            .adopted
            .iter()
            .flat_map(|ring| &ring.members)
            .map(|member| member.tag);
        members
            .filter(|tag| {
                *tag != self.own
                    && self
                        .nodes
                        .get(tag)
                        .is_none_or(|node| node.touch != Touch::Replies)
            })
            .collect()
    }

    pub(super) fn loads(&self) -> BTreeMap<NodeId, Load> {
        let mut loads = self.hearsay.clone();
        for node in self.nodes.values().filter(|node| self.is_connected(node)) {
            loads.extend(node.load.clone().map(|load| (node.member.id.clone(), load)));
        }
        loads
    }

    pub(super) fn absences(&self) -> BTreeMap<NodeId, Absence> {
        let absent = self
            .nodes
            .values()
            .filter(|node| !self.is_reachable(node.member.tag));
        absent
            .map(|node| {
                (
                    node.member.id.clone(),
                    Absence {
                        since: node.replied_at,
                        is_stopping: node.is_stopping(),
                        is_connected: self.is_connected(node),
                    },
                )
            })
            .collect()
    }

    pub(super) fn incompatible_peers(&self) -> Vec<IncompatiblePeer> {
        let replying = self
            .nodes
            .values()
            .filter(|node| node.touch == Touch::Replies);
        let seed = self
            .unfit
            .clone()
            .filter(|peer| !self.nodes.contains_key(&peer.id.tag()));
        replying
            .filter_map(|node| self.incompatibility(&node.member.id, node.outline.as_ref()?))
            .chain(seed)
            .collect()
    }

    /// Whether a node belongs to another ring, or has other parameters.
    pub(super) fn is_foreign(&self, node: &Sighting) -> bool {
        node.outline
            .as_ref()
            .is_some_and(|outline| self.incompatibility(&node.member.id, outline).is_some())
    }

    fn incompatibility(&self, id: &NodeId, outline: &Outline) -> Option<IncompatiblePeer> {
        let is_of_other_ring = self.has_params_of(outline);
        let [theirs, ours] = if is_of_other_ring {
            Some([outline.ring()?, self.ring()?])
                .filter(|[theirs, ours]| theirs != ours)?
                .map(|ring| format!("ring={ring:016x}"))
        } else {
            [
                (outline.partitions, outline.n),
                (self.params.partitions.count(), self.params.n),
            ]
            .map(|(partitions, n)| format!("partitions={partitions} n={n}"))
        };
        Some(IncompatiblePeer {
            id: id.clone(),
            theirs,
            ours,
            is_of_other_ring,
        })
    }

    const fn has_params_of(&self, outline: &Outline) -> bool {
        outline.n == self.params.n && outline.partitions == self.params.partitions.count()
    }
}

impl Sighting {
    pub(super) fn is_stopping(&self) -> bool {
        self.load.as_ref().is_some_and(|load| load.is_stopping)
    }
}

/// Four times the largest ring.
const NAMED_MAX: usize = 4_096;

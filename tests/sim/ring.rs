//! Changes of the ring, as a part of runs that test something else.
//!
//! A quarter of the seeds have them, or all with `QUORATE_SIM_RING_ALWAYS=1`.
//!
//! Here an oracle decides each phase, by the rules of the real nodes: from what a node that reaches a majority can see.
//! Every node learns of it at some time of its own, and not at all while it is cut off or cannot write to its disk. That
//! makes far more changes in a run than the nodes would, which decide them by themselves in runs with [`gossip`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate::env::SeededRng;
use quorate::model::NodeId;
use quorate::protocol::{RingProgresses, may_abort, may_advance};
use quorate::ring::{Difference, Member, MemberState, Phase, RingMember, RingRecord, Role, View};
use tokio::time::{Instant, sleep};

use crate::breakage::Breakage;
use crate::cluster::{Cluster, Node, now};
use crate::world::gossip;

/// Whether the ring changes in the run of a seed. With a breakage, only if that is one of ring changes.
pub(crate) fn changes_in(seed: u64, breakage: Option<Breakage>) -> bool {
    match breakage {
        None if std::env::var_os("QUORATE_SIM_RING_ALWAYS").is_some() => true,
        None => {
            let rng = SeededRng::from_seed(seed ^ 0x7269_6e67);
            rng.next_u64().is_multiple_of(4)
        }
        Some(breakage) => breakage.is_of_ring(),
    }
}

/// How many nodes there are. With three of them and three copies, none could come or go.
pub(crate) fn all_nodes(nodes: u8, has_changes: bool) -> u8 {
    if has_changes { nodes.max(4) } else { nodes }
}

/// How many nodes are in the first ring: the others join later.
pub(crate) fn first_members(nodes: usize, copies: usize, has_changes: bool) -> usize {
    if has_changes { copies } else { nodes }
}

/// How fast the ring changes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    /// The next phase is tried after about this many rounds in which nodes learn of rings.
    pub(crate) rounds: u64,
    /// A change is aborted after about this many tries.
    pub(crate) tries: u64,
    pub(crate) late: Late,
}

impl Pace {
    pub(crate) const USUAL: Self = Self {
        rounds: 8,
        tries: 10,
        late: Late::Any,
    };
    pub(crate) const QUICK: Self = Self {
        rounds: 1,
        tries: 80,
        late: Late::Nobody,
    };
}

/// Which nodes take long to store the next rings: they act by an old one, and everybody can reach them.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Late {
    Nobody,
    /// Half of the nodes, in a third of the phases.
    Any,
    /// Each node by a moment of its own, so that they learn one after the other.
    InTurn,
    /// Those that are not in the ring, when a change begins. It ends without them.
    Outsiders,
}

/// Changes the ring until then, and ends the last change.
pub(crate) async fn change(cluster: Arc<Mutex<Cluster>>, seed: u64, until: Instant) {
    change_at(Pace::USUAL, cluster, seed, until).await;
}

/// The same at this pace.
pub(crate) async fn change_at(pace: Pace, cluster: Arc<Mutex<Cluster>>, seed: u64, until: Instant) {
    let shared = Arc::clone(&cluster);
    let cluster = || cluster.lock().unwrap_or_else(PoisonError::into_inner);
    if cluster().has_gossip() {
        return gossip::administer(shared, seed, until).await;
    }
    if !cluster().has_ring_changes() {
        return;
    }
    let rng = SeededRng::from_seed(seed ^ 0x0072_696e_6773);
    let mut is_aborted = false;
    loop {
        sleep(Duration::from_millis(20 + rng.next_u64() % 100)).await;
        let mut cluster = cluster();
        cluster.spread_ring(&rng);
        let is_over = now() >= until;
        if is_over && cluster.is_settled() {
            return;
        }
        let is_due = is_over || rng.next_u64().is_multiple_of(pace.rounds);
        let Some(leader) = cluster.leader().filter(|_| is_due || is_aborted) else {
            continue;
        };
        let is_stable = cluster.view().phase() == Phase::Stable;
        // Also changes that cannot go on: an administrator or the nodes themselves give them up.
        is_aborted = !is_stable && (is_aborted || rng.next_u64().is_multiple_of(pace.tries));
        // A run cannot end before a dead node is removed.
        is_aborted &= !(is_over && cluster.dead_member().is_some());
        let rings = cluster.rings.len();
        if cluster.may_turn(leader, is_aborted) {
            cluster.turn_ring(&rng, is_over, is_aborted);
        }
        if cluster.rings.len() > rings && !is_over {
            cluster.delay(pace.late, &rng);
        }
    }
}

/// One node leaves and the outsiders join. `leader` decides the phases. The leaving node counts as down, and learns of
/// none of them.
pub(crate) async fn replace_unnoticed(cluster: &Mutex<Cluster>, leaving: usize, leader: usize) {
    let cluster = || cluster.lock().unwrap_or_else(PoisonError::into_inner);
    let id = cluster().nodes[leaving].id.clone();
    let record = record_of(cluster().view());
    let difference = Difference {
        joining: cluster().outsiders(&record).collect(),
        leaving: vec![id.clone()],
        ..Difference::default()
    };
    let mut next = record.begin(difference).expect("the ring is at rest");
    let deadline = now() + REPLACEMENT_MAX;
    loop {
        let is_last = next.phase == Phase::Stable;
        cluster().decide(next, |node| node.id == id);
        let (nodes, newest) = {
            let cluster = cluster();
            (cluster.nodes.len(), cluster.rings.len() - 1)
        };
        for number in (0..nodes).filter(|number| *number != leaving) {
            cluster().learn_ring(number, newest);
        }
        if is_last {
            return;
        }
        loop {
            sleep(Duration::from_millis(50)).await;
            assert!(now() < deadline, "the change of the ring does not end");
            if cluster().may_turn(leader, false) {
                break;
            }
        }
        next = record_of(cluster().view()).advance();
    }
}

impl Cluster {
    /// Whether the ring does not change and has no dead member, and all other nodes know it.
    pub(crate) fn is_settled(&self) -> bool {
        let newest = self.rings.len() - 1;
        let is_stable = self.view().phase() == Phase::Stable;
        let is_known = self
            .living()
            .all(|number| self.nodes[number].ring == newest);
        is_stable && is_known && self.dead_member().is_none()
    }

    /// Some of the nodes that can reach another one learn a ring that they do not know: mostly the next one.
    fn spread_ring(&mut self, rng: &SeededRng) {
        let newest = self.rings.len() - 1;
        let is_known = self.nodes.iter().enumerate();
        let is_known = is_known
            .filter(|(_, node)| node.ring == newest)
            .any(|(number, _)| self.is_up(number));
        for number in 0..self.nodes.len() {
            let others = (0..self.nodes.len()).filter(|other| self.reaches(number, *other));
            let known = others.map(|other| self.nodes[other].ring).max();
            // A majority has voted for the newest ring. If nobody knows the result, those that reach a majority find it.
            let known = match !is_known && self.has_majority(number) {
                true => Some(newest),
                false => known,
            };
            let own = self.nodes[number].ring;
            // A node that cannot store a ring stays in the old one.
            let is_able =
                !self.nodes[number].disk.is_failing() && now() >= self.nodes[number].learns_from;
            let Some(known) = known.filter(|known| *known > own && is_able) else {
                continue;
            };
            match rng.next_u64() % 12 {
                0..4 => {}
                4 => self.learn_ring(number, known),
                _ => self.learn_ring(number, own + 1),
            }
        }
    }

    /// A node learns of a ring. What it holds of partitions of which it was no home meanwhile may be old.
    fn learn_ring(&mut self, number: usize, ring: usize) {
        let tag = self.tag(number);
        let missed = &self.rings[self.nodes[number].ring..ring];
        let new = &self.rings[ring];
        for partition in new.params().partitions.all() {
            let is_home = |view: &Arc<View>| view.writers(partition).contains(&tag);
            if is_home(new) && !missed.iter().all(is_home) {
                self.begin(number, partition);
            }
        }
        self.network.set_ring(tag, new.version());
        let new = Arc::clone(new);
        self.nodes[number].learn(ring, new);
        if self.is_broken(Breakage::RingUncopied) {
            self.believe_complete(number);
        }
        if self.is_broken(Breakage::RingForgetsPromises) {
            self.forget_promises(number);
        }
    }

    /// Whether two nodes are up and can reach each other. A node reaches itself.
    fn reaches(&self, one: usize, other: usize) -> bool {
        self.network.is_connected(self.tag(one), self.tag(other))
    }

    /// Whether a node reaches a majority of those that vote on the next ring.
    fn has_majority(&self, number: usize) -> bool {
        let members = self.view().members().iter();
        let voters = members.filter(|member| member.state != MemberState::Joining);
        let voters: Vec<_> = voters.map(|member| member.tag).collect();
        let votes = (0..self.nodes.len()).filter(|other| {
            let is_voter = voters.contains(&self.tag(*other));
            is_voter && self.reaches(number, *other) && !self.nodes[*other].disk.is_failing()
        });
        2 * votes.count() > voters.len()
    }

    /// A node that can decide the next phase.
    fn leader(&self) -> Option<usize> {
        let newest = self.rings.len() - 1;
        let mut nodes = 0..self.nodes.len();
        nodes.find(|number| self.nodes[*number].ring == newest && self.has_majority(*number))
    }

    /// Whether the next phase may be decided, by the rule of the real nodes and from what this node sees.
    fn may_turn(&self, leader: usize, is_aborted: bool) -> bool {
        let newest = self.rings.len() - 1;
        let reached = (0..self.nodes.len()).filter(|number| self.reaches(leader, *number));
        let reached: Vec<usize> = reached.collect();
        if self.view().phase() == Phase::Stable {
            let mut known = reached.iter().map(|number| self.nodes[*number].ring);
            return known.all(|known| known == newest);
        }
        let is_reached = |id: &NodeId| {
            let mut reached = reached.iter();
            reached.any(|number| self.nodes[*number].id == *id)
        };
        let view = self.view().with_reachability(is_reached);
        let mut progress: RingProgresses = reached
            .iter()
            .filter_map(|number| Some((self.tag(*number), self.ring_progress(*number)?)))
            .collect();
        for of in progress.values_mut() {
            if self.is_broken(Breakage::RingReadsEarly) {
                of.missing = 0;
            }
        }
        match is_aborted {
            true => may_abort(&view, &progress, self.quorum(), |_| false),
            false => may_advance(&view, &progress, self.quorum(), Duration::ZERO, |_| false),
        }
    }

    /// Decides the next phase.
    fn turn_ring(&mut self, rng: &SeededRng, is_over: bool, is_aborted: bool) {
        let view = match self.is_broken(Breakage::RingFromOlder) {
            true => self.older_ring(rng),
            false => Arc::clone(self.view()),
        };
        let record = record_of(&view);
        let next = match record.phase {
            Phase::Stable if is_over && self.dead_member().is_none() => return,
            Phase::Stable => match record.begin(self.next_difference(&record, rng)) {
                Some(begun) if self.is_broken(Breakage::RingNotJoint) => begun.advance().advance(),
                Some(begun) => begun,
                None => return,
            },
            Phase::Copying | Phase::Switching if is_aborted => record.abort(),
            Phase::Copying | Phase::Switching => record.advance(),
        };
        self.decide(next, |node| node.is_dead);
    }

    /// This is the newest ring from now on. No node knows it yet.
    fn decide(&mut self, next: RingRecord, is_down: impl Fn(&Node) -> bool) {
        let is_down = |id: &NodeId| self.nodes.iter().any(|of| of.id == *id && is_down(of));
        let members = next.members.into_iter().map(|member| Member {
            // Nodes copy from a home that leaves, and keep their hints for it, unless they see that it is down.
            reachable: !is_down(&member.id),
            zone: member.zone,
            weight: member.weight,
            state: member.state,
            place: member.place,
            next: member.next,
            ..Member::new(member.id)
        });
        let version = self.rings.len() as u64;
        self.network.note((version, next.phase));
        let next = self.view().turn(version, next.phase, members.collect());
        self.rings.push(Arc::new(next));
    }

    /// A phase has just been decided. Some nodes learn of it late.
    fn delay(&mut self, late: Late, rng: &SeededRng) {
        let view = Arc::clone(self.view());
        match late {
            Late::Any if rng.next_u64().is_multiple_of(3) => self.delay_some(rng),
            Late::InTurn => {
                for node in &mut self.nodes {
                    node.learns_from = now() + Duration::from_millis(rng.next_u64() % IN_TURN_MS);
                }
            }
            Late::Outsiders if view.phase() == Phase::Copying => {
                for node in &mut self.nodes {
                    if view.member(node.id.tag()).is_none() {
                        node.learns_from = now() + Duration::from_millis(SLOWEST_MS);
                    }
                }
            }
            Late::Nobody | Late::Any | Late::Outsiders => {}
        }
    }

    fn delay_some(&mut self, rng: &SeededRng) {
        let lasts = Duration::from_millis(rng.next_u64() % SLOWEST_MS);
        for node in &mut self.nodes {
            if rng.next_u64().is_multiple_of(2) {
                node.learns_from = now() + lasts;
            }
        }
    }

    /// Sometimes one of the rings before the newest one.
    fn older_ring(&self, rng: &SeededRng) -> Arc<View> {
        let back = match rng.next_u64() % 12 {
            back @ 1..4 => usize::try_from(back).unwrap_or(0),
            _ => 0,
        };
        Arc::clone(&self.rings[(self.rings.len() - 1).saturating_sub(back)])
    }

    /// The next change. It may be empty.
    fn next_difference(&self, record: &RingRecord, rng: &SeededRng) -> Difference {
        if let Some(dead) = self.dead_member() {
            return self.removal(record, &self.nodes[dead].id);
        }
        if !self.has_all_changes() {
            return self.joins_and_leaves(record, rng);
        }
        match self.choices.below(6) {
            0 => {
                let old = &record.members[self.choices.below(record.members.len())];
                self.exchange(record, old, true)
            }
            1 => self.with_other_share(record, Difference::default()),
            2 => self.with_other_share(record, self.joins_and_leaves(record, rng)),
            _ => self.joins_and_leaves(record, rng),
        }
    }

    /// Several may come and go at once, but enough stay.
    fn joins_and_leaves(&self, record: &RingRecord, rng: &SeededRng) -> Difference {
        let copies = usize::from(self.quorum().n());
        let joining = self.outsiders(record);
        let joining = joining.filter(|_| !rng.next_u64().is_multiple_of(3));
        let mut difference = Difference {
            joining: joining.collect(),
            ..Difference::default()
        };
        let first = usize::try_from(rng.next_u64()).unwrap_or(0);
        let mut staying = record.members.len() + difference.joining.len();
        for number in 0..record.members.len() {
            let leaving = &record.members[first.wrapping_add(number) % record.members.len()];
            if staying > copies && !rng.next_u64().is_multiple_of(3) {
                difference.leaving.push(leaving.id.clone());
                staying -= 1;
            }
        }
        difference
    }

    /// A dead member goes. Another node joins if too few would stay, and may take its place.
    fn removal(&self, record: &RingRecord, dead: &NodeId) -> Difference {
        if record.members.len() > usize::from(self.quorum().n()) {
            return Difference {
                leaving: vec![dead.clone()],
                ..Difference::default()
            };
        }
        let dead = record.member(dead).expect("it is not removed yet");
        self.exchange(record, dead, self.choices.below(2) == 0)
    }

    /// A member leaves, and another node joins. Nothing changes if there is none.
    fn exchange(&self, record: &RingRecord, old: &RingMember, takes_place: bool) -> Difference {
        let Some(mut new) = self.choices.one_of(self.outsiders(record)) else {
            return Difference::default();
        };
        new.place = takes_place.then(|| old.place());
        Difference {
            joining: vec![new],
            leaving: vec![old.id.clone()],
            ..Difference::default()
        }
    }

    /// The same change, in which a member that stays also gets another weight or zone.
    fn with_other_share(&self, record: &RingRecord, difference: Difference) -> Difference {
        let members = record.members.iter();
        let staying = members.filter(|member| !difference.leaving.contains(&member.id));
        let share = self.choices.one_of(staying).map(|member| {
            let share = self.choices.other_share(&member.zone, member.weight);
            (member.id.clone(), share)
        });
        Difference {
            shares: BTreeMap::from_iter(share),
            ..difference
        }
    }

    /// The nodes that could join.
    fn outsiders(&self, record: &RingRecord) -> impl Iterator<Item = RingMember> {
        let living = self.living().map(|number| &self.nodes[number]);
        living
            .filter(|node| record.member(&node.id).is_none())
            .map(newcomer)
    }
}

/// A ring as the real nodes store it. The oracle needs neither disks nor earlier epochs.
fn record_of(view: &View) -> RingRecord {
    let members = view.members().iter().map(|member| RingMember {
        id: member.id.clone(),
        disk: 0,
        role: member.role,
        zone: member.zone.clone(),
        weight: member.weight,
        state: member.state,
        place: member.place,
        next: member.next.clone(),
    });
    RingRecord {
        phase: view.phase(),
        ..RingRecord::first(0, members.collect())
    }
}

fn newcomer(node: &Node) -> RingMember {
    RingMember {
        id: node.id.clone(),
        disk: 0,
        role: Role::Member,
        zone: node.share.zone.clone(),
        weight: node.share.weight,
        state: MemberState::Up,
        place: None,
        next: None,
    }
}

/// Several rounds of learning.
const IN_TURN_MS: u64 = 400;
/// A change takes about as long.
const SLOWEST_MS: u64 = 4_000;
const REPLACEMENT_MAX: Duration = Duration::from_secs(30);

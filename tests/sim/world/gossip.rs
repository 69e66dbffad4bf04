//! Runs with the real membership: nodes find each other by gossip, and decide each epoch of the ring by consensus.
//!
//! The simulation only acts as the administrator, and watches that no epoch has two values.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quorate::cluster::change::requests::{RingDesk, RingRequest};
use quorate::cluster::membership::{Config, Directory, Membership};
use quorate::env::{Discovery, Env, SeededRng};
use quorate::model::NodeId;
use quorate::net::MemoryGossip;
use quorate::ring::{MemberEntry, MemberState, Phase, RingParams, Role, View};
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, Node, now};

/// The settings by which nodes find each other and begin a ring.
#[derive(Clone)]
pub(crate) struct Contacts {
    seeds: Vec<String>,
    birth: Vec<NodeId>,
    pub(crate) birth_count: usize,
    pub(crate) joins_only: bool,
    pub(crate) discovery: Option<Arc<dyn Discovery>>,
}

impl Contacts {
    /// The settings of a proxy.
    pub(crate) fn of_proxy(&self, id: &NodeId, number: usize, params: RingParams) -> Config {
        Config {
            params,
            id: id.clone(),
            role: Role::Proxy,
            zone: String::new(),
            weight: 1,
            quic: addr(number),
            resp: String::new(),
            http: String::new(),
            seeds: self.seeds.clone(),
            birth: self.birth.clone(),
            birth_count: self.birth_count,
            joins_only: self.joins_only,
            discovery: self.discovery.clone(),
            gossip_interval: Duration::from_millis(300),
        }
    }

    /// With the nodes of these numbers.
    pub(crate) fn new(seeds: &[usize], birth: &[usize]) -> Self {
        let name = |number| format!("n{number}").parse().unwrap();
        Self {
            seeds: seeds.iter().map(|seed| addr(*seed).to_string()).collect(),
            birth: birth.iter().map(name).collect(),
            birth_count: 0,
            joins_only: false,
            discovery: None,
        }
    }
}

/// Starts the membership of a node.
pub(crate) fn start(
    gossip: &MemoryGossip,
    number: usize,
    node: &Node,
    params: RingParams,
    contacts: &Contacts,
    env: &Env,
) -> Membership {
    let id = &node.id;

    let config = Config {
        role: node.role,
        zone: node.share.zone.clone(),
        weight: node.share.weight,
        ..contacts.of_proxy(id, number, params)
    };
    let end = Arc::new(gossip.join(id, config.quic));
    // With seeds that are addresses it has nothing to wait for.
    let starting = pin!(tokio::task::unconstrained(Membership::start(
        config, env, end, None
    )));
    let Poll::Ready(started) = starting.poll(&mut Context::from_waker(Waker::noop())) else {
        panic!("the start of gossip waits for something");
    };
    let membership = started.expect("the disk works");
    let table = membership.clone();
    gossip.serve_table(id, move || table.table_bytes());
    membership
}

/// Requests changes of the ring until then, if the run has any. Notes all epochs until the run ends.
pub(crate) async fn administer(cluster: Arc<Mutex<Cluster>>, seed: u64, until: Instant) {
    let rng = SeededRng::from_seed(seed ^ 0x0061_646d_696e);
    loop {
        sleep(Duration::from_millis(20)).await;
        let mut cluster = cluster.lock().unwrap_or_else(PoisonError::into_inner);
        cluster.note_epochs();
        let is_due = rng.next_u64().is_multiple_of(ROUNDS_BETWEEN_REQUESTS);
        if is_due && !cluster.request_next_step() && now() < until && cluster.has_ring_changes() {
            cluster.request_change(&rng);
        }
    }
}

impl Cluster {
    /// Whether all nodes act by the same epoch, in which those are members that want to be, with the share that they
    /// want. A dead one must have been removed.
    pub(crate) fn has_agreed(&self) -> bool {
        for (number, one) in self.epochs.iter().enumerate() {
            let mut others = self.epochs[..number].iter();
            let other = others.find(|other| other.epoch == one.epoch);
            assert!(
                other.is_none(),
                "one epoch has two values: {one:?}, {other:?}"
            );
        }
        let view = |number| Some(self.status(number)?.coordinator.view());
        let epoch = view(0).and_then(|view| view.epoch());
        epoch.is_some()
            && self.dead_member().is_none()
            && self.living().all(|number| {
                view(number).is_some_and(|view| {
                    let own = self.own_entry(number);
                    view.epoch() == epoch
                        && view.phase() == Phase::Stable
                        && view.is_whole()
                        && view.loans().is_empty()
                        && own.map_or_else(
                            || view.member(self.tag(number)).is_none(),
                            |own| is_carried_out(&own, &view),
                        )
                })
            })
    }

    /// Whether no node knows of a request that would change the ring.
    pub(crate) fn has_no_requests(&self) -> bool {
        let all = self.living().filter_map(|number| self.status(number));
        let mut known = all.flat_map(|status| status.membership.candidates());
        known.all(|of| is_carried_out(&of.entry, self.view()))
    }

    /// The ring as each node sees it, a line for each.
    pub(crate) fn rings_text(&self) -> String {
        let line = |number: usize| {
            let Some(status) = self.status(number) else {
                return format!("\nn{number} is down");
            };
            let view = status.coordinator.view();
            let members = view.members().iter();
            let members =
                Vec::from_iter(members.map(|of| (of.id.as_str(), of.state, of.reachable)));
            format!(
                "\nn{number}: epoch {:?}, {:?}, {members:?}, stays: {}, ready: {:?}, stuck: {:?}",
                view.epoch(),
                view.phase(),
                self.wants_to_stay(number),
                status.readiness(),
                status.ring_admin().stuck_change(),
            )
        };
        (0..self.nodes.len()).map(line).collect()
    }

    /// Whether each node knows the ring, and the ring knows its disk. If most voters lose theirs, only `--force` helps.
    pub(crate) fn has_all_votes(&self) -> bool {
        let all = (0..self.nodes.len()).filter_map(|number| self.status(number));
        let mut keepers = all.filter_map(|status| status.membership.keeper());
        keepers.all(|keeper| keeper.record().is_some() && keeper.new_disk().is_none())
    }

    /// Adds the epochs that nodes have stored to those that are checked.
    pub(crate) fn note_epochs(&mut self) {
        for number in 0..self.nodes.len() {
            let Some(status) = self.status(number) else {
                continue;
            };
            let view = status.coordinator.view();
            let record = status
                .membership
                .keeper()
                .and_then(|keeper| keeper.record());
            if let Some(record) = record.filter(|record| !self.epochs.contains(record)) {
                self.network.note((record.epoch, record.phase));
                self.epochs.push(record);
            }
            if view.epoch() > self.view().epoch() {
                self.rings.push(view.unlent());
            }
        }
    }

    /// Requests something of a node. It may refuse, as on the smaller side of a split.
    fn request_change(&mut self, rng: &SeededRng) {
        let number = usize::try_from(rng.next_u64() % self.nodes.len() as u64).unwrap();
        if !self.is_up(number) {
            return;
        }
        if self.has_all_changes() && self.stays(number) {
            match self.choices.below(6) {
                0 => return self.request_other_share(number),
                1 | 2 if self.request_replacement(number) => return,
                _ => {}
            }
        }
        let request = match self.wants_to_stay(number) {
            false => RingRequest::Join,
            true if self.staying() > usize::from(self.quorum().n()) => RingRequest::Leave(None),
            true if rng.next_u64().is_multiple_of(3) => RingRequest::Abort,
            true => return,
        };
        self.submit(number, &request);
    }

    /// Gives a node another weight or zone, as a reload of its settings does.
    fn request_other_share(&mut self, number: usize) {
        let share = &self.nodes[number].share;
        let share = self.choices.other_share(&share.zone, share.weight);
        self.network.note((number, &share.zone, share.weight));
        if let Some(status) = self.status(number) {
            status.membership.set_share(share.clone());
        }
        self.nodes[number].share = share;
    }

    /// Requests that a node that has left takes the place of this one. Returns whether there is such a node.
    fn request_replacement(&self, old: usize) -> bool {
        let has_left = |number: &usize| {
            self.is_up(*number) && !self.is_member(*number) && !self.wants_to_stay(*number)
        };
        // If two members had the same successor, too few could stay.
        let is_safe = self.staying() >= usize::from(self.quorum().n())
            && self.awaited_successors().next().is_none();
        let new = self.choices.one_of(self.living().filter(has_left));
        let Some(new) = new.filter(|_| is_safe) else {
            return false;
        };
        let name = |number: usize| self.nodes[number].id.to_string();
        self.submit(old, &RingRequest::Replace(name(old), name(new)));
        true
    }

    /// Removes a dead member, or lets the node join that a member waits for. Returns whether there was such a thing to do.
    /// The ring does not come to rest without it, so it is repeated until it has worked, also after the faults have ended.
    fn request_next_step(&self) -> bool {
        if let Some(dead) = self.dead_member() {
            let at = self.choices.below(self.nodes.len());
            self.submit(at, &RingRequest::Remove(self.nodes[dead].id.to_string()));
            return true;
        }
        let mut successors = self.awaited_successors();
        let Some(new) = successors.find(|new| !self.wants_to_stay(*new)) else {
            return false;
        };
        self.submit(new, &RingRequest::Join);
        true
    }

    /// The nodes that shall take the place of a member.
    fn awaited_successors(&self) -> impl Iterator<Item = usize> {
        let members = self.living().filter(|number| self.is_member(*number));
        let successors = members.filter_map(|number| self.own_entry(number)?.successor);
        successors.filter_map(|id| self.nodes.iter().position(|node| node.id == id))
    }

    /// Hands a request to a node, if it is up.
    fn submit(&self, number: usize, request: &RingRequest) {
        let Some(status) = self.status(number) else {
            return;
        };
        let desk = RingDesk {
            own: &status.self_id,
            quorum: self.quorum(),
            view: &status.coordinator.view(),
            directory: &*status.membership,
        };
        self.network.note((number, desk.submit(request).is_ok()));
    }

    /// How many members stay.
    fn staying(&self) -> usize {
        self.living().filter(|number| self.stays(*number)).count()
    }

    fn stays(&self, number: usize) -> bool {
        let member = self.view().member(self.tag(number));
        member.is_some_and(|of| of.state == MemberState::Up) && self.wants_to_stay(number)
    }

    fn wants_to_stay(&self, number: usize) -> bool {
        let own = self.own_entry(number);
        own.is_some_and(|own| own.state != MemberState::Left)
    }

    /// What a node that is up publishes about itself.
    fn own_entry(&self, number: usize) -> Option<MemberEntry> {
        let status = self.status(number)?;
        let known = status.membership.candidates().into_iter();
        known
            .map(|of| of.entry)
            .find(|entry| entry.id == status.self_id)
    }
}

/// Whether a ring is as this entry of the member table wants it.
fn is_carried_out(entry: &MemberEntry, view: &View) -> bool {
    let member = view.member(entry.id.tag());
    if entry.state == MemberState::Left {
        return member.is_none();
    }
    member.is_some_and(|member| member.zone == entry.zone && member.weight == entry.weight)
}

pub(crate) fn addr(number: usize) -> SocketAddr {
    let port = 7_000 + u16::try_from(number).expect("few nodes");
    ([127, 0, 0, 1], port).into()
}

/// The nodes that all others know from their settings.
pub(crate) const SEEDS: [usize; 2] = [0, 1];
/// About a second: several requests arrive during one change.
const ROUNDS_BETWEEN_REQUESTS: u64 = 50;

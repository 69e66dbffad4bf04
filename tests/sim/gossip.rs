//! Runs with the real membership: nodes find each other by gossip, and decide each epoch of the ring by consensus.
//!
//! The simulation only acts as the administrator, and watches that no epoch has two values.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quorate::env::{Env, SeededRng};
use quorate::model::NodeId;
use quorate::net::MemoryGossip;
use quorate::node::membership::{Config, Directory, Membership};
use quorate::node::ring_requests::{RingDesk, RingRequest};
use quorate::ring::{MemberState, Phase, RingParams, Role};
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, now};

/// The settings by which nodes find each other and begin a ring.
pub(crate) struct Contacts {
    seeds: Vec<String>,
    birth: Vec<NodeId>,
}

impl Contacts {
    /// With the nodes of these numbers.
    pub(crate) fn new(seeds: &[usize], birth: &[usize]) -> Self {
        let name = |number| format!("n{number}").parse().unwrap();
        Self {
            seeds: seeds.iter().map(|seed| addr(*seed).to_string()).collect(),
            birth: birth.iter().map(name).collect(),
        }
    }
}

/// Starts the membership of a node.
pub(crate) fn start(
    gossip: &MemoryGossip,
    number: usize,
    id: &NodeId,
    params: RingParams,
    contacts: &Contacts,
    env: &Env,
) -> Membership {
    let config = Config {
        params,
        id: id.clone(),
        role: Role::Member,
        zone: String::new(),
        weight: 1,
        quic: addr(number),
        resp: String::new(),
        http: String::new(),
        seeds: contacts.seeds.clone(),
        birth: contacts.birth.clone(),
        gossip_interval: Duration::from_millis(300),
    };
    let end = Arc::new(gossip.join(id, config.quic));
    // With seeds that are addresses it has nothing to wait for.
    let starting = pin!(tokio::task::unconstrained(Membership::start(
        config, env, end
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
        if is_due && now() < until && cluster.has_ring_changes() {
            cluster.request_change(&rng);
        }
    }
}

impl Cluster {
    /// Whether all nodes act by the same epoch, in which those are members that want to be.
    pub(crate) fn has_agreed(&self) -> bool {
        for (number, one) in self.epochs.iter().enumerate() {
            let mut others = self.epochs[..number].iter();
            let other = others.find(|other| other.epoch == one.epoch);
            assert!(
                other.is_none(),
                "one epoch has two values: {one:?}, {other:?}"
            );
        }
        let all = 0..self.nodes.len();
        let view = |number| Some(self.status(number)?.coordinator.view());
        let epoch = view(0).and_then(|view| view.epoch());
        epoch.is_some()
            && all.into_iter().all(|number| {
                view(number).is_some_and(|view| {
                    let is_member = view.member(self.tag(number)).is_some();
                    view.epoch() == epoch
                        && view.phase() == Phase::Stable
                        && view.is_whole()
                        && is_member == self.wants_to_stay(number)
                })
            })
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
                status.stuck_change(),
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
                self.rings.push(view);
            }
        }
    }

    /// Requests something of a node. It may refuse, as on the smaller side of a split.
    fn request_change(&self, rng: &SeededRng) {
        let number = usize::try_from(rng.next_u64() % self.nodes.len() as u64).unwrap();
        let Some(status) = self.status(number) else {
            return;
        };
        let stays = |number: &usize| {
            let member = self.view().member(self.tag(*number));
            member.is_some_and(|of| of.state == MemberState::Up) && self.wants_to_stay(*number)
        };
        let staying = (0..self.nodes.len()).filter(stays).count();
        let request = match self.wants_to_stay(number) {
            false => RingRequest::Join,
            true if staying > usize::from(self.quorum().n()) => RingRequest::Leave(None),
            true if rng.next_u64().is_multiple_of(3) => RingRequest::Abort,
            true => return,
        };
        let desk = RingDesk {
            own: &status.self_id,
            quorum: self.quorum(),
            view: &status.coordinator.view(),
            directory: &*status.membership,
        };
        self.network.note((number, desk.submit(&request).is_ok()));
    }

    fn wants_to_stay(&self, number: usize) -> bool {
        self.status(number).is_some_and(|status| {
            let mut known = status.membership.candidates().into_iter();
            known.any(|of| of.entry.id == status.self_id && of.entry.state != MemberState::Left)
        })
    }
}

fn addr(number: usize) -> SocketAddr {
    let port = 7_000 + u16::try_from(number).expect("few nodes");
    ([127, 0, 0, 1], port).into()
}

/// The nodes that all others know from their settings.
pub(crate) const SEEDS: [usize; 2] = [0, 1];
/// About a second: several requests arrive during one change.
const ROUNDS_BETWEEN_REQUESTS: u64 = 50;

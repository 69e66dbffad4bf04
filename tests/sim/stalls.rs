//! How long requests take while the ring changes. Time is virtual, so this is what the protocol waits for, without the
//! processors of a machine. The load is that of `tests/processes/changes`: busy counters, busy `linearizable` keys, and
//! many plain ones, through two nodes.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate::cluster::change::requests::RingRequest;
use quorate::command::Change;
use quorate::env::SeededRng;
use quorate::model::{Level, NodeTag, lock};
use quorate::node::consensus::UpdateError;
use quorate::node::coordinator::RequestError;
use quorate::node::coordinator::{Action, Outcome, Request};
use quorate::ring::Phase;
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, Door, Membership, Memory, Plan, REQUEST_MAX, now};
use crate::merging::plain_plan;
use crate::run::run_seed;
use crate::seeds::{Family, series};
use crate::world::gossip::Contacts;
use crate::world::network::{Network, Weather, spawn};

#[derive(Debug, Clone, Copy)]
enum Event {
    Join,
    Leave,
    /// The node is killed and removed.
    Remove,
    /// The node is killed, and comes back without its data.
    Empty,
    /// The node is stopped as by SIGTERM, and comes back.
    Restart,
}

impl Event {
    /// For how long after its start requests may wait for the leases of the node. One that stops in order gives them up.
    const fn lease_wait(self) -> Duration {
        match self {
            Self::Remove | Self::Empty => LEASE_WAIT_MAX,
            Self::Join | Self::Leave | Self::Restart => Duration::ZERO,
        }
    }
}

/// The latency and the end of each request since they were last taken. One that has failed counts as endless.
type Latencies = Arc<Mutex<Vec<(Duration, Instant)>>>;

#[test]
#[ignore = "slow: many seeds"]
fn no_change_of_the_ring_fails_or_stalls_a_request() {
    let mut lines = Family::Stalls.run_all(series(2), run).concat();
    lines.sort_unstable();
    println!("{}", lines.join("\n"));
}

/// Makes each kind of change once, and returns a line of latencies for each.
///
/// With an odd seed, nodes pause for moments, as on a machine whose processors are all busy. A request may then meet
/// several pauses, but must never wait for its timeout.
pub(crate) fn run(seed: u64) -> Result<Vec<String>, String> {
    run_seed(seed, simulate(seed, seed % 2 == 1))
}

async fn simulate(seed: u64, has_pauses: bool) -> Result<Vec<String>, String> {
    let mut cluster = start(seed).with_sidecars(seed, true);
    let mut members: Vec<usize> = (0..NODES - 1).collect();
    settle(&mut cluster, &members).await;
    let latencies = Latencies::default();
    for client in 0..CLIENTS {
        let door = cluster.door(usize::from(client) % WITH_CLIENTS).unwrap();
        let rng = SeededRng::from_seed(seed << 8 | u64::from(client));
        spawn(send_requests(door, rng, Arc::clone(&latencies)));
    }
    if has_pauses {
        let nodes = (0..NODES).map(|node| cluster.tag(node)).collect();
        spawn(pause_nodes(cluster.network.clone(), nodes, seed));
    }
    sleep(Duration::from_secs(1)).await;
    let (usual, _) = take(&latencies, now()..now());
    let (stall_max, pauses) = match has_pauses {
        true => (REQUEST_MAX * 4 / 5, "with pauses"),
        false => (STALL_MAX, "calm"),
    };
    let mut lines = Vec::new();
    for event in EVENTS {
        let others = &members[WITH_CLIENTS..];
        let node = others[cluster.choices.below(others.len())];
        tracing::info!("{event:?}, n{node}");
        let excused = now()..now() + event.lease_wait();
        make(&mut cluster, &mut members, event, node).await;
        settle(&mut cluster, &members).await;
        let (p99, longest) = take(&latencies, excused);
        let line = format!(
            "{pauses}, {event:?}, seed {seed}: p99 {p99:?} ({usual:?} before), longest {longest:?}"
        );
        if longest >= stall_max {
            return Err(line);
        }
        lines.push(line);
    }
    Ok(lines)
}

/// A cluster whose last node is not started yet.
fn start(seed: u64) -> Cluster {
    let plan = Plan {
        membership: Membership::Gossip,
        partitions: 32,
        ..plain_plan()
    };
    let mut cluster = Cluster::new(seed, u8::try_from(NODES).unwrap(), plan);
    cluster.network.lock().weather = Weather {
        duplication: 0.0,
        jitter_ms: 1,
        ..Weather::losing(0.0)
    };
    cluster.contacts = Contacts::new(&[0, 1], &[0, 1]);
    (0..NODES - 1).for_each(|node| cluster.start_node(node, &Memory::Nothing));
    cluster
}

async fn make(cluster: &mut Cluster, members: &mut Vec<usize>, event: Event, node: usize) {
    let name = format!("n{node}");
    match event {
        Event::Join => {
            cluster.start_node(NODES - 1, &Memory::Nothing);
            members.push(NODES - 1);
        }
        Event::Leave => {
            request(cluster, RingRequest::Leave(Some(name))).await;
            members.retain(|member| *member != node);
        }
        Event::Remove => {
            cluster.kill(node);
            request(cluster, RingRequest::Remove(name)).await;
            members.retain(|member| *member != node);
        }
        Event::Empty => {
            cluster.kill(node);
            sleep(DOWN_FOR).await;
            cluster.start_node(node, &Memory::Nothing);
        }
        Event::Restart => {
            cluster.status(node).unwrap().drain(true).await;
            cluster.kill(node);
            sleep(DOWN_FOR).await;
            cluster.start_node(node, &Memory::Earlier);
        }
    }
}

/// Repeats a request until it is accepted: a node is removed only once it is seen as down.
async fn request(cluster: &Cluster, request: RingRequest) {
    let (status, deadline) = (cluster.status(0).unwrap(), now() + SETTLED_MAX);
    while let Err(why) = status.ring_admin().change_ring(request.clone()).await {
        assert!(now() < deadline, "{request:?}: {why}");
        sleep(POLL).await;
    }
}

/// Waits until the ring has these members, and all of them are ready.
async fn settle(cluster: &mut Cluster, members: &[usize]) {
    let deadline = now() + SETTLED_MAX;
    loop {
        sleep(POLL).await;
        cluster.note_epochs();
        let is_ready = |member: &usize| {
            let status = cluster.status(*member).unwrap();
            let view = status.coordinator.view();
            let is_stable = view.phase() == Phase::Stable && view.is_whole();
            is_stable && view.members().len() == members.len() && status.readiness().is_ok()
        };
        if members.iter().all(is_ready) {
            return;
        }
        assert!(now() < deadline, "not in time:{}", cluster.rings_text());
    }
}

/// Pauses one node after the other, most of them for a few milliseconds.
async fn pause_nodes(network: Network, nodes: Vec<NodeTag>, seed: u64) {
    let rng = SeededRng::from_seed(seed);
    loop {
        sleep(BETWEEN_PAUSES.mul_f64(2.0 * rng.fraction())).await;
        let node = usize::try_from(rng.next_u64() % nodes.len() as u64).unwrap();
        let pause = NODE_PAUSE_MAX.mul_f64(rng.fraction().powi(3));
        tracing::info!("n{node} pauses for {pause:.0?}");
        network.set_paused(nodes[node], true);
        sleep(pause).await;
        network.set_paused(nodes[node], false);
    }
}

async fn send_requests(door: Door, rng: SeededRng, latencies: Latencies) {
    loop {
        sleep(PAUSE.mul_f64(2.0 * rng.fraction())).await;
        let (request, begun) = (any_request(&rng), now());
        let key = request.key.clone();
        let outcome = door.run(request).await.unwrap();
        let took = match outcome {
            // A `SET` that meets another write may not learn its fate from a home that has just died.
            Outcome::Failed(RequestError::Update(UpdateError::Raced)) => RACED,
            Outcome::Failed(_) => Duration::MAX,
            _ => now() - begun,
        };
        if took >= STALL_MAX / 2 {
            tracing::info!(?key, ?took, ?outcome, "a slow request");
        }
        lock(&latencies).push((took, now()));
    }
}

fn any_request(rng: &SeededRng) -> Request {
    let key = |name: &str, keys: u64| format!("{name}:{}", rng.next_u64() % keys);
    let read_or_write = || match rng.fraction() < 0.5 {
        true => Action::Get,
        false => Action::set(Bytes::from_static(b"value"), None),
    };
    let (key, action, level) = match rng.next_u64() % 4 {
        0 => (key("register", 2), read_or_write(), Level::Linearizable),
        1 | 2 => {
            let increment = Action::Update(Change::of("INCR key"));
            (key("count", 4), increment, Level::Quorum)
        }
        _ => (key("plain", 1_000), read_or_write(), Level::Quorum),
    };
    Request {
        key: key.into(),
        action,
        level,
        is_sloppy: true,
    }
}

/// The p99 and the longest latency since the last call, without the requests that have succeeded within `excused`.
fn take(latencies: &Latencies, excused: Range<Instant>) -> (Duration, Duration) {
    let mut all = Vec::new();
    for (took, end) in lock(latencies).drain(..) {
        if took == Duration::MAX || !excused.contains(&end) {
            all.push(took);
        }
    }
    all.sort_unstable();
    (all[all.len() * 99 / 100], all[all.len() - 1])
}

const EVENTS: [Event; 5] = [
    Event::Join,
    Event::Empty,
    Event::Restart,
    Event::Remove,
    Event::Leave,
];
/// Stands for the latency of such a `SET`. It is excused only where a wait for the leases of that home is.
const RACED: Duration = Duration::from_secs(3_600);
const NODES: usize = 6;
const WITH_CLIENTS: usize = 2;
const CLIENTS: u8 = 16;
/// The mean pause between two requests of a client.
const PAUSE: Duration = Duration::from_millis(5);
const NODE_PAUSE_MAX: Duration = Duration::from_millis(60);
const BETWEEN_PAUSES: Duration = Duration::from_millis(50);
const DOWN_FOR: Duration = Duration::from_millis(200);
const POLL: Duration = Duration::from_millis(100);
const SETTLED_MAX: Duration = Duration::from_secs(60);
/// A node that dies stalls the others once, for no longer than this.
const LEASE_WAIT_MAX: Duration = Duration::from_millis(350);
/// A round trip takes 2 to 4 ms.
const STALL_MAX: Duration = Duration::from_millis(100);

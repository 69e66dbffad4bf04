use super::super::peer::LOST_GRACE;
use super::super::published::{entry_text, load_text};
use super::*;
use quorate_core::ring::{Partitions, Role, View};
use quorate_env::{Clock, SystemClock};

fn params() -> RingParams {
    let partitions = Partitions::new(64).unwrap();
    RingParams {
        cluster: "blue".to_owned(),
        partitions,
        n: 3,
    }
}

fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

fn entry(name: &str, port: u16) -> MemberEntry {
    MemberEntry {
        id: id(name),
        incarnation: 1,
        revision: 0,
        state: MemberState::Up,
        role: Role::Member,
        zone: String::new(),
        weight: 1,
        quic: ([127, 0, 0, 1], port).into(),
        resp: String::new(),
        http: String::new(),
        successor: None,
    }
}

fn roster() -> Roster {
    let mut table = MemberTable::default();
    table.merge_entry(entry("self", 1));
    Roster::new(id("self"), &params(), table)
}

/// Gossip from the node `name` that contains `entry` as its entry.
fn gossip(roster: &mut Roster, name: &str, entry: &MemberEntry, params: &str, live: bool) {
    let value = |key: &str| match key {
        RING_KEY => Some(entry_text(entry)),
        PARAMS_KEY => Some(params.to_owned()),
        TABLE_KEY => Some("other".to_owned()),
        _ => None,
    };
    let gossiped = Gossiped {
        id: GossipId::new(&id(name), 1, entry.quic),
        version: u64::from(live) + 1,
        live,
        value: &value,
    };
    roster.on_gossip(SystemClock.monotonic(), &gossiped);
}

fn names(roster: &Roster) -> Vec<String> {
    roster
        .members()
        .iter()
        .map(|member| member.id.to_string())
        .collect()
}

/// The parameters of a node that belongs to this ring.
fn ours() -> String {
    Params::of(&params()).to_string()
}

#[test]
fn being_named_in_gossip_is_not_enough() {
    let mut roster = roster();
    let now = SystemClock.monotonic();
    gossip(&mut roster, "unknown", &entry("unknown", 2), &ours(), true);
    let todo = roster.conclude(now);
    assert_eq!(todo.meet, [(id("unknown"), ([127, 0, 0, 1], 2).into())]);
    assert_eq!(names(&roster), ["self"]);
    // A connection proves its name: it becomes a member, and its table is fetched.
    roster.on_connected(now, &[(id("unknown"), ([127, 0, 0, 1], 2).into())].into());
    let todo = roster.conclude(now);
    assert_eq!(todo.fetch, Some(id("unknown")));
    assert_eq!(names(&roster), ["self", "unknown"]);
}

#[test]
fn members_that_connect_together_are_greeted_one_after_the_other() {
    let mut roster = roster();
    let now = SystemClock.monotonic();
    let others = [entry("a", 2), entry("b", 3)];
    let mut table = MemberTable::default();
    others
        .iter()
        .for_each(|entry| _ = table.merge_entry(entry.clone()));
    roster.on_table(&table);
    roster.on_connected(
        now,
        &others.clone().map(|entry| (entry.id, entry.quic)).into(),
    );
    let greeted = [now, now, now + GREET_PAUSE].map(|now| roster.conclude(now).greet);
    assert_eq!(greeted, [Some(others[0].quic), None, Some(others[1].quic)]);
}

#[test]
fn a_node_cannot_publish_the_entry_of_another() {
    let mut roster = roster();
    let now = SystemClock.monotonic();
    gossip(&mut roster, "liar", &entry("victim", 2), &ours(), true);
    roster.on_connected(now, &[(id("liar"), ([127, 0, 0, 1], 3).into())].into());
    let refused = roster.conclude(now).refused;
    let addr = ([127, 0, 0, 1], 2).into();
    assert_eq!(refused, [Refused::Entry { addr }]);
    assert_eq!(names(&roster), ["self"]);
    gossip(&mut roster, "liar", &entry("victim", 2), &ours(), true);
    assert!(roster.conclude(now).refused.is_empty(), "reported once");
}

#[test]
fn other_parameters_are_refused_and_reported_once() {
    let mut roster = roster();
    let now = SystemClock.monotonic();
    roster.on_connected(now, &[(id("odd"), ([127, 0, 0, 1], 2).into())].into());
    gossip(
        &mut roster,
        "odd",
        &entry("odd", 2),
        "wire=1 partitions=128 n=3",
        false,
    );
    assert_eq!(roster.conclude(now).refused.len(), 1);
    gossip(
        &mut roster,
        "odd",
        &entry("odd", 2),
        "wire=1 partitions=128 n=3",
        true,
    );
    let todo = roster.conclude(now);
    assert_eq!(todo.refused.len(), 0);
    assert_eq!(
        todo.of_other_rings,
        [id("odd").tag()],
        "it gets no requests"
    );
    assert!(!roster.is_reachable(&id("odd")));
    assert_eq!(names(&roster), ["self"]);
}

#[test]
fn only_a_peer_with_the_same_parameters_and_an_epoch_is_in_a_ring() {
    let is_in_ring = |params: &str, ring| {
        let mut roster = roster();
        let entry = entry("peer", 2);
        let load = Load {
            ring,
            ..Load::default()
        };
        let value = |key: &str| match key {
            RING_KEY => Some(entry_text(&entry)),
            PARAMS_KEY => Some(params.to_owned()),
            LOAD_KEY => Some(load_text(&load)),
            _ => None,
        };
        let gossiped = Gossiped {
            id: GossipId::new(&entry.id, 1, entry.quic),
            version: 1,
            live: true,
            value: &value,
        };
        roster.on_gossip(SystemClock.monotonic(), &gossiped);
        roster.has_peer_in_ring()
    };
    let undecided = View::new(params(), Vec::new()).version();
    assert!(is_in_ring(&ours(), 1));
    assert!(!is_in_ring(&ours().replace("n=3", "n=2"), 1));
    assert!(!is_in_ring(&ours(), undecided));
    assert!(!is_in_ring(&ours(), 0), "it has just started");
}

#[test]
fn a_node_of_another_ring_counts_for_nothing() {
    let mut roster = roster();
    roster.members_in(&RingRecord::first(7, Vec::new()));
    let now = SystemClock.monotonic();
    let entry = entry("peer", 2);
    roster.on_connected(now, &[(id("peer"), entry.quic)].into());
    let mut version = 0;
    let mut publish = |roster: &mut Roster, ring_id: Option<&str>| {
        let value = |key: &str| match key {
            RING_KEY => Some(entry_text(&entry)),
            RING_ID_KEY => ring_id.map(str::to_owned),
            LOAD_KEY => Some(load_text(&Load::default())),
            _ => None,
        };
        version += 1;
        let gossiped = Gossiped {
            id: GossipId::new(&entry.id, 1, entry.quic),
            version,
            live: true,
            value: &value,
        };
        roster.on_gossip(now, &gossiped);
        let todo = roster.conclude(now);
        assert_eq!(
            todo.of_other_rings == [entry.id.tag()],
            ring_id == Some("8")
        );
        let reported = todo.refused.len();
        (
            roster.is_reachable(&entry.id),
            roster.loads().len(),
            reported,
        )
    };
    assert_eq!(publish(&mut roster, Some("8")), (false, 0, 1));
    assert_eq!(publish(&mut roster, Some("8")), (false, 0, 0));
    assert_eq!(names(&roster), ["self"]);
    // It has no ring after its data directory was emptied, and then gets this one.
    assert_eq!(publish(&mut roster, None), (true, 1, 0));
    assert_eq!(publish(&mut roster, Some("7")), (true, 1, 0));
}

#[test]
fn a_lost_connection_is_tolerated_for_a_moment_only() {
    let mut roster = roster();
    let now = SystemClock.monotonic();
    let at: SocketAddr = ([127, 0, 0, 1], 2).into();
    gossip(&mut roster, "peer", &entry("peer", 2), &ours(), true);
    let is_reachable = |roster: &mut Roster, after: Duration| {
        roster.conclude(now + after);
        roster.members()[0].reachable
    };
    roster.on_connected(now, &[(id("peer"), at)].into());
    assert!(is_reachable(&mut roster, Duration::ZERO));
    roster.on_connected(now, &BTreeMap::new());
    assert!(is_reachable(&mut roster, LOST_GRACE / 2));
    assert!(!is_reachable(&mut roster, LOST_GRACE));
    // Only a new connection makes it reachable again.
    assert!(!is_reachable(&mut roster, LOST_GRACE / 2));
    roster.on_connected(now, &[(id("peer"), at)].into());
    assert!(is_reachable(&mut roster, LOST_GRACE));
    gossip(&mut roster, "peer", &entry("peer", 2), &ours(), false);
    assert!(
        is_reachable(&mut roster, LOST_GRACE),
        "gossip cannot know yet that it is down"
    );
    assert!(!is_reachable(&mut roster, FIRST_ROUNDS));
}

#[test]
fn absences_are_remembered_after_gossip_has_forgotten_the_node() {
    let mut roster = roster();
    let start = SystemClock.monotonic();
    let after = |seconds: u64| start + Duration::from_secs(seconds);
    let connected: BTreeMap<_, _> = [(id("peer"), ([127, 0, 0, 1], 2).into())].into();
    gossip(&mut roster, "peer", &entry("peer", 2), &ours(), true);
    roster.on_connected(start, &connected);
    roster.conclude(start);
    assert_eq!(roster.absences().get(&id("peer")), None);
    // It drains.
    let set_stopping = |roster: &mut Roster, is_stopping: bool| {
        let load = Load {
            is_stopping,
            ..Load::default()
        };
        roster.peers.get_mut(&id("peer")).unwrap().load = Some(load);
    };
    set_stopping(&mut roster, true);
    roster.conclude(after(1));
    let mut absence = Absence {
        since: after(1),
        is_stopping: true,
        is_connected: true,
    };
    assert_eq!(roster.absences()[&id("peer")], absence);
    // It has stopped, and gossip forgets it.
    roster.on_connected(after(2), &BTreeMap::new());
    roster.conclude(after(2));
    roster.retain(after(690));
    assert!(roster.loads().is_empty());
    roster.conclude(after(700));
    absence.is_connected = false;
    assert_eq!(roster.absences()[&id("peer")], absence);
    // It comes back, and crashes.
    gossip(&mut roster, "peer", &entry("peer", 2), &ours(), true);
    roster.on_connected(after(701), &connected);
    set_stopping(&mut roster, false);
    roster.conclude(after(701));
    assert!(roster.absences().is_empty());
    roster.on_connected(after(702), &BTreeMap::new());
    roster.conclude(after(703));
    let absence = roster.absences()[&id("peer")];
    assert!(!absence.is_stopping && absence.since == after(703));
}

#[test]
fn invented_names_are_bounded() {
    let mut roster = roster();
    for number in 0..2 * PEERS_MAX {
        let name = format!("n{number}");
        gossip(&mut roster, &name, &entry(&name, 2), &ours(), true);
    }
    assert_eq!(roster.peers.len(), PEERS_MAX);
    assert!(roster.conclude(SystemClock.monotonic()).meet.len() <= MEET_UNKNOWN_MAX);
    roster.retain(SystemClock.monotonic() + KEEP_LAST);
    assert!(roster.peers.is_empty() && roster.names.is_empty());
}

#[test]
fn the_ring_takes_no_more_nodes_than_gossip_has_room_for() {
    let mut roster = roster();
    let names: Vec<String> = (0..1_100).map(|number| format!("n{number:04}")).collect();
    let mut table = MemberTable::default();
    for (name, port) in names.iter().zip(2..) {
        table.merge_entry(entry(name, port));
    }
    roster.on_table(&table);
    assert_eq!(roster.candidates().len(), 1_000);
    // Members come first.
    roster.ring = names[200..].iter().map(|name| id(name)).collect();
    let candidates = roster.candidates();
    assert_eq!(candidates.len(), 1_000);
    assert_eq!(candidates[100].entry.id, id("n0200"));
}

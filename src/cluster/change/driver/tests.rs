//! The steps of the leading node, without a network and a clock.

use std::time::Duration;

use tokio::time::Instant;

use super::seen::{ABANDON_AFTER, Seen, Step};
use crate::membership::Candidate;
use quorate_core::model::Quorum;
use quorate_core::ring::{
    Member, MemberEntry, MemberState, Partitions, RingParams, RingRecord, Role, View,
};
use quorate_env::{Clock, SystemClock};
use quorate_protocol::RingProgress;

const SECOND: Duration = Duration::from_secs(1);

struct Leader {
    seen: Seen,
    record: RingRecord,
    nodes: Vec<Candidate>,
    now: Instant,
    quorum: Quorum,
}

impl Leader {
    /// The leader of a stable ring whose members have these names.
    fn of(names: &[&str]) -> Self {
        let nodes: Vec<_> = names.iter().copied().map(candidate).collect();
        let seen = Seen::default();
        let members = nodes.iter().map(|node| seen.member(node)).collect();
        Self {
            seen,
            record: RingRecord::first(7, members),
            nodes,
            now: SystemClock.monotonic(),
            quorum: Quorum::majority(3).unwrap(),
        }
    }

    fn node(&mut self, name: &str) -> &mut Candidate {
        let mut nodes = self.nodes.iter_mut();
        nodes.find(|node| node.entry.id.as_str() == name).unwrap()
    }

    /// After this time, all reachable nodes reply that they are complete in the present epoch.
    fn observe(&mut self, after: Duration) {
        self.now += after;
        self.seen.note(&self.nodes, Some(&self.record), self.now);
        self.seen.note_restarts(&self.nodes, &self.record, self.now);
        let progress = RingProgress {
            epoch: self.record.epoch,
            ..RingProgress::default()
        };
        let up = self.nodes.iter().filter(|node| node.is_reachable);
        self.seen.progress = up.map(|node| (node.entry.id.tag(), progress)).collect();
        self.seen.note_complete(self.now);
    }

    /// Begins a change after this time, if one is due. Returns the members that join or leave.
    fn begin(&mut self, after: Duration) -> Vec<String> {
        self.observe(after);
        let view = self.view();
        let next = self
            .seen
            .next_change(&self.record, &view, &self.nodes, self.quorum, self.now);
        if let Some(next) = next {
            self.record = next;
        }
        let members = self.record.members.iter();
        let moving = members.filter(|member| member.state != MemberState::Up);
        moving.map(|member| member.id.to_string()).collect()
    }

    /// The step that is due after this time.
    fn step(&mut self, after: Duration) -> Option<Step> {
        self.observe(after);
        self.due()
    }

    fn due(&self) -> Option<Step> {
        self.seen.next_step(
            &self.record,
            &self.view(),
            &self.nodes,
            self.quorum,
            self.now,
        )
    }

    fn view(&self) -> View {
        let members = self.record.members.iter().map(|member| Member {
            state: member.state,
            reachable: self
                .nodes
                .iter()
                .any(|node| node.entry.id == member.id && node.is_reachable),
            ..Member::new(member.id.clone())
        });
        let params = RingParams {
            cluster: "blue".to_owned(),
            partitions: Partitions::new(64).unwrap(),
            n: 3,
        };
        let none = View::new(params, Vec::new());
        none.turn(self.record.epoch, self.record.phase, members.collect())
    }
}

fn candidate(name: &str) -> Candidate {
    Candidate {
        entry: MemberEntry {
            id: name.parse().unwrap(),
            incarnation: 1,
            revision: 0,
            state: MemberState::Up,
            role: Role::Member,
            zone: String::new(),
            weight: 1,
            quic: ([127, 0, 0, 1], 1).into(),
            resp: String::new(),
            http: String::new(),
            successor: None,
        },
        is_reachable: true,
        is_alive: true,
    }
}

/// `d` has begun to join three members.
fn joining() -> Leader {
    let mut leader = Leader::of(&["a", "b", "c"]);
    leader.nodes.push(candidate("d"));
    assert!(leader.begin(Duration::ZERO).is_empty());
    assert_eq!(leader.begin(SECOND), ["d"]);
    leader
}

#[test]
fn one_of_two_decides_alone_only_if_the_other_has_lost_its_votes() {
    let sole_voter = |members: &[&str], emptied: &[&str]| {
        let mut leader = Leader::of(members);
        leader.observe(Duration::ZERO);
        for name in emptied {
            let tag = leader.node(name).entry.id.tag();
            leader.seen.progress.get_mut(&tag).unwrap().disk = 9;
        }
        leader.seen.sole_voter(&leader.record)
    };
    let other = candidate("b").entry.id.tag();
    assert_eq!(sole_voter(&["a", "b"], &["a"]), Some(other));
    assert_eq!(sole_voter(&["a", "b"], &[]), None);
    assert_eq!(sole_voter(&["a", "b"], &["a", "b"]), None);
    assert_eq!(sole_voter(&["a", "b", "c"], &["a", "c"]), None);
}

#[test]
fn leaves_that_follow_each_other_closely_are_one_change() {
    let mut leader = Leader::of(&["a", "b", "c", "d", "e", "f"]);
    leader.observe(Duration::ZERO);
    for name in ["d", "e", "f"] {
        leader.node(name).entry.state = MemberState::Left;
        assert!(leader.begin(SECOND * 3 / 4).is_empty(), "{name}");
    }
    assert_eq!(leader.begin(SECOND), ["d", "e", "f"]);
}

#[test]
fn zones_that_follow_each_other_closely_are_one_change() {
    let mut leader = Leader::of(&["a", "b", "c", "d"]);
    leader.observe(Duration::ZERO);
    let first = leader.record.epoch;
    for name in ["a", "b", "c", "d"] {
        leader.node(name).entry.zone = name.to_owned();
        leader.begin(SECOND * 3 / 4);
        assert_eq!(leader.record.epoch, first, "{name}");
    }
    leader.begin(SECOND);
    let members = &leader.record.members;
    assert!(members.iter().all(|member| member.next.is_some()));
}

#[test]
fn a_change_goes_on_without_a_member_that_has_been_down_for_half_a_minute() {
    let mut leader = Leader::of(&["a", "b", "c", "d"]);
    leader.node("d").entry.state = MemberState::Left;
    leader.observe(Duration::ZERO);
    assert_eq!(leader.begin(SECOND), ["d"]);
    leader.node("c").is_reachable = false;
    assert_eq!(leader.step(SECOND), None);
    // The time counts from when the last of the others was complete.
    leader.node("b").is_reachable = false;
    assert_eq!(leader.step(SECOND * 10), None);
    leader.node("b").is_reachable = true;
    assert_eq!(leader.step(SECOND), None);
    assert_eq!(leader.step(SECOND * 29), None);
    assert_eq!(leader.step(SECOND), Some(Step::Advance));
}

#[test]
fn a_join_is_aborted_when_the_node_has_been_down_for_half_a_minute() {
    let mut leader = joining();
    leader.node("d").is_reachable = false;
    assert_eq!(leader.step(SECOND), None);
    assert_eq!(leader.step(ABANDON_AFTER - SECOND), None);
    assert_eq!(leader.step(SECOND), Some(Step::Abort));
}

/// `d` has restarted too often, and its join is aborted.
fn aborted() -> Leader {
    let mut leader = joining();
    leader.observe(Duration::ZERO);
    for _restart in 0..3 {
        leader.node("d").entry.incarnation += 1_000;
        assert_eq!(leader.step(SECOND), Some(Step::Advance));
    }
    leader.node("d").entry.incarnation += 1_000;
    assert_eq!(leader.step(SECOND), Some(Step::Abort));
    // The wait of `d` does not begin before the change has ended.
    assert_eq!(leader.step(SECOND * 60), Some(Step::Abort));
    leader.record = leader.record.abort();
    leader
}

#[test]
fn others_go_first_after_a_join_with_many_restarts() {
    let mut leader = aborted();
    leader.node("c").entry.state = MemberState::Left;
    leader.nodes.push(candidate("e"));
    assert!(leader.begin(SECOND).is_empty());
    assert_eq!(leader.begin(SECOND), ["c", "e"]);
}

#[test]
fn a_node_joins_again_once_it_has_stopped_restarting() {
    let mut leader = aborted();
    for _restart in 0..5 {
        leader.node("d").entry.incarnation += 1_000;
        assert!(leader.begin(SECOND * 20).is_empty());
    }
    assert!(leader.begin(SECOND * 29).is_empty());
    assert_eq!(leader.begin(SECOND), ["d"]);
    // Its earlier restarts do not count.
    assert_eq!(leader.step(SECOND), Some(Step::Advance));
}

#[test]
fn a_leave_waits_for_a_member_that_is_down_or_for_a_join() {
    let mut leader = Leader::of(&["a", "b", "c"]);
    leader.node("b").entry.state = MemberState::Left;
    leader.node("c").is_reachable = false;
    leader.observe(Duration::ZERO);
    assert!(leader.begin(SECOND * 60).is_empty());
    leader.nodes.push(candidate("d"));
    leader.observe(Duration::ZERO);
    assert_eq!(leader.begin(SECOND), ["b", "d"]);
}

#[test]
fn a_switch_that_waits_for_a_lost_member_goes_back_when_that_one_is_removed() {
    let mut leader = joining();
    leader.quorum = Quorum::new(3, 1, 3).unwrap();
    leader.record = leader.record.advance();
    leader.node("c").is_reachable = false;
    leader.node("c").is_alive = false;
    assert_eq!(leader.step(SECOND), None);
    // It may be only cut off, and serve reads alone.
    assert_eq!(leader.step(ABANDON_AFTER), None);
    leader.node("c").entry.state = MemberState::Left;
    for _phase in 0..2 {
        assert_eq!(leader.step(SECOND), Some(Step::RollBack));
        leader.record = leader.record.abort();
    }
    assert_eq!(leader.begin(SECOND), ["c", "d"]);
    assert_eq!(leader.step(SECOND), Some(Step::Advance));
}

/// Regression test: another leader, which reached the member, began the change again and again.
#[test]
fn a_change_does_not_go_back_for_a_member_that_others_reach() {
    let mut leader = joining();
    leader.quorum = Quorum::new(3, 1, 3).unwrap();
    leader.node("c").is_reachable = false;
    leader.observe(SECOND);
    assert_eq!(leader.step(2 * ABANDON_AFTER), None);
    leader.node("c").is_alive = false;
    assert_eq!(leader.step(SECOND), Some(Step::RollBack));
}

#[test]
fn a_leave_ends_when_the_node_has_no_more_hints() {
    let mut leader = Leader::of(&["a", "b", "c", "d"]);
    leader.node("d").entry.state = MemberState::Left;
    leader.observe(Duration::ZERO);
    assert_eq!(leader.begin(SECOND), ["d"]);
    leader.record = leader.record.advance();
    assert_eq!(leader.step(SECOND), Some(Step::Advance));
    let tag = leader.node("d").entry.id.tag();
    leader.seen.progress.get_mut(&tag).unwrap().hints = 1;
    assert_eq!(leader.due(), None);
    // It cannot store the epoch.
    leader.seen.progress.insert(tag, RingProgress::default());
    assert_eq!(leader.due(), None);
    leader.now += SECOND * 2;
    assert_eq!(leader.due(), Some(Step::Advance));
}

#[test]
fn the_removal_of_a_lost_node_is_requested_once() {
    let lost = |leader: &Leader| {
        leader
            .seen
            .lost(&leader.record, &leader.nodes, leader.now, SECOND)
            .len()
    };
    let mut leader = Leader::of(&["a", "b", "c"]);
    leader.node("c").is_reachable = false;
    leader.node("c").is_alive = false;
    leader.observe(SECOND);
    assert_eq!(lost(&leader), 0);
    leader.observe(SECOND);
    assert_eq!(lost(&leader), 1);
    leader.node("c").is_alive = true;
    assert_eq!(lost(&leader), 0, "only the link to it is cut");
    leader.node("c").is_alive = false;
    leader.node("c").entry.state = MemberState::Left;
    assert_eq!(lost(&leader), 0);
}

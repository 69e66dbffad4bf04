//! Unreachable homes: which nodes stand in for them, what reads return, and which hints are replayed.

use std::time::Duration;

use quorate::command::Change;
use quorate::model::{EvictionPolicy, HlcTime, Version};
use quorate::protocol::QuorumNotMet;

use super::*;

/// Five nodes, three copies. The homes of the key and the two stand-ins, by number.
struct Away {
    ring: Ring,
    homes: Vec<usize>,
    stand_ins: Vec<usize>,
}

impl Away {
    fn new(r: u8, w: u8) -> Self {
        Self::in_zones(&[""; 5], r, w)
    }

    fn in_zones(zones: &[&str], r: u8, w: u8) -> Self {
        let quorum = Quorum::new(3, r, w).unwrap();
        let ring = Ring::in_zones(zones, quorum, Duration::from_millis(1));
        let partition = ring.key().partition;
        let number = |tag: &NodeTag| ring.nodes.iter().position(|node| node.tag == *tag).unwrap();
        let homes = ring.view.homes(partition).iter().map(number).collect();
        let stand_ins = ring.view.stand_ins(partition);
        let stand_ins = stand_ins.map(|tag| number(&tag)).collect();
        Self {
            ring,
            homes,
            stand_ins,
        }
    }

    /// Cuts all links of this node. With `is_known`, the others know that it is unreachable.
    fn cut_off(&self, node: usize, is_known: bool) {
        self.ring.isolate(node);
        if is_known {
            self.set_reachable(|id| *id != self.ring.nodes[node].id);
        }
    }

    fn reconnect(&self, node: usize) {
        self.ring.heal(node);
        self.set_reachable(|_| true);
    }

    fn set_reachable(&self, is_reachable: impl Fn(&NodeId) -> bool) {
        let view = Arc::new(self.ring.view.with_reachability(is_reachable));
        for node in &self.ring.nodes {
            node.view.send_replace(Arc::clone(&view));
        }
    }

    /// The first home is cut off, and misses an update, which leaves no hint. Returns that home.
    async fn miss_update(&self) -> usize {
        let node = self.homes[0];
        self.ring.set(node, "old").await;
        settle().await;
        self.ring.isolate(node);
        self.let_reach(node, &[]);
        let update = Action::Update(Change::of("GETSET key new"));
        self.ring.run(self.homes[1], update).await;
        settle().await;
        assert_eq!(self.value_at(self.homes[1]), value("new"));
        node
    }

    /// Heals the links between a node and these peers. Its gossip reports only them as reachable.
    fn let_reach(&self, node: usize, peers: &[usize]) {
        let nodes = &self.ring.nodes;
        peers.iter().for_each(|peer| self.link(node, *peer));
        let is_reachable = |id: &NodeId| peers.iter().chain([&node]).any(|of| nodes[*of].id == *id);
        let view = self.ring.view.with_reachability(is_reachable);
        nodes[node].view.send_replace(Arc::new(view));
    }

    fn link(&self, one: usize, other: usize) {
        let [one, other] = [one, other].map(|node| self.ring.nodes[node].tag);
        self.ring.network.heal(one, other);
        self.ring.network.heal(other, one);
    }

    /// Publishes which node holds hints for which home, as gossip does.
    fn gossip(&self) {
        let held = self.ring.nodes.iter().flat_map(|node| {
            let homes = node.handoff.summaries().into_keys();
            homes.map(|home| (node.tag, home)).collect::<Vec<_>>()
        });

        let owed = Arc::new(Owed::new(held));
        for node in &self.ring.nodes {
            node.owed.send_replace(Arc::clone(&owed));
        }
    }

    /// The value in a node's own store.
    fn value_at(&self, node: usize) -> Option<Bytes> {
        self.ring.held(node)?.whole().cloned()
    }

    fn hints(&self) -> u64 {
        self.ring
            .nodes
            .iter()
            .map(|node| node.handoff.count())
            .sum()
    }

    async fn wait_until_replayed(&self) {
        for _ in 0..1_000 {
            if self.hints() == 0 {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("{} hints are left", self.hints());
    }
}

#[tokio::test(start_paused = true)]
async fn no_write_fails_when_a_home_is_unreachable_whether_or_not_that_is_known() {
    for is_known in [true, false] {
        let away = Away::new(2, 3);
        let gone = away.homes[1];
        away.cut_off(gone, is_known);
        // Coordinated by a home and by each stand-in.
        for node in [away.homes[0], away.stand_ins[0], away.stand_ins[1]] {
            assert_eq!(away.ring.set(node, "v").await, Outcome::Written);
        }
        assert_eq!(away.ring.nodes[away.stand_ins[0]].handoff.count(), 1);
        assert_eq!(away.ring.get(away.stand_ins[1]).await.unwrap(), "v");
        away.reconnect(gone);
        away.wait_until_replayed().await;
        assert_eq!(away.value_at(gone), value("v"), "without a read");
    }
}

#[tokio::test(start_paused = true)]
async fn stand_ins_make_no_majority_for_strict_quorums_and_linearizable_writes() {
    for (is_sloppy, level) in [(false, Level::Quorum), (true, Level::Linearizable)] {
        let mut away = Away::new(2, 3);
        away.ring.is_sloppy = is_sloppy;
        away.cut_off(away.homes[1], true);
        assert_eq!(away.ring.set(away.homes[0], "v").await, Outcome::Written);
        assert_eq!(away.hints(), 1);
        away.cut_off(away.homes[2], true);
        let refused = away
            .ring
            .run_at(level, away.homes[0], Action::set("w".into(), None));
        std::assert_matches!(
            refused.await,
            Outcome::Failed(RequestError::Write(QuorumNotMet { got: 1, .. }))
        );
        assert_eq!(away.hints(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn two_unreachable_homes_have_two_stand_ins_and_reads_find_their_hints() {
    let away = Away::new(2, 2);
    let (left, gone) = (away.homes[0], &away.homes[1..]);
    gone.iter().for_each(|&home| away.cut_off(home, false));
    away.set_reachable(|id| !gone.iter().any(|&home| away.ring.nodes[home].id == *id));
    assert_eq!(away.ring.set(left, "v").await, Outcome::Written);
    assert_eq!(away.hints(), 2);
    // The last home is unreachable as well: only the stand-ins have the value.
    away.cut_off(left, false);
    away.set_reachable(|id| away.stand_ins.iter().any(|&n| away.ring.nodes[n].id == *id));
    for &node in &away.stand_ins {
        assert_eq!(away.ring.get(node).await.unwrap(), "v");
        let reads = &away.ring.nodes[node].coordinator.stats().sloppy_reads;
        assert_eq!(reads.load(Ordering::Relaxed), 1, "counted");
    }
    away.homes.iter().for_each(|&home| away.reconnect(home));
    away.wait_until_replayed().await;
    for &home in &away.homes {
        assert_eq!(away.value_at(home), value("v"));
    }
}

#[tokio::test(start_paused = true)]
async fn homes_with_pending_hints_are_not_trusted_alone() {
    let away = Away::new(2, 2);
    let [_, b, c] = away.homes[..] else {
        unreachable!()
    };
    assert_eq!(away.ring.set(away.homes[0], "old").await, Outcome::Written);
    tokio::time::sleep(Duration::from_secs(2)).await;
    // Two homes miss a write. Then the home that has it becomes unreachable, and the two return before their hints
    // are replayed.
    [b, c].iter().for_each(|&home| away.cut_off(home, false));
    let both = |id: &NodeId| [b, c].iter().any(|&n| away.ring.nodes[n].id == *id);
    away.set_reachable(|id| !both(id));
    assert_eq!(away.ring.set(away.homes[0], "new").await, Outcome::Written);
    away.gossip();
    away.cut_off(away.homes[0], false);
    for home in [b, c] {
        away.ring.heal(home);
    }
    // Gossip still reports the two homes as unreachable. Replays wait for it, reads do not.
    assert_eq!(away.ring.get(b).await.unwrap(), "new");
    assert_eq!(away.ring.get(c).await.unwrap(), "new");
}

#[tokio::test(start_paused = true)]
async fn a_full_stand_in_is_skipped() {
    let away = Away::new(2, 3);
    away.cut_off(away.homes[1], true);
    let first = &away.ring.nodes[away.stand_ins[0]];
    let big = vec![7; 99_000];
    let version = Version {
        hlc: HlcTime(1),
        node: NodeTag(9),
    };
    let record = Record::value(version, None, Bytes::from(big));
    let filler = handoff::NewHint {
        home: NodeTag(77),
        key: b"filler",
        missed: handoff::MissedRef::Write((&record).into()),
    };
    first.handoff.keep(&[filler]).await;
    let value = Bytes::from(vec![1; 2_000]);
    let set = Action::set(value, None);
    assert_eq!(away.ring.run(away.homes[0], set).await, Outcome::Written);
    assert_eq!(away.ring.nodes[away.stand_ins[1]].handoff.count(), 1);
    let refused = &first.handoff.stats().refused_full;
    assert_eq!(refused.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn deletes_and_expiries_are_replayed_as_well() {
    let away = Away::new(2, 3);
    let gone = away.homes[2];
    let node = away.homes[0];
    away.ring.set(node, "v").await;
    away.cut_off(gone, true);
    let at = away.ring.nodes[node]
        .clock
        .wall()
        .saturating_add(Duration::from_secs(600));
    let expired = away
        .ring
        .run(
            node,
            Action::Expire {
                expiry: Some(at.into()),
            },
        )
        .await;
    std::assert_matches!(expired, Outcome::Expiry { existed: true, .. });
    away.reconnect(gone);
    away.wait_until_replayed().await;
    let held = away.ring.nodes[gone]
        .store
        .summary(away.ring.key(), Millis(0));
    assert_eq!(held.unwrap().expires_at, Some(at));

    away.cut_off(gone, true);
    assert_eq!(
        away.ring.run(node, Action::Delete).await,
        Outcome::Deleted(true)
    );
    away.reconnect(gone);
    away.wait_until_replayed().await;
    assert_eq!(away.value_at(gone), None);
}

#[tokio::test(start_paused = true)]
async fn a_hint_that_expires_before_its_home_returns_is_dropped() {
    let away = Away::new(2, 3);
    let (gone, node) = (away.homes[2], away.homes[0]);
    away.cut_off(gone, true);
    let now = away.ring.nodes[node].clock.wall();
    let set = Action::set(
        Bytes::from_static(b"v"),
        Some(now.saturating_add(Duration::from_secs(5)).into()),
    );
    assert_eq!(away.ring.run(node, set).await, Outcome::Written);
    assert_eq!(away.hints(), 1);
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(away.hints(), 0);
    let stats = away.ring.nodes[away.stand_ins[0]].handoff.stats();
    assert_eq!(stats.expired.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn a_replayed_hint_never_replaces_a_newer_value() {
    let away = Away::new(2, 3);
    let (gone, node) = (away.homes[2], away.homes[0]);
    away.cut_off(gone, true);
    away.ring.set(node, "old").await;
    // The home is back and receives a new write before the hint is replayed.
    away.ring.heal(gone);
    away.ring.set(node, "new").await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(away.value_at(gone), value("new"));
    away.reconnect(gone);
    away.wait_until_replayed().await;
    assert_eq!(away.value_at(gone), value("new"));
}

/// The hint is a part of the write's quorum. Without it, a read could return the value before.
#[tokio::test(start_paused = true)]
async fn a_hint_is_kept_until_its_home_has_memory_for_it() {
    let away = Away::new(2, 3);
    let gone = away.homes[1];
    away.cut_off(gone, true);
    let set = Action::set(Bytes::from(vec![b'v'; 1_000]), None);
    assert_eq!(away.ring.run(away.homes[0], set).await, Outcome::Written);
    let memory = Arc::clone(away.ring.nodes[gone].replica.memory());
    memory.set_policy(EvictionPolicy::All);
    memory.set(Some(900));
    away.reconnect(gone);
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!((away.hints(), away.value_at(gone)), (1, None));
    memory.set(None);
    away.wait_until_replayed().await;
    assert!(away.value_at(gone).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_stand_in_that_restarts_still_has_its_hints() {
    let mut away = Away::new(2, 3);
    let (gone, node) = (away.homes[2], away.homes[0]);
    away.cut_off(gone, true);
    away.ring.set(node, "v").await;
    let stand_in = away.stand_ins[0];
    away.ring.restart(stand_in, None);
    assert_eq!(away.ring.nodes[stand_in].handoff.count(), 1);
    away.reconnect(gone);
    away.wait_until_replayed().await;
    assert_eq!(away.value_at(gone), value("v"));
    // After another restart it does not replay them again.
    away.ring.restart(stand_in, None);
    assert_eq!(away.hints(), 0);
}

#[tokio::test(start_paused = true)]
async fn hints_for_a_removed_node_go_to_the_current_homes() {
    let away = Away::new(2, 3);
    let (gone, node) = (away.homes[2], away.homes[0]);
    away.cut_off(gone, true);
    away.ring.set(node, "v").await;
    let members = away.ring.view.members().iter();
    let left = members.filter(|member| member.tag != away.ring.nodes[gone].tag);
    let view = Arc::new(away.ring.view.update(left.cloned().collect()));
    for node in &away.ring.nodes {
        node.view.send_replace(Arc::clone(&view));
    }
    away.wait_until_replayed().await;
    for home in view.homes(away.ring.key().partition) {
        let home = away.ring.nodes.iter().position(|node| node.tag == *home);
        assert_eq!(away.value_at(home.unwrap()), value("v"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_stand_in_in_the_zone_of_the_unreachable_home_comes_first() {
    // Three copies in three zones. One of the other two nodes may be in the zone of the unreachable home.
    for home in 0..3 {
        let away = Away::in_zones(&["a", "a", "b", "b", "c"], 2, 3);
        let gone = away.homes[home];
        let zone = |node: usize| {
            let tag = away.ring.nodes[node].tag;
            away.ring.view.member(tag).unwrap().zone.clone()
        };
        away.cut_off(gone, true);
        let node = (0..5).find(|&node| node != gone).unwrap();
        assert_eq!(away.ring.set(node, "v").await, Outcome::Written);
        let holder = (0..5)
            .find(|&node| away.ring.nodes[node].handoff.count() > 0)
            .unwrap();
        let has_peer = away.stand_ins.iter().any(|&node| zone(node) == zone(gone));
        if has_peer {
            assert_eq!(zone(holder), zone(gone));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn plain_writes_succeed_in_time_without_a_majority_of_the_homes() {
    for (is_known, is_home) in [(true, true), (true, false), (false, true), (false, false)] {
        let at = Some(Millis(1_900_000_000_000));
        let set = Action::set("new".into(), None);
        for (action, outcome, left) in [
            (set, Outcome::Written, value("new")),
            (Action::Delete, Outcome::Deleted(true), None),
            (
                Action::Expire {
                    expiry: at.map(Into::into),
                },
                Outcome::Expiry {
                    existed: true,
                    had_end: false,
                },
                value("old"),
            ),
        ] {
            let away = Away::new(2, 2);
            let node = if is_home {
                away.homes[2]
            } else {
                away.stand_ins[0]
            };
            away.ring.set(node, "old").await;
            settle().await;
            let gone = &away.homes[..2];
            gone.iter().for_each(|home| away.cut_off(*home, false));
            away.set_reachable(|id| {
                !is_known || gone.iter().all(|home| away.ring.nodes[*home].id != *id)
            });
            let begun = SystemClock.monotonic();
            // An update has to time out first.
            let is_tried = !is_known && outcome != Outcome::Written;
            assert_eq!(away.ring.run(node, action).await, outcome);
            let limit = Duration::from_millis(if is_tried { 1_700 } else { 700 });
            assert!(
                begun.elapsed() < limit,
                "{outcome:?}: {:?}",
                begun.elapsed()
            );
            gone.iter().for_each(|home| away.reconnect(*home));
            away.wait_until_replayed().await;
            assert_eq!(away.ring.get(gone[0]).await, left);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_delete_that_was_given_up_does_not_remove_a_later_write() {
    let away = Away::new(2, 2);
    let (node, gone) = (away.homes[0], &away.homes[1..]);
    away.ring.set(node, "old").await;
    gone.iter().for_each(|home| away.cut_off(*home, false));
    assert_eq!(
        away.ring.run(node, Action::Delete).await,
        Outcome::Deleted(true)
    );
    assert_eq!(away.ring.set(node, "new").await, Outcome::Written);
    gone.iter().for_each(|home| away.reconnect(*home));
    tokio::time::sleep(Duration::from_secs(3)).await;
    away.wait_until_replayed().await;
    assert_eq!(away.ring.get(node).await, value("new"));
}

#[tokio::test(start_paused = true)]
async fn a_delete_by_consensus_leaves_a_hint_for_a_home_that_is_down() {
    for w in [2, 3] {
        let away = Away::new(2, w);
        away.ring.set(away.homes[0], "old").await;
        settle().await;
        away.cut_off(away.homes[1], true);
        assert_eq!(
            away.ring.run(away.homes[0], Action::Delete).await,
            Outcome::Deleted(true)
        );
        settle().await;
        assert_eq!(away.hints(), 1);
        away.reconnect(away.homes[1]);
        away.wait_until_replayed().await;
        assert_eq!(away.value_at(away.homes[1]), None, "without a read");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_reaches_only_stand_ins_gets_an_old_value_only_if_it_is_sloppy() {
    let mut away = Away::new(2, 2);
    let node = away.miss_update().await;
    away.let_reach(node, &away.stand_ins);
    away.ring.is_sloppy = false;
    let missed = QuorumNotMet {
        need: 2,
        got: 1,
        refusal: None,
    };
    assert_eq!(
        away.ring.run(node, Action::Get).await,
        Outcome::Failed(RequestError::Read(missed))
    );
    away.ring.is_sloppy = true;
    assert_eq!(away.ring.get(node).await, value("old"));
    let reads = &away.ring.nodes[node].coordinator.stats().sloppy_reads;
    assert_eq!(reads.load(Ordering::Relaxed), 1);
}

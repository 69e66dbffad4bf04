//! Scripted runs with the real membership: who decides the first epoch of a ring, and who the next ones in a split.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use quorate::cluster::change::error::RingRequestError;
use quorate::cluster::change::requests::RingRequest;
use quorate::command::Change;
use quorate::model::{Level, Quorum};
use quorate::node::coordinator::{Action, Outcome, Request};
use tokio::time::sleep;

use crate::cluster::{Cluster, Membership, Memory, Plan, now};
use crate::merging::plain_plan;
use crate::run::run_seed;
use crate::world::gossip::Contacts;

/// Regression test: it served without a ring, and lost the keys of the second node when the two began one.
#[test]
fn a_node_that_is_its_own_seed_keeps_its_keys_when_another_joins() {
    run_seed(0, async {
        let plan = Plan {
            quorum: Quorum::majority(1).unwrap(),
            partitions: 16,
            ..plan()
        };
        let mut cluster = unstarted(2, plan, Contacts::new(&[0], &[]));
        start(&mut cluster, 0..1);
        let serves = |cluster: &Cluster| why_not_ready(cluster, 0).is_empty();
        until(&mut cluster, "it serves", serves).await;
        fill(&cluster, 0).await;
        start(&mut cluster, 1..2);
        agree(&mut cluster).await;
        check_keys(&cluster, 1).await;
    });
}

#[test]
#[ignore = "slow without optimisation"]
fn thirty_nodes_that_start_in_one_second_are_in_the_first_epoch() {
    run_seed(0, async {
        let mut cluster = unstarted(30, plan(), Contacts::new(&[0, 1], &[0, 1, 2]));
        for node in 0..30 {
            start(&mut cluster, node..node + 1);
            sleep(Duration::from_millis(33)).await;
        }
        until(&mut cluster, "all agree", Cluster::has_agreed).await;
        assert_eq!(sizes(&cluster), [30]);
    });
}

#[test]
#[ignore = "slow without optimisation"]
fn a_split_at_birth_gives_one_ring() {
    run_seed(0, async {
        let mut cluster = unstarted(10, plan(), Contacts::new(&[0, 5], &[7, 8, 9]));
        split(&cluster, &[0, 1, 2, 3, 4], true);
        start(&mut cluster, 0..10);
        let has_ring = |cluster: &Cluster| (5..10).all(|node| epoch(cluster, node).is_some());
        until(&mut cluster, "one side has a ring", has_ring).await;
        fill(&cluster, 5).await;
        stays_unborn(&cluster, 0..5).await;
        let why = why_not_ready(&cluster, 1);
        assert!(why.contains("in `birth`: start n7, n8, n9"), "{why}");
        split(&cluster, &[0, 1, 2, 3, 4], false);
        agree(&mut cluster).await;
        assert_eq!(cluster.view().members().len(), 10);
        check_keys(&cluster, 0).await;
    });
}

#[test]
fn a_ring_begins_when_the_expected_count_has_met() {
    run_seed(0, async {
        let mut cluster = unstarted(3, plan(), Contacts::new(&[0], &[]));
        cluster.contacts.birth_count = 3;
        start(&mut cluster, 0..2);
        stays_unborn(&cluster, 0..2).await;
        assert!(why_not_ready(&cluster, 0).contains("needs 1 more"));
        start(&mut cluster, 2..3);
        agree(&mut cluster).await;
        assert_eq!(sizes(&cluster)[0], 3);
    });
}

#[test]
fn nodes_that_only_join_begin_no_ring() {
    run_seed(0, async {
        let mut cluster = unstarted(3, plan(), Contacts::new(&[0, 1], &[]));
        cluster.contacts.joins_only = true;
        start(&mut cluster, 0..2);
        stays_unborn(&cluster, 0..2).await;
        cluster.contacts.joins_only = false;
        start(&mut cluster, 2..3);
        agree(&mut cluster).await;
    });
}

#[test]
fn the_advised_command_mends_a_ring_that_has_lost_all_its_members() {
    run_seed(0, async {
        let mut cluster = unstarted(6, plan(), Contacts::new(&[0, 1], &[0, 1, 2]));
        start(&mut cluster, 0..3);
        until(&mut cluster, "there is a ring", |cluster: &Cluster| {
            epoch(cluster, 0).is_some()
        })
        .await;
        start(&mut cluster, 3..6);
        until(&mut cluster, "all know it", |cluster: &Cluster| {
            (3..6).all(|node| epoch(cluster, node).is_some())
        })
        .await;
        (0..3).for_each(|node| cluster.kill(node));
        sleep(Duration::from_secs(10)).await;
        let admin = cluster.status(3).unwrap().ring_admin();
        let advice = admin.stuck_change().unwrap().advice;
        assert!(
            advice.contains("`quorate ring remove --force n0 n1 n2`"),
            "{advice}"
        );
        let lost = ["n0", "n1", "n2"].map(str::to_owned).to_vec();
        assert_eq!(
            admin.change_ring(RingRequest::RemoveForced(lost)).await,
            Ok(())
        );
        sleep(Duration::from_secs(20)).await;
        assert!(
            (3..6).all(
                |node| reached(&cluster, node) == 3 && why_not_ready(&cluster, node).is_empty()
            ),
            "{}",
            cluster.rings_text()
        );
        fill(&cluster, 4).await;
        check_keys(&cluster, 5).await;
    });
}

#[test]
fn nodes_with_different_lists_wait_for_all_of_them() {
    run_seed(0, async {
        let mut cluster = unstarted(4, plan(), Contacts::new(&[1], &[]));
        start(&mut cluster, 0..1);
        cluster.contacts = Contacts::new(&[1], &[1, 2]);
        start(&mut cluster, 1..2);
        cluster.contacts = Contacts::new(&[1], &[2, 3]);
        start(&mut cluster, 2..3);
        stays_unborn(&cluster, 0..3).await;
        for (node, expected) in [(0, "of n2: run"), (1, "of n2: run"), (2, "start n3,")] {
            let why = why_not_ready(&cluster, node);
            assert!(why.contains(expected), "{why}");
        }
        start(&mut cluster, 3..4);
        agree(&mut cluster).await;
    });
}

#[test]
fn nodes_of_the_list_that_have_seen_a_ring_begin_no_second_one() {
    run_seed(0, async {
        let mut cluster = unstarted(3, plan(), Contacts::new(&[0, 1], &[1, 2]));
        start(&mut cluster, 0..3);
        agree(&mut cluster).await;
        for node in 1..3 {
            cluster.kill(node);
            // Only gossip gets through, so they do not receive the ring.
            cluster.network.cut(cluster.tag(0), cluster.tag(node), true);
        }
        start(&mut cluster, 1..3);
        let has_seen = |cluster: &Cluster| {
            (1..3).all(|node| why_not_ready(cluster, node).contains("has a ring already"))
        };
        until(&mut cluster, "they have seen it", has_seen).await;
        split(&cluster, &[0], true);
        stays_unborn(&cluster, 1..3).await;
    });
}

#[test]
fn three_of_five_change_the_ring_and_two_cannot() {
    run_seed(0, async {
        let plan = Plan {
            partitions: 2,
            ..plan()
        };
        let mut cluster = unstarted(5, plan, Contacts::new(&[0, 1], &[0, 1, 2]));
        start(&mut cluster, 0..5);
        agree(&mut cluster).await;
        fill(&cluster, 0).await;
        let two = home_and_stranger(&cluster);
        let three: Vec<usize> = (0..5).filter(|node| !two.contains(node)).collect();
        let before = epoch(&cluster, 0);
        split(&cluster, &two, true);
        let is_noticed = |cluster: &Cluster| {
            (0..5).all(|node| reached(cluster, node) == if two.contains(&node) { 2 } else { 3 })
        };
        until(&mut cluster, "the split is noticed", is_noticed).await;
        let remove = async |at: usize, node: usize| {
            let request = RingRequest::Remove(format!("n{node}"));
            cluster
                .status(at)
                .unwrap()
                .ring_admin()
                .change_ring(request)
                .await
        };
        let refusal = RingRequestError::NoMajority {
            reached: 2,
            voters: 5,
            need: 3,
        };
        for node in two {
            assert_eq!(remove(node, three[0]).await, Err(refusal.clone()));
        }
        assert_eq!(remove(three[0], two[0]).await, Ok(()));
        let is_removed = |cluster: &Cluster| cluster.view().members().len() == 4;
        until(&mut cluster, "the three have changed the ring", is_removed).await;
        assert_eq!(two.map(|node| epoch(&cluster, node)), [before; 2]);
        split(&cluster, &two, false);
        agree(&mut cluster).await;
        assert_eq!(cluster.view().members().len(), 4);
        assert!(cluster.view().member(cluster.tag(two[0])).is_none());
        check_keys(&cluster, two[1]).await;
    });
}

#[test]
fn a_node_that_the_first_one_cannot_reach_gets_the_epochs_from_others() {
    run_seed(0, async {
        let mut cluster = unstarted(5, plan(), Contacts::new(&[0, 1], &[0, 1, 2]));
        start(&mut cluster, 0..4);
        let has_ring =
            |cluster: &Cluster| (0..4).all(|node| why_not_ready(cluster, node).is_empty());
        until(&mut cluster, "four are ready", has_ring).await;
        fill(&cluster, 0).await;
        let before = epoch(&cluster, 0).unwrap();
        cluster.cut(0, 3, true);
        cluster.cut(3, 0, true);
        start(&mut cluster, 4..5);
        let has_joined = |cluster: &Cluster| epoch(cluster, 3) == Some(before + 3);
        until(&mut cluster, "it knows of the join", has_joined).await;
        check_keys(&cluster, 3).await;
    });
}

/// Regression test: it got each epoch only when gossip had shown for a second that it was behind, and its requests failed.
#[test]
fn a_coordinator_that_has_missed_an_epoch_gets_it_from_a_home() {
    let set = Action::set(Bytes::from_static(b"value"), None);
    run_seed(0, miss_an_epoch(3, set));
}

#[test]
fn a_home_that_has_missed_an_epoch_gets_it_from_a_proposer() {
    run_seed(0, miss_an_epoch(1, Action::Update(Change::Delete)));
}

/// n0 decides an epoch, and dies before it has sent it to n3. A request through `node` must succeed soon.
async fn miss_an_epoch(node: usize, action: Action) {
    let plan = Plan {
        partitions: 32,
        ..plan()
    };
    let mut cluster = unstarted(5, plan, Contacts::new(&[0, 1], &[0, 1, 2]));
    start(&mut cluster, 0..4);
    let are_ready = |cluster: &Cluster| (0..4).all(|node| why_not_ready(cluster, node).is_empty());
    until(&mut cluster, "four are ready", are_ready).await;
    let before = epoch(&cluster, 0);
    // Gossip gets through, so n3 does not seem to be down.
    cluster.network.cut(cluster.tag(0), cluster.tag(3), true);
    start(&mut cluster, 4..5);
    let has_begun = |cluster: &Cluster| epoch(cluster, 1) > before;
    until(&mut cluster, "the join begins", has_begun).await;
    cluster.kill(0);
    assert_eq!(epoch(&cluster, 3), before);
    // With these homes, n1 and n3 need each other. They change too, so n1 refuses writes for the earlier epoch.
    let view = cluster.status(1).unwrap().coordinator.view();
    let is_fit = |key: &String| {
        let writers = view.writers(cluster.hashed(key.as_bytes()).partition);
        let is_writer = |node| writers.contains(&cluster.tag(node));
        (0..5).all(|node| is_writer(node) == (node != 2))
    };
    let key = (0..1_000).map(|key| format!("key-{key}")).find(is_fit);
    let request = Request {
        key: key.unwrap().into(),
        action,
        level: Level::Quorum,
        is_sloppy: false,
    };
    let begun = now();
    let outcome = cluster.door(node).unwrap().run(request).await.unwrap();
    assert!(!matches!(outcome, Outcome::Failed(_)), "{outcome:?}");
    let took = now() - begun;
    assert!(took < Duration::from_millis(400), "{took:?}");
}

pub(crate) fn plan() -> Plan {
    Plan {
        membership: Membership::Gossip,
        ..plain_plan()
    }
}

/// A cluster on a network that loses nothing.
pub(crate) fn unstarted(nodes: u8, plan: Plan, contacts: Contacts) -> Cluster {
    let mut cluster = Cluster::new(0, nodes, plan);
    cluster.network.lock().weather.loss = 0.0;
    cluster.contacts = contacts;
    cluster
}

/// Starts nodes with empty disks.
pub(crate) fn start(cluster: &mut Cluster, nodes: Range<usize>) {
    nodes.for_each(|node| cluster.start_node(node, &Memory::Nothing));
}

/// Cuts these nodes off from all others, or connects them again.
pub(crate) fn split(cluster: &Cluster, side: &[usize], is_cut: bool) {
    for other in (0..cluster.nodes.len()).filter(|node| !side.contains(node)) {
        for &node in side {
            cluster.cut(node, other, is_cut);
            cluster.cut(other, node, is_cut);
        }
    }
}

/// A home of a partition, and a node that has none in common with it. Without both, each partition keeps a majority.
fn home_and_stranger(cluster: &Cluster) -> [usize; 2] {
    let view = cluster.view();
    let mut pairs = (0..5).flat_map(|home| (0..5).map(move |other| [home, other]));
    let found = pairs.find(|pair| {
        let tags = pair.map(|node| cluster.tag(node));
        let has_both = |partition| tags.iter().all(|tag| view.homes(partition).contains(tag));
        view.homes_held(tags[0]) > 0 && !view.params().partitions.all().any(has_both)
    });
    found.expect("two partitions have six of the ten pairs at most")
}

pub(crate) async fn until(cluster: &mut Cluster, what: &str, is_so: impl Fn(&Cluster) -> bool) {
    let deadline = now() + Duration::from_secs(120);
    loop {
        sleep(Duration::from_millis(20)).await;
        cluster.note_epochs();
        if is_so(cluster) {
            return;
        }
        assert!(now() < deadline, "not in time: {what}");
    }
}

/// Waits until all nodes act by one epoch and are complete. No epoch may have had two values.
pub(crate) async fn agree(cluster: &mut Cluster) {
    let is_whole = |cluster: &Cluster| cluster.has_agreed() && cluster.is_complete();
    until(cluster, "all agree", is_whole).await;
}

/// These nodes have no ring after the longest time that nodes wait for others that are down.
pub(crate) async fn stays_unborn(cluster: &Cluster, mut nodes: Range<usize>) {
    sleep(Duration::from_secs(40)).await;
    assert_eq!(nodes.find(|node| epoch(cluster, *node).is_some()), None);
}

pub(crate) fn epoch(cluster: &Cluster, node: usize) -> Option<u64> {
    cluster.status(node).unwrap().coordinator.view().epoch()
}

/// How many members a node reaches, with itself.
fn reached(cluster: &Cluster, node: usize) -> usize {
    let view = cluster.status(node).unwrap().coordinator.view();
    view.members().iter().filter(|of| of.reachable).count()
}

/// The number of members in each epoch that a node has stored.
fn sizes(cluster: &Cluster) -> Vec<usize> {
    cluster.epochs.iter().map(|of| of.members.len()).collect()
}

/// The text of `/readyz`; empty if the node is ready.
pub(crate) fn why_not_ready(cluster: &Cluster, node: usize) -> String {
    let why = cluster.status(node).unwrap().readiness().err();
    why.map_or_default(|why| why.to_string())
}

pub(crate) async fn fill(cluster: &Cluster, node: usize) {
    let set = Action::set(Bytes::from_static(b"value"), None);
    for outcome in on_all_keys(cluster, node, &set).await {
        std::assert_matches!(outcome, Outcome::Written);
    }
}

pub(crate) async fn check_keys(cluster: &Cluster, node: usize) {
    for outcome in on_all_keys(cluster, node, &Action::Get).await {
        std::assert_matches!(outcome, Outcome::Value(Some(_)));
    }
}

async fn on_all_keys(cluster: &Cluster, node: usize, action: &Action) -> Vec<Outcome> {
    let request = |key| Request {
        key: Bytes::from(format!("key-{key}")),
        action: action.clone(),
        level: Level::Quorum,
        is_sloppy: false,
    };
    let door = cluster.door(node).unwrap();
    door.run_all((0..32).map(request).collect()).await.unwrap()
}

//! First starts during splits, with every way of naming the other nodes: there is never a second ring.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate::env::SeededRng;
use quorate::model::{Quorum, lock};
use support::scale::scaled;
use tokio::time::sleep;

use crate::cluster::{Cluster, Memory, Plan};
use crate::decisions::{
    agree, check_keys, epoch, fill, plan, split, start, stays_unborn, unstarted, until,
    why_not_ready,
};
use crate::losses::Pods;
use crate::run::run_seed;
use crate::world::gossip::Contacts;

const NODES: usize = 4;
const ALL: [usize; NODES] = [0, 1, 2, 3];

/// The settings of each node. In every form, all nodes lead to `n0`, directly or through others.
type Form = fn(usize) -> Contacts;

const FORMS: [(&str, Form); 14] = [
    ("all as seeds", |_| Contacts::new(&ALL, &[])),
    ("the others as seeds", |own| {
        let others = ALL.into_iter().filter(|node| *node != own);
        Contacts::new(&Vec::from_iter(others), &[])
    }),
    ("two seeds", |_| Contacts::new(&[0, 2], &[])),
    ("one seed", |_| Contacts::new(&[0], &[])),
    ("the next as seed", |own| {
        Contacts::new(&[(own + 1) % NODES], &[])
    }),
    ("the earlier ones as seeds", |own| {
        Contacts::new(&ALL[..own], &[])
    }),
    ("pairs, of which one names the other", |own| {
        Contacts::new([&[1][..], &[0], &[3, 0], &[2]][own], &[])
    }),
    ("all in birth", |_| Contacts::new(&[0, 2], &ALL)),
    ("three in birth", |_| Contacts::new(&ALL, &[0, 2, 3])),
    ("one in birth", |_| Contacts::new(&ALL, &[0])),
    ("different lists in birth", |own| {
        Contacts::new(&ALL, [&[0, 1, 2], &[0, 2, 3]][own / 2])
    }),
    ("birth on some", |own| {
        Contacts::new(&ALL, if own < 2 { &[0, 1] } else { &[] })
    }),
    ("too low a count", |_| {
        let mut contacts = Contacts::new(&ALL, &[]);
        contacts.birth_count = 2;
        contacts
    }),
    ("discovery", |_| {
        let pods = Arc::<Pods>::default();
        lock(&pods.0).extend(ALL);
        let mut contacts = Contacts::new(&[], &[]);
        contacts.discovery = Some(pods);
        contacts
    }),
];

fn small(n: u8) -> Plan {
    Plan {
        quorum: Quorum::majority(n).unwrap(),
        partitions: 4,
        ..plan()
    }
}

fn rings(cluster: &Cluster) -> BTreeSet<u64> {
    cluster.epochs.iter().map(|epoch| epoch.ring).collect()
}

/// Nodes start, restart and lose their disks while the splits change. Only `n0` always keeps its disk.
async fn first_start(seed: u64, (name, form): (&str, Form)) {
    let rng = SeededRng::from_seed(seed);
    let is_drawn = |one_in| rng.next_u64().is_multiple_of(one_in);
    let n = if is_drawn(3) { 1 } else { 3 };
    let mut cluster = unstarted(4, small(n), form(0));
    let mut has_run = [false; NODES];
    for is_last in [false, false, false, true] {
        let side = Vec::from_iter(ALL.into_iter().filter(|_| !is_last && is_drawn(2)));
        split(&cluster, &side, true);
        for node in ALL {
            let starts = match has_run[node] {
                true => is_drawn(3),
                false => is_last || !is_drawn(5),
            };
            if !starts {
                continue;
            }
            let keeps_disk = has_run[node] && (node == 0 || is_drawn(3));
            let memory = if keeps_disk {
                Memory::Kept
            } else {
                Memory::Nothing
            };
            cluster.kill(node);
            cluster.contacts = form(node);
            cluster.start_node(node, &memory);
            has_run[node] = true;
        }
        for _ in 0..20 + rng.next_u64() % 120 {
            sleep(Duration::from_millis(100)).await;
            cluster.note_epochs();
        }
        assert!(rings(&cluster).len() <= 1, "{name}, seed {seed}: two rings");
        split(&cluster, &side, false);
    }
    let have_ring = |cluster: &Cluster| ALL.iter().all(|node| epoch(cluster, *node).is_some());
    until(&mut cluster, &format!("{name}, seed {seed}"), have_ring).await;
    assert_eq!(rings(&cluster).len(), 1, "{name}, seed {seed}");
}

#[test]
#[ignore = "slow without optimisation"]
fn no_form_of_the_settings_gives_two_rings() {
    for (seed, form) in (0..scaled(70)).zip(FORMS.into_iter().cycle()) {
        run_seed(seed, first_start(seed, form));
    }
}

#[test]
fn nodes_with_the_same_seeds_wait_out_a_split() {
    run_seed(0, async {
        let mut cluster = unstarted(4, small(3), Contacts::new(&ALL, &[]));
        split(&cluster, &[0, 1], true);
        start(&mut cluster, 0..4);
        stays_unborn(&cluster, 0..4).await;
        let why = why_not_ready(&cluster, 3);
        assert!(why.contains("needs all nodes in `seeds`: start "), "{why}");
        split(&cluster, &[0, 1], false);
        agree(&mut cluster).await;
    });
}

#[test]
fn most_nodes_of_the_list_begin_no_ring_when_they_have_lost_their_disks() {
    run_seed(0, async {
        let mut cluster = unstarted(3, small(3), Contacts::new(&[0, 1], &[0, 1, 2]));
        start(&mut cluster, 0..3);
        agree(&mut cluster).await;
        (0..2).for_each(|node| cluster.kill(node));
        split(&cluster, &[2], true);
        start(&mut cluster, 0..2);
        stays_unborn(&cluster, 0..2).await;
        let why = why_not_ready(&cluster, 0);
        assert!(
            why.contains("needs all nodes in `birth`: start n2,"),
            "{why}"
        );
        split(&cluster, &[2], false);
        let have_ring = |cluster: &Cluster| (0..2).all(|node| epoch(cluster, node).is_some());
        until(&mut cluster, "they know the ring", have_ring).await;
        assert_eq!(rings(&cluster).len(), 1);
    });
}

#[test]
fn one_of_several_copies_begins_no_ring_by_itself() {
    run_seed(0, async {
        let mut cluster = unstarted(1, small(3), Contacts::new(&[], &[]));
        start(&mut cluster, 0..1);
        stays_unborn(&cluster, 0..1).await;
    });
}

#[test]
fn a_single_node_keeps_its_first_keys_when_another_arrives_at_once() {
    for (first, second) in [(0, 1), (1, 0)] {
        run_seed(0, async move {
            let plan = Plan {
                partitions: 16,
                ..small(1)
            };
            let mut cluster = unstarted(2, plan, Contacts::new(&[], &[]));
            cluster.start_node(first, &Memory::Nothing);
            let serves = |cluster: &Cluster| why_not_ready(cluster, first).is_empty();
            until(&mut cluster, "it serves", serves).await;
            fill(&cluster, first).await;
            assert_eq!(epoch(&cluster, first), None);
            cluster.contacts = Contacts::new(&[first], &[]);
            cluster.start_node(second, &Memory::Nothing);
            sleep(Duration::from_secs(1)).await;
            check_keys(&cluster, first).await;
            agree(&mut cluster).await;
            check_keys(&cluster, second).await;
        });
    }
}

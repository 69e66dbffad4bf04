//! What a coordinator leaves behind when it dies: no wait undoes its commits, and nothing stays for ever.

use std::time::Duration;

use futures_util::future::join;
use quorate::model::Millis;
use tokio::time::sleep;

use crate::bystanders::with_ring;
use crate::deployed::{Deployed, SECOND};

/// Regression test: the decision record and the stage expired after an hour, and then the unlock deleted the new key.
#[test]
fn a_rename_is_whole_however_long_its_unlock_takes() {
    let mut outcomes = Vec::new();
    for delay_ms in (4..44).step_by(4) {
        let (sender, outcome) = std::sync::mpsc::channel();
        with_ring(0, 3, &[], async move |ring| {
            let is_renamed = Box::pin(rename_and_die(&ring, delay_ms)).await;
            sender.send(is_renamed).unwrap();
        });
        outcomes.push(outcome.recv().unwrap());
    }
    assert!(outcomes.contains(&true) && outcomes.contains(&false));
}

/// The client's node dies so long after the command, and two hours pass at once. Returns whether the key has its new name.
async fn rename_and_die(ring: &Deployed, delay_ms: u64) -> bool {
    ring.set_delay(1);
    let push = format!("RPUSH old {}", "x".repeat(100_000));
    ring.must(0, &[push.as_str(); 3].join(";")).await;
    let dying = async {
        sleep(Duration::from_millis(delay_ms)).await;
        ring.cluster_mut().kill(ring.proxies[0]);
    };
    let renaming = ring.send(ring.proxies[0], "RENAME old new");
    let (reply, ()) = Box::pin(join(renaming, dying)).await;
    for node in &ring.cluster().nodes {
        node.clock.set_offset(7_200_000);
    }
    sleep(5 * SECOND).await;
    let lengths = ring.exchange(0, "LLEN old;LLEN new").await.unwrap();
    let is_renamed = lengths == ["0", "3"];
    assert!(
        is_renamed || (lengths == ["3", "0"] && reply != "OK"),
        "after {delay_ms} ms: {reply}, {lengths:?}"
    );
    is_renamed
}

#[test]
fn the_homes_free_the_stage_and_the_decision_of_a_dead_node() {
    for delay_ms in [12, 20, 28] {
        with_ring(0, 3, &[], async move |ring| {
            Box::pin(rename_and_die(&ring, delay_ms)).await;
            sleep(900 * SECOND).await;
            for member in ring.members.clone() {
                let cluster = ring.cluster();
                let store = &cluster.status(member).unwrap().store;
                let lasting = |group| store.lasting_hidden(group, Millis(u64::MAX));
                let left = Vec::from_iter((0..store.groups()).flat_map(lasting));
                assert!(left.is_empty(), "after {delay_ms} ms: {left:?}");
            }
        });
    }
}

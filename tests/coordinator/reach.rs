//! Requests through a node that cannot reach a majority of a key's homes, or does not know them yet.

use quorate::command::{Change, Reply};
use quorate::ring::Phase;

use super::*;

/// Regression test: an update took seconds to fail although no majority could be reached, and failed at once
/// although the other homes were about to come back.
#[tokio::test(start_paused = true)]
async fn an_update_waits_only_for_homes_that_were_reachable_a_moment_ago() {
    let ring = Ring::new(3, 2, 2);
    let node = &ring.nodes[0];
    let alone = ring.view.members().iter().map(|member| Member {
        reachable: member.tag == node.tag,
        ..member.clone()
    });
    let alone = Arc::new(ring.view.update(alone.collect()));
    node.view.send_replace(Arc::clone(&alone));
    let back = async {
        tokio::time::sleep(Duration::from_millis(400)).await;
        node.view.send_replace(Arc::clone(&ring.view));
    };
    let written = ring.run(0, Action::Update(Change::of("SETNX key new")));
    let (outcome, ()) = tokio::join!(written, back);
    assert_eq!(outcome, Outcome::Updated(Reply::Integer(1)));

    node.view.send_replace(alone);
    tokio::time::sleep(Duration::from_secs(6)).await;
    let begun = SystemClock.monotonic();
    let outcome = ring
        .run(0, Action::Update(Change::of("APPEND key never")))
        .await;
    let Outcome::Failed(RequestError::Update(UpdateError::NotApplied(why))) = outcome else {
        panic!("{outcome:?}")
    };
    assert_eq!((why.got, why.need), (1, 2));
    // In virtual time: a tenth of the request timeout, and some margin.
    assert!(begun.elapsed() < Duration::from_millis(200));
}

/// Regression test: it paused for a change of the ring that it knew already.
#[tokio::test(start_paused = true)]
async fn a_write_that_former_homes_refuse_is_repeated_at_once() {
    let delay = Duration::from_millis(2);
    let ring = Ring::in_zones(&[""; 4], Quorum::majority(3).unwrap(), delay);
    let leaver = ring.first_home();
    let mut members = ring.view.members().to_vec();
    let before = Arc::new(ring.view.turn(1, Phase::Stable, members.clone()));
    members.retain(|member| member.tag != ring.nodes[leaver].tag);
    let after = Arc::new(before.turn(2, Phase::Stable, members));
    for node in &ring.nodes {
        node.view.send_replace(Arc::clone(&after));
    }
    let view = &ring.nodes[leaver].view;
    view.send_replace(before);
    let news = async {
        tokio::time::sleep(delay).await;
        view.send_replace(after);
    };
    let begun = SystemClock.monotonic();
    tokio::join!(ring.set(leaver, "new"), news);
    assert_eq!(
        begun.elapsed(),
        6 * delay,
        "one round trip in virtual time, and two as an update"
    );
    assert_eq!(ring.get(leaver).await, Some(Bytes::from_static(b"new")));
}

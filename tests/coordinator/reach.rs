//! Updates through a node that cannot reach a majority of a key's homes.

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
    let written = ring.run_at(Level::Linearizable, 0, write("new"));
    let (outcome, ()) = tokio::join!(written, back);
    assert_eq!(outcome, Outcome::Written);

    node.view.send_replace(alone);
    tokio::time::sleep(Duration::from_secs(6)).await;
    let begun = SystemClock.monotonic();
    let outcome = ring.run_at(Level::Linearizable, 0, write("never")).await;
    let Outcome::Failed(RequestError::Update(UpdateError::NotApplied(why))) = outcome else {
        panic!("{outcome:?}")
    };
    assert_eq!((why.got, why.need), (1, 2));
    // In virtual time: a tenth of the request timeout, and some margin.
    assert!(begun.elapsed() < Duration::from_millis(200));
}

fn write(text: &'static str) -> Action {
    Action::Set {
        value: Bytes::from_static(text.as_bytes()),
        expires_at: None,
    }
}

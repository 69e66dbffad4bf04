//! Streams across an upgrade, a ring change, restarts and wrong clocks.

use tokio::time::sleep;

use crate::bystanders::with_ring;
use crate::cluster::{Memory, now};
use crate::deployed::{Deployed, SECOND};
use crate::previous;

async fn restart(ring: &Deployed, node: usize) {
    ring.cluster_mut().kill(node);
    ring.cluster_mut().start_node(node, &Memory::Nothing);
    ring.settle().await.unwrap();
    sleep(3 * SECOND).await;
}

#[test]
fn streams_work_during_an_upgrade() {
    const SEED: u64 = 5;
    assert!(previous::is_in(SEED));
    with_ring(SEED, 4, &[], async |ring| {
        let is_older = |node: &usize| previous::runs_it(&ring.cluster().nodes[*node]);
        let (older, newer): (Vec<_>, Vec<_>) = (0..ring.spare).partition(is_older);
        let forms = [
            "XADD s * f v",
            "XREAD BLOCK 10 STREAMS s 0",
            "MULTI;XADD s * f v;EXEC",
            "EVAL return~redis.call('xadd',KEYS[1],'*','f','v') 1 s",
        ];
        let added = 3 * older.len() * newer.len();
        for node in older {
            for (through, form) in newer
                .iter()
                .flat_map(|node| forms.map(|form| (*node, form)))
            {
                ring.must(through, form).await;
            }
            restart(&ring, node).await;
        }
        assert_eq!(ring.send(newer[0], "XLEN s").await, added.to_string());
    });
}

#[test]
fn a_stream_keeps_its_order_and_its_group_across_a_join_and_restarts() {
    with_ring(0, 4, &[], async |ring| {
        let [first, second] = ring.proxies;
        let mut ids = Vec::new();
        let mut add_through_all = async || {
            for node in (0..ring.spare).cycle().take(120) {
                let id = ring
                    .must(node, &format!("XADD s * f {}", "v".repeat(100)))
                    .await;
                let (millis, sequence) = id.split_once('-').unwrap();
                ids.push([millis, sequence].map(|part| part.parse::<u64>().unwrap()));
            }
        };
        ring.cluster().nodes[ring.places("s")[0]]
            .clock
            .set_offset(400);
        add_through_all().await;
        ring.must(
            first,
            "XGROUP CREATE s g 0;XREADGROUP GROUP g c COUNT 7 STREAMS s >",
        )
        .await;
        let pending = ring.must(first, "XPENDING s g").await;
        assert!(pending.starts_with("7 "), "{pending}");
        ring.cluster_mut().nodes[ring.spare].is_dead = false;
        ring.cluster_mut().start_node(ring.spare, &Memory::Nothing);
        add_through_all().await;
        ring.settle().await.unwrap();
        for home in ring.places("s").into_iter().take(3) {
            restart(&ring, home).await;
            add_through_all().await;
        }
        assert!(
            ids.is_sorted_by(|earlier, later| earlier < later),
            "{ids:?}"
        );
        assert_eq!(ring.must(second, "XLEN s").await, ids.len().to_string());
        assert_eq!(ring.must(second, "XPENDING s g").await, pending);
    });
}

#[test]
fn streams_work_through_a_node_that_has_just_started() {
    with_ring(0, 4, &[], async |ring| {
        ring.must(0, "XGROUP CREATE s g 0 MKSTREAM").await;
        for node in [ring.proxies[0], ring.places("s")[0]] {
            ring.cluster_mut().kill(node);
            ring.cluster_mut().start_node(node, &Memory::Nothing);
            let started = now();
            while ring.send(node, "EXISTS s").await != "1" {
                assert!(started.elapsed() < 10 * SECOND, "n{node} does not serve");
                sleep(SECOND / 100).await;
            }
            let reading = ring.must(node, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >");
            let (read, id) = tokio::join!(reading, ring.must(node, "XADD s * f v"));
            assert_eq!(read, format!("s {id} f v"));
            ring.settle().await.unwrap();
        }
    });
}

//! What `CONFIG SET` changes for the ring depends on no single process.

use tokio::time::sleep;

use crate::bystanders::with_ring;
use crate::cluster::Memory;
use crate::deployed::{Deployed, SECOND};

async fn assert_everywhere(ring: &Deployed, policy: &str, events: &str) {
    sleep(2 * SECOND).await;
    for node in 0..ring.spare {
        assert_eq!(
            ring.send(node, "CONFIG GET maxmemory-policy notify-keyspace-events")
                .await,
            format!("maxmemory-policy {policy} notify-keyspace-events {events}"),
            "n{node}"
        );
    }
}

#[test]
fn a_change_lasts_until_a_later_one_or_a_new_configuration() {
    with_ring(0, 3, &[], async |ring| {
        ring.send(
            3,
            "CONFIG SET maxmemory-policy noeviction notify-keyspace-events Egx",
        )
        .await;
        assert_everywhere(&ring, "noeviction", "gxE").await;
        for node in (0..ring.spare).rev() {
            ring.restart(node, &Memory::Nothing);
            ring.settle().await.unwrap();
        }
        assert_everywhere(&ring, "noeviction", "gxE").await;
        let mut listener = ring.listen(4, "SUBSCRIBE __keyevent@0__:expired").await;
        ring.send(1, "SET session v PX 50").await;
        sleep(SECOND).await;
        assert_eq!(listener.received().await, ["session"]);

        ring.send(1, "CONFIG SET notify-keyspace-events Kl").await;
        assert_everywhere(&ring, "noeviction", "lK").await;
        (0..ring.spare).for_each(|node| ring.restart(node, &Memory::Kept));
        ring.settle().await.unwrap();
        assert_everywhere(&ring, "noeviction", "lK").await;

        ring.cluster_mut()
            .more_settings
            .push("notify_keyspace_events=Ex".into());
        ring.restart(2, &Memory::Nothing);
        ring.settle().await.unwrap();
        assert_everywhere(&ring, "noeviction", "xE").await;
    });
}

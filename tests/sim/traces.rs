//! The slow log and the metrics show the routes of requests, and what they have waited for.

use futures_util::future::{join, join_all};
use quorate::model::MetricValue;
use tokio::time::sleep;

use crate::bystanders::with_ring;
use crate::deployed::{Deployed, SECOND};

const EVERYTHING_IS_SLOW: &[&str] = &["slowlog_threshold=0ms"];

impl Deployed {
    /// The entries of the slow log for these commands, as words.
    async fn traced(&self, node: usize, commands: &str) -> String {
        self.must(node, "SLOWLOG RESET").await;
        self.must(node, commands).await;
        self.must(node, "SLOWLOG GET -1").await
    }

    fn routed(&self, node: usize, route: &str) -> u64 {
        let metrics = self.cluster().status(node).unwrap().coordinator.metrics();
        let mut rows = metrics.iter().filter(|row| row.name == "routed_requests");
        match rows
            .find(|row| row.labels == [("route", route.to_owned())])
            .map(|row| row.value)
        {
            Some(MetricValue::Count(count)) => count,
            other => panic!("{route}: {other:?}"),
        }
    }
}

#[test]
fn a_slow_request_names_its_routes_and_is_counted_for_them() {
    with_ring(0, 4, EVERYTHING_IS_SLOW, async |ring| {
        ring.set_delay(10);
        let proxy = ring.proxies[0];
        for (commands, route, requests) in [
            ("SET a 1", "quorum", 1),
            ("SET a 1;SET b 1", "group", 2),
            ("INCR c", "update", 1),
            ("DEL a", "as_update", 1),
            ("INCR d;EXPIRE d 60", "fused", 2),
            ("MULTI;INCR e;INCR f;EXEC", "transaction", 1),
        ] {
            let before = ring.routed(proxy, route);
            let entries = ring.traced(proxy, commands).await;
            assert!(
                entries.contains(&format!("routes: {route}; waited: home ")),
                "{commands}: {entries}"
            );
            assert_eq!(ring.routed(proxy, route) - before, requests, "{commands}");
        }
    });
}

#[test]
fn requests_that_are_answered_at_once_are_counted() {
    for (members, route) in [(1, "single_node"), (3, "lease")] {
        with_ring(0, members, &["keyspace_conflict="], async move |ring| {
            ring.set_delay(1);
            if members == 1 {
                ring.lose_proxies().await;
            }
            ring.must(0, "SET a 1").await;
            for _ in 0..20 {
                ring.must(0, "GET a").await;
                sleep(SECOND / 100).await;
            }
            let before = ring.routed(0, route);
            ring.must(0, "GET a;GET a;GET a").await;
            assert_eq!(ring.routed(0, route) - before, 3, "{route}");
        });
    }
}

#[test]
fn a_write_shows_its_wait_for_a_holder_that_is_gone() {
    with_ring(0, 3, EVERYTHING_IS_SLOW, async |ring| {
        ring.set_delay(1);
        let [writer, holder] = ring.proxies;
        ring.must(writer, "SET a 1").await;
        for _ in 0..10 {
            ring.must(holder, "GET a").await;
            sleep(SECOND / 100).await;
        }
        ring.cluster_mut().crash(holder);
        let entries = ring.traced(writer, "SET a 2").await;
        assert!(entries.contains("waited: recall "), "{entries}");
    });
}

#[test]
fn a_transaction_shows_its_wait_for_the_locks_of_another() {
    with_ring(0, 3, EVERYTHING_IS_SLOW, async |ring| {
        ring.set_delay(10);
        let [first, second] = ring.proxies;
        let both = "EVAL redis.call('INCR',KEYS[1])~redis.call('INCR',KEYS[2]) 2 a b";
        for commands in [both, "INCR a"] {
            let later = async {
                // The keys are locked by then.
                sleep(SECOND / 25).await;
                ring.traced(second, commands).await
            };
            let (_, entries) = join(ring.must(first, both), later).await;
            assert!(entries.contains("lock "), "{commands}: {entries}");
            sleep(SECOND).await;
        }
    });
}

#[test]
fn large_writes_show_their_wait_for_admission() {
    with_ring(0, 3, EVERYTHING_IS_SLOW, async |ring| {
        ring.set_delay(10);
        let proxy = ring.proxies[0];
        ring.must(proxy, "PING").await;
        let value = "v".repeat(500_000);
        let writes = Vec::from_iter((0..40).map(|key| format!("SET k{key} {value}")));
        join_all(writes.iter().map(|write| ring.must(proxy, write))).await;
        let entries = ring.must(proxy, "SLOWLOG GET -1").await;
        assert!(entries.contains("admission "), "{entries}");
    });
}

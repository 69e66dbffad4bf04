//! Which messages and round trips reads take in a ring with zones.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate::model::NodeTag;
use quorate::wire::Operation;
use tokio::time::sleep;

use super::{LONG, NEAR, READER, SHORT, WRITER, ZONES};
use crate::broken::parse;
use crate::cluster::now;
use crate::costs::repeated;
use crate::deployed::{Deployed, SECOND};
use crate::native::connect;
use crate::run::run_seed_with;

fn with_zones(zones: &'static [&str], test: impl AsyncFnOnce(Deployed) + Send + 'static) {
    run_seed_with(0, async move || {
        let ring = Box::pin(Deployed::start_in_zones(0, None, zones, LONG)).await;
        Box::pin(test(ring)).await;
    });
}

impl Deployed {
    /// The time of some work, and the nodes that `from` has called meanwhile or soon afterwards, apart from its check-ins and its
    /// requests for leases, for which no client waits.
    async fn calls_of(&self, from: NodeTag, work: impl Future) -> (Duration, Vec<usize>) {
        self.cluster().network.lock().calls = Some(Vec::new());
        let begun = now();
        work.await;
        let took = begun.elapsed();
        sleep(SECOND / 5).await;
        let calls = self.cluster().network.lock().calls.take().unwrap();
        let own = calls.into_iter().filter(|(sent, request)| {
            let is_check_in = matches!(
                parse(request).1[0],
                Operation::Proxy(_)
                    | Operation::Describe(_)
                    | Operation::Clock
                    | Operation::Lease(_)
            );
            sent.from == from && !is_check_in
        });
        let number_of = |to| {
            self.members
                .clone()
                .find(|node| self.cluster().tag(*node) == to)
        };
        (
            took,
            own.filter_map(|(sent, _)| number_of(sent.to)).collect(),
        )
    }

    /// Like [`Self::calls_of`], for commands whose last reply ends with `reply`.
    async fn calls(&self, node: usize, commands: &str, reply: &str) -> (Duration, Vec<usize>) {
        let tag = self.cluster().tag(node);
        let work = async {
            let found = self.must(node, commands).await;
            assert!(found.ends_with(reply), "{commands}: {found:.100}");
        };
        self.calls_of(tag, work).await
    }

    /// Writes keys through the proxy of another zone, and waits for its notices.
    async fn write_settled(&self, commands: &str) {
        self.must(WRITER, commands).await;
        sleep(2 * LONG).await;
    }

    /// How many reads of a node were final, and how many have left its zone.
    fn reach(&self, node: usize) -> [u64; 2] {
        let cluster = self.cluster();
        let stats = cluster.status(node).unwrap().coordinator.stats();
        [&stats.final_reads, &stats.cross_zone_reads].map(|count| count.load(Ordering::Relaxed))
    }
}

#[test]
fn a_first_read_of_a_settled_key_sends_one_message_within_its_zone() {
    with_zones(&ZONES, async |ring| {
        ring.open_sessions(READER).await;
        let fields = repeated("f# v#", 0..5_000, " ");
        for (write, read, reply, messages) in [
            ("SET a 1", "GET a", "1", 1),
            ("SET b 2 EX 1000", "TTL b", "1000", 1),
            ("SET c 3;DEL c", "EXISTS c", "0", 1),
            ("MSET d 4 e 5 f 6", "MGET d e f", "4 5 6", 1),
            ("INCR g;RPUSH h x y", "GET g;LRANGE h 0 -1", "x y", 1),
            ("MULTI;INCR i;INCR j;EXEC", "MGET i j", "1 1", 1),
            (&format!("HSET k {fields}"), "HGET k f000077", "v000077", 1),
            // A large value is fetched once its length is known.
            ("SETRANGE l 900000 end", "GET l", "end", 2),
        ] {
            ring.write_settled(write).await;
            sleep(2 * LONG).await;
            let calls = ring.calls(READER, read, reply).await;
            let expected = (SHORT * messages, vec![NEAR; messages as usize]);
            assert_eq!(calls, expected, "{read}");
        }
        assert_eq!(ring.reach(READER), [12, 1]);
    });
}

#[test]
fn the_first_read_takes_a_lease_without_waiting_for_it() {
    with_zones(&ZONES, async |ring| {
        ring.open_sessions(READER).await;
        ring.write_settled("SET k v").await;
        for expected in [SHORT, Duration::ZERO] {
            assert_eq!(ring.took(READER, "GET k").await, expected);
            sleep(2 * LONG).await;
        }
    });
}

#[test]
fn a_miss_crosses_zones_once_and_many_misses_do_not_try_the_near_home_alone() {
    with_zones(&ZONES, async |ring| {
        ring.open_sessions(READER).await;
        let (took, called) = ring.calls(READER, "GET m", "nil").await;
        assert_eq!((took, called[0], called.len()), (SHORT + LONG, NEAR, 2));
        for key in 0..40 {
            ring.must(READER, &format!("GET m{key}")).await;
        }
        assert_eq!(ring.took(READER, "GET n").await, LONG);
        ring.write_settled(&repeated("SET k# v", 0..60, ";")).await;
        // The final answer ends the read before the other home has replied.
        let (took, called) = ring.calls(READER, "GET k000000", "v").await;
        assert!(took == SHORT && called.len() > 1, "{took:?} {called:?}");
        for key in 1..59 {
            assert_eq!(ring.took(READER, &format!("GET k{key:06}")).await, SHORT);
        }
        sleep(SECOND / 2).await;
        let calls = ring.calls(READER, "GET k000059", "v").await;
        assert_eq!(calls, (SHORT, vec![NEAR]));
    });
}

#[test]
fn a_proxy_without_a_home_in_its_zone_crosses_zones_once() {
    with_zones(&["a", "b", "c", "d", "a", "c"], async |ring| {
        ring.write_settled("SET k v").await;
        for read in ["GET m", "GET k", "GET n", "GET o", "GET p", "GET q"] {
            assert_eq!(ring.took(READER, read).await, LONG, "{read}");
        }
    });
}

#[test]
fn a_few_reads_settle_all_records_from_before_the_sessions() {
    with_zones(&ZONES, async |ring| {
        ring.write_settled(&repeated("SET k# v", 0..2_000, ";"))
            .await;
        sleep(SECOND).await;
        assert_eq!(ring.calls(READER, "GET k000000", "v").await.0, SHORT + LONG);
        assert_eq!(ring.took(READER, "GET k000000").await, Duration::ZERO);
        let mut crossed = 0;
        for key in (1..2_000).step_by(19) {
            let took = ring.took(READER, &format!("GET k{key:06}")).await;
            crossed += usize::from(took > SHORT);
            sleep(LONG).await;
        }
        assert!(crossed <= 8, "{crossed} of 106 reads");
    });
}

#[test]
fn a_member_that_is_no_home_asks_the_home_in_its_zone() {
    with_zones(&["a", "b", "c", "c", "c", "a", "c"], async |ring| {
        let keys = (0..100).map(|number| format!("k{number}"));
        let keys = Vec::from_iter(keys.filter(|key| !ring.places(key)[..3].contains(&3)));
        ring.must(3, &format!("GET {}", keys[0])).await;
        sleep(3 * LONG).await;
        ring.must(0, &format!("SET {} v", keys[1])).await;
        sleep(2 * LONG).await;
        assert_eq!(ring.took(3, &format!("GET {}", keys[1])).await, SHORT);
        assert_eq!(ring.reach(3), [1, 1]);
    });
}

#[test]
fn a_native_client_asks_the_home_that_is_much_nearer_than_the_others() {
    with_zones(&ZONES, async |ring| {
        let tag = NodeTag(1);
        for far in 0..2 {
            let cluster = ring.cluster();
            let longer = (LONG - SHORT) / 2;
            cluster.network.set_delay(tag, cluster.tag(far), longer);
            cluster.network.set_delay(cluster.tag(far), tag, longer);
        }
        let connecting = connect(&ring.cluster(), tag.0, 0);
        let (client, _) = connecting.await;
        client.set("own", "first").await.unwrap();
        sleep(2 * LONG).await;
        client.get("own").await.unwrap();
        sleep(SECOND / 5).await;
        client.set("own", "v").await.unwrap();
        ring.write_settled("SET k v").await;
        for key in ["own", "k"] {
            let read = async { assert_eq!(client.get(key).await.unwrap().unwrap(), "v") };
            assert_eq!(ring.calls_of(tag, read).await, (SHORT, vec![NEAR]), "{key}");
        }
    });
}

#[test]
fn reads_return_to_the_near_home_after_its_absence() {
    with_zones(&ZONES, async |ring| {
        ring.open_sessions(READER).await;
        ring.write_settled(&repeated("SET k# v", 0..200, ";")).await;
        let mut keys = 0..200;
        for (is_cut, expected) in [(true, LONG), (false, SHORT)] {
            ring.cluster().cut(READER, NEAR, is_cut);
            let mut took = Duration::MAX;
            for key in keys.by_ref().take(100) {
                took = ring.took(READER, &format!("GET k{key:06}")).await;
                assert!(took < 4 * LONG, "{took:?}");
                sleep(LONG).await;
            }
            assert_eq!(took, expected);
        }
    });
}

#[test]
fn an_update_through_a_proxy_crosses_zones_once() {
    with_zones(&ZONES, async |ring| {
        for node in (0..ring.spare).cycle().take(100) {
            ring.must(node, &format!("SET w{node} 1")).await;
        }
        let script = "EVAL return~redis.call('INCR',KEYS[1]) 1 @";
        for (number, update) in ["EXPIRE @ 60", "INCR @", "DEL @", "SET @m 1 NX", script]
            .into_iter()
            .cycle()
            .take(20)
            .enumerate()
        {
            let key = format!("k:{number}");
            ring.write_settled(&format!("SET {key} 1")).await;
            // The lease of the writer lapses.
            sleep(SECOND / 3).await;
            // With and without a lease of its own, as for a session that slides.
            for _ in 0..number / 10 * 3 * usize::from(update != script) {
                ring.must(READER, &format!("GET {key}")).await;
                sleep(LONG).await;
            }
            let took = ring.took(READER, &update.replace('@', &key)).await;
            assert!(took <= LONG + 2 * SHORT, "{number}: {update}: {took:?}");
        }
        for turn in 0..10 {
            let took =
                ring.took(READER, "GET k:1").await + ring.took(READER, "EXPIRE k:1 60").await;
            assert!(turn < 2 || took <= LONG + 3 * SHORT, "{turn}: {took:?}");
            sleep(2 * LONG).await;
        }
    });
}

#[test]
fn proxies_of_two_zones_that_share_a_counter_leave_it_to_one_home() {
    with_zones(&ZONES, async |ring| {
        for key in ["a", "b", "c"] {
            let count = async |node| {
                let mut longest = Duration::ZERO;
                for turn in 0..60 {
                    let took = ring.took(node, &format!("INCR {key}")).await;
                    longest = longest.max(took * u32::from(turn >= 20));
                }
                longest
            };
            let longest = tokio::join!(count(READER), count(WRITER));
            assert!(longest.0.max(longest.1) <= 4 * LONG, "{key}: {longest:?}");
            assert_eq!(ring.must(0, &format!("GET {key}")).await, "120");
        }
    });
}

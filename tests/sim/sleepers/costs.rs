//! How many round trips the requests of a page take through a proxy.

use quorate::wire::Operation;
use tokio::time::sleep;

use super::TRIP;
use crate::broken::parse;
use crate::bystanders::with_ring;
use crate::costs::repeated;
use crate::deployed::{Deployed, SECOND};

impl Deployed {
    /// The round trips of commands that are sent one after the other.
    async fn page(&self, node: usize, commands: &str) -> u128 {
        let mut trips = 0;
        for command in commands.split(';') {
            trips += self.timed(node, command).await.0;
        }
        trips
    }

    /// The round trips of each of so many repetitions, which all have this reply.
    async fn trips<const N: usize>(&self, node: usize, commands: &str, reply: &str) -> [u128; N] {
        let mut all = [0; N];
        for trips in &mut all {
            let found;
            (*trips, found) = self.timed(node, commands).await;
            assert!(found.ends_with(reply), "{commands:.100}: {found:.100}");
            sleep(TRIP).await;
        }
        all
    }
}

#[test]
fn one_round_trip_ends_a_sleep_in_which_a_holder_sends_nothing_and_delays_nobody() {
    for (members, pauses) in [(3, &[3, 12, 130][..]), (10, &[15])] {
        with_ring(0, members, &[], async move |ring| {
            ring.warm_up().await;
            let [proxy, _] = ring.proxies;
            ring.must(0, &repeated("SET page:# v", 0..45, ";")).await;
            sleep(SECOND).await;
            // Five of the keys are missing.
            let page = repeated("GET page:#", 0..50, ";");
            ring.page(proxy, &page).await;
            assert!(ring.page(proxy, &page).await <= 1);
            for pause in pauses {
                sleep(SECOND * *pause).await;
                assert_eq!(ring.page(proxy, &page).await, 1, "{members}: {pause}");
            }
            sleep(3 * SECOND).await;
            ring.cluster().network.lock().calls = Some(Vec::new());
            assert_eq!(ring.timed(1, "SET page:000007 new").await.0, 1);
            sleep(11 * SECOND).await;
            let calls = ring.cluster().network.lock().calls.take().unwrap();
            let is_lease = |request| matches!(parse(request).1[0], Operation::Lease(_));
            let tag = ring.cluster().tag(proxy);
            let mut own = calls
                .iter()
                .filter(|(sent, _)| [sent.from, sent.to].contains(&tag));
            assert!(!own.any(|(_, request)| is_lease(request)));
            assert!(ring.page(proxy, &page).await <= 3);
            assert_eq!(
                ring.timed(proxy, "GET page:000007").await,
                (0, "new".into())
            );
        });
    }
}

#[test]
fn a_proxy_reads_what_it_has_written_and_a_busy_counter_does_not_change_that() {
    with_ring(0, 3, &[], async |ring| {
        ring.warm_up().await;
        let [proxy, other] = ring.proxies;
        for number in 0..40 {
            for _ in 0..10 {
                ring.must(other, "INCR k:busy").await;
                ring.must(proxy, "GET k:busy").await;
            }
            let key = format!("k:{number}");
            assert_eq!(ring.must(proxy, &format!("GET {key}")).await, "nil");
            for value in ["first", "second"] {
                assert_eq!(ring.timed(proxy, &format!("SET {key} {value}")).await.0, 1);
                assert_eq!(
                    ring.timed(proxy, &format!("GET {key}")).await,
                    (0, value.into())
                );
            }
            ring.must(proxy, &format!("SET {key}n v NX")).await;
            sleep(2 * TRIP).await;
            assert_eq!(
                ring.timed(proxy, &format!("GET {key}n")).await,
                (0, "v".into())
            );
        }
        assert_eq!(ring.timed(other, "INCR k:busy").await, (2, "401".into()));
    });
}

#[test]
fn copies_are_local_although_a_new_connection_has_no_room_for_all_of_them() {
    with_ring(0, 3, &[], async |ring| {
        ring.warm_up().await;
        let write = format!("SET k:# {}#", "v".repeat(5_000));
        ring.must(0, &repeated(&write, 0..60, ";")).await;
        sleep(SECOND).await;
        let read = format!("MGET {}", repeated("k:#", 0..60, " "));
        for node in [ring.proxies[0], 1] {
            assert_eq!(ring.trips::<3>(node, &read, "v000059").await[2], 0);
        }
    });
}

#[test]
fn long_values_become_local() {
    with_ring(0, 3, &["max_memory=204MiB"], async |ring| {
        ring.warm_up().await;
        let [proxy, other] = ring.proxies;
        let fields = repeated(&format!("f# {}", "v".repeat(500)), 0..2_000, " ");
        for (write, read, reply, local_from) in [
            ("SETRANGE a 300000 end", "GET a", "end", 1),
            ("SETRANGE b 1048573 end", "GET b", "end", 1),
            ("SETRANGE c 1048573 end", "GETRANGE c -3 -1", "end", 4),
            (&format!("HSET d {fields} g end"), "HGET d g", "end", 4),
            (&format!("HSET e {fields} g end"), "HGETALL e", "g end", 1),
        ] {
            ring.must(0, write).await;
            sleep(SECOND).await;
            let trips: [_; 6] = ring.trips(proxy, read, reply).await;
            assert!(
                trips[local_from..].iter().all(|of| *of == 0),
                "{read}: {trips:?}"
            );
            sleep(5 * SECOND).await;
            assert_eq!(ring.trips(proxy, read, reply).await, [1, 0], "{read}");
        }
        let script = "EVAL_RO return~{#redis.call('GET','b'),redis.call('HGET','d','g')} 0";
        assert_eq!(ring.trips(proxy, script, "1048576 end").await, [0]);
        ring.must(other, "SETRANGE b 1048575 !;HSET d g new").await;
        assert!(ring.must(proxy, "GET b").await.ends_with("en!"));
        assert_eq!(ring.must(proxy, "HGET d g").await, "new");
    });
}

#[test]
fn scripts_and_transactions_that_only_read_become_local() {
    with_ring(0, 3, &[], async |ring| {
        ring.warm_up().await;
        for node in [ring.proxies[0], 1] {
            for (number, (read, reply)) in [
                ("EVAL return~redis.call('GET',KEYS[1]) 1 @a", "1"),
                ("EVAL_RO return~redis.call('HGET',KEYS[1],'f') 1 @h", "v"),
                (
                    "EVAL return~redis.call(ARGV[1],KEYS[1],KEYS[2]) 2 @a @b MGET",
                    "1 2",
                ),
                ("EVAL return~redis.call('GET','@b') 1 @a", "2"),
                ("MULTI;GET @a;HGET @h f;EXISTS @m;EXEC", "1 v 0"),
                ("SUNION @s @m", "x"),
            ]
            .into_iter()
            .enumerate()
            {
                let named = |text: &str| text.replace('@', &format!("k:{node}:{number}"));
                ring.must(0, &named("MSET @a 1 @b 2;HSET @h f v;SADD @s x"))
                    .await;
                sleep(SECOND).await;
                let trips: [_; 4] = ring.trips(node, &named(read), reply).await;
                assert_eq!(trips[2..], [0, 0], "{read} through n{node}");
            }
        }
        let [proxy, other] = ring.proxies;
        let any = "EVAL return~redis.call(ARGV[1],KEYS[1]) 1 n";
        ring.must(other, "SET n 1").await;
        assert_eq!(
            ring.trips::<3>(proxy, &format!("{any} GET"), "1").await[2],
            0
        );
        assert_eq!(ring.must(proxy, &format!("{any} INCR")).await, "2");
        assert_eq!(ring.must(other, "GET n").await, "2");
        let strict = format!("QUORATE LEVEL READ linearizable;{any} GET");
        assert!(!ring.trips::<4>(proxy, &strict, "2").await.contains(&0));
    });
}

#[test]
fn a_bare_info_asks_no_peer_for_a_second_unless_the_node_has_written() {
    with_ring(0, 5, &[], async |ring| {
        ring.set_delay(10);
        let [proxy, other] = ring.proxies;
        let keys = async |command| {
            let (trips, text) = ring.timed(proxy, command).await;
            let counted = text.split_once("db0:keys=").unwrap().1;
            (trips, counted.split_once(',').unwrap().0.to_owned())
        };
        ring.must(other, "SET a 1").await;
        assert_eq!(keys("INFO").await, (1, "1".into()));
        ring.must(other, "SET b 1").await;
        assert_eq!(keys("INFO").await, (0, "1".into()));
        assert_eq!(keys("INFO keyspace").await, (1, "2".into()));
        for (write, count) in [
            ("SET c 1", "3"),
            ("INCR d", "4"),
            ("MULTI;INCR e;INCR f;EXEC", "6"),
        ] {
            ring.must(proxy, write).await;
            assert_eq!(keys("INFO").await, (1, count.into()), "{write}");
        }
        // A client that asks on each connection finds its last writes counted.
        ring.must(proxy, "INFO;SET g 1").await;
        sleep(2 * TRIP).await;
        assert_eq!(keys("INFO").await, (0, "7".into()));
        ring.must(other, "SET h 1").await;
        sleep(SECOND).await;
        assert_eq!(keys("INFO").await, (1, "8".into()));
    });
}

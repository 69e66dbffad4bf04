//! The round trips and the order of pipelines.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::sleep;

use super::repeated;
use crate::bystanders::with_ring;
use crate::cluster::now;
use crate::deployed::{Deployed, SECOND};

const TWO_KEYS: &str =
    "EVAL \"redis.call('incr',KEYS[1]) return redis.call('incr',KEYS[2])\" 2 a# b#";

#[test]
fn commands_on_one_key_take_the_round_trips_of_one_update() {
    with_ring(0, 4, &[], async |ring| {
        ring.set_delay(DELAY_MS);
        ring.must(ring.doors("k")[0], "DEL k").await;
        for (node, trips) in ring.doors("k").into_iter().zip([1, 2, 2]) {
            for (commands, replies) in [
                ("INCR k;EXPIRE k 60", "1;1"),
                ("GET k;EXPIRE k 70;TTL k", "1;1;70"),
                ("DEL k;HSET k f v;EXPIRE k 60", "1;1;1"),
                ("TYPE k;HLEN k;DEL k;EXISTS k", "hash;1;1;0"),
            ] {
                assert_eq!(
                    ring.round_trips(node, commands).await,
                    (trips, replies.to_owned()),
                    "{commands} through n{node}"
                );
            }
        }
    });
}

#[test]
fn mixed_commands_transactions_and_messages_share_their_round_trips() {
    with_ring(0, 4, &[], async |ring| {
        let mut listener = ring.listen(ring.proxies[1], "SUBSCRIBE news").await;
        ring.set_delay(DELAY_MS);
        for node in [0, ring.proxies[0]] {
            for (commands, replies) in [
                ("DEL l#;RPUSH l# a b", "0;2"),
                ("SET a# 1;ZADD index 1 a#", "OK;1"),
                ("SET a# 1;GET b#;DEL c#;GET a#", "OK;nil;0;1"),
                ("PUBLISH news #", "1"),
                ("SET a# 1;PUBLISH news #", "OK;1"),
                ("MULTI;PTTL a#;GET a#;EXEC", "OK;QUEUED;QUEUED;-2 nil"),
                (
                    "MULTI;INCR a#;PUBLISH news #;INCR b#;EXEC",
                    "OK;QUEUED;QUEUED;QUEUED;1 1 1",
                ),
                ("MULTI;SET a# 1;EXEC", "OK;QUEUED;OK"),
                (
                    "SET a# x;INCR a#;DEL b#",
                    "OK;-ERR value is not an integer or out of range;0",
                ),
                (TWO_KEYS, "1"),
            ] {
                ring.must(node, "FLUSHALL").await;
                let (trips, replied) = ring
                    .round_trips(node, &repeated(commands, 0..40, ";"))
                    .await;
                assert_eq!(replied, repeated(replies, 0..40, ";"));
                assert!(
                    trips <= 10,
                    "{commands} through n{node}: {trips} round trips"
                );
                assert_eq!(
                    listener.received().await.join(" "),
                    repeated("#", 0..40 * commands.matches("news").count(), " ")
                );
            }
            let misses = repeated("CLIENT CACHING YES;MULTI;PTTL c#;GET c#;EXEC", 0..40, ";");
            let (trips, _) = ring
                .round_trips(node, &format!("CLIENT TRACKING ON OPTIN;{misses}"))
                .await;
            assert!(trips <= 10, "{trips} round trips with tracking");
        }
    });
}

#[test]
fn reads_take_one_round_trip_and_a_busy_key_adds_one() {
    with_ring(0, 5, &["keyspace_local=k=off"], async |ring| {
        ring.must(0, &repeated("SET k# 1", 0..20, ";")).await;
        ring.set_delay(DELAY_MS);
        let keys = repeated("k#", 0..20, " ");
        let reads = [
            format!("MGET {keys}"),
            format!("EXISTS {keys}"),
            repeated("GET k#", 0..20, ";"),
            repeated("GET k000003", 0..20, ";"),
        ];
        for read in &reads {
            assert_eq!(ring.round_trips(ring.proxies[0], read).await.0, 1, "{read}");
        }
        let writer = async {
            loop {
                ring.must(ring.proxies[1], "SET k000003 2").await;
            }
        };
        let reader = async {
            let (alone, _) = ring.round_trips(ring.proxies[0], "GET k000003").await;
            for (read, more) in reads.iter().zip([1, 1, 1, 0]) {
                let (trips, _) = ring.round_trips(ring.proxies[0], read).await;
                assert_eq!(trips, alone + more, "{read}");
            }
        };
        tokio::select! {
            biased;
            () = Box::pin(reader) => {}
            () = Box::pin(writer) => {}
        }
    });
}

#[test]
fn a_sort_by_many_keys_costs_about_as_much_as_their_reads() {
    with_ring(0, 5, &[], async |ring| {
        ring.must(0, &repeated("HSET p:# price -#;SADD ids #", 0..3_000, ";"))
            .await;
        ring.must(0, "EXPIRE p:000007 3600").await;
        ring.set_delay(DELAY_MS);
        let node = ring.proxies[0];
        let reads = repeated("HGET p:# price", 0..3_000, ";");
        let (piped, (trips_piped, _)) = ring.cost(ring.round_trips(node, &reads)).await;
        let sort = "SORT ids BY p:*->price LIMIT 0 2";
        let (sorted, (trips, reply)) = ring.cost(ring.round_trips(ring.proxies[1], sort)).await;
        assert_eq!(reply, "002999 002998");
        assert!(
            trips <= 2 * trips_piped && sorted.sent <= 2 * piped.sent,
            "{trips} against {trips_piped}; {sorted:?} against {piped:?}"
        );
        let ttls = format!(
            "MULTI;{};TTL p:000007;EXEC",
            repeated("HLEN p:#", 0..20, ";")
        );
        let ttl = ring.must(node, &ttls).await;
        assert!(
            (3_590..=3_600).contains(&ttl.rsplit(' ').next().unwrap().parse().unwrap()),
            "{ttl}"
        );
    });
}

#[test]
fn commands_without_replies_share_their_round_trips() {
    with_ring(0, 4, &[], async |ring| {
        ring.set_delay(DELAY_MS);
        for node in [0, ring.proxies[0]] {
            for (first, commands) in [
                ("CLIENT REPLY OFF", "SET a# #;GET b#"),
                ("CLIENT REPLY OFF", "SET a# #;NOSUCH;HGET b#"),
                ("CLIENT REPLY SKIP;PING", "CLIENT REPLY SKIP;SET a# #"),
                ("CLIENT REPLY OFF", "INCR c#;SET a# #"),
            ] {
                let answered = repeated(&commands.replace("CLIENT REPLY SKIP;", ""), 0..40, ";");
                let (trips_max, _) = ring.round_trips(node, &answered).await;
                assert!(trips_max <= 3, "{answered}: {trips_max} round trips");
                ring.must(node, "FLUSHALL").await;
                // A new connection reads only a little at a time.
                let mut client = ring
                    .listen(node, &format!("ECHO {}", "x".repeat(8_000)))
                    .await;
                sleep(2 * SECOND).await;
                let begun = now();
                let muted = format!("{first};{}", repeated(commands, 0..40, ";"));
                client.begin(&muted.replace(';', "\r\n")).await;
                assert_eq!(client.pipeline("CLIENT REPLY ON").await, ["OK"]);
                let trips = (now() - begun).as_millis() / u128::from(2 * DELAY_MS);
                assert!(
                    trips <= trips_max,
                    "{commands} through n{node}: {trips} round trips"
                );
                let reads = repeated("GET a#", 0..40, ";");
                assert_eq!(
                    client.pipeline(&reads).await.join(";"),
                    repeated("#", 0..40, ";")
                );
            }
            let mut client = ring.listen(node, "SET a 0").await;
            let skips = "GET a;CLIENT REPLY SKIP;INCR a;GET a;CLIENT REPLY OFF;INCR a;RESET;GET a";
            client.begin(&skips.replace(';', "\r\n")).await;
            sleep(SECOND).await;
            assert_eq!(client.received().await, ["0", "1", "RESET", "2"]);
        }
    });
}

#[test]
fn a_message_or_a_queue_entry_is_never_seen_before_its_data() {
    with_ring(1, 4, &[], async |ring| {
        let mut listener = ring.listen(1, "SUBSCRIBE news").await;
        let is_over = Cell::new(false);
        let writer = async {
            for first in (0..100).step_by(10) {
                ring.must(
                    ring.proxies[0],
                    &repeated(
                        "SET data# 1;PUBLISH news #;RPUSH queue #",
                        first..first + 10,
                        ";",
                    ),
                )
                .await;
            }
            is_over.set(true);
        };
        let reader = async {
            let mut messages = Vec::new();
            while !is_over.get() {
                let last = ring.must(2, "LINDEX queue -1").await;
                messages.extend(listener.received().await);
                assert!(
                    last == "nil" || messages.contains(&last),
                    "{last} has overtaken its message"
                );
                if let Some(last) = messages.last() {
                    assert_eq!(ring.must(3, &format!("GET data{last}")).await, "1");
                }
            }
            assert!(messages.len() >= 90);
        };
        tokio::join!(Box::pin(writer), Box::pin(reader));
    });
}

#[test]
fn commands_with_long_replies_run_singly_and_once() {
    with_ring(2, 4, &[], async |ring| {
        let long = "x".repeat(200_000);
        for count in [1, 6] {
            ring.must(
                0,
                &format!(
                    "FLUSHALL;{}",
                    repeated(&format!("SET a# {long}"), 0..count, ";")
                ),
            )
            .await;
            let commands = repeated(
                "INCR n#;GET a#;DEL a#;GET other;RPUSH l# 1;STRLEN a#",
                0..count,
                ";",
            );
            let replies = ring.exchange(ring.proxies[0], &commands).await.unwrap();
            assert_eq!(
                replies.join(";").replace(&long, "long"),
                repeated("1;long;1;nil;1;0", 0..count, ";")
            );
        }
    });
}

#[test]
fn without_a_majority_each_command_has_its_own_result() {
    for wait in [Duration::ZERO, 5 * SECOND] {
        with_ring(3, 5, &["sloppy=true"], async move |ring| {
            let homes = ring.places("k");
            homes[..2]
                .iter()
                .for_each(|home| ring.cluster_mut().crash(*home));
            sleep(wait).await;
            let commands = format!(
                "SET k 1;INCR k;GET k;{}",
                repeated("SET a# 1;DEL b#", 0..8, ";")
            );
            let replies = ring.exchange(homes[2], &commands).await.unwrap();
            assert!(replies[1].starts_with("-NOQUORUM"), "{replies:?}");
            assert_eq!(
                [&replies[..1], &replies[2..]].concat().join(";"),
                format!("OK;1;{}", repeated("OK;0", 0..8, ";"))
            );
        });
    }
}

#[test]
fn combined_writes_leave_hints_for_a_home_that_is_down() {
    with_ring(4, 5, &[], async |ring| {
        ring.cluster_mut().crash(4);
        sleep(15 * SECOND).await;
        ring.must(0, &repeated("SET a# 1;ZADD index 1 a#", 0..20, ";"))
            .await;
        sleep(SECOND).await;
        let missed = repeated("a#", 0..20, " ")
            .split(' ')
            .filter(|key| ring.places(key)[..3].contains(&4))
            .count();
        assert!(
            missed > 0 && ring.cluster().hints() == missed as u64,
            "{} hints for {missed} keys",
            ring.cluster().hints()
        );
    });
}

impl Deployed {
    async fn round_trips(&self, node: usize, commands: &str) -> (u128, String) {
        // A new connection reads only a little at a time.
        let mut client = self
            .listen(node, &format!("ECHO {}", "x".repeat(8_000)))
            .await;
        sleep(2 * SECOND).await;
        let begun = now();
        let replies = client.pipeline(commands).await;
        (
            (now() - begun).as_millis() / u128::from(2 * DELAY_MS),
            replies.join(";"),
        )
    }
}

const DELAY_MS: u64 = 5;

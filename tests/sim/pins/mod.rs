//! Pipelines that write several keys: their round trips, their order, and what failures leave of them.

pub(crate) mod cases;

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use crate::bystanders::with_ring;
use crate::cluster::Memory;
use crate::costs::repeated;
use crate::crashes::LOGGED;
use crate::decisions::split;
use crate::deployed::{Deployed, SECOND};

#[test]
fn batches_take_two_round_trips_and_one_if_they_only_set_keys() {
    with_ring(0, 5, &[], async |ring| {
        ring.warm_up().await;
        for node in [0, ring.proxies[0]] {
            let each = |template: &str, separator| repeated(template, 0..16, separator);
            for (commands, trips) in [
                (each("SET a# 1", ";"), 1),
                (each("SET a# 1 EX 60", ";"), 1),
                (format!("MSET {}", each("a# 2", " ")), 1),
                (format!("MULTI;{};EXEC", each("SET a# 3", ";")), 1),
                (each("INCR a#", ";"), 2),
                (each("HSET h# f v;RPUSH queue #", ";"), 2),
                (each("GET a#;SET b# 1", ";"), 2),
                (format!("MULTI;{};EXEC", each("INCR a#;GET b#", ";")), 2),
                (format!("DEL {}", each("a#", " ")), 2),
            ] {
                sleep(SECOND).await;
                assert_eq!(
                    ring.timed(node, &commands).await.0,
                    trips,
                    "{commands} through n{node}"
                );
            }
        }
        ring.cluster_mut().crash(4);
        sleep(5 * SECOND).await;
        let (trips, _) = ring
            .timed(ring.proxies[0], &repeated("SET a# 1", 0..16, ";"))
            .await;
        assert!(trips <= 3, "{trips} round trips while a home is down");
    });
}

#[test]
fn a_flag_is_never_seen_before_data_whose_homes_are_far_away() {
    with_ring(0, 5, &["keyspace_local=k=off"], async |ring| {
        let (data, flag, far) = keys_apart(&ring);
        ring.set_delay(1);
        for home in far {
            let cluster = ring.cluster();
            let [from, to] = [ring.proxies[0], home].map(|node| cluster.tag(node));
            cluster
                .network
                .set_delay(from, to, Duration::from_millis(25));
        }
        let is_over = Cell::new(false);
        let writer = async {
            for round in 1..=30 {
                let more = ["", ";INCR one;INCR other"][round % 2];
                let writes = format!("SET {data} {round};SET {flag} {round}{more}");
                ring.must(ring.proxies[0], &writes).await;
                sleep(SECOND / 50).await;
            }
            is_over.set(true);
        };
        let reader = async {
            while !is_over.get() {
                let mut rounds = Vec::new();
                for key in [&flag, &data] {
                    let found = ring.must(ring.proxies[1], &format!("GET {key}")).await;
                    rounds.push(found.parse().unwrap_or(0));
                }
                assert!(rounds.is_sorted(), "the flag and the data are {rounds:?}");
            }
        };
        tokio::join!(biased; Box::pin(writer), Box::pin(reader));
    });
}

#[test]
fn batches_on_busy_keys_all_succeed_through_any_node() {
    with_ring(1, 5, &[], async |ring| {
        let client = async |client: usize| {
            for round in 0..10 {
                let counts = repeated("INCR n#", 0..[4, 20][round % 2], ";");
                let sets = repeated(&format!("SET s# {client}"), 0..4, ";");
                for commands in [counts, sets] {
                    ring.must(client % ring.spare, &commands).await;
                }
            }
        };
        join_all((0..14).map(client)).await;
        let counts = ring.must(0, "MGET n000000 n000003 n000004 n000019").await;
        assert_eq!(counts, "140 140 70 70");
        ring.assert_unpinned().await;
    });
}

#[test]
fn writes_that_were_sent_behind_a_failed_one_are_refused() {
    with_ring(0, 5, &[], async |ring| {
        let (lost, other, away) = keys_apart(&ring);
        let proxy = ring.proxies[0];
        let mut client = ring.listen(proxy, &format!("RPUSH {other} first")).await;
        let mut listener = ring.listen(ring.proxies[1], "SUBSCRIBE news").await;
        split(&ring.cluster(), &away, true);
        let writes = [
            format!("RPUSH {other} job"),
            "PUBLISH news job".to_owned(),
            format!("BLPOP {other} 1"),
            format!("DEL {}", format!("{other} ").repeat(100).trim_end()),
            "FLUSHALL".to_owned(),
        ];
        // The later commands arrive while the first one waits.
        client
            .begin(&format!("SET {lost} job\r\n{}", writes[0]))
            .await;
        sleep(SECOND / 10).await;
        client
            .begin(&format!("{}\r\nLLEN {other}", writes.join("\r\n")))
            .await;
        let replies = client.replies(writes.len() + 3).await;
        let [failed, refused @ .., read] = &replies[..] else {
            panic!("{replies:?}");
        };
        assert!(
            failed.starts_with("-NOQUORUM") && read == "1",
            "{replies:?}"
        );
        let refusal = "-NOQUORUM an earlier write of this pipeline has failed; nothing was changed";
        assert_eq!(refused, vec![refusal; writes.len() + 1]);
        assert_eq!(listener.received().await, [""; 0]);
        // What the client sends after these replies runs, and an error of Redis stops nothing.
        let next = client
            .pipeline(&format!("INCR {other};RPUSH {other} second"))
            .await;
        assert!(
            next[0].starts_with("-WRONGTYPE") && next[1] == "2",
            "{next:?}"
        );
    });
}

/// Two homes of one key are cut off at each moment of an `MSET`, so that their pins may linger. Then all members crash.
#[test]
fn a_crash_of_all_members_leaves_no_half_of_a_batch_that_some_have_stored() {
    with_ring(0, 5, LOGGED, async |ring| {
        let (first, second, away) = keys_apart(&ring);
        let mut shown = Vec::new();
        for ms in [1, 15, 25, 35] {
            ring.set_delay(10);
            ring.must(ring.proxies[0], &format!("MSET {first} old {second} old"))
                .await;
            sleep(2 * SECOND).await;
            let fail = async {
                sleep(Duration::from_millis(ms)).await;
                split(&ring.cluster(), &away, true);
                sleep(SECOND / 2).await;
                // Its record no longer shows what has become of the batch.
                ring.send(ring.proxies[1], &format!("APPEND {second} er"))
                    .await;
                sleep(SECOND).await;
                ring.members
                    .clone()
                    .for_each(|member| ring.cluster_mut().crash(member));
            };
            let command = format!("MSET {first} new {second} new");
            let (reply, ()) = tokio::join!(biased; ring.send(ring.proxies[0], &command), fail);
            split(&ring.cluster(), &away, false);
            for member in ring.members.clone() {
                ring.cluster_mut().start_node(member, &Memory::Kept);
            }
            ring.settle().await.unwrap();
            sleep(5 * SECOND).await;
            let found = ring.must(0, &format!("MGET {first} {second}")).await;
            let found = found.replace("er", "");
            let is_right = found == "new new" || (found == "old old" && reply != "OK");
            assert!(is_right, "cut off after {ms} ms: {reply}, then {found}");
            ring.assert_unpinned().await;
            shown.push(found);
        }
        assert_ne!(shown.first(), shown.last());
    });
}

impl Deployed {
    /// No pin is left a moment from now.
    pub(crate) async fn assert_unpinned(&self) {
        sleep(SECOND).await;
        let cluster = self.cluster();
        let has_pins = |member: &usize| cluster.status(*member).unwrap().replica.has_pins();
        assert_eq!(
            self.members.clone().find(has_pins),
            None,
            "this member has pins"
        );
    }
}

/// Two keys, and two homes of the first one that are no homes of the second.
fn keys_apart(ring: &Deployed) -> (String, String, [usize; 2]) {
    let keys = || (0..100).map(|number| format!("k{number}"));
    let mut pairs = keys().flat_map(|first| keys().map(move |second| (first.clone(), second)));
    let apart = pairs.find_map(|(first, second)| {
        let mut homes = ring.places(&first)[..3].to_vec();
        homes.retain(|home| !ring.places(&second)[..3].contains(home));
        Some((first, second, homes.try_into().ok()?))
    });
    apart.expect("the ring has five members")
}

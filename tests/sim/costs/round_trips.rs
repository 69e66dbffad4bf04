//! How many round trips the usual operations take, from a home and from a proxy.

use std::time::Duration;

use tokio::time::sleep;

use crate::bystanders::with_ring;
use crate::cluster::now;
use crate::deployed::{Deployed, SECOND};

/// Who has a copy of the key before the commands are sent.
#[derive(Debug, Clone, Copy)]
enum Holder {
    Nobody,
    OwnNode,
    OtherHome,
    OtherProxy,
}

/// `@` and `@2` are counters. Other names that begin with `@` are missing keys.
const ROWS: [(&str, Holder, [u128; 2]); 22] = [
    ("GET @", Holder::Nobody, [0, 1]),
    ("GET @", Holder::OwnNode, [0, 0]),
    // A proxy asks one home first, which is in its zone.
    ("GET @m", Holder::Nobody, [1, 2]),
    ("SET @ 2", Holder::Nobody, [1, 1]),
    ("SET @ 2 NX", Holder::Nobody, [1, 1]),
    ("SET @ 2", Holder::OwnNode, [1, 1]),
    ("SET @ 2", Holder::OtherHome, [1, 1]),
    ("SET @ 2", Holder::OtherProxy, [2, 2]),
    ("INCR @", Holder::Nobody, [1, 2]),
    ("DEL @", Holder::Nobody, [1, 2]),
    ("EXPIRE @ 60", Holder::Nobody, [1, 2]),
    ("HSET @m f v", Holder::Nobody, [1, 2]),
    ("SET @m 1 NX", Holder::Nobody, [1, 2]),
    ("MULTI;INCR @;INCR @;EXEC", Holder::Nobody, [1, 2]),
    ("DEL @", Holder::OtherProxy, [2, 2]),
    ("GET @;EXPIRE @ 60", Holder::Nobody, [1, 2]),
    ("INCR @;EXPIRE @ 60", Holder::Nobody, [1, 2]),
    ("DEL @;HSET @ f v;EXPIRE @ 60", Holder::Nobody, [1, 2]),
    (
        "EVAL return~redis.call('INCR',KEYS[1]) 1 @",
        Holder::Nobody,
        [1, 2],
    ),
    ("MULTI;INCR @;INCR @2;GET @m;EXEC", Holder::Nobody, [2, 2]),
    (
        "EVAL redis.call('INCR',KEYS[1])~redis.call('INCR',KEYS[2]) 2 @ @2",
        Holder::Nobody,
        [2, 4],
    ),
    ("MULTI;GET @;GET @2;GET @m;EXEC", Holder::Nobody, [2, 2]),
];

#[test]
fn each_operation_takes_at_most_its_round_trips() {
    with_ring(0, 3, &[], async |ring| {
        ring.warm_up().await;
        let mut slower = Vec::new();
        for (row, (commands, holder, limits)) in ROWS.into_iter().enumerate() {
            for (node, limit) in [0, ring.proxies[0]].into_iter().zip(limits) {
                for turn in 0..3 {
                    let key = format!("k{row}.{node}.{turn}.");
                    for home in 0..3 {
                        ring.must(home, "GET w0").await;
                    }
                    ring.must(2, &format!("SET {key} 1;SET {key}2 1")).await;
                    sleep(SECOND / 20).await;
                    let reader = match holder {
                        Holder::Nobody => None,
                        Holder::OwnNode => Some(node),
                        Holder::OtherHome => Some(1),
                        Holder::OtherProxy => Some(ring.proxies[1]),
                    };
                    if let Some(reader) = reader {
                        for trips in [u128::from(reader > 2), 0] {
                            assert_eq!(
                                ring.timed(reader, &format!("GET {key}")).await,
                                (trips, "1".into()),
                                "{key}"
                            );
                        }
                    }
                    sleep(SECOND / 2).await;
                    let (trips, _) = ring.timed(node, &commands.replace('@', &key)).await;
                    if trips > limit {
                        slower.push(format!("{commands}, {holder:?}, through n{node}: {trips}"));
                    }
                }
            }
        }
        assert!(slower.is_empty(), "{slower:?}");
    });
}

#[test]
fn a_home_changes_a_large_value_in_two_round_trips_and_no_home_misses_it() {
    with_ring(0, 3, &[], async |ring| {
        ring.warm_up().await;
        let first = ring.places("h")[0];
        ring.must(
            first,
            &format!("HSET h {}", super::repeated("f# v", 0..2_000, " ")),
        )
        .await;
        for field in 0..5 {
            assert_eq!(
                ring.timed(first, &format!("HSET h {field} v")).await,
                (2, "1".into())
            );
        }
        for home in 0..3 {
            assert_eq!(
                ring.must(home, "QUORATE LEVEL READ one;HLEN h").await,
                "2005"
            );
        }
    });
}

#[test]
fn an_offer_that_no_home_answers_is_uncertain_and_later_updates_are_refused() {
    with_ring(0, 3, &[], async |ring| {
        ring.warm_up().await;
        crate::decisions::split(&ring.cluster(), &[0], true);
        for (key, error) in [("a", "-UNCERTAIN"), ("b", "-NOQUORUM")] {
            let reply = ring.send(0, &format!("INCR {key}")).await;
            assert!(reply.starts_with(error), "{reply}");
        }
    });
}

#[test]
fn a_fill_without_tags_needs_no_read() {
    with_ring(0, 3, &[], async |ring| {
        ring.warm_up().await;
        for (node, trips) in [(0, 3), (ring.proxies[0], 5)] {
            let (fetch, reply) = ring.timed(node, &format!("QUORATE FETCH f{node}")).await;
            let fill = format!(
                "QUORATE FILL f{node} {} v PX 60000",
                reply.rsplit(' ').next().unwrap()
            );
            assert_eq!(ring.timed(node, &fill).await, (trips - fetch, "1".into()));
            assert_eq!(ring.must(node, &fill).await, "0");
        }
    });
}

#[test]
fn reads_and_listings_see_an_acknowledged_transaction() {
    with_ring(0, 3, &[], async |ring| {
        ring.warm_up().await;
        for node in [0, ring.proxies[0]] {
            for (commands, reader, read, reply) in [
                ("INCR x1;INCR x2", 1, "KEYS x1*", "x1"),
                ("INCR x1;INCR x2", 1, "MGET x1 x2", "2 2"),
                (
                    "INCR x1;INCR x2",
                    node,
                    "QUORATE LEVEL READ one;MGET x1 x2",
                    "3 3",
                ),
                ("DEL x1;DEL x2", 1, "KEYS x*", "nil"),
            ] {
                ring.must(node, &format!("MULTI;{commands};EXEC")).await;
                assert_eq!(
                    ring.must(reader, read).await,
                    reply,
                    "{commands} through n{node}"
                );
            }
        }
    });
}

impl Deployed {
    /// Lets all nodes learn the latency of the others.
    pub(crate) async fn warm_up(&self) {
        self.set_delay(DELAY_MS);
        for node in (0..self.spare).cycle().take(200) {
            self.must(node, &format!("SET w{node} 1")).await;
        }
    }

    pub(crate) async fn timed(&self, node: usize, commands: &str) -> (u128, String) {
        let begun = now();
        let reply = self.must(node, commands).await;
        (
            (now() - begun).as_micros() / Duration::from_millis(2 * DELAY_MS).as_micros(),
            reply,
        )
    }
}

const DELAY_MS: u64 = 10;

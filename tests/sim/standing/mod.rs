//! Homes that serve their own records under standing grants.

mod lost;
mod walks;

use quorate::env::Clock;
use quorate::model::{HlcTime, Record, Version};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::breakage::Breakage;
use crate::bystanders::with_ring;
use crate::cluster::now;
use crate::decisions::split;
use crate::deployed::{Deployed, SECOND};
use crate::run::run_seed_with;
use crate::seeds::{Family, series};
use crate::stand_ins::evict;

#[test]
#[ignore = "slow: many seeds"]
fn no_home_serves_an_older_record() {
    let served = Family::Standing.run_all(series(10), |seed| run(seed, None));
    assert!(served.iter().all(|reads| *reads > 10_000), "{served:?}");
}

/// What changes a key that holds `old`, and what shows that to a client, with its reply.
const CHANGES: [(&str, &str, &str); 7] = [
    ("PING", "SET k new", "OK"),
    ("SET k new", "GET k", "new"),
    ("SET k new", "SET k other NX GET", "new"),
    ("PING", "DEL k", "1"),
    ("PING", "MULTI;SET k new;SET j new;EXEC", "OK OK"),
    ("MSET k new j new", "GET j", "new"),
    ("PING", "FLUSHALL", "OK"),
];

/// A home is cut off just before a change. It must not serve the old value once a client knows of the new one.
pub(crate) fn run(seed: u64, breakage: Option<Breakage>) -> Result<u64, String> {
    run_seed_with(seed, async move || {
        let ring = Box::pin(Deployed::start(seed, 3, breakage, &[])).await;
        let case = usize::try_from(seed).unwrap();
        let (change, showing, reply) = CHANGES[case % CHANGES.len()];
        // Each home has its turn: a read that asks the missing one outlasts its session, and so shows nothing.
        let writer = case / CHANGES.len() % 3;
        let home = (writer + 2) % 3;
        ring.settled("SET k old").await;
        assert_eq!(ring.local(home, "GET k").await.as_deref(), Some("old"));
        split(&ring.cluster(), &[home], true);
        let (_, stale) = tokio::join!(ring.must(writer, change), async {
            sleep(SECOND / 50).await;
            for _ in 0..1_000 {
                if ring.must(ring.proxies[0], showing).await == reply {
                    return ring.local(home, "GET k").await;
                }
                sleep(Duration::from_millis(1)).await;
            }
            panic!("`{showing}` has never returned {reply}");
        });
        stale.map_or(Ok(()), |stale| {
            Err(format!("n{home} serves {stale} after `{showing}`"))
        })
    })?;
    walks::run(seed, breakage)
}

#[test]
fn every_home_serves_what_any_node_has_written() {
    with_ring(0, 5, &[], async |ring| {
        let steps = [
            ("SET k 1 EX 60", "GET k", "1"),
            ("INCR k", "MGET k", "2"),
            ("MULTI;INCR k;INCR j;EXEC", "GET k", "3"),
            ("DEL k", "EXISTS k", "0"),
            ("HSET k f v", "HGET k f", "v"),
            ("DEL k;SETRANGE k 900000 end", "GETRANGE k -3 -1", "end"),
            ("APPEND k s", "GET k", "ends"),
        ];
        for (node, (write, read, reply)) in
            (0..ring.spare).flat_map(|node| steps.map(|step| (node, step)))
        {
            ring.settled("PING").await;
            ring.must(node, write).await;
            sleep(SECOND / 20).await;
            for &home in &ring.places("k")[..3] {
                assert!(
                    ring.local(home, read)
                        .await
                        .is_some_and(|found| found.ends_with(reply)),
                    "{write} through n{node}, read by n{home}"
                );
            }
        }
    });
}

#[test]
fn a_record_from_before_the_sessions_costs_one_read_and_stays_settled_through_a_pause() {
    with_ring(0, 3, &[], async |ring| {
        ring.must(0, "SET a 1;SET b 1").await;
        ring.settled("SET c 1").await;
        assert_eq!(ring.local(1, "MGET a b").await, None);
        assert_eq!(ring.local(1, "MGET a b c").await.unwrap(), "1 1 1");
        sleep(5 * SECOND).await;
        ring.must(0, "SET b 2").await;
        assert_eq!(ring.local(1, "GET a").await, None);
        assert_eq!(ring.local(1, "MGET a c").await.unwrap(), "1 1");
        assert_eq!(ring.must(1, "GET b").await, "2");
    });
}

#[test]
fn keys_that_opt_out_and_writes_at_level_one_wait_for_no_home() {
    with_ring(0, 3, &["keyspace_local=c:=off"], async |ring| {
        ring.settled("SET c:1 1;SET k 1").await;
        assert_eq!(ring.local(2, "GET c:1").await, None);
        split(&ring.cluster(), &[2], true);
        let begun = now();
        ring.must(0, "INCR c:1;QUORATE LEVEL WRITE one;SET k 2")
            .await;
        assert!(begun.elapsed() < SECOND / 50);
        ring.must(0, "INCR k").await;
        assert!(begun.elapsed() > SECOND / 10);
    });
}

#[test]
fn a_home_does_not_serve_what_the_others_have_evicted_or_seen_expire() {
    for is_evicted in [true, false] {
        with_ring(0, 3, &[], async move |ring| {
            ring.settled("SET k 1 EX 2").await;
            assert_eq!(ring.local(2, "GET k").await.unwrap(), "1");
            split(&ring.cluster(), &[2], true);
            if is_evicted {
                (0..2).for_each(|node| evict(&ring.cluster(), node, "k"));
            } else {
                let (cluster, wall) = (ring.cluster(), ring.cluster().nodes[0].clock.wall());
                let ahead = Record::tombstone(Version {
                    hlc: HlcTime::from_millis(wall.saturating_add(3 * SECOND)),
                    ..Version::default()
                });
                cluster
                    .status(0)
                    .unwrap()
                    .replica
                    .admit((&ahead).into(), wall)
                    .unwrap();
            }
            assert_eq!(ring.must(0, "GET k").await, "nil");
            assert_eq!(ring.local(2, "GET k").await, None, "{is_evicted}");
        });
    }
}

#[test]
fn beside_the_previous_release_reads_are_local_and_fills_work() {
    const SEED: u64 = 5;
    assert!(crate::previous::is_in(SEED));
    with_ring(SEED, 3, &[], async |ring| {
        for node in 0..ring.spare {
            ring.settled(&format!("SET k {node}")).await;
            // Only a home has its first read local. A proxy takes its lease at the second.
            if ring.proxies.contains(&node) {
                ring.must(node, "GET k").await;
                ring.must(node, "GET k").await;
                sleep(SECOND / 20).await;
            }
            assert_eq!(ring.local(node, "GET k").await, Some(node.to_string()));
            let miss = ring.must(node, &format!("QUORATE FETCH f{node}")).await;
            assert_eq!(
                ring.must(
                    0,
                    &format!(
                        "QUORATE FILL f{node} {} v PX 60000",
                        miss.rsplit(' ').next().unwrap()
                    )
                )
                .await,
                "1"
            );
        }
    });
}

impl Deployed {
    /// Lets the homes of `k` open their sessions, and then runs commands.
    async fn settled(&self, commands: &str) {
        self.set_delay(1);
        for &home in &self.places("k")[..3] {
            self.must(home, "EXISTS k").await;
        }
        sleep(SECOND / 20).await;
        self.must(0, commands).await;
        sleep(SECOND / 20).await;
    }

    /// The reply, if it takes no time.
    async fn local(&self, node: usize, read: &str) -> Option<String> {
        let begun = now();
        timeout(SECOND / 50, self.send(node, read))
            .await
            .ok()
            .filter(|_| now() == begun)
    }
}

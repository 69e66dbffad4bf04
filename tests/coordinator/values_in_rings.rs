//! What commands on large collections send between nodes, and which commands abort a `WATCH`.

use bytes::Bytes;
use quorate::command::{Change, Command, Reply, Sighting, is_unchanged};
use quorate::model::{Database, Kind, Quorum};
use quorate::node::coordinator::{Action, Outcome, Together};
use quorate::resp::KeptRequest;

use crate::values::many;
use crate::{Duration, Ring, settle};

impl Ring {
    async fn together(&self, node: usize, lines: &[&str]) -> Vec<Reply> {
        let command = |line: &&str| {
            let request = KeptRequest::of_words(&line.split(' ').collect::<Vec<_>>());
            match Command::parse(request.args()) {
                Ok(Command::Data(_, command)) => {
                    (Database::default(), command.multi_key().unwrap())
                }
                other => panic!("{line}: {other:?}"),
            }
        };
        let together = Together {
            commands: lines.iter().map(command).collect(),
            watched: Vec::new(),
        };
        match self.nodes[node].coordinator.run_commands(together).await {
            Ok(Reply::Array(replies)) => replies,
            other => panic!("{other:?}"),
        }
    }

    async fn changed(&self, node: usize, change: Change) -> Reply {
        match self.run(node, Action::Update(change)).await {
            Outcome::Updated(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    async fn sighting(&self, node: usize) -> Sighting {
        self.changed(node, Change::Read).await.sighting().unwrap()
    }

    /// Runs commands on the key, and returns the bytes that were sent until all homes had the result.
    async fn prepare(&self, lines: &[&str]) -> usize {
        for line in lines {
            self.changed(0, Change::of(line)).await;
            settle().await;
        }
        self.network.carried_bytes()
    }
}

/// The expected values are those of Redis 7.0.
#[tokio::test(start_paused = true)]
async fn a_watch_is_aborted_by_the_same_commands_as_in_redis() {
    let timed = "SET key 1 EXAT 4000000000";
    for (before, lines, aborts) in [
        ("SET key 1", &["COPY key x"][..], false),
        ("SADD key a", &["SUNIONSTORE x key"], false),
        ("SADD key a", &["SMOVE key x b"], false),
        ("SADD key a", &["SADD x a", "SMOVE x key a"], false),
        (timed, &["MSETNX key 1 x 1"], false),
        (timed, &["GETEX key", "INCR x"], false),
        ("SET key 1", &["GETEX key PERSIST", "INCR x"], false),
        ("GET key", &["DEL key", "INCR x"], false),
        ("GET key", &["SET key 1", "DEL key x"], true),
        ("SET key 1", &["MSET key 1 x 1"], true),
        (timed, &["EXPIREAT key 4000000000"], true),
        (timed, &["GETEX key EXAT 4000000000"], true),
        ("RPUSH key a", &["LTRIM key 0 -1"], true),
    ] {
        let ring = Ring::new(3, 2, 2);
        ring.prepare(&[before]).await;
        let seen = ring.sighting(0).await;
        ring.together(1, lines).await;
        assert_eq!(
            !is_unchanged(seen, ring.sighting(2).await),
            aborts,
            "{lines:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_that_has_a_value_accepted_again_aborts_no_watch() {
    let ring = Ring::new(3, 2, 2);
    ring.isolate(2);
    ring.prepare(&["INCR key"]).await;
    let (seen, before) = (ring.sighting(0).await, ring.held(1).unwrap());
    ring.heal(2);
    ring.isolate(0);
    ring.sighting(1).await;
    assert!(ring.held(1).unwrap().version > before.version);
    assert_eq!(ring.sighting(2).await, seen);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow without optimisation"]
async fn transactions_and_reads_beside_them_send_no_large_collection() {
    let list = many("RPUSH key", 8_000, "an-element-of-the-list-#");
    let ranking = many("ZADD key", 8_000, "# a-member-of-the-set-#");
    let hash = many("HSETEX key EX 900 FIELDS 8000", 8_000, "field-# 0");
    for (fill, lines, last) in [
        (&list, ["LMOVE key x LEFT RIGHT", "LLEN key"], 7_994),
        (&ranking, ["ZINCRBY key 900 new", "INCR x"], 6),
        (&hash, ["INCR x", "HINCRBY key field-7 1"], 6),
    ] {
        let ring = Ring::new(3, 2, 2);
        let before = ring.prepare(&[fill, "EXPIRE key 800"]).await;
        let mut replies = Vec::new();
        for node in [0, 1, 2, 0, 1, 2] {
            let read = async {
                while ring.nodes[0].replica.summary(ring.key()).unwrap().kind != Kind::Locked {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                tokio::join!(ring.run(0, Action::Get), ring.run(0, Action::Summary))
            };
            let (replied, read) = tokio::join!(ring.together(node, &lines), read);
            std::assert_matches!(read, (Outcome::Large(_), Outcome::Summary(Some(_))));
            replies = replied;
            settle().await;
        }
        assert_eq!(replies[1], Reply::Integer(last));
        let (sent, held) = (ring.network.carried_bytes() - before, ring.held(0).unwrap());
        assert!(sent < held.value_bytes() / 2, "{lines:?}: {sent}");
        assert!((1..3).all(|node| ring.held(node).unwrap().body == held.body));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_no_home_fetches_a_large_collection_once() {
    let ring = Ring::in_zones(
        &[""; 4],
        Quorum::new(3, 2, 2).unwrap(),
        Duration::from_millis(1),
    );
    let before = ring
        .prepare(&[
            &many("RPUSH key", 8_000, "an-element-of-the-list-#"),
            "EXPIRE key 800",
        ])
        .await;
    let other = (0..4).find(|node| ring.held(*node).is_none()).unwrap();
    let moved = ring.together(other, &["LMOVE key x LEFT RIGHT"]).await;
    assert_eq!(
        moved,
        [Reply::Bulk(Bytes::from("an-element-of-the-list-0"))]
    );
    settle().await;
    let sent = ring.network.carried_bytes() - before;
    assert!(
        sent < ring.held(ring.first_home()).unwrap().value_bytes() + 10_000,
        "{sent}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_home_with_an_outdated_copy_fetches_the_value() {
    for behind in 1..3 {
        let ring = Ring::new(3, 2, 2);
        ring.prepare(&[&many("RPUSH key", 2_000, "element-#")])
            .await;
        ring.isolate(behind);
        ring.prepare(&["LSET key 0 element-x"]).await;
        ring.heal(behind);
        let moved = ring.together(behind, &["LMOVE key x LEFT RIGHT"]).await;
        assert_eq!(moved, [Reply::Bulk(Bytes::from("element-x"))]);
    }
}

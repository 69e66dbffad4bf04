//! `SORT` reads the keys that its patterns name together with its source, within the limits of a transaction.

use futures_util::future::{join, join_all};
use quorate::model::MetricValue;

use super::nodes::in_each_layout;
use crate::bystanders::with_ring;
use crate::costs::repeated;

#[test]
fn no_sort_sees_half_of_a_transaction() {
    with_ring(0, 5, &[], async |ring| {
        let setup = "RPUSH ids a b c;MSET w:a 1 w:b 2 w:c 3 o:a 1 o:b 2 o:c 3";
        ring.must(0, setup).await;
        // Each write rotates the weights and the objects alike, so sorted objects are always in order.
        let write = async |node| {
            for turn in 0..12 {
                let [a, b, c] = [0, 1, 2].map(|place| 1 + (turn + place) % 3);
                let sets = format!("MSET w:a {a} w:b {b} w:c {c} o:a {a} o:b {b} o:c {c}");
                ring.must(node, &format!("MULTI;{sets};EXEC")).await;
            }
        };
        let read = async |node: usize| {
            let sort = "SORT ids BY w:* GET o:*";
            for _ in 0..4 {
                for commands in [
                    sort.to_owned(),
                    format!("{sort} STORE d{node};LRANGE d{node} 0 -1"),
                    format!("EVAL return~redis.call(unpack(ARGV)) 1 ids {sort}"),
                ] {
                    assert_eq!(ring.must(node, &commands).await, "1 2 3", "{commands}");
                }
            }
        };
        let writers = join_all([1, ring.proxies[0]].map(write));
        Box::pin(join(writers, join_all([0, 4, ring.proxies[1]].map(read)))).await;
    });
}

#[test]
fn a_sort_beyond_a_limit_changes_nothing() {
    in_each_layout(&["max_value_bytes=32KiB"], |nodes| {
        let client = &mut nodes.connect(0);
        let () = client.run("RPUSH ids 1 1 1 1").unwrap();
        let () = client.call(&["SET", "o:1", &"x".repeat(8_200)]);
        assert_eq!(client.run("SORT ids LIMIT 0 3 GET o:* STORE d"), Ok(3));
        let refused = client.run::<()>("SORT ids GET o:* STORE d").unwrap_err();
        assert_eq!(refused.code(), Some("TOOBIG"));
        assert_eq!(client.run("LLEN d"), Ok(3));
    });
}

#[test]
fn a_sort_finds_hundreds_of_keys_in_a_few_runs() {
    with_ring(0, 4, &[], async |ring| {
        let node = ring.proxies[0];
        let ids = repeated("#", 0..300, " ");
        let weights = repeated("w:# -#", 0..300, " ");
        ring.must(0, &format!("SADD ids {ids};MSET {weights}"))
            .await;
        let sorted = ring.must(node, "SORT ids BY w:* LIMIT 0 2 GET #").await;
        assert_eq!(sorted, "000299 000298");
        let metrics = ring.cluster().status(node).unwrap().coordinator.metrics();
        let reruns = metrics.iter().find(|of| of.name == "transaction_reruns");
        assert_eq!(reruns.unwrap().value, MetricValue::Count(1));
    });
}

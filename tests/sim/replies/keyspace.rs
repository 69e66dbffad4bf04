//! Questions about all keys, and settings for all nodes.

use redis::Commands;

use super::nodes::{in_each_layout, with_nodes};
use crate::deployed::SECOND;

#[test]
fn a_scan_without_a_quorum_fails() {
    with_nodes(3, &[0], &[], |nodes| {
        nodes.ring.cluster_mut().kill(1);
        nodes.ring.cluster_mut().kill(2);
        let refused = nodes.connect(0).run::<()>("SCAN 0");
        let text = refused.unwrap_err().to_string();
        assert!(text.contains("1 of 2 replies needed to read"), "{text}");
    });
}

#[test]
fn a_key_is_idle_until_it_is_read() {
    in_each_layout(&[], |nodes| {
        let ask = |query: &str, key: &str| -> Vec<Option<u64>> {
            let all = nodes.connect_all().into_iter();
            all.map(|mut on| on.call(("OBJECT", query, key))).collect()
        };
        let all = |figure| vec![figure; nodes.connect_all().len()];
        let mut connection = nodes.connect(0);
        let () = connection.mset(&[("read", 1), ("idle", 1)]).unwrap();
        nodes.wait(30 * SECOND);
        let idle = ask("IDLETIME", "read");
        assert!(idle.iter().all(|idle| *idle > Some(0)), "{idle:?}");
        assert_eq!(connection.get("read"), Ok(1));
        assert_eq!(ask("IDLETIME", "read"), all(Some(0)));
        assert_eq!(ask("FREQ", "read"), all(Some(1)));
        assert_eq!(ask("FREQ", "idle"), all(Some(0)));
        assert_eq!(connection.del("idle"), Ok(1));
        assert_eq!(ask("IDLETIME", "idle"), all(None));
    });
}

#[test]
fn the_eviction_policy_is_set_on_all_nodes() {
    in_each_layout(&[], |nodes| {
        for (node, policy) in [(0, "volatile-lru"), (2, "noeviction"), (1, "allkeys-lru")] {
            let set = ("CONFIG", "SET", "maxmemory-policy", policy);
            let () = nodes.connect(node).call(set);
            nodes.wait(5 * SECOND);
            for mut connection in nodes.connect_all() {
                let info: String = connection.call(("INFO", "memory"));
                assert!(info.contains(policy), "{info}");
            }
        }
    });
}

//! What refusals cost, and scripts over many large values.

use tokio::time::sleep;

use super::repeated;
use crate::bystanders::with_ring;
use crate::deployed::SECOND;

#[test]
fn a_refused_push_moves_no_value() {
    with_ring(0, 4, &["eviction=none"], async |ring| {
        ring.set_delay(1);
        let job = "j".repeat(2_000);
        ring.must(0, &repeated(&format!("LPUSH queue {job}"), 0..100, ";"))
            .await;
        for node in ring.members.clone() {
            // The homes become full one after the other.
            let status = ring.cluster().status(node).unwrap().clone();
            status
                .replica
                .memory()
                .set(Some(300_000 + 20_000 * node as u64));
        }
        let push = format!("LPUSH queue {job}");
        for node in ring.doors("queue") {
            while !ring.send(node, &push).await.starts_with("-OOM") {}
            sleep(SECOND).await;
            let mut least = usize::MAX;
            for _ in 0..5 {
                let (cost, reply) = ring.cost(ring.send(node, &push)).await;
                assert!(reply.starts_with("-OOM"), "{reply}");
                least = least.min(cost.sent);
            }
            assert!(least < push.len(), "n{node}: {least} bytes");
        }
        assert_eq!(ring.cluster().difference(), None);
    });
}

#[test]
#[cfg(feature = "scripts")]
fn a_script_computes_with_many_large_values_in_few_round_trips() {
    with_ring(0, 3, &[], async |ring| {
        ring.set_delay(5);
        let mut times = Vec::new();
        for (name, bytes) in [("small", 200), ("large", 12_000)] {
            let hash = format!("HSET {name}# tries 1 data {}", "x".repeat(bytes));
            ring.must(0, &repeated(&hash, 0..100, ";")).await;
            // One that names no write would take leases instead.
            let script = "local~n=0~for~_,key~in~ipairs(KEYS)~do~n=n+redis.call('hget',key,'tries')~end~\
                return~n>0~and~n~or~redis.call('del',KEYS[1])";
            let keys = repeated(&format!("{name}#"), 0..100, " ");
            let begun = crate::cluster::now();
            let sum = ring
                .must(ring.proxies[0], &format!("EVAL {script} 100 {keys}"))
                .await;
            assert_eq!(sum, "100");
            times.push(begun.elapsed());
        }
        assert!(times[1] < 4 * times[0], "{times:?}");
    });
}

//! HyperLogLogs go on counting after a copy from or to Valkey.

use redis::Commands;
use support::redis_server::Redis;
use support::{Cluster, LOAD_TIMEOUT, connect, skipped};

#[test]
#[ignore = "slow: real processes"]
fn counts_are_those_of_valkey_in_both_encodings() {
    let Some(control) = Redis::valkey(&[]).or_else(Redis::start) else {
        return skipped("HyperLogLog", "redis-server is not installed");
    };
    let cluster = Cluster::start(1, &[LOAD_TIMEOUT]);
    let mut both = [connect(&control.address), cluster.connect(0)];
    for first in (0..18).map(|power| 1_u32 << power) {
        let [theirs, ours] = both.each_mut().map(|server| {
            let mut pipeline = redis::pipe();
            pipeline
                .pfadd("a", Vec::from_iter(first..2 * first))
                .pfadd("a", first)
                .pfadd("b", format!("another element {first}"));
            pipeline
                .pfmerge("c", &["a", "b"])
                .ignore()
                .pfcount("a")
                .pfcount("c")
                .pfcount(&["a", "b"])
                .strlen("a");
            (
                pipeline.query::<Vec<u64>>(server).unwrap(),
                server.get::<_, Vec<u8>>("a").unwrap(),
            )
        });
        assert_eq!(ours.0, theirs.0, "from {first}");
        for (server, value) in both.iter_mut().zip([ours.1, theirs.1]) {
            assert_eq!(server.set("a", value), Ok(()));
            assert_eq!(server.pfcount("a"), Ok(ours.0[3]));
        }
    }
}

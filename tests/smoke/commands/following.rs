//! `quorate import --follow`, with real servers as its sources.

use support::redis_server::Redis;
use support::transfer::{NO_REDIS, fails, run};
use support::{Cluster, FEW_PARTITIONS, connect, skipped};

#[test]
fn a_source_that_refuses_replication_is_named() {
    let cluster = Cluster::start(1, &[FEW_PARTITIONS]);
    for args in [
        ["--rename-command", "PSYNC", ""],
        ["--rename-command", "SYNC", ""],
    ] {
        let Some(redis) = Redis::start_with(&args) else {
            return skipped("refused replication", NO_REDIS);
        };
        if args[1] == "SYNC" {
            run::<()>(&mut connect(&redis.address), "ACL SETUSER default -psync");
        }
        let line = format!("import redis://{} --follow", redis.address);
        fails(&cluster, &line, "refuses replication");
    }
}

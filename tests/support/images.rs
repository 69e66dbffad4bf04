//! A single node that keeps its records across restarts.

use std::path::PathBuf;

use redis::Commands;

use crate::{Cluster, FEW_PARTITIONS, PATIENCE, eventually};

/// A node with keys, and its data directory.
pub fn single(persist: &str) -> (Cluster, PathBuf) {
    let cluster = Cluster::start(1, &["n=1", "r=1", "w=1", FEW_PARTITIONS, persist]);
    eventually("it has a ring", PATIENCE, || {
        cluster.metric(0, "quorate_ring_epoch") > Some(0)
    });
    fill(&cluster);
    let data = cluster.nodes[0].config.with_file_name("data");
    (cluster, data)
}

pub fn fill(cluster: &Cluster) {
    eventually("it is ready", PATIENCE, || cluster.settled());
    let mut connection = cluster.connect(0);
    (0..KEYS).for_each(|key| retried(|| connection.set_ex::<_, _, ()>(key, value(key), 3_600)));
}

/// How many keys are left. All must have the right value.
pub fn kept(cluster: &Cluster) -> usize {
    eventually("it is ready", PATIENCE, || cluster.settled());
    let mut connection = cluster.connect(0);
    (0..KEYS)
        .filter_map(|key| {
            retried(|| connection.get::<_, Option<String>>(key))
                .inspect(|found| assert_eq!(*found, value(key)))
        })
        .count()
}

pub fn value(key: usize) -> String {
    format!("{key:.>1000}")
}

pub const KEYS: usize = 300;

pub const SEALED: &str = "image.sealed";

/// On a busy machine, a request may time out. A wrong reply is not retried.
pub fn retried<T>(mut request: impl FnMut() -> redis::RedisResult<T>) -> T {
    let mut reply = None;
    eventually("a reply", PATIENCE, || {
        reply = request().ok();
        reply.is_some()
    });
    reply.unwrap()
}

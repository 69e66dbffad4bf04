//! Splits, and what stand-ins do in them.

pub(crate) mod cases;
mod forgotten;
mod history;
pub(crate) mod loans;
mod memory;
pub(crate) mod splits;

use quorate::model::Millis;

use crate::cluster::Cluster;

/// Makes a node evict its record of a key, if it has one.
pub(crate) fn evict(cluster: &Cluster, node: usize, key: &str) {
    let key = cluster.hashed(key.as_bytes());
    if let Some(store) = cluster.status(node).map(|status| &status.store)
        && let Some(held) = store.summary(key, Millis(0))
    {
        store.evict_key(key, held.stamp.newest(), store.digest_epoch());
    }
}

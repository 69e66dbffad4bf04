//! A node's coordinator, and everything that is built on it.

use std::sync::Arc;

use tokio::sync::watch;

use crate::blocking::Pops;
use crate::context::NodeContext;
use crate::coordinator::Coordinator;
use crate::drivers::watches::Followers;
use crate::fill::Fills;
use crate::ring_wide::{Databases, ScriptQueries};
use crate::state::handoff::Owed;
use crate::state::pubsub::Channels;
use quorate_core::model::Metric;

/// What the servers of a node, or a native client, call to run commands. Clones share everything.
#[derive(Debug, Clone)]
pub struct Gateway {
    /// Runs requests on keys.
    pub coordinator: Coordinator,
    /// Flushes and counts whole databases.
    pub databases: Arc<Databases>,
    /// Hands out fill tokens, and stores what their holders have computed.
    pub fills: Fills,
    /// Follows keys for the caches of clients.
    pub followers: Followers,
    /// Runs blocking pops.
    pub pops: Pops,
}

impl Gateway {
    /// `owed`: which nodes hold hints, and for which homes. `channels`: the subscribers on this node.
    #[must_use]
    pub fn new(
        node: NodeContext,
        owed: watch::Receiver<Arc<Owed>>,
        channels: Arc<Channels>,
    ) -> Self {
        let node = Arc::new(node.exchanging_flushes());
        let databases = Arc::new(Databases::new(Arc::clone(&node)));
        let queries = Arc::new(ScriptQueries(Arc::clone(&databases)));
        let coordinator = Coordinator::new(Arc::clone(&node), queries, owed, channels);
        let followers = Followers::start(&node, coordinator.clone());
        Self {
            databases,
            fills: Fills::new(coordinator.clone()),
            pops: Pops::new(coordinator.clone(), followers.clone()),
            followers,
            coordinator,
        }
    }

    /// The rows of all parts in `/metrics`.
    #[must_use]
    pub fn metrics(&self) -> Vec<Metric> {
        let mut rows = self.coordinator.metrics();
        rows.extend(self.fills.stats().metrics());
        rows.push(Metric::gauge(
            "fill_waiters",
            "Fetches that wait for a value",
            self.fills.stats().waiters(),
        ));
        rows.push(Metric::gauge(
            "pop_waiters",
            "Blocking pops that wait for an element",
            self.pops.waiters() as u64,
        ));
        rows
    }
}

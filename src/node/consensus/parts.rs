//! What a proposer needs from its node.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::env::Env;
use crate::model::{Hlc, KeyHasher, NodeTag};
use crate::net::Transport;
use crate::node::hedging::Hedging;
use crate::node::replica::Replica;
use crate::node::replica::serve::ReplicaService;
use crate::ring::View;

/// What a proposer needs from its node.
#[derive(Debug)]
pub(in crate::node) struct Parts {
    pub(in crate::node) service: Arc<ReplicaService>,
    pub(in crate::node) self_tag: NodeTag,
    /// The writer ID in its ballots.
    pub(in crate::node) writer: NodeTag,
    /// The timeout of updates of small values.
    pub(in crate::node) timeout: Duration,
    pub(in crate::node) env: Env,
    pub(in crate::node) view: watch::Receiver<Arc<View>>,
    pub(in crate::node) replica: Arc<Replica>,
    pub(in crate::node) clock: Arc<Hlc>,
    pub(in crate::node) hasher: KeyHasher,
    pub(in crate::node) transport: Arc<dyn Transport>,
    pub(in crate::node) hedging: Arc<Hedging>,
}

//! What a proposer needs from its node.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::env::Env;
use crate::model::{Hlc, KeyHasher, NodeTag};
use crate::net::Transport;
use crate::node::peers::hedging::Hedging;
use crate::node::replica::Replica;
use crate::node::replica::serve::ReplicaService;
use crate::ring::View;

/// What a proposer needs from its node.
#[derive(Debug)]
pub(crate) struct Parts {
    pub(crate) service: Arc<ReplicaService>,
    pub(crate) self_tag: NodeTag,
    /// The writer ID in its ballots.
    pub(crate) writer: NodeTag,
    /// The timeout of updates of small values.
    pub(crate) timeout: Duration,
    pub(crate) env: Env,
    pub(crate) view: watch::Receiver<Arc<View>>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) clock: Arc<Hlc>,
    pub(crate) hasher: KeyHasher,
    pub(crate) transport: Arc<dyn Transport>,
    pub(in crate::node) hedging: Arc<Hedging>,
}

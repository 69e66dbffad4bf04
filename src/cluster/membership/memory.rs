//! An in-memory [`Directory`] for several nodes in one process, for tests and simulations.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::sync::watch;

use super::published::complete_in;
use super::{Absence, Directory, IncompatiblePeer, Load, Published};
use crate::anti_entropy::DigestGossip;
use quorate_core::digest::DigestSet;
use quorate_core::model::{NodeId, NodeTag, lock};
use quorate_core::ring::View;

/// What each node published last. Clones share the same board.
#[derive(Debug, Clone, Default)]
pub struct MemoryBoard(Arc<Mutex<BTreeMap<NodeId, Notice>>>);

#[derive(Debug, Clone, Default)]
struct Notice {
    load: Option<Arc<Load>>,
    digest_set: Option<Arc<DigestSet>>,
}

/// The digests that nodes published last.
pub type DigestSets = BTreeMap<NodeTag, Arc<DigestSet>>;

/// A [`Directory`] over a [`MemoryBoard`]. The test sets the ring.
pub struct MemoryDirectory {
    own: NodeId,
    incarnation: u64,
    is_first_start: bool,
    view: watch::Sender<Arc<View>>,
    board: MemoryBoard,
    is_connected: Box<dyn Fn(NodeTag) -> bool + Send + Sync>,
    filter: Box<dyn Fn(DigestSets) -> DigestSets + Send + Sync>,
    /// The last known loads of the other nodes, which may be unreachable by now.
    known: Mutex<BTreeMap<NodeId, Arc<Load>>>,
}

impl MemoryDirectory {
    /// The directory of one incarnation of a node, in the ring that `view` holds.
    #[must_use]
    pub fn new(
        own: NodeId,
        incarnation: u64,
        view: watch::Sender<Arc<View>>,
        board: MemoryBoard,
    ) -> Self {
        Self {
            own,
            incarnation,
            is_first_start: incarnation == 1,
            view,
            board,
            is_connected: Box::new(|_| true),
            filter: Box::new(|digest_sets| digest_sets),
            known: Mutex::default(),
        }
    }

    /// Sets whether the disk of the node is empty.
    #[must_use]
    pub fn first_start(self, is_first_start: bool) -> Self {
        Self {
            is_first_start,
            ..self
        }
    }

    /// Limits the directory to news from connected nodes. `filter` gets all digests, including this node's own, and returns
    /// those that this node receives.
    #[must_use]
    pub fn connected(
        self,
        is_connected: impl Fn(NodeTag) -> bool + Send + Sync + 'static,
        filter: impl Fn(DigestSets) -> DigestSets + Send + Sync + 'static,
    ) -> Self {
        Self {
            is_connected: Box::new(is_connected),
            filter: Box::new(filter),
            ..self
        }
    }
}

impl Directory for MemoryDirectory {
    fn view(&self) -> watch::Receiver<Arc<View>> {
        self.view.subscribe()
    }

    fn incarnation(&self) -> u64 {
        self.incarnation
    }

    fn is_first_start(&self) -> bool {
        self.is_first_start
    }

    fn publish_load(&self, load: Load) {
        let mut notices = lock(&self.board.0);
        notices.entry(self.own.clone()).or_default().load = Some(Arc::new(load));
    }

    fn loads(&self) -> BTreeMap<NodeId, Load> {
        let notices = lock(&self.board.0).clone();
        let mut known = lock(&self.known);
        for (id, notice) in notices {
            if let Some(load) = notice.load.filter(|_| id != self.own)
                && (self.is_connected)(id.tag())
            {
                known.insert(id, load);
            }
        }
        let known = known.iter();
        known
            .map(|(id, load)| (id.clone(), Load::clone(load)))
            .collect()
    }

    fn absences(&self) -> BTreeMap<NodeId, Absence> {
        BTreeMap::new()
    }

    fn publish_stopping(&self, _is_stopping: bool) -> Published<'_> {
        Box::pin(std::future::ready(()))
    }

    fn table_bytes(&self) -> Bytes {
        Bytes::new()
    }

    fn incompatible_peers(&self) -> Vec<IncompatiblePeer> {
        Vec::new()
    }

    fn refused_messages(&self) -> u64 {
        0
    }
}

impl DigestGossip for MemoryDirectory {
    fn publish(&self, digest_set: Arc<DigestSet>) {
        let mut notices = lock(&self.board.0);
        notices.entry(self.own.clone()).or_default().digest_set = Some(digest_set);
    }

    fn received(&self) -> DigestSets {
        let notices = lock(&self.board.0).clone();
        let digest_sets = notices
            .into_iter()
            .filter_map(|(id, notice)| Some((id.tag(), notice.digest_set?)));
        let mut received = (self.filter)(digest_sets.collect());
        received.remove(&self.own.tag());
        received
    }

    fn complete_in(&self, version: u64) -> BTreeSet<NodeTag> {
        complete_in(self.loads(), version)
    }
}

impl fmt::Debug for MemoryDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemoryDirectory({})", self.own)
    }
}

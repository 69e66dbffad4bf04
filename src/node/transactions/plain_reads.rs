//! A snapshot of many keys reads them as a pipeline does: under leases, and without their proposers.

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::work::Work;
use crate::consensus::UpdateError;
use crate::context::NodeContext;
use quorate_command::Reply;
use quorate_core::model::lock;
use quorate_protocol::snapshot::{Observation, Snapshot};

/// Reads keys at level `quorum`. That is built on transactions, so they know only this.
pub(crate) trait PlainReader: Sync {
    /// The state of each key, as a [`Reply::Seen`] without a version. `None`: its value is large, or is being updated.
    #[expect(clippy::type_complexity, reason = "a boxed future")]
    fn read<'a>(
        &'a self,
        keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<Vec<Option<(Reply, Observation)>>, UpdateError>>;

    /// Whether the reads of these keys show one moment. It may read their versions again.
    fn is_whole<'a>(
        &'a self,
        snapshot: &'a Snapshot,
        keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<bool, UpdateError>>;
}

/// The keys that one attempt at a snapshot has read in this way.
pub(super) struct PlainReads<'a> {
    reader: &'a dyn PlainReader,
    keys: Vec<Bytes>,
    snapshot: Snapshot,
    /// The reads so far are known to show one moment.
    is_confirmed: bool,
}

impl<'a> PlainReads<'a> {
    pub(super) fn new(reader: &'a dyn PlainReader) -> Self {
        Self {
            reader,
            keys: Vec::new(),
            snapshot: Snapshot::default(),
            is_confirmed: false,
        }
    }

    /// Whether a transaction reads its keys in this way. One with a few keys does not: a large value among them would cost it a
    /// round trip. `WATCH` and the caches of clients need versions. Homes tell a native client no ages.
    pub(super) fn suit(work: &Work, node: &NodeContext) -> bool {
        let quorum = node.quorum;
        work.keys.len() > FEW_KEYS
            && !work.is_linearizable
            && node.service.is_some()
            && quorum.r().min(quorum.w()) >= quorum.majority_of_n()
            && work.watched.is_empty()
            && !lock(&work.notes).host.wants_reads()
    }

    /// The state of each key. `None`: the caller has to read it.
    pub(super) async fn read(
        &mut self,
        keys: Vec<Bytes>,
    ) -> Result<Vec<Option<Reply>>, UpdateError> {
        self.is_confirmed = false;
        let found = self.reader.read(&keys).await?;
        let note = |(key, found): (Bytes, Option<(Reply, Observation)>)| {
            let (reply, observation) = found?;
            self.keys.push(key);
            self.snapshot.push(observation);
            Some(reply)
        };
        Ok(keys.into_iter().zip(found).map(note).collect())
    }

    pub(super) const fn len(&self) -> usize {
        self.keys.len()
    }

    /// The caller has read a key by itself, and will check at the end that it has not changed. The moment must come after this.
    pub(super) const fn on_other_read(&mut self) {
        if !self.keys.is_empty() {
            self.is_confirmed = false;
            self.snapshot.add_unobserved();
        }
    }

    /// Whether all these keys had their states at one moment.
    pub(super) async fn are_whole(&mut self) -> Result<bool, UpdateError> {
        if !self.is_confirmed {
            self.is_confirmed = self.reader.is_whole(&self.snapshot, &self.keys).await?;
        }
        Ok(self.is_confirmed)
    }
}

const FEW_KEYS: usize = 16;

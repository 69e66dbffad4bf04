//! What a node or a native client knows of flushed databases.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Notify;

use super::clock::NodeClock;
use quorate_core::model::{Database, DatabaseSet, Flushes, Millis, NotFlushes, Stamp, Version};
use quorate_core::wire::Refusal;
use quorate_net::FrameContext;
use quorate_store::HeldFlushes;

/// The last flush of each database. A new one is checked against the clock.
#[derive(Debug)]
pub struct KnownFlushes {
    held: Arc<HeldFlushes>,
    clock: Arc<NodeClock>,
    /// Signals that a database was flushed.
    pub(super) flushed: Notify,
}

impl KnownFlushes {
    /// A node shares `held` with its store.
    #[must_use]
    pub fn new(held: Arc<HeldFlushes>, clock: Arc<NodeClock>) -> Self {
        Self {
            held,
            clock,
            flushed: Notify::new(),
        }
    }

    /// Flushes everything in a database that was written up to a version. The memory is freed in
    /// the background. Returns whether the flush was new.
    pub fn flush(&self, database: Database, up_to: Version, wall: Millis) -> Result<bool, Refusal> {
        if self.held.all().of(database) >= up_to {
            return Ok(false);
        }
        self.clock.admit(Stamp::fresh(up_to), wall)?;
        let is_news = self.held.flush(database, up_to);
        if is_news {
            self.flushed.notify_one();
        }
        Ok(is_news)
    }

    /// Like [`Self::flush`], for a flush that another node has applied. The flush stays in effect even if this node's
    /// clock is reset.
    pub fn flush_shared(
        &self,
        database: Database,
        up_to: Version,
        wall: Millis,
    ) -> Result<bool, Refusal> {
        let is_news = self.flush(database, up_to, wall)?;
        self.held.share(database, up_to);
        Ok(is_news)
    }

    /// Notes that another node has applied this flush too.
    pub fn share(&self, databases: DatabaseSet, up_to: Version) {
        for database in databases.iter() {
            self.held.share(database, up_to);
        }
    }

    /// The last flush of each database that another node has applied.
    #[must_use]
    pub(crate) fn shared(&self) -> Flushes {
        self.held.shared()
    }

    /// Flushes databases completely, where this copy is the only one. `stamp` is called while no
    /// update of a held record is in progress.
    pub(crate) fn flush_alone(&self, databases: DatabaseSet, stamp: impl FnOnce() -> Version) {
        if self.held.flush_all(databases, stamp) {
            self.flushed.notify_one();
        }
    }

    /// Merges the flushes that a peer knows of. Call it before the peer's request or reply is processed.
    ///
    /// # Errors
    /// When it is malformed.
    pub fn merge(
        &self,
        of_peer: Option<&[u8]>,
        wall: impl FnOnce() -> Millis,
    ) -> Result<(), NotFlushes> {
        let Some(of_peer) = of_peer else {
            return Ok(());
        };
        if self.encoded().as_deref() == Some(of_peer) {
            return Ok(());
        }
        let wall = wall();
        for (database, up_to) in Flushes::decode(of_peer)?.iter() {
            // A flush whose version is too far ahead of the clock is ignored; it was counted.
            let _refused = self.flush_shared(database, up_to, wall);
        }
        Ok(())
    }

    /// What every frame to a peer contains about this node.
    #[must_use]
    pub fn frame_context(&self, wall: Millis) -> FrameContext {
        FrameContext {
            clock: self.clock.read(wall),
            flushes: self.encoded(),
            ring: None,
        }
    }

    /// The known flushes in the wire format; `None` if there are none.
    #[must_use]
    pub fn encoded(&self) -> Option<Bytes> {
        self.held.encoded()
    }

    /// Up to which version each database was flushed.
    #[must_use]
    pub fn all(&self) -> Flushes {
        self.held.all()
    }

    /// Up to which version the database of a key was flushed; `None` if no database ever was.
    #[must_use]
    pub(crate) fn of(&self, key: &[u8]) -> Option<Version> {
        self.held.of(key)
    }

    /// Whether the record of this key with this stamp was flushed.
    #[must_use]
    pub(crate) fn covers(&self, key: &[u8], stamp: Stamp) -> bool {
        self.held.covers(key, stamp)
    }
}

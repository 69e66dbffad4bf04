//! What a replica knows of flushed databases.

use std::sync::Arc;

use bytes::Bytes;

use super::Replica;
use crate::env::Now;
use crate::model::{Database, DatabaseSet, Flushes, HlcTime, Millis, NotFlushes, Stamp, Version};
use crate::net::FrameContext;
use crate::wire::{HoldWords, Refusal};

impl Replica {
    /// Flushes everything in a database that was written up to a version. The memory is freed in
    /// the background. Returns whether the flush was new.
    pub fn flush(&self, database: Database, up_to: Version, wall: Millis) -> Result<bool, Refusal> {
        if self.store.flushes().of(database) >= up_to {
            return Ok(false);
        }
        self.observe(Stamp::fresh(up_to), wall)?;
        let is_news = self.store.flush(database, up_to);
        if is_news {
            self.flushed.notify_one();
        }
        Ok(is_news)
    }

    /// The same for a flush that another node has applied. It stays in effect even if this node's clock is reset.
    pub fn flush_shared(
        &self,
        database: Database,
        up_to: Version,
        wall: Millis,
    ) -> Result<bool, Refusal> {
        let is_news = self.flush(database, up_to, wall)?;
        self.store.share_flush(database, up_to);
        Ok(is_news)
    }

    /// Notes that another node has applied this flush too.
    pub fn share_flush(&self, databases: DatabaseSet, up_to: Version) {
        for database in databases.iter() {
            self.store.share_flush(database, up_to);
        }
    }

    /// The last flush of each database that another node has applied.
    #[must_use]
    pub fn shared_flushes(&self) -> Flushes {
        self.store.shared_flushes()
    }

    /// Flushes databases completely, where this copy is the only one. `stamp` is called while no
    /// update of a held record is in progress.
    pub fn flush_alone(&self, databases: DatabaseSet, stamp: impl FnOnce() -> Version) {
        if self.store.flush_all(databases, stamp) {
            self.flushed.notify_one();
        }
    }

    /// Promises no ballots for keys of these databases until the flush with this number arrives or
    /// the hold expires. Nothing accepted or promised before is newer than the returned time.
    ///
    /// Otherwise a proposer could get a promise after the flush was given its version but before it
    /// arrived here. Its update of the old data would then be newer than the flush.
    pub fn hold(
        &self,
        databases: DatabaseSet,
        number: HoldWords,
        Now {
            wall,
            monotonic: now,
        }: Now,
    ) -> Result<HlcTime, Refusal> {
        if !self.holds.begin(databases, number, now) {
            return Err(Refusal::Busy);
        }
        Ok(self.now(wall).max(self.holds.newest_ballot()))
    }

    /// Flushes databases that were held for this flush; see [`Replica::hold`].
    ///
    /// # Errors
    /// When the hold had expired: the databases are flushed, but this copy may have promised a
    /// newer ballot.
    pub fn flush_held(
        &self,
        databases: DatabaseSet,
        up_to: Version,
        number: HoldWords,
        Now {
            wall,
            monotonic: now,
        }: Now,
    ) -> Result<(), Refusal> {
        for database in databases.iter() {
            self.flush(database, up_to, wall)?;
        }
        match self.holds.end(number, now) {
            true => Ok(()),
            false => Err(Refusal::TooLate),
        }
    }

    /// Merges the flushes that a peer knows of. Call it before the peer's request or reply is processed.
    ///
    /// # Errors
    /// When it is malformed.
    pub fn merge_flushes(
        &self,
        of_peer: Option<&[u8]>,
        wall: impl FnOnce() -> Millis,
    ) -> Result<(), NotFlushes> {
        let Some(of_peer) = of_peer else {
            return Ok(());
        };
        if self.encoded_flushes().as_deref() == Some(of_peer) {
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
            clock: self.now(wall),
            flushes: self.encoded_flushes(),
            ring: None,
        }
    }

    /// The known flushes in the wire format; `None` if there are none.
    #[must_use]
    pub fn encoded_flushes(&self) -> Option<Bytes> {
        self.store.encoded_flushes()
    }

    /// Up to which version each database was flushed.
    #[must_use]
    pub fn flushes(&self) -> Flushes {
        self.store.flushes()
    }

    /// Up to which version the database of a key was flushed; `None` if no database ever was.
    #[must_use]
    pub fn flush_of(&self, key: &[u8]) -> Option<Version> {
        self.store.flush_of(key)
    }

    /// Whether the record of this key with this stamp was flushed.
    #[must_use]
    pub fn is_flushed(&self, key: &[u8], stamp: Stamp) -> bool {
        self.store.is_flushed(key, stamp)
    }

    /// Frees the memory of flushed records after each flush. It never returns.
    pub async fn free_flushed(self: Arc<Self>) {
        loop {
            self.flushed.notified().await;
            for group in 0..self.store.groups() {
                self.store.free_flushed(group);
                // Requests come first.
                tokio::task::yield_now().await;
            }
        }
    }
}

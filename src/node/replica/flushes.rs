//! A replica's part in a flush: it holds off updates, and frees the records afterwards.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::Replica;
use quorate_core::model::{DatabaseSet, HlcTime, Version};
use quorate_core::wire::{HoldWords, Refusal};
use quorate_env::Now;

impl Replica {
    /// Promises no ballots for keys of these databases until the flush with this number arrives or
    /// the hold expires. Nothing accepted or promised before is newer than the returned time.
    ///
    /// Otherwise a proposer could get a promise after the flush was given its version but before it
    /// arrived here. Its update of the old data would then be newer than the flush.
    pub(crate) fn hold(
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
        Ok(self.newest_time(wall))
    }

    /// Flushes databases that were held for this flush; see [`Replica::hold`].
    ///
    /// # Errors
    /// When the hold had expired: the databases are flushed, but this replica may have promised a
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
            self.flushes.flush(database, up_to, wall)?;
        }
        match self.holds.end(number, now) {
            true => Ok(()),
            false => Err(Refusal::TooLate),
        }
    }

    /// Frees the memory of flushed records after each flush. It never returns.
    pub fn free_flushed(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                self.flushes.flushed.notified().await;
                self.store.unsaved.touch();
                for group in 0..self.store.groups() {
                    self.store.free_flushed(group);
                    // Requests come first.
                    tokio::task::yield_now().await;
                }
            }
        })
    }
}

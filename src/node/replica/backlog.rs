//! Slows writers while the write log is behind, so that a crash costs no more than a second.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::sleep;

use super::Replica;

impl Replica {
    /// Whether the disk refuses the write log, or the log has lost changes.
    #[must_use]
    pub fn cannot_save(&self) -> bool {
        self.store.unsaved.is_failing()
    }

    /// Whether writers should [wait for the log](Self::await_log).
    #[inline]
    #[must_use]
    pub fn is_log_behind(&self) -> bool {
        self.store.unsaved.is_behind()
    }

    /// Waits until the log has caught up. The limit grows with the size of the writes, as the time that their sender allows
    /// does, and is longest when the log is about to lose changes.
    pub fn await_log(&self, bytes: usize) -> BoxFuture<'static, ()> {
        let store = self.shared_store();
        let limit = WAIT_MIN + WAIT_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
        Box::pin(async move {
            let unsaved = &store.unsaved;
            let mut waited = Duration::ZERO;
            while unsaved.is_behind()
                && waited < WAIT_MAX
                && (waited < limit || unsaved.is_far_behind())
            {
                sleep(POLL_INTERVAL).await;
                waited += POLL_INTERVAL;
            }
        })
    }
}

const WAIT_MIN: Duration = Duration::from_millis(10);
/// About half a second for each MiB.
const WAIT_PER_BYTE: Duration = Duration::from_nanos(500);
const WAIT_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

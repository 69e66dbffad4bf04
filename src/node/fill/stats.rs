//! What a node counts about fills.

use quorate_core::model::counters;

counters! {
    /// What a node counts about fills.
    pub struct FillStats {
        tokens = "fill_tokens", "Fetches that got a token to compute a value";
        saved = "fill_computations_saved", "Fetches that waited for another client's value, or got a stale one without a token";
        stale = "fill_stale_replies", "Fetches that got a stale value";
        timeouts = "fill_wait_timeouts", "Fetches that got neither a value nor a token, also with WAIT 0";
        stored = "fills_stored", "Fills that stored their value";
        refused = "fills_refused", "Fills that were refused";
    } and {
        /// Each fetch that waits for a value holds a clone.
        pub(super) waiting: std::sync::Arc<()>,
    }
}

impl FillStats {
    /// How many fetches wait for a value now.
    #[must_use]
    pub fn waiters(&self) -> u64 {
        std::sync::Arc::strong_count(&self.waiting) as u64 - 1
    }
}

//! Pauses before retries that end early if the ring changes.

use std::future::pending;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use quorate_core::ring::View;

/// Waits until `end`, or until the ring changes: then a retry may succeed at once.
pub(crate) async fn wait_for_ring(view: &watch::Receiver<Arc<View>>, end: Instant) {
    let mut view = view.clone();
    // Only changes from now on count.
    view.mark_unchanged();
    let changed = async {
        if view.changed().await.is_err() {
            // The node is stopping.
            pending::<()>().await;
        }
    };
    let _time_over = timeout_at(end, changed).await;
}

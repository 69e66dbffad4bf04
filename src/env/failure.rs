//! What a panic does to a node. One that only ends a client's request is counted. Any other stops all tasks, because a ring
//! copes with a dead node, but not with one that has lost a task or holds damaged state.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio_util::sync::CancellationToken;
use tracing::error;

use quorate_core::model::Panic;

/// The panics of one node.
#[derive(Debug, Default)]
pub struct Panics {
    /// Stops all tasks of the node.
    pub(super) stop: CancellationToken,
    fatal: OnceLock<String>,
    contained: AtomicU64,
    /// The names of the tasks that a test wants to panic.
    #[cfg(any(debug_assertions, feature = "testing"))]
    provoked: tokio::sync::watch::Sender<&'static str>,
}

impl Panics {
    /// Runs a part of a client's request. `None`: it has panicked.
    #[inline]
    pub fn contain<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        Panic::catch(work)
            .map_err(|panic| {
                if panic.is_in_doubt {
                    self.fail("a request", &panic);
                } else {
                    self.count(1);
                }
            })
            .ok()
    }

    /// Counts panics that have ended a request or a connection.
    pub fn count(&self, panics: u64) {
        if panics > 0 {
            self.contained.fetch_add(panics, Ordering::Relaxed);
        }
    }

    /// How many panics were counted.
    pub fn contained(&self) -> u64 {
        self.contained.load(Ordering::Relaxed)
    }

    /// Ends the node.
    pub(super) fn fail(&self, task: &str, panic: &Panic) {
        self.fatal.get_or_init(|| {
            let message = panic.message.escape_debug();
            error!(task, "a panic ends this node: {message}");
            format!("a panic in {task} has ended the node: {message}")
        });
        self.stop.cancel();
    }

    /// Why the node has ended, if a panic has ended it. Its records must not be saved then.
    pub fn failure(&self) -> Option<&str> {
        self.fatal.get().map(String::as_str)
    }

    /// Resolves when a panic has ended the node.
    pub async fn failed(&self) -> &str {
        self.stop.cancelled().await;
        match self.failure() {
            Some(why) => why,
            None => std::future::pending().await,
        }
    }
}

#[cfg(any(debug_assertions, feature = "testing"))]
impl Panics {
    /// Makes the permanent task of this name panic.
    pub fn provoke(&self, task: &'static str) {
        self.provoked.send_replace(task);
    }

    pub(super) fn when_provoked(&self, task: &'static str) -> impl Future<Output = ()> + use<> {
        let mut provoked = self.provoked.subscribe();
        async move {
            let is_provoked = provoked.wait_for(|name| *name == task).await.is_ok();
            assert!(!is_provoked, "provoked by a test");
        }
    }
}

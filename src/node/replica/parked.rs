//! Requests that wait for the end of a pin.
//!
//! That only saves their senders a retry: a request that is served too early is refused. They are served by whoever ends the
//! batch, so before the next one can pin their keys.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::Replica;
use quorate_core::model::lock;
use quorate_env::Clock;
use quorate_protocol::times::parked_for;

/// A request that waits for a batch.
pub(crate) trait Parked: fmt::Debug + Send + Sync {
    /// The batch has ended.
    fn resume(self: Arc<Self>);
}

struct ParkedRequest<F, S, T> {
    replica: Arc<Replica>,
    clock: Arc<dyn Clock>,
    find_holder: F,
    /// `None`: the request was served.
    unserved: Mutex<Option<(S, oneshot::Sender<T>)>>,
}

impl Replica {
    /// Calls `serve` when `find_holder` finds no batch in the way any more, or one that is late. `None`: the node is stopping.
    pub fn after_pins<T: Send + 'static>(
        self: &Arc<Self>,
        clock: &Arc<dyn Clock>,
        find_holder: impl Fn() -> Option<u64> + Send + Sync + 'static,
        serve: impl FnOnce() -> T + Send + 'static,
    ) -> BoxFuture<'static, Option<T>> {
        let (sender, mut served) = oneshot::channel();
        let request = Arc::new(ParkedRequest {
            replica: Arc::clone(self),
            clock: Arc::clone(clock),
            find_holder,
            unserved: Mutex::new(Some((serve, sender))),
        });
        let wait_max = request.park_or_serve();
        Box::pin(async move {
            if let Ok(result) = timeout(wait_max, &mut served).await {
                return result.ok();
            }
            request.serve();
            served.await.ok()
        })
    }
}

impl<F, S, T> ParkedRequest<F, S, T>
where
    F: Fn() -> Option<u64> + Send + Sync + 'static,
    S: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    /// Returns for how long the request may wait.
    fn park_or_serve(self: &Arc<Self>) -> Duration {
        while let Some(holder) = (self.find_holder)() {
            let mut table = self.replica.pins.table();
            // Otherwise it has just ended.
            if let Some(batch) = table.open.get_mut(&holder) {
                let wait_max = parked_for(batch.patience);
                let is_late = self.clock.monotonic() >= batch.since + wait_max;
                if is_late || batch.parked.len() >= PARKED_MAX {
                    break;
                }
                batch.parked.push(Arc::clone(self) as Arc<dyn Parked>);
                return wait_max;
            }
        }
        self.serve();
        Duration::ZERO
    }

    fn serve(&self) {
        let unserved = lock(&self.unserved).take();
        // Without a receiver, the pin could delay it for any length of time.
        if let Some((serve, sender)) = unserved.filter(|(_, sender)| !sender.is_closed()) {
            drop(sender.send(serve()));
        }
    }
}

impl<F, S, T> Parked for ParkedRequest<F, S, T>
where
    F: Fn() -> Option<u64> + Send + Sync + 'static,
    S: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    fn resume(self: Arc<Self>) {
        if lock(&self.unserved).is_some() {
            self.park_or_serve();
        }
    }
}

impl<F, S, T> fmt::Debug for ParkedRequest<F, S, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ParkedRequest").finish_non_exhaustive()
    }
}

/// The most requests that wait for one batch.
const PARKED_MAX: usize = 1_024;

//! A full node evicts records before it reads a large value from the network.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Sleep, sleep, timeout};

use quorate_core::model::Announced;

/// Waits until eviction has made room for a value, if it was announced. The wait is a small part of the time that a
/// request of this size may take: there may be nothing to evict.
pub(crate) async fn wait_for_eviction(announced: Option<&Announced>) {
    let Some(announced) = announced else { return };
    let room = async {
        while announced.is_worth_waiting() {
            sleep(CHECK_INTERVAL).await;
        }
    };
    let wait_max = Duration::from_millis(announced.bytes() / EVICTED_BYTES_PER_MS);
    // Boxed because it is rarely needed.
    let _timed_out = Box::pin(timeout(wait_max, room)).await;
}

/// The room for a value that a client is sending. It is kept for a short time only: a client that stops in the middle
/// must not cost records, and a value that arrives slowly is seen by the measurements of memory in time.
#[derive(Debug, Default)]
pub struct Reservation(Option<(Announced, Pin<Box<Sleep>>)>);

impl Reservation {
    /// Keeps room for a value instead of the last one, and waits as [`wait_for_eviction`] does.
    pub fn begin(&mut self, announced: Option<Announced>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.0 = announced.map(|announced| (announced, Box::pin(sleep(RESERVED_MAX))));
            wait_for_eviction(self.0.as_ref().map(|(announced, _)| announced)).await;
        })
    }

    /// The value has arrived.
    pub fn end(&mut self) {
        self.0 = None;
    }

    /// Ends it if its time is over. Otherwise the task is woken then.
    #[inline]
    pub fn poll_expiry(&mut self, context: &mut Context<'_>) {
        self.0
            .take_if(|(_, expiry)| expiry.as_mut().poll(context).is_ready());
    }
}

/// On localhost the longest value arrives many times as fast.
const RESERVED_MAX: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// A quarter of a second for 16 MiB.
const EVICTED_BYTES_PER_MS: u64 = 64 * 1024;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use quorate_core::model::{EvictionPolicy, MemoryLimit};

    #[tokio::test(start_paused = true)]
    async fn a_value_that_does_not_arrive_loses_its_room() {
        let limit = Arc::new(MemoryLimit::new(Some(256 << 20)));
        limit.set_policy(EvictionPolicy::All);
        let mut reservation = Reservation::default();
        reservation.begin(limit.announce(16 << 20)).await;
        assert!(limit.is_to_evict(230 << 20));
        let silence = std::future::poll_fn(|context| {
            reservation.poll_expiry(context);
            std::task::Poll::<()>::Pending
        });
        assert!(timeout(2 * RESERVED_MAX, silence).await.is_err());
        assert!(!limit.is_to_evict(230 << 20));
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_value_waits_for_eviction_but_not_for_ever() {
        let limit = Arc::new(MemoryLimit::new(Some(256 << 20)));
        limit.set_policy(EvictionPolicy::All);
        limit.on_measured(240 << 20, 200 << 20);
        assert!(limit.announce(1 << 20).is_none() && !limit.is_to_evict(200 << 20));
        let both = [(); 2].map(|()| limit.announce(16 << 20).unwrap());
        assert!(limit.is_to_evict(169 << 20) && !limit.is_to_evict(168 << 20));
        wait_for_eviction(both.first()).await;
        assert!(both[0].is_worth_waiting());
        let evict = async {
            sleep(Duration::from_millis(50)).await;
            limit.on_measured(224 << 20, 184 << 20);
        };
        let wait = async {
            wait_for_eviction(both.first()).await;
            assert!(!both[0].is_worth_waiting());
        };
        tokio::join!(wait, evict);
        drop(both);
        assert!(!limit.is_to_evict(200 << 20));
    }
}

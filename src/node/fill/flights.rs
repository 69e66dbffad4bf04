//! Lets the concurrent callers of one key share work. Knows nothing of what the work is.
//!
//! A caller takes only the result of a round that began after it arrived. An earlier round may have read a value that the
//! caller itself has invalidated since.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Mutex as Queue, MutexGuard, Notify};

use quorate_core::model::{Backoff, lock};

/// The pauses between two looks at a key that is being computed.
pub const POLLS: Backoff = Backoff::millis(10, 100);

/// The keys that have callers.
#[derive(Debug)]
pub struct Flights<T>(Mutex<HashMap<Bytes, Counted<T>>>);

/// The number of callers of a key, and what they share.
type Counted<T> = (usize, Arc<Flight<T>>);

#[derive(Debug)]
struct Flight<T> {
    /// How many rounds have begun.
    rounds: AtomicU64,
    /// The last result, with the number of its round. It is locked during a round.
    latest: Queue<Option<(u64, T)>>,
    poller: Queue<()>,
    changed: Notify,
}

/// One caller of a key.
#[derive(Debug)]
pub struct FlightMember<'a, T> {
    all: &'a Flights<T>,
    key: Bytes,
    flight: Arc<Flight<T>>,
    /// Rounds up to this one began before it arrived, or it has their results already.
    seen: AtomicU64,
}

/// The duty to do the work. If it is dropped, the next caller gets it.
#[derive(Debug)]
pub struct FlightRound<'a, T> {
    number: u64,
    latest: MutexGuard<'a, Option<(u64, T)>>,
}

impl<T> Default for Flights<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Flights<T> {
    /// Joins the requests of this process that wait for the same key.
    pub fn join(&self, key: Bytes) -> FlightMember<'_, T> {
        let mut all = lock(&self.0);
        let (members, flight) = all.entry(key.clone()).or_insert_with(|| {
            let flight = Flight {
                rounds: AtomicU64::new(0),
                latest: Queue::new(None),
                poller: Queue::new(()),
                changed: Notify::new(),
            };
            (0, Arc::new(flight))
        });
        *members += 1;
        FlightMember {
            all: self,
            key,
            seen: flight.rounds.load(Ordering::SeqCst).into(),
            flight: Arc::clone(flight),
        }
    }

    /// Ends the current or the next [pause](FlightMember::pause) of a key.
    pub(crate) fn wake(&self, key: &[u8]) {
        if let Some((_, flight)) = lock(&self.0).get(key) {
            flight.changed.notify_one();
        }
    }
}

impl<T: Clone> FlightMember<'_, T> {
    pub(crate) const fn key(&self) -> &Bytes {
        &self.key
    }

    /// A result that is new to this caller, or else the next round.
    pub async fn result_or_round(&self) -> Result<T, FlightRound<'_, T>> {
        let latest = self.flight.latest.lock().await;
        if let Some((number, result)) = &*latest
            && self.seen.fetch_max(*number, Ordering::Relaxed) < *number
        {
            return Ok(result.clone());
        }
        let number = self.flight.rounds.fetch_add(1, Ordering::SeqCst) + 1;
        self.seen.store(number, Ordering::Relaxed);
        Err(FlightRound { number, latest })
    }

    /// Waits until the earlier callers have stopped polling.
    pub(crate) async fn become_poller(&self) -> MutexGuard<'_, ()> {
        self.flight.poller.lock().await
    }

    /// Waits between two polls, unless another caller has begun a round since this one's last.
    pub(crate) async fn pause(&self, pause: Duration) {
        if self.flight.rounds.load(Ordering::SeqCst) == self.seen.load(Ordering::Relaxed) {
            let _woken = tokio::time::timeout(pause, self.flight.changed.notified()).await;
        }
    }
}

impl<T> Drop for FlightMember<'_, T> {
    fn drop(&mut self) {
        let mut all = lock(&self.all.0);
        match all.get_mut(&self.key) {
            Some((members @ 2.., _)) => *members -= 1,
            _ => drop(all.remove(&self.key)),
        }
    }
}

impl<T> FlightRound<'_, T> {
    /// Ends the round, and gives its result to the callers that wait.
    pub fn finish(mut self, result: T) {
        *self.latest = Some((self.number, result));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_result_is_only_for_callers_that_came_before_its_round() {
        let flights = Flights::default();
        let [first, early] = [(); 2].map(|()| flights.join("key".into()));
        let round = first.result_or_round().await.unwrap_err();
        let late = flights.join("key".into());
        round.finish("old");
        assert_eq!(early.result_or_round().await.unwrap(), "old");
        late.result_or_round().await.unwrap_err().finish("new");
        assert_eq!(early.result_or_round().await.unwrap(), "new");
        assert!(early.result_or_round().await.is_err());
        drop((first, early, late));
        assert!(lock(&flights.0).is_empty());
    }
}

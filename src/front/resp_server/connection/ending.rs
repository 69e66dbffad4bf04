//! How connections end when the server stops.
//!
//! A client whose last reply came together with the end of the connection notices it before it sends the next command.
//! Another one could send a command at this very moment, and would never get the reply. So it has some time to send one.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::moved::Moving;
use crate::resp_server::Shared;
use quorate_env::{Clock, WhenWoken};

/// A connection's view of the shutdown, which decides when the connection ends or moves.
pub(crate) struct Ending<'a> {
    closes_soon: watch::Receiver<Option<Instant>>,
    draining: watch::Receiver<bool>,
    /// Resolves when the shutdown begins. `None`: it has already begun.
    until_shutdown: Option<WhenWoken<BoxFuture<'static, ()>>>,
    /// The connections that move to another process. `None`: this connection's stream cannot move.
    moving: Option<&'a Moving>,
    clock: Arc<dyn Clock>,
    last_requests: LastRequests,
    rounds_left: usize,
    closes_at: Option<Instant>,
    /// When the client will have sent nothing for [`DRAIN_GRACE`] during the shutdown.
    idle_at: Option<Instant>,
}

impl<'a> Ending<'a> {
    pub(crate) fn new(shared: &'a Shared, can_move: bool) -> Self {
        let mut closes_soon = shared.closes_soon.subscribe();
        // The senders live as long as the server.
        let shutdown = async move { drop(closes_soon.wait_for(Option::is_some).await) };
        Self {
            closes_soon: shared.closes_soon.subscribe(),
            until_shutdown: Some(WhenWoken::new(Box::pin(shutdown))),
            draining: shared.draining.subscribe(),
            moving: can_move.then_some(&shared.moving),
            clock: Arc::clone(&shared.env.clock),
            last_requests: LastRequests::default(),
            rounds_left: DRAIN_ROUNDS,
            closes_at: None,
            idle_at: None,
        }
    }

    /// Whether the connection is to move to another process, as soon as it can.
    pub(crate) fn moves(&self) -> bool {
        self.is_moving() && *self.draining.borrow()
    }

    fn is_moving(&self) -> bool {
        self.moving.is_some_and(Moving::is_on)
    }

    /// Resolves to `true` when the connection has to end, or to `false` when it should move to another process.
    pub(crate) async fn begins(&mut self) -> bool {
        self.note_draining();
        if let Some(shutdown) = &mut self.until_shutdown {
            shutdown.await;
            self.until_shutdown = None;
        }
        let now = self.clock.monotonic();
        let idle_at = *self.idle_at.get_or_insert(now + DRAIN_GRACE);
        match self.closes_at {
            _ if self.rounds_left < DRAIN_ROUNDS => {}
            // The clients that have moved wait for this one. It may be a subscriber, which never sends anything.
            Some(closes_at) => sleep_until(closes_at.min(idle_at)).await,
            None if self.is_moving() => {
                drop(self.draining.wait_for(|is_draining| *is_draining).await);
                return false;
            }
            None => sleep_until(idle_at).await,
        }
        true
    }

    fn note_draining(&mut self) {
        if self.closes_at.is_none() && *self.draining.borrow() {
            self.closes_at = Some(self.clock.monotonic() + DRAIN_GRACE);
        }
    }

    /// Whether the connection must end now, whatever its client expects. A client that sends without a pause must not delay
    /// the shutdown.
    pub(super) fn is_overdue(&self) -> bool {
        let closes_at = self.closes_at;
        closes_at.is_some_and(|closes_at| self.clock.monotonic() >= closes_at)
    }

    /// Whether the connection should end with the reply to the request that has just arrived.
    pub(super) fn on_request(&mut self) -> bool {
        self.note_draining();
        self.idle_at = None;
        let closes_soon = *self.closes_soon.borrow();
        closes_soon.is_some_and(|from| {
            let is_over =
                *self.draining.borrow() || self.last_requests.is_last(from, self.clock.monotonic());
            is_over && !self.is_moving()
        })
    }

    /// The last reply has been sent. Returns whether the connection ends even if more requests have arrived.
    pub(super) const fn on_last_reply(&mut self) -> bool {
        self.rounds_left -= 1;
        self.rounds_left == 0
    }
}

/// The requests of a connection after a shutdown has begun.
///
/// A client that is disconnected waits for the next process if it sends another request. So each connection ends with
/// the last reply before all of them are closed, as far as that can be foreseen.
#[derive(Debug, Default)]
struct LastRequests(u32);

impl LastRequests {
    /// Counts a request. Returns whether the next one will probably come too late. `from`: when the shutdown began.
    fn is_last(&mut self, from: Instant, now: Instant) -> bool {
        self.0 = self.0.saturating_add(1);
        let since = now.saturating_duration_since(from);
        let interval = since / self.0;
        // Requests that come at random rarely take five times as long as on average.
        since + 5 * interval >= CLOSES_AFTER
    }
}

/// How long after the beginning of a shutdown clients are served as before.
pub(crate) const CLOSES_AFTER: Duration = Duration::from_millis(110);
/// How long a client that sends nothing stays connected during a shutdown.
const DRAIN_GRACE: Duration = Duration::from_millis(100);
/// Reads of 64 KiB during a shutdown, for commands that a client sent before it could know of it.
const DRAIN_ROUNDS: usize = 8;

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;
    use quorate_env::SystemClock;

    /// How long a client that sends a request at each interval waits for the next process: from the first request after
    /// its connection has ended until all are closed.
    fn waits(interval: Duration) -> Duration {
        let from = SystemClock.monotonic();
        let mut requests = LastRequests::default();
        let times = (1..).map(|number| interval * number);
        let mut later = times.skip_while(|since| !requests.is_last(from, from + *since));
        CLOSES_AFTER.saturating_sub(later.nth(1).unwrap())
    }

    fn movable<'a>(
        closes_soon: &watch::Sender<Option<Instant>>,
        draining: &watch::Sender<bool>,
        moving: &'a Moving,
    ) -> Ending<'a> {
        moving.begin();
        Ending {
            until_shutdown: None,
            closes_soon: closes_soon.subscribe(),
            draining: draining.subscribe(),
            moving: Some(moving),
            clock: Arc::new(SystemClock),
            last_requests: LastRequests::default(),
            rounds_left: DRAIN_ROUNDS,
            closes_at: None,
            idle_at: None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_client_that_cannot_move_does_not_delay_a_take_over() {
        for (has_sent, expected) in [(false, Duration::ZERO), (true, DRAIN_GRACE)] {
            let closes_soon = watch::Sender::new(Some(SystemClock.monotonic()));
            let draining = watch::Sender::new(false);
            let moving = Moving::default();
            let mut ending = movable(&closes_soon, &draining, &moving);
            timeout(CLOSES_AFTER, ending.begins()).await.unwrap_err();
            if has_sent {
                assert!(!ending.on_request());
            }
            draining.send_replace(true);
            let begun = SystemClock.monotonic();
            assert!(ending.begins().await);
            assert_eq!(begun.elapsed(), expected, "in virtual time");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_never_pauses_does_not_delay_a_shutdown() {
        let clock = SystemClock;
        let draining = watch::Sender::new(false);
        let closes_soon = watch::Sender::new(None);
        let moving = Moving::default();
        let mut ending = movable(&closes_soon, &draining, &moving);
        assert!(!ending.on_request() && !ending.is_overdue());
        closes_soon.send_replace(Some(clock.monotonic()));
        draining.send_replace(true);
        // It would move if it paused between two commands.
        assert!(!ending.on_request() && !ending.is_overdue());
        sleep(DRAIN_GRACE).await;
        assert!(!ending.on_request() && ending.is_overdue());
    }

    #[test]
    fn a_connection_ends_with_its_last_reply_before_a_shutdown() {
        for ms in [1, 2, 5, 10, 20, 40, 60, 100] {
            let interval = Duration::from_millis(ms);
            let waited = waits(interval);
            assert!(waited <= 4 * interval, "{interval:?}: {waited:?}");
        }
        assert_eq!(waits(Duration::from_millis(200)), Duration::ZERO);
    }
}

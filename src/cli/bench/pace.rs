//! The schedule of requests in a run with a fixed rate.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use quorate_env::Clock;

/// Evenly spaced requests, assigned round robin to connections: request k is due k / rate seconds
/// after the start and belongs to connection k mod connections.
#[derive(Debug, Clone, Copy)]
pub(super) struct Schedule {
    pub(super) start: Instant,
    /// Requests per second, at least 1.
    pub(super) rate: u64,
    pub(super) connections: u64,
}

impl Schedule {
    /// When the `nth` request (from 0) of a connection is due.
    pub(super) fn due_at(&self, connection: u64, nth: u64) -> Instant {
        self.request_due_at(
            nth.saturating_mul(self.connections)
                .saturating_add(connection),
        )
    }

    /// How many requests of a connection are due by `now`.
    pub(super) fn due(&self, connection: u64, now: Instant) -> u64 {
        self.due_in_all(now)
            .saturating_sub(connection)
            .div_ceil(self.connections)
    }

    /// How many requests of all connections are due by `now`.
    pub(super) fn due_in_all(&self, now: Instant) -> u64 {
        match now.checked_duration_since(self.start) {
            None => 0,
            Some(elapsed) => {
                let due = elapsed.as_nanos() * u128::from(self.rate) / NANOS;
                u64::try_from(due).unwrap_or(u64::MAX).saturating_add(1)
            }
        }
    }

    fn request_due_at(&self, request: u64) -> Instant {
        let nanos = (u128::from(request) * NANOS).div_ceil(u128::from(self.rate));
        self.start + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

/// Wakes these connections, by their numbers, when their next request is due. It ends only with an error.
///
/// It runs on the thread of the connections. Another thread would need a processor tens of thousands of times a second,
/// and on a small machine the server would wait for it.
pub(super) async fn wake_when_due(
    schedule: Schedule,
    connections: BTreeMap<u64, Arc<Notify>>,
    clock: &dyn Clock,
) -> io::Result<Infallible> {
    let timer = FineTimer::new()?;
    let mut woken = 0;
    loop {
        let now = clock.monotonic();
        let due = schedule.due_in_all(now);
        // One notification is enough for all requests that a connection has due.
        for request in woken.max(due.saturating_sub(schedule.connections))..due {
            if let Some(alarm) = connections.get(&(request % schedule.connections)) {
                alarm.notify_one();
            }
        }
        woken = due;
        let wait = schedule.request_due_at(due).saturating_duration_since(now);
        timer.sleep(wait.max(WAIT_MIN)).await?;
    }
}

/// The runtime's timers have a resolution of a millisecond, which would show in the latency.
#[cfg(target_os = "linux")]
struct FineTimer(tokio::net::unix::pipe::Receiver);

#[cfg(target_os = "linux")]
impl FineTimer {
    fn new() -> io::Result<Self> {
        use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        // It is no pipe, but becomes readable like one.
        tokio::net::unix::pipe::Receiver::from_owned_fd_unchecked(timer).map(Self)
    }

    /// `wait` must not be zero, which would stop the timer.
    async fn sleep(&self, wait: Duration) -> io::Result<()> {
        use rustix::time::{Itimerspec, TimerfdTimerFlags, Timespec, timerfd_settime};
        let once = Itimerspec {
            it_interval: Timespec::default(),
            it_value: wait.try_into().map_err(io::Error::other)?,
        };
        // This also clears the last expiry. So the timer is never read, and only the runtime has to forget that it could be.
        let _cleared = self
            .0
            .try_io(|| Err::<(), _>(io::ErrorKind::WouldBlock.into()));
        timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)?;
        self.0.readable().await
    }
}

/// Other systems have only the runtime's timers.
#[cfg(not(target_os = "linux"))]
struct FineTimer;

#[cfg(not(target_os = "linux"))]
impl FineTimer {
    const fn new() -> io::Result<Self> {
        Ok(Self)
    }

    async fn sleep(&self, wait: Duration) -> io::Result<()> {
        tokio::time::sleep(wait).await;
        Ok(())
    }
}

const NANOS: u128 = 1_000_000_000;

/// At high rates, requests are sent in small groups: a timer for each would cost more than the request.
const WAIT_MIN: Duration = Duration::from_micros(50);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use quorate_env::SystemClock;

    proptest! {
        /// Each request is due exactly from its own time on, and the counts of all connections add up.
        #[test]
        fn due_and_due_at_agree(
            rate in 1_u64..2_000_000, connections in 1_u64..20, nth in 0_u64..100_000,
        ) {
            let start = SystemClock.monotonic();
            let schedule = Schedule { start, rate, connections };
            let connection = nth % connections;
            let at = schedule.due_at(connection, nth);
            prop_assert_eq!(schedule.due(connection, at), nth + 1);
            if nth > 0 {
                let before = at - Duration::from_nanos(1);
                prop_assert_eq!(schedule.due(connection, before), nth);
            }
            let shares: u64 = (0..connections).map(|each| schedule.due(each, at)).sum();
            prop_assert_eq!(shares, schedule.due_in_all(at));
        }
    }

    #[tokio::test]
    async fn a_connection_is_woken_for_each_request_and_never_early() {
        let schedule = Schedule {
            start: SystemClock.monotonic(),
            rate: 2_000,
            connections: 2,
        };
        let alarm = Arc::new(Notify::new());
        let connections = [(1, Arc::clone(&alarm))].into();
        let requests = async {
            for nth in 0..20 {
                alarm.notified().await;
                assert!(SystemClock.monotonic() >= schedule.due_at(1, nth));
            }
        };
        tokio::select! {
            biased;
            () = requests => {}
            Err(error) = wake_when_due(schedule, connections, &SystemClock) => panic!("{error}"),
            () = tokio::time::sleep(Duration::from_secs(60)) => panic!("it was not woken"),
        }
    }

    #[test]
    fn nothing_is_due_before_the_start() {
        let start = SystemClock.monotonic() + Duration::from_secs(1);
        let schedule = Schedule {
            start,
            rate: 10,
            connections: 1,
        };
        assert_eq!(schedule.due_in_all(start - Duration::from_millis(1)), 0);
        assert_eq!(schedule.due_in_all(start), 1);
        assert_eq!(schedule.due_in_all(start + Duration::from_secs(1)), 11);
    }
}

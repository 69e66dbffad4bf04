//! Which peers to dial, and when to retry.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use quorate_core::model::{Backoff, NodeId};
use quorate_env::SeededRng;

/// Addresses to connect to, with their backoff.
#[derive(Debug)]
pub(crate) struct DialBook {
    entries: BTreeMap<SocketAddr, Entry>,
    rng: SeededRng,
}

#[derive(Debug)]
struct Entry {
    expected: Option<NodeId>,
    answered: Option<NodeId>,
    /// A connection was requested since the last attempt.
    wanted: bool,
    under_way: bool,
    not_before: Instant,
    failures: u32,
}

impl DialBook {
    pub(crate) const fn new(rng: SeededRng) -> Self {
        Self {
            entries: BTreeMap::new(),
            rng,
        }
    }

    /// Requests a connection to an address. May be called repeatedly. Returns whether the address is new.
    pub(crate) fn want(
        &mut self,
        addr: SocketAddr,
        expected: Option<NodeId>,
        now: Instant,
    ) -> bool {
        if let Some(entry) = self.entries.get_mut(&addr) {
            entry.wanted = true;
            entry.expected = expected.or_else(|| entry.expected.take());
            return false;
        }
        if self.entries.len() >= ENTRIES_MAX {
            // Gossip can name more addresses than exist, and nodes come and go. Those that are idle or wait for their backoff
            // are dropped, and are added again when a connection to them is requested.
            self.entries
                .retain(|_, entry| entry.under_way || (entry.wanted && entry.not_before <= now));
        }
        let has_room = self.entries.len() < ENTRIES_MAX;
        if has_room {
            let entry = Entry {
                expected,
                answered: None,
                wanted: true,
                under_way: false,
                not_before: now,
                failures: 0,
            };
            self.entries.insert(addr, entry);
        }
        has_room
    }

    /// The addresses to dial now. Each is returned once until [`DialBook::on_result`] is called for
    /// it.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<(SocketAddr, Option<NodeId>)> {
        let under_way = self
            .entries
            .values()
            .filter(|entry| entry.under_way)
            .count();
        let room = UNDER_WAY_MAX.saturating_sub(under_way);
        let mut due = Vec::new();
        for (&addr, entry) in &mut self.entries {
            if due.len() == room {
                break;
            }
            if entry.wanted && !entry.under_way && entry.not_before <= now {
                entry.wanted = false;
                entry.under_way = true;
                due.push((addr, entry.expected.clone()));
            }
        }
        due
    }

    /// When [`DialBook::take_due`] returns the next address, unless there is a request or a result before.
    pub(super) fn next_due(&self) -> Option<Instant> {
        let under_way = self
            .entries
            .values()
            .filter(|entry| entry.under_way)
            .count();
        let waiting = self
            .entries
            .values()
            .filter(|entry| entry.wanted && !entry.under_way);
        waiting
            .map(|entry| entry.not_before)
            .min()
            .filter(|_| under_way < UNDER_WAY_MAX)
    }

    /// The node at this address has stopped. A process that takes over from it dials all peers at once. If they did the same,
    /// its clients would wait for twice as many handshakes.
    pub(super) fn on_goodbye(&mut self, addr: SocketAddr, now: Instant) {
        // It has no entry if it was the one that dialled.
        self.want(addr, None, now);
        if let Some(entry) = self.entries.get_mut(&addr) {
            entry.wanted = false;
            entry.not_before = entry.not_before.max(now + BACKOFF_MIN);
        }
    }

    pub(super) fn on_answer(&mut self, addr: SocketAddr, id: NodeId) {
        if let Some(entry) = self.entries.get_mut(&addr) {
            entry.answered = Some(id);
        }
    }

    pub(super) fn answered_at(&self, addr: SocketAddr) -> Option<NodeId> {
        self.entries.get(&addr)?.answered.clone()
    }

    /// Records the result of an attempt.
    pub(super) fn on_result(&mut self, addr: SocketAddr, is_connected: bool, now: Instant) {
        let Some(entry) = self.entries.get_mut(&addr) else {
            return;
        };
        entry.under_way = false;
        if is_connected {
            entry.failures = 0;
            entry.not_before = now + BACKOFF_MIN;
            return;
        }
        let backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX).after(entry.failures);
        entry.failures = entry.failures.saturating_add(1);
        // Half of it is jitter: nodes that lost their connections at the same time do not all
        // redial at the same time.
        entry.not_before = now + backoff.mul_f64(0.5 + self.rng.fraction() / 2.0);
    }
}

/// More than the largest cluster has. Gossip may contain addresses that do not exist.
const ENTRIES_MAX: usize = 4_096;
const UNDER_WAY_MAX: usize = 64;
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// 100 ms doubled three times is 0.8 s: a node that comes back is connected within two seconds.
const BACKOFF_MAX: Duration = Duration::from_millis(800);

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_env::{Clock, SystemClock};

    fn addr(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    #[tokio::test(start_paused = true)]
    async fn failures_back_off_up_to_a_bound_and_success_resets() {
        let mut book = DialBook::new(SeededRng::from_seed(1));
        let mut now = SystemClock.monotonic();
        let mut waits = Vec::new();
        for attempt in 0..8 {
            assert_eq!(book.want(addr(1), None, now), attempt == 0);
            let start = now;
            while book.take_due(now).is_empty() {
                now += Duration::from_millis(1);
            }
            waits.push(now - start);
            assert!(book.take_due(now).is_empty(), "one attempt at a time");
            book.on_result(addr(1), false, now);
        }
        assert_eq!(waits[0], Duration::ZERO);
        assert!(waits[1] >= BACKOFF_MIN / 2);
        assert!(waits[7] >= 4 * BACKOFF_MIN && waits[7] <= 8 * BACKOFF_MIN + BACKOFF_MIN);
        now += Duration::from_secs(1);
        book.want(addr(1), None, now);
        assert_eq!(book.take_due(now).len(), 1);
        book.on_result(addr(1), true, now);
        book.want(addr(1), None, now);
        now += BACKOFF_MIN;
        assert_eq!(book.take_due(now).len(), 1);
    }

    #[test]
    fn a_node_that_has_stopped_is_dialled_only_on_request_and_after_a_pause() {
        let mut book = DialBook::new(SeededRng::from_seed(1));
        let now = SystemClock.monotonic();
        book.on_goodbye(addr(1), now);
        book.on_goodbye(addr(2), now);
        book.want(addr(1), None, now);
        assert!(book.take_due(now + BACKOFF_MIN / 2).is_empty());
        assert_eq!(book.next_due(), Some(now + BACKOFF_MIN));
        assert_eq!(book.take_due(now + BACKOFF_MIN), [(addr(1), None)]);
    }

    /// Regression test: once so many nodes had come and gone, no new one was dialled.
    #[test]
    fn addresses_of_former_nodes_make_room() {
        let mut book = DialBook::new(SeededRng::from_seed(1));
        let now = SystemClock.monotonic();
        for port in (1..).take(ENTRIES_MAX) {
            book.on_goodbye(addr(port), now);
        }
        let new = addr(u16::MAX);
        let later = now + 2 * BACKOFF_MIN;
        assert!(book.want(new, None, later));
        assert_eq!(book.take_due(later), [(new, None)]);
    }

    #[tokio::test(start_paused = true)]
    #[ignore = "slow without optimisation"]
    async fn invented_addresses_are_bounded() {
        let mut book = DialBook::new(SeededRng::from_seed(1));
        let now = SystemClock.monotonic();
        for port in 1..u16::MAX {
            book.want(addr(port), None, now);
        }
        assert_eq!(book.entries.len(), ENTRIES_MAX);
        assert_eq!(book.take_due(now).len(), UNDER_WAY_MAX);
        assert!(book.take_due(now).is_empty());
    }
}

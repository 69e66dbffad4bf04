//! What this node copies from others when it becomes a home of partitions: how fast, and how much so far.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use quorate_core::model::{Backoff, NodeTag};
use quorate_net::{CallError, LARGE_BYTES, time_budget};
use quorate_node::peers::pace::Pace;

/// The limit for copied data, and a count of it.
#[derive(Debug)]
pub struct Transfers {
    pace: Pace,
    bytes: AtomicU64,
    /// See [`CopySpeed::observed`]; 0: none.
    observed: AtomicU64,
}

/// How fast a node copies, in bytes per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopySpeed {
    /// The setting `transfer_bytes_per_s`.
    pub limit: u64,
    /// The rate of the node's last large transfer, without the pauses for the limit; `None`: it has had none since its
    /// start.
    pub observed: Option<u64>,
}

impl CopySpeed {
    /// The rate to expect without a limit.
    #[must_use]
    pub(crate) fn unlimited(self) -> u64 {
        self.observed.unwrap_or(USUAL_BYTES_PER_S)
    }

    /// About how long a node takes to send and to receive so many bytes. The limit is a pause after each round of a
    /// receiver, so its time adds to that of the work.
    #[must_use]
    pub(crate) fn time(self, sent: u64, received: u64) -> Duration {
        let ms = |bytes: u64, per_s: u64| bytes.saturating_mul(1_000) / per_s.max(1);
        Duration::from_millis(ms(sent.saturating_add(received), self.unlimited()))
            + Duration::from_millis(ms(received, self.limit))
    }
}

impl Transfers {
    /// A limit in bytes per second.
    #[must_use]
    pub const fn new(bytes_per_s: u64) -> Self {
        Self {
            pace: Pace::new(bytes_per_s),
            bytes: AtomicU64::new(0),
            observed: AtomicU64::new(0),
        }
    }

    /// How fast this node copies.
    #[must_use]
    pub(crate) fn speed(&self) -> CopySpeed {
        CopySpeed {
            limit: self.pace.get(),
            observed: Some(self.observed.load(Ordering::Relaxed)).filter(|rate| *rate > 0),
        }
    }

    /// Changes the limit.
    pub fn set_pace(&self, bytes_per_s: u64) {
        self.pace.set(bytes_per_s);
    }

    /// The bytes of records copied since the start.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Counts what was received. Returns when more may follow.
    pub(crate) fn on_received(&self, bytes: u64, now: Instant) -> Instant {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.pace.take(bytes, now)
    }

    /// The rounds of the present transfer have brought so many bytes in this time, without the pauses between them.
    pub(super) fn on_progress(&self, bytes: u64, took: Duration) {
        if bytes >= OBSERVED_BYTES_MIN {
            let rate = u128::from(bytes) * 1_000 / took.as_millis().max(1);
            let rate = rate as u64;
            self.observed.store(rate, Ordering::Relaxed);
        }
    }
}

/// How much a node requests at once in each round of a copy.
///
/// A source that is busy delays its responses. That protects the receiver only if it waits for one source after the other:
/// otherwise the long responses of all of them arrive together, and the writes of clients wait behind them.
#[derive(Debug)]
pub(crate) struct CopyRounds {
    /// How many frames of peers this node had served when the present round began, and when that was.
    frames: u64,
    begun: Instant,
    has_long_response: bool,
    is_yielding: bool,
    /// How many partitions to request next from each source.
    partitions: BTreeMap<NodeTag, usize>,
}

impl CopyRounds {
    pub(crate) const fn new(frames: u64, now: Instant) -> Self {
        Self {
            frames,
            begun: now,
            has_long_response: false,
            is_yielding: false,
            partitions: BTreeMap::new(),
        }
    }

    /// A source has sent so many pages, with so many bytes together.
    pub(crate) fn on_response(&mut self, source: NodeTag, pages: usize, bytes: u64) {
        let next = if bytes >= LONG_BYTES {
            self.has_long_response = true;
            // No use asking for many more partitions than have fitted.
            (2 * pages).clamp(1, PARTITIONS_USUAL)
        } else {
            // All partitions hold about as much. On a busy machine a round takes long, however little it carries.
            let times = (LONG_BYTES / bytes.max(1)) as usize;
            pages
                .saturating_mul(times)
                .clamp(PARTITIONS_USUAL, PARTITIONS_MAX)
        };
        self.partitions.insert(source, next);
    }

    /// A round has ended, and this node has served so many frames since its start.
    pub(super) fn on_round_end(&mut self, frames: u64, now: Instant) {
        let served = u128::from(frames.saturating_sub(self.frames));
        let took_ms = now.saturating_duration_since(self.begun).as_millis().max(1);
        let is_busy = served * 1_000 >= took_ms * BUSY_FRAMES_PER_S;
        self.is_yielding = std::mem::take(&mut self.has_long_response) && is_busy;
        self.frames = frames;
        self.begun = now;
    }

    /// How many sources may work for this node at the same time.
    pub(super) const fn sources_max(&self) -> usize {
        if self.is_yielding { 1 } else { usize::MAX }
    }

    /// How many partitions to request from a source.
    pub(super) fn partitions_max(&self, source: NodeTag) -> usize {
        let known = self.partitions.get(&source);
        known.copied().unwrap_or(PARTITIONS_USUAL)
    }
}

/// How long a request for pages may take.
///
/// A page has whole records, and the receiver does not know how large the next one is. So a source that was too slow gets
/// twice the time for its next response, up to that of a write of the largest value.
#[derive(Debug, Default)]
pub(crate) struct PagePatience {
    doublings: BTreeMap<NodeTag, u32>,
}

impl PagePatience {
    pub(crate) fn time(&self, source: NodeTag, value_bytes_max: usize) -> Duration {
        let doublings = self.doublings.get(&source).copied().unwrap_or(0);
        Backoff::new(PAGES_TIME, time_budget(PAGES_TIME, value_bytes_max)).after(doublings)
    }

    /// A request has ended: with so many bytes, or with an error.
    pub(crate) fn note(&mut self, source: NodeTag, outcome: Result<u64, &CallError>) {
        match outcome {
            Err(CallError::TimedOut) => *self.doublings.entry(source).or_default() += 1,
            // More large values may follow.
            Ok(bytes) if bytes >= LARGE_BYTES as u64 => {}
            Ok(_) | Err(_) => _ = self.doublings.remove(&source),
        }
    }
}

/// A node that does not reply delays copying from the others by this much at first.
const PAGES_TIME: Duration = Duration::from_secs(1);
/// A response with so many bytes delays the requests behind it noticeably.
pub(super) const LONG_BYTES: u64 = 64 * 1024;
/// Gossip, digests and clock probes are far fewer frames.
const BUSY_FRAMES_PER_S: u128 = 300;
/// The partitions in a request, unless the last response was short, or had no room for half of them.
const PARTITIONS_USUAL: usize = 32;
/// The most partitions in one round of copying. With so many, 4,096 empty partitions are copied in nine rounds.
const PARTITIONS_MAX: usize = 512;
/// With a million records of 1 KiB on two cores, three nodes became five in 19 s, and three again in 17 s. Each time the
/// busiest nodes had three fifths of the records to move.
const USUAL_BYTES_PER_S: u64 = 40_000_000;
/// The time of a smaller transfer depends on the number of its rounds more than on its bytes.
const OBSERVED_BYTES_MIN: u64 = 32 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_env::{Clock, SystemClock};

    #[test]
    fn the_expected_time_follows_from_the_limit_and_the_last_large_transfer() {
        let transfers = Transfers::new(10_000_000);
        let second = Duration::from_secs(1);
        transfers.on_progress(1_000, second);
        assert_eq!(transfers.speed().observed, None);
        assert_eq!(transfers.speed().time(USUAL_BYTES_PER_S, 0), second);
        transfers.on_progress(200_000_000, 2 * second);
        assert_eq!(transfers.speed().time(100_000_000, 0), second);
        assert_eq!(transfers.speed().time(0, 100_000_000), 11 * second);
    }

    #[test]
    fn a_source_of_large_values_gets_as_much_time_as_their_writes() {
        let source = NodeTag(1);
        let largest = 16 << 20;
        let mut patience = PagePatience::default();
        let mut after = |outcome| {
            patience.note(source, outcome);
            patience.time(source, largest)
        };
        assert_eq!(after(Err(&CallError::TimedOut)), 2 * PAGES_TIME);
        assert_eq!(after(Err(&CallError::TimedOut)), 4 * PAGES_TIME);
        let longest = time_budget(PAGES_TIME, largest);
        assert_eq!(after(Err(&CallError::TimedOut)), longest);
        assert_eq!(after(Ok(largest as u64)), longest);
        assert_eq!(after(Ok(100)), PAGES_TIME);
    }

    #[test]
    fn a_busy_node_copies_long_pages_from_one_source_at_a_time() {
        let source = NodeTag(1);
        let mut now = SystemClock.monotonic();
        let mut rounds = CopyRounds::new(0, now);
        let mut round = |frames, bytes| {
            now += Duration::from_millis(10);
            rounds.on_response(source, 2, bytes);
            rounds.on_round_end(frames, now);
            (rounds.sources_max(), rounds.partitions_max(source))
        };
        assert_eq!(round(1, LONG_BYTES), (usize::MAX, 4), "it is idle");
        assert_eq!(round(50, LONG_BYTES), (1, 4));
        assert_eq!(round(100, LONG_BYTES / 4), (usize::MAX, PARTITIONS_USUAL));
        assert_eq!(round(150, LONG_BYTES / 64), (usize::MAX, 128));
        assert_eq!(round(200, 0), (usize::MAX, PARTITIONS_MAX));
    }
}

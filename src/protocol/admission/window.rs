//! How many bytes may be in flight.
//!
//! The window grows while it holds requests back and the homes answer promptly. It shrinks if most homes have a standing
//! queue, or one has a long one. It changes once for each round trip, because only then does the effect show. Nodes that share
//! the homes need not know of each other: all see the same queues.
//!
//! One request of each kind is always admitted. With hundreds of nodes even that can be too much, and then each pauses
//! between its longer requests, as in Swift (Kumar et al., SIGCOMM 2020).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use super::delays::{CallSize, INTERVAL, PeerDelays, Reading, TimedCall};
use crate::time_point::TimePoint;
use quorate_core::model::NodeTag;

/// The window for small and medium calls, or for large ones.
#[derive(Debug)]
pub(super) struct Window<T> {
    bytes: usize,
    bytes_max: usize,
    /// The size up to which the window may double: twice this size has proved too large.
    doubles_to: usize,
    timeout: Duration,
    /// The homes' delays for small calls, and for all other calls.
    delays: [PeerDelays<T>; 2],
    /// When the window was last adjusted. `since` holds what has happened since then.
    adjusted: T,
    since: Usage,
    /// What happened in the period before.
    before: Usage,

    /// When the last call was sent to each home in each lane, if it has not answered it.
    unanswered: BTreeMap<(CallSize, NodeTag), T>,
    /// When the last answer came.
    answered: T,

    /// The pause between batches that are not small, and when the present one ends.
    pause: Duration,
    paused_until: T,
    /// By how much the pause is shortened next.
    relief: Duration,
    /// Varies the pauses, so that nodes get out of step.
    phase: u64,
}

#[derive(Debug, Clone, Copy, Default)]
struct Usage {
    /// The most bytes that one line has had in flight.
    peak: usize,
    largest_batch: usize,
    is_limited: bool,
}

impl<T: TimePoint> Window<T> {
    pub(super) fn new(timeout: Duration, seed: u64, now: T) -> Self {
        Self {
            bytes: FIRST_BYTES,
            bytes_max: usize::MAX,
            doubles_to: usize::MAX,
            timeout,
            delays: [(); 2].map(|()| PeerDelays::new(timeout)),
            adjusted: now,
            since: Usage::default(),
            before: Usage::default(),
            unanswered: BTreeMap::new(),
            answered: now,
            pause: Duration::ZERO,
            paused_until: now,
            relief: Duration::ZERO,
            phase: seed,
        }
    }

    pub(super) fn set_bytes_max(&mut self, bytes: usize) {
        self.bytes_max = bytes.max(LEAST_BYTES);
        self.bytes = self.bytes.min(self.bytes_max);
    }

    /// Whether a batch may join those of its line that are in flight.
    pub(super) fn admits(&mut self, in_flight: usize, cost: usize, is_bulk: bool, now: T) -> bool {
        if in_flight == 0 && now - self.adjusted > self.memory() {
            // What it has learned may no longer hold.
            self.pause = Duration::ZERO;
            self.unanswered.clear();
            self.doubles_to = usize::MAX;
            self.adjust(FIRST_BYTES, now);
        }
        let total = in_flight.saturating_add(cost);
        let fits = match is_bulk && !self.pause.is_zero() {
            true => in_flight == 0 && now >= self.paused_until,
            false => in_flight == 0 || total <= self.bytes,
        };
        let since = &mut self.since;
        since.peak = since.peak.max(if fits { total } else { in_flight });
        since.largest_batch = since.largest_batch.max(cost);
        since.is_limited |= !fits;
        fits
    }

    /// A batch that is not small has ended.
    pub(super) fn on_bulk_end(&mut self, now: T) {
        if !self.pause.is_zero() {
            self.phase = self.phase.wrapping_add(GOLDEN_RATIO);
            let steps = u32::from(self.phase.to_be_bytes()[0]);
            self.paused_until = now + self.pause * (128 + steps) / 256;
        }
    }

    pub(super) fn on_sent(&mut self, peer: NodeTag, size: CallSize, now: T) {
        self.unanswered.insert((size, peer), now);
    }

    pub(super) fn on_answer(&mut self, call: TimedCall<T>, now: T) {
        self.answered = now;
        if let Entry::Occupied(last) = self.unanswered.entry((call.size, call.peer))
            && *last.get() <= call.sent
        {
            last.remove();
        }
        let is_small = call.size == CallSize::Small;
        let round_trip_max = self.round_trip_max();
        let memory = self.memory();
        let reading =
            self.delays[usize::from(!is_small)].on_answer(call, round_trip_max, memory, now);
        let Some(reading) = reading.filter(|reading| reading.sent >= self.adjusted) else {
            return;
        };
        // Small calls overtake medium ones, so their answers say nothing about the queue of those.
        let has_overtaken = is_small
            && self
                .unanswered
                .iter()
                .any(|((size, _), sent)| *size != CallSize::Small && now - *sent < self.timeout);
        if !has_overtaken || reading.own.queued > self.target() {
            self.on_reading(reading, now);
        }
    }

    /// Requests that wait for something else than the homes, such as a lock, must not keep others out.
    pub(super) fn on_tick(&mut self, now: T) {
        // Longer than a call with the largest value may take.
        let memory = 8 * self.timeout;
        self.unanswered.retain(|_, sent| now - *sent <= memory);
        let is_stuck = self.since.is_limited && self.unanswered.is_empty() && self.pause.is_zero();
        if is_stuck && now - self.adjusted >= INTERVAL && now - self.answered >= INTERVAL {
            self.adjust(self.doubled(), now);
        }
    }

    fn on_reading(&mut self, reading: Reading<T>, now: T) {
        let target = self.target();
        let danger = self.timeout / 8;
        let Reading { own, worst, .. } = reading;
        let median = reading.median.unwrap_or(own);
        let recent = median.queued.max(reading.latest);
        let bytes = if own.queued.min(median.queued) > target {
            self.shrink(target, own.queued.min(median.queued))
        } else if own.late > danger {
            self.shrink(danger, own.late)
        } else if !self.since.is_limited {
            self.bytes.min(FIRST_BYTES.max(4 * self.since.peak))
        } else if recent > target || worst > danger || now - self.adjusted < INTERVAL {
            // The next answers will show whether there is a queue.
            if self.pause.is_zero() {
                return;
            }
            self.bytes
        } else if recent < target / 4 && worst < danger / 4 && self.doubled() <= self.doubles_to {
            self.doubled()
        } else {
            // A fixed step lets nodes with small windows catch up with the others.
            self.bytes + self.bytes / 16 + (LEAST_BYTES / 2).max(self.since.largest_batch / 4)
        };
        let late = reading
            .median
            .map_or_default(|delay| delay.late.min(own.late));
        let is_least = bytes <= LEAST_BYTES.max(self.since.largest_batch);
        // A shorter pause adds as much to the homes' queues, so the steps grow only while these stay empty.
        self.relief = match recent < target / 4 {
            true => (2 * self.relief).clamp(target, 10 * self.timeout),
            false => target,
        };
        self.pause = match late {
            _ if late > danger && is_least => {
                (self.pause + late / 2).max(late).min(10 * self.timeout)
            }
            _ if late > danger / 2 => self.pause,
            _ => self.pause.saturating_sub(self.relief),
        };
        self.adjust(
            if self.pause.is_zero() {
                bytes
            } else {
                bytes.min(self.bytes)
            },
            now,
        );
    }

    /// The window with which this delay would be on target. It keeps from a quarter to seven eighths.
    fn shrink(&mut self, target: Duration, delay: Duration) -> usize {
        let used = self.bytes.min(self.since.peak);
        self.doubles_to = used / 2;
        let sixteenths = (16 * target.as_micros() / delay.as_micros().max(1)).clamp(4, 14);
        used / 16 * sixteenths as usize
    }

    /// The queueing delay that keeps the homes busy.
    fn target(&self) -> Duration {
        self.timeout / 32
    }

    fn doubled(&self) -> usize {
        self.bytes.max(self.since.peak).saturating_mul(2)
    }

    fn adjust(&mut self, bytes: usize, now: T) {
        self.bytes = bytes.clamp(LEAST_BYTES, self.bytes_max);
        self.adjusted = now;
        self.before = std::mem::take(&mut self.since);
    }

    /// Up to which time slow answers mean a longer way rather than a queue. That is likely only while this node sends little.
    fn round_trip_max(&self) -> Duration {
        match self.since.is_limited || self.before.is_limited {
            _ if !self.pause.is_zero() => Duration::ZERO,
            false if self.since.peak.max(self.before.peak) <= LEAST_BYTES => self.timeout / 5,
            true if self.bytes > LEAST_BYTES => Duration::ZERO,
            true | false => self.timeout / 20,
        }
    }

    /// For how long what the homes have shown counts.
    fn memory(&self) -> Duration {
        2 * (self.timeout + self.pause)
    }
}

/// 64 small requests.
const LEAST_BYTES: usize = 16 * 1024;
/// Hundreds of nodes may begin with this at the same time.
const FIRST_BYTES: usize = 32 * 1024;
/// In 64 bits.
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

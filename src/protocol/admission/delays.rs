//! How long calls wait in queues on their way to each home and back.
//!
//! As in `CoDel` (Nichols and Jacobson, *Controlling Queue Delay*, 2012), only the least delay of an interval counts: a
//! queue that drains now and then is harmless, and so is a home that is paused now and then.

use std::collections::BTreeMap;
use std::time::Duration;

use smallvec::SmallVec;

use crate::time_point::TimePoint;
use quorate_core::model::NodeTag;

/// A call that a home answers as soon as it gets it.
#[derive(Debug, Clone, Copy)]
pub struct TimedCall<T> {
    /// The home.
    pub peer: NodeTag,
    /// When the call was sent.
    pub sent: T,
    /// The lane in which the call has travelled.
    pub size: CallSize,
    /// The time that the call's timeout allows for its bytes.
    pub transfer: Duration,
}

/// The lanes of calls. Each has a queue of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallSize {
    /// Probes and requests with short values.
    Small,
    /// Requests with values of some kilobytes.
    Medium,
    /// Large frames.
    Large,
}

/// The least delay of some calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Delay {
    /// The delay beyond the round trip and the usual time for the bytes.
    pub(super) queued: Duration,
    /// The delay beyond the round trip and all the time that is allowed for the bytes.
    pub(super) late: Duration,
}

/// What an interval has shown about one home, and what is known of all.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading<T> {
    pub(super) own: Delay,
    /// When the last of its calls was sent, and its [`Delay::queued`].
    pub(super) sent: T,
    pub(super) latest: Duration,
    /// At least half of the homes have no longer delay. `None`: no other home has answered lately.
    pub(super) median: Option<Delay>,
    /// The greatest [`Delay::late`].
    pub(super) worst: Duration,
}

/// The delays of all homes that have answered lately.
#[derive(Debug)]
pub(super) struct PeerDelays<T> {
    peers: BTreeMap<NodeTag, Peer<T>>,
    timeout: Duration,
}

#[derive(Debug)]
struct Peer<T> {
    /// The time of a call that waits in no queue.
    round_trip: Duration,
    /// When the last interval ended, and its result.
    closed: T,
    last: Delay,
    /// The least times of the calls since then, with their round trips.
    least: Option<Delay>,
}

impl<T: TimePoint> PeerDelays<T> {
    pub(super) const fn new(timeout: Duration) -> Self {
        Self {
            peers: BTreeMap::new(),
            timeout,
        }
    }

    /// Notes an answer. Returns a reading if it ends an interval.
    ///
    /// A longer time counts as the home's new round trip up to `round_trip_max`. Readings count for `memory`.
    pub(super) fn on_answer(
        &mut self,
        call: TimedCall<T>,
        round_trip_max: Duration,
        memory: Duration,
        now: T,
    ) -> Option<Reading<T>> {
        let took = now - call.sent;
        let times = Delay {
            // Shorter calls share the lane, and must not wait for as long as a long one may take.
            queued: took.saturating_sub((call.transfer / 2).min(self.timeout / 2)),
            late: took.saturating_sub(call.transfer),
        };
        let is_new = !self.peers.contains_key(&call.peer);
        let peer = self.peers.entry(call.peer).or_insert_with(|| Peer {
            round_trip: times.late.min(round_trip_max),
            closed: now,
            last: times,
            least: None,
        });
        let least = peer.least.map_or(times, |least| Delay {
            queued: least.queued.min(times.queued),
            late: least.late.min(times.late),
        });
        peer.round_trip = peer.round_trip.min(least.late);
        if !is_new && now - peer.closed < INTERVAL {
            peer.least = Some(least);
            return None;
        }
        let own = Delay {
            queued: least.queued.saturating_sub(peer.round_trip),
            late: least.late.saturating_sub(peer.round_trip),
        };
        let latest = times.queued.saturating_sub(peer.round_trip);
        peer.round_trip += least
            .late
            .min(round_trip_max)
            .saturating_sub(peer.round_trip)
            / 16;
        peer.closed = now;
        peer.last = own;
        peer.least = None;
        self.peers
            .retain(|_, peer| now - peer.closed < FORGOTTEN_AFTER);
        let recent = self
            .peers
            .values()
            .filter(|peer| now - peer.closed <= memory + took);
        let mut recent: SmallVec<Delay, 8> = recent.map(|peer| peer.last).collect();
        recent.sort_unstable();
        Some(Reading {
            own,
            sent: call.sent,
            latest,
            median: (recent.len() > 1).then(|| recent[(recent.len() - 1) / 2]),
            worst: recent
                .iter()
                .map(|delay| delay.late)
                .max()
                .unwrap_or_default(),
        })
    }
}

/// Longer than a process waits for its processor, or a burst takes.
pub(super) const INTERVAL: Duration = Duration::from_millis(20);
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

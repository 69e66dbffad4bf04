//! The time of a node, and how far it trusts the clocks of others.

pub mod agreed_clock;
pub mod clock_verdict;
pub mod correction;
mod peer_clocks;
pub mod trust;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use tracing::{debug, warn};

use self::peer_clocks::PeerClocks;
use self::trust::{ClockTrust, JUMP_MS};
use quorate_core::model::{ClockDrift, Hlc, HlcTime, Millis, NodeTag, RecordRef, Stamp, Version};
use quorate_core::wire::Refusal;
use quorate_net::time_budget;

/// The hybrid clock of a node, and the rules for versions that are ahead of it.
#[derive(Debug)]
pub struct NodeClock {
    /// The hybrid logical clock, which gives writes their versions.
    pub hlc: Arc<Hlc>,
    /// Whether the wall clock counts.
    pub trust: ClockTrust,
    peer_clocks: PeerClocks,
    drift_refusals: AtomicU64,
    /// How often the clock was reset to the wall clock: resets started, and finished.
    clock_drops: AtomicU64,
    clock_drops_done: AtomicU64,
    /// The newest plausible clock reading of any other node. As far as this node knows, no other
    /// node has accepted a newer version.
    shared: AtomicU64,
    /// How far the clock is ahead of those of most peers, in milliseconds, while they refuse it.
    refused_ahead_ms: AtomicU64,
}

impl NodeClock {
    /// A clock that has seen no other node yet.
    #[must_use]
    pub fn new(hlc: Arc<Hlc>) -> Self {
        Self {
            hlc,
            trust: ClockTrust::default(),
            peer_clocks: PeerClocks::default(),
            drift_refusals: AtomicU64::new(0),
            clock_drops: AtomicU64::new(0),
            clock_drops_done: AtomicU64::new(0),
            shared: AtomicU64::new(0),
            refused_ahead_ms: AtomicU64::new(0),
        }
    }

    /// A time for a new version.
    #[inline]
    pub fn tick(&self, wall: Millis) -> HlcTime {
        self.hlc.tick(self.trust.trusted(wall))
    }

    /// Moves this node's clock past another node's, unless that is too far ahead.
    pub fn note(&self, seen: HlcTime, wall: Millis) {
        self.trust.on_reading(seen.millis(), wall);
        if let Err(drift) = self.hlc.observe(seen, wall) {
            // Counted and logged when that node tries to write.
            debug!(%drift, "ignored another node's clock");
            // This node's wall clock may have been corrected since the other node followed it, so
            // compare with the hybrid clock too.
            if self.hlc.check(seen, self.read(wall).millis()).is_err() {
                return;
            }
        }
        if seen.0 > self.shared.load(Ordering::Acquire) {
            self.shared.fetch_max(seen.0, Ordering::AcqRel);
        }
    }

    /// Like [`Self::note`], for a caller that may be outside the epoch. Such a caller holds no copies, so its reading does not
    /// prevent a reset: a member and its sidecar share a wrong clock, and would wait for each other.
    pub fn note_of(&self, is_in_epoch: bool, seen: HlcTime, wall: Millis) {
        if is_in_epoch {
            self.note(seen, wall);
        } else {
            self.trust.on_reading(seen.millis(), wall);
            _ = self.hlc.observe(seen, wall);
        }
    }

    /// Whether a reply with this clock reading must wait for a retry: this node could not follow the reading, and may be the one
    /// whose clock is wrong.
    pub(crate) fn is_in_doubt(&self, seen: HlcTime) -> bool {
        self.trust.has_jumped() && !self.hlc.has_passed(seen)
    }

    /// The time by which a home refuses a record whose expiry was computed from the time of its version, if that is so long ago
    /// that the value would expire noticeably early.
    pub(crate) fn outdates(&self, record: RecordRef<'_>, wall: Millis) -> Option<HlcTime> {
        let now = self.read(wall);
        let written = record.version.hlc.millis();
        let ttl_ms = record
            .expiry
            .at
            .map_or_default(|at| at.0.saturating_sub(written.0));
        let allowed = Duration::from_millis((ttl_ms / 100).clamp(JUMP_MS, LAG_MS_MAX));
        let limit = written.saturating_add(time_budget(allowed, record.value_bytes()));
        (now.millis() > limit && self.refused_ahead_ms().is_none()).then_some(now)
    }

    /// Allows a reset whatever others have read so far. Only for a proxy, which has no copies to lose by it.
    pub fn forget_followers(&self) {
        self.shared.store(0, Ordering::Release);
    }

    /// Notes the clock reading in a peer's reply.
    pub fn note_peer(&self, peer: NodeTag, clock: HlcTime, now: Instant) {
        self.peer_clocks.note(peer, clock, now);
    }

    /// Whether this replica may accept a version that this node itself created: only if at least one
    /// other node would accept it too, as far as their clocks are known. Otherwise the other homes
    /// would refuse it, while here it would replace acknowledged writes.
    #[must_use]
    pub fn may_keep(&self, version: Version, now: Instant) -> bool {
        let furthest = self.peer_clocks.furthest(now);
        furthest.is_none_or(|furthest| self.hlc.check(version.hlc, furthest).is_ok())
    }

    /// Whether a node whose clock reads `clock` would accept this version.
    #[must_use]
    pub fn is_acceptable(&self, version: Version, clock: HlcTime) -> bool {
        self.hlc.check(version.hlc, clock.millis()).is_ok()
    }

    /// How far this node's clock is ahead of most peers, if they refuse its writes. It must not
    /// coordinate requests then.
    #[must_use]
    pub fn refused_ahead_ms(&self) -> Option<u64> {
        let ahead_ms = self.refused_ahead_ms.load(Ordering::Relaxed);
        (ahead_ms > 0).then_some(ahead_ms)
    }

    /// Sets how far this node's clock is ahead of most peers, which refuse its writes; `None` if
    /// they accept them. Returns whether the state changed.
    pub fn set_refused(&self, ahead_ms: Option<u64>) -> bool {
        let ahead_ms = ahead_ms.map_or_default(|ms| ms.max(1));
        let before = self.refused_ahead_ms.swap(ahead_ms, Ordering::Relaxed);
        (before == 0) != (ahead_ms == 0)
    }

    /// The writer ID in versions of plain writes, derived from the ID of this start. It changes
    /// when the clock is reset, so that no version is used twice.
    #[must_use]
    pub fn writer(&self, writer: NodeTag) -> NodeTag {
        writer_after(writer, self.clock_drops.load(Ordering::Acquire)).of_plain_writes()
    }

    /// How often the clock was reset. Times from before a reset must not be used after it. Read this counter
    /// before the clock, so that the time read is from after the resets that it counts.
    #[must_use]
    pub(crate) fn resets(&self) -> u64 {
        self.clock_drops_done.load(Ordering::Acquire)
    }

    /// How far ahead of its clock a replica accepts writes, in milliseconds.
    #[must_use]
    pub fn drift_max_ms(&self) -> i64 {
        i64::try_from(self.hlc.drift_max().as_millis()).unwrap_or(i64::MAX)
    }

    /// Whether the clock is further ahead of the wall clock than peers accept, and by how much.
    #[must_use]
    pub fn ahead(&self, wall: Millis) -> Option<ClockDrift> {
        self.hlc.check(self.read(wall), wall).err()
    }

    /// Writes refused because their clock was too far ahead.
    #[must_use]
    pub fn drift_refusals(&self) -> u64 {
        self.drift_refusals.load(Ordering::Relaxed)
    }

    /// This node's reading of the cluster's clock. It decides what has expired, so that an expired
    /// value does not reappear because another node's wall clock is behind.
    #[must_use]
    pub fn read(&self, wall: Millis) -> HlcTime {
        self.hlc.read(self.trust.trusted(wall))
    }

    /// Moves this node's clock past a version, unless that is too far ahead.
    pub fn admit(&self, stamp: Stamp, now: Millis) -> Result<(), Refusal> {
        self.hlc
            .observe(stamp.newest().hlc, now)
            .map_err(|drift| self.refuse(stamp, drift))
    }

    fn refuse(&self, stamp: Stamp, drift: ClockDrift) -> Refusal {
        let refused = self.drift_refusals.fetch_add(1, Ordering::Relaxed) + 1;
        // 1, 2, 4, 8, ...: a broken clock must not flood the log as well.
        if refused.is_power_of_two() {
            let writer = stamp.newest().node.0;
            warn!(%drift, writer = format_args!("{writer:x}"), refused, "refused a write; check the clocks (max_clock_drift)");
        }
        Refusal::ClockDrift
    }

    /// Sets the clock back to the wall clock, unless another node has followed it. `forget` gets the last version that may stay.
    pub(super) fn reset(&self, wall: Millis, forget: impl FnOnce(Version)) -> bool {
        let last = Version {
            hlc: HlcTime::from_millis(wall.saturating_add(self.hlc.drift_max())),
            node: NodeTag(u64::MAX),
        };
        if self.shared.load(Ordering::Acquire) > last.hlc.0 {
            return false;
        }
        // Change the writer ID first, so that the reset clock never creates a version under the old one.
        self.clock_drops.fetch_add(1, Ordering::AcqRel);
        self.hlc.drop_to(wall);
        forget(last);
        self.clock_drops_done.fetch_add(1, Ordering::AcqRel);
        true
    }
}

/// Even a long TTL is computed again if it would be shorter by more than this.
const LAG_MS_MAX: u64 = 1_000;
/// Odd, so that the writer IDs of one start do not repeat. (The golden ratio, in 64 bits.)
const WRITER_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// The ID of a writer after `drops` resets of its clock.
pub(super) const fn writer_after(writer: NodeTag, drops: u64) -> NodeTag {
    NodeTag(writer.0.wrapping_add(drops.wrapping_mul(WRITER_STEP)))
}

//! Evaluates the clocks of the peers: whether they refuse what this node writes. Pure.

/// How far a peer's clocks are ahead of this machine's, in milliseconds; negative when behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockOffset {
    /// The offset of the peer's machine clock.
    pub ahead_ms: i64,
    /// The offset of the peer's agreed clock. The peer accepts writes that are not too far ahead of that clock.
    pub agreed_ahead_ms: i64,
    /// The offset of the peer's hybrid clock, which is at least as new as everything that the peer has accepted.
    pub hybrid_ahead_ms: i64,
    /// The measurement error, in either direction.
    pub error_ms: i64,
}

/// The result of comparing this node's clock with those of its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verdict {
    /// How many peers would refuse what this node writes.
    pub refusing: usize,
    /// How many members the ring has, this node included.
    pub members: usize,
}

impl Verdict {
    /// `own_ahead_ms`: how far the versions that this node creates are ahead of this machine's clock, before
    /// any new correction.
    pub fn of(
        offsets: impl Iterator<Item = ClockOffset>,
        own_ahead_ms: i64,
        drift_max_ms: i64,
        members: usize,
    ) -> Self {
        let refuses = |offset: &ClockOffset| offset.refuses(own_ahead_ms, drift_max_ms);
        Self {
            refusing: offsets.filter(refuses).count(),
            members,
        }
    }

    /// Whether most members of the ring would refuse what this node writes. Members that are down count as
    /// not refusing. In a ring of two, the other node decides.
    #[must_use]
    pub const fn is_refused(&self) -> bool {
        is_most(self.refusing, self.members)
    }
}

impl ClockOffset {
    /// Whether the peer would refuse a version that is `ahead_ms` ahead of this machine's clock. The limit is
    /// relative to the peer's agreed clock, not to its machine's clock. If its hybrid clock is already past
    /// that limit because of other nodes, it accepts versions of this node as well.
    const fn refuses(&self, ahead_ms: i64, drift_max_ms: i64) -> bool {
        let limit_ms = self.agreed_ahead_ms.saturating_add(drift_max_ms);
        let is_past_limit = self.hybrid_ahead_ms > limit_ms;
        let followed_ms = self.hybrid_ahead_ms.saturating_add(drift_max_ms);
        ahead_ms > limit_ms && !(is_past_limit && ahead_ms <= followed_ms)
    }
}

/// Whether this number of peers is a majority of the ring. In a ring of two, the other node is enough.
pub const fn is_most(peers: usize, members: usize) -> bool {
    match members {
        0..=2 => peers > 0,
        3.. => peers > members / 2,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(ahead: &[i64], own: i64, members: usize) -> Verdict {
        let offsets = ahead.iter().map(|&ahead_ms| offset(ahead_ms, ahead_ms));
        Verdict::of(offsets, own, 10_000, members)
    }

    fn offset(agreed_ahead_ms: i64, hybrid_ahead_ms: i64) -> ClockOffset {
        ClockOffset {
            ahead_ms: agreed_ahead_ms,
            agreed_ahead_ms,
            hybrid_ahead_ms,
            error_ms: 1,
        }
    }

    #[test]
    fn one_peer_does_not_silence_a_node_where_others_are_down() {
        assert!(!verdict(&[-60_000], 0, 3).is_refused());
        assert!(verdict(&[-60_000, -60_000], 0, 3).is_refused());
        assert!(!verdict(&[-60_000, -60_000], 0, 5).is_refused());
        assert!(verdict(&[-60_000, -60_000, -60_000, 0], 0, 5).is_refused());
        // A peer uses its agreed clock, not its machine's clock.
        let machine_is_behind = ClockOffset {
            ahead_ms: -60_000,
            ..offset(0, 0)
        };
        let of_two = Verdict::of([machine_is_behind].into_iter(), 0, 10_000, 2);
        assert_eq!((of_two.refusing, of_two.is_refused()), (0, false));
    }

    #[test]
    fn peers_that_were_wrong_as_well_refuse_nothing() {
        let verdict = |hybrid| {
            let peers = [offset(0, hybrid), offset(3, hybrid)];
            Verdict::of(peers.into_iter(), 60_000, 10_000, 3)
        };
        assert!(verdict(0).is_refused());
        assert!(verdict(9_000).is_refused());
        assert!(!verdict(59_000).is_refused());
        assert!(verdict(11_000).is_refused(), "it followed another node");
    }

    #[test]
    fn a_clock_is_refused_by_those_whose_limit_it_breaks() {
        assert!(!verdict(&[], 0, 1).is_refused());
        assert!(verdict(&[-10_001], 0, 2).is_refused());
        assert!(!verdict(&[-10_000], 0, 2).is_refused());
        assert!(!verdict(&[60_000], 0, 2).is_refused());
        // The machine's clock is right again, but the versions that the node creates are not.
        assert!(verdict(&[0, 5], 3_600_000, 3).is_refused());
    }
}

//! Decides what a node's agreed clock should show, from the clocks of its peers. Pure.
//!
//! docs/design/clocks.md has the argument.

use super::clock_verdict::ClockOffset;

/// What a node knows of the clocks of its ring. All offsets are from its machine's clock, in milliseconds.
#[derive(Debug, Clone, Copy)]
pub struct KnownClocks<'a> {
    /// The clocks of the members that have replied.
    pub peers: &'a [ClockOffset],
    /// No further member is about to reply.
    pub is_complete: bool,
    /// The offset of the node's agreed clock; `None`: it has not agreed on a time yet.
    pub agreed_ms: Option<i64>,
    /// How far the node has so far taken the ring's time to be ahead of civil time.
    pub lead_ms: i64,
    /// Whether the node is a member, whose machine's clock counts.
    pub is_member: bool,
    /// Whether the node is the whole ring.
    pub is_alone: bool,
    /// How many members the ring has.
    pub members: usize,
    /// `max_clock_drift`
    pub drift_max_ms: i64,
}

/// The least and the greatest offset that a clock may have, given the error of its reading.
type Bounds = (i64, i64);

/// What an agreed clock should show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Correction {
    /// The offset from the machine's clock, in milliseconds.
    pub offset_ms: i64,
    /// How much of that offset is the ring's lead over civil time.
    pub lead_ms: i64,
}

impl KnownClocks<'_> {
    /// What the agreed clock should show. `None`: too little is known.
    #[must_use]
    pub fn correction(&self) -> Option<Correction> {
        let Some(agreed_ms) = self.agreed_ms else {
            let offset_ms = self.first_ms()?;
            let lead_ms = self.next_lead_ms(offset_ms.saturating_sub(self.civil_ms(offset_ms)));
            return Some(Correction { offset_ms, lead_ms });
        };
        let civil_ms = self.civil_ms(agreed_ms);
        let mut running = self.running();
        if !self.is_member {
            let offset_ms = (!running.is_empty()).then(|| between_middle(&running, agreed_ms))?;
            let lead_ms = self.next_lead_ms(offset_ms.saturating_sub(civil_ms));
            return Some(Correction { offset_ms, lead_ms });
        }
        if !self.is_alone && !self.is_most(self.peers.len() + 1) {
            return None;
        }
        // The ring's time is that of most members. It follows their machines, but not far backwards.
        running.push((agreed_ms, agreed_ms));
        let ring_ms = if self.is_most(running.len()) {
            let ring_ms = between_middle(&running, civil_ms.saturating_add(self.lead_ms));
            // Half of the members may have rounded the lead up. All hybrid clocks follow those anyway.
            let (upper_ms, _) = ranked(&running, running.len() / 2);
            let is_tie = self.lead_ms > 0 && (ring_ms..ring_ms + LEAD_MIN_MS).contains(&upper_ms);
            if is_tie { upper_ms } else { ring_ms }
        } else {
            agreed_ms
        };
        let lead_ms = self.next_lead_ms(ring_ms.saturating_sub(civil_ms));
        Some(Correction {
            offset_ms: civil_ms.saturating_add(lead_ms),
            lead_ms,
        })
    }

    fn is_most(&self, clocks: usize) -> bool {
        clocks > (self.members / 2).max(1)
    }

    /// The offset of civil time, for a node whose agreed clock has this offset.
    fn civil_ms(&self, agreed_ms: i64) -> i64 {
        let machines = self.machines();
        let believed_ms = agreed_ms.saturating_sub(self.lead_ms);
        if machines.is_empty() {
            return believed_ms;
        }
        between_middle(&machines, believed_ms)
    }

    /// The lead of a ring that is so far ahead of civil time. It is whole seconds, so that all nodes get the same.
    fn next_lead_ms(&self, ahead_ms: i64) -> i64 {
        if (-500..1_000 - ROUNDED_UP_MS).contains(&ahead_ms.saturating_sub(self.lead_ms)) {
            return self.lead_ms;
        }
        let whole_ms = ahead_ms.saturating_add(ROUNDED_UP_MS) / 1_000 * 1_000;
        if whole_ms < LEAD_MIN_MS { 0 } else { whole_ms }
    }

    /// A node that starts takes the time of the running members, whatever the machines' clocks show.
    fn first_ms(&self) -> Option<i64> {
        if self.is_alone {
            return Some(self.lead_ms);
        }
        let running = self.running();
        if let Some(theirs) = lower_median(&running) {
            let is_near = theirs.abs_diff(self.lead_ms) <= self.drift_max_ms.unsigned_abs();
            // If all machines agree, the difference is a lead that this node does not know of.
            let do_machines_agree = self
                .peers
                .iter()
                .all(|peer| peer.ahead_ms.abs() <= self.drift_max_ms);
            let outweighs_own = !self.is_member
                || running.len() > 1
                || do_machines_agree
                || (theirs < self.lead_ms && self.members > 2);
            if is_near || (self.is_complete && outweighs_own) {
                return Some(theirs);
            }
        }
        let machines = self.machines();
        let median = lower_median(&machines).filter(|_| self.is_member)?;
        // Either of two clocks may be wrong. A step to the later one could not be undone.
        let is_plausible = machines.len() > (self.members / 2).max(2);
        if !(is_plausible || (self.is_complete && machines.len() > 1)) {
            return None;
        }
        let civil_ms = if is_plausible || median.abs() <= self.drift_max_ms {
            median
        } else {
            0
        };
        Some(civil_ms.saturating_add(self.lead_ms))
    }

    /// The clocks of the members' machines, with this node's own if it is one.
    fn machines(&self) -> Vec<Bounds> {
        let peers = self.peers.iter();
        let peers = peers.map(|peer| bounds(peer.ahead_ms, peer.error_ms));
        peers.chain(self.is_member.then_some((0, 0))).collect()
    }

    /// The agreed clocks of the members that use them. Until a member does, its hybrid clock ignores its wall clock.
    fn running(&self) -> Vec<Bounds> {
        let is_running = |peer: &&ClockOffset| {
            peer.hybrid_ahead_ms >= peer.agreed_ahead_ms.saturating_sub(NEAR_MS)
        };
        let running = self.peers.iter().filter(is_running);
        running
            .map(|peer| bounds(peer.agreed_ahead_ms, peer.error_ms))
            .collect()
    }
}

const fn bounds(ahead_ms: i64, error_ms: i64) -> Bounds {
    (
        ahead_ms.saturating_sub(error_ms),
        ahead_ms.saturating_add(error_ms),
    )
}

fn lower_median(clocks: &[Bounds]) -> Option<i64> {
    let middle = clocks.len().checked_sub(1)? / 2;
    let (earliest, latest) = ranked(clocks, middle);
    Some(own_if_near(earliest, earliest, latest))
}

/// Moves an offset to where a minority of these clocks cannot have put it: to the median, or between the two in the middle.
/// It is moved only to a lower bound, so that a slow reply never sets a clock ahead.
fn between_middle(clocks: &[Bounds], offset_ms: i64) -> i64 {
    let (earliest, _) = ranked(clocks, (clocks.len() - 1) / 2);
    let (upper_middle, latest) = ranked(clocks, clocks.len() / 2);
    let moved = if offset_ms > latest {
        upper_middle
    } else {
        offset_ms.max(earliest)
    };
    own_if_near(moved, earliest, latest)
}

/// The bounds of the clock with this rank, the earliest first.
fn ranked(clocks: &[Bounds], rank: usize) -> Bounds {
    let (mut least, mut greatest): (Vec<i64>, Vec<i64>) = clocks.iter().copied().unzip();
    (
        *least.select_nth_unstable(rank).1,
        *greatest.select_nth_unstable(rank).1,
    )
}

/// A synchronised machine knows the time better than a round trip can measure it.
fn own_if_near(offset_ms: i64, earliest: i64, latest: i64) -> i64 {
    if offset_ms.abs() <= NEAR_MS && (earliest..=latest).contains(&0) {
        0
    } else {
        offset_ms
    }
}

/// Clocks that differ by no more than this show the same time, as far as a TTL is concerned.
const NEAR_MS: i64 = 50;
/// A smaller correction backwards is made by running slower.
const LEAD_MIN_MS: i64 = 2_000;
/// A lead that falls short of a whole second by no more than this counts as that second.
const ROUNDED_UP_MS: i64 = 100;

#[cfg(test)]
mod tests {
    use super::*;

    impl KnownClocks<'_> {
        fn correction_ms(&self) -> Option<i64> {
            self.correction().map(|correction| correction.offset_ms)
        }
    }

    /// A running peer whose machine has the agreed time.
    const fn running(ahead_ms: i64) -> ClockOffset {
        ClockOffset {
            ahead_ms,
            agreed_ahead_ms: ahead_ms,
            hybrid_ahead_ms: ahead_ms,
            error_ms: 2,
        }
    }

    const fn starting(ahead_ms: i64) -> ClockOffset {
        ClockOffset {
            hybrid_ahead_ms: i64::MIN,
            ..running(ahead_ms)
        }
    }

    const fn member(
        peers: &[ClockOffset],
        agreed_ms: Option<i64>,
        members: usize,
    ) -> KnownClocks<'_> {
        KnownClocks {
            peers,
            is_complete: true,
            agreed_ms,
            lead_ms: 0,
            is_member: true,
            is_alone: members == 1,
            members,
            drift_max_ms: 10_000,
        }
    }

    #[test]
    fn one_clock_of_three_moves_no_other() {
        for wrong in [-3_600_000, -400, 120, 9_000] {
            let peers = [running(wrong), running(1)];
            assert_eq!(member(&peers, Some(0), 3).correction_ms(), Some(0));
            // With one member down, the agreed time lies between the other two.
            assert_eq!(member(&peers[..1], Some(0), 3).correction_ms(), Some(0));
            let peers = [running(-wrong), running(-wrong)];
            let corrected = member(&peers, Some(0), 3).correction_ms();
            assert_eq!(corrected, Some(-wrong - 2));
        }
    }

    #[test]
    fn a_few_of_many_members_correct_nothing() {
        let peers = [running(-60_000), running(-60_000)];
        assert_eq!(member(&peers, Some(0), 7).correction_ms(), None);
        assert_eq!(member(&[], Some(0), 3).correction_ms(), None);
        assert_eq!(member(&[], Some(-5_000), 1).correction_ms(), Some(0));
    }

    #[test]
    fn a_ring_whose_machines_go_back_keeps_its_time() {
        let ahead = |agreed_ms| ClockOffset {
            ahead_ms: 0,
            ..running(agreed_ms)
        };
        let corrected = |peers: &[ClockOffset], agreed_ms, lead_ms, members| {
            let known = KnownClocks {
                lead_ms,
                ..member(peers, agreed_ms, members)
            };
            let Correction { offset_ms, lead_ms } = known.correction().unwrap();
            [offset_ms, lead_ms]
        };
        let kept = [600_000, 600_000];
        assert_eq!(corrected(&[], Some(600_400), 0, 1), kept);
        assert_eq!(corrected(&[ahead(599_990); 2], Some(599_990), 0, 3), kept);
        assert_eq!(corrected(&[], None, 600_000, 1), kept, "after a restart");
        assert_eq!(
            corrected(&[ahead(600_002)], None, 0, 2),
            kept,
            "a new member"
        );
        assert_eq!(
            corrected(&[ahead(570_000)], Some(600_000), 600_000, 3),
            kept,
            "a peer has stood still"
        );
        assert_eq!(
            corrected(&[ahead(600_000)], Some(570_000), 600_000, 3),
            kept,
            "this node has"
        );
        assert_eq!(
            corrected(&[ahead(600_000)], Some(599_000), 599_000, 2),
            kept,
            "it has rounded down"
        );
        assert_eq!(
            corrected(&[ahead(599_000)], Some(600_000), 600_000, 2),
            kept
        );
        // No other member has followed this one.
        assert_eq!(corrected(&[ahead(0); 2], Some(600_000), 0, 3), [0, 0]);
        assert_eq!(corrected(&[ahead(0)], Some(600_000), 0, 2), [0, 0]);
        // The machines go forwards again.
        assert_eq!(
            corrected(&[], Some(200_000), 600_000, 1),
            [200_000, 200_000]
        );
        assert_eq!(corrected(&[], Some(-200_000), 600_000, 1), [0, 0]);
        assert_eq!(corrected(&[], Some(1_500), 0, 1), [0, 0]);
    }

    #[test]
    fn a_slow_reply_sets_no_clock_ahead() {
        let slow = ClockOffset {
            error_ms: 400,
            ..running(-8_700)
        };
        assert_eq!(member(&[slow], None, 3).correction_ms(), Some(-9_100));
        assert_eq!(
            member(&[slow, slow], Some(0), 3).correction_ms(),
            Some(-9_100)
        );
    }

    #[test]
    fn a_starting_node_takes_the_time_of_the_running_ones() {
        let first_reply = |peer| {
            let peers = [peer];
            let mut known = member(&peers, None, 5);
            known.is_complete = false;
            known.correction_ms()
        };
        assert_eq!(first_reply(running(-9_000)), Some(-9_002));
        assert_eq!(first_reply(running(60_000)), None);
        assert_eq!(first_reply(starting(-9_000)), None);
        let peers = [running(60_000), running(60_000)];
        assert_eq!(member(&peers, None, 5).correction_ms(), Some(59_998));
        assert_eq!(member(&[], None, 3).correction_ms(), None);
    }

    #[test]
    fn two_starting_members_take_the_earlier_clock_within_the_limit() {
        for (theirs, taken) in [(-9_000, -9_002), (9_000, 0), (-60_000, 0), (60_000, 0)] {
            let peers = [starting(theirs)];
            assert_eq!(member(&peers, None, 2).correction_ms(), Some(taken));
        }
    }

    #[test]
    fn a_proxy_follows_running_members_only() {
        let proxy = |peers, agreed_ms| KnownClocks {
            is_member: false,
            ..member(peers, agreed_ms, 3)
        };
        let fresh = [starting(0), starting(0)];
        let far = [running(60_000)];
        assert_eq!(proxy(&fresh, None).correction_ms(), None);
        assert_eq!(proxy(&far, None).correction_ms(), Some(59_998));
        assert_eq!(proxy(&far, Some(0)).correction_ms(), Some(59_998));
    }
}

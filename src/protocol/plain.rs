//! The way of a read or a plain write that one round trip has not decided.
//!
//! ```text
//! sent once -- it meets another write --> update -- no majority votes --> through stand-ins
//!           -- no majority answers ------------------------------------>
//! ```
//!
//! `DEL`, `EXPIRE` and `PERSIST` skip the first step, because their replies depend on the value. An update that may be given
//! up has a time limit. What follows it gets a later version, so the update cannot undo that.

use std::time::Duration;

use super::presence::Presence;
use super::time_point::TimePoint;
use super::times::MAJORITY_CHECK;
use quorate_core::model::Version;
use quorate_core::wire::Refusal;

/// What came of sending a request once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirstTry {
    /// The request is a read, and a write in progress has prevented it.
    Prevented,
    /// The request is a write that was not sent.
    Skipped,
    /// The request is a write that some homes may hold with this version.
    Undecided(Version),
    /// Too many homes have failed for even an update to find a majority.
    NoMajority,
}

/// How an update has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateEnd {
    /// With a reply, or an error that nothing here can mend.
    Final,
    /// The homes answer, but the update's time was over. Their clocks may be ahead, or the key was busy.
    TooLate,
    /// The update may have been applied.
    Unknown,
    /// Too few homes have voted.
    NotApplied(Option<Refusal>),
}

/// What the driver has to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlainStep {
    /// After this pause, call [`PlainOp::begin_update`] and submit the request as an update.
    Update(Duration),
    /// Wait for the update, and call [`PlainOp::on_wake`] if it has not ended by [`PlainOp::wakes_at`].
    Wait,
    /// Move the clock past the limit of the update, if there was one, and let the newest version win.
    StandIns,
    /// Reply with what is known of the update.
    Reply,
}

/// One request.
#[derive(Debug, Clone, Copy)]
pub struct PlainOp<T> {
    first: FirstTry,
    begun: T,
    timeout: Duration,
    /// How long an update is tried at least. `None`: it is never given up.
    patience: Option<Duration>,
    /// `None`: the present update has no time limit.
    wakes_at: Option<T>,
}

impl<T: TimePoint> PlainOp<T> {
    /// A write that has begun at this time.
    pub const fn new(
        first: FirstTry,
        begun: T,
        timeout: Duration,
        patience: Option<Duration>,
    ) -> Self {
        Self {
            first,
            begun,
            timeout,
            patience,
            wakes_at: None,
        }
    }

    /// The first step. `presence` is `None` if all nodes are prompt.
    pub fn start(&self, presence: Option<Presence>) -> PlainStep {
        match self.first {
            FirstTry::NoMajority => PlainStep::StandIns,
            FirstTry::Skipped | FirstTry::Undecided(_)
                if presence.is_some_and(Presence::needs_stand_ins) =>
            {
                PlainStep::StandIns
            }
            _ => PlainStep::Update(Duration::ZERO),
        }
    }

    /// The version with which the write may have taken effect before.
    pub const fn tried(&self) -> Option<Version> {
        match self.first {
            FirstTry::Undecided(version) => Some(version),
            _ => None,
        }
    }

    /// Returns the time limit of an update that is submitted now.
    pub fn begin_update(&mut self, now: T) -> Option<Duration> {
        self.wakes_at = self.patience.map(|patience| now + patience);
        self.patience
    }

    /// When the driver must wake this request even without a reply.
    pub const fn wakes_at(&self) -> Option<T> {
        self.wakes_at
    }

    /// The update is past its limit, and has not ended.
    pub fn on_wake(&mut self, presence: Presence, now: T) -> PlainStep {
        let due = self.wakes_at.replace(now + MAJORITY_CHECK);
        let has_stalled = due.is_none_or(|due| now >= due + MAJORITY_CHECK);
        if has_stalled || presence.has_voters() {
            PlainStep::Wait
        } else if presence.has_sloppy_quorum() {
            PlainStep::StandIns
        } else if now >= self.begun + self.timeout {
            PlainStep::Reply
        } else {
            PlainStep::Wait
        }
    }

    /// The update has ended.
    pub fn on_end(
        &mut self,
        end: UpdateEnd,
        presence: impl FnOnce() -> Presence,
        now: T,
    ) -> PlainStep {
        let was_limited = self.wakes_at.take().is_some();
        // Otherwise a busy key or a fast clock could make every try too late.
        self.patience
            .take_if(|patience| now >= self.begun + *patience);
        let has_other_way = |refusal| {
            let presence = presence();
            (refusal == Some(Refusal::NoVote) || !presence.has_voters())
                && presence.has_sloppy_quorum()
        };
        match end {
            UpdateEnd::TooLate if was_limited => PlainStep::Update(Duration::ZERO),
            // The replies of reads and of `SET` do not depend on an earlier try.
            UpdateEnd::Unknown
                if self.first != FirstTry::Skipped && now < self.begun + self.timeout =>
            {
                PlainStep::Update(MAJORITY_CHECK)
            }
            UpdateEnd::NotApplied(refusal) if was_limited && has_other_way(refusal) => {
                PlainStep::StandIns
            }
            _ => PlainStep::Reply,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::PlainStep::{Reply, StandIns, Update, Wait};
    use super::*;
    use crate::Standing;

    const PATIENCE: Duration = Duration::from_millis(250);

    fn presence(homes: u8, stand_ins: u8) -> Presence {
        Presence::of(&[0, 1, 2], None, |home| Standing::of(home < homes, || true))
            .with_stand_ins(0..stand_ins)
    }

    fn submitted(first: FirstTry) -> (PlainOp<Duration>, Duration) {
        let now = Duration::ZERO;
        let mut op = PlainOp::new(first, now, 4 * PATIENCE, Some(PATIENCE));
        op.begin_update(now);
        (op, now + PATIENCE)
    }

    #[test]
    fn only_writes_skip_the_update() {
        let start = |first, homes| submitted(first).0.start(Some(presence(homes, 2)));
        assert_eq!(start(FirstTry::Skipped, 1), StandIns);
        assert_eq!(start(FirstTry::Skipped, 2), Update(Duration::ZERO));
        assert_eq!(start(FirstTry::Prevented, 1), Update(Duration::ZERO));
    }

    #[test]
    fn an_update_is_given_up_only_without_voters_and_not_after_a_stall() {
        for (homes, stand_ins, expected) in [(2, 2, Wait), (1, 0, Wait), (1, 1, StandIns)] {
            let (mut op, due) = submitted(FirstTry::Skipped);
            assert_eq!(op.on_wake(presence(homes, stand_ins), due), expected);
        }
        for (stand_ins, expected) in [(0, Reply), (1, StandIns)] {
            let (mut op, due) = submitted(FirstTry::Skipped);
            assert_eq!(op.on_wake(presence(1, stand_ins), due + 3 * PATIENCE), Wait);
            assert_eq!(
                op.on_wake(presence(1, stand_ins), op.wakes_at().unwrap()),
                expected
            );
        }
    }

    #[test]
    fn an_update_without_a_limit_never_goes_to_stand_ins() {
        let (mut op, due) = submitted(FirstTry::Skipped);
        assert_eq!(
            op.on_end(UpdateEnd::TooLate, || presence(3, 0), due),
            Update(Duration::ZERO)
        );
        assert_eq!(op.begin_update(due), None);
        assert_eq!(
            op.on_end(UpdateEnd::NotApplied(None), || presence(1, 2), due),
            Reply
        );
    }

    #[test]
    fn a_delete_that_may_have_been_applied_is_not_repeated() {
        for (first, expected) in [
            (FirstTry::Skipped, Reply),
            (FirstTry::Prevented, Update(MAJORITY_CHECK)),
        ] {
            let (mut op, due) = submitted(first);
            assert_eq!(
                op.on_end(UpdateEnd::Unknown, || presence(3, 0), due),
                expected
            );
        }
    }
}

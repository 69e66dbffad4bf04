//! The way of a read or a plain write that one round trip has not decided.
//!
//! ```text
//! sent once -- it meets another write --> update -- no majority votes --> through stand-ins, if it is sloppy
//!           -- no majority answers ------------------------------------>
//! ```
//!
//! `DEL`, `EXPIRE` and `PERSIST` skip the first step, because their replies depend on the value.

use std::time::Duration;

use super::presence::Presence;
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
    /// The request is a write that some homes may hold.
    Undecided {
        /// The version with which it was sent.
        version: Version,
        /// A majority may hold it, so a client may have read it.
        may_be_seen: bool,
    },
    /// The request is a sloppy write, and too many homes have failed for even an update to find a majority.
    NoMajority,
}

/// How an update has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateEnd {
    /// With a reply, or an error that nothing here can mend.
    Final,
    /// The update may have been applied.
    Unknown,
    /// Too few homes have voted.
    NotApplied(Option<Refusal>),
}

/// What the driver has to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlainStep {
    /// After this pause, submit the request as an update.
    Update(Duration),
    /// Let the newest version win, and stand-ins count.
    StandIns,
    /// Reply with what is known of the update.
    Reply,
}

impl FirstTry {
    /// The first step. `presence` is `None` unless the request is sloppy and some node is late.
    #[must_use]
    pub fn start(self, presence: Option<Presence>) -> PlainStep {
        match self {
            Self::NoMajority => PlainStep::StandIns,
            Self::Skipped | Self::Undecided { .. }
                if presence.is_some_and(Presence::needs_stand_ins) =>
            {
                PlainStep::StandIns
            }
            _ => PlainStep::Update(Duration::ZERO),
        }
    }

    /// The step after an update has failed. `presence` is `None` unless the request is sloppy.
    #[must_use]
    pub fn after(self, end: UpdateEnd, presence: Option<Presence>, has_time: bool) -> PlainStep {
        match end {
            // A write is never repeated: a client may have read it.
            UpdateEnd::Unknown if self == Self::Prevented && has_time => {
                PlainStep::Update(MAJORITY_CHECK)
            }
            UpdateEnd::NotApplied(Some(Refusal::NoVote)) if presence.is_some() => {
                PlainStep::StandIns
            }
            UpdateEnd::Unknown | UpdateEnd::NotApplied(_)
                if presence.is_some_and(Presence::needs_stand_ins) =>
            {
                PlainStep::StandIns
            }
            _ => PlainStep::Reply,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::PlainStep::{Reply, StandIns, Update};
    use super::*;
    use crate::Standing;

    fn presence(homes: u8) -> Presence {
        Presence::of(&[0, 1, 2], None, |home| Standing::of(home < homes, || true))
            .with_stand_ins(0..2)
    }

    #[test]
    fn only_sloppy_writes_skip_the_update() {
        assert_eq!(FirstTry::Skipped.start(Some(presence(1))), StandIns);
        assert_eq!(
            FirstTry::Skipped.start(Some(presence(2))),
            Update(Duration::ZERO)
        );
        assert_eq!(FirstTry::Skipped.start(None), Update(Duration::ZERO));
        assert_eq!(
            FirstTry::Prevented.start(Some(presence(1))),
            Update(Duration::ZERO)
        );
    }

    #[test]
    fn only_a_sloppy_request_without_voters_goes_on_through_stand_ins() {
        for end in [UpdateEnd::Unknown, UpdateEnd::NotApplied(None)] {
            let after = |presence| FirstTry::Skipped.after(end, presence, true);
            assert_eq!(
                [None, Some(presence(2)), Some(presence(1))].map(after),
                [Reply, Reply, StandIns]
            );
        }
    }

    #[test]
    fn only_a_read_is_repeated_after_an_unknown_result() {
        let set = FirstTry::Undecided {
            version: Version::default(),
            may_be_seen: false,
        };
        let after = |first: FirstTry| first.after(UpdateEnd::Unknown, None, true);
        assert_eq!(
            [set, FirstTry::Prevented].map(after),
            [Reply, Update(MAJORITY_CHECK)]
        );
    }
}

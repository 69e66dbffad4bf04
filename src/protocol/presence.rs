//! Who answers, votes or stands in for a partition, given what is known about each node.

use super::quorum::{QuorumNotMet, other_side_counts};
use crate::quorum::replica_count;
use quorate_core::model::majority;

/// What can be expected of a home.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// The home does not answer.
    Away,
    /// The home takes writes, but may have forgotten what it has promised or stored.
    Abstains,
    /// The home votes on updates.
    Votes,
}

impl Standing {
    /// The standing of a home. `votes` is asked only if it answers.
    pub fn of(answers: bool, votes: impl FnOnce() -> bool) -> Self {
        if !answers {
            Self::Away
        } else if votes() {
            Self::Votes
        } else {
            Self::Abstains
        }
    }
}

/// The nodes that are present for a partition. While its homes change, the side with fewer of them counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Presence {
    homes: u8,
    answering: u8,
    voting: u8,
    stand_ins: u8,
}

impl Presence {
    /// Counts the homes. `others` are those on the other side of a ring change.
    pub fn of<T: Copy>(
        homes: &[T],
        others: Option<&[T]>,
        standing: impl Fn(T) -> Standing,
    ) -> Self {
        let count = |least: Standing| {
            let on = |side: &[T]| {
                replica_count(side.iter().filter(|home| standing(**home) >= least).count())
            };
            let of_others =
                others.map(|others| other_side_counts(on(others), others.len(), homes.len()));
            on(homes).min(of_others.unwrap_or(u8::MAX))
        };
        Self {
            homes: replica_count(homes.len()),
            answering: count(Standing::Abstains),
            voting: count(Standing::Votes),
            stand_ins: 0,
        }
    }

    /// Adds one of these nodes for each home that is away.
    #[must_use]
    pub(crate) fn with_stand_ins(self, answering: impl Iterator) -> Self {
        let away = usize::from(self.homes - self.answering);
        Self {
            stand_ins: replica_count(answering.take(away).count()),
            ..self
        }
    }

    /// How many homes answer.
    #[must_use]
    pub const fn answering(self) -> u8 {
        self.answering
    }

    /// How many homes vote.
    #[must_use]
    pub const fn voting(self) -> u8 {
        self.voting
    }

    /// The quorum that an update has missed.
    #[must_use]
    pub fn shortfall(self) -> QuorumNotMet {
        QuorumNotMet {
            need: self.majority(),
            got: self.voting.min(self.majority() - 1),
            refusal: None,
        }
    }

    /// Whether updates can be decided.
    #[must_use]
    pub fn has_voters(self) -> bool {
        self.voting >= self.majority()
    }

    /// Whether updates fail until a home returns: too few vote, and the rest need that home for their sync.
    #[must_use]
    pub fn is_stalled(self) -> bool {
        self.answering < self.homes && self.voting < self.answering && !self.has_voters()
    }

    /// Whether there is a quorum only if stand-ins or syncing homes count.
    #[must_use]
    pub(crate) fn needs_stand_ins(self) -> bool {
        !self.has_voters() && self.answering + self.stand_ins >= self.majority()
    }

    /// Whether a home is away for which a stand-in can store a hint.
    #[must_use]
    pub const fn takes_hints(self) -> bool {
        self.stand_ins > 0
    }

    fn majority(self) -> u8 {
        replica_count(majority(self.homes.into()))
    }
}

#[cfg(test)]
mod tests {
    use std::convert::identity;

    use super::Standing::{Abstains, Away, Votes};
    use super::*;

    #[test]
    fn stand_ins_make_a_quorum_but_do_not_vote() {
        for (homes, stand_ins, expected) in [
            ([Votes, Votes, Votes], 2, "voters"),
            ([Votes, Votes, Away], 2, "voters hints"),
            ([Votes, Abstains, Away], 0, "stand-ins stalled"),
            ([Votes, Abstains, Abstains], 0, "stand-ins"),
            ([Votes, Away, Away], 1, "stand-ins hints"),
            ([Votes, Away, Away], 0, ""),
            ([Away, Away, Away], 1, "hints"),
        ] {
            let presence = Presence::of(&homes, None, identity).with_stand_ins(0..stand_ins);
            let found = [
                presence.has_voters().then_some("voters"),
                presence.needs_stand_ins().then_some("stand-ins"),
                presence.takes_hints().then_some("hints"),
                presence.is_stalled().then_some("stalled"),
            ];
            assert_eq!(
                Vec::from_iter(found.into_iter().flatten()).join(" "),
                expected,
                "{homes:?}"
            );
        }
    }

    #[test]
    fn both_sides_of_a_ring_change_need_voters() {
        let with = |others: &[Standing]| Presence::of(&[Votes; 3], Some(others), identity);
        assert!(with(&[Votes, Votes, Away]).has_voters());
        assert!(!with(&[Votes, Away, Away]).has_voters());
        assert!(with(&[Votes]).has_voters());
    }
}

//! Counting replies: which replicas count, and the error if too few replied.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use quorate_core::model::majority;
use quorate_core::wire::Refusal;

/// Too few replicas replied in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error, Serialize, Deserialize)]
#[error("{got} of {need} required replicas replied")]
pub struct QuorumNotMet {
    /// How many had to reply.
    pub need: u8,
    /// How many replied.
    pub got: u8,
    /// The reason that a replica gave for a refusal, if one refused.
    pub refusal: Option<Refusal>,
}

/// The replicas whose replies count in an operation, by number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Voters(u32);

impl Voters {
    /// All replicas.
    pub const EVERYONE: Self = Self(u32::MAX);

    /// No replica.
    pub const NOBODY: Self = Self(0);

    /// The replicas among the first `replicas` for which `is_voter` is true.
    #[must_use]
    pub fn those(replicas: usize, is_voter: impl Fn(usize) -> bool) -> Self {
        let numbers = (0..replicas).filter(|&number| is_voter(number));
        Self(numbers.fold(0, |voters, number| voters | Self::bit(number)))
    }

    /// Whether this replica's reply counts.
    #[must_use]
    pub const fn contains(self, replica: usize) -> bool {
        self.0 & Self::bit(replica) != 0
    }

    /// Returns the set with this replica added.
    #[must_use]
    pub(crate) const fn with(self, replica: usize) -> Self {
        Self(self.0 | Self::bit(replica))
    }

    /// All replicas that are not in this set.
    #[must_use]
    pub const fn others(self) -> Self {
        Self(!self.0)
    }

    const fn bit(replica: usize) -> u32 {
        replica_bit(replica)
    }
}

/// A bit for each replica. While the homes of a key change, there are up to 2 `REPLICAS_MAX` = 32 of them.
pub(super) const fn replica_bit(replica: usize) -> u32 {
    1 << (replica % 32)
}

/// The replicas whose replies count in an operation that changes a key.
///
/// While the homes of the key change, such an operation needs enough replies from each of two groups: the homes before
/// the change and those after it. So whichever of them a node knows, it finds what was acknowledged (the joint
/// consensus of Ongaro and Ousterhout, *Raft*, 2014).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JointVoters {
    /// The homes on the side of a change that reads ask as well; all voters if the homes do not change.
    pub homes: Voters,
    /// The homes on the other side of a change.
    pub others: Option<Voters>,
}

impl JointVoters {
    /// All replicas, in one group.
    pub const EVERYONE: Self = Self {
        homes: Voters::EVERYONE,
        others: None,
    };

    /// The number of replicas for which `is_so` is true, in the group that has fewer of them.
    #[must_use]
    pub(crate) fn count(self, replicas: usize, is_so: impl Fn(usize) -> bool) -> u8 {
        let of = |voters: Voters| {
            count(0..replicas, |number| {
                voters.contains(number) && is_so(number)
            })
        };
        let homes = of(self.homes);
        let size =
            |voters: Voters| usize::from(count(0..replicas, |number| voters.contains(number)));
        self.others.map_or(homes, |others| {
            homes.min(other_side_counts(
                of(others),
                size(others),
                size(self.homes),
            ))
        })
    }

    /// The size of the larger group.
    #[must_use]
    pub(crate) fn size(self, replicas: usize) -> usize {
        let of = |voters: Voters| {
            (0..replicas)
                .filter(|number| voters.contains(*number))
                .count()
        };
        self.others.map_or_default(of).max(of(self.homes))
    }
}

/// What `got` replies from the other side of a change count for, where quorums are sized for the side that reads ask. The two
/// differ in size only below n members. All of a smaller side are enough, and a larger one needs its own majority.
#[must_use]
pub(crate) fn other_side_counts(got: u8, others: usize, homes: usize) -> u8 {
    let all = replica_count(homes);
    if got > 0 && usize::from(got) == others {
        got.max(all)
    } else if usize::from(got) < majority(others) {
        got.min(all.saturating_sub(1))
    } else {
        got
    }
}

impl From<Voters> for JointVoters {
    fn from(homes: Voters) -> Self {
        Self {
            homes,
            others: None,
        }
    }
}

/// A node that replaces a home. It is a replica of the operation like the homes, numbered after them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StandIn {
    /// The home that the stand-in replaces.
    pub home: usize,
    /// The node's position among the stand-ins of the preference list.
    pub place: usize,
    /// Whether the stand-in's reply counts for the home. It does not if only replicas of the local zone count.
    pub counts: bool,
}

/// Replica states of one operation; three fit without an allocation.
pub(super) type Replicas<T> = smallvec::SmallVec<T, 3>;

/// A number of homes of one key, in the type of quorums.
#[inline]
#[must_use]
pub fn replica_count(count: usize) -> u8 {
    u8::try_from(count).expect("a key has at most 16 homes on each side of a change")
}

/// The number of replicas for which `is_so` is true.
pub(super) fn count<T>(replicas: impl IntoIterator<Item = T>, is_so: impl Fn(T) -> bool) -> u8 {
    let count = replicas
        .into_iter()
        .filter_map(|replica| is_so(replica).then_some(()))
        .count();
    // One stand-in after the other may be tried, and a ring can have hundreds.
    u8::try_from(count).unwrap_or(u8::MAX)
}

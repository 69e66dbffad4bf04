//! The plan of a read, the actions that its driver carries out, and the replies of replicas.

use crate::Voters;
use quorate_core::model::{Millis, Record, Summary, Version};

/// What a read returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Want {
    /// The value.
    Record,
    /// Whether the key exists, its expiry and its length, without sending the value over the network.
    Summary,
    /// The states of a mergeable value, which the driver keeps. Nothing is repaired.
    States {
        /// Whether a home must reply. An edit that only adds has its effect whatever the homes hold.
        needs_home: bool,
    },
}

/// Which replicas a read asks, and how many must reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadPlan {
    /// How many of `voters` must reply.
    pub need: u8,
    /// The replicas whose replies count. The others are not asked.
    pub voters: Voters,
    /// A replica that may have lost data never counts. Otherwise it counts if there are not enough
    /// others.
    pub strict: bool,
    /// Writes in progress are neither returned nor written back until a majority has reported them.
    pub is_ordered: bool,
    /// At first, only as many replicas are asked as are needed.
    pub frugal: bool,
    /// What the reply must contain.
    pub want: Want,
    /// The replica that is asked first, and for the whole record.
    pub first: usize,
    /// When stand-ins are asked too.
    pub stand_ins: StandIns,
    /// Homes for which other nodes hold hints.
    pub owed: Voters,
    /// When the read began: a replica need not hold what had expired by then.
    pub now: Millis,
    /// The homes on the other side of a change of the ring.
    pub others: OtherHomes,
}

/// While the homes of a key change: those on the side that reads do not ask.
///
/// A later read may ask that side. So `need` of these must hold what a read returns, or something newer, before it
/// replies. Most of them are usually homes on both sides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OtherHomes {
    /// Which replicas are homes on the other side.
    pub voters: Voters,
    /// How many homes are on the other side only. Their numbers follow those of the homes that are asked.
    pub more: usize,
}

impl OtherHomes {
    /// The homes do not change.
    pub const NONE: Self = Self {
        voters: Voters::NOBODY,
        more: 0,
    };
}

/// When stand-ins are asked instead of homes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StandIns {
    /// Never.
    Never,
    /// If there are not enough homes that are up and complete.
    WhereNeeded,
    /// For every home that fails: the stand-in has to store something for it.
    ForEachFailure,
}

/// What the driver has to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadAction {
    /// Ask this replica for its state, for the first time.
    Contact {
        /// The number of the replica.
        replica: usize,
    },
    /// Ask this replica for the whole record.
    Fetch {
        /// The number of the replica.
        replica: usize,
    },
    /// Write [`super::ReadOp::record`] to this replica, to repair it.
    Repair {
        /// The number of the replica.
        replica: usize,
    },
    /// Find the stand-ins of this home, and call [`super::ReadOp::on_stand_ins`] at once.
    StandIns {
        /// The home.
        home: usize,
    },
    /// [`super::ReadOp::outcome`] is available: reply to the caller.
    Finished,
}

/// The reply of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadReply {
    /// The replica's state of the key, without the value.
    pub held: Option<Summary>,
    /// The record itself, if it was requested.
    pub record: Option<Record>,
    /// The replica has held everything since it was last empty: if it does not hold a key, that key was not written to it.
    pub is_complete: bool,
    /// If the replica holds no record: the version up to which it has evicted records. It takes no older ones. The zero
    /// version if it has evicted nothing.
    pub floor: Version,
}

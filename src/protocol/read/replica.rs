//! What a read knows of each replica.

use super::super::quorum::StandIn;
use quorate_core::model::{Record, Stamp, Summary, Version};

#[derive(Debug, Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent of each other")]
pub(super) struct Replica {
    pub(super) state: State,
    pub(super) stand_in: Option<StandIn>,
    /// The replica has not replied for so long that others are asked instead.
    pub(super) is_late: bool,
    /// The replica has replied that it has lost no data. It may be owed hints.
    pub(super) is_synced: bool,
    /// The replica was complete and held nothing at some time during the read.
    pub(super) was_empty: bool,
    /// The replica is known to be down.
    pub(super) is_down: bool,
    /// The replica was asked for the whole record, and has not replied to that yet.
    pub(super) fetching: bool,
    /// The replica has not sent the record for so long that another one is asked for it.
    pub(super) is_fetch_late: bool,
    /// The stamp to which the replica is being repaired.
    pub(super) repairing: Option<Stamp>,
    /// The replica has not acknowledged the repair for so long that others are asked.
    pub(super) is_repair_late: bool,
    /// The version up to which the replica has evicted records.
    pub(super) floor: Version,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) enum State {
    /// Not asked yet.
    #[default]
    Idle,
    /// The replica is neither counted nor asked.
    Out,
    Waiting,
    Failed,
    Holds {
        held: Option<Summary>,
        is_complete: bool,
    },
}

impl Replica {
    /// Discards the replica's reply and waits for another. If the new reply is late, that is handled afresh, however late
    /// the first one was.
    pub(super) const fn ask_again(&mut self) {
        self.state = State::Waiting;
        self.is_late = false;
    }

    pub(super) const fn is_waiting(&self) -> bool {
        matches!(self.state, State::Waiting)
    }

    pub(super) const fn is_waited_for(&self) -> bool {
        self.is_waiting() && !self.is_late
    }

    pub(super) const fn is_fetched_from(&self) -> bool {
        self.fetching && !self.is_fetch_late
    }

    pub(super) const fn is_being_repaired(&self) -> bool {
        self.repairing.is_some() && !self.is_repair_late
    }

    pub(super) const fn has_replied(&self) -> bool {
        matches!(self.state, State::Holds { .. })
    }

    pub(super) const fn is_complete(&self) -> bool {
        matches!(
            self.state,
            State::Holds {
                is_complete: true,
                ..
            }
        )
    }

    pub(super) fn holds(&self, stamp: Option<Stamp>) -> bool {
        self.has_replied() && self.state.stamp() >= stamp
    }

    /// Whether there is nothing to repair. Replicas free an expired record at different times.
    pub(super) fn agrees(&self, newest: Option<Stamp>, is_over: bool) -> bool {
        self.holds(newest) || (is_over && self.has_replied() && self.held().is_none())
    }

    pub(super) const fn held(&self) -> Option<Summary> {
        self.state.held()
    }
}

impl State {
    pub(super) const fn held(&self) -> Option<Summary> {
        match self {
            Self::Holds { held, .. } => *held,
            Self::Idle | Self::Out | Self::Waiting | Self::Failed => None,
        }
    }

    pub(super) fn stamp(&self) -> Option<Stamp> {
        self.held().map(|summary| summary.stamp)
    }
}

/// The order of states: by stamp. For equal stamps, a value is newer than the tombstone that replaced
/// it on a node whose clock is ahead. Whether it has expired is decided by the reader's clock.
pub(crate) fn rank(summary: &Summary) -> (Stamp, bool) {
    (summary.stamp, summary.value_bytes.is_some())
}

/// Whether `held` is newer than `known` in the order of `rank`. Faster than comparing ranks if the stamps differ, as they
/// usually do.
pub(super) fn is_newer(held: &Summary, known: &Summary) -> bool {
    held.stamp > known.stamp || (held.stamp == known.stamp && rank(held) > rank(known))
}

pub(super) fn rank_of(record: &Record) -> (Stamp, bool) {
    (record.stamp(), record.is_value())
}

//! Which homes have reported which states during one read, if it asks them several times.

use super::replica::{rank, rank_of};
use crate::Voters;
use quorate_core::model::{Body, Record, Stamp, Summary, Version};

/// The states that were reported. There is at most one for each home and round.
#[derive(Debug, Default)]
pub(super) struct Reports {
    states: Vec<Reported>,
    /// The newest state that may have been acknowledged without a majority of the homes.
    pub(super) least: Stamp,
    /// How often the homes were asked again.
    rounds: u8,
    /// The last round in which a home reported a state for the first time.
    changed_in: u8,
}

/// One state of the key.
#[derive(Debug)]
pub(super) struct Reported {
    pub(super) held: Summary,
    /// The homes that have reported the state.
    pub(super) holders: Voters,
    /// The homes among `holders` that were complete.
    pub(super) complete: Voters,
    /// The record of this state, if a home has sent it and it is short.
    pub(super) record: Option<Record>,
}

impl Reports {
    /// A home has reported this state.
    pub(super) fn add(&mut self, home: usize, held: Summary, is_complete: bool) {
        let is_same = |state: &Reported| rank(&state.held) == rank(&held);
        let state = match self.states.iter().position(is_same) {
            Some(place) => &mut self.states[place],
            None => self.states.push_mut(Reported {
                held,
                holders: Voters::NOBODY,
                complete: Voters::NOBODY,
                record: None,
            }),
        };
        if !state.holders.contains(home) {
            state.holders = state.holders.with(home);
            self.changed_in = self.rounds;
        }
        if is_complete {
            state.complete = state.complete.with(home);
        }
    }

    /// Keeps the record of a state that was reported, if it is short or shares the memory of the store.
    pub(super) fn keep(&mut self, record: &Record) {
        let lacks_it =
            |state: &&mut Reported| state.record.is_none() && rank(&state.held) == rank_of(record);
        if (record.value_bytes() <= SHORT_BYTES_MAX || matches!(record.body, Body::Large(_)))
            && let Some(state) = self.states.iter_mut().find(lacks_it)
        {
            state.record = Some(record.clone());
        }
    }

    /// Everything written up to this version was flushed.
    pub(super) fn on_flush(&mut self, up_to: Version) {
        self.states.retain(|state| state.held.stamp.value > up_to);
    }

    /// Counts another round. Returns `false` if there have been enough, or if nobody seems to send results any more.
    pub(super) const fn next_round(&mut self) -> bool {
        self.rounds = self.rounds.saturating_add(1);
        self.rounds <= ROUNDS_MAX && self.rounds - self.changed_in <= UNCHANGED_ROUNDS_MAX
    }

    pub(super) fn states(&self) -> impl Iterator<Item = &Reported> {
        self.states.iter()
    }
}

/// About what fits into one packet.
pub(super) const SHORT_BYTES_MAX: usize = 1_024;
/// A read by an update takes about as many round trips, because it waits for other updates of the key.
pub(super) const ROUNDS_MAX: u8 = 5;
/// A result that is on its way may miss one round, but rarely two.
const UNCHANGED_ROUNDS_MAX: u8 = 2;

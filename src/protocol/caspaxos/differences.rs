//! The differences that a node has sent or accepted lately, for homes that have missed some of them.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Proposed;
use quorate_core::model::{Body, Kind, Stamp};
use quorate_core::wire::differences::Differences;

/// The latest differences of all keys, up to [`BYTES_MAX`] or a part of their value.
#[derive(Debug, Default)]
pub struct DifferenceLog {
    entries: VecDeque<Logged>,
    bytes: usize,
}

#[derive(Debug)]
struct Logged {
    key_hash: u64,
    from: Stamp,
    to: Stamp,
    /// Each with the kind of its result.
    steps: Vec<(Kind, Bytes)>,
    /// The size of the log at which this entry is dropped.
    log_bytes_max: usize,
}

impl Logged {
    fn bytes(&self) -> usize {
        let steps = self
            .steps
            .iter()
            .map(|step| size_of_val(step) + step.1.len());
        size_of::<Self>() + steps.sum::<usize>()
    }
}

impl DifferenceLog {
    /// Remembers how a proposed result differs from the state before it.
    pub fn add(&mut self, key_hash: u64, proposed: &Proposed) {
        let (Some((from, difference)), Body::Large(_)) = (&proposed.change, &proposed.record.body)
        else {
            return;
        };
        self.push(Logged {
            key_hash,
            from: *from,
            to: proposed.record.stamp(),
            steps: vec![(proposed.record.kind, difference.clone())],
            log_bytes_max: BYTES_MAX.max(proposed.record.value_bytes() / VALUE_PART),
        });
    }

    /// Remembers what this home has accepted. If their proposer fails, another home may lack just these.
    pub fn add_accepted(&mut self, key_hash: u64, differences: &Differences, to: Stamp) {
        self.push(Logged {
            key_hash,
            from: differences.base,
            to,
            steps: differences.steps.clone(),
            log_bytes_max: BYTES_MAX,
        });
    }

    fn push(&mut self, logged: Logged) {
        self.bytes += logged.bytes();
        self.entries.push_back(logged);
        while let Some(oldest) = self
            .entries
            .pop_front_if(|oldest| self.bytes > oldest.log_bytes_max)
        {
            self.bytes -= oldest.bytes();
        }
    }

    /// The differences that lead from one state of a key to another, each with the kind of its result. `None`: the second
    /// does not stem from the first, or some of them are forgotten.
    pub fn between(&self, key_hash: u64, from: Stamp, mut to: Stamp) -> Option<Vec<(Kind, Bytes)>> {
        let mut chain = Vec::new();
        let mut earlier = self.entries.iter().rev();
        while to > from {
            let logged = earlier.find(|logged| logged.key_hash == key_hash && logged.to == to)?;
            chain.extend(logged.steps.iter().rev().cloned());
            to = logged.from;
        }
        chain.reverse();
        (to == from).then_some(chain)
    }
}

/// Several thousand short changes: those of a busy key while a copy of it travels.
const BYTES_MAX: usize = 1024 * 1024;
/// The copy of a longer value travels for longer.
const VALUE_PART: usize = 4;

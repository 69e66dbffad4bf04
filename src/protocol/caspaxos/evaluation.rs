//! Applies updates to the state of a key.

use std::sync::Arc;

use super::lineage::Verdict;
use super::{Promise, Proposed, Updated, Updates};
use crate::command::{Change, Context, Limit, State};
use crate::model::{Body, Database, Flushes, Kind, Millis, Record, Version};
use crate::wire::{RESPONSE_VALUES_BYTES_MAX, Refusal};

/// Updates, and the state to apply them to. It needs nothing else, so that slow work can be moved to a thread
/// where it does not delay other requests.
#[derive(Debug)]
pub struct Evaluation {
    pub(super) of: Arc<Vec<Updates>>,
    pub(super) on: Promise,
    pub(super) ballot: Version,
    pub(super) now: Millis,
    pub(super) database: Database,
    pub(super) value_bytes_max: usize,
    pub(super) has_proposed: bool,
    pub(super) flushes: Flushes,
}

/// The result of an [`Evaluation`].
#[derive(Debug)]
pub struct Evaluated {
    pub(super) ballot: Version,
    pub(super) proposed: Proposed,
    pub(super) outcomes: Vec<Updated>,
    /// A majority has to accept it: the state has changed, or the replies must be recorded.
    pub(super) is_news: bool,
    /// See [`Evaluated::growth`].
    pub(super) growth: usize,
}

impl Evaluated {
    /// By how many bytes the new value is longer than the old one. At least 1 if there was none; 0 for the end of a
    /// transaction, which is applied even if there is no memory left: the key would stay locked.
    #[must_use]
    pub const fn growth(&self) -> usize {
        self.growth
    }
}

impl Evaluation {
    /// Whether it may take longer than a millisecond: then it must not run where it delays requests.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        let changes = || self.of.iter().flat_map(|updates| &updates.changes);
        let held = match &self.on.record {
            Some(record)
                if matches!(record.body, Body::Large(_)) && changes().all(Change::is_local) =>
            {
                0
            }
            Some(record) => record.kind.work_bytes(record.value_bytes()),
            None => 0,
        };
        let is_timed = |record: &Record| record.kind == Kind::TimedHash;
        if self.on.record.as_ref().is_some_and(is_timed) && held > TIMED_WORK_BYTES {
            // Even to read it.
            return true;
        }
        // What one of them writes, the others read.
        let found = changes().fold(held, |found, change| found.saturating_add(change.bytes()));
        // Each command of a transaction may parse or copy the whole value.
        let count = changes().map(Change::count).sum();
        changes().any(|change| change.is_slow(found.saturating_mul(count)))
    }

    /// Applies the updates to the state, within one time limit for all of them. Changes for which no time is left
    /// are not started, and run with the next updates. The first change always runs.
    #[must_use]
    pub fn run(mut self, limit: &Limit) -> Evaluated {
        let record = self.on.record.as_ref();
        let mut lineage = std::mem::take(&mut self.on.lineage);
        let context = Context {
            now: self.now,
            database: self.database,
            value_bytes_max: self.value_bytes_max,
            seed: self.ballot.hlc.0 ^ self.ballot.node.0,
            limit,
        };
        let bytes_before = record.map_or(0, stored_bytes);
        let mut state = State::of(record, self.now);
        let (mut is_news, mut has_begun, mut room) = (false, false, REPLIES_BYTES_MAX);
        let outcomes =
            self.of
                .iter()
                .map(|updates| match lineage.verdict(updates.id, updates.begun) {
                    Verdict::Applied(replies) => Updated::Applied(replies),
                    Verdict::Lost(count) => Updated::Lost(count),
                    Verdict::Unknown if self.has_proposed => Updated::Unknown,
                    Verdict::Unknown => Updated::TooOld,
                    Verdict::NotApplied if room == 0 => self.not_begun(),
                    Verdict::NotApplied => {
                        state.set_changed(false);
                        let mut replies = Vec::with_capacity(updates.changes.len());
                        for change in &updates.changes {
                            if has_begun && limit.is_over() {
                                room = 0;
                                break;
                            }
                            let reply = change.make_after(&self.flushes, &mut state, context);
                            if limit.take_undone() && has_begun {
                                room = 0;
                                break;
                            }
                            has_begun = true;
                            // Never less than its bytes. The scripts of a batch share a limit for the memory of their replies.
                            room = room.saturating_sub(reply.memory());
                            replies.push(reply);
                            if room == 0 {
                                break;
                            }
                        }
                        if replies.is_empty() {
                            return self.not_begun();
                        }
                        if state.is_changed() || self.is_open(updates) {
                            lineage.add(updates.id, self.ballot.hlc, &replies);
                            is_news = true;
                        }
                        Updated::Applied(replies)
                    }
                });
        let outcomes = outcomes.collect();
        let proposed = Proposed {
            record: state.record(self.ballot),
            lineage,
            base: None,
            next: None,
            change: record
                .filter(|_| is_news)
                .and_then(|record| Some((record.stamp(), state.difference(record)?))),
        };
        Evaluated {
            growth: self.growth(bytes_before, stored_bytes(&proposed.record)),
            ballot: self.ballot,
            proposed,
            outcomes,
            is_news,
        }
    }

    /// See [`Evaluated::growth`].
    fn growth(&self, before: usize, after: usize) -> usize {
        let mut changes = self.of.iter().flat_map(|updates| &updates.changes);
        match changes.all(Change::ends_transaction) {
            true => 0,
            false => after.saturating_sub(before),
        }
    }

    /// The outcome of updates that were not started in this evaluation.
    const fn not_begun(&self) -> Updated {
        match self.has_proposed {
            // An earlier result that contains them may still be decided.
            true => Updated::Unknown,
            false => Updated::refused(Refusal::Busy),
        }
    }

    /// Whether another node, or an earlier result of this operation, may still apply the updates.
    fn is_open(&self, updates: &Updates) -> bool {
        let is_read = |change: &Change| matches!(change, Change::Read | Change::ReadAfter(_));
        (updates.is_open || self.has_proposed) && !updates.changes.iter().all(is_read)
    }
}

/// With more work than this, even reads of a hash with fields that expire take longer than a millisecond.
const TIMED_WORK_BYTES: usize = 512 * 1024;

/// One byte more than the value, so that an empty value is more than none.
fn stored_bytes(record: &Record) -> usize {
    record.value_bytes() + usize::from(record.is_value())
}

/// Once replies take this much memory, no further update is applied together with these. Then one more reply as
/// long as the longest value still fits into the frame.
pub(super) const REPLIES_BYTES_MAX: usize = RESPONSE_VALUES_BYTES_MAX;

//! Carries out the actions of the state machines.

use super::{Batch, Expected, Op, State, count};
use crate::coordinator::slot::Deferred;
use quorate_core::model::{Stamp, Version};
use quorate_core::wire::Refusal;
use quorate_net::LARGE_BYTES;
use quorate_protocol::{ReadAction, ReadOp, WriteAction};

impl State {
    /// Defers a read whose value does not fit, or is large and must be admitted first.
    pub(super) fn defer(&mut self, number: usize, deferred: Deferred) {
        let item = &mut self.items[number];
        if let Op::Read(op) = &mut item.operation {
            op.refuse(Refusal::Busy);
            item.deferred = Some(deferred);
            self.on_answered(number);
        }
    }

    /// Fails a request that is then repeated as an update.
    pub(super) fn leave_to_update(&mut self, number: usize) {
        if let Some(op) = self.items[number].read_mut() {
            op.refuse(Refusal::Busy);
            self.on_answered(number);
        }
    }
}

impl Batch {
    /// Why a value must not be fetched now; `None` if it may be.
    fn defers(&self, state: &State, item: usize, replica: usize) -> Option<Deferred> {
        let item = &state.items[item];
        let Op::Read(op) = &item.operation else {
            return None;
        };
        let bytes = item.newest_bytes();
        if op.outcome().is_some() {
            None
        } else if !self.takes_large && bytes >= LARGE_BYTES && !item.is_evaluated_by(replica) {
            // Even if only a repair needs it.
            Some(Deferred::Large { bytes })
        } else {
            (op.wants_record() && state.parts[item.part].room.is_full).then_some(Deferred::NoRoom)
        }
    }

    /// Whether a value is only fetched to repair replicas after the reply, and is large. Nothing limits how many there
    /// are, so the next read or anti-entropy must repair them.
    fn is_left_to_others(&self, state: &State, item: usize) -> bool {
        let item = &state.items[item];
        !self.takes_large
            && item.newest_bytes() >= LARGE_BYTES
            && matches!(&item.operation, Op::Read(op) if op.outcome().is_some())
    }

    pub(super) fn perform_read(
        &self,
        state: &mut State,
        item: usize,
        mut actions: Vec<ReadAction>,
    ) {
        for action in actions.drain(..) {
            match action {
                ReadAction::Contact { replica } => {
                    self.send_first(state, item, replica);
                }
                ReadAction::Fetch { replica } => match self.defers(state, item, replica) {
                    Some(deferred) => return state.defer(item, deferred),
                    None if self.is_left_to_others(state, item) => {}
                    None => self.send_read(state, item, replica, true),
                },
                ReadAction::StandIns { home } => self.replace_reader(state, item, home),
                ReadAction::Repair { replica } if self.avoids_repair(state, item, replica) => {}
                ReadAction::Repair { replica } => self.repair(state, item, replica),
                ReadAction::Finished => {
                    if let Some(op) = state.items[item].read() {
                        let is_evicted = op.is_evicted();
                        let is_ambiguous = op.is_ambiguous();
                        count(&self.shared.stats.floor_misses, usize::from(is_evicted));
                        state.items[item].is_contended |= is_ambiguous;
                    }
                    self.on_finished(state, item);
                }
            }
        }
        if actions.capacity() > 0 {
            state.spare_reads = actions;
        }
    }

    pub(super) fn perform_write(
        &self,
        state: &mut State,
        item: usize,
        mut actions: Vec<WriteAction>,
    ) {
        for action in actions.drain(..) {
            match action {
                WriteAction::Restamp { past, .. } if self.may_be_later(state, item, past) => {}
                WriteAction::Restamp { replica, past } => self.restamp(state, item, replica, past),
                WriteAction::StandIn { home } => self.replace_writer(state, item, home),
                WriteAction::Copy { home } => self.send_write(state, item, home),
                WriteAction::Finished => self.on_finished(state, item),
            }
        }
        if actions.capacity() > 0 {
            state.spare_writes = actions;
        }
    }

    /// Whether the version that supersedes a write may be from after the reply to that write: then it must
    /// stay. If a fast clock created it before, it is ahead of this node's wall clock. A write that was
    /// flushed after its reply is not retried either: a newer version would bring it back.
    fn may_be_later(&self, state: &State, item: usize, past: Version) -> bool {
        let item = &state.items[item];
        let Op::Write { op, .. } = &item.operation else {
            return false;
        };
        let is_flushed = || {
            let flushed = self.shared.node.flushes.of(&item.key);
            flushed.is_some_and(|up_to| op.version() <= up_to)
        };
        op.outcome().is_some() && (past.hlc.millis() <= self.now() || is_flushed())
    }

    /// Retries a superseded write with a newer version, at all homes.
    pub(super) fn restamp(&self, state: &mut State, item: usize, replica: usize, past: Version) {
        let stamped = self.stamp_past(past);
        let Op::Write { op, .. } = &mut state.items[item].operation else {
            return;
        };
        match stamped {
            Ok(version) => {
                count(&self.shared.stats.superseded_writes, 1);
                op.on_restamped(version);
                self.start_item(state, item);
            }
            Err(refusal) => {
                let version = op.version();
                let mut actions = Vec::new();
                op.on_failed(replica, version, Some(refusal), &mut actions);
                self.perform_write(state, item, actions);
            }
        }
    }

    /// Retries a superseded change of expiry with a newer version.
    pub(super) fn restamp_expiry(&self, state: &mut State, expected: Expected, by: Stamp) {
        let Expected { item, replica, .. } = expected;
        let homes = self.homes(state.items[item].partition).len();
        let stamped = self.stamp_past(by.newest());
        let Op::Expire(op) = &mut state.items[item].operation else {
            return;
        };
        if op.read.outcome().is_some() {
            return;
        }
        match stamped {
            Ok(version) if op.restamps_left > 0 => {
                count(&self.shared.stats.superseded_writes, 1);
                op.restamps_left -= 1;
                op.expiry.version = version;
                op.before = None;
                op.read = ReadOp::new(homes, op.plan);
                self.start_item(state, item);
            }
            stamped => {
                let mut actions = Vec::new();
                match stamped {
                    // It backs off as a write does, without waiting for a home that may be down.
                    Ok(_) => op.read.on_deadline(&mut actions),
                    Err(refusal) => op.read.on_failed(replica, Some(refusal), &mut actions),
                }
                self.perform_read(state, item, actions);
            }
        }
    }

    pub(super) fn stamp_past(&self, past: Version) -> Result<Version, Refusal> {
        let now = self.now();
        let clock = &self.shared.node.clock;
        clock
            .hlc
            .observe(past.hlc, now)
            .map_err(|_| Refusal::ClockDrift)?;
        Ok(Version {
            hlc: clock.tick(now),
            node: self.shared.node.clock.writer(self.shared.node.writer),
        })
    }
}

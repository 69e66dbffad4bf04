//! Asks homes for the ages of their answers, for reads that have to keep an order.

use std::time::Duration;

use serde_bytes::Bytes as ByteSlice;
use tokio::time::Instant;

use super::item::{Item, Mode};
use super::{Batch, Expected, Purpose, State};
use crate::coordinator::slot::ObservedRead;
use quorate_core::model::Millis;
use quorate_core::wire::{FrameError, OPERATIONS_MAX, call, pack_hashes};
use quorate_net::{LARGE_BYTES, Response};
use quorate_protocol::snapshot::{Age, Moment, Observation};

impl Batch {
    /// Adds a request for ages to the frames of the reads that have just started, and looks up those of this node's own answers.
    pub(super) fn ask_for_ages(&self, state: &mut State) {
        if state.items.iter().all(|item| item.ages.is_none()) {
            return;
        }
        self.look_up_own_ages(&mut state.items);
        // Without ages, each read is young. For 0.4.0; goes in 0.6.0.
        if !self.shared.node.versions.all_know(AGES_SINCE) {
            return;
        }
        let State { items, unsent, .. } = state;
        for frame in unsent.outbox.frames_mut() {
            let is_aged = |read: &Expected| {
                matches!(read.purpose, Purpose::Held) && items[read.item].ages.is_some()
            };
            let reads = Vec::from_iter(frame.expected.iter().copied().filter(is_aged));
            let has_room = !frame.kind.is_alone
                && frame.operations.bytes() < LARGE_BYTES
                && frame.operations.count() < OPERATIONS_MAX;
            if has_room && !reads.is_empty() {
                let hashes = Vec::from_iter(reads.iter().map(|read| items[read.item].hash));
                frame.operations.push(call::Ages {
                    hashes: ByteSlice::new(&pack_hashes(&hashes)),
                });
                frame.expected.push(Expected {
                    item: unsent.aged_reads.len(),
                    replica: 0,
                    purpose: Purpose::Ages,
                });
                unsent.aged_reads.push(reads);
            }
        }
    }

    fn look_up_own_ages(&self, items: &mut [Item]) {
        let Some(leases) = self.shared.node.leases() else {
            return;
        };
        let answered = items.iter().enumerate().filter_map(|(number, item)| {
            let own = self
                .homes_of(item)
                .iter()
                .position(|home| self.is_self(*home))?;
            (item.ages.is_some() && item.read()?.has_replied(own)).then_some((number, own))
        });
        let answered = Vec::from_iter(answered);
        let found = leases.ages_of(answered.iter().map(|(number, _)| items[*number].hash));
        let now = self.since_start(self.shared.node.env.clock.monotonic());
        for ((number, own), age) in answered.into_iter().zip(found) {
            if let Some(ages) = &mut items[number].ages {
                ages.on_age(own, Age(age), now);
            }
        }
    }

    /// Reads the answer to the request for ages with this number.
    pub(super) fn on_ages(
        &self,
        state: &mut State,
        number: usize,
        response: Option<&mut Response<'_>>,
    ) -> Result<(), FrameError> {
        let answer = response.map(Response::reply_to::<call::Ages<'_>>);
        let Some(Ok(call::KeyAges { ages })) = answer.transpose()? else {
            return Ok(());
        };
        let now = self.since_start(state.now.monotonic);
        for (read, age) in state.unsent.aged_reads[number].iter().zip(ages.iter()) {
            if let Some(ages) = &mut state.items[read.item].ages {
                ages.on_age(read.replica, Age(*age), now);
            }
        }
        Ok(())
    }

    /// Notes what a read that has succeeded shows about its time. Its expiry was judged at `now`.
    pub(super) fn observe_read(&self, item: &Item, read: &mut ObservedRead, now: Millis) {
        let Some((op, ages)) = item.read().zip(item.ages.as_ref()) else {
            return;
        };
        if self.mode == Mode::Unordered || op.was_sloppy() {
            read.latest = Observation::UNORDERED;
        } else if let Some(Ok(held)) = op.outcome() {
            let ended = held
                .and_then(|held| held.expires_at)
                .filter(|at| *at <= now);
            read.on_found(*held, ended.is_some());
            // An expiry changes the key, although no home does anything.
            let is_quiet = !op.has_disagreed()
                && ended.is_none_or(|at| at.saturating_add(2 * self.timeout) < now);
            let replied = (0..op.replicas()).filter(|replica| op.has_replied(*replica));
            if let Some(since) = ages.quiet_since(replied).filter(|_| is_quiet) {
                read.latest.from = Moment::after(since);
            }
        }
    }

    fn since_start(&self, now: Instant) -> Duration {
        self.shared.moments.since_start(now)
    }
}

/// The first wire version whose homes report ages.
const AGES_SINCE: u32 = 17;

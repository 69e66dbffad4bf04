//! Returns outcomes in the order of their requests, and reads values only as fast as they are taken.
//!
//! The caller decides how much memory is used. At most one window of requests is in progress, and
//! only as many of its values are held as fit into `room`. A read whose value does not fit is
//! repeated when its turn comes. Requests on one key keep their order: none is started before those
//! that it depends on have their outcomes, values included. To make room for a value that does not
//! fit, the caller can ask for its length first: [`Stream::next_beyond_room`].

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use smallvec::SmallVec;

use super::FailedWrite;
use super::order::{OrderRules, Reread, RingFacts, Schedule, repeat};
use super::request::{CommandPart, Outcome, Request};
use super::router::Router;
use super::routes::shared::SharedReads;
use super::slot::{Deferred, Next, Slot, Slots};
use super::{Action, Coordinator, RequestError};
use quorate_command::Update;
use quorate_core::model::{Kind, Millis};
use quorate_env::pin_in_place;
use quorate_net::LARGE_BYTES;
use quorate_protocol::Combination;
use quorate_protocol::snapshot::Observation;

/// Requests in progress.
pub struct Stream<'a> {
    requests: Requests<'a>,
    /// The requests that were taken from `requests`, in their order.
    slots: SmallVec<Slot, 1>,
    /// How many of `slots` have given their outcomes to the caller.
    taken: usize,
    /// `Some`: a write has failed, so later ones are refused.
    failed: Option<FailedWrite>,
    runner: StepRunner<'a>,
    /// Whether the requests cause keyspace events.
    has_events: bool,
    combines: bool,
    /// `Some`: requests on different keys keep their order. It returns which part of its command the request with each number is.
    parts: Option<&'a (dyn Fn(usize) -> CommandPart + Sync)>,
    /// How many requests were taken from `requests`.
    begun: usize,
}

/// The type of a stream's requests is erased, so that the path of a request is compiled once.
pub(super) type Requests<'a> = &'a mut (dyn Iterator<Item = Request> + Send + Sync + 'a);

/// Runs steps, and learns from them how many requests to start together.
struct StepRunner<'a> {
    /// From a room of [`LARGE_BYTES`] on, one value may always be held, however long.
    router: Router<'a>,
    /// How many requests may be started together.
    window: usize,
    window_max: usize,
    sloppy_writes: u64,
}

impl std::fmt::Debug for Stream<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stream").finish_non_exhaustive()
    }
}

impl<'a> Stream<'a> {
    pub(super) fn new(coordinator: &'a Coordinator, requests: Requests<'a>, room: usize) -> Self {
        Self {
            requests,
            slots: SmallVec::new(),
            taken: 0,
            failed: None,
            runner: StepRunner {
                router: Router {
                    coordinator,
                    room,
                    uses_leases: true,
                },
                window: WINDOW_MAX,
                window_max: WINDOW_MAX,
                sloppy_writes: 0,
            },
            has_events: true,
            combines: false,
            parts: None,
            begun: 0,
        }
    }

    /// Limits how many requests are in progress at once, to at most [`WINDOW_MAX`].
    pub fn set_window(&mut self, window_max: usize) {
        self.runner.window_max = window_max.clamp(1, WINDOW_MAX);
        self.runner.window = self.runner.window_max;
    }

    /// Marks the requests as reads that no client has sent: their misses are not keyspace events.
    pub const fn omit_events(&mut self) {
        self.has_events = false;
    }

    /// Makes all reads reach the homes.
    pub(super) const fn ignore_leases(&mut self) {
        self.runner.router.uses_leases = false;
    }

    /// Lets requests be combined. Then `Get` returns no value other than a string, and `Summary` no stamp.
    pub const fn allow_combining(&mut self) {
        self.combines = true;
    }

    /// Makes requests on different keys take effect in their order. `parts` says which part of its command the request with each
    /// number is. The reads of one command have no order: the caller checks their [observations](Self::observation).
    pub const fn keep_order(&mut self, parts: &'a (dyn Fn(usize) -> CommandPart + Sync)) {
        self.parts = Some(parts);
    }

    /// When the key of the read whose outcome was taken last had that state. The read must be one of several of its command.
    #[must_use]
    pub fn observation(&self) -> Observation {
        match self.slots[..self.taken].last() {
            // The whole command is in its transaction.
            Some(slot) if slot.combination == Combination::WithOtherKeys => Observation::UNORDERED,
            Some(slot) if let Some(read) = &slot.observed => read.latest,
            Some(slot)
                if !self
                    .runner
                    .router
                    .coordinator
                    .is_ordered_read(&slot.request) =>
            {
                Observation::UNORDERED
            }
            Some(_) | None => Observation::UNKNOWN,
        }
    }

    /// When the value expires that the read of the last [observation](Self::observation) has found.
    pub(super) fn expires_at(&self) -> Option<Millis> {
        self.slots[..self.taken]
            .last()?
            .observed
            .as_ref()?
            .expires_at
    }

    /// Repeats the reads that have run ahead, because the caller repeats an earlier one.
    pub fn repeat_reads(&mut self) {
        let ahead = self.slots[self.taken..].iter_mut();
        ahead
            .filter(|slot| slot.observed.is_some())
            .for_each(repeat);
    }

    /// The outcome of the next request, if it is there already.
    pub fn take_done(&mut self) -> Option<Outcome> {
        let slot = self
            .slots
            .get_mut(self.taken)
            .filter(|slot| slot.next == Next::Done)?;
        self.taken += 1;
        slot.outcome.take()
    }

    /// The maximum length of the value that the next request reads, if there is no room for it.
    /// [`Stream::next`] reads it nevertheless.
    pub async fn next_beyond_room(&mut self) -> Option<usize> {
        loop {
            match self.slots.get(self.taken).map(|slot| slot.next) {
                Some(Next::Done) => return None,
                Some(Next::Deferred(Deferred::Large { bytes }, _)) => return Some(bytes),
                Some(Next::Deferred(Deferred::NoRoom, _)) => {
                    return (self.runner.router.room < LARGE_BYTES).then_some(LARGE_BYTES);
                }
                Some(Next::Unplaced | Next::Take(_)) | None => self.advance()?.await,
            }
        }
    }

    /// The outcome of the next request; `None`: there are no more.
    pub async fn next(&mut self) -> Option<Outcome> {
        loop {
            if let Some(outcome) = self.take_done() {
                return Some(outcome);
            }
            self.advance()?.await;
        }
    }

    /// Skips the next requests. Those that have not been started are never run.
    pub fn skip(&mut self, count: usize) {
        let begun = count.min(self.slots.len() - self.taken);
        self.taken += begun;
        self.begun += self.requests.take(count - begun).count();
    }

    /// Refuses the writes of this stream, because an earlier one of their client has failed.
    pub const fn set_failed(&mut self, failed: Option<FailedWrite>) {
        self.failed = failed;
    }

    /// Why later writes are to be refused, if the stream keeps an order.
    #[must_use]
    pub const fn failed(&self) -> Option<FailedWrite> {
        self.failed
    }

    /// How many writes so far needed stand-ins for their quorum.
    #[must_use]
    pub const fn sloppy_writes(&self) -> u64 {
        self.runner.sloppy_writes
    }

    /// Runs the next request, together with as many later ones as possible. `None`: there is none.
    fn advance(&mut self) -> Option<BoxFuture<'_, ()>> {
        if matches!(
            self.slots.get(self.taken).map(|slot| slot.next),
            Some(Next::Deferred(..))
        ) {
            return Some(Box::pin(self.repeat_deferred()));
        }
        self.slots.drain(..std::mem::take(&mut self.taken));
        let coordinator = self.runner.router.coordinator;
        let wanted = self.runner.window.saturating_sub(self.slots.len());
        self.slots.extend(self.requests.take(wanted).map(|request| {
            self.begun += 1;
            Slot {
                part: self.parts.map_or_default(|part_of| part_of(self.begun - 1)),
                is_ordered_write: self.parts.is_some() && coordinator.is_ordered_write(&request),
                ..Slot::new(coordinator.node(), request)
            }
        }));
        if self.slots.is_empty() {
            return None;
        }
        Some(pin_in_place(|| self.run_schedule()))
    }

    /// Orders the first requests that have not run, and runs them.
    async fn run_schedule(&mut self) {
        let coordinator = self.runner.router.coordinator;
        if let Some(failed) = self.failed {
            let is_refused =
                |slot: &&mut Slot| slot.is_ordered_write && slot.next == Next::Unplaced;
            for slot in self.slots.iter_mut().filter(is_refused) {
                slot.fail(RequestError::AfterFailure(failed));
            }
            if self.slots[0].next == Next::Done {
                return;
            }
        }
        // Requests that were left out of a combination run before any later one begins.
        let is_left_out = !self.slots[0].may_combine;
        let unplaced = self
            .slots
            .iter_mut()
            .take_while(|slot| !matches!(slot.next, Next::Deferred(..)))
            .filter(|slot| slot.next != Next::Done);
        let mut slots: Slots<'_> = unplaced
            .take_while(|slot| slot.may_combine != is_left_out)
            .take(self.runner.window)
            .collect();
        let rules = OrderRules {
            keeps_order: self.parts.is_some(),
            combines: self.combines && !is_left_out,
        };
        let schedule = Schedule::of_first(&slots, rules, &RingFacts::of(coordinator));
        slots.truncate(schedule.count);
        for slot in &mut slots {
            slot.combination = schedule.combination;
            slot.steps = schedule.steps;
        }
        let has_events = self.has_events
            && schedule.combination == Combination::Single
            && slots[0].request.barrier().is_none()
            && coordinator.is_notifying();
        let is_observed = self.parts.is_some() && coordinator.observe_reads(&mut slots);
        self.runner
            .run(&mut slots, &schedule.rereads, is_observed, has_events)
            .await;
        self.failed = self.failed.or_else(|| FailedWrite::among(&slots));
    }

    /// Repeats deferred requests, as many as may fit now. A large one runs alone: a request that was admitted must not wait for
    /// another admission.
    async fn repeat_deferred(&mut self) {
        let mut again = Slots::new();
        let mut keys = BTreeSet::new();
        let placed = self.slots[self.taken..]
            .iter_mut()
            .take_while(|slot| slot.next != Next::Unplaced);
        for slot in placed {
            let Next::Deferred(why, route) = slot.next else {
                continue;
            };
            let large_bytes = match why {
                Deferred::Large { bytes } => Some(bytes),
                Deferred::NoRoom => None,
            };
            if again.len() >= self.runner.window
                || (large_bytes.is_some() && !again.is_empty())
                || !keys.insert(slot.hash)
            {
                break;
            }
            slot.next = route.map_or(Next::Unplaced, Next::Take);
            slot.large_bytes = large_bytes;
            again.push(slot);
            if large_bytes.is_some() {
                break;
            }
        }
        if let [slot] = &mut again[..]
            && slot.large_bytes > Some(self.runner.router.coordinator.node().value_bytes_max)
        {
            Box::pin(self.runner.avoid_fetch(slot, self.combines)).await;
        }
        // At least one value must be read.
        let room = self.runner.router.room;
        self.runner.router.room = room.max(LARGE_BYTES);
        let coordinator = self.runner.router.coordinator;
        let is_observed = self.parts.is_some() && coordinator.observe_reads(&mut again);
        let has_events = self.has_events && coordinator.is_notifying();
        self.runner
            .run(&mut again, &[], is_observed, has_events)
            .await;
        self.runner.router.room = room;
    }
}

impl StepRunner<'_> {
    /// Ends a read of a value that is longer than any string, if it does not need the value or has no memory for it.
    async fn avoid_fetch(&self, slot: &mut Slot, combines: bool) {
        let node = self.router.coordinator.node();
        let is_whole = match &slot.request.action {
            Action::Get if combines && slot.is_get => {
                let mut look = Slot::new(
                    node,
                    Request {
                        action: Action::Summary,
                        ..slot.request.clone()
                    },
                );
                self.router.run(&mut [&mut look]).await;
                if let Some(Outcome::Summary(Some(held))) = look.outcome
                    && held.kind != Kind::String
                {
                    return slot.fill(Outcome::WrongType);
                }
                true
            }
            Action::Get | Action::Dump => true,
            Action::Query(reads) => reads.iter().any(Update::reads_all),
            _ => false,
        };
        let bytes_max = node.fetched_bytes_max();
        if is_whole && slot.large_bytes > Some(bytes_max) {
            slot.fail(RequestError::TooLong(bytes_max));
        }
    }

    /// Runs the requests of a schedule. `is_observed`: some are reads that have to keep their order.
    async fn run(
        &mut self,
        slots: &mut [&mut Slot],
        rereads: &[Reread],
        is_observed: bool,
        has_events: bool,
    ) {
        let coordinator = self.router.coordinator;
        let mut sent = Vec::new();
        if has_events {
            sent.extend(
                slots
                    .iter_mut()
                    .map(|slot| coordinator.ask_for_events(&mut slot.request)),
            );
        }
        let shared = (!rereads.is_empty()).then(|| SharedReads::join(slots, rereads));
        self.run_step(slots).await;
        if let Some(shared) = shared {
            shared.fill(coordinator, slots);
        }
        if is_observed {
            coordinator.keep_read_order(slots);
        }
        // In the order of the requests.
        for (action, slot) in sent.into_iter().zip(slots) {
            if let Some(outcome) = &mut slot.outcome {
                coordinator.note_events(&slot.request.key, action, outcome);
            }
        }
    }

    async fn run_step(&mut self, slots: &mut [&mut Slot]) {
        self.router.run(slots).await;
        let mut unfit = 0;
        for slot in slots.iter_mut() {
            self.sloppy_writes += u64::from(std::mem::take(&mut slot.was_sloppy));
            slot.has_reached_homes = false;
            unfit += usize::from(matches!(slot.next, Next::Deferred(Deferred::NoRoom, _)));
        }
        // Each read whose value did not fit has cost a summary for nothing: next time start about as many as did fit.
        let window = if unfit == 0 {
            self.window
        } else {
            slots.len() - unfit
        };
        self.window = (2 * window).clamp(1, self.window_max);
    }
}

/// How many requests of one [`Stream`] are in progress at most. Each takes about a kilobyte of memory.
pub const WINDOW_MAX: usize = 1_024;

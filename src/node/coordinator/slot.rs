//! A request in progress, with the place for its outcome.

use smallvec::SmallVec;

use super::request::{CommandPart, Outcome, Request, RequestError};
use super::state_read::StateRead;
use crate::context::NodeContext;
use quorate_core::model::{Millis, Record, Stamp, Summary, Version};
use quorate_protocol::snapshot::{Fingerprint, Observation};
use quorate_protocol::{Combination, FirstTry, Route, WriteOp};

/// One request, from the moment at which it is taken until its outcome is. Routes change it in place.
#[expect(clippy::struct_excessive_bools, reason = "independent of each other")]
pub(super) struct Slot {
    pub(super) request: Request,
    /// The hash of the request's key.
    pub(super) hash: u64,
    pub(super) next: Next,
    /// The outcome. Until the request is [done](Next::Done), it is the failure of the previous route, if there was one.
    pub(super) outcome: Option<Outcome>,
    /// How the order of its pipeline has joined the request with others.
    pub(super) combination: Combination,
    /// `false`: the request was left out of a combination, or that has failed.
    pub(super) may_combine: bool,
    /// How many steps the requests of its group would take one after the other.
    pub(super) steps: u8,
    /// Whether the request is a write that stops the later ones of its pipeline if it fails.
    pub(super) is_ordered_write: bool,
    /// The length of the value, if that is known to be large. Then the request runs alone, and gets more time.
    pub(super) large_bytes: Option<usize>,
    /// Whether the request began as an [`Action::Get`](super::Action::Get). A query that needs the whole value becomes one too.
    pub(super) is_get: bool,
    /// What has come of sending the request to its homes once.
    pub(super) first_try: FirstTry,
    /// Whether the request is a write whose quorum has needed stand-ins.
    pub(super) was_sloppy: bool,
    /// Whether the request is a write that has found its key unknown, and then went on without the old value.
    pub(super) was_unknown: bool,
    /// Whether homes have seen the request, so that recalls of leases on its key may be open.
    pub(super) has_reached_homes: bool,
    /// Whether the request is a read that the final answer of one home may complete.
    pub(super) may_be_final: bool,
    /// The version of a plain write that has succeeded, and may have taken a lease.
    pub(super) written: Option<Version>,
    /// What the last attempt of a batch has left for the next one, if there is to be one.
    pub(super) earlier: Option<Box<Earlier>>,
    /// The states of a mergeable value, if the request reads those.
    pub(super) states: Option<Box<StateRead>>,
    pub(super) part: CommandPart,
    /// `Some`: the request is a read that has to keep an order with others.
    pub(super) observed: Option<ObservedRead>,
}

/// What a read that has to keep an order has found out about its time.
#[derive(Debug)]
pub(super) struct ObservedRead {
    pub(super) latest: Observation,
    /// That of the last try, if the read is repeated.
    pub(super) earlier: Observation,
    /// When the value that it has found expires.
    pub(super) expires_at: Option<Millis>,
}

impl ObservedRead {
    pub(super) fn on_found(&mut self, held: Option<Summary>, has_expired: bool) {
        self.latest.state = Some(Fingerprint::of(held, has_expired));
        self.expires_at = held.and_then(|held| held.expires_at);
    }
}

/// Requests that take a step together, in the order of their pipeline.
pub(super) type Slots<'a> = SmallVec<&'a mut Slot, 4>;

/// What is to become of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// The request waits for its place in the order of its pipeline.
    Unplaced,
    /// The request takes this route.
    Take(Route),
    /// The request is repeated when its outcome is asked for: on this route, or else on one that is chosen then.
    Deferred(Deferred, Option<Route>),
    /// The request has its outcome.
    Done,
}

/// Why a request is repeated later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Deferred {
    /// There was no room for the value.
    NoRoom,
    /// The value is large: the request must be admitted for it first, and gets more time.
    Large { bytes: usize },
}

/// What an attempt has left behind for the next one.
pub(super) enum Earlier {
    /// A read starts again.
    Nothing,
    /// A write that some homes may have taken.
    Write(Box<WriteOp>),
    /// A write that is decided, and keeps its version.
    Decided(Box<Record>),
    /// The expiry that a change of expiry has found.
    Expiry(Option<(Stamp, Option<Millis>)>),
}

impl Slot {
    pub(super) fn new(node: &NodeContext, request: Request) -> Self {
        Self {
            hash: node.hasher.hash(&request.key),
            is_get: matches!(request.action, super::Action::Get),
            request,
            next: Next::Unplaced,
            outcome: None,
            combination: Combination::Single,
            may_combine: true,
            steps: 1,
            is_ordered_write: false,
            large_bytes: None,
            first_try: FirstTry::Skipped,
            was_sloppy: false,
            was_unknown: false,
            has_reached_homes: false,
            may_be_final: false,
            written: None,
            earlier: None,
            states: None,
            part: CommandPart::Only,
            observed: None,
        }
    }

    /// Gives the request its outcome.
    pub(super) fn fill(&mut self, outcome: Outcome) {
        let is_unanswerable = self.was_unknown
            && matches!(self.request.action, super::Action::Delete)
            && !matches!(outcome, Outcome::Failed(_));
        self.outcome = Some(if is_unanswerable {
            Outcome::Failed(RequestError::DeletedUnknown)
        } else {
            outcome
        });
        self.next = Next::Done;
    }

    pub(super) fn fail(&mut self, error: impl Into<RequestError>) {
        self.fill(Outcome::Failed(error.into()));
    }

    pub(super) fn defer(&mut self, why: Deferred, route: Option<Route>) {
        self.outcome = None;
        self.combination = Combination::Single;
        self.next = Next::Deferred(why, route);
    }

    /// Makes a request that has had no effect wait for a new place in its pipeline, where it runs by itself.
    pub(super) fn leave_out(&mut self) {
        self.outcome = None;
        self.combination = Combination::Single;
        self.may_combine = false;
        self.next = Next::Unplaced;
    }

    /// The route that the request takes next.
    pub(super) const fn route(&self) -> Option<Route> {
        match self.next {
            Next::Take(route) => Some(route),
            Next::Unplaced | Next::Deferred(..) | Next::Done => None,
        }
    }

    /// The error of the request's last route, if that has failed.
    pub(super) const fn error(&self) -> Option<RequestError> {
        if let Some(Outcome::Failed(error)) = self.outcome {
            Some(error)
        } else {
            None
        }
    }
}

/// Borrows slots for a shorter time, so that the list can be narrowed.
pub(super) fn reborrow<'a>(slots: &'a mut [&mut Slot]) -> Slots<'a> {
    slots.iter_mut().map(|slot| &mut **slot).collect()
}

/// Fails requests for which nothing was done.
pub(super) fn refuse_all(slots: &mut [&mut Slot], error: RequestError) {
    for slot in slots {
        slot.fail(error);
    }
}

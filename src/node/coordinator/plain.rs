//! Reads and plain writes, in one order with the updates of their keys.
//!
//! [`PlainOp`](quorate_protocol::PlainOp) decides the way of each request. Here, those that take the same step take it together.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::as_update::AsUpdate;
use super::batch::Batch;
use super::batch::item::{Deferred, FollowUp, Mode, beyond_majority};
use super::copies::{COPIED_AT_ONCE, Copies};
use super::{Action, Inner, Outcome, Ran, Request, RequestError, change};
use crate::admission::{Admitted, of_plain};
use crate::consensus::proposer::batch::ALONE_BYTES;
use quorate_core::ring::View;
use quorate_protocol::FirstTry;

/// Runs requests that are not atomic updates.
pub(super) struct PlainRequests<'a>(pub(super) &'a Arc<Inner>);

impl PlainRequests<'_> {
    /// Reads of large values are deferred.
    pub(super) async fn run(&self, requests: Vec<Request>, room: usize, ran: &mut Ran) {
        // Writes would only collide with the updates of a contended key.
        let joins = requests.iter().all(|request| {
            matches!(request.action, Action::Set { .. })
                && request.action.bytes() < ALONE_BYTES
                && self.0.updater.is_contended(&request.key)
        });
        if joins || requests.iter().any(depends_on_value) {
            // Boxed: its state is larger than that of a batch.
            return Box::pin(self.run_with_updates(requests, joins, room, ran)).await;
        }
        let admitted = Batch::run(self.0, requests, Mode::Ordered, room, ran).await;
        if let Some(admitted) = admitted.filter(|_| !ran.prevented.is_empty()) {
            Box::pin(self.finish_as_updates(ran, admitted)).await;
        }
    }

    /// Runs requests among which there are deletes or changes of expiry, or which are `all` to be updates.
    async fn run_with_updates(
        &self,
        requests: Vec<Request>,
        all: bool,
        room: usize,
        ran: &mut Ran,
    ) {
        let mut bytes = 0;
        let (view, mut places, mut others) = (self.view(), Vec::new(), Vec::new());
        Copies(self.0).collect_hints(&view, &requests).await;
        for request in requests {
            let place = ran.outcomes.len();
            ran.outcomes.push(Outcome::Failed(RequestError::Overloaded));
            if (all || depends_on_value(&request))
                && beyond_majority(self.0, &view, &request).is_some()
            {
                bytes += request.action.bytes();
                ran.prevented
                    .push((place, FollowUp::Undecided(request, FirstTry::Skipped)));
            } else {
                places.push(place);
                others.push(request);
            }
        }
        let count = ran.prevented.len();
        if !others.is_empty() {
            Box::pin(self.run_at(&places, others, Mode::Ordered, room, ran)).await;
        }
        let admitted = self.0.node.admission.admit(of_plain(count, bytes)).await;
        let begun = self.0.node.env.clock.monotonic();
        if admitted.is_err() {
            ran.prevented.drain(..count);
        }
        let left = self.run_as_updates(ran, begun).await;
        // A batch has an admission of its own.
        drop(admitted);
        self.complete(left, ran).await;
    }

    /// Runs a batch whose outcomes belong at these places.
    async fn run_at(
        &self,
        places: &[usize],
        requests: Vec<Request>,
        mode: Mode,
        room: usize,
        ran: &mut Ran,
    ) {
        let mut part = Ran::new(requests.len());
        Batch::run(self.0, requests, mode, room, &mut part).await;
        ran.sloppy_writes += part.sloppy_writes;
        for (place, outcome) in places.iter().zip(part.outcomes) {
            ran.outcomes[*place] = outcome;
        }
        let deferred = part.deferred.into_iter();
        ran.deferred
            .extend(deferred.map(|(number, request, why)| (places[number], request, why)));
        ran.prevented
            .extend(part.prevented.into_iter().map(|(number, next)| match next {
                FollowUp::Replaced(after) => (
                    places[number],
                    FollowUp::Replaced(places[number + after] - places[number]),
                ),
                FollowUp::Undecided(..) | FollowUp::Copy(_) => (places[number], next),
            }));
    }

    /// Finishes the requests that a batch has left.
    pub(super) async fn finish_as_updates(&self, ran: &mut Ran, admitted: Admitted) {
        let left = self.run_as_updates(ran, admitted.at).await;
        // A batch has an admission of its own.
        drop(admitted);
        self.complete(left, ran).await;
    }

    async fn run_as_updates(&self, ran: &mut Ran, begun: Instant) -> Remainder {
        let view = self.view();
        let is_all_well = self.0.node.liveness(&view, begun).missing().is_empty();
        let mut left = Remainder::default();
        let mut updates = Vec::new();
        // All at the same time: one after the other, they could take a timeout each.
        for (place, next) in std::mem::take(&mut ran.prevented) {
            match next {
                FollowUp::Undecided(request, first) => {
                    match self.update(&request).start(first, begun, is_all_well) {
                        Some(submitted) => updates.push((place, request, submitted)),
                        None => left.unordered.push((place, request)),
                    }
                }
                FollowUp::Replaced(after) => left.replaced.push((place, place + after)),
                FollowUp::Copy(_) => {}
            }
        }
        for (place, request, submitted) in updates {
            let update = self.update(&request);
            let Some(replied) = update.reply(submitted).await else {
                left.unordered.push((place, request));
                continue;
            };
            update.count(replied.is_ok());
            ran.outcomes[place] = match replied {
                Ok(reply) => update.outcome(reply).await,
                Err(error) => Outcome::Failed(update.failure(&ran.outcomes[place], error)),
            };
            if !request.is_read() && !matches!(ran.outcomes[place], Outcome::Failed(_)) {
                let is_required = beyond_majority(self.0, &view, &request) > Some(0);
                if is_required || (!is_all_well && update.presence().takes_hints()) {
                    left.copied.push((place, request, is_required));
                }
            }
        }
        left
    }

    fn update<'a>(&'a self, request: &'a Request) -> AsUpdate<'a> {
        AsUpdate {
            shared: self.0,
            request,
        }
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&self.0.node.view.borrow())
    }

    async fn complete(&self, left: Remainder, ran: &mut Ran) {
        if !left.unordered.is_empty() {
            Box::pin(self.run_unordered(left.unordered, ran)).await;
        }
        for some in left.copied.chunks(COPIED_AT_ONCE) {
            let copies = some.iter().map(|(_, write, is_required)| {
                Box::pin(Copies(self.0).copy_result(write, *is_required))
            });
            for ((place, _, is_required), copied) in some.iter().zip(join_all(copies).await) {
                match copied {
                    Ok(was_sloppy) if *is_required => ran.sloppy_writes += u64::from(was_sloppy),
                    Err(error) if *is_required => ran.outcomes[*place] = Outcome::Failed(error),
                    Ok(_) | Err(_) => {}
                }
            }
        }
        for (place, by) in left.replaced {
            ran.outcomes[place] = match &ran.outcomes[by] {
                Outcome::Failed(error) => Outcome::Failed(*error),
                _ => Outcome::Written,
            };
        }
    }

    async fn run_unordered(&self, requests: Vec<(usize, Request)>, ran: &mut Ran) {
        let (places, requests): (Vec<_>, Vec<_>) = requests.into_iter().unzip();
        let deferred = ran.deferred.len();
        self.run_at(&places, requests, Mode::Unordered, usize::MAX, ran)
            .await;
        for (place, request, why) in ran.deferred.split_off(deferred) {
            let mut large = Ran::new(1);
            if let Deferred::Large { bytes } = why {
                Batch::run_large(self.0, vec![request], Mode::Unordered, bytes, &mut large).await;
            }
            ran.outcomes[place] = large
                .outcomes
                .pop()
                .unwrap_or(Outcome::Failed(RequestError::Contended));
        }
        // Only an update can do these, for example because the key is locked.
        let updates = std::mem::take(&mut ran.prevented)
            .into_iter()
            .filter_map(|(place, next)| {
                let FollowUp::Undecided(request, _) = next else {
                    return None;
                };
                let (change, shape) = change(request.action.clone());
                Some((
                    place,
                    shape,
                    self.0.updater.submit(&request.key, change),
                    request,
                ))
            });
        for (place, shape, pending, request) in updates.collect::<Vec<_>>() {
            ran.outcomes[place] = match self.0.wait_for_update(pending).await {
                Ok(reply) => shape.outcome(Ok(reply)),
                Err(error) => {
                    Outcome::Failed(self.update(&request).failure(&ran.outcomes[place], error))
                }
            };
        }
    }
}

/// What remains to be done after the updates, by the places of the requests.
#[derive(Default)]
struct Remainder {
    /// Requests for which there is no majority.
    unordered: Vec<(usize, Request)>,
    /// Writes whose results are to be copied, and whether their quorums need that.
    copied: Vec<(usize, Request, bool)>,
    /// Writes, and the later ones of the same keys.
    replaced: Vec<(usize, usize)>,
}

const fn depends_on_value(request: &Request) -> bool {
    matches!(request.action, Action::Delete | Action::Expire { .. })
}

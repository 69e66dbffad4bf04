//! Reads and plain writes, in one order with the updates of their keys.
//!
//! `GET` and `SET` take one round trip, and become updates only if they meet another write. `DEL`, `EXPIRE` and `PERSIST`
//! are always updates, because their replies depend on the value. Unlike other updates, all of them succeed without a
//! majority of the homes: the update is then given up, and the newest version wins.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout_at};

use super::batch::Batch;
use super::batch::item::{Deferred, FollowUp, Mode, beyond_majority};
use super::presence::presence;
use super::{Action, Coordinator, Outcome, Ran, Request, RequestError, change};
use crate::command::{Change, PlainWrite, Reply, TOO_LATE};
use crate::model::{Body, HlcTime, Kind, Level, Record, Version};
use crate::net::time_budget;
use crate::node::consensus::{PendingUpdate, UpdateError};
use crate::node::peers::hedging::absent_after;
use crate::protocol::QuorumNotMet;
use crate::wire::Refusal;

/// A request that is run as an update.
struct AsUpdate {
    place: usize,
    request: Request,
    /// See [`PlainWrite::tried`].
    tried: Option<Version>,
    /// When the request began.
    begun: Instant,
}

/// An update in progress.
struct Submitted {
    reply: Result<PendingUpdate, UpdateError>,
    /// From when on it may be given up, and the same time by the hybrid clock.
    until: Option<(Instant, HlcTime)>,
}

impl Coordinator {
    /// Runs requests that are not atomic updates. Reads of large values are deferred.
    pub(super) async fn run_plain(&self, requests: Vec<Request>, room: usize, ran: &mut Ran) {
        let begun = self.0.node.env.clock.monotonic();
        if requests.iter().any(depends_on_value) {
            // Boxed: its state is larger than that of a batch.
            return Box::pin(self.run_with_deletes(requests, room, ran, begun)).await;
        }
        Batch::run(&self.0, requests, Mode::Ordered, room, ran).await;
        if !ran.prevented.is_empty() {
            Box::pin(self.finish_as_updates(ran, begun)).await;
        }
    }

    /// Runs requests among which there are deletes or changes of expiry.
    async fn run_with_deletes(
        &self,
        requests: Vec<Request>,
        room: usize,
        ran: &mut Ran,
        begun: Instant,
    ) {
        let (view, mut places, mut others) = (self.view(), Vec::new(), Vec::new());
        self.collect_hints(&view, &requests).await;
        for request in requests {
            let place = ran.outcomes.len();
            ran.outcomes.push(Outcome::Failed(RequestError::Overloaded));
            if depends_on_value(&request) && beyond_majority(&self.0, &view, &request).is_some() {
                ran.prevented.push((place, FollowUp::Update(request, None)));
            } else {
                places.push(place);
                others.push(request);
            }
        }
        let count = ran.prevented.len();
        if !others.is_empty() {
            Box::pin(self.run_at(&places, others, Mode::Ordered, room, ran)).await;
        }
        let admitted = self
            .0
            .admission
            .admit_small(count, 0, self.0.node.timeout)
            .await;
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
        Batch::run(&self.0, requests, mode, room, &mut part).await;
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
                FollowUp::Update(..) | FollowUp::Unordered(_) | FollowUp::Copy(_) => {
                    (places[number], next)
                }
            }));
    }

    /// Finishes the requests that a batch has left.
    pub(super) async fn finish_as_updates(&self, ran: &mut Ran, begun: Instant) {
        let left = self.run_as_updates(ran, begun).await;
        self.complete(left, ran).await;
    }

    async fn run_as_updates(&self, ran: &mut Ran, begun: Instant) -> Remainder {
        let (view, mut left, mut updates) = (self.view(), Remainder::default(), Vec::new());
        let is_all_well = view.is_whole() && self.0.node.hedging.silent(begun).is_empty();
        for (place, next) in std::mem::take(&mut ran.prevented) {
            match next {
                FollowUp::Update(request, _)
                    if !is_all_well
                        && !is_read(&request)
                        && presence(&self.0, &view, &request).needs_stand_ins() =>
                {
                    left.unordered.push((place, request));
                }
                FollowUp::Update(request, tried) => updates.push(AsUpdate {
                    place,
                    request,
                    tried,
                    begun,
                }),
                FollowUp::Replaced(after) => left.replaced.push((place, place + after)),
                FollowUp::Unordered(request) => left.unordered.push((place, request)),
                FollowUp::Copy(_) => {}
            }
        }
        // All at the same time: one after the other, they could take a timeout each.
        let submitted: Vec<_> = updates
            .iter()
            .map(|update| self.submit_plain(update, true))
            .collect();
        for (update, submitted) in updates.into_iter().zip(submitted) {
            let replied = self.reply_to(&update, submitted).await;
            let AsUpdate { place, request, .. } = update;
            let Some(replied) = replied else {
                left.unordered.push((place, request));
                continue;
            };
            self.count_plain(&request, replied.is_ok());
            ran.outcomes[place] = match replied {
                Ok(reply) => self.outcome_of(&request, reply).await,
                Err(error) => Outcome::Failed(self.failure(&request, &ran.outcomes[place], error)),
            };
            if !is_read(&request) && !matches!(ran.outcomes[place], Outcome::Failed(_)) {
                let is_required = beyond_majority(&self.0, &view, &request) > Some(0);
                if is_required || (!is_all_well && presence(&self.0, &view, &request).takes_hints())
                {
                    left.copied.push((place, request, is_required));
                }
            }
        }
        left
    }

    async fn complete(&self, left: Remainder, ran: &mut Ran) {
        if !left.unordered.is_empty() {
            Box::pin(self.run_unordered(left.unordered, ran)).await;
        }
        for some in left.copied.chunks(COPIED_AT_ONCE) {
            let copies = some
                .iter()
                .map(|(_, write, is_required)| Box::pin(self.copy_result(write, *is_required)));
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
                Batch::run_large(&self.0, vec![request], Mode::Unordered, bytes, &mut large).await;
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
                let FollowUp::Update(request, _) = next else {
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
            ran.outcomes[place] = match self.wait_for_update(pending).await {
                Ok(reply) => shape.outcome(Ok(reply)),
                Err(error) => Outcome::Failed(self.failure(&request, &ran.outcomes[place], error)),
            };
        }
    }

    fn submit_plain(&self, update: &AsUpdate, may_give_up: bool) -> Submitted {
        let AsUpdate { request, tried, .. } = update;
        let may_give_up = may_give_up && request.level != Level::Linearizable;
        let until = may_give_up.then(|| {
            let (now, patience) = (self.0.node.env.clock.now(), self.patience(request));
            let end = self
                .0
                .node
                .clock
                .read(now.wall)
                .millis()
                .saturating_add(patience);
            (now.monotonic + patience, HlcTime::from_millis(end))
        });
        let mut change = self.change_of(request);
        if !is_read(request) {
            let (tried, until) = (*tried, until.map(|(_, until)| until));
            change = Change::Plain(Box::new(PlainWrite {
                change,
                tried,
                until,
            }));
        }
        Submitted {
            reply: self.0.updater.submit(&request.key, change),
            until,
        }
    }

    /// Waits for the reply to an update. `None`: it was given up, and cannot replace anything that is written from now on.
    async fn reply_to(
        &self,
        update: &AsUpdate,
        mut submitted: Submitted,
    ) -> Option<Result<Reply, UpdateError>> {
        let (request, clock) = (&update.request, &self.0.node.env.clock);
        loop {
            let may_give_up = submitted.until.is_some();
            match self.wait_for_majority(update, submitted).await? {
                // The homes answer. Their clocks may be ahead, or the key was busy.
                Ok(reply) if may_give_up && reply == TOO_LATE => {}
                // It changes nothing, so it can be repeated.
                Err(UpdateError::Uncertain | UpdateError::AnswerLost)
                    if is_read(request)
                        && clock.monotonic() < update.begun + self.0.node.timeout =>
                {
                    sleep(CHECK_EVERY).await;
                }
                // The acknowledgement of a `SET` is lost.
                Err(UpdateError::Uncertain | UpdateError::AnswerLost)
                    if update.tried.is_some()
                        && clock.monotonic() < update.begun + self.0.node.timeout =>
                {
                    self.0.stats.split_writes.fetch_add(1, Ordering::Relaxed);
                    sleep(CHECK_EVERY).await;
                }
                Err(UpdateError::NotApplied(why))
                    if may_give_up && self.has_other_way(request, why) =>
                {
                    return None;
                }
                replied => return Some(replied),
            }
            let is_early = clock.monotonic() < update.begun + self.patience(request);
            submitted = self.submit_plain(update, is_early);
        }
    }

    /// Waits for an update, but gives it up if no majority votes and the request can succeed without one.
    async fn wait_for_majority(
        &self,
        update: &AsUpdate,
        submitted: Submitted,
    ) -> Option<Result<Reply, UpdateError>> {
        let mut reply = match submitted.reply {
            Ok(reply) => reply,
            Err(error) => return Some(Err(error)),
        };
        // Without a reply, the node is stopping.
        let Some((mut next, until)) = submitted.until else {
            return Some(reply.await.unwrap_or(Err(UpdateError::Uncertain)));
        };
        let deadline =
            update.begun + time_budget(self.0.node.timeout, update.request.action.bytes());
        let mut before = self.0.node.env.clock.monotonic();
        loop {
            if let Ok(replied) = timeout_at(next, &mut reply).await {
                return Some(replied.unwrap_or(Err(UpdateError::Uncertain)));
            }
            let now = self.0.node.env.clock.now();
            let presence = presence(&self.0, &self.view(), &update.request);
            // If this node itself has stalled, replies may be waiting in its socket.
            if !presence.has_voters() && now.monotonic < next.max(before) + CHECK_EVERY {
                if presence.has_sloppy_quorum()
                    && self.0.node.clock.hlc.observe(until, now.wall).is_ok()
                {
                    return None;
                }
                if now.monotonic >= deadline {
                    return Some(Err(UpdateError::Uncertain));
                }
            }
            (before, next) = (now.monotonic, now.monotonic + CHECK_EVERY);
        }
    }

    /// Whether a request may succeed without consensus, after homes have refused it.
    fn has_other_way(&self, request: &Request, why: QuorumNotMet) -> bool {
        let presence = presence(&self.0, &self.view(), request);
        (why.refusal == Some(Refusal::NoVote) || !presence.has_voters())
            && presence.has_sloppy_quorum()
    }

    /// How long an update is tried at least.
    fn patience(&self, request: &Request) -> Duration {
        time_budget(absent_after(self.0.node.timeout), request.action.bytes())
    }

    /// The error of a request whose update has failed. `before`: what its batch has returned.
    fn failure(&self, request: &Request, before: &Outcome, error: UpdateError) -> RequestError {
        let is_unknown = matches!(error, UpdateError::Uncertain | UpdateError::AnswerLost);
        match (before, error) {
            // Some homes may have accepted the write before.
            (Outcome::Failed(RequestError::Write(first)), UpdateError::NotApplied(why)) => {
                RequestError::Write(QuorumNotMet {
                    refusal: why.refusal.filter(|_| first.got > 0),
                    ..*first
                })
            }
            (Outcome::Failed(first @ RequestError::Write(_)), _) if is_unknown => *first,
            _ if is_unknown && is_read(request) => RequestError::Contended,
            _ if is_unknown => {
                RequestError::Write(presence(&self.0, &self.view(), request).shortfall())
            }
            _ => RequestError::Update(error),
        }
    }

    fn count_plain(&self, request: &Request, is_met: bool) {
        let stats = &self.0.stats;
        let outcomes = if is_read(request) {
            &stats.reads
        } else {
            &stats.writes
        };
        if is_met {
            outcomes.met.fetch_add(1, Ordering::Relaxed);
        } else {
            outcomes.not_met.fetch_add(1, Ordering::Relaxed);
            stats.quorums_not_met.fetch_add(1, Ordering::Relaxed);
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

const fn is_read(request: &Request) -> bool {
    matches!(request.action, Action::Get | Action::Summary)
}

impl Coordinator {
    /// The change that carries out a request. Its reply is for [`Self::outcome_of`].
    pub(super) fn change_of(&self, request: &Request) -> Change {
        if matches!(request.action, Action::Get) {
            self.0.updater.read_change(&request.key)
        } else if matches!(request.action, Action::Summary) {
            Change::ReadUpTo(0, None)
        } else {
            change(request.action.clone()).0
        }
    }

    /// The outcome of a request whose change has this reply.
    pub(super) async fn outcome_of(&self, request: &Request, reply: Reply) -> Outcome {
        match reply.omitted() {
            None => change(request.action.clone()).1.outcome(Ok(reply)),
            summary if matches!(request.action, Action::Summary) => Outcome::Summary(summary),
            // Boxed: its state is large.
            Some(_) => Box::pin(self.omitted_value(&request.key, reply)).await,
        }
    }

    async fn omitted_value(&self, key: &Bytes, reply: Reply) -> Outcome {
        let until = self.0.node.env.clock.monotonic() + self.0.node.timeout;
        let Ok(Some(state)) = self.0.updater.state_of(key, reply, None, until).await else {
            return Outcome::Failed(RequestError::Contended);
        };
        let Record { body, kind, .. } = state.record(Version::default());
        match body {
            Body::Large(large) => Outcome::Large(large),
            Body::Value(value) if kind == Kind::String => Outcome::Value(Some(value)),
            Body::Value(value) => Outcome::Collection(kind, value),
            Body::Tombstone => Outcome::Value(None),
        }
    }
}

/// How often an update that is overdue looks whether a majority still answers.
const CHECK_EVERY: Duration = Duration::from_millis(10);
/// Each holds a value in memory.
const COPIED_AT_ONCE: usize = 32;

//! Requests that are sent together: their state machines, and the code that carries out their actions.

mod answer;
pub(crate) mod item;
mod leases;
pub(crate) mod outbox;
mod partial;
mod perform;
pub(crate) mod reply;
mod send;
mod stand_in;
mod timers;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use smallvec::SmallVec;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::item::{Deferred, ExpireOp, FollowUp, Item, Mode, Op, RetriedRequest, Start};
use self::outbox::{Expected, Outbox, PeerBatch, Purpose};
use self::reply::ReplicaReply;
use super::retries::Retries;
use super::{Action, Inner, Outcome, Ran, Request, RequestError};
use crate::admission::{Admitted, MeasuredCall, of_plain};
use crate::handoff::Owed;
use quorate_command::Reply;
use quorate_core::model::{Millis, NodeTag, PartitionId, Prior, Summary, lock};
use quorate_core::ring::View;
use quorate_core::wire::{FrameError, RESPONSE_VALUES_BYTES_MAX, Refusal};
use quorate_env::Now;
use quorate_net::{CallError, FrameContext, LARGE_BYTES, Lane, ReplySink, Response, time_budget};
use quorate_protocol::{LeaseCall, QuorumNotMet, ReadOp, WriteSample};

/// A batch in progress. It outlives the reply to the client, for late replies and the repairs they
/// cause: the calls that wait for them keep it alive.
pub(super) struct Batch {
    shared: Arc<Inner>,
    view: Arc<View>,
    owed: Arc<Owed>,
    /// Nodes that are unreachable or silent, and not waited for.
    down: SmallVec<[NodeTag; 2]>,
    /// Its timeout, which grows with its size.
    timeout: Duration,
    /// It reads a value that is known to be large, and was admitted for that.
    takes_large: bool,
    /// Its values do not travel in the foreground lane, so later requests may overtake it.
    is_bulk: bool,
    state: Mutex<State>,
    answered: Notify,
}

struct State {
    /// When the current step began, or its frames were sent: the clock is read once for all of them.
    now: Now,
    items: Vec<Item>,
    unanswered: usize,
    outbox: Outbox,
    sample: Option<Sample>,
    room: Room,
}

/// How many more bytes of values may be held. If this is [`LARGE_BYTES`] or more at first, one
/// value may always be held, however long.
#[derive(Debug, Clone, Copy)]
struct Room {
    bytes: usize,
    is_untouched: bool,
    /// A value did not fit: no further one is read.
    is_full: bool,
}

impl Room {
    const fn of(bytes: usize) -> Self {
        Self {
            bytes,
            is_untouched: bytes >= LARGE_BYTES,
            is_full: false,
        }
    }

    /// Whether a value fits. If not, none does from now on.
    const fn fits(&mut self, bytes: usize) -> bool {
        self.is_full |= !self.is_untouched && bytes > self.bytes;
        !self.is_full
    }

    /// A value is held from now on.
    const fn keep(&mut self, bytes: usize) {
        self.is_untouched = false;
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

/// One write of the batch, for which the time of each home's acknowledgement is measured.
struct Sample {
    item: usize,
    sent: Instant,
    arrivals: WriteSample,
}

impl Batch {
    /// Runs requests that may be sent together until all have outcomes. Those that found too few
    /// homes connected are retried until the deadline. About `room` bytes of values are held, and
    /// at least one value if that is [`LARGE_BYTES`]; the other reads are deferred.
    ///
    /// Returns their admission, for what is left to do. `None`: they were refused.
    pub(super) async fn run(
        shared: &Arc<Inner>,
        requests: Vec<Request>,
        mode: Mode,
        room: usize,
        ran: &mut Ran,
    ) -> Option<Admitted> {
        let bytes = requests.iter().map(|request| request.action.bytes()).sum();
        let admission = &shared.node.admission;
        shared.wait_for_memory(bytes).await;
        let has_value =
            |request: &&Request| request.is_read() && !matches!(request.action, Action::Summary);
        let reads = requests.iter().filter(has_value).count();
        let mut demand = of_plain(requests.len(), bytes);
        demand.bytes += admission
            .expected_bytes(reads)
            .min(RESPONSE_VALUES_BYTES_MAX);
        let Ok(admitted) = admission.admit(demand).await else {
            return refuse(requests.len(), ran);
        };
        let turn = Turn {
            mode,
            bytes,
            lane: Lane::for_requests(requests.len(), demand.bytes),
            takes_large: false,
        };
        let first = ran.outcomes.len();
        Self::run_in_turn(shared, requests, turn, room, ran).await;
        if reads > 0 {
            let read = ran.outcomes[first..].iter().map(value_bytes).sum();
            admission.on_read(reads.saturating_sub(ran.deferred.len()), read);
        }
        Some(admitted)
    }

    /// The same for one read of a large value, of this length.
    pub(super) async fn run_large(
        shared: &Arc<Inner>,
        requests: Vec<Request>,
        mode: Mode,
        bytes: usize,
        ran: &mut Ran,
    ) -> Option<Admitted> {
        let turn = Turn {
            mode,
            bytes,
            lane: Lane::Large,
            takes_large: true,
        };
        let demand = of_plain(1, bytes.max(LARGE_BYTES));
        let Ok(admitted) = shared.node.admission.admit(demand).await else {
            return refuse(requests.len(), ran);
        };
        Self::run_in_turn(shared, requests, turn, usize::MAX, ran).await;
        Some(admitted)
    }

    async fn run_in_turn(
        shared: &Arc<Inner>,
        requests: Vec<Request>,
        turn: Turn,
        mut room: usize,
        ran: &mut Ran,
    ) {
        let Turn {
            mode,
            bytes,
            lane,
            takes_large,
        } = turn;
        if requests.len() == 1 && room >= LARGE_BYTES {
            // A single value is always read, however long it is.
            room = usize::MAX;
        }
        // The timeout starts after the admission.
        let timeout = time_budget(shared.node.timeout, bytes);
        let first = ran.outcomes.len();
        let mut now = shared.node.env.clock.now();
        let mut retries = Retries::within(&shared.node, now.monotonic, timeout);
        let mut places: SmallVec<[usize; 2]> = (first..first + requests.len()).collect();
        let mut first_try = Some(requests.into_iter().map(RetriedRequest::from));
        let mut requests: Vec<RetriedRequest> = Vec::new();
        loop {
            let budget = Budget {
                mode,
                now,
                bytes,
                deadline: retries.deadline(),
                timeout,
                lane,
                takes_large,
                room,
            };
            let tried = match first_try.take() {
                Some(requests) => Self::attempt(shared, requests, budget).await,
                None => {
                    let requests = std::mem::take(&mut requests).into_iter();
                    Box::pin(Self::attempt(shared, requests, budget)).await
                }
            };
            let is_again = !tried.again.is_empty() && retries.pause_in(tried.ring).await;
            tried.count_failures(shared, is_again);
            room = room.saturating_sub(tried.outcomes.iter().map(value_bytes).sum());
            ran.sloppy_writes += tried.sloppy_writes;
            let deferred = tried.deferred.into_iter();
            ran.deferred
                .extend(deferred.map(|(number, request, why)| (places[number], request, why)));
            let prevented = tried
                .prevented
                .into_iter()
                .filter(|(number, _)| !(is_again && tried.again.contains_key(number)));
            ran.prevented
                .extend(prevented.map(|(number, next)| (places[number], next)));
            add_outcomes(&mut ran.outcomes, tried.outcomes, &places);
            if !is_again {
                break;
            }
            now = shared.node.env.clock.now();
            places = tried.again.keys().map(|&number| places[number]).collect();
            requests = tried.again.into_values().collect();
        }
        ran.deferred.sort_unstable_by_key(|(place, ..)| *place);
    }

    async fn attempt(
        shared: &Arc<Inner>,
        requests: impl ExactSizeIterator<Item = RetriedRequest>,
        budget: Budget,
    ) -> Tried {
        let Budget { now, deadline, .. } = budget;
        let owed = Arc::clone(&shared.owed.borrow());
        let view = Arc::clone(&shared.node.view.borrow());
        let unanswered = requests.len();
        shared.node.hedging.earn(unanswered);
        let start = Start {
            mode: budget.mode,
            shared,
            takes_large: budget.takes_large,
            view: &view,
            wall: now.wall,
            moment: now.monotonic,
            now: shared.node.clock.read(now.wall).millis(),
            owed: &owed,
        };
        let items: Vec<Item> = requests.map(|request| Item::new(&start, request)).collect();
        let state = State {
            sample: Sample::of(shared, &items, now.monotonic),
            now,
            items,
            unanswered,
            outbox: Outbox::for_about(
                unanswered,
                if budget.takes_large { 0 } else { budget.bytes },
                budget.lane != Lane::Foreground
                    && budget.bytes < LARGE_BYTES
                    && !budget.takes_large,
            ),
            room: Room::of(budget.room),
        };
        let batch = Arc::new(Self {
            shared: Arc::clone(shared),
            down: shared.node.liveness(&view, now.monotonic).missing(),
            view,
            owed,
            timeout: budget.timeout,
            takes_large: budget.takes_large,
            is_bulk: budget.lane != Lane::Foreground,
            state: Mutex::new(state),
            answered: Notify::new(),
        });
        batch.with_state(now, deadline, Self::start_all);
        batch.wait(deadline).await;
        let tried = batch.conclude(budget.mode, budget.room);
        if let Some(end) = tried.leases_run_out {
            Box::pin(batch.wait_out_leases(end)).await;
        }
        if let Some(time) = tried.outdated_by {
            Box::pin(shared.node.await_correction(time)).await;
        }

        tried
    }

    /// What an attempt has achieved. `room` is for the values that were read.
    fn conclude(&self, mode: Mode, room: usize) -> Tried {
        let mut state = self.lock();
        // Later than the clock of any replica when it replied.
        let now = self.shared.node.clock.read(state.now.wall).millis();
        let is_sloppy_write = |item: &&Item| {
            matches!(item.operation, Op::Write { .. } | Op::Expire(_)) && item.was_sloppy()
        };
        let again = state.items.iter().enumerate().filter_map(|(number, item)| {
            // A retry must not replace a later write.
            let again = item
                .again()
                .filter(|_| item.deferred.is_none() && !has_later_write(&state.items, number));
            Some((number, again?))
        });
        let mut ran = Ran::new(state.items.len());
        collect(&state.items, mode, room, now, &mut ran);
        let has_failed = |outcome: &Outcome| matches!(outcome, Outcome::Failed(_));
        let reads = |item: &Item| matches!(item.operation, Op::Read(_));
        let is_read = match ran.outcomes.iter().any(has_failed) {
            true => state.items.iter().map(reads).collect(),
            false => Vec::new(),
        };
        self.note_reads(&state);
        let mut outdated_by = None;
        for (number, _) in &ran.prevented {
            self.note_large(&state.items[*number]);
            outdated_by = outdated_by.max(state.items[*number].outdated_by());
        }
        let tried = Tried {
            outdated_by,
            leases_run_out: self.leases_run_out(&state),
            ring: self.view.version(),
            outcomes: ran.outcomes,
            deferred: ran.deferred,
            prevented: ran.prevented,
            is_read,
            sloppy_writes: state.items.iter().filter(is_sloppy_write).count() as u64,
            again: again.collect(),
        };
        if !self.takes_large {
            state.release_records();
        }
        tried
    }

    /// Changes the state, sends the resulting operations, and wakes the client once every item has an outcome.
    fn with_state(
        self: &Arc<Self>,
        now: Now,
        deadline: Instant,
        change: impl FnOnce(&Self, &mut State),
    ) {
        let mut state = self.lock();
        state.now = now;
        let was_answered = state.unanswered == 0;
        change(self, &mut state);
        // A failure to send is handled like a reply and may cause further operations. Each replica
        // of each item fails once, so this ends.
        loop {
            let (batches, own) = state.outbox.take();
            if !own.is_empty() {
                self.finish_own(own, deadline);
            }
            if batches.is_empty() {
                break;
            }
            // Operations on this node and encoding took some time, which must not be attributed to the peers.
            state.now = self.shared.node.env.clock.now();
            for batch in batches {
                self.send(&mut state, batch, deadline);
            }
        }
        let is_answered = state.unanswered == 0;
        drop(state);
        if is_answered && (!was_answered || self.shared.node.recalls.has_restarted()) {
            self.answered.notify_one();
        }
    }

    fn send(self: &Arc<Self>, state: &mut State, batch: PeerBatch, deadline: Instant) {
        let lane = batch.lane();
        let PeerBatch {
            to,
            mut operations,
            expected,
            has_hints,
            lease,
            ..
        } = batch;
        operations.set_context(FrameContext {
            ring: Some(self.view.version()),
            ..self.shared.node.flushes.frame_context(state.now.wall)
        });
        // Work after the reply to the client has a timeout of its own.
        let deadline = match state.unanswered {
            0 => state.now.monotonic + self.timeout,
            _ => deadline,
        };
        let transport = &self.shared.node.transport;
        let sink = CallSink {
            batch: Arc::clone(self),
            to,
            sent: state.now.monotonic,
            // Replies to hints also wait for a disk.
            is_timed: lane.shows_latency() && !has_hints,
            measured: match has_hints {
                true => None,
                false => self.shared.node.admission.on_sent(
                    to,
                    lane,
                    operations.bytes(),
                    state.now.monotonic,
                ),
            },
            expected,
            lease: lease.clone(),
        };
        if sink.is_timed {
            self.shared.node.contacts.on_sent(to, sink.sent);
        }
        // The call takes ownership of the sink: keep what is needed if the call is refused.
        let refused = sink.expected.clone();
        let called = transport.call(to, lane, &operations, deadline, Box::new(sink));
        if let Err(error) = called {
            if let Some((call, leases)) = lease.zip(self.shared.node.leases()) {
                leases.on_renewed(&call, None);
            }
            let is_to_retry = error == CallError::Unreachable && self.is_missed_for_a_moment(to);
            for expected in refused {
                state.items[expected.item].is_to_retry |= is_to_retry;
                self.on_reply(state, expected, ReplicaReply::Failed(None));
            }
        }
    }

    /// Whether a peer without a connection is likely to have one within the timeout of a request.
    fn is_missed_for_a_moment(&self, peer: NodeTag) -> bool {
        let now = self.shared.node.env.clock.monotonic();
        self.shared.node.contacts.on_unreachable(peer, now)
    }

    fn on_finished(&self, state: &mut State, item: usize) {
        state.unanswered -= 1;
        let stats = &self.shared.stats;
        let item = &state.items[item];
        if item.has_failed() {
            if let Op::Write { op, .. } = &item.operation {
                count(&stats.superseded_writes, op.is_refused().into());
                count(&stats.split_writes, op.is_split().into());
            }
            // Counted when it is not retried any more.
            return;
        }
        let outcomes = match item.operation {
            Op::Read(_) => &stats.reads,
            Op::Write { .. } | Op::Expire(_) => &stats.writes,
        };
        let outcome = match item.was_sloppy() {
            true => &outcomes.sloppy,
            false => &outcomes.met,
        };
        count(outcome, 1);
        if item.read().is_some_and(ReadOp::was_incomplete) {
            count(&stats.incomplete_reads, 1);
        }
        if item.was_sloppy() {
            match &item.operation {
                Op::Read(_) => count(&stats.sloppy_reads, 1),
                Op::Write { .. } | Op::Expire(_) => count(&stats.sloppy_writes, 1),
            }
        }
    }

    fn observe(&self, held: Option<Summary>) -> Result<(), Refusal> {
        let Some(summary) = held else { return Ok(()) };
        let seen = summary.stamp.newest().hlc;
        let clock = &self.shared.node.clock;
        if clock.hlc.has_passed(seen) {
            // This is the usual case, and reading the wall clock costs more than all the rest.
            return Ok(());
        }
        clock
            .hlc
            .observe(seen, self.now())
            .map_err(|_drift| Refusal::ClockDrift)
    }

    /// Reports what was measured, once no more replies can come.
    fn report(&self, state: &mut State) {
        let meter = &self.shared.staleness;
        let of_read = |item: &Item| match &item.operation {
            Op::Read(op) => Some(u64::from(op.has_disagreed())),
            _ => None,
        };
        let (reads, disagreed) = state
            .items
            .iter()
            .filter_map(of_read)
            .fold((0, 0), |(reads, sum), disagreed| {
                (reads + 1, sum + disagreed)
            });
        if reads > 0 {
            meter.on_reads(reads, disagreed);
        }
        if let Some(sample) = state.sample.take() {
            meter.on_write_sample(sample.arrivals);
        }
    }

    fn is_sane(&self, held: Prior) -> bool {
        let newest = held.stamp.unwrap_or_default().newest();
        self.shared
            .node
            .clock
            .hlc
            .check(newest.hlc, self.now())
            .is_ok()
    }

    fn homes(&self, partition: PartitionId) -> &[NodeTag] {
        self.view.homes(partition)
    }

    /// The homes that an operation is sent to.
    fn homes_of(&self, item: &Item) -> &[NodeTag] {
        let homes = match &item.operation {
            Op::Write { op, .. } => op.homes(),
            Op::Read(op) | Op::Expire(ExpireOp { read: op, .. }) => op.homes(),
        };
        // Those that reads ask come first.
        &self.view.writers(item.partition)[..homes]
    }

    fn is_self(&self, home: NodeTag) -> bool {
        home == self.shared.node.self_tag
    }

    fn now(&self) -> Millis {
        self.shared.node.env.clock.wall()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        // std Mutex: never held across an await.
        lock(&self.state)
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        // No call waits for a reply any more.
        let mut state = self.lock();
        self.report(&mut state);
    }
}

impl Sample {
    fn of(shared: &Inner, items: &[Item], sent: Instant) -> Option<Self> {
        let is_write = |item: &Item| matches!(item.operation, Op::Write { .. });
        let item = items.iter().position(is_write)?;
        let Op::Write { op, .. } = &items[item].operation else {
            return None;
        };
        shared.staleness.wants_sample(sent).then(|| Self {
            item,
            sent,
            arrivals: WriteSample(smallvec::smallvec![None; op.homes()]),
        })
    }

    fn on_arrival(&mut self, replica: usize, now: Instant) {
        if let Some(arrival) = self.arrivals.0.get_mut(replica) {
            *arrival = Some(now.saturating_duration_since(self.sent));
        }
    }
}

/// Passes the answers of one frame to their items.
struct CallSink {
    batch: Arc<Batch>,
    to: NodeTag,
    sent: Instant,
    /// Whether its duration counts as a sample of the peer's latency.
    is_timed: bool,
    measured: Option<MeasuredCall>,
    expected: Vec<Expected>,
    lease: Option<LeaseCall>,
}

impl ReplySink for CallSink {
    fn on_reply(self: Box<Self>, reply: Result<Response<'_>, CallError>) -> Result<(), FrameError> {
        let Self {
            batch,
            to,
            sent,
            is_timed,
            measured,
            expected,
            lease,
        } = *self;
        let now = batch.shared.node.env.clock.now();
        let deadline = now.monotonic + batch.timeout;
        if let Some(call) = measured {
            batch.shared.node.on_call_end(call, &reply, now.monotonic);
        }
        if is_timed && reply.is_ok() {
            let took = now.monotonic.saturating_duration_since(sent);
            batch
                .shared
                .node
                .contacts
                .on_answer(to, took, now.monotonic);
        }
        if let Ok(response) = &reply {
            batch.shared.node.note_lease_marks(response);
            if is_timed && !response.is_complete {
                batch.shared.node.contacts.on_no_vote(to, now.monotonic);
            }
        }
        let mut malformed = Ok(());
        let is_to_retry =
            matches!(reply, Err(CallError::ConnectionLost)) && batch.is_missed_for_a_moment(to);
        batch.with_state(now, deadline, |batch, state| {
            for expected in &expected {
                state.items[expected.item].is_to_retry |= is_to_retry;
            }
            let mut response = reply.ok();
            if let Some(response) = &response {
                let clock = &batch.shared.node.clock;
                clock.note_peer(to, response.clock, now.monotonic);
                clock.note(response.clock, now.wall);
            }
            for expected in expected {
                // After a malformed answer it is unknown where the next one begins.
                let item = &state.items[expected.item];
                let has_room = |bytes| match item.read() {
                    Some(op) if op.is_unneeded(bytes) => false,
                    _ => !item.may_be_deferred() || state.room.fits(bytes),
                };
                let reply = match response.as_mut().map(|of| ReplicaReply::read(of, has_room)) {
                    Some(Ok(reply)) => reply,
                    Some(Err(error)) => {
                        (response, malformed) = (None, Err(error));
                        ReplicaReply::Failed(None)
                    }
                    None => ReplicaReply::Failed(None),
                };
                batch.on_reply(state, expected, reply);
            }
            if let Some((call, leases)) = lease.zip(batch.shared.node.leases()) {
                let answer = response.as_mut().map(|of| of.answers.read()).transpose();
                if let Err(error) = answer.and_then(|answer| leases.on_answer(&call, answer)) {
                    malformed = Err(error);
                }
            }
        });
        malformed
    }
}

/// What requests must be admitted for.
#[derive(Clone, Copy)]
struct Turn {
    mode: Mode,
    bytes: usize,
    /// The lane that their values and expected replies call for.
    lane: Lane,
    takes_large: bool,
}

/// The limits of an attempt.
struct Budget {
    mode: Mode,
    /// When it starts.
    now: Now,
    /// Bytes of the values that are written, or of the large value that is read.
    bytes: usize,
    deadline: Instant,
    timeout: Duration,
    lane: Lane,
    takes_large: bool,
    /// How many bytes of values may be held.
    room: usize,
}

/// The results of one attempt.
struct Tried {
    /// See [`Batch::leases_run_out`].
    leases_run_out: Option<Instant>,
    /// See [`Item::outdated_by`]. The next try must not compute its expiry before this time.
    outdated_by: Option<Millis>,
    /// The version of the ring whose homes were asked.
    ring: u64,
    outcomes: Vec<Outcome>,
    /// Reads to be repeated, with their numbers.
    deferred: Vec<(usize, Request, Deferred)>,
    /// Requests that are not finished, with their numbers.
    prevented: Vec<(usize, FollowUp)>,
    /// For each request, whether it is a read. Empty if none has failed.
    is_read: Vec<bool>,
    sloppy_writes: u64,
    /// Requests to retry, by their numbers.
    again: BTreeMap<usize, RetriedRequest>,
}

/// Adds the outcomes of an attempt for the requests at these places.
fn add_outcomes(all: &mut Vec<Outcome>, outcomes: Vec<Outcome>, places: &[usize]) {
    if all.is_empty() {
        *all = outcomes;
        return;
    }
    for (outcome, &place) in outcomes.into_iter().zip(places) {
        match all.get_mut(place) {
            Some(earlier) => *earlier = latest(earlier, outcome),
            None => all.push(outcome),
        }
    }
}

impl Tried {
    /// Counts the requests that have failed for good. `is_again`: there is another attempt.
    fn count_failures(&self, shared: &Inner, is_again: bool) {
        let goes_on = |number| {
            (is_again && self.again.contains_key(&number))
                || self
                    .prevented
                    .binary_search_by_key(&number, |(of, _)| *of)
                    .is_ok()
        };
        for (number, outcome) in self.outcomes.iter().enumerate() {
            if matches!(outcome, Outcome::Failed(_)) && !goes_on(number) {
                count_failure(shared, self.is_read.get(number) == Some(&true));
            }
        }
    }
}

/// There are too many requests: nothing was done for these.
fn refuse(requests: usize, ran: &mut Ran) -> Option<Admitted> {
    let refused = Outcome::Failed(RequestError::Overloaded);
    ran.outcomes.extend(std::iter::repeat_n(refused, requests));
    None
}

fn count_failure(shared: &Inner, is_read: bool) {
    let stats = &shared.stats;
    let outcomes = if is_read { &stats.reads } else { &stats.writes };
    count(&outcomes.not_met, 1);
    count(&stats.quorums_not_met, 1);
}

/// Whether the batch has another write of the same key after this one.
fn has_later_write(items: &[Item], item: usize) -> bool {
    later_write(items, item).is_some()
}

/// The last write of the same key, if it is not this one.
fn later_write(items: &[Item], item: usize) -> Option<usize> {
    let is_same =
        |later: &Item| matches!(later.operation, Op::Write { .. }) && later.key == items[item].key;
    items
        .iter()
        .rposition(is_same)
        .filter(|later| *later > item)
}

/// The outcome after a retry. Homes that acknowledged an earlier attempt hold the write, even if
/// the last attempt had no time left for their replies.
fn latest(earlier: &Outcome, outcome: Outcome) -> Outcome {
    match (earlier, outcome) {
        (
            Outcome::Failed(RequestError::Write(before)),
            Outcome::Failed(RequestError::Write(now)),
        ) if before.got > now.got => Outcome::Failed(RequestError::Write(QuorumNotMet {
            got: before.got,
            ..now
        })),
        (_, outcome) => outcome,
    }
}

fn value_bytes(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Answered(replies) => replies.iter().map(Reply::bytes).sum(),
        Outcome::Value(Some(value)) | Outcome::Collection(_, value) => value.len(),
        // It shares the memory of the store.
        Outcome::Large(_)
        | Outcome::Value(None)
        | Outcome::Summary(_)
        | Outcome::Written
        | Outcome::Deleted(_)
        | Outcome::Expiry { .. }
        | Outcome::Updated(_)
        | Outcome::Failed(_) => 0,
    }
}

/// Collects the outcomes, with as many values as there is room for. Further values that peers have
/// sent are read again later.
fn collect(items: &[Item], mode: Mode, room: usize, now: Millis, ran: &mut Ran) {
    let mut room = Room::of(room);
    for (number, item) in items.iter().enumerate() {
        let outcome = item.outcome(now);
        let bytes = value_bytes(&outcome);
        let deferred = match item.deferred {
            None if bytes == 0 || room.fits(bytes) => None,
            None => Some(Deferred::NoRoom),
            deferred => deferred,
        };
        let is_kept = deferred.is_none();
        if bytes > 0 && is_kept {
            room.keep(bytes);
        }
        if let Some(deferred) = deferred {
            // Outcomes are taken in order, so no later value would be taken before this one, and a
            // large one may have to wait.
            room.is_full = true;
            ran.deferred
                .push((ran.outcomes.len(), item.read_request(), deferred));
        }
        if is_kept && (matches!(outcome, Outcome::Failed(_)) || mode == Mode::Copying) {
            let next = match (&item.operation, item.follow_up(&outcome)) {
                (Op::Write { .. }, Some(next)) => Some(
                    later_write(items, number)
                        .map_or(next, |later| FollowUp::Replaced(later - number)),
                ),
                (_, next) => next,
            };
            ran.prevented.extend(next.map(|next| (number, next)));
        }
        ran.outcomes.push(match is_kept {
            true => outcome,
            false => Outcome::Value(None),
        });
    }
}

fn count(counter: &AtomicU64, more: usize) {
    if more > 0 {
        counter.fetch_add(more as u64, Ordering::Relaxed);
    }
}

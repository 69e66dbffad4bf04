//! Returns outcomes in the order of their requests, and reads values only as fast as they are taken.
//!
//! The caller decides how much memory is used. At most one window of requests is in progress, and
//! only as many of its values are held as fit into `room`. A read whose value does not fit is
//! repeated when its turn comes. Requests on one key keep their order: none is started before those
//! that it depends on have their outcomes, values included. To make room for a value that does not
//! fit, the caller can ask for its length first: [`Stream::next_beyond_room`].

mod waves;

use std::collections::{BTreeSet, VecDeque};

use futures_util::future::BoxFuture;

use super::batch::item::Deferred;
use super::combined::Attempted;
use super::combined::choice::{Choice, FEW_WAVES};
use super::leased::LocalHit;
use super::{Coordinator, Outcome, Ran, Request};
use quorate_net::LARGE_BYTES;

/// Requests in progress.
pub struct Stream<'a> {
    coordinator: &'a Coordinator,
    requests: Requests<'a>,
    /// Taken from `requests`, not started.
    next: Vec<Request>,
    /// Started together, in their order.
    begun: VecDeque<Begun>,
    /// How many bytes of values may be held at once. From [`LARGE_BYTES`] on, one value may always
    /// be held, however long.
    room: usize,
    /// How many requests may be started together.
    window: usize,
    window_max: usize,
    sloppy_writes: u64,
    /// Whether its requests cause keyspace events.
    has_events: bool,
    combines: bool,
    /// Whether reads may be answered without the homes.
    has_copies: bool,
    /// So many of `next` form no group.
    ungrouped: usize,
    /// What follows `begun`, after a combination has left requests out. These are the gaps, and the first of `next`.
    ahead: VecDeque<Option<Begun>>,
}

#[derive(Debug)]
enum Begun {
    Done(Outcome),
    /// Its value did not fit, or is large. Boxed: this is rare, and must not make every entry larger.
    Deferred(Box<(Request, Deferred)>),
}

impl From<LocalHit> for Begun {
    fn from(hit: LocalHit) -> Self {
        match hit {
            LocalHit::Done(outcome) => Self::Done(outcome),
            LocalHit::Long(request, held) => {
                let bytes = held
                    .value_bytes
                    .and_then(|bytes| bytes.try_into().ok())
                    .unwrap_or(usize::MAX);
                Self::Deferred(Box::new((*request, Deferred::Large { bytes })))
            }
        }
    }
}

/// Their type is erased, so that the path of a request is compiled once.
pub(super) type Requests<'a> = Box<dyn Iterator<Item = Request> + Send + Sync + 'a>;

impl std::fmt::Debug for Stream<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stream").finish_non_exhaustive()
    }
}

impl<'a> Stream<'a> {
    pub(super) fn new(coordinator: &'a Coordinator, requests: Requests<'a>, room: usize) -> Self {
        Self {
            coordinator,
            requests,
            next: Vec::new(),
            begun: VecDeque::new(),
            room,
            window: WINDOW_MAX,
            window_max: WINDOW_MAX,
            sloppy_writes: 0,
            has_events: true,
            combines: false,
            has_copies: true,
            ungrouped: 0,
            ahead: VecDeque::new(),
        }
    }

    /// Limits how many requests are in progress at once, to at most [`WINDOW_MAX`].
    #[must_use]
    pub fn with_window(mut self, window_max: usize) -> Self {
        self.window_max = window_max.clamp(1, WINDOW_MAX);
        self.window = self.window_max;
        self
    }

    /// For reads that no client has sent: their misses are not keyspace events.
    #[must_use]
    pub const fn without_events(mut self) -> Self {
        self.has_events = false;
        self
    }

    /// For reads that must reach the homes.
    pub(crate) const fn without_copies(mut self) -> Self {
        self.has_copies = false;
        self
    }

    /// Lets requests be combined. Then `Get` returns no value other than a string, and `Summary` no stamp.
    #[must_use]
    pub const fn combining(mut self) -> Self {
        self.combines = true;
        self
    }

    /// The outcome of the next request, if it is there already.
    pub fn take_done(&mut self) -> Option<Outcome> {
        match self.begun.pop_front() {
            Some(Begun::Done(outcome)) => Some(outcome),
            Some(deferred) => {
                self.begun.push_front(deferred);
                None
            }
            None => None,
        }
    }

    /// The maximum length of the value that the next request reads, if there is no room for it.
    /// [`Stream::next`] reads it nevertheless.
    pub async fn next_beyond_room(&mut self) -> Option<usize> {
        while self.begun.is_empty() {
            if !self.begin().await {
                return None;
            }
        }
        match self.begun.front() {
            Some(Begun::Deferred(deferred)) => match deferred.1 {
                Deferred::Large { bytes } => Some(bytes),
                Deferred::NoRoom => (self.room < LARGE_BYTES).then_some(LARGE_BYTES),
            },
            Some(Begun::Done(_)) | None => None,
        }
    }

    /// The outcome of the next request; `None`: there are no more.
    pub async fn next(&mut self) -> Option<Outcome> {
        loop {
            match self.begun.pop_front() {
                Some(Begun::Done(outcome)) => return Some(outcome),
                Some(deferred @ Begun::Deferred(_)) => {
                    self.begun.push_front(deferred);
                    // Boxed: this is rare, and its state is large.
                    self.read_again().await;
                }
                None => {
                    if !self.begin().await {
                        return None;
                    }
                }
            }
        }
    }

    /// Skips the next requests. Those that have not been started are never run.
    pub fn skip(&mut self, count: usize) {
        for _ in 0..count {
            let skipped = self.begun.pop_front().is_some()
                || (!self.next.is_empty() && {
                    self.next.remove(0);
                    self.close_gap();
                    true
                });
            if !skipped {
                // At the end there is nothing left to skip.
                drop(self.requests.next());
            }
        }
    }

    /// How many writes so far needed stand-ins for their quorum.
    #[must_use]
    pub const fn sloppy_writes(&self) -> u64 {
        self.sloppy_writes
    }

    /// Runs as many requests as can be scheduled together. Returns whether there were any.
    fn begin(&mut self) -> BoxFuture<'_, bool> {
        Box::pin(self.begin_window())
    }

    async fn begin_window(&mut self) -> bool {
        let wanted = self.window.saturating_sub(self.next.len());
        self.next.extend(self.requests.by_ref().take(wanted));
        let gaps = self.ahead.iter().filter(|begun| begun.is_none()).count();
        let may_combine = self.combines && gaps == 0;
        let first = &self.next[..self
            .window
            .min(if gaps > 0 { gaps } else { self.next.len() })];
        let mut schedule = self.coordinator.schedule(first, may_combine);
        if schedule.count == 0 {
            return false;
        }
        if may_combine && (schedule.count < first.len() || schedule.wave_count() > FEW_WAVES) {
            if self.ungrouped == 0 {
                match self.coordinator.choose(first) {
                    Choice::Group(members) => {
                        Box::pin(self.run_group(members)).await;
                        return true;
                    }
                    Choice::Waves(count) => self.ungrouped = count,
                }
            }
            if schedule.count > self.ungrouped && schedule.wave_count() > FEW_WAVES {
                schedule = self.coordinator.schedule(&first[..self.ungrouped], true);
            }
        }
        self.ungrouped = self.ungrouped.saturating_sub(schedule.count);
        let later = self.next.split_off(schedule.count);
        let requests = std::mem::replace(&mut self.next, later);
        // Boxed: plain reads and writes need none of their state.
        let results = if requests[0].barrier().is_some() {
            let outcomes = Box::pin(self.coordinator.run_barriers(requests)).await;
            outcomes.into_iter().map(Begun::Done).map(Ok).collect()
        } else if self.has_events && schedule.fused.is_empty() && self.coordinator.is_notifying() {
            Box::pin(self.run_notifying(requests, schedule)).await
        } else if gaps == 0
            && schedule.waves.is_empty()
            && schedule.rereads.is_empty()
            && schedule.fused.is_empty()
        {
            self.begun = self.run(requests, self.room, None).await.into();
            return true;
        } else {
            Box::pin(self.run_waves(requests, schedule)).await
        };
        self.add(results);
        true
    }

    /// See [`Choice::Group`].
    async fn run_group(&mut self, members: Vec<bool>) {
        let (mut group, mut others) = (Vec::new(), Vec::new());
        for (request, is_member) in self.next.drain(..members.len()).zip(&members) {
            if *is_member {
                group.push(request);
            } else {
                others.push(Err(Box::new(request)));
            }
        }
        let (mut group, mut others) = (
            self.coordinator.run_group(group).await.into_iter(),
            others.into_iter(),
        );
        let results = members.iter().filter_map(|is_member| {
            if *is_member {
                group.next()
            } else {
                others.next()
            }
        });
        self.add(results.map(|result| result.map(Begun::Done)).collect());
    }

    /// Takes the results of the first requests that had none.
    fn add(&mut self, results: Vec<Attempted<Begun>>) {
        let mut left_out = Vec::new();
        for result in results {
            match result {
                Ok(begun) if left_out.is_empty() => {
                    self.begun.push_back(begun);
                    self.close_gap();
                }
                Ok(begun) => self.ahead.push_back(Some(begun)),
                Err(request) => {
                    left_out.push(*request);
                    self.ahead.push_back(None);
                }
            }
        }
        self.next.splice(..0, left_out);
    }

    fn close_gap(&mut self) {
        self.ahead.pop_front();
        while let Some(begun) = self.ahead.pop_front_if(|begun| begun.is_some()) {
            self.begun.extend(begun);
        }
    }

    /// Repeats reads whose values did not fit, as many as may fit now. A large one is run alone: a
    /// request that was admitted must not wait for another admission.
    fn read_again(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.read_deferred())
    }

    async fn read_deferred(&mut self) {
        let mut again = Vec::new();
        let mut places = Vec::new();
        let mut large = None;
        let mut keys = BTreeSet::new();
        for (place, begun) in self.begun.iter().enumerate() {
            if let Begun::Deferred(deferred) = begun {
                let (request, deferred) = &**deferred;
                let bytes = match deferred {
                    Deferred::Large { bytes } => Some(*bytes),
                    Deferred::NoRoom => None,
                };
                if again.len() >= self.window
                    || (bytes.is_some() && !again.is_empty())
                    || !keys.insert(request.key.clone())
                {
                    break;
                }
                again.push(request.clone());
                places.push(place);
                large = bytes;
                if large.is_some() {
                    break;
                }
            }
        }
        if large.is_some()
            && let Some(outcome) = self.coordinator.read_long_local(&again[0]).await
        {
            self.begun[places[0]] = Begun::Done(outcome);
            return;
        }
        // At least one value must be read.
        let room = self.room.max(LARGE_BYTES);
        let done = self.run(again, room, large).await;
        for (place, done) in places.into_iter().zip(done) {
            self.begun[place] = done;
        }
    }

    /// `large`: the length of the one value that is read, if it is known to be large.
    async fn run(
        &mut self,
        mut requests: Vec<Request>,
        mut room: usize,
        large: Option<usize>,
    ) -> Vec<Begun> {
        if let Some(ended) = self
            .coordinator
            .transactions()
            .unlocking()
            .ended(requests.iter().map(|request| &request.key))
        {
            ended.await;
        }
        let count = requests.len();
        let hits = self.coordinator.take_hits(
            &mut requests,
            &mut room,
            self.has_copies && large.is_none(),
        );
        let mut ran = Ran::new(requests.len());
        match large {
            _ if requests.is_empty() => {}
            Some(bytes) => {
                let reading = self.coordinator.run_large(requests, bytes, &mut ran);
                reading.await;
            }
            None => {
                let running = self.coordinator.run_together(requests, room, &mut ran);
                running.await;
            }
        }
        if let Some(closed) = self
            .coordinator
            .0
            .node
            .recalls_closed_for(hits.others.iter().copied(), hits.needs_majority)
        {
            closed.await;
        }
        let Ran {
            outcomes,
            deferred,
            sloppy_writes,
            prevented: _,
        } = ran;
        self.sloppy_writes += sloppy_writes;
        // Each read whose value did not fit has cost a summary for nothing: next time start about as many as did fit.
        let is_full = |(.., deferred): &(_, _, Deferred)| *deferred == Deferred::NoRoom;
        let unfit = deferred.iter().filter(|deferred| is_full(deferred)).count();
        self.window = match count - unfit {
            _ if unfit == 0 => (2 * self.window).min(self.window_max),
            fit => (2 * fit).clamp(1, self.window_max),
        };
        let mut done: Vec<Begun> = outcomes.into_iter().map(Begun::Done).collect();
        for (place, request, deferred) in deferred {
            done[place] = Begun::Deferred(Box::new((request, deferred)));
        }
        hits.merge(done, Begun::from)
    }
}

/// How many requests of one [`Stream`] are in progress at most. Each takes about a kilobyte of memory.
pub const WINDOW_MAX: usize = 1_024;

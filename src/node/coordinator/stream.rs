//! Returns outcomes in the order of their requests, and reads values only as fast as they are taken.
//!
//! The caller decides how much memory is used. At most one window of requests is in progress, and
//! only as many of its values are held as fit into `room`. A read whose value does not fit is
//! repeated when its turn comes. Requests on one key keep their order: none is started before those
//! that it depends on have their outcomes, values included. To make room for a value that does not
//! fit, the caller can ask for its length first: [`Stream::next_beyond_room`].

use std::collections::{BTreeSet, VecDeque};

use super::batch::item::Deferred;
use super::order::Schedule;
use super::{Coordinator, Outcome, Ran, Request};
use crate::net::LARGE_BYTES;

/// Requests in progress.
#[derive(Debug)]
pub struct Stream<'a, I> {
    coordinator: &'a Coordinator,
    requests: I,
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
}

#[derive(Debug)]
enum Begun {
    Done(Outcome),
    /// Its value did not fit, or is large. Boxed: this is rare, and must not make every entry larger.
    Deferred(Box<(Request, Deferred)>),
}

impl<'a, I: Iterator<Item = Request>> Stream<'a, I> {
    pub(super) const fn new(coordinator: &'a Coordinator, requests: I, room: usize) -> Self {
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
        if self.begun.is_empty() && !self.begin().await {
            return None;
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
                    Box::pin(self.read_again()).await;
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
    async fn begin(&mut self) -> bool {
        let wanted = self.window.saturating_sub(self.next.len());
        self.next.extend(self.requests.by_ref().take(wanted));
        let first = &self.next[..self.next.len().min(self.window)];
        let schedule = self.coordinator.schedule(first);
        if schedule.count == 0 {
            return false;
        }
        let later = self.next.split_off(schedule.count);
        let requests = std::mem::replace(&mut self.next, later);
        self.begun = if self.has_events && self.coordinator.is_notifying() {
            Box::pin(self.run_notifying(requests, schedule)).await
        } else if schedule.waves.is_empty() && schedule.rereads.is_empty() {
            self.run(requests, self.room, None).await.into()
        } else {
            // Boxed: plain reads and writes need none of its state.
            Box::pin(self.run_waves(requests, schedule)).await
        };
        true
    }

    /// Runs requests in their waves, and notes their keyspace events in the order of the requests.
    async fn run_notifying(
        &mut self,
        mut requests: Vec<Request>,
        schedule: Schedule,
    ) -> VecDeque<Begun> {
        let coordinator = self.coordinator;
        let sent = Vec::from_iter(
            requests
                .iter_mut()
                .map(|request| coordinator.ask_for_events(request)),
        );
        let mut results = self.run_waves(requests, schedule).await;
        for ((key, action), result) in sent.into_iter().zip(&mut results) {
            if let Begun::Done(outcome) = result {
                coordinator.note_events(&key, action, outcome);
            }
        }
        results
    }

    /// Runs each request in its wave, and returns the results in the order of the requests.
    async fn run_waves(&mut self, requests: Vec<Request>, schedule: Schedule) -> VecDeque<Begun> {
        let Schedule {
            count,
            mut waves,
            rereads,
        } = schedule;
        waves.resize(count, 0);
        let mut by_wave = vec![Vec::new(); waves.iter().max().map_or(0, |last| last + 1)];
        let (mut rereads, mut kept) = (rereads.into_iter().peekable(), Vec::new());
        for (place, request) in requests.into_iter().enumerate() {
            let Some(reread) = rereads.next_if(|reread| reread.place == place) else {
                by_wave[waves[place]].push(request);
                continue;
            };
            if !reread.is_shared {
                by_wave[waves[place]].push(request.clone());
            }
            kept.push((reread, request));
        }
        let mut results = Vec::with_capacity(by_wave.len());
        for wave in by_wave {
            results.push(self.run(wave, self.room, None).await.into_iter());
        }
        let mut kept = kept.into_iter().peekable();
        let mut all: VecDeque<Begun> = VecDeque::with_capacity(count);
        for (place, wave) in waves.into_iter().enumerate() {
            let Some((reread, request)) = kept.next_if(|(reread, _)| reread.place == place) else {
                all.extend(results[wave].next());
                continue;
            };
            let own = if reread.is_shared {
                None
            } else {
                results[wave].next()
            };
            let begun = match (&all[reread.follows], own) {
                (Begun::Done(outcome), None) => Begun::Done(outcome.clone()),
                (Begun::Done(_), Some(own)) => own,
                // The read before it is repeated, and may then find a newer value.
                (Begun::Deferred(before), None) => Begun::Deferred(Box::new((request, before.1))),
                (Begun::Deferred(_), Some(_)) => {
                    Begun::Deferred(Box::new((request, Deferred::NoRoom)))
                }
            };
            all.push_back(begun);
        }
        all
    }

    /// Repeats reads whose values did not fit, as many as may fit now. A large one is run alone: a
    /// request that was admitted must not wait for another admission.
    async fn read_again(&mut self) {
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
        let count = requests.len();
        let hits = self.coordinator.take_hits(&mut requests, &mut room);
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
            .node()
            .recalls_closed(hits.others.iter().copied())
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
        hits.merge(done, Begun::Done)
    }
}

/// How many requests of one [`Stream`] are in progress at most. Each takes about a kilobyte of memory.
pub const WINDOW_MAX: usize = 1_024;

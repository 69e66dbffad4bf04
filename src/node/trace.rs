//! What the requests of one task have been through: their routes, and what they have waited for.
//!
//! A connection runs in a [`scope`], and takes the trace after each input. On other tasks, nothing is recorded.

use std::cell::RefCell;
use std::time::Duration;

use tokio::task::futures::TaskLocalFuture;

use quorate_protocol::Route;

tokio::task_local! {
    static TRACE: RefCell<Trace>;
}

/// The routes and the waits of the requests that a task has run since its trace was last taken.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Trace {
    /// Each route once, in the order in which they were first taken.
    routes: [Option<Route>; Route::ALL.len()],
    /// How long the requests were in the coordinator, with all their waits.
    total_us: u32,
    waits: Waits,
}

/// What a request can wait for, besides the replies of its homes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    /// The request's turn, or memory for its value.
    Admission,
    /// The end of leases on the request's key.
    Recall,
    /// A transaction that uses the request's key.
    Lock,
}

/// Microseconds for each kind of [`Wait`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Waits([u32; 3]);

impl Waits {
    pub(crate) fn of(wait: Wait, time: Duration) -> Self {
        let mut waits = Self::default();
        waits.add(wait, time);
        waits
    }

    pub(crate) fn add(&mut self, wait: Wait, time: Duration) {
        let sum = &mut self.0[wait as usize];
        *sum = sum.saturating_add(micros(time));
    }

    pub(crate) fn add_all(&mut self, other: Self) {
        for (sum, more) in self.0.iter_mut().zip(other.0) {
            *sum = sum.saturating_add(more);
        }
    }
}

impl Trace {
    /// The routes, each once, in the order in which they were first taken.
    pub fn routes(&self) -> impl Iterator<Item = Route> + '_ {
        self.routes.iter().flatten().copied()
    }

    /// What the requests have waited for, by name, and for how long. Requests of a pipeline wait side by side, so each time is
    /// limited to `took`, the time of the whole pipeline.
    pub fn waits(&self, took: Duration) -> impl Iterator<Item = (&'static str, Duration)> + use<> {
        let [admission, recall, lock] = self.waits.0;
        let others = admission.saturating_add(recall).saturating_add(lock);
        let home = self.total_us.saturating_sub(others);
        [
            ("admission", admission),
            ("home", home),
            ("recall", recall),
            ("lock", lock),
        ]
        .into_iter()
        .filter(|(_, micros)| *micros > 0)
        .map(move |(name, micros)| (name, Duration::from_micros(micros.into()).min(took)))
    }
}

/// Records the requests that some work runs.
pub fn scope<F: Future>(work: F) -> TaskLocalFuture<RefCell<Trace>, F> {
    TRACE.scope(RefCell::default(), work)
}

/// The trace of the running task so far.
#[must_use]
pub fn current() -> Trace {
    TRACE.try_with(|trace| *trace.borrow()).unwrap_or_default()
}

/// Begins a new trace for the running task.
pub fn clear() {
    change(|trace| *trace = Trace::default());
}

/// The waits of the running task so far.
pub(crate) fn current_waits() -> Waits {
    current().waits
}

/// Requests of the running task have taken a route.
pub(crate) fn note_route(route: Route) {
    change(|trace| {
        let mut places = trace.routes.iter_mut();
        if let Some(place) = places.find(|place| place.is_none_or(|taken| taken == route)) {
            *place = Some(route);
        }
    });
}

/// Requests of the running task were admitted for this long. What no other wait explains was spent on their homes.
pub(crate) fn note_admitted(time: Duration) {
    change(|trace| trace.total_us = trace.total_us.saturating_add(micros(time)));
}

/// Requests of the running task have waited while they were not admitted.
pub(crate) fn note_wait(wait: Wait, time: Duration) {
    note_admitted(time);
    change(|trace| trace.waits.add(wait, time));
}

/// Requests of the running task have waited while they were admitted.
pub(crate) fn note_admitted_waits(waits: Waits) {
    if waits != Waits::default() {
        change(|trace| trace.waits.add_all(waits));
    }
}

fn change(change: impl FnOnce(&mut Trace)) {
    let _no_scope = TRACE.try_with(|trace| change(&mut trace.borrow_mut()));
}

fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_time_that_no_other_wait_explains_was_spent_on_the_homes() {
        let ms = Duration::from_millis;
        let trace = scope(async {
            [Route::Quorum, Route::AsUpdate, Route::Quorum]
                .into_iter()
                .for_each(note_route);
            note_wait(Wait::Admission, ms(5));
            note_admitted_waits(Waits::of(Wait::Lock, ms(70)));
            note_admitted(ms(100));
            current()
        });
        let trace = trace.await;
        assert_eq!(
            Vec::from_iter(trace.routes()),
            [Route::Quorum, Route::AsUpdate]
        );
        let waits = Vec::from_iter(trace.waits(ms(60)));
        assert_eq!(
            waits,
            [("admission", ms(5)), ("home", ms(30)), ("lock", ms(60))]
        );
        note_route(Route::Merge);
        assert_eq!(current(), Trace::default(), "there is no scope");
    }
}

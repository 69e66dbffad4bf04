//! Limits how many tests load the processors at a time.

use std::sync::{Condvar, Mutex};

/// A semaphore that lets tests in in the order of their arrival.
pub(crate) struct Gate {
    /// The shares of the tests that have arrived, and of those that have left.
    counts: Mutex<(usize, usize)>,
    has_room: Condvar,
}

/// Leaves its [`Gate`] when dropped.
pub(crate) struct Permit {
    gate: &'static Gate,
    share: usize,
}

impl Gate {
    pub(crate) const fn new() -> Self {
        Self {
            counts: Mutex::new((0, 0)),
            has_room: Condvar::new(),
        }
    }

    /// Waits until the earlier tests leave this share of `inside_max` free. They have deadlines of their own.
    pub(crate) fn enter(&'static self, share: usize, inside_max: usize) -> Permit {
        let mut counts = self.counts.lock().unwrap();
        let earlier = counts.0;
        counts.0 += share;
        let is_full = |(_, left): &mut (usize, usize)| earlier + share > *left + inside_max;
        drop(self.has_room.wait_while(counts, is_full).unwrap());
        Permit { gate: self, share }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.gate.counts.lock().unwrap().1 += self.share;
        self.gate.has_room.notify_all();
    }
}

pub fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

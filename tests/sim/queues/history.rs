//! What the clients of a busy queue have seen, and what must be true of it.
//!
//! Each change adds its own number to some logs, which only grow. So their final contents show the order of all changes.

use std::collections::BTreeMap;

/// The logs. The last one begins with much padding, so that it stays on its homes.
pub(super) const LOGS: [&str; 3] = ["log:a", "log:b", "log:large"];

/// A change, and the length of each of its logs right after it. `Err`: its error.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) logs: Vec<usize>,
    pub(super) publishes: bool,
    pub(super) call: u64,
    pub(super) end: u64,
    pub(super) lengths: Result<Vec<usize>, String>,
}

/// The lengths of some logs, which were read together.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) call: u64,
    pub(super) end: u64,
    pub(super) lengths: Vec<(usize, usize)>,
}

/// Calls and ends are ordered by one counter.
#[derive(Debug, Default)]
pub(super) struct History {
    clock: u64,
    pub(super) changes: BTreeMap<u64, Change>,
    pub(super) reads: Vec<Read>,
}

/// For each change that is in a log: the log, and its length with that change.
type Places = BTreeMap<u64, Vec<(usize, usize)>>;

impl Change {
    fn is_refused(&self) -> bool {
        let is_open = |error: &str| error.starts_with("-UNCERTAIN") || error == "-closed";
        self.lengths.as_ref().is_err_and(|error| !is_open(error))
    }
}

impl History {
    pub(super) const fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Checks all against the final logs, in which padding is 0.
    pub(super) fn check(&self, logs: &[Vec<u64>]) -> Result<(), String> {
        let mut places = Places::new();
        for (log, entries) in logs.iter().enumerate() {
            for (place, number) in entries.iter().enumerate().filter(|(_, of)| **of != 0) {
                places.entry(*number).or_default().push((log, place + 1));
            }
        }
        for (number, change) in &self.changes {
            let found = places.get(number).cloned().unwrap_or_default();
            let is_right = match &change.lengths {
                Ok(lengths) => change
                    .logs
                    .iter()
                    .copied()
                    .zip(lengths.clone())
                    .eq(found.clone()),
                Err(_) if change.is_refused() => found.is_empty(),
                Err(_) => found.is_empty() || found.iter().map(|of| &of.0).eq(&change.logs),
            };
            if !is_right {
                return Err(format!("change {number} is at {found:?}: {change:?}"));
            }
        }
        self.reads
            .iter()
            .try_for_each(|read| self.check_read(read, &places))
    }

    fn check_read(&self, read: &Read, places: &Places) -> Result<(), String> {
        for (number, found) in places {
            let change = &self.changes[number];
            let seen = Vec::from_iter(read.lengths.iter().filter_map(|(log, length)| {
                Some(*length >= found.iter().find(|of| of.0 == *log)?.1)
            }));
            let is_before = change.lengths.is_ok() && change.end < read.call;
            let (is_seen, is_missed) = (seen.contains(&true), seen.contains(&false));
            if (is_missed && (is_before || is_seen)) || (is_seen && change.call > read.end) {
                return Err(format!(
                    "{read:?} does not fit change {number} at {found:?}: {change:?}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that a subscriber has got the message of each change with a reply, and none twice.
    pub(super) fn check_messages(&self, received: &[u64], may_miss: bool) -> Result<(), String> {
        for (number, change) in self.changes.iter().filter(|(_, of)| of.publishes) {
            let times = received.iter().filter(|of| *of == number).count();
            let least = usize::from(change.lengths.is_ok() && !may_miss);
            if !(least..=usize::from(!change.is_refused())).contains(&times) {
                return Err(format!(
                    "the message of {number} came {times} times: {change:?}"
                ));
            }
        }
        Ok(())
    }
}

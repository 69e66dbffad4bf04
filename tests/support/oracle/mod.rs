//! Races commands through different nodes, and accepts only the replies, values and TTLs that some serial order gives.
//!
//! A *round* uses new keys: one client fills them, several
//! clients race on them, and two read what is left. `commands` derives the commands from the command table, `workload`
//! draws a round, `round` sends it, and `search` looks for an order in which `model` gives the same replies.

pub mod commands;
pub mod history;
pub mod model;
mod round;
pub mod search;
mod workload;

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::commands::Table;
pub use self::history::History;
pub use self::round::{Client, race};

pub use self::workload::{Mix, Round};

/// Whether a plain `SET` may fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sets {
    Succeed,
    /// It may get `UNCERTAIN` if it has met another write, because a home may be silent.
    MayRace,
}

/// What was found in some rounds.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Tally {
    pub rounds: u64,
    requests: u64,
    /// Rounds that no serial order explains.
    wrong: u64,
    /// Rounds in which a request failed that must not fail.
    failed: u64,
    /// Requests that got the error of [`Sets::MayRace`].
    raced: u64,
    /// Requests that failed and were allowed to.
    excused: u64,
    /// Requests that a full node or a small limit has refused.
    pub limited: u64,
    /// The names of the commands that were sent.
    names: BTreeSet<String>,
    /// The shortest wrong history, and the shortest with a failed request.
    examples: [Option<String>; 2],
}

impl Tally {
    /// Checks the history of a round.
    pub fn check(&mut self, history: &History, sets: Sets) {
        self.rounds += 1;
        self.requests += history.entries.len() as u64;
        let calls = history.entries.iter().flat_map(|of| of.request.calls());
        self.names.extend(calls.map(|call| call.sent[0].clone()));
        let failures = history.entries.iter().filter(|of| of.result().is_none());
        let (excused, failed): (Vec<_>, Vec<_>) = failures.partition(|of| {
            of.may_fail
                || of.follows_failure()
                || of.has_met_limit()
                || (sets == Sets::MayRace && of.has_raced())
        });
        self.raced += excused.iter().filter(|of| of.has_raced()).count() as u64;
        self.limited += excused.iter().filter(|of| of.has_met_limit()).count() as u64;
        self.excused += excused.len() as u64;
        if let Some(first) = failed.first() {
            self.failed += 1;
            let example = format!("a request failed: {first}\n{}", history.show(&[]));
            keep_shorter(&mut self.examples[1], example);
        }
        if let Some(write) = history.write_after_failure() {
            self.wrong += 1;
            let example = format!(
                "a write has followed one that has failed: {write}\n{}",
                history.show(&[])
            );
            return keep_shorter(&mut self.examples[0], example);
        }
        let Err(longest) = search::explain(history) else {
            return;
        };

        self.wrong += 1;
        let example = format!(
            "no serial order gives these replies; # marks the longest order that fits\n{}",
            history.show(&longest)
        );
        keep_shorter(&mut self.examples[0], example);
    }

    /// The error has the counts and the shortest histories, if anything was wrong or has failed.
    pub fn verdict(self) -> Result<Self, String> {
        let examples: Vec<_> = self.examples.iter().flatten().cloned().collect();
        if examples.is_empty() {
            Ok(self)
        } else {
            Err(format!("{self}\n{}", examples.join("\n")))
        }
    }
}

impl std::iter::Sum for Tally {
    fn sum<I: Iterator<Item = Self>>(tallies: I) -> Self {
        let mut total = Self::default();
        for tally in tallies {
            total.rounds += tally.rounds;
            total.requests += tally.requests;
            total.wrong += tally.wrong;
            total.failed += tally.failed;
            total.raced += tally.raced;
            total.excused += tally.excused;
            total.limited += tally.limited;
            total.names.extend(tally.names);
            for (kept, example) in total.examples.iter_mut().zip(tally.examples) {
                if let Some(example) = example {
                    keep_shorter(kept, example);
                }
            }
        }
        total
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} rounds: {} wrong, {} with errors, {} uncertain SETs ({} requests, {} excused, {} at a limit, {} commands)",
            self.rounds,
            self.wrong,
            self.failed,
            self.raced,
            self.requests,
            self.excused,
            self.limited,
            self.names.len()
        )
    }
}

fn keep_shorter(kept: &mut Option<String>, example: String) {
    if kept.as_ref().is_none_or(|kept| example.len() < kept.len()) {
        *kept = Some(example);
    }
}

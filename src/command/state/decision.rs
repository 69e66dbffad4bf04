//! Decision records: what the last transaction of a slot has written.
//!
//! A transaction is decided once. A *term* is committed group by group, until somebody closes it. Only then may another node
//! use its writes.
//!
//! A record with writes does not expire: a key may wait for them however long its homes are down.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Held, State, StepReply, Write};
use quorate_core::model::{Kind, Millis};
use quorate_core::wire::{FrameReader, encode};

type Writes = Vec<(Bytes, Write)>;

/// The value of a decision record.
#[derive(Debug, Serialize, Deserialize)]
struct Decision {
    /// The last transaction that was decided.
    number: u64,
    /// What the transaction has written; `None`: it is aborted.
    writes: Option<Writes>,
    /// How far the term has come; `None`: the record is about a single transaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    term: Option<Term>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Term {
    commits: u32,
    is_open: bool,
}

impl Decision {
    fn of(state: &mut State) -> Option<Self> {
        FrameReader::new(&state.held()?.value).read_own().ok()
    }

    /// The record, if it is about this transaction or a later one.
    fn since(state: &mut State, number: u64) -> Option<Self> {
        Self::of(state).filter(|decision| decision.number >= number)
    }

    fn store(self, state: &mut State, now: Millis) -> Self {
        debug_assert!(
            Self::of(state).is_none_or(|last| last.number < self.number
                || (last.number == self.number && (last.term.is_some() || self.is_finished()))),
            "a transaction is decided once"
        );
        let mut value = Vec::new();
        encode(&self, &mut value);
        let is_needed = self.is_open() || self.writes.as_ref().is_some_and(|all| !all.is_empty());
        state.set(Some(Held {
            value: value.into(),
            kind: Kind::String,
            expires_at: (!is_needed).then(|| now.saturating_add(ENDED_LASTS)),
        }));
        self
    }

    const fn single(number: u64, writes: Option<Writes>) -> Self {
        Self {
            number,
            writes,
            term: None,
        }
    }

    fn is_finished(&self) -> bool {
        self.writes.as_ref().is_some_and(Vec::is_empty)
    }

    fn is_open(&self) -> bool {
        self.term.is_some_and(|term| term.is_open)
    }

    fn commits(&self, number: u64) -> u32 {
        let term = self.term.filter(|_| self.number == number);
        term.map_or_default(|term| term.commits)
    }

    fn about(self, number: u64, key: Option<&Bytes>) -> StepReply {
        if self.number > number {
            return StepReply::Finished;
        }
        if self.is_open() {
            return StepReply::Open;
        }
        let Some(writes) = self.writes else {
            return StepReply::Aborted;
        };
        let mut writes = writes.into_iter();
        let write = writes.find_map(|(written, write)| (Some(&written) == key).then_some(write));
        StepReply::Committed(write.unwrap_or(Write::Nothing))
    }
}

pub(super) fn commit(state: &mut State, number: u64, writes: &Writes, now: Millis) -> StepReply {
    Decision::since(state, number)
        .unwrap_or_else(|| Decision::single(number, Some(writes.clone())).store(state, now))
        .about(number, None)
}

pub(super) fn abort(state: &mut State, number: u64, key: &Bytes, now: Millis) -> StepReply {
    closed(state, number, now).about(number, Some(key))
}

pub(super) fn close(state: &mut State, number: u64, now: Millis) -> StepReply {
    StepReply::Commits(closed(state, number, now).commits(number))
}

/// The record, after which this transaction commits nothing more.
fn closed(state: &mut State, number: u64, now: Millis) -> Decision {
    match Decision::since(state, number) {
        None => Decision::single(number, None).store(state, now),
        Some(mut open) if open.number == number && open.is_open() => {
            open.term.iter_mut().for_each(|term| term.is_open = false);
            open.store(state, now)
        }
        Some(decided) => decided,
    }
}

pub(super) fn extend(
    state: &mut State,
    number: u64,
    group: u32,
    writes: &Writes,
    now: Millis,
) -> StepReply {
    let last = Decision::since(state, number);
    let commits = last.as_ref().map_or_default(|last| last.commits(number));
    let is_open =
        last.is_none_or(|last| last.number == number && last.term.is_some_and(|term| term.is_open));
    // If the record was lost, others may have closed the term before that.
    if !is_open || group.checked_sub(1) != Some(commits) {
        return StepReply::Commits(commits);
    }
    let extended = Decision {
        number,
        writes: Some(writes.clone()),
        term: Some(Term {
            commits: group,
            is_open: true,
        }),
    };
    extended.store(state, now);
    StepReply::Commits(group)
}

pub(super) fn finish(state: &mut State, number: u64, now: Millis) -> StepReply {
    if let Some(mut last) =
        Decision::of(state).filter(|last| last.number == number && last.writes.is_some())
    {
        last.writes = Some(Vec::new());
        // The number of its commits stays, for a runner that is still in doubt about the last one.
        last.term.iter_mut().for_each(|term| term.is_open = false);
        last.store(state, now);
    }
    StepReply::Finished
}

pub(super) fn inspect(state: &mut State, number: u64, key: &Bytes) -> StepReply {
    Decision::since(state, number).map_or(StepReply::Open, |last| last.about(number, Some(key)))
}

/// The number of the transaction that the value of a decision record is about.
#[must_use]
pub fn decided_number(decision: &[u8]) -> Option<u64> {
    let decision: Decision = FrameReader::new(decision).read_own().ok()?;
    Some(decision.number)
}

/// What the transaction with this number has written, if the value of its decision record says that it is committed.
#[must_use]
pub fn committed_writes(decision: &[u8], number: u64) -> Option<Writes> {
    let decision: Decision = FrameReader::new(decision).read_own().ok()?;
    let is_decided = decision.number == number && !decision.is_open();
    decision.writes.filter(|_| is_decided)
}

/// Like [`committed_writes`], also for a term that may commit more.
#[must_use]
pub fn writes_so_far(decision: &[u8], number: u64) -> Option<Writes> {
    let decision: Decision = FrameReader::new(decision).read_own().ok()?;
    decision.writes.filter(|_| decision.number == number)
}

/// How long a record stays that no key needs: far longer than a coordinator tries to commit.
const ENDED_LASTS: Duration = Duration::from_hours(1);

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Millis = Millis(0);
    static KEY: Bytes = Bytes::from_static(b"k");

    fn set(value: &'static str) -> Writes {
        vec![(KEY.clone(), Write::of_string(value.into(), Millis(9)))]
    }

    fn writes_in(state: &mut State, number: u64) -> Option<Writes> {
        committed_writes(&state.held().unwrap().value, number)
    }

    #[test]
    fn others_see_the_writes_of_a_term_only_when_it_is_closed() {
        let state = &mut State::default();
        assert_eq!(extend(state, 5, 1, &set("a"), NOW), StepReply::Commits(1));
        assert_eq!(extend(state, 5, 2, &set("b"), NOW), StepReply::Commits(2));
        assert_eq!(inspect(state, 5, &KEY), StepReply::Open);
        assert_eq!(writes_in(state, 5), None);
        assert_eq!(abort(state, 4, &KEY, NOW), StepReply::Finished);
        let committed = StepReply::Committed(set("b").remove(0).1);
        assert_eq!(abort(state, 5, &KEY, NOW), committed);
        assert_eq!(extend(state, 5, 3, &set("c"), NOW), StepReply::Commits(2));
        assert_eq!(close(state, 5, NOW), StepReply::Commits(2));
        assert_eq!(writes_in(state, 5), Some(set("b")));
    }

    #[test]
    fn a_repeated_commit_changes_nothing() {
        let state = &mut State::default();
        extend(state, 5, 1, &set("a"), NOW);
        extend(state, 5, 2, &set("b"), NOW);
        assert_eq!(extend(state, 5, 1, &set("a"), NOW), StepReply::Commits(2));
        extend(state, 6, 1, &set("c"), NOW);
        assert_eq!(extend(state, 5, 3, &set("d"), NOW), StepReply::Commits(0));
        close(state, 6, NOW);
        assert_eq!(writes_in(state, 6), Some(set("c")));
    }

    #[test]
    fn a_term_does_not_go_on_in_a_record_that_was_lost() {
        let state = &mut State::default();
        assert_eq!(extend(state, 5, 2, &set("b"), NOW), StepReply::Commits(0));
        assert!(!state.is_changed());
    }

    #[test]
    fn earlier_versions_read_the_decision_of_a_single_transaction() {
        let state = &mut State::default();
        commit(state, 5, &set("a"), NOW);
        let mut reader = FrameReader::new(&state.held().unwrap().value);
        let released: (u64, Option<Writes>) = reader.read_own().unwrap();
        assert_eq!(released, (5, Some(set("a"))));
    }
}

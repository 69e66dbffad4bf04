//! A runner's term: what it has committed, and whether it may go on.

use std::time::Duration;

use bytes::Bytes;

use crate::TimePoint;
use quorate_command::{Step, TermWrites, Write};

/// Groups of transactions that share their locks and their decision record.
#[derive(Debug)]
pub struct Term<T> {
    number: u64,
    end: T,
    commits: u32,
    committed: TermWrites,
    /// The writes up to a group whose commit is not confirmed.
    proposed: Option<TermWrites>,
}

impl<T: TimePoint> Term<T> {
    /// A term that has the number of a transaction, and is about to lock its first keys.
    pub fn new(number: u64, now: T) -> Self {
        Self {
            number,
            end: now + TERM_MAX,
            commits: 0,
            committed: TermWrites::default(),
            proposed: None,
        }
    }

    /// How many groups are committed.
    pub const fn commits(&self) -> u32 {
        self.commits
    }

    /// What these groups have written.
    pub const fn committed(&self) -> &TermWrites {
        &self.committed
    }

    /// The step that commits the next group. The writes are those of all groups. It lists every key that the term holds, so
    /// that whoever closes the term can unlock them together.
    pub fn propose<'a>(
        &mut self,
        writes: TermWrites,
        held: impl Iterator<Item = &'a Bytes>,
    ) -> Step {
        assert!(self.proposed.is_none(), "a term has one commit in progress");
        assert!(
            self.commits < COMMITS_MAX,
            "a term that may not go on commits no more"
        );
        let write_of = |key: &Bytes| {
            let write = writes.0.get(key);
            (key.clone(), write.cloned().unwrap_or(Write::Nothing))
        };
        let listed = held.map(write_of);
        let step = Step::Extend(self.number, self.commits + 1, listed.collect());
        self.proposed = Some(writes);
        step
    }

    /// The step that finds out about a commit without a reply.
    pub const fn close(&self) -> Step {
        Step::Close(self.number)
    }

    /// The record has so many commits. Returns whether the proposed one is among them. If not, the term is over.
    pub fn on_commits(&mut self, commits: u32) -> bool {
        let Some(writes) = self.proposed.take().filter(|_| commits > self.commits) else {
            return false;
        };
        self.commits += 1;
        self.committed = writes;
        true
    }

    /// Whether another group may begin, while the term holds so many keys.
    pub fn may_go_on(&self, keys: usize, now: T) -> bool {
        now < self.end
            && self.commits < COMMITS_MAX
            && keys <= KEYS_MAX
            && self.committed.0.values().map(Write::bytes).sum::<usize>() <= BYTES_MAX
    }

    /// Until when the term waits for another transaction.
    pub fn idle_until(&self, round_trip: Duration, now: T) -> T {
        self.end.min(now + 2 * round_trip)
    }

    /// What to unlock these keys with. `None`: that is in doubt, so it is left to those who can read the record.
    pub fn unlocks(mut self, held: impl Iterator<Item = Bytes>) -> Option<Vec<(Bytes, Write)>> {
        let with_write = |key| {
            let write = self.committed.0.remove(&key).unwrap_or(Write::Nothing);
            (key, write)
        };
        self.proposed
            .is_none()
            .then(|| held.map(with_write).collect())
    }
}

/// For how long a writer asks a runner to leave its keys free. That grows with its wait, so that it gets its turn.
#[must_use]
pub fn gap_for(round_trip: Duration, waited: Duration) -> Duration {
    (2 * round_trip + waited / 4).min(2 * TERM_MAX)
}

/// No group begins later than this after the first one of its term.
pub const TERM_MAX: Duration = Duration::from_millis(100);
const COMMITS_MAX: u32 = 32;
/// Each script gets a copy of the states of all these.
const KEYS_MAX: usize = 192;
/// Every commit repeats them.
const BYTES_MAX: usize = 64 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: Bytes = Bytes::from_static(b"k");

    fn proposing(commits: u32) -> Term<Duration> {
        let mut term = Term::new(1, Duration::ZERO);
        for group in 1..=commits {
            term.propose(TermWrites::default(), [KEY].iter());
            assert!(term.on_commits(group));
        }
        term.propose(TermWrites([(KEY, Write::Delete)].into()), [KEY].iter());
        term
    }

    #[test]
    fn keys_are_unlocked_with_what_the_record_has() {
        for (commits, write) in [(2, Write::Nothing), (3, Write::Delete)] {
            let mut term = proposing(2);
            assert_eq!(term.on_commits(commits), commits == 3);
            assert_eq!(term.unlocks([KEY].into_iter()), Some(vec![(KEY, write)]));
        }
        assert_eq!(proposing(2).unlocks([KEY].into_iter()), None);
    }

    #[test]
    fn a_term_ends_at_each_of_its_limits() {
        let mut term = proposing(COMMITS_MAX - 1);
        assert!(term.may_go_on(KEYS_MAX, TERM_MAX / 2));
        assert!(!term.may_go_on(KEYS_MAX + 1, Duration::ZERO));
        assert!(!term.may_go_on(1, TERM_MAX));
        assert!(term.on_commits(COMMITS_MAX));
        assert!(!term.may_go_on(1, Duration::ZERO));
    }
}

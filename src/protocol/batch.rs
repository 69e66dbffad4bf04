//! Batches: what follows from the votes of their homes. `docs/design/order.md` has the argument.
//!
//! A batch pins its keys on their homes, and *offers* a version with its records. It is committed if every home votes yes, or if
//! its decision record says so. That takes a yes from a majority of each key's homes. So whoever polls a majority finds only yes
//! for a batch that was committed without its record, and may commit one for which it finds only yes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use quorate_core::model::{NodeTag, Stamp};

/// Homes that some keys of a batch have in common.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HomeSet {
    /// The homes.
    pub homes: Vec<NodeTag>,
    /// How many of them are a majority.
    pub need: u8,
    /// The hash of one of these keys, if possible of one that is written.
    pub witness: u64,
}

/// The replies of homes to one request of a coordinator.
#[derive(Debug, Clone, Default)]
pub struct BatchTally(BTreeMap<NodeTag, BatchVote>);

/// The reply of one home.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchVote {
    /// The home has done what was requested.
    Yes,
    /// The home has not, and never will.
    No,
    /// The call has failed, but may have reached the home.
    Unknown,
}

/// What a home replies to a poll.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Polled {
    /// What the home remembers of the batch.
    pub memory: BatchMemory,
    /// What its records show, for each home set.
    pub witnesses: Vec<Witness>,
}

/// What a home remembers of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BatchMemory {
    /// The home has voted yes, and has its pins.
    Yes,
    /// The home has no pins, and takes none.
    No,
    /// The home has stored the records.
    Committed,
    /// The coordinator has begun the next batch with this decision record, so no key needs the pins of this one.
    Finished,
    /// The home may have voted before it restarted.
    Forgotten,
}

/// What a home holds of the witness of a home set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Witness {
    /// The home holds the record of the batch.
    Stored,
    /// The home holds another record, or none.
    Lacking,
    /// The home is not complete for the witness, or for the decision record.
    Syncing,
    /// The node is no home of the witness.
    Elsewhere,
}

/// What a home does with pins whose coordinator is silent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    /// The outcome is certain: whether the batch is committed.
    Ended(bool),
    /// The home proposes to commit or to abort, and obeys the decision record.
    Propose(bool),
    /// More homes have to reply.
    Wait,
}

impl BatchTally {
    /// A home has replied, or its call has failed.
    pub fn on_vote(&mut self, home: NodeTag, vote: BatchVote) {
        self.0.insert(home, vote);
    }

    /// The vote of a home. `None`: it is still awaited.
    #[must_use]
    pub fn of(&self, home: NodeTag) -> Option<BatchVote> {
        self.0.get(&home).copied()
    }

    /// Whether a home has replied yes.
    #[must_use]
    pub fn is_yes(&self, home: NodeTag) -> bool {
        self.of(home) == Some(BatchVote::Yes)
    }

    /// Whether every home has replied yes.
    #[must_use]
    pub fn is_unanimous(&self, sets: &[HomeSet]) -> bool {
        sets.iter()
            .all(|set| set.homes.iter().all(|home| self.is_yes(*home)))
    }

    /// Whether a majority of each set has replied yes.
    #[must_use]
    pub fn has_majority(&self, sets: &[HomeSet]) -> bool {
        sets.iter()
            .all(|set| set.is_majority(|home| self.is_yes(home)))
    }

    /// Whether further replies can still bring a majority of each set.
    #[must_use]
    pub fn may_get_majority(&self, sets: &[HomeSet]) -> bool {
        let may_agree = |home| matches!(self.of(home), None | Some(BatchVote::Yes));
        sets.iter().all(|set| set.is_majority(may_agree))
    }

    /// Whether so many homes have replied no that nobody can ever commit the batch.
    #[must_use]
    pub fn is_blocked(&self, sets: &[HomeSet]) -> bool {
        let may_agree = |home| self.of(home) != Some(BatchVote::No);
        !sets.iter().all(|set| set.is_majority(may_agree))
    }
}

impl HomeSet {
    fn is_majority(&self, is_so: impl Fn(NodeTag) -> bool) -> bool {
        self.homes.iter().filter(|home| is_so(**home)).count() >= self.need.into()
    }

    /// The place of the report that a batch builds on, among those of the homes that have pinned a key. It is the newest one, and
    /// a majority must hold it: a write that only a minority has taken would otherwise be applied twice.
    #[must_use]
    pub fn base(&self, reports: impl Iterator<Item = Option<Stamp>>) -> Option<usize> {
        let reports = SmallVec::<_, 5>::from_iter(reports);
        let newest = reports.iter().max()?;
        let holders = reports.iter().filter(|report| *report == newest).count();
        let place = reports.iter().position(|report| report == newest)?;
        (holders >= self.need.into()).then_some(place)
    }
}

/// The replies to the poll of a home that recovers its pins.
#[derive(Debug)]
pub struct BatchPoll<'a> {
    sets: &'a [HomeSet],
    replies: BTreeMap<NodeTag, Polled>,
    /// The homes that have left the ring.
    gone: BTreeSet<NodeTag>,
}

impl<'a> BatchPoll<'a> {
    /// A poll without replies.
    #[must_use]
    pub const fn new(sets: &'a [HomeSet], gone: BTreeSet<NodeTag>) -> Self {
        Self {
            sets,
            replies: BTreeMap::new(),
            gone,
        }
    }

    /// A home has replied.
    pub fn on_reply(&mut self, home: NodeTag, polled: Polled) {
        self.replies.insert(home, polled);
    }

    /// What follows from the replies so far.
    #[must_use]
    pub fn recovery(&self) -> Recovery {
        let has = |memory| self.replies.values().any(|polled| polled.memory == memory);
        let may_agree = |home| self.memory(home) != Some(BatchMemory::No);
        let is_stored = |polled: &Polled| polled.witnesses.contains(&Witness::Stored);
        if has(BatchMemory::Committed) || self.replies.values().any(is_stored) {
            return Recovery::Ended(true);
        }
        if has(BatchMemory::Finished) || !self.sets.iter().all(|set| set.is_majority(may_agree)) {
            return Recovery::Ended(false);
        }
        let votes = Vec::from_iter((0..self.sets.len()).map(|place| self.vote_of(place)));
        if has(BatchMemory::No) || votes.contains(&Some(false)) {
            Recovery::Propose(false)
        } else if votes.contains(&None) {
            Recovery::Wait
        } else {
            Recovery::Propose(true)
        }
    }

    /// Whether a set of this home has lost its majority. Its homes then have to copy from this one before its pins can end.
    #[must_use]
    pub fn is_orphaned(&self, own: NodeTag, is_up: impl Fn(NodeTag) -> bool) -> bool {
        let is_complete = |place, home| match self.witness(place, home) {
            Some(witness) => matches!(witness, Witness::Stored | Witness::Lacking),
            None => is_up(home),
        };
        self.sets.iter().enumerate().any(|(place, set)| {
            set.homes.contains(&own) && !set.is_majority(|home| is_complete(place, home))
        })
    }

    /// The vote of a set in which nobody has replied no. Homes that have forgotten theirs may have taken it back, so they count
    /// as no once nobody is left who could show that the batch is stored.
    fn vote_of(&self, place: usize) -> Option<bool> {
        let set = &self.sets[place];
        if set.is_majority(|home| self.memory(home) == Some(BatchMemory::Yes)) {
            return Some(true);
        }
        let has_answered = |home: &NodeTag| match self.witness(place, *home) {
            Some(witness) => witness != Witness::Syncing,
            None => self.gone.contains(home),
        };
        set.homes.iter().all(has_answered).then_some(false)
    }

    fn memory(&self, home: NodeTag) -> Option<BatchMemory> {
        Some(self.replies.get(&home)?.memory)
    }

    fn witness(&self, place: usize, home: NodeTag) -> Option<Witness> {
        self.replies.get(&home)?.witnesses.get(place).copied()
    }
}

/// The first wire version whose homes take pins.
pub const PINS_SINCE: u32 = 17;
/// The most keys of a batch.
pub const BATCH_KEYS_MAX: usize = 1_024;
/// The most bytes of the commands of a batch, and of the values that one home returns for it.
pub const BATCH_BYTES_MAX: usize = 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::BatchMemory::{Committed, Finished, Forgotten, No, Yes};
    use super::Witness::{Lacking, Stored, Syncing};
    use super::*;
    use quorate_core::model::{HlcTime, Version};

    /// The homes 0 to 2, and 2 to 4.
    fn sets() -> [HomeSet; 2] {
        [0, 2].map(|first| HomeSet {
            homes: (first..first + 3).map(NodeTag).collect(),
            need: 2,
            witness: 0,
        })
    }

    fn recovery(replies: &[(u64, BatchMemory, Witness)]) -> Recovery {
        let sets = sets();
        let mut poll = BatchPoll::new(&sets, BTreeSet::new());
        for &(home, memory, witness) in replies {
            let witnesses = vec![witness; 2];
            poll.on_reply(NodeTag(home), Polled { memory, witnesses });
        }
        poll.recovery()
    }

    #[test]
    fn a_batch_needs_a_majority_of_each_set() {
        let mut tally = BatchTally::default();
        (0..3).for_each(|home| tally.on_vote(NodeTag(home), BatchVote::Yes));
        tally.on_vote(NodeTag(3), BatchVote::No);
        assert!(!tally.has_majority(&sets()) && tally.may_get_majority(&sets()));
        // A home whose reply is lost may have voted yes, so a poll may still commit the batch.
        tally.on_vote(NodeTag(4), BatchVote::Unknown);
        assert!(!tally.may_get_majority(&sets()) && !tally.is_blocked(&sets()));
        tally.on_vote(NodeTag(4), BatchVote::Yes);
        assert!(tally.has_majority(&sets()) && !tally.is_unanimous(&sets()));
        tally.on_vote(NodeTag(4), BatchVote::No);
        assert!(tally.is_blocked(&sets()));
    }

    #[test]
    fn a_batch_builds_only_on_what_a_majority_holds() {
        let stamp = |time| {
            let hlc = HlcTime(time);
            Some(Stamp::fresh(Version {
                hlc,
                node: NodeTag(0),
            }))
        };
        let base = |reports: &[Option<Stamp>]| sets()[0].base(reports.iter().copied());
        assert_eq!(base(&[stamp(1), stamp(2), stamp(2)]), Some(1));
        assert_eq!(base(&[stamp(1), stamp(1), stamp(2)]), None);
        assert_eq!(base(&[None, None]), Some(0));
        assert_eq!(base(&[None, None, stamp(1)]), None);
    }

    #[test]
    fn a_poll_commits_only_if_it_finds_nothing_but_yes() {
        let two = [(1, Yes, Lacking), (2, Yes, Lacking)];
        let with = |more: &[_]| recovery(&[&two[..], more].concat());
        assert_eq!(with(&[]), Recovery::Wait);
        assert_eq!(with(&[(3, Yes, Lacking)]), Recovery::Propose(true));
        assert_eq!(with(&[(3, No, Lacking)]), Recovery::Propose(false));
        assert_eq!(
            with(&[(3, No, Lacking), (4, No, Lacking)]),
            Recovery::Ended(false)
        );
        assert_eq!(
            with(&[(3, No, Lacking), (4, Committed, Lacking)]),
            Recovery::Ended(true)
        );
        assert_eq!(with(&[(3, Finished, Lacking)]), Recovery::Ended(false));
    }

    #[test]
    fn records_speak_for_homes_that_have_forgotten_their_votes() {
        let forgotten = |last| {
            let restarted = [
                (2, Forgotten, Lacking),
                (3, Forgotten, Lacking),
                (4, Forgotten, last),
            ];
            recovery(&[&[(0, Yes, Lacking), (1, Yes, Lacking)][..], &restarted].concat())
        };
        assert_eq!(forgotten(Stored), Recovery::Ended(true));
        assert_eq!(forgotten(Syncing), Recovery::Wait);
        assert_eq!(forgotten(Lacking), Recovery::Propose(false));
    }
}

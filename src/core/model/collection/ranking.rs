//! The members of a sorted set, with their scores.

use std::cmp::Ordering;

use bytes::Bytes;
use smallvec::SmallVec;

use super::bulk::batch_len;
use super::index::NameIndex;
use super::runs::{EntryPlace, Form, Parts, RunWriter, Runs, is_less};

/// A score: any number except NaN.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Score(f64);

impl Score {
    /// `None`: it is not a number.
    #[must_use]
    pub const fn new(score: f64) -> Option<Self> {
        match score.is_nan() {
            true => None,
            false => Some(Self(score)),
        }
    }

    /// The number.
    #[must_use]
    pub const fn get(self) -> f64 {
        self.0
    }

    /// Decodes a score. Missing bytes at the end are zeros: those of most numbers are.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let zeros = size_of::<f64>().checked_sub(bytes.len())?;
        let bits = bytes
            .iter()
            .fold(0_u64, |bits, byte| bits << 8 | u64::from(*byte));
        Self::new(f64::from_bits(bits << (8 * zeros.min(7))))
    }

    fn encode(self) -> ([u8; size_of::<f64>()], usize) {
        let bytes = self.0.to_be_bytes();
        let zeros = bytes.iter().rev().take_while(|byte| **byte == 0).count();
        (bytes, bytes.len() - zeros)
    }
}

impl Eq for Score {}

impl PartialOrd for Score {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Score {
    fn cmp(&self, other: &Self) -> Ordering {
        // It is never NaN. 0 and -0 are equal, as in Redis.
        self.0.partial_cmp(&other.0).unwrap_or(Ordering::Equal)
    }
}

/// The members of a sorted set, in the order of their scores. Those with the same score are sorted by name.
#[derive(Debug, Clone)]
pub struct Ranking {
    runs: Runs,
    /// The store keeps it with each large sorted set. For a smaller one it is only created if
    /// several members are looked up.
    pub(super) index: Option<NameIndex>,
    searches: usize,
}

impl Default for Ranking {
    fn default() -> Self {
        Self {
            runs: Runs::new(Form::Pairs),
            index: None,
            searches: 0,
        }
    }
}

impl Ranking {
    pub(super) fn find_entries(value: &Bytes) -> Option<Self> {
        let runs = Runs::decode(Form::Pairs, value)?;
        let mut last: Option<(Score, &[u8])> = None;
        for (member, score) in runs.iter() {
            let next = (Score::decode(score)?, member);
            if last.is_some_and(|last| last >= next) {
                return None;
            }
            last = Some(next);
        }
        Some(Self {
            runs,
            ..Self::default()
        })
    }

    pub(super) const fn with(&self, runs: Runs) -> Self {
        Self {
            runs,
            index: None,
            searches: self.searches,
        }
    }

    pub(super) const fn runs(&self) -> &Runs {
        &self.runs
    }

    /// A sorted set with these members, which are all different.
    #[must_use]
    pub fn of_members<'a, M: Iterator<Item = (&'a [u8], Score)>>(members: M) -> Self {
        let mut members: Vec<_> = members.map(|(member, score)| (score, member)).collect();
        members.sort_unstable();
        let mut out = RunWriter::new(Form::Pairs);
        for (score, member) in members {
            push(member, score, &mut out);
        }
        Self::default().with(out.finish())
    }

    /// The score of a member.
    pub fn score(&mut self, member: &[u8]) -> Option<Score> {
        if self.index.is_none() && self.runs.len() > SEARCHED_MAX {
            self.searches += 1;
            if self.searches > SEARCHES_MAX {
                self.index = Some(NameIndex::of(&self.runs));
            }
        }
        Score::decode(match &self.index {
            Some(index) => index.get(member)?,
            None => self.runs.iter().find(|(name, _)| *name == member)?.1,
        })
    }

    /// Sets the score of a member.
    pub fn set(&mut self, member: &[u8], score: Score) {
        let before = self.score(member);
        self.replace(member, before, Some(score));
    }

    /// Removes a member. Returns whether it was one.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let before = self.score(member);
        self.replace(member, before, None);
        before.is_some()
    }

    /// Changes members. `change` gets the argument and the present score of each, and returns the new score; `None` stands for
    /// no member. Only the changes of one member keep their order.
    pub fn change_all<'a, A, I>(
        &mut self,
        mut changes: I,
        mut change: impl FnMut(&A, Option<Score>) -> Option<Score>,
    ) where
        I: Iterator<Item = (A, &'a [u8])> + Clone,
    {
        let count = changes.clone().count();
        if batch_len(count, self.runs.len()).is_none() {
            for (argument, member) in changes {
                let before = self.score(member);
                self.replace(member, before, change(&argument, before));
            }
            return;
        }
        while let Some(len) = batch_len(usize::MAX, self.runs.len())
            && let batch @ [_, ..] = &Vec::from_iter(changes.by_ref().take(len))[..]
        {
            self.change_batch(batch, &mut change);
        }
    }

    /// One pass over the index finds the present scores, and one over the entries moves the members.
    fn change_batch<A>(
        &mut self,
        batch: &[(A, &[u8])],
        mut change: impl FnMut(&A, Option<Score>) -> Option<Score>,
    ) {
        let index = self.index.get_or_insert_with(|| NameIndex::of(&self.runs));
        // The entries that are added (`true`) or removed.
        let mut edits = Vec::new();
        index.edit_all(
            batch,
            |(_, member)| member,
            |same, held| {
                let before = held.and_then(Score::decode);
                let (member, after) = same.fold((&[][..], before), |(_, score), next| {
                    (next.1, change(&next.0, score))
                });
                if !is_same(before, after) {
                    // -0 takes the place of 0.
                    let moved = before.filter(|_| before != after);
                    edits.extend(moved.map(|score| (score, member, false)));
                    edits.extend(after.map(|score| (score, member, true)));
                }
                let (bytes, length) = after?.encode();
                Some(SmallVec::<u8, 8>::from(&bytes[..length]))
            },
        );
        edits.sort_unstable();
        self.runs.edit_all(
            edits.into_iter(),
            |entry, &(score, member, _)| (score_of(entry), entry.0).cmp(&(score, member)),
            |(score, member, is_added), _, out| {
                if is_added {
                    push(member, score, out);
                }
            },
        );
    }

    /// Gives a member that has the score `before` another one.
    fn replace(&mut self, member: &[u8], before: Option<Score>, after: Option<Score>) {
        if is_same(before, after) {
            return;
        }
        if let Some(before) = before {
            self.runs.splice(self.place(before, member), 1, &[]);
        }
        let encoded = after.map(Score::encode);
        let encoded = encoded.as_ref().map(|(bytes, length)| &bytes[..*length]);
        if let Some((score, encoded)) = after.zip(encoded) {
            self.runs
                .splice(self.place(score, member), 0, &[(member, encoded)]);
        }
        if let Some(index) = &mut self.index {
            index.put(member, encoded);
        }
    }

    /// Removes so many members from this rank on.
    pub fn remove_ranks(&mut self, from: usize, count: usize) {
        let place = self.runs.place(from);
        // It is made again when it is needed.
        self.index.take_if(|index| index.are_many(count));
        if let Some(index) = &mut self.index {
            let removed = self.runs.iter_from(place).take(count);
            removed.for_each(|(member, _)| index.put(member, None));
        }
        self.runs.splice(place, count, &[]);
    }

    /// The number of members before this one.
    pub fn rank(&mut self, member: &[u8]) -> Option<(usize, Score)> {
        let score = self.score(member)?;
        Some((self.runs.number(self.place(score, member)), score))
    }

    /// The number of members at the beginning for which this is true.
    pub fn count_before(&self, mut is_before: impl FnMut(Score, &[u8]) -> bool) -> usize {
        let place = self.runs.find(|entry| is_before(score_of(entry), entry.0));
        self.runs.number(place)
    }

    /// The members from this rank on, with their scores.
    pub fn members_from(&self, rank: usize) -> impl Iterator<Item = (&[u8], Score)> {
        let entries = self.runs.iter_from(self.runs.place(rank));
        entries.map(|entry| (entry.0, score_of(entry)))
    }

    /// The member with this rank.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn at(&self, rank: usize) -> Option<(&[u8], Score)> {
        let entry = self.runs.get(self.runs.place(rank))?;
        Some((entry.0, score_of(entry)))
    }

    fn place(&self, score: Score, member: &[u8]) -> EntryPlace {
        self.runs.find(|entry| match score_of(entry).cmp(&score) {
            Ordering::Equal => is_less(entry.0, member),
            order => order.is_lt(),
        })
    }
}

/// Unlike `==`, it tells 0 from -0.
fn is_same(a: Option<Score>, b: Option<Score>) -> bool {
    a.map(|score| score.0.to_bits()) == b.map(|score| score.0.to_bits())
}

fn push(member: &[u8], score: Score, out: &mut RunWriter) {
    let (bytes, length) = score.encode();
    out.push((member, &bytes[..length]));
}

/// The scores were checked when the value was decoded.
fn score_of(entry: Parts<'_>) -> Score {
    let (_member, score) = entry;
    Score::decode(score).unwrap_or(Score(0.0))
}

/// Up to this length, a search from the beginning is as fast as one by name.
const SEARCHED_MAX: usize = 128;
/// Most commands look up few members. For those, a search is cheaper than sorting all members.
const SEARCHES_MAX: usize = 4;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::model::{Collected, Collection, Damaged, Kind, difference};

    fn checked(ranking: &Ranking, map: &BTreeMap<u16, i32>) -> Result<(), TestCaseError> {
        let mut sorted: Vec<(i32, u16)> = map.iter().map(|(name, score)| (*score, *name)).collect();
        sorted.sort_unstable();
        prop_assert_eq!(ranking.len(), sorted.len());
        for (rank, (score, name)) in sorted.into_iter().enumerate() {
            let member = name.to_be_bytes();
            let score = Score(f64::from(score));
            prop_assert_eq!(ranking.at(rank), Some((&member[..], score)));
        }
        Ok(())
    }

    proptest! {
        #[test]
        #[ignore = "slow without optimisation"]
        fn members_are_in_the_order_of_their_scores(
            steps in prop::collection::vec((0..300_u16, prop::option::of(-20..20_i32)), 0..500),
            removed in (0..300_usize, 0..300_usize),
        ) {
            let mut ranking = Ranking::default();
            let mut map = BTreeMap::new();
            for (name, score) in steps {
                let member = name.to_be_bytes();
                match score {
                    Some(score) => {
                        ranking.set(&member, Score(f64::from(score)));
                        map.insert(name, score);
                    }
                    None => prop_assert_eq!(ranking.remove(&member), map.remove(&name).is_some()),
                }
                let expected = map.get(&name).map(|score| Score(f64::from(*score)));
                prop_assert_eq!(ranking.score(&member), expected);
            }
            checked(&ranking, &map)?;
            let mut back = Ranking::decode(&ranking.runs().encode()).unwrap();
            checked(&back, &map)?;
            let gone = back.runs.iter_from(back.runs.place(removed.0)).take(removed.1);
            let gone: Vec<Vec<u8>> = gone.map(|(name, _)| name.to_vec()).collect();
            back.remove_ranks(removed.0, removed.1);
            for name in gone {
                map.remove(&u16::from_be_bytes([name[0], name[1]]));
            }
            checked(&back, &map)?;
            for (name, score) in &map {
                let (rank, found) = back.rank(&name.to_be_bytes()).unwrap();
                prop_assert_eq!(found, Score(f64::from(*score)));
                prop_assert_eq!(back.at(rank).unwrap().0, &name.to_be_bytes()[..]);
            }
        }

        #[test]
        #[ignore = "slow without optimisation"]
        fn a_copy_that_gets_the_changes_finds_the_same_members(
            held in 0..2_000_u16,
            changes in prop::collection::vec((0..2_000_u16, prop::option::of(-5..5_i32)), 1..8),
        ) {
            let score = |score: i32| Score(f64::from(score));
            let mut ranking = Ranking::default();
            for name in 0..held {
                ranking.set(&name.to_be_bytes(), score(i32::from(name % 10)));
            }
            let before = Collection::from(ranking.clone()).indexed();
            let copy = Collection::decode(Kind::SortedSet, &before.encode()).unwrap().indexed();
            let mut after = Ranking::of(before.clone()).unwrap();
            for (name, changed) in &changes {
                match changed {
                    Some(changed) => after.set(&name.to_be_bytes(), score(*changed)),
                    None => drop(after.remove(&name.to_be_bytes())),
                }
            }
            if let Some(difference) = difference(&before.parts(), &after.runs.parts()) {
                let copy = copy.patched(&crate::model::changes(&difference).unwrap()).unwrap();
                prop_assert_eq!(copy.encode(), after.runs.encode());
                let mut copy = Ranking::of(copy).unwrap();
                let names = copy.index.clone().unwrap();
                prop_assert_eq!(names.iter_from(0).count(), copy.len());
                for (member, score) in after.runs.iter() {
                    prop_assert_eq!(copy.score(member), Score::decode(score));
                }
            }
        }

        #[test]
        fn scores_come_back(number: f64) {
            if let Some(score) = Score::new(number) {
                let (bytes, length) = score.encode();
                prop_assert_eq!(Score::decode(&bytes[..length]).map(|s| s.0.to_bits()), Some(number.to_bits()));
            }
        }
    }

    #[test]
    fn values_out_of_order_are_refused() {
        let [one, two] = [1.0, 2.0].map(|score| Score(score).encode());
        let entry = |name, score: &([u8; 8], usize)| {
            [
                &[1, name, u8::try_from(score.1).unwrap()],
                &score.0[..score.1],
            ]
            .concat()
        };
        let decode = |entries: [Vec<u8>; 2]| Ranking::decode(&Bytes::from(entries.concat())).err();
        assert_eq!(decode([entry(b'b', &one), entry(b'a', &two)]), None);
        assert_eq!(
            decode([entry(b'b', &two), entry(b'a', &one)]),
            Some(Damaged)
        );
        assert_eq!(
            decode([entry(b'b', &one), entry(b'a', &one)]),
            Some(Damaged)
        );
    }
}

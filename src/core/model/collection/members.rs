//! The members of a set.

use bytes::Bytes;

use super::bulk::{batch_len, put_by_name};
use super::index::NameIndex;
use super::runs::{EntryPlace, Form, Runs};

/// The members of a set, sorted, so that each is found in O(log n) time.
#[derive(Debug, Clone)]
pub struct Members {
    runs: Runs,
    /// Only a large one has it.
    pub(super) index: Option<NameIndex>,
}

impl Default for Members {
    fn default() -> Self {
        Self {
            runs: Runs::new(Form::Names),
            index: None,
        }
    }
}

impl Members {
    pub(super) fn find_entries(value: &Bytes) -> Option<Self> {
        let runs = Runs::decode(Form::Names, value)?;
        let is_sorted = runs.iter().is_sorted_by(|a, b| a < b);
        is_sorted.then_some(Self { runs, index: None })
    }

    #[expect(clippy::unused_self, reason = "all collections have the same method")]
    pub(super) const fn with(&self, runs: Runs) -> Self {
        Self { runs, index: None }
    }

    pub(super) const fn runs(&self) -> &Runs {
        &self.runs
    }

    /// A set with these members, which are sorted and different.
    #[must_use]
    pub fn of_sorted<'a, M: Iterator<Item = &'a [u8]>>(members: M) -> Self {
        let members: Vec<_> = members.map(|member| (member, &[][..])).collect();
        let mut runs = Runs::new(Form::Names);
        runs.splice(EntryPlace::default(), 0, &members);
        Self { runs, index: None }
    }

    /// Whether the set contains `member`.
    #[must_use]
    pub fn contains(&self, member: &[u8]) -> bool {
        self.place(member).is_ok()
    }

    /// Adds a member. Returns whether it is new.
    pub fn add(&mut self, member: &[u8]) -> bool {
        let place = self.place(member);
        if let Err(place) = place {
            self.runs.splice(place, 0, &[(member, &[])]);
            if let Some(index) = &mut self.index {
                index.put(member, Some(&[]));
            }
        }
        place.is_err()
    }

    /// Removes a member. Returns whether it was one.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let place = self.place(member);
        if let Ok(place) = place {
            self.remove_at(place);
        }
        place.is_ok()
    }

    /// Adds members. Returns how many are new.
    pub fn add_all<'a, M: Iterator<Item = &'a [u8]> + Clone>(&mut self, members: M) -> usize {
        let Some(len) = batch_len(members.clone().count(), self.runs.len()) else {
            return members.filter(|member| self.add(member)).count();
        };
        let changes = members.map(|member| (member, Some(&[][..])));
        put_by_name(&mut self.runs, &mut self.index, changes, len)
    }

    /// Removes members. Returns how many there were.
    pub fn remove_all<'a, M: Iterator<Item = &'a [u8]> + Clone>(&mut self, members: M) -> usize {
        let Some(len) = batch_len(members.clone().count(), self.runs.len()) else {
            return members.filter(|member| self.remove(member)).count();
        };
        let changes = members.map(|member| (member, None));
        put_by_name(&mut self.runs, &mut self.index, changes, len)
    }

    /// Removes the member with this number, and returns it.
    pub fn take(&mut self, number: usize) -> Option<Bytes> {
        let place = self.runs.place(number);
        let (member, _) = self.runs.share(place)?;
        self.remove_at(place);
        Some(member)
    }

    /// Removes the members with these numbers, which are in order. Returns them encoded.
    #[must_use]
    pub fn take_many(&mut self, numbers: &[usize]) -> Bytes {
        if numbers.len() < self.runs.len() / MANY {
            let found = numbers.iter().map(|number| self.runs.place(*number));
            let taken = Form::Names.encode(found.filter_map(|place| self.runs.get(place)));
            // From the end, so that the numbers of the others stay the same.
            for number in numbers.iter().rev() {
                self.remove_at(self.runs.place(*number));
            }
            return taken;
        }
        let those = |are_taken: bool| {
            let mut rest = numbers.iter().copied().peekable();
            let numbered = self.runs.iter().enumerate();
            let entries = numbered.filter_map(move |(number, entry)| {
                let is_taken = rest.next_if_eq(&number).is_some();
                (is_taken == are_taken).then_some(entry)
            });
            Form::Names.encode(entries)
        };
        let taken = those(true);
        let left = those(false);
        // They were encoded here, so they can be decoded.
        let left = Runs::decode(Form::Names, &left);
        self.runs = left.map_or_else(|| Runs::new(Form::Names), |left| left.owned());
        self.index = None;
        taken
    }

    fn remove_at(&mut self, place: EntryPlace) {
        if let Some((index, entry)) = self.index.as_mut().zip(self.runs.get(place)) {
            index.put(entry.0, None);
        }
        self.runs.splice(place, 1, &[]);
    }

    /// The place of a member, or the one that it would have.
    fn place(&self, member: &[u8]) -> Result<EntryPlace, EntryPlace> {
        let place = self.runs.find_name(member);
        match self
            .runs
            .get(place)
            .is_some_and(|(other, _)| other == member)
        {
            true => Ok(place),
            false => Err(place),
        }
    }
}

/// If more than one of so many members is removed, all are encoded again: that takes less time.
const MANY: usize = 64;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::model::{Collected, Damaged};

    proptest! {
        #[test]
        fn members_are_those_of_a_set(steps: Vec<(bool, [u8; 1])>) {
            let mut members = Members::default();
            let mut set = BTreeSet::new();
            for (is_added, member) in steps {
                match is_added {
                    true => prop_assert_eq!(members.add(&member), set.insert(member)),
                    false => prop_assert_eq!(members.remove(&member), set.remove(&member)),
                }
                prop_assert!(members.entries().eq(set.iter().map(|member| (&member[..], &[][..]))));
                prop_assert_eq!(members.contains(&member), is_added);
            }
            let back = Members::decode(&members.runs().encode()).unwrap();
            prop_assert!(back.entries().eq(members.entries()));
        }
    }

    #[test]
    fn a_few_members_and_many_are_taken_from_any_place() {
        let names: Vec<[u8; 2]> = (0..1_000_u16).map(u16::to_be_bytes).collect();
        let all = Members::of_sorted(names.iter().map(|name| &name[..]));
        for step in [1, 2, 100, 999] {
            let mut members = all.clone();
            let numbers: Vec<usize> = (0..1_000).step_by(step).collect();
            let taken = members.take_many(&numbers);
            let taken = Members::decode(&taken).unwrap();
            let expected = numbers.iter().map(|number| &names[*number][..]);
            assert!(taken.entries().map(|(name, _)| name).eq(expected));
            assert_eq!(members.len(), 1_000 - numbers.len());
            assert!(
                names
                    .iter()
                    .all(|name| members.contains(name) != taken.contains(name))
            );
        }
    }

    #[test]
    fn members_out_of_order_are_refused() {
        let value = Bytes::from_static(&[1, b'b', 1, b'a']);
        assert_eq!(Members::decode(&value).err(), Some(Damaged));
    }
}

//! The fields of a hash.

use bytes::Bytes;

use super::bulk::{batch_len, put_by_name};
use super::index::NameIndex;
use super::runs::{EntryPlace, Form, Parts, Runs};
use super::sorted_by_name;

/// The fields of a hash, which can be changed.
///
/// As in Redis, up to 512 fields stay in the order in which they were first written. More are sorted by name, so that each
/// is found in O(log n) time.
#[derive(Debug, Clone)]
pub struct Fields {
    runs: Runs,
    is_sorted: bool,
    /// Only a large one has it.
    pub(super) index: Option<NameIndex>,
}

impl Default for Fields {
    fn default() -> Self {
        Self {
            runs: Runs::new(Form::Fields),
            is_sorted: false,
            index: None,
        }
    }
}

impl Fields {
    pub(super) fn find_entries(value: &Bytes) -> Option<Self> {
        let runs = Runs::decode(Form::Fields, value)?;
        let mut fields = Self {
            runs,
            is_sorted: false,
            index: None,
        };
        fields.sort_if_many();
        Some(fields)
    }

    pub(super) fn with(&self, runs: Runs) -> Self {
        // Another node, which has seen only the few fields that are left, adds the next ones at the end.
        let is_sorted = self.is_sorted && runs.len() > WRITTEN_MAX;
        let mut fields = Self {
            runs,
            is_sorted,
            index: None,
        };
        fields.sort_if_many();
        fields
    }

    pub(super) const fn runs(&self) -> &Runs {
        &self.runs
    }

    /// The value of a field.
    #[must_use]
    pub fn get(&self, field: &[u8]) -> Option<Bytes> {
        let place = self.place(field).ok()?;
        self.runs.share(place).map(|(_, value)| value)
    }

    pub(super) fn value(&self, field: &[u8]) -> Option<&[u8]> {
        Some(self.runs.get(self.place(field).ok()?)?.1)
    }

    /// Sets a field. Returns whether it is new.
    pub fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        match self.place(field) {
            Ok(place) => {
                if self.runs.get(place) != Some((field, value)) {
                    self.runs.splice(place, 1, &[(field, value)]);
                }
                false
            }
            Err(place) => {
                self.runs.splice(place, 0, &[(field, value)]);
                self.sort_if_many();
                if let Some(index) = &mut self.index {
                    index.put(field, Some(value));
                }
                true
            }
        }
    }

    /// Removes a field. Returns whether it existed.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        let place = self.place(field);
        if let Ok(place) = place {
            self.runs.splice(place, 1, &[]);
            if let Some(index) = &mut self.index {
                index.put(field, None);
            }
        }
        place.is_ok()
    }

    /// Sets fields. Returns how many are new.
    pub fn set_all<'a, P: Iterator<Item = Parts<'a>> + Clone>(&mut self, mut pairs: P) -> usize {
        let mut added = 0;
        while !self.is_sorted
            && let Some((field, value)) = pairs.next()
        {
            added += usize::from(self.set(field, value));
        }
        let Some(len) = batch_len(pairs.clone().count(), self.runs.len()) else {
            return added
                + pairs
                    .filter(|(field, value)| self.set(field, value))
                    .count();
        };
        let changes = pairs.map(|(field, value)| (field, Some(value)));
        added + put_by_name(&mut self.runs, &mut self.index, changes, len)
    }

    /// Removes fields. Returns how many existed.
    pub fn remove_all<'a, F: Iterator<Item = &'a [u8]> + Clone>(&mut self, fields: F) -> usize {
        let len = batch_len(fields.clone().count(), self.runs.len());
        let Some(len) = len.filter(|_| self.is_sorted) else {
            return fields.filter(|field| self.remove(field)).count();
        };
        let changes = fields.map(|field| (field, None));
        put_by_name(&mut self.runs, &mut self.index, changes, len)
    }

    /// Only the fields for whose names this is true.
    #[must_use]
    pub fn retained(&self, is_kept: impl Fn(&[u8]) -> bool) -> Self {
        let kept = self.runs.iter().filter(|(name, _)| is_kept(name));
        let runs = Runs::decode(Form::Fields, &Form::Fields.encode(kept));
        // They were encoded here, so they can be decoded.
        let runs = runs.map_or_else(|| Runs::new(Form::Fields), |runs| runs.owned());
        self.with(runs)
    }

    /// The place of a field, or the one that it would have.
    fn place(&self, field: &[u8]) -> Result<EntryPlace, EntryPlace> {
        let place = match self.is_sorted {
            true => self.runs.find_name(field),
            false => {
                let number = self.runs.iter().position(|(name, _)| name == field);
                self.runs.place(number.unwrap_or(self.runs.len()))
            }
        };
        let found = self.runs.get(place);
        match found.is_some_and(|(name, _)| name == field) {
            true => Ok(place),
            false => Err(place),
        }
    }

    fn sort_if_many(&mut self) {
        if self.is_sorted || self.runs.len() <= WRITTEN_MAX {
            return;
        }
        self.is_sorted = true;
        if !self.runs.iter().is_sorted_by(|(a, _), (b, _)| a < b) {
            let before = self.runs.clone();
            let sorted = sorted_by_name(before.iter());
            self.runs
                .splice(EntryPlace::default(), before.len(), &sorted);
        }
    }
}

/// How many fields stay in the order in which they were written.
const WRITTEN_MAX: usize = 512;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::model::{Collected, Collection, Kind, changes, difference};

    #[test]
    #[ignore = "slow without optimisation"]
    fn few_fields_keep_their_order_and_many_are_found_quickly() {
        let mut fields = Fields::default();
        for name in ["c", "a", "b", "a"] {
            fields.set(name.as_bytes(), b"v");
        }
        let names = fields.entries().map(|(name, _)| name[0]);
        assert_eq!(names.collect::<Vec<_>>(), b"cab");
        for number in (0..40_000_u32).rev() {
            assert!(fields.set(&number.to_le_bytes(), b"v"));
        }
        let encoded = fields.runs().encode();
        let mut back = Fields::decode(&encoded).unwrap();
        assert!(back.is_sorted && back.len() == 40_003);
        for number in 0..40_000_u32 {
            assert_eq!(back.get(&number.to_le_bytes()).as_deref(), Some(&b"v"[..]));
            assert!(back.remove(&number.to_le_bytes()));
            assert!(!back.remove(&number.to_le_bytes()));
        }
        assert_eq!(back.len(), 3);
    }

    /// Regression test: a field that another node had added was not found, and was then added a second time.
    #[test]
    fn nodes_that_know_the_same_fields_find_them_in_any_order() {
        let mut fields = Fields::default();
        for number in 100..700_u32 {
            fields.set(number.to_string().as_bytes(), &[b'v'; 20]);
        }
        for number in 500..700_u32 {
            fields.remove(number.to_string().as_bytes());
        }
        let here = Collection::from(fields);
        let there = Collection::decode(Kind::Hash, &here.encode()).unwrap();
        let mut changed = Fields::of(there.clone()).unwrap();
        changed.set(b"0", b"new");
        let difference = difference(&there.parts(), &changed.runs().parts()).unwrap();
        let mut here = Fields::of(here.patched(&changes(&difference).unwrap()).unwrap()).unwrap();
        assert_eq!(here.get(b"0").as_deref(), Some(&b"new"[..]));
        assert!(!here.set(b"0", b"newer"));
    }

    proptest! {
        #[test]
        #[ignore = "slow without optimisation"]
        fn fields_come_back(pairs in prop::collection::vec((any::<Vec<u8>>(), any::<Vec<u8>>()), 0..600)) {
            let mut fields = Fields::default();
            let mut map = BTreeMap::new();
            for (field, value) in &pairs {
                prop_assert_eq!(fields.set(field, value), map.insert(field, value).is_none());
            }
            let back = Fields::decode(&fields.runs().encode()).unwrap();
            prop_assert_eq!(back.len(), map.len());
            for (field, value) in map {
                prop_assert_eq!(back.get(field), Some(Bytes::copy_from_slice(value)));
                prop_assert!(fields.remove(field));
            }
            prop_assert!(fields.is_empty() && fields.bytes() == 0);
        }
    }
}

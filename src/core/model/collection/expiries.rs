//! When the fields of a hash expire.

use bytes::{BufMut, Bytes};

use super::runs::{Entries, EntryPlace, Form, Parts, Runs};
use crate::model::Millis;
use crate::model::patch::Splice;

/// When the fields of a hash expire. Fields that are not listed never expire. Each search and each change takes O(log n)
/// time.
///
/// The value of such a hash begins with [`FieldExpiries::head`]. The names and times follow, and then the fields.
#[derive(Debug, Clone)]
pub struct FieldExpiries {
    /// Sorted by name, as in the value.
    by_name: Runs,
    /// The entries of `by_name`, sorted by expiry time and then by name.
    by_time: Runs,
}

impl Default for FieldExpiries {
    fn default() -> Self {
        Self {
            by_name: Runs::new(Form::Times),
            by_time: Runs::new(Form::Times),
        }
    }
}

impl FieldExpiries {
    /// The expiries in the value of a hash, and its fields. Both share the memory of the value. `None`: it is damaged.
    #[must_use]
    pub fn split(value: &Bytes) -> Option<(Self, Bytes)> {
        let count = count_in(value)?;
        let entries = Entries::of(Form::Times, &value[HEAD_BYTES..]).take(count);
        let end = HEAD_BYTES + entries.map(|entry| Form::Times.bytes(entry)).sum::<usize>();
        let by_name = Runs::decode(Form::Times, &value.slice(HEAD_BYTES..end))?;
        let is_valid = by_name.len() == count && by_name.iter().is_sorted_by(|a, b| a.0 < b.0);
        is_valid.then(|| (Self::of(by_name), value.slice(end..)))
    }

    /// The first expiry after `now` in the value of a hash, without decoding it.
    #[must_use]
    pub fn next_in(value: &[u8], now: Millis) -> Option<Millis> {
        let count = count_in(value)?;
        let entries = Entries::of(Form::Times, &value[HEAD_BYTES..]).take(count);
        entries.map(time_of).filter(|at| *at > now).min()
    }

    fn of(by_name: Runs) -> Self {
        let mut sorted: Vec<_> = by_name.iter().collect();
        // Stable: names with the same time stay in order.
        sorted.sort_by_key(|entry| time_of(*entry));
        let mut by_time = Runs::new(Form::Times);
        by_time.splice(EntryPlace::default(), 0, &sorted);
        Self { by_name, by_time }
    }

    /// Sets when a field expires; `None`: never.
    pub fn set(&mut self, field: &[u8], at: Option<Millis>) {
        let before = self.get(field);
        if before == at {
            return;
        }
        if let Some(before) = before {
            self.unlist((field, &before.0.to_le_bytes()));
        }
        let time = at.map(|at| at.0.to_le_bytes());
        let added = time.as_ref().map(|time| (field, &time[..]));
        let place = self.by_name.find(|(name, _)| name < field);
        let removed = usize::from(before.is_some());
        self.by_name.splice(place, removed, added.as_slice());
        if let Some(added) = added {
            self.list(added);
        }
    }

    /// Only those that have not passed, in time proportional to all.
    #[must_use]
    pub fn later_than(&self, now: Millis) -> Self {
        let later = self.by_name.iter().filter(|entry| time_of(*entry) > now);
        let mut by_name = Runs::new(Form::Times);
        by_name.splice(EntryPlace::default(), 0, &later.collect::<Vec<_>>());
        Self::of(by_name)
    }

    /// The expiries after these changes of their encoding; `None`: the changes are from another value.
    pub(super) fn patched(&self, changes: &[Splice<'_>]) -> Option<Self> {
        let mut patched = self.clone();
        // From the end, so that the offsets of the others stay the same.
        for &(offset, removed, added) in changes.iter().rev() {
            let replaced = patched.by_name.patch(offset, removed, added)?;
            let (removed, added) = replaced.differing(Form::Times);
            let lacks = |all: &[Parts<'_>], one: &Parts<'_>| all.binary_search(one).is_err();
            for entry in removed.iter().filter(|entry| lacks(&added, entry)) {
                patched.unlist(*entry);
            }
            for entry in added.iter().filter(|entry| lacks(&removed, entry)) {
                patched.list(*entry);
            }
        }
        Some(patched)
    }

    /// When a field expires.
    #[must_use]
    pub fn get(&self, field: &[u8]) -> Option<Millis> {
        let place = self.by_name.find(|(name, _)| name < field);
        let found = self.by_name.get(place);
        found.filter(|(name, _)| *name == field).map(time_of)
    }

    /// The fields that have expired, the earliest first.
    pub fn passed(&self, now: Millis) -> impl Iterator<Item = &[u8]> {
        let entries = self.by_time.iter();
        entries.map_while(move |entry| (time_of(entry) <= now).then_some(entry.0))
    }

    /// How many fields have expired.
    #[must_use]
    pub fn count_passed(&self, now: Millis) -> usize {
        let end = self.by_time.find(|entry| time_of(entry) <= now);
        self.by_time.number(end)
    }

    /// The first expiry that has not passed.
    #[must_use]
    pub fn next(&self, now: Millis) -> Option<Millis> {
        self.by_time
            .get(self.by_time.find(|entry| time_of(entry) <= now))
            .map(time_of)
    }

    /// The latest expiry.
    #[must_use]
    pub fn last(&self) -> Option<Millis> {
        let place = self.by_time.place(self.len().checked_sub(1)?);
        self.by_time.get(place).map(time_of)
    }

    /// How many fields expire.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Whether no field expires.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The encoded size, with the head.
    #[must_use]
    pub fn bytes(&self) -> usize {
        HEAD_BYTES + self.by_name.bytes()
    }

    /// The beginning of the value: when the hash itself expires, and the number of fields that do. The record may expire
    /// earlier than the hash, with the last field.
    #[must_use]
    pub fn head(&self, own: Option<Millis>) -> Vec<u8> {
        let mut head = Vec::with_capacity(HEAD_BYTES);
        head.put_u64_le(own.map_or(u64::MAX, |at| at.0));
        head.put_u32_le(self.len() as u32);
        head
    }

    /// The encoded names and times, in parts.
    #[must_use]
    pub fn parts(&self) -> Vec<Bytes> {
        self.by_name.parts()
    }

    pub(super) const fn runs(&self) -> &Runs {
        &self.by_name
    }

    /// A copy that shares no memory with the value that it was decoded from.
    pub(super) fn owned(&self) -> Self {
        Self {
            by_name: self.by_name.owned(),
            by_time: self.by_time.clone(),
        }
    }

    fn list(&mut self, entry: Parts<'_>) {
        self.by_time.splice(self.place_in_time(entry), 0, &[entry]);
    }

    fn unlist(&mut self, entry: Parts<'_>) {
        self.by_time.splice(self.place_in_time(entry), 1, &[]);
    }

    fn place_in_time(&self, entry: Parts<'_>) -> EntryPlace {
        let key = (time_of(entry), entry.0);
        self.by_time.find(|other| (time_of(other), other.0) < key)
    }
}

impl PartialEq for FieldExpiries {
    fn eq(&self, other: &Self) -> bool {
        self.by_name.iter().eq(other.by_name.iter())
    }
}

impl Eq for FieldExpiries {}

/// When the hash itself expires, according to the beginning of its value.
#[must_use]
pub fn own_expiry(value: &[u8]) -> Option<Millis> {
    let own = u64::from_le_bytes(*value.first_chunk()?);
    (own != u64::MAX).then_some(Millis(own))
}

/// How many fields expire, according to the beginning of a value.
pub(super) fn count_in(value: &[u8]) -> Option<usize> {
    let count = value.get(..HEAD_BYTES)?.last_chunk()?;
    usize::try_from(u32::from_le_bytes(*count)).ok()
}

fn time_of(entry: Parts<'_>) -> Millis {
    let time = entry.1.first_chunk().copied();
    Millis(time.map_or_default(u64::from_le_bytes))
}

pub(super) const HEAD_BYTES: usize = size_of::<u64>() + size_of::<u32>();

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiries_keep_their_encoding_and_damage_is_noticed() {
        let mut expiries = FieldExpiries::default();
        expiries.set(b"bc", Some(Millis(5)));
        expiries.set(b"a", Some(Millis(7)));
        let head = expiries.head(Some(Millis(3)));
        let value = Bytes::from([&head[..], &expiries.parts().concat(), b"fields"].concat());
        let released = b"\x03\0\0\0\0\0\0\0\x02\0\0\0\
            \x01\0\0\0a\x07\0\0\0\0\0\0\0\x02\0\0\0bc\x05\0\0\0\0\0\0\0fields";
        assert_eq!(value, released[..]);
        assert_eq!(expiries.bytes() + b"fields".len(), value.len());
        assert_eq!(own_expiry(&value), Some(Millis(3)));
        assert!(expiries.passed(Millis(7)).eq([&b"bc"[..], b"a"]));
        let fields = Bytes::from_static(b"fields");
        assert_eq!(FieldExpiries::split(&value), Some((expiries, fields)));
        assert_eq!(FieldExpiries::split(&value.slice(..17)), None);
        assert_eq!(FieldExpiries::split(&Bytes::from_static(&[0xff; 12])), None);
    }
}

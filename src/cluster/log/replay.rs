//! Applies the entries of a log to the records of its image. Pure.

use std::collections::HashMap;

use bytes::Bytes;

use quorate_core::model::{HlcTime, RecordRef, StoredCollection, patched};
use quorate_store::{LogEntry, SavedRecord, base_name};

/// The records of one partition.
pub(super) struct PartitionReplay<'a> {
    places: HashMap<&'a [u8], usize>,
    /// Each with its value, if that is the result of differences.
    records: Vec<(SavedRecord<'a>, Option<Box<StoredCollection>>)>,
}

impl<'a> PartitionReplay<'a> {
    /// `None`: the records are malformed.
    pub(super) fn of_image(mut records: &'a [u8]) -> Option<Self> {
        let mut replay = Self {
            places: HashMap::new(),
            records: Vec::new(),
        };
        while !records.is_empty() {
            replay
                .records
                .push((SavedRecord::read(&mut records)?, None));
        }
        Some(replay)
    }

    /// Applies entries in their order, in time linear in their length. `None`: they are malformed, or one is missing.
    ///
    /// The image was written while they were, so it may have the result of some. A whole record then takes its key back to an
    /// earlier state, from which the later entries lead on. A difference is left out.
    pub(super) fn apply(
        &mut self,
        mut entries: &'a [u8],
        is_void: impl Fn(HlcTime) -> bool,
    ) -> Option<()> {
        if !entries.is_empty() {
            let mut count = 0;
            LogEntry::split(entries, |_, _| count += 1)?;
            self.places
                .reserve(self.records.len() + count.min(RESERVED_MAX));
            self.records.reserve(count.min(RESERVED_MAX));
            self.places.extend(
                self.records
                    .iter()
                    .enumerate()
                    .map(|(place, (saved, _))| (saved.key, place)),
            );
        }
        while !entries.is_empty() {
            let LogEntry { base, saved, .. } = LogEntry::read(&mut entries)?;
            if is_void(saved.record.stamp().newest().hlc) {
                continue;
            }
            let Some(base) = base else {
                let place = *self.places.entry(saved.key).or_insert(self.records.len());
                match self.records.get_mut(place) {
                    Some(held) => *held = (saved, None),
                    None => self.records.push((saved, None)),
                }
                continue;
            };
            // Without a record, the image was written after the key had gone.
            let Some((held, value)) = self
                .places
                .get(saved.key)
                .map(|place| &mut self.records[*place])
            else {
                continue;
            };
            if base_name(held.record.stamp()) == base {
                *value = Some(Box::new(changed(held.record, value.take(), saved.record)?));
                *held = saved;
            } else if held.record.stamp() < saved.record.stamp() {
                return None;
            }
        }
        Some(())
    }

    /// Appends the records of the wanted keys.
    pub(super) fn write(self, is_wanted: impl Fn(&[u8]) -> bool, out: &mut Vec<u8>) {
        for (saved, value) in self
            .records
            .into_iter()
            .filter(|(saved, _)| is_wanted(saved.key))
        {
            match value {
                Some(value) => {
                    saved.write_head(value.bytes(), out);
                    value
                        .parts()
                        .iter()
                        .for_each(|part| out.extend_from_slice(part));
                }
                None => saved.write(out),
            }
        }
    }
}

/// The value that results from the difference in a record. `value` replaces that of `held`.
fn changed(
    held: RecordRef<'_>,
    value: Option<Box<StoredCollection>>,
    change: RecordRef<'_>,
) -> Option<StoredCollection> {
    let before = match value {
        Some(value) => *value,
        None => StoredCollection::decode(held.kind, &Bytes::copy_from_slice(held.value?))?,
    };
    let difference = change.value?;
    let bytewise =
        || StoredCollection::decode(change.kind, &patched(&before.encode(), difference)?.into());
    before.patched(change.kind, difference).or_else(bytewise)
}

/// Many entries may be of one key.
const RESERVED_MAX: usize = 16_384;

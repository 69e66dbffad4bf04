//! Collects the entries of a value in any order.
//!
//! Inserting them into a collection one by one would copy a large neighbour each time, which a payload could make quadratic.

use bytes::Bytes;

use super::error::{PayloadError, require};
use quorate_core::model::{Entries, Form, Parts};

/// Encoded entries, in the order in which they were added.
pub(super) struct EntryBuffer {
    form: Form,
    encoded: Vec<u8>,
    /// Where each entry begins.
    offsets: Vec<u32>,
}

impl EntryBuffer {
    pub(super) const fn new(form: Form) -> Self {
        Self {
            form,
            encoded: Vec::new(),
            offsets: Vec::new(),
        }
    }

    pub(super) fn push(&mut self, entry: Parts<'_>) -> Result<(), PayloadError> {
        let offset = u32::try_from(self.bytes()).map_err(|_| PayloadError::TooLarge {
            bytes_max: u32::MAX as usize,
        })?;
        self.offsets.push(offset);
        let encoded = self.form.encode(std::iter::once(entry));
        self.encoded.extend_from_slice(&encoded);
        Ok(())
    }

    pub(super) const fn count(&self) -> usize {
        self.offsets.len()
    }

    pub(super) const fn bytes(&self) -> usize {
        self.encoded.len()
    }

    pub(super) fn into_bytes(self) -> Bytes {
        // Without the spare capacity, which a stored value would keep.
        self.encoded.into_boxed_slice().into()
    }

    /// The entries in the order of their names. Fails if a name repeats.
    pub(super) fn by_name(
        &mut self,
    ) -> Result<impl Iterator<Item = Parts<'_>> + Clone, PayloadError> {
        let Self {
            form,
            encoded,
            offsets,
        } = self;
        let entry = |offset: &u32| {
            let mut entries = Entries::of(*form, &encoded[*offset as usize..]);
            entries.next().unwrap_or_default()
        };
        offsets.sort_unstable_by_key(|offset| entry(offset).0);
        require(offsets.is_sorted_by(|a, b| entry(a).0 < entry(b).0))?;
        Ok(offsets.iter().map(entry))
    }

    /// The encoding of [`Self::by_name`].
    pub(super) fn into_sorted(mut self) -> Result<Bytes, PayloadError> {
        Ok(self.form.encode(self.by_name()?))
    }
}

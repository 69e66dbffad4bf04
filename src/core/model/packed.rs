//! Several byte strings in one buffer: the arguments of a command, the fields of a hash.
//!
//! Each is encoded as its length in four bytes (little endian) and its bytes.

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

/// Several byte strings, one after the other in one buffer. The buffer may come from a peer: iteration
/// stops at a damaged part.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Packed(Bytes);

impl Packed {
    /// Copies these parts, in time and memory proportional to their size.
    #[must_use]
    pub fn new<'a, P: Iterator<Item = &'a [u8]> + Clone>(parts: P) -> Self {
        let bytes = parts.clone().map(packed_bytes).sum();
        let mut out = BytesMut::with_capacity(bytes);
        parts.for_each(|part| put_part(part, &mut out));
        Self(out.freeze())
    }

    /// All parts, in order.
    #[must_use]
    pub fn iter(&self) -> PackedParts<'_> {
        PackedParts { rest: &self.0 }
    }

    /// All parts but the first `count`; nothing is copied.
    #[must_use]
    pub(crate) fn skip(&self, count: usize) -> Self {
        let mut parts = self.iter();
        parts.by_ref().take(count).for_each(drop);
        Self(self.0.slice_ref(parts.rest))
    }

    /// The size of all parts together.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.0.len()
    }
}

impl<'a> IntoIterator for &'a Packed {
    type Item = &'a [u8];
    type IntoIter = PackedParts<'a>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// Iterates over packed byte strings.
#[derive(Debug, Clone)]
pub struct PackedParts<'a> {
    rest: &'a [u8],
}

impl<'a> Iterator for PackedParts<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<Self::Item> {
        let (part, rest) = split_part(self.rest)?;
        self.rest = rest;
        Some(part)
    }
}

/// The first of the packed byte strings, and the rest; `None`: there is none, or it is damaged.
#[must_use]
#[inline]
pub(crate) fn split_part(packed: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = packed.split_first_chunk()?;
    rest.split_at_checked(usize::try_from(u32::from_le_bytes(*length)).ok()?)
}

/// Appends a part to packed byte strings.
pub(crate) fn put_part(part: &[u8], out: &mut impl BufMut) {
    // Arguments and values are far below 4 GiB.
    out.put_u32_le(part.len() as u32);
    out.put_slice(part);
}

/// The packed size of a part.
#[must_use]
pub(crate) const fn packed_bytes(part: &[u8]) -> usize {
    PART_OVERHEAD_BYTES + part.len()
}

/// The overhead of each part.
pub(crate) const PART_OVERHEAD_BYTES: usize = size_of::<u32>();

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn packed_parts_are_read_back_unchanged(parts: Vec<Vec<u8>>, skipped in 0_usize..9) {
            let packed = Packed::new(parts.iter().map(Vec::as_slice));
            prop_assert_eq!(packed.bytes(), parts.iter().map(|part| packed_bytes(part)).sum::<usize>());
            prop_assert!(packed.iter().eq(parts.iter().map(Vec::as_slice)));
            let rest = packed.skip(skipped);
            prop_assert!(rest.iter().eq(parts.iter().skip(skipped).map(Vec::as_slice)));
        }

        #[test]
        fn iteration_stops_at_damage(bytes: Vec<u8>) {
            let parts: usize = Packed(bytes.clone().into()).iter().map(packed_bytes).sum();
            prop_assert!(parts <= bytes.len());
        }
    }
}

//! A long string that is changed without being copied.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

use crate::model::patch::{Splice, put_change};

/// The string as it was written, and the pages that have changed since. Clones share both.
#[derive(Debug, Clone, Default)]
pub struct PagedString {
    base: Bytes,
    /// XXH3 of the base. `None`: the base is borrowed from a request or a record.
    checksum: Option<u64>,
    pages: Trie,
    /// How many pages hide a part of the base.
    hiding: usize,
    /// Bytes that are neither on a page nor in the base are zeros.
    len: usize,
}

type Trie = Option<Arc<TrieNode>>;

/// Has page 0. The lowest digit of any other number, less one, chooses the child.
#[derive(Debug, Clone, Default)]
struct TrieNode {
    /// With its XXH3.
    page: Option<(Arc<[u8; PAGE_BYTES]>, u64)>,
    children: [Trie; RADIX],
}

impl From<Bytes> for PagedString {
    fn from(base: Bytes) -> Self {
        Self {
            len: base.len(),
            base,
            ..Self::default()
        }
    }
}

impl PagedString {
    /// A string with memory of its own, whose XXH3 is known.
    #[must_use]
    pub fn checked(value: Vec<u8>, checksum: u64) -> Self {
        Self {
            checksum: Some(checksum),
            ..Bytes::from(value).into()
        }
    }

    /// The length of the string in bytes.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether the string has no bytes.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether a part was overwritten or appended.
    #[must_use]
    pub const fn is_changed(&self) -> bool {
        self.pages.is_some()
    }

    /// One byte; 0 beyond the end.
    #[must_use]
    pub fn byte(&self, at: usize) -> u8 {
        self.piece(at).first().copied().unwrap_or(0)
    }

    /// A part of it, in pieces that are not copied.
    pub fn pieces(&self, mut range: Range<usize>) -> impl Iterator<Item = &[u8]> {
        std::iter::from_fn(move || {
            let piece = self.piece(range.start);
            let piece = &piece[..piece.len().min(range.len())];
            range.start += piece.len();
            (!piece.is_empty()).then_some(piece)
        })
    }

    /// A part of it, which is copied only if the string was changed.
    #[must_use]
    pub fn slice(&self, range: Range<usize>) -> Bytes {
        if self.pages.is_none() && range.end <= self.base.len() {
            return self.base.slice(range);
        }
        let mut out = Vec::with_capacity(range.len());
        self.pieces(range)
            .for_each(|piece| out.extend_from_slice(piece));
        out.into()
    }

    /// Overwrites a part. A gap before it is filled with zeros.
    pub fn write(&mut self, mut at: usize, mut part: &[u8]) {
        self.len = self.len.max(at + part.len());
        while !part.is_empty() {
            let (first, rest) = part.split_at(part.len().min(PAGE_BYTES - at % PAGE_BYTES));
            self.write_on_page(at, first);
            at += first.len();
            part = rest;
        }
        if self.hiding * PAGE_BYTES > self.base.len() / HIDDEN_SHARE {
            // Damage must not get a valid checksum: the old one stays then, and does not fit the empty base.
            self.checksum
                .take_if(|checksum| *checksum == xxh3_64(&self.base));
            for at in (0..self.base.len()).step_by(PAGE_BYTES) {
                self.write_on_page(at, &[]);
            }
            self.base = Bytes::new();
            self.hiding = 0;
        }
    }

    /// Whether all checksums are right. It reads the whole string.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        fn is_intact(trie: &Trie) -> bool {
            trie.as_ref().is_none_or(|node| {
                node.page
                    .as_ref()
                    .is_none_or(|(page, checksum)| xxh3_64(&page[..]) == *checksum)
                    && node.children.iter().all(is_intact)
            })
        }
        self.checksum
            .is_none_or(|checksum| checksum == xxh3_64(&self.base))
            && is_intact(&self.pages)
    }

    /// A copy whose base has memory of its own.
    pub(super) fn owned(&self) -> Self {
        let mut owned = self.clone();
        if self.checksum.is_none() {
            owned.base = Bytes::copy_from_slice(&self.base);
            owned.checksum = Some(xxh3_64(&self.base));
        }
        owned
    }

    /// Gaps count too, because other homes may hold them as zeros.
    pub(super) const fn memory(&self) -> usize {
        let pages = self.hiding + (self.len - self.base.len()).div_ceil(PAGE_BYTES);
        self.base.len() + pages * (PAGE_BYTES + PAGE_OVERHEAD_BYTES)
    }

    /// Whether changes only overwrite and append, as [`Self::patched`] requires.
    pub(super) fn takes(&self, changes: &[Splice<'_>]) -> bool {
        let mut len = self.len;
        changes.iter().all(|&(offset, removed, added)| {
            let end = offset.saturating_add(removed);
            let fits = end <= self.len
                && len == self.len
                && (added.len() == removed || (added.len() > removed && end == len));
            len += added.len().saturating_sub(removed);
            fits
        })
    }

    pub(super) fn patched(&self, changes: &[Splice<'_>]) -> Option<Self> {
        let mut patched = self.takes(changes).then(|| self.clone())?;
        for &(offset, _, added) in changes {
            patched.write(offset, added);
        }
        Some(patched)
    }

    /// Adds the changes since an earlier state, which begins at this offset. `None`: it has shrunk, or most of it differs.
    pub(super) fn put_difference(
        &self,
        before: &Self,
        offset: usize,
        out: &mut BytesMut,
    ) -> Option<()> {
        let room = (self.len / 2).checked_sub(self.len.checked_sub(before.len)?)?;
        let mut numbers = BTreeSet::new();
        collect_unshared([&before.pages, &self.pages], 0, 1, &mut numbers);
        if !std::ptr::eq(&*self.base, &*before.base) {
            numbers.extend(0..self.base.len().max(before.base.len()).div_ceil(PAGE_BYTES));
        }
        for number in numbers {
            let mut at = number * PAGE_BYTES;
            while at < before.len.min((number + 1) * PAGE_BYTES) {
                let old = before.piece(at);
                let new = self.piece(at);
                let length = old.len().min(new.len());
                put_change(&old[..length], offset + at, &new[..length], out);
                at += length;
            }
            room.checked_sub(out.len())?;
        }
        put_change(
            &[],
            offset + before.len,
            &self.slice(before.len..self.len),
            out,
        );
        Some(())
    }

    /// Some bytes from an offset on, within one page. Empty only at the end.
    fn piece(&self, at: usize) -> &[u8] {
        let bytes = match self.page(at / PAGE_BYTES) {
            Some(page) => &page[at % PAGE_BYTES..],
            None if at < self.base.len() => &self.base[at..],
            None => &[0; PAGE_BYTES],
        };
        &bytes[..bytes
            .len()
            .min(PAGE_BYTES - at % PAGE_BYTES)
            .min(self.len.saturating_sub(at))]
    }

    fn page(&self, mut number: usize) -> Option<&[u8; PAGE_BYTES]> {
        let mut node = self.pages.as_ref()?;
        while let Some(rest) = number.checked_sub(1) {
            node = node.children[rest % RADIX].as_ref()?;
            number = rest / RADIX;
        }
        Some(&node.page.as_ref()?.0)
    }

    fn write_on_page(&mut self, at: usize, part: &[u8]) {
        let mut node = Arc::make_mut(self.pages.get_or_insert_default());
        let mut number = at / PAGE_BYTES;
        while let Some(rest) = number.checked_sub(1) {
            node = Arc::make_mut(node.children[rest % RADIX].get_or_insert_default());
            number = rest / RADIX;
        }
        let (page, checksum) = node.page.get_or_insert_with(|| {
            let mut page = [0; PAGE_BYTES];
            let hidden = self
                .base
                .chunks(PAGE_BYTES)
                .nth(at / PAGE_BYTES)
                .unwrap_or_default();
            page[..hidden.len()].copy_from_slice(hidden);
            self.hiding += usize::from(!hidden.is_empty());
            (Arc::new(page), xxh3_64(&page))
        });
        if !part.is_empty() {
            // By the difference, so that a wrong checksum stays wrong.
            *checksum ^= xxh3_64(&page[..]);
            Arc::make_mut(page)[at % PAGE_BYTES..][..part.len()].copy_from_slice(part);
            *checksum ^= xxh3_64(&page[..]);
        }
    }
}

/// Collects the numbers of the pages that two tries do not share. Their page n is page `first + n * step` of the string.
fn collect_unshared(tries: [&Trie; 2], first: usize, step: usize, numbers: &mut BTreeSet<usize>) {
    let nodes = tries.map(Option::as_ref);
    if nodes[0].map(Arc::as_ptr) == nodes[1].map(Arc::as_ptr) {
        return;
    }
    let [old, new] = nodes.map(|node| Some(Arc::as_ptr(&node?.page.as_ref()?.0)));
    if old != new {
        numbers.insert(first);
    }
    for digit in 0..RADIX {
        let children = nodes.map(|node| node.map_or(&None, |node| &node.children[digit]));
        collect_unshared(children, first + (digit + 1) * step, step * RADIX, numbers);
    }
}

/// With the counters of its `Arc`, a page takes 4 KiB.
const PAGE_BYTES: usize = 4_080;
const PAGE_OVERHEAD_BYTES: usize = 112;
const RADIX: usize = 8;
/// When pages hide more than this part of the base, the rest is copied to pages too, and the base is freed.
const HIDDEN_SHARE: usize = 8;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::{changes, patched};

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn writes_and_their_differences_are_those_of_a_vector(
            length in 0..200_000_usize,
            writes in prop::collection::vec((0..220_000_usize, 0..9_000_usize, any::<u8>()), 1..12),
        ) {
            let mut plain = Vec::from_iter((1..=251).cycle().take(length));
            let mut paged = PagedString::from(Bytes::from(plain.clone())).owned();
            for (at, length, byte) in writes {
                let before = paged.clone();
                let old = plain.clone();
                plain.resize(plain.len().max(at + length), 0);
                plain[at..at + length].fill(byte);
                paged.write(at, &vec![byte; length]);
                prop_assert!(paged.slice(0..paged.len()) == plain && before.slice(0..before.len()) == old);
                let mut difference = BytesMut::new();
                if paged.put_difference(&before, 0, &mut difference).is_some() {
                    prop_assert!(difference.len() <= length + (plain.len() - old.len()) + 100);
                    prop_assert!(patched(&old, &difference).unwrap() == plain);
                    let copy = before.patched(&changes(&difference).unwrap()).unwrap();
                    prop_assert!(copy.slice(0..copy.len()) == plain);
                }
            }
            prop_assert!(paged.is_intact() && paged.memory() <= plain.len() * 5 / 4 + 2 * PAGE_BYTES);
        }
    }

    #[test]
    fn damage_is_still_found_after_writes() {
        let mut damaged = PagedString::checked(vec![1; 100_000], xxh3_64(&vec![2; 100_000]));
        for at in (0..100_000).step_by(10_000) {
            damaged.write(at, b"x");
            assert!(!damaged.owned().is_intact());
        }
    }
}

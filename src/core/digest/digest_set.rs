//! The digests of all partitions of which a node is a home, encoded as a few short texts for gossip.
//!
//! The head contains the digest epoch. Pages of 256 digests follow; each has a gossip key of its own,
//! and is sent again only if one of its digests changes. An entry has one byte for the partition, as
//! the distance from the one before, and eight for its digest. In base64 that is 12 characters, or
//! 3,080 for a page.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD;

use crate::model::{Digest, Epoch, PartitionId};

/// The digests of a node's partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DigestSet {
    /// The digest epoch.
    pub epoch: Epoch,
    /// The age in milliseconds from which it leaves tombstones out: digests that differ in this cannot
    /// be compared.
    pub tombstone_age_ms: u64,
    /// One for each partition of which the node is a home.
    pub digests: BTreeMap<PartitionId, Digest>,
}

/// A digest set, encoded as texts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PackedDigests {
    /// The head of the digest set. It must be published after the pages, so that a reader of the head can rely on having
    /// them.
    pub head: String,
    /// The pages that have changed, by number.
    pub pages: Vec<(usize, String)>,
}

impl DigestSet {
    /// Encodes it. Pages that have not changed since `before` are left out.
    #[must_use]
    pub fn pack(&self, before: Option<&Self>) -> PackedDigests {
        let now = pages(self);
        let pages_before = before.map_or_default(pages);
        let mut packed = PackedDigests {
            head: format!("{} {} {}", self.epoch.0, self.tombstone_age_ms, now.len()),
            pages: Vec::new(),
        };
        for (number, page) in now.into_iter().enumerate() {
            if pages_before.get(number) != Some(&page) {
                let body = BASE64_STANDARD_NO_PAD.encode(&page);
                packed
                    .pages
                    .push((number, format!("{} {body}", self.epoch.0)));
            }
        }
        packed
    }

    /// How many pages it takes.
    #[must_use]
    pub fn page_count(&self) -> usize {
        self.digests.len().div_ceil(PAGE)
    }

    /// The digest epoch in a head.
    #[must_use]
    pub fn epoch_of(head: &str) -> Option<Epoch> {
        head.split(' ').next()?.parse().ok().map(Epoch)
    }

    /// Decodes what [`Self::pack`] wrote. `None`: it is malformed or still incomplete.
    #[must_use]
    pub fn unpack(head: &str, page: impl Fn(usize) -> Option<String>) -> Option<Self> {
        let mut numbers = head.split(' ').map(|word| word.parse::<u64>().ok());
        let epoch = numbers.next()??;
        let tombstone_age_ms = numbers.next()??;
        let pages = numbers.next()??;
        let mut digest_set = Self {
            epoch: Epoch(epoch),
            tombstone_age_ms,
            digests: BTreeMap::new(),
        };
        let pages = usize::try_from(pages)
            .ok()
            .filter(|pages| *pages <= PAGES_MAX)?;
        for number in 0..pages {
            let text = page(number)?;
            let (since, body) = text.split_once(' ')?;
            if since.parse::<u64>().ok()? > epoch {
                // The head that belongs to this page has not arrived yet.
                return None;
            }
            let bytes = BASE64_STANDARD_NO_PAD.decode(body).ok()?;
            read_page(&bytes, &mut digest_set.digests)?;
        }
        Some(digest_set)
    }
}

fn pages(digest_set: &DigestSet) -> Vec<Vec<u8>> {
    let entries: Vec<_> = digest_set.digests.iter().collect();
    let page = |entries: &[(&PartitionId, &Digest)]| {
        let mut bytes = Vec::new();
        let mut before = None;
        for (partition, digest) in entries {
            let distance = before.map_or(partition.0, |before| partition.0 - before);
            before = Some(partition.0);
            // Usually one byte; three if there are many partitions in between.
            match u8::try_from(distance) {
                Ok(distance) if distance > 0 => bytes.push(distance),
                _ => {
                    bytes.push(0);
                    bytes.extend_from_slice(&distance.to_le_bytes());
                }
            }
            bytes.extend_from_slice(&digest.0.to_le_bytes());
        }
        bytes
    };
    entries.chunks(PAGE).map(page).collect()
}

fn read_page(mut bytes: &[u8], digests: &mut BTreeMap<PartitionId, Digest>) -> Option<()> {
    let mut before = 0_u16;
    while let Some((&short, rest)) = bytes.split_first() {
        bytes = rest;
        let mut distance = u16::from(short);
        if short == 0 {
            let (long, rest) = bytes.split_first_chunk()?;
            bytes = rest;
            distance = u16::from_le_bytes(*long);
        }
        let (digest, rest) = bytes.split_first_chunk()?;
        bytes = rest;
        before = before.checked_add(distance)?;
        digests.insert(PartitionId(before), Digest(u64::from_le_bytes(*digest)));
    }
    Some(())
}

/// A page is small enough for any gossip message, even with the names of 1,000 nodes.
const PAGE: usize = 256;
/// Enough for the maximum number of partitions.
const PAGES_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn digest_set(epoch: u64, digests: &[(u16, u64)]) -> DigestSet {
        let digests = digests.iter();
        DigestSet {
            epoch: Epoch(epoch),
            tombstone_age_ms: 7,
            digests: digests.map(|&(p, d)| (PartitionId(p), Digest(d))).collect(),
        }
    }

    proptest! {
        #[test]
        fn a_packed_digest_set_is_read_back_unchanged(digests in prop::collection::vec((any::<u16>(), any::<u64>()), 0..900)) {
            let digest_set = digest_set(9, &digests);
            let packed = digest_set.pack(None);
            let page = |number: usize| packed.pages.get(number).map(|(_, text)| text.clone());
            prop_assert_eq!(DigestSet::epoch_of(&packed.head), Some(Epoch(9)));
            prop_assert_eq!(DigestSet::unpack(&packed.head, page), Some(digest_set));
        }

        #[test]
        fn malformed_texts_do_not_panic(head in ".{0,20}", page in ".{0,40}", numbers in any::<[u16; 3]>()) {
            let _nonsense = DigestSet::unpack(&head, |_| Some(page.clone()));
            let [epoch, age, pages] = numbers;
            let _nonsense = DigestSet::unpack(&format!("{epoch} {age} {pages}"), |_| Some(page.clone()));
        }
    }

    #[test]
    fn only_pages_that_changed_are_sent_again() {
        let all: Vec<_> = (0..1_000).map(|p| (p, u64::from(p))).collect();
        let before = digest_set(1, &all);
        let mut after = digest_set(2, &all);
        assert_eq!(after.pack(Some(&before)).pages, []);
        after.digests.insert(PartitionId(300), Digest(0));
        let packed = after.pack(Some(&before));
        assert_eq!(
            packed.pages.iter().map(|(n, _)| *n).collect::<Vec<_>>(),
            [1]
        );
        // A page of a newer epoch than the head: the new head has not arrived yet.
        let old_head = before.pack(None).head;
        let pages = before.pack(None).pages;
        let page = |number: usize| match number {
            1 => Some(packed.pages[0].1.clone()),
            _ => pages.get(number).map(|(_, text)| text.clone()),
        };
        assert_eq!(DigestSet::unpack(&old_head, page), None);
        assert_eq!(DigestSet::unpack(&packed.head, page), Some(after));
    }
}

//! The lineages of the results of recent updates: which updates a record contains.
//!
//! A proposer needs one only to retry an update whose outcome it does not know. So they are stored for a few seconds, and
//! dropped earlier if there are too many. That is safe: a proposer that needs one learns that it is not known.

use std::hash::BuildHasherDefault;

use hashbrown::HashMap;

use super::spread::Spread;
use crate::model::{Millis, Version};

/// The lineages of a group of partitions, by the hashes of their keys.
#[derive(Debug, Default)]
pub(super) struct Lineages {
    of_keys: HashMap<u64, Stored, BuildHasherDefault<Spread>>,
    /// Of all encoded lineages.
    bytes: usize,
}

#[derive(Debug)]
struct Stored {
    /// Of the record that it belongs to.
    version: Version,
    encoded: Box<[u8]>,
    /// By the hybrid clock.
    until: Millis,
}

impl Lineages {
    /// Stores the lineage of the record with this version, until about then.
    pub(super) fn insert(
        &mut self,
        key_hash: u64,
        version: Version,
        encoded: &[u8],
        now: Millis,
        until: Millis,
    ) {
        if encoded.len() > LINEAGE_BYTES_MAX {
            return;
        }
        if self.of_keys.len() >= COUNT_MAX || self.bytes + encoded.len() > BYTES_MAX {
            self.drop_half(now);
        }
        self.bytes += encoded.len();
        let encoded = encoded.into();
        let stored = Stored {
            version,
            encoded,
            until,
        };
        if let Some(before) = self.of_keys.insert(key_hash, stored) {
            self.bytes -= before.encoded.len();
        }
    }

    /// Drops those whose time is over.
    pub(super) fn expire(&mut self, now: Millis) {
        self.retain(|stored| stored.until > now);
        self.of_keys.shrink_to(2 * self.of_keys.len());
    }

    /// Drops those of later versions than this.
    pub(super) fn forget_after(&mut self, last: Version) {
        self.retain(|stored| stored.version <= last);
    }

    /// The lineage of the record with this version, if it is known.
    pub(super) fn get(&self, key_hash: u64, version: Version) -> Option<&[u8]> {
        let stored = self.of_keys.get(&key_hash)?;
        (stored.version == version).then_some(&stored.encoded)
    }

    /// About how many bytes they take.
    pub(super) fn bytes(&self) -> usize {
        self.of_keys.allocation_size() + self.bytes
    }

    /// Drops the half whose time ends first, and all whose time is over.
    fn drop_half(&mut self, now: Millis) {
        let mut ends: Vec<Millis> = self.of_keys.values().map(|stored| stored.until).collect();
        let half = ends.len() / 2;
        if half >= ends.len() {
            return;
        }
        let (before, &mut median, _) = ends.select_nth_unstable(half);
        // Many can end in the same millisecond.
        let mut of_median = 1 + before.iter().filter(|end| **end == median).count();
        self.retain(|stored| {
            let is_dropped = stored.until == median && of_median > 0;
            of_median -= usize::from(is_dropped);
            !is_dropped && stored.until >= median && stored.until > now
        });
    }

    fn retain(&mut self, mut stays: impl FnMut(&Stored) -> bool) {
        let bytes = &mut self.bytes;
        self.of_keys.retain(|_, stored| {
            let stays = stays(stored);
            if !stays {
                *bytes -= stored.encoded.len();
            }
            stays
        });
    }
}

/// What a table with 1,024 slots can hold. Two hundred thousand in all groups together.
const COUNT_MAX: usize = 896;
/// For one key: its sender limits a lineage to less than this.
const LINEAGE_BYTES_MAX: usize = 4 * 1_024;
/// For all keys of a group: 32 MiB in all groups together.
const BYTES_MAX: usize = 128 * 1_024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_lineages_stay_and_none_after_their_time() {
        let (mut lineages, version) = (Lineages::default(), Version::default());
        for key in 0..5_000 {
            lineages.insert(key, version, b"how", Millis(0), Millis(1 + key / 100));
        }
        assert!((4_700..5_000).all(|key| lineages.get(key, version).is_some()));
        assert!(lineages.of_keys.len() <= COUNT_MAX);
        assert_eq!(lineages.bytes, 3 * lineages.of_keys.len());
        lineages.expire(Millis(50));
        assert_eq!(lineages.bytes(), 0);
    }
}

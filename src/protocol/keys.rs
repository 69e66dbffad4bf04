//! Which keys a ring holds: the key lists of its home nodes, merged and counted.
//!
//! For each partition r homes must reply. For each key the newest state that any of them holds counts.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::quorum::QuorumNotMet;
use super::read::rank;
use quorate_core::model::{Kind, Millis, PartitionId, Stamp, Summary, Version};
use quorate_core::wire::ListedKeys;

/// A page of the keys that a home holds in a partition, starting from some key hash.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeysPage {
    /// Keys, tombstones too.
    pub entries: Vec<(Bytes, Summary)>,
    /// The hash after which the next page starts; `None`: this is the last page.
    pub next: Option<u64>,
}

/// The reply of one home for some partitions, in the order of the request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HomeKeys {
    /// Whether the home holds everything that it ever acknowledged in these partitions.
    pub is_complete: bool,
    /// One page for each partition; fewer if the reply covers only the first ones.
    pub pages: Vec<KeysPage>,
}

impl HomeKeys {
    /// The reply to a request for so many partitions.
    #[must_use]
    pub fn of(listed: ListedKeys, asked: usize, is_complete: bool) -> Self {
        let mut pages = vec![KeysPage::default(); listed.covered.min(asked)];
        for (place, key, held) in listed.keys {
            if let Some(page) = pages.get_mut(place) {
                page.entries.push((key, held));
            }
        }
        if let Some(last) = pages.last_mut() {
            last.next = listed.until;
        }
        Self { is_complete, pages }
    }
}

/// The replies received so far.
#[derive(Debug)]
pub struct KeysReplies {
    need: u8,
    /// For each partition, how many complete homes have replied, and how many homes in all.
    counts: BTreeMap<PartitionId, (u8, u8)>,
    /// Each with whether its home is complete.
    pages: BTreeMap<PartitionId, Vec<(KeysPage, bool)>>,
    bytes: usize,
    /// The first partition that a home has left out, after others that it has listed.
    left_out: Option<PartitionId>,
}

/// A live key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundKey {
    /// The key.
    pub key: Bytes,
    /// The kind of its value.
    pub kind: Kind,
    /// The version of its value. A flush that arrives before the reply is sent may be newer.
    pub version: Version,
    /// When the key expires.
    pub expires_at: Option<Millis>,
    /// The length of its value.
    pub value_bytes: u64,
}

/// The live keys of a partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MergedKeys {
    /// The keys, in the order of their hashes.
    pub keys: Vec<FoundKey>,
    /// The keys that too few complete homes hold. The other homes may have evicted them, which only a read can tell.
    pub doubted: BTreeSet<Bytes>,
    /// The hash up to which the keys are known; `None`: to the end.
    pub until: Option<u64>,
}

impl KeysReplies {
    /// No replies yet; for each of these partitions, `need` homes must reply.
    #[must_use]
    pub fn new(partitions: &[PartitionId], need: u8) -> Self {
        Self {
            need,
            counts: partitions.iter().map(|&p| (p, (0, 0))).collect(),
            pages: BTreeMap::new(),
            bytes: 0,
            left_out: None,
        }
    }

    /// The size of the replies: keys and tombstones, in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// A home has replied for these partitions.
    pub fn on_reply(&mut self, partitions: &[PartitionId], reply: HomeKeys) {
        let left_out = partitions
            .get(reply.pages.len())
            .filter(|_| !reply.pages.is_empty());
        self.left_out = self.left_out.into_iter().chain(left_out.copied()).min();
        for (partition, page) in partitions.iter().zip(reply.pages) {
            let Some((complete, all)) = self.counts.get_mut(partition) else {
                continue;
            };
            *all += 1;
            *complete += u8::from(reply.is_complete);
            let bytes = |(key, _): &(Bytes, Summary)| key.len() + SUMMARY_BYTES;
            self.bytes += page.entries.iter().map(bytes).sum::<usize>();
            if page != KeysPage::default() {
                self.pages
                    .entry(*partition)
                    .or_default()
                    .push((page, reply.is_complete));
            }
        }
    }

    /// Removes what was flushed: a home may have replied before this node knew of the flush.
    pub fn leave_out(&mut self, is_flushed: impl Fn(&[u8], Stamp) -> bool) {
        for (page, _) in self.pages.values_mut().flatten() {
            page.entries
                .retain(|(key, held)| !is_flushed(key, held.stamp));
        }
    }

    /// Whether no further reply is needed: enough complete homes have replied.
    #[must_use]
    pub fn is_enough(&self) -> bool {
        let mut covered = self
            .counts
            .iter()
            .take_while(|(partition, _)| self.covers(**partition));
        covered.all(|(_, (complete, _))| *complete >= self.need)
    }

    /// Whether a partition comes before any that a home has left to the next page.
    #[must_use]
    pub fn covers(&self, partition: PartitionId) -> bool {
        self.left_out.is_none_or(|first| partition < first)
    }

    /// Whether all homes that have replied have listed each of these keys. If they filter by type, only then it is certain that
    /// none has a newer value of another type.
    #[must_use]
    pub fn agree_on(&self, partition: PartitionId, keys: &[FoundKey]) -> bool {
        let mut reports = BTreeMap::<&Bytes, u8>::new();
        for (key, _) in self
            .pages
            .get(&partition)
            .into_iter()
            .flatten()
            .flat_map(|(page, _)| &page.entries)
        {
            let count = reports.entry(key).or_default();
            *count = count.saturating_add(1);
        }
        let homes = self.counts.get(&partition).map(|(_, all)| all);
        keys.iter().all(|found| reports.get(&found.key) == homes)
    }

    /// For when no further reply will come: whether enough complete homes have replied for a partition.
    pub fn check(&self, partition: PartitionId) -> Result<(), QuorumNotMet> {
        let got = self
            .counts
            .get(&partition)
            .map_or_default(|(complete, _)| *complete);
        if got >= self.need {
            return Ok(());
        }
        Err(QuorumNotMet {
            need: self.need,
            got,
            refusal: None,
        })
    }

    /// The live keys of a partition, up to the hash that all replies cover.
    #[must_use]
    pub fn merge(
        &self,
        partition: PartitionId,
        now: Millis,
        hash: impl Fn(&[u8]) -> u64,
    ) -> MergedKeys {
        let pages = self.pages.get(&partition).map_or(&[][..], Vec::as_slice);
        let until = pages.iter().filter_map(|(page, _)| page.next).min();
        let mut newest: BTreeMap<(u64, &Bytes), (Summary, u8)> = BTreeMap::new();
        let entries = pages.iter().flat_map(|(page, is_complete)| {
            page.entries.iter().zip(std::iter::repeat(*is_complete))
        });
        for ((key, held), is_complete) in entries {
            let hash = hash(key);
            // Not all replies reach this far: it comes with the next page.
            if until.is_some_and(|until| hash > until) {
                continue;
            }
            let (known, holders) = newest.entry((hash, key)).or_insert((*held, 0));
            *holders = holders.saturating_add(is_complete.into());
            if rank(known) < rank(held) {
                *known = *held;
            }
        }
        newest.retain(|_, (held, _)| held.is_live(now));

        let doubted = newest
            .iter()
            .filter(|(_, (_, holders))| *holders < self.need);
        MergedKeys {
            doubted: doubted.map(|((_, key), _)| (*key).clone()).collect(),
            keys: newest
                .into_iter()
                .map(|((_, key), (held, _))| FoundKey {
                    key: key.clone(),
                    kind: held.kind,
                    version: held.stamp.value,
                    expires_at: held.expires_at,
                    value_bytes: held.value_bytes.unwrap_or(0),
                })
                .collect(),
            until,
        }
    }
}

/// The approximate size of a key's summary.
const SUMMARY_BYTES: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::model::{HlcTime, NodeTag};

    const P: PartitionId = PartitionId(0);

    fn held(ms: u64, value_bytes: Option<u64>, ends: Option<u64>) -> Summary {
        let version = Version {
            hlc: HlcTime::from_millis(Millis(ms)),
            node: NodeTag(1),
        };
        Summary {
            stamp: Stamp::fresh(version),
            expires_at: ends.map(Millis),
            value_bytes,
            kind: Kind::String,
        }
    }

    /// Keys are their own hashes.
    fn hash(key: &[u8]) -> u64 {
        u64::from(key[0])
    }

    fn reply(entries: &[(u8, Summary)], next: Option<u64>, is_complete: bool) -> HomeKeys {
        let entries = entries.iter().map(|(key, held)| (vec![*key].into(), *held));
        let page = KeysPage {
            entries: entries.collect(),
            next,
        };
        HomeKeys {
            is_complete,
            pages: vec![page],
        }
    }

    fn keys(replies: &KeysReplies) -> (Vec<u8>, Option<u64>) {
        let MergedKeys { keys, until, .. } = replies.merge(P, Millis(100), hash);
        (keys.iter().map(|found| found.key[0]).collect(), until)
    }

    #[test]
    fn the_newest_state_counts_and_expired_or_deleted_keys_are_left_out() {
        let old = held(1, Some(1), None);
        let gone = held(2, None, None);
        let ended = held(1, Some(1), Some(100));
        let lives = held(1, Some(1), Some(101));
        let mut all = KeysReplies::new(&[P], 2);
        all.on_reply(&[P], reply(&[(1, old), (2, old), (4, ended)], None, true));
        assert!(!all.is_enough());
        all.on_reply(&[P], reply(&[(1, gone), (3, old), (5, lives)], None, true));
        assert!(all.is_enough() && all.check(P).is_ok());
        // A newer tombstone on one home deletes the key; one home is enough to hold a key.
        assert_eq!(keys(&all), (vec![2, 3, 5], None));
        assert_eq!(all.merge(P, Millis(100), hash).doubted.len(), 3);
    }

    #[test]
    fn a_value_that_expired_only_on_a_clock_ahead_is_a_key_in_any_order() {
        let value = held(1, Some(1), Some(101));
        let ended = held(1, None, Some(101));
        for (first, second) in [(value, ended), (ended, value)] {
            let mut all = KeysReplies::new(&[P], 2);
            all.on_reply(&[P], reply(&[(1, first)], None, true));
            all.on_reply(&[P], reply(&[(1, second)], None, true));
            assert_eq!(keys(&all).0, [1]);
        }
    }

    #[test]
    fn flushed_keys_are_left_out_of_earlier_replies() {
        let old = held(1, Some(1), None);
        let new = held(3, Some(1), None);
        let mut all = KeysReplies::new(&[P], 1);
        all.on_reply(&[P], reply(&[(1, old), (2, new)], None, true));
        all.leave_out(|_, stamp| stamp <= held(2, None, None).stamp);
        assert_eq!(keys(&all).0, [2]);
    }

    #[test]
    fn keys_beyond_the_shortest_reply_are_left_out() {
        let live = held(1, Some(1), None);
        let mut all = KeysReplies::new(&[P], 2);
        all.on_reply(&[P], reply(&[(1, live), (2, live)], Some(2), true));
        all.on_reply(&[P], reply(&[(1, live), (3, live)], None, true));
        assert_eq!(keys(&all), (vec![1, 2], Some(2)));
    }

    #[test]
    fn incomplete_homes_do_not_count() {
        let mut all = KeysReplies::new(&[P], 2);
        all.on_reply(&[P], reply(&[], None, true));
        let missing = all.check(P).unwrap_err();
        assert_eq!((missing.got, missing.need), (1, 2));
        all.on_reply(&[P], reply(&[], None, false));
        assert!(!all.is_enough() && all.check(P).is_err());
        // A home whose reply covers fewer partitions is not counted for the rest.
        let both = [P, PartitionId(1)];
        let mut all = KeysReplies::new(&both, 1);
        all.on_reply(&both, reply(&[], None, true));
        assert!(all.check(P).is_ok() && all.check(both[1]).is_err());
    }
}

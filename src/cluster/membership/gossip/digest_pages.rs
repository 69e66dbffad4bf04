//! Publishes the pages of a digest set one after the other.
//!
//! All nodes have new digests at the same moment. If gossip got them at once, each node would compress some hundred
//! kilobytes within one round, and requests would wait for that.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::membership::published::{DIGESTS_KEY, page_key};
use quorate_core::digest::DigestSet;

/// The digests of this node on their way into gossip.
#[derive(Debug)]
pub(crate) struct DigestPages {
    /// The time for a set in which all pages have changed.
    spread: Duration,
    newest: Option<Arc<DigestSet>>,
    /// The run of gossip that `queued` and `queue` are for.
    incarnation: u64,
    /// Gossip has these digests once the queue is empty.
    queued: Option<Arc<DigestSet>>,
    queue: VecDeque<DigestEntry>,
}

/// A page or a head.
#[derive(Debug)]
pub(crate) struct DigestEntry {
    pub(crate) key: String,
    pub(crate) value: String,
    due: Instant,
}

impl DigestPages {
    pub(crate) fn new(gossip_interval: Duration) -> Self {
        Self {
            spread: match gossip_interval < SPREAD / 2 {
                true => SPREAD,
                // There are no rounds to spread them over, and every round could come while a set is incomplete.
                false => Duration::ZERO,
            },
            newest: None,
            incarnation: 0,
            queued: None,
            queue: VecDeque::new(),
        }
    }

    /// Sets the newest digests, which are published after the digests that are in progress.
    pub(crate) fn set(&mut self, digest_set: Arc<DigestSet>) {
        self.newest = Some(digest_set);
    }

    /// The next entry for this run of gossip, if it is time for one. The head of a set comes last.
    pub(crate) fn next_due(&mut self, incarnation: u64, now: Instant) -> Option<DigestEntry> {
        if std::mem::replace(&mut self.incarnation, incarnation) != incarnation {
            self.queued = None;
            self.queue.clear();
        }
        let newest = self.newest.as_ref()?;
        let is_new = self
            .queued
            .as_ref()
            .is_none_or(|queued| queued.epoch != newest.epoch);
        if is_new && self.queue.is_empty() {
            self.enqueue(Arc::clone(newest), now);
        }
        self.queue.pop_front_if(|entry| entry.due <= now)
    }

    /// Whether no page waits for its turn.
    pub(crate) fn is_done(&self) -> bool {
        self.queue.is_empty()
    }

    fn enqueue(&mut self, digest_set: Arc<DigestSet>, now: Instant) {
        let packed = digest_set.pack(self.queued.as_deref());
        let pause = self.spread / digest_set.page_count().max(1) as u32;
        let mut due = now;
        for (place, (number, value)) in (0..).zip(packed.pages) {
            due = now + pause * place;
            let key = page_key(number);
            self.queue.push_back(DigestEntry { key, value, due });
        }
        let key = DIGESTS_KEY.to_owned();
        let value = packed.head;
        self.queue.push_back(DigestEntry { key, value, due });
        self.queued = Some(digest_set);
    }
}

/// Peers can read a set only from its head until the first page of the next one, so most of a digest epoch must be left.
const SPREAD: Duration = Duration::from_millis(1_600);

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use quorate_core::model::{Digest, Epoch, PartitionId};
    use quorate_env::{Clock, SystemClock};

    /// Four pages, in which so many partitions have changed in this epoch.
    fn digests(epoch: u64, changed: u16) -> Arc<DigestSet> {
        let digest = |partition| {
            (
                PartitionId(partition),
                Digest(epoch * u64::from(partition < changed)),
            )
        };
        Arc::new(DigestSet {
            epoch: Epoch(epoch),
            tombstone_age_ms: 0,
            digests: (0..1_024).map(digest).collect(),
        })
    }

    #[test]
    fn with_rare_gossip_a_set_is_never_incomplete() {
        let mut pages = DigestPages::new(Duration::from_secs(4));
        let now = SystemClock.monotonic();
        pages.set(digests(1, 0));
        let last = std::iter::from_fn(|| pages.next_due(1, now)).last();
        assert_eq!(last.unwrap().key, DIGESTS_KEY);
    }

    #[test]
    fn pages_are_spread_over_time_and_peers_read_only_whole_sets() {
        let mut pages = DigestPages::new(Duration::from_millis(300));
        let start = SystemClock.monotonic();
        let mut runs = BTreeMap::<u64, BTreeMap<String, String>>::new();
        // Returns how many entries are published, and what a peer reads then.
        let mut publish = |digest_set: &Arc<DigestSet>, incarnation, ms| {
            pages.set(Arc::clone(digest_set));
            let gossip = runs.entry(incarnation).or_default();
            let mut count = 0;
            let now = start + Duration::from_millis(ms);
            while let Some(entry) = pages.next_due(incarnation, now) {
                gossip.insert(entry.key, entry.value);
                count += 1;
            }
            let page = |number| gossip.get(&page_key(number)).cloned();
            let head = gossip.get(DIGESTS_KEY);
            let read = head.and_then(|head| DigestSet::unpack(head, page));
            (count, read.map(Arc::new))
        };
        let first = digests(1, 0);
        let quiet = digests(2, 1);
        let busy = digests(3, 1_024);
        assert_eq!(publish(&first, 1, 0), (1, None));
        assert_eq!(publish(&first, 1, 800), (2, None));
        assert_eq!(publish(&first, 1, 1_200), (2, Some(first)));
        assert_eq!(publish(&quiet, 1, 4_000), (2, Some(quiet)));
        assert_eq!(publish(&busy, 1, 8_000), (1, None));
        // Gossip is restarted, and needs the first page again.
        assert_eq!(publish(&busy, 2, 8_100), (1, None));
        assert_eq!(publish(&busy, 2, 9_300), (4, Some(busy)));
    }
}

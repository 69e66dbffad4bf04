//! The long replies that a home keeps for proposers on other nodes. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio::time::Instant;

use quorate_core::model::{HlcTime, NodeTag};
use quorate_core::wire::RepliesId;

/// Encoded outcomes of updates, each until its coordinator has sent later updates of the key or has given up.
#[derive(Debug, Default)]
pub(super) struct ReplyStore {
    kept: BTreeMap<Place, Kept>,
    /// The keys of `kept`, in the order in which they expire.
    by_end: BTreeSet<(Instant, Place)>,
    bytes: usize,
}

/// The hash of the key, the coordinator, its sequence number, and the time of the ballot.
type Place = (u64, NodeTag, u64, HlcTime);

#[derive(Debug)]
struct Kept {
    outcome: Bytes,
    until: Instant,
}

impl ReplyStore {
    /// Keeps an outcome. Those that end first make room for it within `bytes_max`.
    pub(super) fn keep(
        &mut self,
        key_hash: u64,
        id: RepliesId,
        outcome: Bytes,
        until: Instant,
        bytes_max: usize,
    ) {
        let place = place(key_hash, id);
        self.remove(place);
        self.bytes += outcome.len() + OVERHEAD_BYTES;
        self.kept.insert(place, Kept { outcome, until });
        self.by_end.insert((until, place));
        while self.bytes > bytes_max
            && let Some(&(_, oldest)) = self.by_end.first()
        {
            self.remove(oldest);
        }
    }

    /// The coordinator has sent these updates, so it has the replies to its earlier ones.
    pub(super) fn drop_before(&mut self, key_hash: u64, id: RepliesId) {
        let first = (key_hash, id.coordinator, 0, HlcTime(0));
        let answered = first..(key_hash, id.coordinator, id.sequence, HlcTime(0));
        while let Some((&earlier, _)) = self.kept.range(answered.clone()).next() {
            self.remove(earlier);
        }
    }

    /// Removes what nobody waits for any more.
    pub(super) fn expire(&mut self, now: Instant) {
        while let Some(&(until, oldest)) = self.by_end.first()
            && until <= now
        {
            self.remove(oldest);
        }
    }

    pub(super) fn get(&self, key_hash: u64, id: RepliesId) -> Option<Bytes> {
        let kept = self.kept.get(&place(key_hash, id))?;
        Some(kept.outcome.clone())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    fn remove(&mut self, place: Place) {
        if let Some(Kept { outcome, until }) = self.kept.remove(&place) {
            self.by_end.remove(&(until, place));
            self.bytes -= outcome.len() + OVERHEAD_BYTES;
        }
    }
}

const fn place(key_hash: u64, id: RepliesId) -> Place {
    (key_hash, id.coordinator, id.sequence, id.at)
}

/// About what an entry takes in the two trees.
const OVERHEAD_BYTES: usize = 256;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use quorate_env::{Clock, SystemClock};

    fn id(sequence: u64, at: u64) -> RepliesId {
        RepliesId {
            coordinator: NodeTag(1),
            sequence,
            at: HlcTime(at),
        }
    }

    #[test]
    fn each_ballot_has_its_outcome_until_later_updates_come() {
        let mut store = ReplyStore::default();
        let until = SystemClock.monotonic();
        store.keep(7, id(1, 10), "first".into(), until, usize::MAX);
        store.keep(7, id(1, 11), "second".into(), until, usize::MAX);
        store.keep(8, id(2, 12), "other key".into(), until, usize::MAX);
        assert_eq!(store.get(7, id(1, 10)), Some("first".into()));
        assert_eq!(store.get(7, id(1, 11)), Some("second".into()));
        store.drop_before(7, id(3, 13));
        store.keep(7, id(3, 13), "later".into(), until, usize::MAX);
        assert_eq!(store.get(7, id(1, 11)), None);
        assert_eq!(store.kept.len(), 2);
        store.expire(until);
        assert!(store.is_empty() && store.by_end.is_empty() && store.bytes == 0);
    }

    #[test]
    fn the_oldest_make_room() {
        let mut store = ReplyStore::default();
        let now = SystemClock.monotonic();
        for key in 0..100 {
            let until = now + Duration::from_millis(100 - key);
            store.keep(key, id(1, 1), vec![0; 744].into(), until, 10_000);
        }
        assert_eq!(store.bytes, 10_000);
        assert!((0..10).all(|key| store.get(key, id(1, 1)).is_some()));
    }
}

//! Issues the dots of writes.

use std::time::Duration;

use hashlink::LinkedHashMap;

use quorate_core::model::{DotRange, HlcTime, Mark, Millis, Version};
use quorate_core::wire::DotsWanted;

/// The last dots that a node has issued, by the hash of their key.
///
/// The next range of a key continues the last one, so that replicas join them. That is never taken from a record, which
/// may lack the last write: the new range would remove it. To forget a key is always safe, and costs it one more range.
#[derive(Debug, Default)]
pub struct Issuer(LinkedHashMap<u64, DotRange>);

impl Issuer {
    /// Issues dots for a key. `now` is a new version of this node. Before the next call, its clock must be moved past
    /// the last of the dots.
    pub fn issue(&mut self, key_hash: u64, wanted: DotsWanted, now: Version) -> DotRange {
        let is_counter = wanted.amount.is_some();
        let continues = |last: &DotRange| {
            // A sum that began below the floor is not counted any more.
            let is_counted = match is_counter {
                true => last.born > wanted.floor,
                false => last.born == HlcTime(0),
            };
            is_counted && last.actor == now.node && last.last.time < now.hlc
        };
        let before = HlcTime(now.hlc.0.saturating_sub(1));
        let (born, after) = match self.0.remove(&key_hash).filter(continues) {
            Some(last) => (last.born, last.last),
            None if is_counter => (now.hlc, Mark::at(before)),
            None => (HlcTime(0), Mark::at(before)),
        };
        let last = Mark {
            time: HlcTime(before.0.saturating_add(wanted.count.max(1).into())),
            total: after.total.wrapping_add(wanted.amount.unwrap_or(0)),
        };
        let range = DotRange {
            actor: now.node,
            born,
            after,
            last,
        };
        self.0.insert(key_hash, range);
        range
    }

    /// Looks at a few keys, in turn. Forgets those that this node does not hold and that were not written lately, and
    /// any while it uses more than `bytes_max`. Called after each [`Issuer::issue`], this bounds its memory.
    pub fn prune(&mut self, bytes_max: usize, now: Millis, is_held: impl Fn(u64) -> bool) {
        for _ in 0..LOOKS {
            let Some((key_hash, range)) = self.0.pop_front() else {
                return;
            };
            let is_recent = now < range.last.time.millis().saturating_add(RECENT);
            if self.0.len() < bytes_max / KEY_BYTES && (is_recent || is_held(key_hash)) {
                self.0.insert(key_hash, range);
            }
        }
    }
}

/// More than the one key that each call of `issue` may add.
const LOOKS: usize = 2;
/// A range with its key, its links and its share of the table.
const KEY_BYTES: usize = 96;
/// A coordinator that reaches no home issues dots for keys that it does not hold.
const RECENT: Duration = Duration::from_secs(600);

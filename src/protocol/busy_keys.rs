//! What a node remembers of the keys that others use at the same time. Safety depends on none of this.

use std::time::Duration;

use hashlink::LinkedHashMap;

use crate::TimePoint;
use crate::runner::TERM_MAX;
use quorate_core::model::NodeTag;

/// The busy keys that a node has met lately. It stores their hashes: a key could keep the whole input of its client in memory.
///
/// A key is forgotten when all that is known of it has expired, or when [`KEYS_MAX`] others have been busy since.
#[derive(Debug)]
pub struct BusyKeys<T> {
    /// The key that was busy longest ago comes first.
    keys: LinkedHashMap<u64, BusyKey<T>>,
    /// The latest of all [`BusyKey::runner`] times.
    last_run: Option<T>,
    /// When a transaction of this node last waited for a lock.
    last_wait: Option<T>,
}

#[derive(Debug, Clone, Copy)]
struct BusyKey<T> {
    /// Until when another node is taken to propose updates of the key too.
    rival_until: Option<T>,
    /// The member that runs the transactions on the key, and when they last met there.
    runner: Option<(NodeTag, T)>,
}

impl<T> Default for BusyKeys<T> {
    fn default() -> Self {
        Self {
            keys: LinkedHashMap::new(),
            last_run: None,
            last_wait: None,
        }
    }
}

impl<T: TimePoint> BusyKeys<T> {
    /// This node has met another proposer on a key. Returns whether that is news.
    pub fn on_rival(&mut self, key: u64, now: T) -> bool {
        let before = self.entry(key, now).rival_until.replace(now + RIVAL_FOR);
        before.is_none_or(|until| until <= now)
    }

    /// Updates of a key begin. Returns whether this node has a rival on it.
    ///
    /// That stays true while updates follow each other closely: to try whether the others have stopped would interrupt them,
    /// and the first home needs only one round for such a key.
    pub fn on_update(&mut self, key: u64, now: T) -> bool {
        let Some(busy) = self.keys.get_mut(&key) else {
            return false;
        };
        let until = busy.rival_until.filter(|until| now < *until);
        busy.rival_until = until.map(|until| until.max(now + RIVAL_PAUSE_MAX));
        if until.is_some() {
            self.keys.to_back(&key);
        }
        until.is_some()
    }

    /// Transactions have met on these keys, and this member is to run them.
    pub fn on_transactions(&mut self, keys: &[u64], runner: NodeTag, now: T) {
        for key in keys {
            self.entry(*key, now).runner = Some((runner, now));
        }
        self.last_run = Some(now);
    }

    /// Gives those of these keys that have a runner another one.
    pub fn redirect(&mut self, keys: &[u64], runner: NodeTag) {
        for key in keys {
            if let Some((before, _)) = self.keys.get_mut(key).and_then(|busy| busy.runner.as_mut())
            {
                *before = runner;
            }
        }
    }

    /// A transaction of this node waits for a lock.
    pub const fn on_lock_wait(&mut self, now: T) {
        self.last_wait = Some(now);
    }

    /// The runner of a transaction on these keys. All nodes that know the same runners choose the same one.
    pub fn runner(&self, keys: &[u64], now: T) -> Option<NodeTag> {
        let of_key = |key: &u64| self.keys.get(key)?.runner_within(RUNNER_FOR, now);
        keys.iter().filter_map(of_key).min()
    }

    /// Whether transactions have met on a key so lately that a term probably holds it.
    pub fn is_in_term(&self, key: u64, now: T) -> bool {
        let busy = self.keys.get(&key);
        busy.is_some_and(|busy| busy.runner_within(TERM_MAX, now).is_some())
    }

    /// Whether [`Self::is_in_term`] may be true of any key.
    pub fn has_terms(&self, now: T) -> bool {
        self.last_run.is_some_and(|at| now < at + TERM_MAX)
    }

    /// Whether a transaction of this node has lately waited for a lock.
    pub fn has_waited_for_locks(&self, now: T) -> bool {
        self.last_wait.is_some_and(|at| now < at + WAITED_FOR)
    }

    /// The entry of a key that is busy now. Makes room for it, and drops the first ones if they have expired.
    fn entry(&mut self, key: u64, now: T) -> &mut BusyKey<T> {
        let busy = self.keys.remove(&key).unwrap_or(BusyKey {
            rival_until: None,
            runner: None,
        });
        while let Some((_, first)) = self.keys.front()
            && (self.keys.len() >= KEYS_MAX || first.has_expired(now))
        {
            self.keys.pop_front();
        }
        assert!(self.keys.len() < KEYS_MAX);
        self.keys.entry(key).or_insert(busy)
    }
}

impl<T: TimePoint> BusyKey<T> {
    fn runner_within(&self, time: Duration, now: T) -> Option<NodeTag> {
        let (runner, met_at) = self.runner?;
        (now < met_at + time).then_some(runner)
    }

    fn has_expired(&self, now: T) -> bool {
        self.rival_until <= Some(now) && self.runner_within(RUNNER_FOR, now).is_none()
    }
}

const RIVAL_FOR: Duration = Duration::from_secs(1);
/// The longest pause between two updates that keeps a rival in mind.
const RIVAL_PAUSE_MAX: Duration = Duration::from_millis(250);
const RUNNER_FOR: Duration = Duration::from_secs(1);
const WAITED_FOR: Duration = Duration::from_secs(5);
/// About a megabyte. A key that is forgotten too early costs one collision.
const KEYS_MAX: usize = 10_000;
// An entry must outlast the term that it stands for.
const _: () = assert!(TERM_MAX.as_nanos() <= RUNNER_FOR.as_nanos());

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::ZERO;

    #[test]
    fn a_rival_is_kept_in_mind_while_updates_follow_each_other() {
        let mut busy = BusyKeys::default();
        assert!(busy.on_rival(1, START));
        assert!(!busy.on_rival(1, START));
        assert!(!busy.on_update(2, START));
        for step in 0..100 {
            assert!(busy.on_update(1, RIVAL_PAUSE_MAX / 2 * step));
        }
        assert!(!busy.on_update(1, RIVAL_PAUSE_MAX * 51));
        assert!(busy.on_rival(1, RIVAL_PAUSE_MAX * 51));
    }

    #[test]
    fn a_runner_lasts_while_its_key_is_busy() {
        let mut busy = BusyKeys::default();
        busy.on_transactions(&[1], NodeTag(8), START);
        assert!(busy.is_in_term(1, START) && !busy.is_in_term(2, START));
        assert!(busy.has_terms(START) && !busy.has_terms(TERM_MAX));
        busy.on_transactions(&[2], NodeTag(7), RUNNER_FOR / 2);
        assert_eq!(busy.runner(&[1, 2, 3], RUNNER_FOR / 2), Some(NodeTag(7)));
        busy.redirect(&[1, 2, 3], NodeTag(6));
        assert_eq!(busy.runner(&[1, 3], RUNNER_FOR), None);
        assert_eq!(busy.runner(&[2], RUNNER_FOR), Some(NodeTag(6)));
    }

    #[test]
    fn a_key_is_dropped_when_all_its_facts_have_expired() {
        let mut busy = BusyKeys::default();
        busy.on_rival(1, START);
        busy.on_transactions(&[1], NodeTag(8), RIVAL_FOR / 2);
        busy.on_rival(2, RIVAL_FOR);
        assert!(!busy.on_update(1, RIVAL_FOR));
        assert_eq!(busy.runner(&[1], RIVAL_FOR), Some(NodeTag(8)));
        busy.on_rival(3, 2 * RIVAL_FOR + RUNNER_FOR);
        assert_eq!(Vec::from_iter(busy.keys.keys().copied()), [3]);
    }

    #[test]
    fn a_wait_for_a_lock_is_remembered_for_a_while() {
        let mut busy = BusyKeys::default();
        assert!(!busy.has_waited_for_locks(START));
        busy.on_lock_wait(START);
        assert!(
            busy.has_waited_for_locks(WAITED_FOR / 2) && !busy.has_waited_for_locks(WAITED_FOR)
        );
    }

    #[test]
    fn a_flood_of_other_keys_does_not_displace_one_that_stays_busy() {
        let mut busy = BusyKeys::default();
        busy.on_rival(0, START);
        for key in 1..3 * KEYS_MAX as u64 {
            busy.on_rival(key, START);
            assert!(key % 1_000 != 0 || busy.on_update(0, START));
        }
        assert_eq!(busy.keys.len(), KEYS_MAX);
        assert!(!busy.on_update(1, START));
    }
}

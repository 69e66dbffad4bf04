//! Remembers which of its declared keys a script uses. Libraries pass all keys of a queue to each of their scripts.

use std::sync::Mutex;

use bytes::Bytes;
use hashlink::LruCache;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::work::Work;
use quorate_command::States;
use quorate_core::model::lock;

/// By the hash of a script: one bit for each of its `KEYS` that any run has used. A wrong entry costs another run.
#[derive(Debug)]
pub(super) struct UsedKeys(Mutex<LruCache<u64, u64>>);

impl Default for UsedKeys {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(SCRIPTS_MAX)))
    }
}

impl UsedKeys {
    /// Marks the keys that the script of a transaction is not expected to use.
    pub(super) fn predict(&self, work: &mut Work) {
        let Some((script, keys)) = only_script(work) else {
            return;
        };
        let Some(used) = lock(&self.0).get(&script).copied() else {
            return;
        };
        let with_bit = |bit| {
            keys.iter()
                .enumerate()
                .filter(move |(place, _)| used >> place & 1 == bit)
        };
        work.unused.extend(with_bit(0).map(|(_, key)| key.clone()));
        // A key may be declared twice.
        with_bit(1).for_each(|(_, key)| _ = work.unused.remove(key));
    }

    /// Notes the keys that a run has used.
    pub(super) fn learn(&self, work: &Work, states: &States) {
        let Some((script, keys)) = only_script(work) else {
            return;
        };
        let used = keys
            .iter()
            .rev()
            .fold(0, |used, key| used << 1 | u64::from(states.was_used(key)));
        let mut all = lock(&self.0);
        let before = all.peek(&script).copied().unwrap_or(0);
        all.insert(script, before | used);
    }
}

/// The hash and the keys of a transaction that is nothing but a script with several keys.
fn only_script(work: &Work) -> Option<(u64, Vec<Bytes>)> {
    let [commands] = &work.slices[..] else {
        return None;
    };
    let [(database, multi_key)] = &commands[..] else {
        return None;
    };
    let is_plain = work.watched.is_empty() && work.listings.is_empty();
    let script = multi_key
        .script()
        .filter(|_| is_plain && (3..=64).contains(&multi_key.uses()))?;
    let hash = xxh3_64_with_seed(&script.source, multi_key.uses() as u64);
    Some((hash, multi_key.ring_keys(*database)))
}

const SCRIPTS_MAX: usize = 4_096;

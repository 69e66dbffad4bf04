//! Keys that several nodes update at the same time.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::model::lock;

/// The hashes of keys whose updates go to their first home for a while, and until when. Not the keys: each could keep the
/// whole input of its client in memory.
#[derive(Debug, Default)]
pub(super) struct Contended(Mutex<HashMap<u64, Instant>>);

impl Contended {
    /// Whether an update of this key goes to its first home now. That lasts while updates follow each other closely: to try
    /// whether the others have stopped would interrupt them, and the first home needs only one round for such a key.
    pub(super) fn on_update(&self, key_hash: u64, now: Instant) -> bool {
        // std Mutex: never held across an await.
        let mut keys = lock(&self.0);
        match keys.get_mut(&key_hash) {
            Some(until) if *until > now => {
                *until = (*until).max(now + FOLLOWED_WITHIN);
                return true;
            }
            Some(_) => _ = keys.remove(&key_hash),
            None => {}
        }
        false
    }

    /// Another node has updated this key at the same time.
    pub(super) fn note(&self, key_hash: u64, now: Instant) {
        let mut keys = lock(&self.0);
        if keys.len() >= KEYS_MAX {
            keys.retain(|_, until| *until > now);
        }
        if keys.len() < KEYS_MAX {
            keys.insert(key_hash, now + CONTENDED_FOR);
        }
    }
}

const CONTENDED_FOR: Duration = Duration::from_secs(1);
const FOLLOWED_WITHIN: Duration = Duration::from_millis(250);
/// Of further keys, each update is tried together with others first.
const KEYS_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::{Clock, SystemClock};

    #[test]
    fn a_key_stays_with_its_first_home_while_it_is_busy() {
        let (keys, now) = (Contended::default(), SystemClock.monotonic());
        keys.note(1, now);
        assert!((0..100).all(|step| keys.on_update(1, now + FOLLOWED_WITHIN / 2 * step)));
        assert!(!keys.on_update(1, now + FOLLOWED_WITHIN * 51));
    }

    #[test]
    fn a_key_is_contended_for_a_while() {
        let (keys, now) = (Contended::default(), SystemClock.monotonic());
        keys.note(1, now);
        assert!(keys.on_update(1, now + CONTENDED_FOR / 2));
        assert!(!keys.on_update(2, now));
        assert!(!keys.on_update(1, now + CONTENDED_FOR));
        assert!(lock(&keys.0).is_empty());
    }
}

//! Which node proposes the updates of a key. Safety depends on none of this: any node may do it at any time.
//!
//! ```text
//! Together  -- updates follow each other closely --> Own
//! Together, Own -- it meets another proposer --> FirstHome
//! Own, FirstHome -- a pause --> Together
//! ```

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

/// How the next updates of a key are decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    /// By this node, with those of other keys. This takes two round trips.
    Together,
    /// By this node, which keeps a promise for its next ballot and so needs one round trip. If it is not a home of the key,
    /// by the first home.
    Own,
    /// By the first reachable home, which puts the updates of all nodes in one order.
    FirstHome,
}

/// What a node remembers of the keys that its clients update. It stores their hashes: a key could keep the whole input of
/// its client in memory.
#[derive(Debug)]
pub(crate) struct Routes {
    /// Keys that other nodes update too, and until when they go to their first home.
    contended: HashMap<u64, Instant>,
    /// The last key of each of some classes of hashes. Only frequent keys stay long enough to be found again.
    recent: Box<[Option<Recent>]>,
    /// The lengths of large values that homes have reported, and until when they are believed.
    large: HashMap<u64, (usize, Instant)>,
}

#[derive(Debug, Clone, Copy)]
struct Recent {
    key_hash: u64,
    updated: Instant,
    /// How many updates have followed each other closely.
    streak: u8,
}

impl Default for Routes {
    fn default() -> Self {
        Self {
            contended: HashMap::new(),
            large: HashMap::new(),
            recent: vec![None; RECENT_KEYS.into()].into(),
        }
    }
}

impl Routes {
    /// Updates of a key begin.
    ///
    /// It stays with its first home while updates follow each other closely: to try whether the others have stopped would
    /// interrupt them, and the first home needs only one round for such a key.
    pub(super) fn on_update(&mut self, key_hash: u64, now: Instant) -> Route {
        match self.contended.get_mut(&key_hash) {
            Some(until) if *until > now => {
                *until = (*until).max(now + CONTENDED_PAUSE_MAX);
                return Route::FirstHome;
            }
            Some(_) => _ = self.contended.remove(&key_hash),
            None => {}
        }
        let recent = &mut self.recent[usize::from(key_hash.to_le_bytes()[0] % RECENT_KEYS)];
        let before =
            recent.filter(|of| of.key_hash == key_hash && now < of.updated + STREAK_PAUSE_MAX);
        let streak = before.map_or(1, |before| before.streak.saturating_add(1));
        *recent = Some(Recent {
            key_hash,
            updated: now,
            streak,
        });
        match streak {
            STREAK_MIN.. => Route::Own,
            _ => Route::Together,
        }
    }

    pub(super) fn on_large(&mut self, key_hash: u64, bytes: usize, now: Instant) {
        if self.large.len() >= LARGE_MAX {
            self.large.clear();
        }
        self.large.insert(key_hash, (bytes, now + LARGE_FOR));
    }

    /// The length of a value, if it was large lately.
    pub(super) fn large_bytes(&self, key_hash: u64, now: Instant) -> Option<usize> {
        let (bytes, until) = self.large.get(&key_hash)?;
        (now < *until).then_some(*bytes)
    }

    /// This node has met another proposer. Returns whether the key is handed over to its first home because of that.
    pub(crate) fn on_preempted(&mut self, key_hash: u64, now: Instant) -> bool {
        if self.contended.len() >= CONTENDED_MAX {
            self.contended.retain(|_, until| *until > now);
        }
        if self.contended.len() >= CONTENDED_MAX {
            return false;
        }
        let before = self.contended.insert(key_hash, now + CONTENDED_FOR);
        before.is_none_or(|until| until <= now)
    }
}

const CONTENDED_FOR: Duration = Duration::from_secs(1);
const CONTENDED_PAUSE_MAX: Duration = Duration::from_millis(250);
/// Of further keys, each update is tried together with others first.
const CONTENDED_MAX: usize = 10_000;
/// A value whose length is forgotten costs one round trip more.
const LARGE_FOR: Duration = Duration::from_secs(10);
const LARGE_MAX: usize = 4_096;
const RECENT_KEYS: u8 = 128;
/// A promise in advance makes other writers of the key retry, so a few updates in a row are not worth one.
const STREAK_MIN: u8 = 8;
/// Less than the time for which such a promise can be used.
const STREAK_PAUSE_MAX: Duration = Duration::from_millis(15);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::{Clock, SystemClock};

    #[test]
    fn a_key_stays_with_its_first_home_while_it_is_busy() {
        let (mut routes, now) = (Routes::default(), SystemClock.monotonic());
        assert!(routes.on_preempted(1, now));
        assert!(!routes.on_preempted(1, now));
        assert_eq!(routes.on_update(2, now), Route::Together);
        for step in 0..100 {
            let route = routes.on_update(1, now + CONTENDED_PAUSE_MAX / 2 * step);
            assert_eq!(route, Route::FirstHome);
        }
        assert_eq!(
            routes.on_update(1, now + CONTENDED_PAUSE_MAX * 51),
            Route::Together
        );
        assert!(routes.contended.is_empty());
    }

    #[test]
    fn a_busy_key_stays_with_this_node_until_a_pause_or_a_preemption() {
        let (mut routes, now) = (Routes::default(), SystemClock.monotonic());
        for now in [now, now + STREAK_PAUSE_MAX] {
            assert!((1..STREAK_MIN).all(|_| routes.on_update(1, now) == Route::Together));
            assert!((0..1_000).all(|_| routes.on_update(1, now) == Route::Own));
        }
        routes.on_preempted(1, now);
        assert_eq!(
            routes.on_update(1, now + STREAK_PAUSE_MAX),
            Route::FirstHome
        );
    }
}

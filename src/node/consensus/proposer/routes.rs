//! Which node proposes the updates of a key. Safety depends on none of this: any node may do it at any time.
//!
//! The client's node proposes until it meets another proposer, whichever of the two wins. Then the first home does, until there is a pause.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use quorate_core::model::Stamp;

/// How the next updates of a key are decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProposerChoice {
    /// This node proposes the updates, together with those of other keys.
    Together,
    /// The first reachable home proposes the updates, and puts those of all nodes in one order.
    FirstHome,
}

/// What a node remembers of the keys that its clients update. It stores their hashes: a key could keep the whole input of
/// its client in memory.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    /// Keys that other nodes update too, and until when they go to their first home.
    contended: HashMap<u64, Instant>,
    /// The lengths of large values that homes have reported, and until when they are believed.
    large: HashMap<u64, (usize, Instant)>,
    /// Keys of which this node holds an outdated state: that state, and until when other homes propose because of it.
    behind: HashMap<u64, (Option<Stamp>, Instant)>,
}

impl Routes {
    /// Updates of a key begin.
    ///
    /// It stays with its first home while updates follow each other closely: to try whether the others have stopped would
    /// interrupt them, and the first home needs only one round for such a key.
    pub(super) fn on_update(&mut self, key_hash: u64, now: Instant) -> ProposerChoice {
        match self.contended.get_mut(&key_hash) {
            Some(until) if *until > now => {
                *until = (*until).max(now + CONTENDED_PAUSE_MAX);
                return ProposerChoice::FirstHome;
            }
            Some(_) => _ = self.contended.remove(&key_hash),
            None => {}
        }
        ProposerChoice::Together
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

    /// Another home has a newer state than the one that this node holds. Returns whether this node leaves the key to others
    /// for now. It does so once for each state, because they may be out of its callers' reach.
    pub(super) fn on_behind(
        &mut self,
        key_hash: u64,
        held: Option<Stamp>,
        bytes: usize,
        now: Instant,
    ) -> bool {
        if self
            .behind
            .get(&key_hash)
            .is_some_and(|(of, _)| *of == held)
        {
            return false;
        }
        if self.behind.len() >= LARGE_MAX {
            self.behind.clear();
        }
        self.behind.insert(
            key_hash,
            (
                held,
                now + BEHIND_FOR * u32::try_from(bytes.div_ceil(BEHIND_BYTES)).unwrap_or(1),
            ),
        );
        true
    }

    /// The outdated state because of which this node leaves a key to others.
    pub(super) fn behind_at(&self, key_hash: u64, now: Instant) -> Option<&Option<Stamp>> {
        let (held, until) = self.behind.get(&key_hash)?;
        (now < *until).then_some(held)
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
/// The most keys that are remembered as contended. Each update of a further key is first tried together with those of
/// other keys.
const CONTENDED_MAX: usize = 10_000;
/// A value whose length is forgotten costs one round trip more.
const LARGE_FOR: Duration = Duration::from_secs(10);
const LARGE_MAX: usize = 4_096;
/// How long a node that is behind leaves a key to others, for each [`BEHIND_BYTES`]. They arrive in this time on
/// a link of 300 Mbit/s.
const BEHIND_FOR: Duration = Duration::from_millis(500);
const BEHIND_BYTES: usize = 16 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_env::{Clock, SystemClock};

    #[test]
    fn a_home_that_is_behind_gives_way_once_for_each_state() {
        let mut routes = Routes::default();
        let now = SystemClock.monotonic();
        assert!(routes.on_behind(1, None, BEHIND_BYTES, now));
        assert_eq!(routes.behind_at(1, now), Some(&None));
        assert_eq!(routes.behind_at(1, now + BEHIND_FOR), None);
        assert!(!routes.on_behind(1, None, BEHIND_BYTES, now + BEHIND_FOR));
        assert!(routes.on_behind(1, Some(Stamp::default()), BEHIND_BYTES, now + BEHIND_FOR));
    }

    #[test]
    fn a_key_stays_with_its_first_home_while_it_is_busy() {
        let mut routes = Routes::default();
        let now = SystemClock.monotonic();
        assert!(routes.on_preempted(1, now));
        assert!(!routes.on_preempted(1, now));
        assert_eq!(routes.on_update(2, now), ProposerChoice::Together);
        for step in 0..100 {
            let route = routes.on_update(1, now + CONTENDED_PAUSE_MAX / 2 * step);
            assert_eq!(route, ProposerChoice::FirstHome);
        }
        assert_eq!(
            routes.on_update(1, now + CONTENDED_PAUSE_MAX * 51),
            ProposerChoice::Together
        );
        assert!(routes.contended.is_empty());
    }
}

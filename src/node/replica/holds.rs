//! Databases that are about to be flushed. Until the flush is done, no ballot is promised for their keys.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use quorate_core::model::{Database, DatabaseSet, HlcTime, lock};
use quorate_core::wire::HoldWords;

/// The flushes that have been announced and not carried out yet.
#[derive(Debug, Default)]
pub(crate) struct Holds {
    /// Avoids the lock in the usual case that there are none.
    is_any: AtomicBool,
    held: Mutex<Vec<Hold>>,
    newest_ballot: AtomicU64,
}

#[derive(Debug, Clone, Copy)]
struct Hold {
    number: HoldWords,
    databases: DatabaseSet,
    until: Instant,
}

impl Holds {
    /// Begins a hold. `false` if there are too many.
    pub(crate) fn begin(&self, databases: DatabaseSet, number: HoldWords, now: Instant) -> bool {
        let mut held = self.held();
        held.retain(|hold| hold.until > now && hold.number != number);
        if held.len() >= HOLDS_MAX {
            return false;
        }
        held.push(Hold {
            number,
            databases,
            until: now + HOLD,
        });
        // Together with the order of `note_ballot` and `contains`, this guarantees that a ballot is either
        // noted before the flush reads the newest one, or finds its database held.
        self.is_any.store(true, Ordering::SeqCst);
        true
    }

    /// Ends a hold. `false` if it had expired.
    pub(crate) fn end(&self, number: HoldWords, now: Instant) -> bool {
        let mut held = self.held();
        let is_this = |hold: &Hold| hold.number == number && hold.until > now;
        let was_held = held.iter().any(is_this);
        held.retain(|hold| hold.number != number && hold.until > now);
        self.is_any.store(!held.is_empty(), Ordering::SeqCst);
        was_held
    }

    /// Whether there is a hold on the database of a key.
    #[inline]
    pub(crate) fn contains(&self, key: &[u8], now: Instant) -> bool {
        if !self.is_any.load(Ordering::SeqCst) {
            return false;
        }
        let database = Database::split(key).0;
        let is_held = |hold: &Hold| hold.until > now && hold.databases.contains(database);
        self.held().iter().any(is_held)
    }

    /// Whether there is a hold on any database.
    pub(crate) fn is_any(&self, now: Instant) -> bool {
        self.is_any.load(Ordering::SeqCst) && self.held().iter().any(|hold| hold.until > now)
    }

    /// Notes a ballot that is about to be promised.
    #[inline]
    pub(super) fn note_ballot(&self, ballot: HlcTime) {
        self.newest_ballot.fetch_max(ballot.0, Ordering::SeqCst);
    }

    /// Forgets ballots that are newer than `last`, because their promises were dropped.
    pub(super) fn forget_after(&self, last: HlcTime) {
        self.newest_ballot.fetch_min(last.0, Ordering::SeqCst);
    }

    /// The newest ballot that was or may be promised.
    pub(super) fn newest_ballot(&self) -> HlcTime {
        HlcTime(self.newest_ballot.load(Ordering::SeqCst))
    }

    fn held(&self) -> MutexGuard<'_, Vec<Hold>> {
        // std Mutex: never held across an await.
        lock(&self.held)
    }
}

/// Enough for several slow round trips. If the node that flushes crashes, updates are blocked for this long.
pub(crate) const HOLD: Duration = Duration::from_millis(500);
/// Flushes at the same time.
const HOLDS_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_hold_ends_with_its_flush_or_expires() {
        let holds = Holds::default();
        let now = quorate_env::Clock::monotonic(&quorate_env::SystemClock);
        let zero = DatabaseSet::from_bits(1);
        assert!(holds.begin(zero, (1, 1), now));
        assert!(holds.begin(zero, (2, 1), now));
        assert!(holds.contains(b"k", now) && !holds.contains(b"\xfe\x01k", now));
        assert!(holds.end((1, 1), now) && !holds.end((1, 1), now));
        assert!(holds.contains(b"k", now), "the other one is under way");
        assert!(!holds.contains(b"k", now + HOLD));
        assert!(!holds.end((2, 1), now + HOLD), "it has expired");
        for number in 0..64 {
            assert!(holds.begin(zero, (3, number), now));
        }
        assert!(!holds.begin(zero, (4, 1), now));
        assert!(holds.begin(zero, (4, 1), now + HOLD));
    }
}

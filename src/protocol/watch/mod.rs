//! Watches: a node learns when a key changes. Client-side caches, `WATCH` and blocking pops rest on them.
//!
//! A *watcher* registers a key with all its homes, which reply with their states. When a majority agrees, that state is the
//! *base*: every later read returns at least this, and every later write reaches one of those homes. They *cover* the watch.
//! A home sends a notice when the content of the key changes, and the watcher compares it with the base, because a home that
//! only catches up has seen a change too. Expiry needs no notice: the base says when it is due.
//!
//! The watcher keeps one poll open at each home, so notices arrive in order and an idle session costs next to nothing. If
//! a session is lost or the homes change, the watcher asks again. A watch ends without a change only if it cannot be covered.
//!
//! # Caches
//!
//! Until a notice is acknowledged, it counts as an open recall of `protocol::lease`, so it arrives before the writer gets its
//! reply. A watcher that is slow or gone is not waited for again, and one that cannot hear its homes ends its watches before
//! they stop waiting: see [`Pulse`]. A transaction may reply before it unlocks its keys, so locks
//! are reported too, and the watcher holds back its own replies until the unlock. Like a read, a registration waits for open
//! recalls: otherwise a client could still read a cached value that is older than the base.
//!
//! # `WATCH`
//!
//! Only `EXEC` relies on these watches, and it reads or locks its keys first. So they outlast a long lock, and a silence too if
//! the session survives it: `EXEC` then waits for the notices of that time. A needless end would be a wrong reply, so they
//! also outlast a plain write that only a minority has taken.
//!
//! # Queues
//!
//! Nobody waits for these notices. A change that leaves a value wakes only the node whose client has waited longest. If that
//! takes an element and leaves others, this change wakes the next. If it takes none within its turn, all are woken.
//!
//! # Prefixes
//!
//! Each member keeps one log of the changed keys that any watcher wants. A change counts when a majority has reported it.

mod entry;
mod host;
mod prefixes;
mod pulse;
mod table;

use std::time::Duration;

pub use entry::{WatchEnd, WatchRing};
pub use host::WatchHost;
pub use prefixes::{PrefixLog, PrefixTally};
pub use pulse::Pulse;
pub use table::{WatchCall, WatchTable};

/// How long a home keeps a poll without news. Writers wait for a cache whose poll is not overdue, so its polls are shorter.
#[must_use]
pub const fn poll_hold(has_caches: bool) -> Duration {
    Duration::from_secs(if has_caches { 1 } else { 8 })
}

/// How long a home then waits for the next poll.
pub(crate) const POLL_GRACE: Duration = Duration::from_secs(3);

/// The limits of one message.
const KEYS_AT_ONCE: usize = 512;
const KEY_BYTES_AT_ONCE: usize = 32 * 1024;

//! What a connection has done last. Only the connection writes it, so each change is a plain store.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use quorate_command::CallName;
use quorate_core::model::Millis;

/// The facts about a connection that change with each command.
#[derive(Debug, Default)]
pub(crate) struct ClientProgress {
    /// When input arrived or a wait ended, in milliseconds since 1970.
    active_at: AtomicU64,
    /// The index of the last command's name.
    command: OptionalCount,
    /// How many commands an open `MULTI` has queued.
    queued: OptionalCount,
    is_watching: AtomicBool,
}

/// A number plus one, or 0 for none.
#[derive(Debug, Default)]
struct OptionalCount(AtomicUsize);

impl ClientProgress {
    pub(crate) fn on_input(&self, now: Millis) {
        self.active_at.store(now.0, Ordering::Relaxed);
    }

    /// `None`: there is no such command.
    #[inline]
    pub(crate) fn on_command(&self, name: Option<CallName>) {
        self.command.set(name.map(CallName::index));
    }

    pub(crate) fn set_transaction(&self, queued: Option<usize>, is_watching: bool) {
        self.queued.set(queued);
        self.is_watching.store(is_watching, Ordering::Relaxed);
    }

    pub(crate) fn active_at(&self) -> Millis {
        Millis(self.active_at.load(Ordering::Relaxed))
    }

    pub(crate) fn command(&self) -> Option<CallName> {
        CallName::all().nth(self.command.get()?)
    }

    pub(crate) fn queued(&self) -> Option<usize> {
        self.queued.get()
    }

    pub(crate) fn is_watching(&self) -> bool {
        self.is_watching.load(Ordering::Relaxed)
    }
}

impl OptionalCount {
    #[inline]
    fn set(&self, count: Option<usize>) {
        let stored = count.map_or_default(|count| count + 1);
        self.0.store(stored, Ordering::Relaxed);
    }

    fn get(&self) -> Option<usize> {
        self.0.load(Ordering::Relaxed).checked_sub(1)
    }
}

//! Catches panics, and finds out whether they have left shared state in doubt.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};

thread_local! {
    /// Whether the panic that unwinds this thread has left shared state in doubt.
    static IS_IN_DOUBT: Cell<bool> = const { Cell::new(false) };
}

/// A panic that was caught.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Panic {
    /// The text that the code has panicked with.
    pub message: String,
    /// Whether shared state may be half changed, so that its node must not go on.
    pub is_in_doubt: bool,
}

impl Panic {
    /// Runs work, and catches its panic. Whatever the work has borrowed mutably may then be half changed.
    #[inline]
    pub fn catch<T>(work: impl FnOnce() -> T) -> Result<T, Self> {
        catch_unwind(AssertUnwindSafe(work)).map_err(|payload| {
            let literal = payload.downcast_ref::<&str>().map(|&text| text.to_owned());
            let message = literal.or_else(|| payload.downcast_ref::<String>().cloned());
            Self {
                message: message.unwrap_or_default(),
                is_in_doubt: IS_IN_DOUBT.take(),
            }
        })
    }

    /// Like [`Self::catch`], but a panic that leaves shared state in doubt goes on. `None`: the work has panicked.
    #[inline]
    pub fn contain<T>(work: impl FnOnce() -> T) -> Option<T> {
        match Self::catch(work) {
            Err(panic) if panic.is_in_doubt => panic.resume(),
            caught => caught.ok(),
        }
    }

    /// Unwinds the calling thread with this panic.
    pub fn resume(self) -> ! {
        IS_IN_DOUBT.set(self.is_in_doubt);
        std::panic::resume_unwind(Box::new(self.message))
    }
}

/// The guard of a lock that knows no poisoning. A panic while it is held leaves shared state in doubt.
#[derive(Debug)]
pub struct Changing<G>(pub G);

impl<G: Deref> Deref for Changing<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.0
    }
}

impl<G: DerefMut> DerefMut for Changing<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.0
    }
}

impl<G> Drop for Changing<G> {
    #[inline]
    fn drop(&mut self) {
        if std::thread::panicking() {
            IS_IN_DOUBT.set(true);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::model::lock;

    #[test]
    fn only_a_panic_during_a_change_leaves_a_doubt() {
        let in_change = || {
            let _guard = Changing(Box::new(1));
            panic!("half {}", "way");
        };
        let caught = Panic::catch(|| Panic::contain(in_change)).unwrap_err();
        assert_eq!((&*caught.message, caught.is_in_doubt), ("half way", true));
        assert_eq!(Panic::contain(|| panic!("harmless")), None::<()>);
    }

    #[test]
    fn nobody_uses_what_a_panic_has_left_behind_a_mutex() {
        let shared = Mutex::new(0);
        Panic::contain(|| {
            let _guard = lock(&shared);
            panic!("half way");
        });
        assert!(Panic::catch(|| *lock(&shared)).unwrap_err().is_in_doubt);
    }
}

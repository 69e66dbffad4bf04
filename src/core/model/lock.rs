//! Locks whose holder may have panicked. What it has left may be half changed, so the next to take the lock panics too, in a way
//! that ends the node.

use std::sync::{Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::Panic;

/// Locks a mutex.
pub fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(on_poison)
}

/// Locks for reading.
pub fn read_lock<T: ?Sized>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.read().unwrap_or_else(on_poison)
}

/// Locks for writing.
pub fn write_lock<T: ?Sized>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    lock.write().unwrap_or_else(on_poison)
}

fn on_poison<G>(poisoned: PoisonError<G>) -> G {
    resume_unless_unwinding();
    poisoned.into_inner()
}

/// A second panic, in a destructor, would abort the process of an embedded node.
#[cold]
fn resume_unless_unwinding() {
    if !std::thread::panicking() {
        let message = "an earlier panic has poisoned a lock".to_owned();
        let is_in_doubt = true;
        Panic {
            message,
            is_in_doubt,
        }
        .resume();
    }
}

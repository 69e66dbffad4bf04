//! Keys that are never evicted.

use std::fmt;
use std::sync::RwLock;

use quorate_core::model::{Version, read_lock, write_lock};

/// Up to which version a key may have been evicted, if it is never evicted now; `None`: it is evicted like others.
pub type Exemption = Box<dyn Fn(&[u8]) -> Option<Version> + Send + Sync>;

/// The keys that are never evicted. The floor of their partition says nothing about them: if this store does not hold one,
/// it has missed it, and can be repaired. Without this, a lock that only one home holds would be taken for an evicted one.
#[derive(Default)]
pub(crate) struct Exempt(RwLock<Option<Exemption>>);

impl Exempt {
    /// Sets them.
    pub(super) fn set(&self, exemption: Exemption) {
        let mut before = write_lock(&self.0);
        *before = Some(exemption);
    }

    /// The newest version of this key that may have been evicted. `floor`: that of its partition.
    pub(crate) fn floor(&self, key: &[u8], floor: Version) -> Version {
        if floor == Version::default() {
            return floor;
        }
        // std RwLock: never held across an await.
        let exemption = read_lock(&self.0);
        let evicted = exemption.as_ref().and_then(|evicted| evicted(key));
        evicted.map_or(floor, |evicted| evicted.min(floor))
    }

    /// Whether this key is never evicted.
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        self.with(|is_exempt| is_exempt(key))
    }

    /// Calls `look` with a predicate for whether a key is never evicted, so that the lock is taken once for many keys.
    pub(super) fn with<T>(&self, look: impl FnOnce(&dyn Fn(&[u8]) -> bool) -> T) -> T {
        let exemption = read_lock(&self.0);
        let evicted = exemption.as_ref();
        look(&|key| evicted.is_some_and(|evicted| evicted(key).is_some()))
    }
}

impl fmt::Debug for Exempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Exempt").finish_non_exhaustive()
    }
}

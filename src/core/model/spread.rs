//! The hash function for numbers that no client can choose.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

/// Spreads numbers over the top bits, by which dashmap selects a shard and hashbrown tags an entry. Numbers of groups
/// are consecutive, and the hashes of the keys of one group have the same top bits.
#[derive(Debug, Default)]
pub struct Spread(u64);

/// A map whose keys are the hashes of keys, which need not be hashed again.
pub type ByKeyHash<V> = HashMap<u64, V, BuildHasherDefault<Spread>>;

impl Hasher for Spread {
    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u64(byte.into());
        }
    }

    #[inline]
    fn write_u16(&mut self, number: u16) {
        self.write_u64(number.into());
    }

    #[inline]
    fn write_u64(&mut self, number: u64) {
        self.0 = (self.0 ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

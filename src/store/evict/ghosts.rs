//! Ghosts: the keys that a group has evicted not long ago.

use quorate_core::model::cache_line::fetch;

/// Fingerprints of key hashes. A hash determines a pair, in which a new one replaces the older one.
#[derive(Debug, Default)]
pub(super) struct Ghosts(Vec<[u16; 2]>);

impl Ghosts {
    /// A record with this hash was evicted.
    pub(super) fn note(&mut self, key_hash: u64) {
        let place = self.place(key_hash);
        if let Some(pair) = self.0.get_mut(place) {
            *pair = [fingerprint(key_hash), pair[0]];
        }
    }

    /// Whether a record with this hash was evicted not long ago. It is forgotten then.
    pub(super) fn take(&mut self, key_hash: u64) -> bool {
        let place = self.place(key_hash);
        let ghost = fingerprint(key_hash);
        let Some(pair) = self.0.get_mut(place).filter(|pair| pair.contains(&ghost)) else {
            return false;
        };
        let other = pair[usize::from(pair[0] == ghost)];
        *pair = [other, NONE];
        true
    }

    /// Begins to load what [`Self::take`] reads into the processor's cache.
    pub(super) fn fetch(&self, key_hash: u64) {
        self.0.get(self.place(key_hash)).map(fetch);
    }

    /// Makes room for about five ghosts per four records. All are lost when their number changes, so that must be rare.
    pub(super) fn resize(&mut self, records: usize) {
        let pairs = (records * 5).div_ceil(8);
        if !(pairs * 2 / 3..=pairs * 2).contains(&self.0.len()) {
            self.0 = vec![[NONE; 2]; pairs];
        }
    }

    /// The memory that they take.
    pub(super) const fn bytes(&self) -> usize {
        size_of::<[u16; 2]>() * self.0.capacity()
    }

    fn place(&self, key_hash: u64) -> usize {
        (key_hash >> 16) as usize % self.0.len().max(1)
    }
}

/// Never [`NONE`].
const fn fingerprint(key_hash: u64) -> u16 {
    let bytes = key_hash.to_le_bytes();
    u16::from_le_bytes([bytes[0], bytes[1]]) | 1
}

const NONE: u16 = 0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_two_of_a_place_are_found_once() {
        let mut ghosts = Ghosts::default();
        ghosts.note(2);
        assert!(!ghosts.take(2), "there is no room yet");
        ghosts.resize(100);
        for key_hash in [2, 4, 6] {
            ghosts.note(key_hash);
        }
        assert_eq!(
            [2, 6, 6].map(|hash| ghosts.take(hash)),
            [false, true, false]
        );
        // It takes the place that has become free.
        ghosts.note(8);
        ghosts.resize(110);
        assert_eq!([4, 8].map(|hash| ghosts.take(hash)), [true, true]);
    }
}

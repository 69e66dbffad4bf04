//! Compresses the strings of a payload with LZF.
//!
//! The crate `lzf`, which unpacks them, clears a table of 512 KiB for each string that it compresses. That takes up to a
//! quarter of a millisecond, and a value may have millions of strings. So they share one table here.

/// Compresses one string after the other.
#[derive(Default)]
pub(super) struct Compressor {
    /// Where three bytes with each hash were seen last. That may have been in another string, so the bytes are compared.
    seen: Vec<u32>,
    packed: Vec<u8>,
}

impl Compressor {
    /// The compressed string. `None`: it is too short, or would not be worth the header.
    pub(super) fn compress(&mut self, string: &[u8]) -> Option<&[u8]> {
        if string.len() < STRING_BYTES_MIN {
            return None;
        }
        self.seen.resize(1 << HASH_BITS, 0);
        self.packed.clear();
        let mut at = 0;
        let mut literal = 0;
        while let Some(&[a, b, c]) = string[at..].first_chunk() {
            let hash =
                u32::from_le_bytes([a, b, c, 0]).wrapping_mul(0x9e37_79b1) >> (32 - HASH_BITS);
            let from = std::mem::replace(&mut self.seen[hash as usize], at as u32) as usize;
            if from >= at || at - from > DISTANCE_MAX || string[from..from + 3] != [a, b, c] {
                at += 1;
                continue;
            }
            let both = string[from..].iter().zip(&string[at..]).take(COPIED_MAX);
            let length = both.take_while(|(a, b)| a == b).count();
            self.put_literal(&string[literal..at]);
            self.put_copy(at - from, length);
            at += length;
            literal = at;
        }
        let is_worth = self.packed.len() + string.len() - literal + SAVED_BYTES_MIN <= string.len();
        self.put_literal(is_worth.then(|| &string[literal..])?);
        Some(&self.packed[..]).filter(|packed| packed.len() + SAVED_BYTES_MIN <= string.len())
    }

    fn put_literal(&mut self, bytes: &[u8]) {
        for some in bytes.chunks(LITERAL_MAX) {
            self.packed.push((some.len() - 1) as u8);
            self.packed.extend_from_slice(some);
        }
    }

    /// Three bits of the length, five of the distance, perhaps the rest of the length, and the rest of the distance.
    fn put_copy(&mut self, distance: usize, length: usize) {
        let [.., high, low] = (distance - 1).to_be_bytes();
        match (length - 2).checked_sub(7) {
            None => self.packed.extend([((length - 2) as u8) << 5 | high, low]),
            Some(more) => self.packed.extend([7 << 5 | high, more as u8, low]),
        }
    }
}

/// As in Redis.
const STRING_BYTES_MIN: usize = 21;
/// The most that a compressed string has more in its header.
const SAVED_BYTES_MIN: usize = 6;
const HASH_BITS: u32 = 12;
const DISTANCE_MAX: usize = 1 << 13;
const COPIED_MAX: usize = 264;
const LITERAL_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn the_library_unpacks_each_string(
            strings in prop::collection::vec(prop::collection::vec((prop::collection::vec(any::<u8>(), 0..300), 1..40_usize), 0..6), 1..4),
        ) {
            let mut compressor = Compressor::default();
            for parts in strings {
                let string = Vec::from_iter(parts.iter().flat_map(|(part, times)| part.repeat(*times))).repeat(2);
                match compressor.compress(&string) {
                    Some(packed) => prop_assert_eq!(lzf::decompress(packed, string.len()), Ok(string)),
                    None => prop_assert!(string.len() < 4_000),
                }
            }
        }
    }
}

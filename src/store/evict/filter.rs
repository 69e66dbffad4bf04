//! Tells another home which records were evicted, in about one bit for each record of the group.
//!
//! A list takes four bytes per evicted key, for each home: 7 % of a record with 100 bytes. But the other home holds the
//! same records, so it only needs a function that says of each whether it was evicted. That is a ribbon (Dillinger,
//! Walzer, *Ribbon filter: practically smaller than Bloom and Xor*, 2021): each key selects some of 64 neighbouring bits,
//! and the bits are chosen so that their parity is the answer. For any other key the answer is random.
//!
//! So the result is checked against the XOR of the fingerprints of all evicted keys. Some of these may have been written
//! again meanwhile, and stay. Therefore the difference may be any combination of the fingerprints of the newest records.
//! If it is anything else, the homes hold different records, and nothing is dropped.

use xxhash_rust::xxh3::xxh3_128_with_seed;

/// The keys of an eviction, as a function that is right for all keys of the group that are old enough.
#[derive(Debug, Clone, Copy)]
pub struct KeyFilter<'a> {
    /// The XOR of the fingerprints of the evicted keys.
    check: u128,
    seed: u8,
    /// At least [`WIDTH`] of them.
    bits: &'a [u8],
}

impl<'a> KeyFilter<'a> {
    /// The length of the filter for so many keys, evicted or not.
    #[must_use]
    pub const fn bytes_for(keys: usize) -> usize {
        HEADER_BYTES + (keys + keys / SPARE_PART + WIDTH).div_ceil(8)
    }

    /// Encodes a filter, in about 50 ns per key. `None`: none was found, which is rare unless a key is in both lists.
    #[must_use]
    pub fn encode(evicted: &[u32], staying: &[u32]) -> Option<Vec<u8>> {
        let bytes = Self::bytes_for(evicted.len() + staying.len());
        let check = evicted.iter().fold(0, |all, key| all ^ fingerprint(*key));
        (0..SEEDS).find_map(|seed| {
            let mut system = System::new((bytes - HEADER_BYTES) * 8, seed);
            let is_solvable = evicted.iter().all(|key| system.add(*key, true))
                && staying.iter().all(|key| system.add(*key, false));
            is_solvable.then(|| [&check.to_le_bytes()[..], &[seed], &system.solve()].concat())
        })
    }

    /// Reads what [`Self::encode`] has returned. `None`: it is too short.
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (check, rest) = bytes.split_first_chunk()?;
        let (&seed, bits) = rest.split_first()?;
        let check = u128::from_le_bytes(*check);
        (bits.len() * 8 >= WIDTH).then_some(Self { check, seed, bits })
    }

    /// Whether this key was evicted, if it was one of those that were encoded.
    pub(super) fn contains(&self, key: u32) -> bool {
        let (first, selected) = row(key, self.seed, self.bits.len() * 8);
        let bytes = self.bits[first / 8..].iter().take(WIDTH / 8 + 1);
        let window = bytes.rfold(0, |window, byte| window << 8 | u128::from(*byte));
        (window >> (first % 8) & u128::from(selected)).count_ones() % 2 == 1
    }

    /// Whether all of `found` were evicted, and no others except some of `rewritten`. The latter is only called if
    /// necessary, and returns the most likely keys first. A wrong `true` has a probability of 2^-32.
    pub(super) fn confirms<I: Iterator<Item = u32>>(
        &self,
        found: impl Iterator<Item = u32>,
        rewritten: impl FnOnce() -> I,
    ) -> bool {
        let mut difference = found.fold(self.check, |all, key| all ^ fingerprint(key));
        if difference == 0 {
            return true;
        }
        // Gaussian elimination: no vector of the basis has the highest bit of an earlier one.
        let mut basis: Vec<u128> = Vec::new();
        let candidates = rewritten().filter(|key| self.contains(*key));
        for key in candidates.take(REWRITTEN_MAX) {
            let without = |rest: u128, known: &u128| rest.min(rest ^ known);
            let vector = basis.iter().fold(fingerprint(key), without);
            difference = without(difference, &vector);
            basis.push(vector);
        }
        difference == 0
    }
}

/// Linear equations over single bits, in echelon form: the one at a position begins with the bit there.
struct System {
    seed: u8,
    /// The bits that are selected, or zero, and their parity.
    equations: Vec<(u64, bool)>,
}

impl System {
    fn new(bits: usize, seed: u8) -> Self {
        let equations = vec![(0, false); bits];
        Self { seed, equations }
    }

    /// Returns `false` if the answer for this key contradicts those for the others.
    fn add(&mut self, key: u32, mut parity: bool) -> bool {
        let (mut first, mut selected) = row(key, self.seed, self.equations.len());
        loop {
            let (known, known_parity) = self.equations[first];
            if known == 0 {
                self.equations[first] = (selected, parity);
                return true;
            }
            (selected, parity) = (selected ^ known, parity ^ known_parity);
            if selected == 0 {
                return !parity;
            }
            let skipped = selected.trailing_zeros();
            (first, selected) = (first + skipped as usize, selected >> skipped);
        }
    }

    fn solve(&self) -> Vec<u8> {
        let mut bits = vec![0; self.equations.len() / 8];
        let mut later = 0_u64;
        for (place, &(selected, parity)) in self.equations.iter().enumerate().rev() {
            later <<= 1;
            let bit = parity ^ ((later & selected).count_ones() % 2 == 1);
            later |= u64::from(bit);
            bits[place / 8] |= u8::from(bit) << (place % 8);
        }
        bits
    }
}

/// The first of the bits of a key among so many, and which of those from there on it selects.
#[expect(clippy::cast_possible_truncation, reason = "parts of a hash")]
fn row(key: u32, seed: u8, bits: usize) -> (usize, u64) {
    let hash = xxh3_128_with_seed(&key.to_le_bytes(), seed.into());
    let first = ((hash >> 64) * (bits - WIDTH + 1) as u128) >> 64;
    (first as usize, hash as u64 | 1)
}

fn fingerprint(key: u32) -> u128 {
    xxh3_128_with_seed(&key.to_le_bytes(), u64::MAX)
}

const WIDTH: usize = 64;
/// The check and the seed.
const HEADER_BYTES: usize = 17;
/// With a twelfth more bits than keys, the first seed nearly always has a solution.
const SPARE_PART: usize = 12;
const SEEDS: u8 = 3;
/// Each takes one of the 128 bits of the check.
const REWRITTEN_MAX: usize = 96;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn it_is_right_for_all_keys_with_little_more_than_a_bit_for_each() {
        for count in [1, 7, 100, 6_000, 14_000] {
            let (evicted, staying): (Vec<u32>, Vec<u32>) = (0..count).partition(|key| key % 4 == 0);
            let bytes = KeyFilter::encode(&evicted, &staying).unwrap();
            assert!(bytes.len() <= 26 + count as usize / 7);
            let filter = KeyFilter::decode(&bytes).unwrap();
            assert!((0..count).all(|key| filter.contains(key) == (key % 4 == 0)));
        }
        assert_eq!(KeyFilter::encode(&[1, 2], &[2]), None);
    }

    /// Nodes of two versions read each other's filters during an upgrade.
    #[test]
    fn filters_stay_the_same() {
        let bytes = KeyFilter::encode(&[1, 2], &[3, 4, 5]).unwrap();
        let check = 0x01b3_8d01_3bbf_ff62_8e9d_e288_ffde_647a_u128;
        assert_eq!(bytes[..16], check.to_le_bytes());
        assert_eq!(bytes[16..], [0, 5, 0, 0, 0, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn only_keys_that_were_written_again_may_be_missing() {
        let bytes =
            KeyFilter::encode(&Vec::from_iter(0..500), &Vec::from_iter(500..2_000)).unwrap();
        let filter = KeyFilter::decode(&bytes).unwrap();
        let newest = || (5_000..5_050).chain(0..40).chain(6_000..7_000);
        assert!(filter.confirms(0..500, newest) && filter.confirms(40..500, newest));
        assert!(filter.confirms(17..500, newest));
        assert!(!filter.confirms(41..500, newest));
        assert!(!filter.confirms((0..500).chain([3_000]), newest));
    }

    proptest! {
        #[test]
        fn any_bytes_of_a_peer_are_harmless(bytes in prop::collection::vec(any::<u8>(), 0..60), key: u32) {
            let answer = KeyFilter::decode(&bytes).map(|filter| filter.contains(key));
            prop_assert_eq!(answer.is_some(), bytes.len() >= KeyFilter::bytes_for(0));
        }
    }
}

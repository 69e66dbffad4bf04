//! Reports to another home which records were evicted, in about one bit for each record that might have been.
//!
//! A list takes four bytes per evicted key, for each home: 7 % of a record with 100 bytes. But the other home holds the
//! same records, so it only needs a function that says of each whether it was evicted. That is a ribbon (Dillinger,
//! Walzer, *Ribbon filter: practically smaller than Bloom and Xor*, 2021): each key selects some of 64 neighbouring bits,
//! and the bits are chosen so that their parity is the answer. For any other key the answer is random.
//!
//! So the result is checked against the XOR of the fingerprints of all evicted keys. Some of these may have been written
//! again meanwhile, and stay. Therefore the difference may be any combination of the fingerprints of the newest records.
//! If it is anything else, the homes hold different records, and nothing is dropped.
//!
//! Most records need no bit. Small victims were written since about the turn before, and main victims lie where the hand
//! has passed: that is the [`Scope`] of the filter.

use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::KEY_SHIFT;
use quorate_core::model::HlcTime;

/// The records among which a turn has found its victims: the young ones, and those in a range of buckets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Scope {
    /// With zero, all records are young.
    young_from: HlcTime,
    /// The number of buckets, less one. It is that of the sender: it only selects bits of a key.
    mask: u16,
    /// The range may wrap around.
    first: u16,
    buckets: u16,
}

impl Scope {
    /// The least scope that contains these older keys too, in a table with so many buckets.
    pub(super) fn around(
        young_from: HlcTime,
        older: impl Iterator<Item = u32>,
        buckets: usize,
    ) -> Self {
        let mask = u16::try_from(buckets.saturating_sub(1)).unwrap_or(u16::MAX) & MASK_MAX;
        let mut places: Vec<u16> = older.map(|key| bucket_of(key) & mask).collect();
        places.sort_unstable();
        // It begins after the widest gap, and ends before it.
        let ranges = places.iter().cycle().skip(1).zip(&places);
        let ranges = ranges.map(|(&first, &last)| (first, (last.wrapping_sub(first) & mask) + 1));
        let is_across_gap =
            |(first, buckets): &(u16, u16)| *buckets > 1 || places.iter().all(|one| one == first);
        let least = ranges
            .filter(is_across_gap)
            .min_by_key(|(_, buckets)| *buckets);
        let (first, buckets) = least.unwrap_or_default();
        Self {
            young_from,
            mask,
            first,
            buckets,
        }
    }

    /// Whether the scope contains the record of `key` that was written at this time.
    pub(super) fn contains(self, written: HlcTime, key: u32) -> bool {
        written >= self.young_from
            || bucket_of(key).wrapping_sub(self.first) & self.mask < self.buckets
    }

    /// The buckets of the scope in a table with `buckets` buckets, starting at that table's `hand` if it is among them.
    /// Empty if the sender's table has another size.
    pub(super) fn passed(self, hand: u16, buckets: usize) -> impl Iterator<Item = u16> {
        let count = if usize::from(self.mask) + 1 == buckets {
            self.buckets
        } else {
            0
        };
        let ahead = hand.wrapping_sub(self.first) & self.mask;
        let offsets = if ahead < count {
            ahead..count
        } else {
            0..count
        };
        offsets.map(move |offset| self.first.wrapping_add(offset) & self.mask)
    }

    fn encode(self) -> Vec<u8> {
        let range = [self.mask, self.first, self.buckets].map(u16::to_le_bytes);
        [&self.young_from.0.to_le_bytes()[..], range.as_flattened()].concat()
    }

    fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (young_from, rest) = bytes.split_first_chunk()?;
        let (&[a, b, c, d, e, f], rest) = rest.split_first_chunk()?;
        let [mask, first, buckets] = [[a, b], [c, d], [e, f]].map(u16::from_le_bytes);
        let young_from = HlcTime(u64::from_le_bytes(*young_from));
        Some((
            Self {
                young_from,
                mask,
                first,
                buckets,
            },
            rest,
        ))
    }
}

/// The bits of a key that choose its bucket. Tables put it there or close behind.
fn bucket_of(key: u32) -> u16 {
    let [low, high, ..] = (key >> (u32::BITS - KEY_SHIFT)).to_le_bytes();
    u16::from_le_bytes([low, high])
}

/// The keys of an eviction, as a function that is right for all keys of its scope that are old enough.
#[derive(Debug, Clone, Copy)]
pub struct KeyFilter<'a> {
    /// The XOR of the fingerprints of the evicted keys.
    check: u128,
    seed: u8,
    pub(super) scope: Scope,
    /// At least [`WIDTH`] of them.
    bits: &'a [u8],
}

impl<'a> KeyFilter<'a> {
    /// The length of the filter for so many keys, evicted or not.
    #[must_use]
    pub const fn bytes_for(keys: usize) -> usize {
        HEADER_BYTES + bits_for(keys) / 8
    }

    /// Encodes a filter, in about 50 ns per key. `None`: none was found, which is rare unless a key is in both lists.
    #[must_use]
    pub fn encode(evicted: &[u32], staying: &[u32], scope: Scope) -> Option<Vec<u8>> {
        let bits = bits_for(evicted.len() + staying.len());
        let check = evicted.iter().fold(0, |all, key| all ^ fingerprint(*key));
        let (seed, system) = (0..SEEDS).find_map(|seed| {
            let mut system = System::new(bits, seed);
            let is_solvable = evicted.iter().all(|key| system.add(*key, true))
                && staying.iter().all(|key| system.add(*key, false));
            is_solvable.then_some((seed, system))
        })?;
        let check = check.to_le_bytes();
        Some(
            [
                &check[..],
                &[seed | HAS_SCOPE],
                &scope.encode(),
                &system.solve(),
            ]
            .concat(),
        )
    }

    /// Reads what [`Self::encode`] has returned. `None`: it is too short.
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (check, rest) = bytes.split_first_chunk()?;
        let (&seed, rest) = rest.split_first()?;
        let (scope, bits) = match seed & HAS_SCOPE {
            0 => (Scope::default(), rest),
            _ => Scope::decode(rest)?,
        };
        let check = u128::from_le_bytes(*check);
        let seed = seed & !HAS_SCOPE;
        (bits.len() * 8 >= WIDTH).then_some(Self {
            check,
            seed,
            scope,
            bits,
        })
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
            selected ^= known;
            parity ^= known_parity;
            if selected == 0 {
                return !parity;
            }
            let skipped = selected.trailing_zeros();
            first += skipped as usize;
            selected >>= skipped;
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

const fn bits_for(keys: usize) -> usize {
    (keys + keys / SPARE_PART + WIDTH).next_multiple_of(8)
}

/// The first of the bits of a key among so many, and which of those from there on it selects.
fn row(key: u32, seed: u8, bits: usize) -> (usize, u64) {
    let hash = xxh3_128_with_seed(&key.to_le_bytes(), seed.into());
    let first = ((hash >> 64) * (bits - WIDTH + 1) as u128) >> 64;
    (first as usize, hash as u64 | 1)
}

fn fingerprint(key: u32) -> u128 {
    xxh3_128_with_seed(&key.to_le_bytes(), u64::MAX)
}

const WIDTH: usize = 64;
/// The check, the seed and the scope.
const HEADER_BYTES: usize = 31;
/// A bit beside the seed. The first programs with filters send no scope. If they get one, their check fails, and they ask
/// for the list.
const HAS_SCOPE: u8 = 0x80;
/// So that the number of buckets has 16 bits too.
const MASK_MAX: u16 = 0x7fff;
/// With a twenty-fourth more bits than keys, most seeds have a solution.
const SPARE_PART: usize = 24;
const SEEDS: u8 = 8;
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
            let bytes = KeyFilter::encode(&evicted, &staying, Scope::default()).unwrap();
            assert!(bytes.len() <= 40 + count as usize / 7);
            let filter = KeyFilter::decode(&bytes).unwrap();
            assert!((0..count).all(|key| filter.contains(key) == (key % 4 == 0)));
        }
        assert_eq!(KeyFilter::encode(&[1, 2], &[2], Scope::default()), None);
    }

    /// Nodes of two versions read each other's filters during an upgrade.
    #[test]
    fn filters_stay_the_same() {
        let scope = Scope::around(HlcTime(9), [3 << 7, 4 << 7].into_iter(), 16);
        let bytes = KeyFilter::encode(&[1, 2], &[3, 4, 5], scope).unwrap();
        let check = 0x01b3_8d01_3bbf_ff62_8e9d_e288_ffde_647a_u128.to_le_bytes();
        let head = [0x80, 9, 0, 0, 0, 0, 0, 0, 0, 15, 0, 3, 0, 2, 0];
        let bits = [5, 0, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(bytes, [&check[..], &head, &bits].concat());
        let without_scope = [&check[..], &[0], &bits].concat();
        for (bytes, scope) in [(bytes, scope), (without_scope, Scope::default())] {
            let filter = KeyFilter::decode(&bytes).unwrap();
            assert!((1..6).all(|key| filter.contains(key) == (key < 3)));
            assert_eq!(filter.scope, scope);
        }
    }

    #[test]
    fn a_scope_is_the_least_range_around_its_keys() {
        for (places, inside) in [
            (&[][..], &[][..]),
            (&[5, 5], &[5]),
            (&[4, 2, 2], &[2, 3, 4]),
            (&[0, 6, 7, 1], &[0, 1, 6, 7]),
        ] {
            let scope = Scope::around(HlcTime(9), places.iter().map(|place| place << 7), 8);
            let found = (0..8).filter(|place| scope.contains(HlcTime(8), place << 7));
            assert_eq!(Vec::from_iter(found), inside);
            assert!((0..8).all(|place| scope.contains(HlcTime(9), place << 7)));
        }
    }

    #[test]
    fn only_keys_that_were_written_again_may_be_missing() {
        let evicted = Vec::from_iter(0..500);
        let staying = Vec::from_iter(500..2_000);
        let bytes = KeyFilter::encode(&evicted, &staying, Scope::default()).unwrap();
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
            let ask = |filter: KeyFilter<'_>| (filter.scope.contains(HlcTime(0), key), filter.contains(key));
            let answer = KeyFilter::decode(&bytes).map(ask);
            prop_assert!(answer.is_some() || bytes.len() < KeyFilter::bytes_for(0));
        }
    }
}

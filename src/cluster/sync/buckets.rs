//! How two copies of a partition find what they have in common, in one round trip. Pure.
//!
//! The receiver divides its keys into buckets, and sends the sum of the records in each. The source leaves out the buckets in
//! which it has the same sum, and says which these are.

use serde_bytes::Bytes as ByteSlice;

use quorate_core::model::Millis;
use quorate_core::wire::{Operation, WireComparison};
use quorate_store::{KeyState, ScanSlice};

/// What a receiver sends: see [`WireComparison`].
#[derive(Debug, Clone, Default)]
pub struct Buckets {
    sums: Vec<[u8; 8]>,
    horizon: Millis,
    pub(super) is_sealed: bool,
}

impl Buckets {
    /// For records that take so many bytes together.
    pub(super) fn new(states: &[KeyState], bytes: usize, horizon: Millis) -> Self {
        let count = bytes
            .div_ceil(BYTES_PER_BUCKET)
            .min(BUCKETS_PER_KEY_MAX * states.len());
        let mut buckets = Self {
            sums: vec![[0; 8]; count.min(BUCKETS_MAX)],
            horizon,
            is_sealed: false,
        };
        buckets.sums = buckets
            .sums_of(states)
            .into_iter()
            .map(u64::to_le_bytes)
            .collect();
        buckets
    }

    /// The sums that a peer has sent.
    pub fn received(comparison: &WireComparison<'_>) -> Self {
        Self {
            sums: comparison.sums.as_chunks().0.to_vec(),
            horizon: comparison.horizon,
            is_sealed: comparison.is_sealed,
        }
    }

    pub(super) fn request(
        &self,
        ScanSlice { partition, after }: ScanSlice,
        ring: u64,
    ) -> Operation<'_> {
        Operation::ScanDiffering(WireComparison {
            partition,
            after,
            ring,
            is_sealed: self.is_sealed,
            horizon: self.horizon,
            sums: ByteSlice::new(self.sums.as_flattened()),
        })
    }

    /// One bit for each bucket, from the lowest on: these records have the same sum in it.
    pub(super) fn equal_in(&self, states: &[KeyState]) -> Vec<u8> {
        let mut bits = vec![0; self.sums.len().div_ceil(8)];
        for (at, sum) in self.sums_of(states).into_iter().enumerate() {
            bits[at / 8] |= u8::from(sum.to_le_bytes() == self.sums[at]) << (at % 8);
        }
        bits
    }

    /// Whether the other side has this record too, by the result of [`Self::equal_in`].
    pub(super) fn is_common(&self, equal: &[u8], state: &KeyState) -> bool {
        self.bucket(state).is_some_and(|at| {
            equal
                .get(at / 8)
                .is_some_and(|bits| bits >> (at % 8) & 1 == 1)
        })
    }

    /// The ascending hashes of the records in the range of a page that both sides have.
    pub(super) fn common(
        &self,
        equal: &[u8],
        states: &[KeyState],
        after: Option<u64>,
        next: Option<u64>,
    ) -> Vec<u64> {
        let common = states
            .iter()
            .filter(|state| is_in_page(state, after, next) && self.is_common(equal, state));
        let mut hashes = Vec::from_iter(common.map(|state| state.hash));
        hashes.sort_unstable();
        hashes
    }

    fn sums_of(&self, states: &[KeyState]) -> Vec<u64> {
        let mut sums = vec![0u64; self.sums.len()];
        for state in states {
            if let Some(at) = self.bucket(state) {
                sums[at] = sums[at].wrapping_add(state.digest);
            }
        }
        sums
    }

    fn bucket(&self, state: &KeyState) -> Option<usize> {
        usize::try_from(state.hash.checked_rem(self.sums.len() as u64)?)
            .ok()
            .filter(|_| state.ends > self.horizon)
    }
}

/// Whether a page that begins after one hash and ends with another one covers this key.
pub(super) fn is_in_page(state: &KeyState, after: Option<u64>, next: Option<u64>) -> bool {
    Some(state.hash) > after && next.is_none_or(|last| state.hash <= last)
}

/// The sums cost less than one percent of the data, and a changed record brings so much with it.
const BYTES_PER_BUCKET: usize = 1_024;
const BUCKETS_PER_KEY_MAX: usize = 8;
const BUCKETS_MAX: usize = 4_096;
/// No further partition is added to a longer request.
pub(super) const REQUEST_BYTES_MAX: usize = 24 * 1024;

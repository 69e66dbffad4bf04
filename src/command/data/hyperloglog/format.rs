//! How Redis stores a HyperLogLog.
//!
//! The header is `HYLL`, a byte for the encoding, three unused bytes, and the last count in eight bytes, little endian. The
//! highest bit of that count marks it as outdated. *Dense* registers take six bits each, the lowest bit first. *Sparse* ones
//! are runs: `00llllll` and `01llllll llllllll` for zeros, `1vvvvvll` for another value. Lengths and values count from 1.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{Reply, State};

/// A string with a valid header.
pub(crate) struct Sketch(Bytes);

/// For each group of hashes, the highest position at which one of them had its lowest set bit.
pub(crate) struct Registers {
    pub(super) ranks: Vec<u8>,
    /// What was dense once stays so.
    is_dense: bool,
}

impl Sketch {
    pub(crate) fn of(state: &State) -> Result<Option<Self>, Reply> {
        // No valid one is so long.
        let Some(bytes) = state.string_up_to(3 * REGISTERS)? else {
            return Ok(None);
        };
        match (bytes.strip_prefix(MAGIC), bytes.len()) {
            (Some([DENSE, ..]), DENSE_BYTES) | (Some([SPARSE, ..]), HEADER_BYTES..) => {
                Ok(Some(Self(bytes)))
            }
            _ => Err(Reply::error(
                "WRONGTYPE Key is not a valid HyperLogLog string value.",
            )),
        }
    }

    pub(super) fn is_dense(&self) -> bool {
        self.0[MAGIC.len()] == DENSE
    }

    pub(super) fn cached_count(&self) -> Option<u64> {
        u64::try_from(i64::from_le_bytes(*self.0[..HEADER_BYTES].last_chunk()?)).ok()
    }

    pub(crate) fn registers(&self) -> Result<Registers, Reply> {
        let is_dense = self.is_dense();
        let ranks = if is_dense {
            Some(
                (0..REGISTERS)
                    .map(|register| dense_rank(&self.0, register))
                    .collect(),
            )
        } else {
            sparse_ranks(&self.0[HEADER_BYTES..])
        };
        let ranks =
            ranks.ok_or_else(|| Reply::error("INVALIDOBJ Corrupted HLL object detected"))?;
        Ok(Registers { ranks, is_dense })
    }

    /// The bytes that these elements change in a dense sketch, by their positions.
    pub(super) fn raised(&self, elements: impl Iterator<Item: AsRef<[u8]>>) -> BTreeMap<usize, u8> {
        let mut bytes = self.0.to_vec();
        let mut edits = BTreeMap::new();
        bytes[HEADER_BYTES - 1] |= OUTDATED;
        for (register, rank) in elements.map(|element| place_of(element.as_ref())) {
            if rank > dense_rank(&bytes, register) {
                set_dense_rank(&mut bytes, register, rank);
                let (at, _) = dense_place(register);
                let changed = [HEADER_BYTES - 1, at, at + 1]
                    .into_iter()
                    .filter(|at| bytes[*at] != self.0[*at] || edits.contains_key(at));
                edits.extend(Vec::from_iter(changed.map(|at| (at, bytes[at]))));
            }
        }
        edits
    }
}

impl Default for Registers {
    fn default() -> Self {
        Self {
            ranks: vec![0; REGISTERS],
            is_dense: false,
        }
    }
}

impl Registers {
    /// Adds an element. Returns whether a register has changed.
    pub(super) fn add(&mut self, element: &[u8]) -> bool {
        let (register, rank) = place_of(element);
        let before = self.ranks[register];
        self.ranks[register] = rank.max(before);
        rank > before
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.is_dense |= other.is_dense;
        for (own, other) in self.ranks.iter_mut().zip(&other.ranks) {
            *own = (*own).max(*other);
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.sparse().unwrap_or_else(|| {
            let mut bytes = header(DENSE);
            bytes.resize(DENSE_BYTES, 0);
            for (register, rank) in self.ranks.iter().enumerate() {
                set_dense_rank(&mut bytes, register, *rank);
            }
            bytes
        })
    }

    fn sparse(&self) -> Option<Vec<u8>> {
        let mut bytes = (!self.is_dense).then(|| header(SPARSE))?;
        for run in self.ranks.chunk_by(u8::eq) {
            for part in run.chunks(if run[0] == 0 { REGISTERS } else { 4 }) {
                let [low, high, ..] = (part.len() - 1).to_le_bytes();
                match run[0] {
                    0 if part.len() <= 64 => bytes.push(low),
                    0 => bytes.extend([0x40 | high, low]),
                    rank @ 1..=32 => bytes.push(0x80 | (rank - 1) << 2 | low),
                    _ => return None,
                }
            }
        }
        (bytes.len() <= SPARSE_BYTES_MAX).then_some(bytes)
    }
}

fn header(encoding: u8) -> Vec<u8> {
    [MAGIC, &[encoding], &[0; 10], &[OUTDATED]].concat()
}

/// The register of an element, and its rank.
fn place_of(element: &[u8]) -> (usize, u8) {
    let hash = murmur2::murmur64a(element, HASH_SEED);
    let zeros = (hash >> REGISTERS.ilog2()).trailing_zeros() as u8;
    (hash as usize % REGISTERS, RANK_MAX.min(zeros + 1))
}

fn sparse_ranks(runs: &[u8]) -> Option<Vec<u8>> {
    let mut ranks = Vec::with_capacity(REGISTERS);
    let mut runs = runs.iter().copied();
    while let Some(first) = runs.next().filter(|_| ranks.len() <= REGISTERS) {
        let (rank, length) = match first >> 6 {
            0 => (0, [0, first]),
            1 => (0, [first & 0x3f, runs.next()?]),
            _ => ((first >> 2 & 0x1f) + 1, [0, first & 3]),
        };
        ranks.resize(
            ranks.len() + usize::from(u16::from_be_bytes(length)) + 1,
            rank,
        );
    }
    (ranks.len() == REGISTERS).then_some(ranks)
}

/// The position of two bytes that contain a register, and that of its lowest bit in them.
fn dense_place(register: usize) -> (usize, usize) {
    let bit = 8 * HEADER_BYTES + 6 * register;
    let at = (bit / 8).min(DENSE_BYTES - 2);
    (at, bit - 8 * at)
}

fn dense_rank(bytes: &[u8], register: usize) -> u8 {
    let (at, shift) = dense_place(register);
    (u16::from_le_bytes([bytes[at], bytes[at + 1]]) >> shift & 0x3f) as u8
}

fn set_dense_rank(bytes: &mut [u8], register: usize, rank: u8) {
    let (at, shift) = dense_place(register);
    let [low, high] = (u16::from(rank ^ dense_rank(bytes, register)) << shift).to_le_bytes();
    bytes[at] ^= low;
    bytes[at + 1] ^= high;
}

const REGISTERS: usize = 1 << 14;
/// The highest rank: that of a hash whose 50 bits besides the register number are all zero.
pub(super) const RANK_MAX: u8 = 51;
const HASH_SEED: u64 = 0xadc8_3b19;
const MAGIC: &[u8] = b"HYLL";
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const OUTDATED: u8 = 0x80;
const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;
/// The size limit of the sparse encoding: the default of Redis.
const SPARSE_BYTES_MAX: usize = 3_000;

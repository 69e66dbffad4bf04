//! Finding the differences between two replicas: digests of their partitions, and set reconciliation.
//!
//! This module does not use stores, peers or time: its input is sets of items, its output differences.

mod digest_set;
mod rateless;

pub use digest_set::{DigestSet, PackedDigests};
pub use rateless::{CodedSymbol, Decoder, Encoder, Inconsistent, Item, SYMBOL_BYTES, SessionKey};

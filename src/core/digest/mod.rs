//! The digests by which replicas notice that a partition differs. Knows nothing of stores, peers or time.

mod digest_set;

pub use digest_set::{DigestSet, PackedDigests};

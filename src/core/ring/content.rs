//! A hash of a value's content.

use serde::Serialize;
use siphasher::sip::SipHasher13;

/// A hash of a value's `MessagePack` encoding: equal values have equal hashes on every machine. (The
/// input of `derive(Hash)` depends on the width of `usize`, and may change with the compiler.)
pub(super) fn content_hash(value: &impl Serialize) -> u64 {
    bytes_hash(&packed(value))
}

/// A hash of bytes.
pub(super) fn bytes_hash(bytes: &[u8]) -> u64 {
    SipHasher13::new().hash(bytes)
}

/// The `MessagePack` encoding of a value.
pub(super) fn packed(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    crate::msgpack::encode(value, &mut bytes);
    bytes
}

//! Calls that only native clients make.

use serde_bytes::Bytes;

use super::Call;
use crate::model::Millis;
use crate::wire::{LogPosition, WireRelay};

calls! {
    /// Describe the cluster. If the description has the hash `known`, wait a moment for it to change.
    Describe { known: u64 } -> ClusterDescription<'r>;
    /// Return the keys that have changed since a position, in the partitions whose bits are set.
    Changes<'a> { since: Option<LogPosition>, partitions: &'a Bytes } -> ChangedKeys<'r>;
}

/// Pass operations on to another node.
impl Call for WireRelay<'_> {
    type Reply<'r> = Relayed<'r>;
}

replies! {
    /// The encoded description, which is empty if it has not changed, and the wall clock that the ring agrees on.
    struct ClusterDescription<'r> { encoded: &'r Bytes, wall: Millis } = Described;
    /// The present position, and the hashes of the keys (eight bytes each, little endian) if they are known.
    struct ChangedKeys<'r> { position: LogPosition, hashes: Option<&'r Bytes> } = Changes;
    /// The response frame of the other node, if it has sent one.
    struct Relayed<'r> { frame: Option<&'r Bytes> } = Relayed;
}
